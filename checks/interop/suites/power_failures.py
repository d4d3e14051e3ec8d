"""All stock brokers crash under load, and the controller compares their logs before it elects."""

import os
import re
import time

from harness import procs
from harness.certs import Authority
from harness.clusters import StockBroker
from harness.controllers import StandaloneController, in_parallel
from harness.procs import Server, wait_until
from harness.releases import build_previous_release
from harness.steps import check, step
from harness.topic_admin import TopicAdmin

BROKERS = (4, 5, 6)
PARTITIONS = int(os.environ.get("QUORATE_INTEROP_PARTITIONS", "1000"))
SESSION_SECONDS = 6
WAIT_SECONDS = 120 + PARTITIONS // 20
TOPIC = "orders"


class PowerFailuresSuite:
    """Kafka's controllers elect the last leader, and its followers truncate what it has lost."""

    NAME = "power-failures"
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.client = None

    def stop(self):
        pass

    @step(f"a controller and three stock brokers with {PARTITIONS} partitions", setup=True)
    def start(self):
        self.quorum = StandaloneController(self.context, 1, "quorate", self.common_entries()).start()
        self.brokers = {n: StockBroker(self.context, self.quorum, n, entries=self.common_entries()) for n in BROKERS}
        for broker in self.brokers.values():
            broker.server.argv.insert(2, f"-Xmx{256 + PARTITIONS // 10}m")
        in_parallel(*[broker.format for broker in self.brokers.values()])
        self.start_brokers(*BROKERS)
        self.admin = TopicAdmin(self.context.kafka, self.brokers)

        self.quorate(0, f"topics create {TOPIC} -p {min(PARTITIONS, 5000)}")
        for count in range(10_000, PARTITIONS + 1, 5000):
            grown = {"topics": [{"name": TOPIC, "count": count, "assignments": None}], "timeoutMs": 30000}
            self.admin.call("CreatePartitions", 2, grown)
        self.wait_until_healthy()

    @step("all brokers die at once and two of three copies lose their ends, but no record is lost", needs=["start"])
    def cut_files(self):
        return self.crash_and_cut()

    @step("the brokers die seconds apart, and no partition needs an operator", needs=["start"])
    def seconds_apart(self):
        producer = self.start_load()
        for broker in self.brokers.values():
            broker.server.kill()
            time.sleep(SESSION_SECONDS + 2)
        producer.kill()
        return self.restart()

    @step("a broker stays down, and the command that health prints reads the logs despite a quota", needs=["start"])
    def give_up(self):
        quota = ["--alter", "--entity-type", "users", "--entity-default"]
        self.tool("kafka-configs", *quota, "--add-config", "consumer_byte_rate=2048")
        self.admin.create("small", list(BROKERS), 2)
        self.leave_first_broker_down()
        self.wait_for_health(f"`quorate topics elect --give-up {BROKERS[0]}`")
        self.quorate(0, f"topics elect small --give-up {BROKERS[0]} --execute")

        self.tool("kafka-configs", *quota, "--delete-config", "consumer_byte_rate")
        self.start_brokers(BROKERS[0])
        self.wait_until_healthy()

    @step("the previous release takes over while partitions wait, and this one takes over again", needs=["start"])
    def rollback(self):
        previous = build_previous_release()
        self.leave_first_broker_down()
        self.wait_for_health("to compare the logs")

        for program in (previous.quorate, self.context.quorate):
            self.restart_controller(program)
            wait_until(lambda: self.offline_count() == 0, WAIT_SECONDS, "leaders for all partitions")
        self.start_brokers(BROKERS[0])
        self.wait_until_healthy()

    @step(
        "with mutual TLS, health names the unreadable brokers, and a certificate makes them readable", needs=["start"]
    )
    def mutual_tls(self):
        authority = Authority(self.context.directory("tls"), "ca")
        stores = {
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": authority.server(),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": authority.trust,
            "ssl.client.auth": "required",
        }
        protocols = "listener.security.protocol.map"
        for broker in self.brokers.values():
            broker.server.terminate(WAIT_SECONDS)
            add_entries(broker.properties, stores | {protocols: "CONTROLLER:PLAINTEXT,PLAINTEXT:SSL"})
            add_entries(broker.properties, {"inter.broker.listener.name": "PLAINTEXT"})
        self.start_brokers(*BROKERS)
        self.wait_for_health(f"cannot read the logs of broker {BROKERS[0]}")

        secure = stores | {protocols: "CONTROLLER:SSL,PLAINTEXT:SSL"}
        for node in (*self.brokers.values(), self.quorum.node):
            node.server.terminate(WAIT_SECONDS)
            add_entries(node.properties, secure)
        self.client = self.context.directory("tls") / "client.properties"
        add_entries(self.client, stores | {"security.protocol": "SSL"})
        self.quorum.node.start()
        self.start_brokers(*BROKERS)
        self.wait_until_healthy()
        return self.crash_and_cut()

    @staticmethod
    def common_entries():
        return {"broker.heartbeat.interval.ms": 500, "broker.session.timeout.ms": SESSION_SECONDS * 1000}

    def crash_and_cut(self):
        producer = self.start_load()
        for server in (*(broker.server for broker in self.brokers.values()), producer):
            server.kill()

        # The logs of a partition are prefixes of each other. One of the longest stays whole.
        longest = {}
        for index in range(PARTITIONS):
            turn = index % len(BROKERS)
            files = self.segments(index)
            kept = max(files[turn:] + files[:turn], key=lambda file: file.stat().st_size)
            longest[index] = kept.read_bytes()
            for file in set(files) - {kept}:
                os.truncate(file, file.stat().st_size // 2)
        check(sum(map(bool, longest.values())) > PARTITIONS // 10, "the load has reached few partitions")

        result = self.restart()
        for index, expected in longest.items():
            lacking = [file for file in self.segments(index) if not file.read_bytes().startswith(expected)]
            check(not lacking, f"records are lost in {lacking}")
        return result

    def restart(self):
        """Starts all brokers, and measures from the last unfencing to the last election."""
        self.start_brokers(*BROKERS, waits=False)
        wait_until(lambda: "is fenced" in self.health()[1] or self.offline_count() > 0, WAIT_SECONDS, "outage")
        wait_until(lambda: "fenced" not in self.health()[1], WAIT_SECONDS, "unfencing of all brokers")
        began = time.monotonic()
        wait_until(lambda: self.offline_count() == 0, WAIT_SECONDS, "leaders for all partitions")
        seconds = time.monotonic() - began

        self.wait_until_healthy()
        return f"all partitions have leaders {seconds:.1f} s after the last unfencing"

    def leave_first_broker_down(self):
        """The first broker leaves the ISRs, and then the other two crash and return."""
        self.brokers[BROKERS[0]].server.terminate(WAIT_SECONDS)
        for n in BROKERS[1:]:
            self.brokers[n].server.kill()
        self.start_brokers(*BROKERS[1:])

    def start_load(self):
        kafka = self.context.kafka
        settings = self.context.directory("load") / "producer.properties"
        settings.write_text(self.client.read_text() if self.client else "")
        add_entries(
            settings,
            {
                "bootstrap.servers": ",".join(broker.address for broker in self.brokers.values()),
                "partitioner.class": "org.apache.kafka.clients.producer.RoundRobinPartitioner",
            },
        )
        argv = kafka.java("org.apache.kafka.tools.ProducerPerformance", "ERROR", 400)
        argv += ["--topic", TOPIC, "--num-records", "100000000", "--record-size", "100", "--throughput", "2000"]
        producer = Server("producer", [*argv, "--producer.config", str(settings)], self.context.log("producer"))
        self.context.server(producer).start().wait_for("records sent", WAIT_SECONDS)
        time.sleep(5 + PARTITIONS / 1000)
        return producer

    def segments(self, index):
        return [broker.log_dirs[0] / f"{TOPIC}-{index}" / f"{0:020}.log" for broker in self.brokers.values()]

    def start_brokers(self, *ids, waits=True):
        for n in ids:
            self.brokers[n].server.start()
        for n in ids if waits else ():
            self.brokers[n].server.wait_for(StockBroker.STARTED, WAIT_SECONDS)

    def restart_controller(self, program):
        self.quorum.node.server.terminate(WAIT_SECONDS)
        self.quorum.node.server.argv[0] = str(program)
        self.quorum.node.start()

    def tool(self, name, *args):
        return self.context.kafka.tool(name, "--bootstrap-server", self.brokers[BROKERS[-1]].address, *args)

    def run_quorate(self, command):
        options = ["--bootstrap-controller", self.quorum.bootstrap_controllers]
        options += ["--command-config", str(self.client)] if self.client else []
        return procs.run([str(self.context.quorate), *command.split(), *options], seconds=WAIT_SECONDS)

    def quorate(self, expected_code, command):
        code, out = self.run_quorate(command)
        check(code == expected_code, f"{command} ended with {code}: {out[-2000:]}")

    def health(self):
        # The certificates of a test expire soon, which is no problem here.
        return self.run_quorate("health --certificate-days 0")

    def offline_count(self):
        """Also counts a controller that has not checked the partitions, or only an early state of them."""
        out = self.health()[1]
        is_unchecked = re.search(r"Leader: .* partitions: [1-9]", out) is None
        return is_unchecked + sum(map(out.count, (" offline", "no leader", "has not loaded")))

    def wait_for_health(self, text):
        wait_until(lambda: text in self.health()[1], WAIT_SECONDS, f"{text!r} in the output of health")

    def wait_until_healthy(self):
        wait_until(lambda: self.health()[0] == 0, WAIT_SECONDS, "healthy cluster")


def add_entries(path, entries):
    """Appends to a properties file, in which the last value of a key counts."""
    with path.open("a") as file:
        file.writelines(f"{key}={value}\n" for key, value in entries.items())
