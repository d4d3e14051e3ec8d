"""The clusters of `benches/store`: nodes of `quorate::store`, and stock Kafka."""

import json
import os
import pathlib
import select
import shutil
import struct
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

from harness import procs
from harness.certs import Authority
from harness.clusters import StockBroker, TestContext
from harness.controllers import StandaloneController
from harness.steps import Failed, check
from harness.stock import Kafka
from harness.topic_admin import TopicAdmin

BENCHES = pathlib.Path(__file__).resolve().parent
CONTROLLER = 1
REPLICAS = (11, 12, 13)
TIMEOUT_SECONDS = 300

# What `store_load load` prints: requests, retries, per_second, median_ms, p99_ms and max_ms.
Results = dict[str, float]


def free_address() -> str:
    return f"127.0.0.1:{procs.free_ports(1)}"


def run(*words: object) -> None:
    argv = [str(word) for word in words]
    code, output = procs.run(argv, seconds=TIMEOUT_SECONDS)
    if code != 0:
        raise Failed(f"{' '.join(argv)} ended with {code}: {output[-2000:]}")


def start(server: procs.Server) -> float:
    """Starts a process of `store_load`; returns the seconds until it is ready."""
    began = time.monotonic()
    server.start()
    procs.wait_until(lambda: "READY" in server.text() or not server.alive(), TIMEOUT_SECONDS, server.name, every=0.01)
    check("READY" in server.text(), f"{server.name} has exited: {server.text()[-2000:]}")
    return time.monotonic() - began


def build_library(name: str, directory: pathlib.Path) -> str:
    """Compiles a library in `emulation` for LD_PRELOAD, and returns its path."""
    library = directory / f"{name}.so"
    run("cc", "-std=gnu23", "-shared", "-fPIC", "-o", library, BENCHES / f"emulation/{name}.c")
    return str(library)


@dataclass(frozen=True)
class Sickness:
    """The faults of one node. A delay of -1 hangs."""

    sync_ms: int = 0
    write_ms: int = 0
    # The delays apply to the files whose paths contain this text.
    file: str = ""
    clock_seconds: int = 0
    is_deaf: bool = False
    is_cut_off: bool = False

    def encode(self, own_port: int, other_ports: Sequence[int]) -> bytes:
        """The `struct faults` of `emulation/sick_node.c`."""
        ports = [own_port * self.is_deaf, *(port * self.is_cut_off for port in other_ports)]
        return struct.pack("6i64s", self.sync_ms, self.write_ms, self.clock_seconds, *ports, self.file.encode())


