"""Three controllers on emulated hosts, ours or Kafka's, and the clients that write to them."""

import itertools
import json
import math
import os
import pathlib
import random
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from harness import procs
from harness.controllers import Controller, Controllers
from harness.metadata_log import records
from harness.procs import wait_until
from harness.schema import Schemas
from harness.steps import Failed, check
from harness.wire import framed

from .network import run

PORTS = {"quorate": 9093, "jvm": 9094}
METRICS_PORT = 9100
ACTIVE_NODES = "kafka_controller_kafkacontroller_activebrokercount"
APPLIED_OFFSET = "kafka_controller_kafkacontroller_lastappliedrecordoffset"
PARTITIONS = "kafka_controller_kafkacontroller_globalpartitioncount"

# Every write sets a new value, because a controller writes no record for a quota that stays the same.
_quota_values = itertools.count(1_000_000)


def padded_names(numbers):
    """Client ids whose quota records have about 1,000 bytes each."""
    return [f"{number:0944}" for number in numbers]


@dataclass
class Batch:
    end_offset: int
    timestamp_ms: int
    data: bytes


def split_batches(data):
    """Yields the complete record batches of a segment or a fetch response."""
    header = struct.Struct(">qi11xiq")
    position = 0
    while position + header.size <= len(data):
        base_offset, length, last_offset_delta, timestamp_ms = header.unpack_from(data, position)
        end = position + 12 + length
        if length == 0 or end > len(data):
            return
        yield Batch(base_offset + last_offset_delta + 1, timestamp_ms, data[position:end])
        position = end


@dataclass
class Fencing:
    """The times are those of `time.monotonic`. The end is infinite while the node is still fenced."""

    node_id: int
    start: float
    end: float = math.inf

    @property
    def seconds(self):
        return self.end - self.start


