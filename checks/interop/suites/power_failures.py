"""All stock brokers crash under load, and the controller compares their logs before it elects."""

import itertools
import math
import os
import re
import shutil
import time

from batches.record_batch import Batch, Record
from harness import procs
from harness.certs import Authority
from harness.clusters import StockBroker
from harness.controllers import StandaloneController, in_parallel
from harness.procs import Server, free_ports, wait_until
from harness.releases import build_previous_release
from harness.steps import check, step
from harness.topic_admin import TopicAdmin

from .security import PLAIN

PARTITIONS = int(os.environ.get("QUORATE_INTEROP_PARTITIONS", "1000"))

# A broker needs an open file for each replica, so more than 15,000 partitions get more than three brokers.
BROKERS = range(4, 4 + max(3, math.ceil(PARTITIONS / 5000)))
LEADER, FOLLOWER, OTHER = REPLICAS = list(BROKERS[:3])
SESSION_SECONDS = 6
WAIT_SECONDS = 120 + PARTITIONS // 20
TOPIC = "orders"
QUOTA_PARTITIONS = 300
BATCH = 10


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

    @step(f"a controller and {len(BROKERS)} stock brokers with {PARTITIONS} partitions", setup=True)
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

    # This step comes before any load, because only logs with records count against the quota.
    @step("a broker stays down, and the command and the controller read 300 logs despite a quota", needs=["start"])
    def give_up(self):
        self.admin.create("small", REPLICAS, 2)
        more = [{"brokerIds": REPLICAS}] * (QUOTA_PARTITIONS - 1)
        grown = {"name": "small", "count": QUOTA_PARTITIONS, "assignments": more}
        self.admin.call("CreatePartitions", 2, {"topics": [grown], "timeoutMs": 30000})
        for index in range(QUOTA_PARTITIONS):
            self.produce("small", index)

        quota = ["--alter", "--entity-type", "users", "--entity-default"]
        self.tool("kafka-configs", *quota, "--add-config", "consumer_byte_rate=2048")
        self.leave_first_broker_down()
        self.wait_for_health(f"`quorate topics elect --give-up {LEADER}`")
        out = self.quorate(1, f"topics elect small --give-up {LEADER}")
        winners = re.findall(r"^small-\d+: broker \d+ wins", out, re.MULTILINE)
        check(len(winners) == QUOTA_PARTITIONS, f"{len(winners)} winners: {out[-2000:]}")
        self.quorate(0, f"topics elect small --partition 0 --give-up {LEADER} --execute")

        self.start_brokers(LEADER)
        self.wait_until_healthy()
        self.tool("kafka-configs", *quota, "--delete-config", "consumer_byte_rate")
        self.admin.delete("small")

    @step("all brokers advertise localhost, which leads to the last leader with a cut log", needs=["start"])
    def shared_address(self):
        self.lose_last_batch("shared")
        originals = {broker.properties: broker.properties.read_text() for broker in self.brokers.values()}
        port = free_ports(len(BROKERS))
        for own_port, broker in enumerate(self.brokers.values(), port):
            entries = {
                "listeners": f"LOCAL://127.0.0.1:{own_port},PLAINTEXT://{broker.address}",
                "advertised.listeners": f"LOCAL://localhost:{port},PLAINTEXT://{broker.address}",
                "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,LOCAL:PLAINTEXT",
            }
            add_entries(broker.properties, entries)

        # The controller must not find the shared port closed.
        self.start_brokers(LEADER)
        self.start_brokers(*BROKERS[1:])
        for path, text in originals.items():
            path.write_text(text)
        return self.check_ends({"shared": 2 * BATCH})

    @step("the only intact follower starts once without its volume, and no record is lost", needs=["start"])
    def missing_volume(self):
        self.lose_last_batch("volume")
        follower = self.brokers[FOLLOWER]
        volume = follower.log_dirs[0]
        unmounted = volume.rename(volume.with_name("unmounted"))
        follower.format()
        self.start_brokers(*BROKERS)

        def needs_give_up():
            return f"--give-up {FOLLOWER}" in self.run_quorate("topics elect volume --execute")[1]

        wait_until(lambda: self.admin.state("volume").leader != -1 or needs_give_up(), WAIT_SECONDS, "decision")
        time.sleep(3)
        early_leader = self.admin.state("volume").leader

        follower.server.terminate(WAIT_SECONDS)
        shutil.rmtree(volume)
        unmounted.rename(volume)
        self.start_brokers(FOLLOWER)
        result = self.check_ends({"volume": 2 * BATCH})
        check(early_leader == -1, f"broker {early_leader} was elected without the volume")
        return result

    @step("logs are empty, trimmed, purged or expired, and each replica in turn has newer records", needs=["start"])
    def log_shapes(self):
        ends, cuts = {}, []
        for shape, keeper in itertools.product(("empty", "trimmed", "purged", "expired"), (None, *REPLICAS)):
            topic = f"{shape}-{keeper or 'equal'}"
            ends[topic] = self.create_with_shape(topic, shape)
            if keeper:
                cuts += self.segment_sizes(topic, set(REPLICAS) - {keeper})
                self.produce(topic)
                ends[topic] += BATCH
        self.fail_power(topic)
        for file, size in cuts:
            os.truncate(file, size)

        # A broker stores the starts of its logs once a minute, and the power has failed before that.
        for broker in self.brokers.values():
            (broker.log_dirs[0] / "log-start-offset-checkpoint").unlink(missing_ok=True)
        self.start_brokers(*BROKERS)
        return self.check_ends(ends)

    @step("all records expire on the leader while its follower is down, and the leader is killed", needs=["start"])
    def expired_leader(self):
        self.admin.create("expired", [LEADER, FOLLOWER], 1)
        self.produce("expired")
        self.brokers[FOLLOWER].server.terminate(WAIT_SECONDS)
        self.produce("expired")
        self.expire("expired", 2 * BATCH, [LEADER])

        self.brokers[LEADER].server.kill()
        self.start_brokers(LEADER, FOLLOWER)
        return self.check_ends({"expired": 2 * BATCH})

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

    @step("the previous release takes over while partitions wait, and this one takes over again", needs=["start"])
    def rollback(self):
        previous = build_previous_release()
        self.leave_first_broker_down()
        self.wait_for_health("to compare the logs")

        self.restart_controller(previous.quorate)
        self.wait_for_health("to compare the logs")
        self.start_brokers(LEADER)
        self.wait_until_healthy()

        self.restart_controller(self.context.quorate)
        self.wait_until_healthy()

    @step("with SASL, one command ends the pause after a recovery from the brokers' logs", needs=["start"])
    def recovery_with_sasl(self):
        self.lose_last_batch("recovered")
        controller = self.quorum.node
        controller.server.kill()
        shutil.rmtree(controller.log_dir)

        sources = [str(broker.log_dirs[0]) for broker in self.brokers.values()]
        recover = [str(self.context.quorate), "recover", "--config", str(controller.properties), "--from", *sources]
        code, plan = procs.run(recover)
        check(code == 0 and "PARTITIONS PAUSE" in plan and "--broker-config" in plan, plan)
        code, out = procs.run([*recover, "--execute"])
        check(code == 0, out)

        login = f'{PLAIN} required username="admin" password="pw"'
        originals = {broker.properties: broker.properties.read_text() for broker in self.brokers.values()}
        entries = {
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:SASL_PLAINTEXT",
            "inter.broker.listener.name": "PLAINTEXT",
            "sasl.enabled.mechanisms": "PLAIN",
            "sasl.mechanism.inter.broker.protocol": "PLAIN",
            "listener.name.plaintext.plain.sasl.jaas.config": f'{login} user_admin="pw";',
        }
        for path in originals:
            add_entries(path, entries)
        controller.start()
        self.start_brokers(*BROKERS)
        self.wait_for_health("needs an operator, because the controller cannot read")

        client = self.context.directory("sasl") / "client.properties"
        add_entries(
            client, {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.jaas.config": f"{login};"}
        )
        self.quorate(1, "topics elect --execute")
        out = self.quorate(0, f"topics elect --execute --broker-config {client}")
        check(f"recovered-0: broker {FOLLOWER} wins, and has all" in out, out[-2000:])

        for path, text in originals.items():
            path.write_text(text)
        for broker in self.brokers.values():
            broker.server.terminate(WAIT_SECONDS)
            broker.server.start().wait_for(StockBroker.STARTED, WAIT_SECONDS)
        return self.check_ends({"recovered": 2 * BATCH})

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
        return {
            "broker.heartbeat.interval.ms": 500,
            "broker.session.timeout.ms": SESSION_SECONDS * 1000,
            "log.initial.task.delay.ms": 1000,
            "log.retention.check.interval.ms": max(1000, PARTITIONS),
        }

    def produce(self, topic, index=0):
        """Writes one batch, which all replicas in the ISR acknowledge."""
        batch = Batch([Record(int(time.time() * 1000), None, b"record")] * BATCH)
        data = {"name": topic, "partitionData": [{"index": index, "records": batch.encode()}]}

        # Only the errors of a broker that does not know the partition yet allow a retry.
        def is_written():
            response = self.admin.call("Produce", 9, {"acks": -1, "timeoutMs": 30000, "topicData": [data]}, LEADER)
            code = response["responses"][0]["partitionResponses"][0]["errorCode"]
            check(code in (0, 3, 6), response)
            return code == 0

        wait_until(is_written, WAIT_SECONDS, f"write to {topic}-{index}")

    def log_end(self, topic, n):
        """The end of the log on a broker, which need not lead."""
        request = {"replicaId": -2, "topics": [{"name": topic, "partitions": [{"timestamp": -1}]}]}
        return self.admin.call("ListOffsets", 6, request, n)["topics"][0]["partitions"][0]["offset"]

    def create_with_shape(self, topic, shape):
        """Returns the end of the logs."""
        self.admin.create(topic, REPLICAS, 2)
        if shape == "empty":
            return 0

        self.produce(topic)
        if shape == "expired":
            self.expire(topic, BATCH, REPLICAS)
        else:
            start = BATCH if shape == "purged" else BATCH // 2
            request = {"topics": [{"name": topic, "partitions": [{"offset": start}]}], "timeoutMs": 30000}
            result = self.admin.call("DeleteRecords", 2, request, LEADER)["topics"][0]["partitions"][0]
            check(result["lowWatermark"] == start, result)
        return BATCH

    def expire(self, topic, end, ids):
        """Lets retention delete the records on these brokers, but no later records."""

        def has_expired(n):
            files = (self.brokers[n].log_dirs[0] / f"{topic}-0").glob("*.log")
            return [int(file.stem) for file in files] == [end]

        def keeps_records(n):
            resource = {"resourceType": 2, "resourceName": topic, "configurationKeys": ["retention.ms"]}
            result = self.admin.call("DescribeConfigs", 4, {"resources": [resource]}, n)["results"][0]
            return result["configs"][0]["value"] == "-1"

        self.quorate(0, f"configs --topic {topic} --set retention.ms=1")
        wait_until(lambda: all(map(has_expired, ids)), WAIT_SECONDS, f"expiry of {topic}")
        self.quorate(0, f"configs --topic {topic} --set retention.ms=-1")
        wait_until(lambda: all(map(keeps_records, ids)), WAIT_SECONDS, "end of the retention")

    def segment_sizes(self, topic, ids):
        files = (file for n in ids for file in (self.brokers[n].log_dirs[0] / f"{topic}-0").glob("*.log"))
        return [(file, file.stat().st_size) for file in files]

    def fail_power(self, topic):
        """Kills all brokers, so that the first one has led the topic last."""
        for n in BROKERS[1:]:
            self.brokers[n].server.kill()
        self.admin.wait_for(topic, lambda state: state.isr == [LEADER], "end of the followers' sessions")
        self.brokers[LEADER].server.kill()

    def lose_last_batch(self, topic):
        """The power fails after two batches, and only the first follower keeps the second batch."""
        self.admin.create(topic, REPLICAS, 2)
        self.produce(topic)
        cuts = self.segment_sizes(topic, [LEADER, OTHER])
        self.produce(topic)
        self.fail_power(topic)
        for file, size in cuts:
            os.truncate(file, size)

    def check_ends(self, expected):
        """Waits until the cluster has recovered, checks the end of each replica, and deletes the topics."""
        for topic, end in expected.items():
            state = self.admin.wait_for(topic, lambda state: state.isr == sorted(state.replicas), f"ISR of {topic}")
            ends = [self.log_end(topic, n) for n in state.replicas]
            check(set(ends) == {end}, f"the logs of {topic} end at {ends} instead of {end}")
            self.admin.delete(topic)
        self.wait_until_healthy()
        return "no record is lost"

    def crash_and_cut(self):
        # Stock brokers need minutes to create the files of tens of thousands of replicas.
        for index in range(PARTITIONS):
            wait_until(lambda at=index: len(self.segments(at)) == len(REPLICAS), WAIT_SECONDS, "files of all replicas")

        producer = self.start_load()
        for server in (*(broker.server for broker in self.brokers.values()), producer):
            server.kill()

        # The logs of a partition are prefixes of each other. One of the longest stays whole.
        longest = {}
        for index in range(PARTITIONS):
            turn = index % len(REPLICAS)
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
        """Starts all brokers, and measures until the last election."""
        started = time.monotonic()
        self.start_brokers(*BROKERS, waits=False)
        wait_until(lambda: "is fenced" in self.health()[1] or self.offline_count() > 0, WAIT_SECONDS, "outage")
        wait_until(lambda: "fenced" not in self.health()[1], WAIT_SECONDS, "unfencing of all brokers")
        began = time.monotonic()
        wait_until(lambda: self.offline_count() == 0, WAIT_SECONDS, "leaders for all partitions")
        ended = time.monotonic()

        self.wait_until_healthy()
        return f"all partitions lead after {ended - started:.1f} s, {ended - began:.1f} s after the last unfencing"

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
        files = (broker.log_dirs[0] / f"{TOPIC}-{index}" / f"{0:020}.log" for broker in self.brokers.values())
        return [file for file in files if file.exists()]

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
        return out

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