class StoreCluster:
    """A controller and nodes. The nodes can have faults, states, counted syncs, mutual TLS, a limit of open files,
    or proxies between them."""

    def __init__(
        self,
        binary: pathlib.Path,
        parent: pathlib.Path,
        node_ids: Sequence[int] = REPLICAS,
        has_slow_syncs: bool = False,
        counts_syncs: bool = False,
        has_tls: bool = False,
        max_open_files: int | None = None,
        can_be_sick: bool = False,
        state_bytes: int | None = None,
        links: Mapping[str, str] | None = None,
    ) -> None:
        self.home = pathlib.Path(tempfile.mkdtemp(dir=parent))
        self.context = TestContext.for_benchmark(None, "quorate", binary.parent, self.home)
        self.command = [binary, "--controller", free_address()]
        self.load_count = 0

        environment = dict(os.environ)
        if has_slow_syncs or counts_syncs:
            environment["LD_PRELOAD"] = build_library("slow_sync", self.home)
        if can_be_sick:
            environment["LD_PRELOAD"] = build_library("sick_node", self.home)
        if has_slow_syncs:
            environment["SLOW_SYNC_FILE"] = str(self.home / "sync-delay")
        if counts_syncs:
            environment["SYNC_COUNT_FILE"] = str(self.home / "syncs")
            (self.home / "syncs").touch()

        tls = []
        if has_tls:
            authority = Authority(self.home / "certificates", "authority")
            tls = ["--key", authority.issue("node", "/CN=node"), "--authority", authority.trust]

        limit = ["prlimit", f"--nofile={max_open_files}"] if max_open_files else []
        self.addresses = [free_address() for _ in node_ids]
        self.peer_ports = {node_id: procs.free_ports(1) for node_id in node_ids}

        def with_faults(node_id: int) -> dict[str, str]:
            self.set_sickness(node_id, Sickness())
            return environment | {"SICKNESS_FILE": str(self.home / f"sickness-{node_id}")}

        argv = [*self.command, "controller", self.home / "controller"]
        self.controller = self._server("controller", argv, with_faults(CONTROLLER) if can_be_sick else None)
        self.nodes: list[procs.Server] = []
        for node_id, address in zip(node_ids, self.addresses):
            own = with_faults(node_id) if can_be_sick else environment
            peers = f"127.0.0.1:{self.peer_ports[node_id]}"
            peers, listen = list(links.items())[len(self.nodes)] if links else (peers, peers)
            words = ["node", node_id, self.home / f"node-{node_id}", address, peers, f"--listen={listen}", *tls]
            if state_bytes is not None:
                words.append(f"--state-bytes={state_bytes}")
            self.nodes.append(self._server(f"node-{node_id}", [*limit, *self.command, *words], own))

    def _server(self, name: str, argv: Sequence[object], environment: dict[str, str] | None = None) -> procs.Server:
        return self.context.server(procs.Server(name, argv, self.context.log(name), environment))

    def __enter__(self) -> StoreCluster:
        start(self.controller)
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            node.wait_for("READY", TIMEOUT_SECONDS)
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        if error_type:
            self.context.show_logs(10)
        # `stop_all` would also kill a Kafka cluster that runs beside this one.
        for server in [*self.nodes, self.controller]:
            server.kill()

        # On a disk that discards freed blocks, each deletion waits for the disk, and there can be 30,000 logs.
        with ThreadPoolExecutor(32) as pool:
            list(pool.map(os.unlink, [path for path in self.home.rglob("*") if path.is_file()]))
        shutil.rmtree(self.home)

    def create(self, topic: str, partitions: int = 1, replicas: Sequence[int] = REPLICAS, *flags: str) -> str:
        """Creates a topic and writes an entry to each partition, so that all replicas are running. Returns its name."""
        run(*self.command, "create", topic, partitions, *replicas, *flags)
        self.finish_load(self.start_load(topic, clients=64, requests=partitions))
        return topic

    def reassign(self, topic: str, replicas: Sequence[int]) -> None:
        run(*self.command, "reassign", topic, *replicas)

    def wait_for_isr(self, size: int) -> None:
        run(*self.command, "wait-for-isr", size)

    def start_load(self, topic: str, *flags: str, **options: float) -> procs.Server:
        """Starts `store_load load` with these flags and options."""
        self.load_count += 1
        name = f"load-{self.load_count}"
        words = [f"--{option}={value}" for option, value in options.items()]
        argv = [*self.command, "load", topic, *flags, "--nodes", ",".join(self.addresses), *words]
        load = procs.Server(name, argv, self.context.log(name))
        start(load)
        return load

    @staticmethod
    def finish_load(load: procs.Server) -> Results:
        try:
            code = load.wait_for_exit(TIMEOUT_SECONDS)
        except Failed:
            raise Failed(f"a load has not ended: {load.text()[-2000:]}") from None
        check(code == 0, f"a load has failed: {load.text()[-2000:]}")
        return json.loads(next(line for line in load.text().splitlines() if line.startswith("{")))

    def load(self, topic: str, *flags: str, **options: float) -> Results:
        """Runs a load that has a limit. Warns about retries, whose pauses distort the results."""
        results = self.finish_load(self.start_load(topic, *flags, **options))
        if results["retries"]:
            print(f"warning: {results['retries']} retries in a load on {topic}", flush=True)
        return results

    def delay_syncs(self, milliseconds: int) -> None:
        (self.home / "sync-delay").write_text(str(milliseconds))

    def set_sickness(self, node_id: int, sickness: Sickness) -> None:
        others = [port for other, port in self.peer_ports.items() if other != node_id][:2]

        # The node has mapped the file, so the file must never be empty.
        descriptor = os.open(self.home / f"sickness-{node_id}", os.O_WRONLY | os.O_CREAT)
        with open(descriptor, "wb") as file:
            file.write(sickness.encode(self.peer_ports.get(node_id, 0), others))

    def segment_prefixes(self) -> set[str]:
        """The beginnings of the names of the segments, one for each topic."""
        return {path.name.rpartition("-")[0] for path in self.home.glob("node-*/*.segment")}

    def has_shrunk_an_isr(self) -> bool:
        return any(" shrank from " in node.text() for node in self.nodes)

    def has_fenced_a_node(self) -> bool:
        return 'event="broker_fenced"' in self.controller.text()

    def sync_count(self) -> int:
        """The syncs of all nodes so far."""
        return (self.home / "syncs").stat().st_size

    def cpu_seconds(self) -> float:
        """The user and system time of all nodes so far."""
        ticks = 0
        for node in self.nodes:
            if not node.process or not node.alive():
                raise Failed(f"{node.name} has exited")
            fields = pathlib.Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")


