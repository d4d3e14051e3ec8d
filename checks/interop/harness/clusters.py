"""Clusters of our controllers and brokers, or of stock ones."""

import json
import pathlib
import re
import types

from . import procs
from .controllers import CONTROLLERS, Controllers, Quorum
from .procs import Server, free_ports, wait_until
from .steps import Failed
from .stock import write_properties

ROOT = pathlib.Path(__file__).resolve().parents[3]
EXAMPLE = ROOT / "target" / "release" / "examples" / "cluster"
BINARY = ROOT / "target" / "release" / "quorate"


class QuorateCluster(Quorum):
    """The process of the `cluster` example: our controllers and our brokers."""

    kind = "quorate"

    def __init__(self, context, brokers):
        super().__init__(context)
        if not context.example.exists():
            raise Failed(f"no {context.example}: cargo build --release --example cluster")
        words = ["--controllers", CONTROLLERS, "--brokers", brokers, "--json"]
        words += ["--base-port", free_ports(CONTROLLERS + 10), "--data-dir", self.data_dir]
        self.server = context.server(Server("cluster", [context.example, *words], context.log("cluster")))

    def start(self):
        if self.server.alive():
            return self
        self.server.start()
        self.server.wait_for('"ready"', 30)
        ready = next(event for event in self.events() if event.get("event") == "ready")
        self.controllers = ready["controllers"]
        self.cluster_id = ready["cluster_id"]
        bootstrap = ready.get("bootstrap") or ""
        self.bootstrap = bootstrap if isinstance(bootstrap, str) else ",".join(bootstrap)
        return self

    def events(self):
        """The events since the last start."""
        found = []
        for line in self.server.text().splitlines():
            if line.startswith("{"):
                try:
                    found.append(json.loads(line))
                except ValueError:
                    pass  # the last line may still be half written
        return found

    def servers(self):
        return [self.server]


class StockBroker:
    """A stock Kafka broker, formatted for the cluster of a quorum."""

    STARTED = "Kafka Server started"

    def __init__(self, context, quorum, node_id, log_dirs=1, sasl=False, entries=None, **more):
        home = context.directory(f"broker-{node_id}")
        self.node_id = node_id
        self.context = context
        self.quorum = quorum
        base = free_ports(2)
        self.address = f"127.0.0.1:{base}"
        self.sasl_address = f"127.0.0.1:{base + 1}"
        self.log_dirs = [home / f"data-{n}" for n in range(1, log_dirs + 1)]
        defaults = {
            "process.roles": "broker",
            "node.id": node_id,
            **quorum.quorum_entries,
            "controller.listener.names": "CONTROLLER",
            "listeners": f"PLAINTEXT://{self.address}" + (f",SASL://{self.sasl_address}" if sasl else ""),
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT",
            "log.dirs": ",".join(str(path) for path in self.log_dirs),
            "group.initial.rebalance.delay.ms": 0,
            "offsets.topic.replication.factor": 1,
            "offsets.topic.num.partitions": 3,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
            "transaction.state.log.num.partitions": 3,
        }
        more = {key.replace("_", "."): value for key, value in more.items()}
        self.properties = write_properties(home / "server.properties", defaults | more | (entries or {}))
        self.server = context.server(self.new_server(f"broker {node_id}", context.log(f"broker-{node_id}")))

    def new_server(self, name, log):
        return self.context.kafka.server(name, self.properties, log, heap_mib=256)

    def format(self, *args):
        """Formats the log directories; returns the tool's output."""
        return self.context.kafka.format(self.properties, self.quorum.cluster_id, *args)

    def start(self):
        """Starts the broker and waits until it accepts requests."""
        self.server.start()
        return self.wait_until_started()

    def wait_until_started(self):
        self.server.wait_for(self.STARTED, 120)
        return self