class Cluster(Controllers):
    """The methods identify a controller by its node id."""

    def __init__(self, context, network, has_shards=False, has_names=False):
        self.network = network
        self.hosts = dict(enumerate(network.voters, start=1))
        self.port = PORTS[context.kind]
        self.schemas = Schemas(context.kafka)
        self.last_leadership = None

        entries = {
            "quorate.metrics.listener": f"0.0.0.0:{METRICS_PORT}",
            "quorate.shards.enable": str(has_shards).lower(),
        }
        addresses = [f"{host.name if has_names else host.ip}:{self.port}" for host in network.voters]
        super().__init__(context, entries=entries, addresses=addresses)
        for server in self.servers():
            context.kafka.use_default_heap(server)
        self.format()

    def start(self):
        """Starts the controllers that are not running, and waits until a write commits."""
        for node_id, node in self.nodes.items():
            if not node.server.alive():
                self.hosts[node_id].start(node.server)
        for node in self.nodes.values():
            node.wait_until_started()
        wait_until(lambda: self.try_write(self.leader()), 90, "commit")
        return self

    def add_observer(self, host):
        """Starts a controller with an empty directory, and returns its id."""
        node_id = len(self.nodes) + 1
        self.hosts[node_id] = host
        self.nodes[node_id] = Controller(self, node_id, f"{host.ip}:{self.port}")
        self.nodes[node_id].format("--no-initial-controllers", *self.format_args)
        self.context.kafka.use_default_heap(self.nodes[node_id].server)
        host.start(self.nodes[node_id].server)
        return node_id

    def restart_with_ports(self, node_id, port, advertised_port):
        node = self.nodes[node_id]
        host = self.hosts[node_id]
        node.server.terminate(60)
        node.write(f"{host.ip}:{port}")
        with node.properties.open("a") as properties:
            print(f"advertised.listeners=CONTROLLER://{host.ip}:{advertised_port}", file=properties)
        host.start(node.server)
        node.wait_until_started()

    def preload_slow_sync(self):
        """Call this before the start, so that `delay_syncs` has an effect."""
        library = self.data_dir / "slow_sync.so"
        run("cc", "-std=gnu23", "-shared", "-fPIC", "-o", library, pathlib.Path(__file__).with_name("slow_sync.c"))

        for node_id, node in self.nodes.items():
            path = self.data_dir / f"sync-delay-{node_id}"
            node.server.env = {**os.environ, "LD_PRELOAD": str(library), "SLOW_SYNC_FILE": str(path)}
        return self

    def delay_syncs(self, node_id, seconds):
        (self.data_dir / f"sync-delay-{node_id}").write_text(str(round(1000 * seconds)))

    def _election_states(self):
        paths = [node.metadata_dir / "quorum-state" for node in self.nodes.values()]
        states = [json.loads(path.read_text()) for path in paths if path.exists()]
        return [(state["leaderEpoch"], state["leaderId"]) for state in states]

    def epoch(self):
        """The newest epoch that a controller has stored. Each election increments it."""
        return max(self._election_states())[0]

    def leadership(self):
        """The epoch and the id of the newest leader that a controller has stored; None if there is none."""
        return max((state for state in self._election_states() if state[1] > 0), default=None)

    def leader(self):
        """The newest leader. During an election, that is the previous one."""
        self.last_leadership = wait_until(lambda: self.leadership() or self.last_leadership, 90, "leader")
        return self.last_leadership[1]

    def followers(self):
        return sorted(self.nodes.keys() - {self.leader()})

    def describe_quorum(self):
        """The leader's description of the metadata partition, with `nodes` for the voters' addresses."""
        request = {"topics": [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0}]}]}
        with self.connect(self.leader()) as connection:
            response = self.call(connection, "DescribeQuorum", 2, request)
        check(not response["errorCode"], response)
        partition = response["topics"][0]["partitions"][0]
        check(not partition["errorCode"], response)
        return {**partition, "nodes": response["nodes"]}

    def voter_ports(self):
        return [listener["port"] for node in self.describe_quorum()["nodes"] for listener in node["listeners"]]

    def offset(self, node_id=None):
        """How far this controller, or the leader, has come in the log; -1 while that is unknown."""
        if self.kind == "quorate":
            return self.metric(APPLIED_OFFSET, node_id)

        # Kafka publishes the applied offset only through JMX. The fetched offset is never behind it.
        try:
            quorum = self.describe_quorum()
        except OSError, Failed:
            return -1
        offsets = {node["replicaId"]: node["logEndOffset"] for node in quorum["currentVoters"] + quorum["observers"]}
        return offsets.get(node_id or quorum["leaderId"], -1)

    def metric(self, name, node_id=None):
        """A metric of this controller, or of the leader."""
        return self.hosts[node_id or self.leader()].metric(METRICS_PORT, name)

    def command(self, *words):
        """Runs a command of `quorate` beside the leader."""
        host = self.hosts[self.leader()]
        with host.enter():
            return run(self.context.quorate, *words, "--bootstrap-controller", f"{host.ip}:{self.port}")

    def health(self):
        """The output of `quorate health`, whatever its exit code."""
        with self.network.spare.enter():
            return procs.run([self.context.quorate, "health", "--bootstrap-controller", self.bootstrap_controllers])[1]

    def approves_restart(self, node_id):
        argv = ["health", "--without", str(node_id), "--bootstrap-controller", self.bootstrap_controllers]
        with self.network.spare.enter():
            return procs.run([self.context.quorate, *argv])[0] == 0

    def connect(self, node_id):
        return self.hosts[node_id].connect(int(self.nodes[node_id].address.rpartition(":")[2]))

    def call(self, connection, api, version, body):
        connection.send(framed(self.schemas.request(api, version, body, 1, "links")))
        frame = connection.receive()
        check(frame, f"the controller has closed the connection after {api}")
        return self.schemas.response(api, version, frame)[0]

    def write(self, connection, client_ids=("client",)):
        """Changes the quotas of these clients in one request. Returns whether the change has committed."""
        operations = [{"key": "producer_byte_rate", "value": next(_quota_values)}]
        entries = [
            {"entity": [{"entityType": "client-id", "entityName": name}], "ops": operations} for name in client_ids
        ]
        response = self.call(connection, "AlterClientQuotas", 1, {"entries": entries})
        return not any(entry["errorCode"] for entry in response["entries"])

    def try_write(self, node_id, client_ids=("client",)):
        try:
            with self.connect(node_id) as connection:
                return self.write(connection, client_ids)
        except OSError, Failed:
            return False

    def measure_writes(self, writers, seconds, pause_s=0):
        """The latencies of writers beside the leader, in ms. After a write, each waits one to two times `pause_s`."""
        end = time.monotonic() + seconds

        def run_writer(number):
            latencies = []
            with self.connect(self.leader()) as connection:
                while (start := time.monotonic()) < end:
                    check(self.write(connection, [f"client-{number}"]), "a write has failed")
                    latencies.append(1000 * (time.monotonic() - start))
                    if pause_s:
                        time.sleep(random.uniform(pause_s, 2 * pause_s))
            return latencies

        with ThreadPoolExecutor(writers) as pool:
            return list(itertools.chain.from_iterable(pool.map(run_writer, range(writers))))

    def fill_snapshot(self, megabytes):
        """Rewrites quotas of this total size until the log is long enough for a snapshot that contains them all."""
        leader = self.leader()
        directory = self.nodes[leader].metadata_dir
        with self.connect(leader) as connection:
            for first in itertools.cycle(range(0, 1000 * megabytes, 100)):
                check(self.write(connection, padded_names(range(first, first + 100))), "a write has failed")

                # Writes during the snapshot would add to the log that a new node has to fetch.
                time.sleep(0.02)
                wait_until(lambda: not any(directory.glob("*.part")), 60, "complete snapshot")
                if any(path.stat().st_size > 0.95e6 * megabytes for path in directory.glob("*.checkpoint")):
                    return

    def bytes_to_fetch(self):
        """The size of the leader's newest snapshot and of the log after it."""
        directory = self.nodes[self.leader()].metadata_dir
        snapshot = max(directory.glob("*.checkpoint"))
        snapshot_end = int(snapshot.name.partition("-")[0])
        log_bytes = sum(len(batch.data) for batch in self._batches() if batch.end_offset > snapshot_end)
        return snapshot.stat().st_size + log_bytes

    def _batches(self):
        for segment in sorted(self.nodes[self.leader()].metadata_dir.glob("*.log")):
            yield from split_batches(segment.read_bytes())

    def fencings(self):
        """Reads the leader's log, because a metric could miss a short fencing."""
        schemas = KafkaRecords(self.context.kafka)
        clock_offset = time.monotonic() - time.time()
        fencings = []
        fenced = {}
        for batch in self._batches():
            at = batch.timestamp_ms / 1000 + clock_offset
            for name, _, fields in records(batch.data, schemas):
                node_id = fields.get("brokerId", fields.get("id"))
                change = fields["fenced"] if name == "BrokerRegistrationChangeRecord" else 0
                if name == "FenceBrokerRecord" or change == 1:
                    fencings.append(fenced.setdefault(node_id, Fencing(node_id, at)))
                elif (name == "UnfenceBrokerRecord" or change == -1) and node_id in fenced:
                    fenced.pop(node_id).end = at
        return fencings


class KafkaRecords(Schemas):
    """Skips the records that only quorate has."""

    def record(self, value):
        try:
            return super().record(value)
        except KeyError:
            return None, 0, {}


class FailoverWriter:
    """Writes back to back to every voter, from that voter's host. A pause therefore contains no search for the leader."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.commits = []
        for node_id in cluster.nodes:
            threading.Thread(target=self._run, args=[node_id], daemon=True).start()

    def _run(self, node_id):
        while True:
            try:
                with self.cluster.connect(node_id) as connection:
                    while True:
                        if self.cluster.write(connection):
                            self.commits.append((time.monotonic(), node_id))
                        else:
                            time.sleep(0.01)
            except OSError, Failed:
                time.sleep(0.1)

    def measure_pause(self, disturb):
        """Calls `disturb` with the leader's id. Returns the seconds from its last commit to its successor's first."""
        self.commits.clear()
        _, leader = wait_until(lambda: self.commits, 60, "commit")[-1]
        time.sleep(random.uniform(0, 0.2))
        disturb(leader)

        first = wait_until(lambda: [at for at, node_id in self.commits if node_id != leader], 60, "new leader")[0]
        return first - max(at for at, node_id in self.commits if node_id == leader and at < first)
