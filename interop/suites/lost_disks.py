"""The last leader of a partition returns with a new disk, while other stock brokers have its records."""

import json
import re
import shutil

from harness import procs
from harness.clusters import StockBroker
from harness.controllers import Controller, StandaloneController, in_parallel
from harness.procs import wait_until
from harness.steps import Skipped, check, step
from harness.topic_admin import TopicAdmin

LEADER, BEHIND, COMPLETE = REPLICAS = [4, 5, 6]
RECORDS = 20


class LostDisksSuite:
    """Kafka's controllers erase the intact copies. Ours wait for an operator, who follows `quorate health`."""

    NAME = "lost-disks"
    CONTROLLER_KINDS = ("quorate", "jvm")
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context

    def stop(self):
        pass

    @step("a controller and three stock brokers", setup=True)
    def start(self):
        timing = {"broker.heartbeat.interval.ms": 500, "broker.session.timeout.ms": 4000}
        self.quorum = StandaloneController(self.context, 1, self.context.kind, timing).start()
        self.brokers = {n: StockBroker(self.context, self.quorum, n, entries=timing) for n in REPLICAS}
        in_parallel(*[broker.format for broker in self.brokers.values()])
        self.start_brokers(*REPLICAS)
        self.admin = TopicAdmin(self.context.kafka, self.brokers)
        return self.quorum.bootstrap_controllers

    @step("the brokers are killed in turn, and the new disk returns last", needs=["start"])
    def killed(self):
        self.lose_disk("killed", 2, lambda server: server.kill())
        self.start_brokers(BEHIND, COMPLETE)
        self.start_brokers(LEADER)
        return self.recover("killed")

    @step("with a minimum ISR of 1, the brokers stop cleanly, and the new disk returns first", needs=["start"])
    def stopped(self):
        self.lose_disk("stopped", 1, lambda server: server.terminate(60))
        self.start_brokers(LEADER)
        self.start_brokers(BEHIND, COMPLETE)
        return self.recover("stopped")

    @step(
        "Kafka's controller takes over while the partition waits, and elects without the empty broker", needs=["start"]
    )
    def return_to_kafka(self):
        if self.context.kind == "jvm":
            raise Skipped("the controller is Kafka's already")

        self.lose_disk("returned", 1, lambda server: server.terminate(60))
        self.start_brokers(*REPLICAS)
        self.wait_for_advice()

        # Kafka would accept this broker's next assignment, and then elect the empty replica.
        self.brokers[LEADER].server.terminate(60)
        self.quorum.node.server.terminate(30)
        Controller(self.quorum, 1, self.quorum.node.address, "jvm", log_name="kafka").start()

        # kafka-reassign-partitions refuses a list with a stopped broker, so only the best replica keeps running.
        self.brokers[BEHIND].server.terminate(60)
        self.force_election("returned")

        self.start_brokers(LEADER, BEHIND)
        self.admin.elect("returned", REPLICAS)
        return self.check_logs("returned", RECORDS)

    def start_brokers(self, *ids):
        for n in ids:
            self.brokers[n].server.start()
        for n in ids:
            self.brokers[n].wait_until_started()

    def tool(self, name, *args, **kwargs):
        return self.context.kafka.tool(name, "--bootstrap-server", self.brokers[COMPLETE].address, *args, **kwargs)

    def lose_disk(self, topic, min_isr, stop):
        """Leaves half of the records on one follower, all on the other, and none on the last leader."""
        self.admin.create(topic, REPLICAS, min_isr)
        for follower in (BEHIND, COMPLETE):
            self.tool("kafka-console-producer", "--topic", topic, stdin="record\n" * (RECORDS // 2))
            stop(self.brokers[follower].server)
            self.admin.wait_for(topic, lambda state, gone=follower: gone not in state.isr, "smaller ISR")
        check(self.admin.high_watermark(topic) == RECORDS, "not all records are committed")

        leader = self.brokers[LEADER]
        stop(leader.server)
        shutil.rmtree(leader.log_dirs[0])
        leader.format()

    def recover(self, topic):
        if self.context.kind == "jvm":
            # Kafka elects the empty replica when it next unfences a broker.
            self.brokers[BEHIND].server.terminate(60)
            self.start_brokers(BEHIND)
            return self.check_logs(topic, 0)

        self.wait_for_advice()
        self.elect_longest_log(topic)
        self.quorum.node.server.wait_for(f"unclean election of {topic}-0: broker {COMPLETE} leads", 10)
        self.admin.elect(topic, REPLICAS)
        return self.check_logs(topic, RECORDS)

    def wait_for_advice(self):
        health = [str(self.context.quorate), "health", "--bootstrap-controller", self.quorum.bootstrap_controllers]
        wait_until(lambda: f"broker {LEADER}, has a new disk" in procs.run(health)[1], 30, "advice of health")
        code, out = procs.run(health)
        check(code == 1 and "kafka-dump-log" in out, out)

    def elect_longest_log(self, topic):
        """The steps that `quorate health` prints."""
        order = sorted(REPLICAS, key=lambda n: self.last_batch(topic, n), reverse=True)
        plan = self.context.directory("plans") / f"{topic}.json"
        plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": order}]}))
        self.tool("kafka-reassign-partitions", "--reassignment-json-file", plan, "--execute")
        self.force_election(topic)

    def force_election(self, topic):
        self.tool("kafka-leader-election", "--election-type", "unclean", "--topic", topic, "--partition", "0")

    def last_batch(self, topic, n):
        """The leader epoch and the end of a broker's log."""
        segment = max((self.brokers[n].log_dirs[0] / f"{topic}-0").glob("*.log"))
        dump = self.context.kafka.tool("kafka-dump-log", "--files", segment)
        batches = re.findall(r"lastOffset: (\d+) .*partitionLeaderEpoch: (\d+)", dump)
        return max(((int(epoch), int(last) + 1) for last, epoch in batches), default=(-1, 0))

    def check_logs(self, topic, expected):
        self.admin.wait_for(topic, lambda state: state.isr == REPLICAS, "full ISR")
        ends = [self.last_batch(topic, n)[1] for n in REPLICAS]
        check(ends == [expected] * len(REPLICAS), ends)
        self.admin.delete(topic)
        return f"each broker has {expected} of {RECORDS} records"