class ExampleBroker(StockBroker):
    """The process of the `broker` example, with the properties file of a stock broker."""

    STARTED = "serves records"
    # So that no suite depends on how full the machine's disk is.
    CAPACITY = 1 << 40

    def new_server(self, name, log):
        program = self.context.example.with_name("broker")
        if not program.exists():
            raise Failed(f"no {program}: cargo build --release --example broker")
        return Server(name, [program, self.properties, str(self.CAPACITY)], log)

    def format(self, *args):
        words = [
            self.context.quorate,
            "format",
            "--config",
            self.properties,
            "--cluster-id",
            self.quorum.cluster_id,
            *args,
        ]
        code, out = procs.run([str(word) for word in words])
        if code != 0:
            raise Failed(f"quorate format ended with {code}: {out}")
        return out


class StockCluster(Controllers):
    """Stock brokers in three racks, on stock controllers or ours."""

    def __init__(self, context, brokers, **kwargs):
        super().__init__(context, **kwargs)
        self.brokers = [
            StockBroker(context, self, node_id, broker_rack=rack)
            for node_id, rack in zip(range(4, 4 + brokers), "abcabc")
        ]
        self.bootstrap = ",".join(broker.address for broker in self.brokers)
        self.format()
        for broker in self.brokers:
            broker.format()

    def start(self):
        super().start()
        for broker in self.brokers:
            if not broker.server.alive():
                broker.server.start()
        for broker in self.brokers:
            broker.server.wait_for("Kafka Server started", 60)
        return self


class TestContext:
    """The environment of one suite: the Kafka release, the options, files, logs and processes."""

    def __init__(self, kafka, options, clients, workspace):
        self.kafka = kafka
        self.options = options
        self.kind = options.controllers
        self.example = options.cluster
        self.quorate = options.quorate.resolve()
        self.requests = options.requests
        self.files = options.files
        self.seed = options.seed
        self.minutes = options.minutes
        self.clients = clients
        self.workspace = workspace
        self._servers = []

    @classmethod
    def for_benchmark(cls, kafka, controllers, binaries, workspace):
        """A context without clients and options. `binaries` is a directory such as target/release."""
        options = types.SimpleNamespace(
            controllers=controllers, cluster=binaries / "examples" / "cluster", quorate=binaries / "quorate",
            requests=None, files=None, seed=None, minutes=None,
        )  # fmt: skip
        return cls(kafka, options, None, workspace)

    def cluster(self, brokers=3):
        """Starts three controllers and some brokers, all ours or all stock."""
        make = QuorateCluster if self.kind == "quorate" else StockCluster
        return make(self, brokers).start()

    def directory(self, name):
        path = self.workspace / name
        path.mkdir(parents=True, exist_ok=True)
        return path

    def log(self, name):
        return self.directory("logs") / f"{name}.log"

    def server(self, server):
        self._servers.append(server)
        return server

    def show_logs(self, lines=4):
        """Prints the end of each server's log after a step has failed."""
        for server in self._servers:
            tail = [line for line in server.text().splitlines() if not line.startswith("\tat ")][-lines:]
            state = "is running" if server.alive() else "has exited"
            print(f"     -- {server.name} {state}; the end of its log:", flush=True)
            for line in tail:
                print(f"        {line[:180]}", flush=True)

    def panics(self):
        """The place and the message of the first panic in each log."""
        found = []
        for log in sorted(self.directory("logs").glob("*.log")):
            if panic := re.search(r"panicked at.*\n?.*", log.read_text(errors="replace")):
                found.append(f"{log.stem} {panic[0]}")
        return found

    def stop_all(self):
        for server in self._servers:
            server.kill()
        self._servers.clear()
        procs.kill_all()


def wait_for_leaders(context, bootstrap, topic, seconds=30):
    """Waits until each partition of a topic has a leader; returns the tool's last output."""

    def described():
        out = context.kafka.tool(
            "kafka-topics", "--bootstrap-server", bootstrap, "--describe", "--topic", topic, ok=False
        )
        leaders = re.findall(r"Leader:\s+(\S+)", out)
        return out if leaders and "none" not in leaders else None

    return wait_until(described, seconds, f"leaders for all of {topic}")