class KafkaCluster:
    """A stock controller, three stock brokers, and the process of WaitingWriters.java."""

    def __init__(self, context: TestContext) -> None:
        controller = StandaloneController(context, 1, "jvm").start()
        brokers = {node_id: StockBroker(context, controller, node_id) for node_id in REPLICAS}
        for broker in brokers.values():
            broker.format()
            context.kafka.use_defaults(broker.server)
            broker.server.start()
        for broker in brokers.values():
            broker.wait_until_started()
        self.admin = TopicAdmin(context.kafka, brokers)

        addresses = ",".join(broker.address for broker in brokers.values())
        argv = [*context.kafka.java(str(BENCHES / "WaitingWriters.java"), "ERROR", 1024), addresses]
        self.writers = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def create(self, topic: str, partitions: int, has_syncs: bool) -> None:
        """Creates a topic with the same assignment as in the store, and waits for its leaders."""
        assignments = [
            {"partitionIndex": index, "brokerIds": [*REPLICAS[index % 3 :], *REPLICAS[: index % 3]]}
            for index in range(partitions)
        ]
        configs = [{"name": "min.insync.replicas", "value": "2"}]
        if has_syncs:
            configs.append({"name": "flush.messages", "value": "1"})
        wanted = {"name": topic, "numPartitions": -1, "replicationFactor": -1}
        request = {"topics": [wanted | {"assignments": assignments, "configs": configs}], "timeoutMs": 60000}

        result = self.admin.call("CreateTopics", 7, request)["topics"][0]
        check(result["errorCode"] == 0, result)
        self.admin.wait_for(topic, lambda state: state.isr == list(REPLICAS), f"full ISR of {topic}")

    def load(self, topic: str, writers: int, producers: int, seconds: float) -> float:
        """Returns the writes a second."""
        assert self.writers.stdin and self.writers.stdout
        self.writers.stdin.write(f"{topic} {writers} {producers} {seconds}\n".encode())
        while select.select([self.writers.stdout], [], [], seconds + TIMEOUT_SECONDS)[0]:
            line = self.writers.stdout.readline().decode()
            check(line, "Kafka's producer has exited")
            if line.startswith("rate "):
                return float(line.split()[1])
            print(line, end="")
        raise Failed("Kafka's producer does not respond")


@contextmanager
def kafka_cluster(version: str, parent: pathlib.Path) -> Iterator[KafkaCluster]:
    with tempfile.TemporaryDirectory(dir=parent) as home:
        context = TestContext.for_benchmark(Kafka(version).fetch(), "jvm", parent, pathlib.Path(home))
        cluster = None
        try:
            cluster = KafkaCluster(context)
            yield cluster
        finally:
            if cluster:
                cluster.writers.kill()
                cluster.writers.wait()
            context.stop_all()
