"""Commands that could do harm: a drain that meets a half-finished move, and settings that brokers would ignore."""

from harness import procs
from harness.clusters import StockBroker
from harness.controllers import StandaloneController, in_parallel
from harness.procs import free_ports
from harness.steps import check, step
from harness.topic_admin import TopicAdmin

BROKERS = [4, 5, 6, 7, 8]

# It is registered, but down during all steps.
DEAD = 7

RECORDS = 20


class DrainsSuite:
    """Each step runs with our controller and with Kafka's."""

    NAME = "drains"
    CONTROLLER_KINDS = ("quorate", "jvm")
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context

    def stop(self):
        pass

    @step("a controller and five stock brokers", setup=True)
    def start(self):
        common = {"broker.heartbeat.interval.ms": 500, "broker.session.timeout.ms": 5000}
        address = f"127.0.0.1:{free_ports(1)}"
        entries = common | {"controller.listener.names": "CONTROLLER", "listeners": f"CONTROLLER://{address}"}
        self.quorum = StandaloneController(self.context, 1, self.context.kind, entries, address).start()

        self.brokers = {n: StockBroker(self.context, self.quorum, n, entries=common) for n in BROKERS}
        in_parallel(*[broker.format for broker in self.brokers.values()])
        for broker in self.brokers.values():
            broker.server.start()
        for broker in self.brokers.values():
            broker.wait_until_started()
        self.admin = TopicAdmin(self.context.kafka, self.brokers)
        self.brokers[DEAD].server.terminate(60)
        return self.quorum.bootstrap_controllers

    @step("a setting is refused if brokers would ignore it, or if no broker has checked it", needs=["start"])
    def settings(self):
        at_controller = f"configs --bootstrap-controller {self.quorum.bootstrap_controllers} --cluster"
        at_broker = f"configs --bootstrap-server {self.brokers[8].address} --cluster"
        self.quorate(0, f"{at_broker} --set log.retention.ms=7776000000")
        self.quorate(1, f"{at_controller} --set log.retention.ms=90d", "its value must be a whole number")
        self.quorate(1, f"{at_controller} --set num.io.threads=32", "--bootstrap-server")
        self.quorate(1, f"{at_broker} --set num.io.threads=32", "double the current value")
        self.quorate(0, at_controller, "7776000000")
        self.quorate(0, f"{at_controller} --set min.insync.replicas=1 --delete log.retention.ms")

    @step("the new target of a half-finished move adds no broker", needs=["start"])
    def back_to_source(self):
        self.brokers[8].server.terminate(60)
        self.start_half_finished_move("back")

        drain = f"rebalance --bootstrap-server {self.brokers[6].address} --remove-brokers {DEAD} --execute"
        if self.context.kind == "jvm":
            before = self.reassignments()
            self.quorate(1, drain, "back-0: its reassignment is unchanged")
            check(self.reassignments() == before, self.reassignments())
            self.brokers[8].start()
            self.quorate(0, drain)
        else:
            self.quorate(0, drain)
            self.brokers[8].start()
        return self.check_records("back")

    @step("the only copy is on a new replica, and the topic allows unclean elections", needs=["back_to_source"])
    def only_copy(self):
        self.start_half_finished_move("alone")
        through = f"--bootstrap-server {self.brokers[6].address}"
        self.quorate(0, f"configs {through} --topic alone --set unclean.leader.election.enable=true")
        for n in (4, 5):
            self.brokers[n].server.kill()
        self.admin.wait_for("alone", lambda state: state.isr == [6], "only copy")

        self.quorate(0, f"rebalance {through} --remove-brokers 4,5,{DEAD} --execute")
        return self.check_records("alone")

    def quorate(self, expected_code, command, expected_text=""):
        code, out = procs.run([str(self.context.quorate), *command.split()], seconds=120)
        check(code == expected_code and expected_text in out, f"{command} ended with {code}: {out}")

    def start_half_finished_move(self, topic):
        """The partition moves from the brokers 4 and 5 to 6, which catches up, and to the dead broker."""
        self.admin.create(topic, [4, 5], 1)
        producer = ["--bootstrap-server", self.brokers[4].address, "--topic", topic]
        self.context.kafka.tool("kafka-console-producer", *producer, stdin="record\n" * RECORDS)

        target = {"name": topic, "partitions": [{"partitionIndex": 0, "replicas": [6, DEAD]}]}
        self.admin.call("AlterPartitionReassignments", 0, {"topics": [target]})
        self.admin.wait_for(topic, lambda state: state.isr == [4, 5, 6], "new copy")

    def reassignments(self):
        return self.admin.call("ListPartitionReassignments", 0, {"topics": None})["topics"]

    def check_records(self, topic):
        state = self.admin.wait_for(topic, lambda state: state.isr == sorted(state.replicas), "end of the move")
        check(len(state.replicas) == 2 and 6 in state.replicas, state)
        procs.wait_for_value(lambda: self.admin.high_watermark(topic), lambda end: end == RECORDS, 30, "all records")
        self.admin.delete(topic)
        return f"the brokers {state.replicas} have all {RECORDS} records"
