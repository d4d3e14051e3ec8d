"""A store without a manager, beside Kafka's nodes and across an upgrade of quorate."""

import json

from harness.clusters import StockBroker
from harness.controllers import StandaloneController
from harness.procs import Server, free_ports, run, wait_for_value
from harness.releases import Binaries, build_previous_release
from harness.steps import check, step

NODES = (11, 12, 13)
WAIT_SECONDS = 60
FINALIZE = "features finalize 1 --feature quorate.version"


class Ledger:
    """The data nodes of the example `ledger`, on a quorum of one controller."""

    def __init__(self, context, quorum, binaries):
        self.context = context
        self.quorum = quorum
        self.binaries = binaries
        self.nodes = {}
        self.balance = 0

    def argv(self, binaries, *words):
        return [str(word) for word in (binaries.example("ledger"), "--controllers", *self.quorum.controllers, *words)]

    def start(self):
        for node in NODES:
            self.deploy(node, self.binaries)

        # This fails until all nodes have registered.
        create = "topics create ledger --partitions 1 --replication-factor 3"
        wait_for_value(lambda: self.try_quorate(create), lambda result: result[0] == 0, WAIT_SECONDS, "topic")
        return self

    def deploy(self, node, binaries):
        if node in self.nodes:
            self.nodes[node].terminate(WAIT_SECONDS)
        name = f"node-{node}-{self.quorum.node.node_id}"
        argv = self.argv(binaries, "node", node, self.context.directory(name), f"127.0.0.1:{free_ports(1)}")
        self.nodes[node] = self.context.server(Server(name, argv, self.context.log(name)))
        self.nodes[node].start()

    def deploy_controller(self, binaries):
        controller = self.quorum.node
        controller.server.terminate(WAIT_SECONDS)
        controller.server.argv[0] = str(binaries.quorate)
        controller.start()

    def deploy_nodes(self, binaries):
        for node in NODES:
            self.deploy(node, binaries)
            self.wait_for_health("")
            self.pay()

    def pay(self):
        code, out = run(self.argv(self.binaries, "pay", "ann", 1), WAIT_SECONDS)
        self.balance += 1
        check(code == 0 and out.split()[-1] == str(self.balance), f"the balance is not {self.balance}: {out}")

    def try_quorate(self, command):
        argv = [str(self.context.quorate), *command.split(), *self.quorum.controller_args()]
        return run(argv, WAIT_SECONDS)

    def quorate(self, command):
        code, out = self.try_quorate(command)
        check(code == 0, f"{command}: {out}")
        return out

    def wait_for_health(self, words):
        def fits(result):
            return result[0] == 0 and words in result[1]

        wait_for_value(lambda: self.try_quorate("health"), fits, WAIT_SECONDS, f"health with '{words}'")

    def level(self):
        features = json.loads(self.quorate("features list --json"))
        return next((feature["level"] for feature in features if feature["name"] == "quorate.version"), 0)


class StoreLevelSuite:
    """A store runs beside Kafka's nodes, and can be rolled back until its level is finalized."""

    NAME = "store-level"
    RUNS_BY_DEFAULT = False
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.current = Binaries(context.example.resolve().parents[1])

    def stop(self):
        """The context stops all processes."""

    @step("a stock broker joins a new cluster whose store has finalized quorate.version")
    def stock_broker(self):
        quorum = StandaloneController(self.context, 1, "quorate").start()
        ledger = Ledger(self.context, quorum, self.current).start()
        ledger.pay()
        check(ledger.level() == 1, "a new cluster has not finalized the level")

        broker = StockBroker(self.context, quorum, 4)
        broker.format()
        broker.start()
        server = ["--bootstrap-server", broker.address]
        tool = self.context.kafka.tool
        tool("kafka-topics", *server, "--create", "--topic", "orders", "--replica-assignment", 4)
        load = ["--topic", "orders", "--num-records", 10, "--record-size", 10, "--throughput", -1]
        out = tool("kafka-producer-perf-test", *load, "--producer-props", f"bootstrap.servers={broker.address}")
        check("10 records sent" in out, out)
        check("metadata.version" in tool("kafka-features", *server, "describe"), "no features")
        ledger.pay()
        self.context.stop_all()

    @step("Kafka's controller registers the nodes of a store, which list that feature")
    def stock_controller(self):
        quorum = StandaloneController(self.context, 2, "jvm").start()
        quorum.node.wait_until_ready_for_tools()
        ledger = Ledger(self.context, quorum, self.current).start()
        check(ledger.level() == 0, "the level is finalized")
        self.context.stop_all()

    @step("a store of the previous release is upgraded, rolled back, upgraded and finalized")
    def upgrade(self):
        previous = build_previous_release("ledger")
        quorum = StandaloneController(self.context, 3, "quorate", {"quorate.program.level.max": 2})
        quorum.node.server.argv[0] = str(previous.quorate)
        ledger = Ledger(self.context, quorum.start(), previous).start()
        ledger.pay()

        def upgrade():
            ledger.deploy_controller(self.current)
            code, out = ledger.try_quorate(FINALIZE)
            check(code == 1, f"the level was finalized beside old nodes: {out}")
            ledger.deploy_nodes(self.current)
            ledger.wait_for_health(FINALIZE)

        upgrade()
        ledger.deploy_nodes(previous)
        ledger.deploy_controller(previous)
        ledger.pay()
        upgrade()

        ledger.quorate(FINALIZE)
        ledger.binaries = self.current
        ledger.deploy(NODES[0], previous)
        ledger.nodes[NODES[0]].wait_for("quorate.version", WAIT_SECONDS)
        ledger.deploy(NODES[0], self.current)
        ledger.wait_for_health("")
        ledger.pay()
