"""The example broker with records: in the example cluster, beside stock brokers, and on a stock controller."""

import shutil
import signal
import time

from harness.clusters import ExampleBroker, QuorateCluster
from harness.controllers import StandaloneController
from harness.full_cluster import FullCluster, FullClusterSuite
from harness.logs import batches
from harness.procs import wait_for_value, wait_until
from harness.schema import Schemas
from harness.steps import check, step
from harness.topic_admin import TopicAdmin
from harness.wire import Connection, framed

LINES = [f"record-{n}-{'x' * 40}" for n in range(200)]
CODECS = ["gzip", "snappy", "lz4", "zstd"]
EXAMPLE = 5
TOPIC = "ledger"
STRAY = "stray"
SHORT_SESSIONS = {"broker.session.timeout.ms": 5000}
FAST_HEARTBEATS = {"broker_heartbeat_interval_ms": 500}


def as_input(lines):
    return "".join(f"{line}\n" for line in lines)


def check_lines(out, expected):
    """Fails unless the records in a consumer's output are the expected ones, in their order."""
    read = [line for line in out.splitlines() if line.startswith("record-")]
    check(read == expected, f"{len(read)} of {len(expected)} records: {out[-400:]}")
    return f"{len(read)} records, in order"


class RecordsSuite(FullClusterSuite):
    """The example broker stores and replicates records."""

    NAME = "records"
    CONTROLLER_KINDS = ("quorate",)

    def __init__(self, context):
        super().__init__(context)
        self.admin = None
        self.load = None

    def kcat(self, *args, **kwargs):
        return self.context.clients.kcat("-b", self.cluster.bootstrap, *args, seconds=90, **kwargs)

    def read(self, topic, *args, **kwargs):
        """The records of a topic, one in each line, without the log lines of kcat."""
        out = self.kcat("-C", "-t", topic, "-e", "-q", *args, **kwargs)
        return as_input(line for line in out.splitlines() if not line.startswith("%"))

    def console(self, tool, topic, *args, **kwargs):
        words = ["--bootstrap-server", self.cluster.bootstrap, "--topic", topic]
        return self.kafka.tool(f"kafka-console-{tool}", *words, *args, **kwargs)

    def begin_cluster(self):
        """Removes the previous cluster."""
        self.context.stop_all()
        shutil.rmtree(self.context.directory("controllers"))

    # -- the example cluster ------------------------------------------------------------------
    @step("the example cluster starts")
    def example_cluster(self):
        self.cluster = QuorateCluster(self.context, 3).start()
        return self.cluster.bootstrap

    @step("kcat writes to a new topic and reads back", needs=["example_cluster"])
    def kcat_round_trip(self):
        self.kcat("-P", "-t", "greetings", stdin=as_input(LINES))
        return check_lines(self.read("greetings"), LINES)

    @step("kcat writes with acks 0 and 1, and reads back from an offset and from a time", needs=["example_cluster"])
    def kcat_acks_and_offsets(self):
        def write(acks, lines, expected):
            self.kcat("-P", "-t", "acks", "-X", f"acks={acks}", stdin=as_input(lines))
            # The write does not wait for the followers, and kcat fails on a broker that does not know the topic yet.
            wait_for_value(
                lambda: self.read("acks", ok=False).split(),
                lambda read: read == expected,
                60,
                f"records with acks={acks}",
            )

        write(1, LINES[:100], LINES[:100])
        between_ms = int(time.time() * 1000) + 1
        wait_until(lambda: time.time() * 1000 > between_ms, 5, "next millisecond", every=0.001)
        write(0, LINES[100:], LINES)
        check_lines(self.read("acks", "-o", 150), LINES[150:])
        return check_lines(self.read("acks", "-o", f"s@{between_ms}"), LINES[100:])

    @step("the console producer writes to a new topic, and the console consumer reads back", needs=["example_cluster"])
    def console_round_trip(self):
        self.console("producer", "console", stdin=as_input(LINES))
        out = self.console("consumer", "console", "--partition", 0, "--from-beginning", "--max-messages", len(LINES))
        return check_lines(out, LINES)

    @step("the console consumer reads what kcat has compressed with each codec", needs=["example_cluster"])
    def compression(self):
        for codec in CODECS:
            self.kcat("-P", "-t", "packed", "-z", codec, stdin=as_input(LINES))
        stored = {batch[22] & 7 for path in self.cluster.data_dir.glob("broker-*/*.records") for batch in batches(path)}
        check(stored >= {1, 2, 3, 4}, f"only batches with the codecs {stored} are stored")

        expected = LINES * len(CODECS)
        out = self.console("consumer", "packed", "--partition", 0, "--from-beginning", "--max-messages", len(expected))
        return check_lines(out, expected)

    @step("a consumer in a group is told that there are no groups", needs=["kcat_round_trip"])
    def no_groups(self):
        out = self.kcat("-G", "readers", "greetings", ok=False)
        check("no consumer groups" in out, out)
        return out

    @step(
        "a console consumer without --partition fails, and the cluster says what to type", needs=["console_round_trip"]
    )
    def console_without_partition(self):
        advice = "`--partition 0 --from-beginning`"
        before = self.cluster.server.text().count(advice)

        def is_explained():
            self.console("consumer", "console", "--from-beginning", "--timeout-ms", 30_000, ok=False)
            return self.cluster.server.text().count(advice) > before

        # A broker that has just warned of another client is silent for two seconds.
        wait_until(is_explained, 60, "warning")
        return [line for line in self.cluster.server.text().splitlines() if advice in line][-1]

    @step("a Fetch that names a partition 100,000 times closes its connection", needs=["kcat_round_trip"])
    def endless_fetch(self):
        request = {"topics": [{"topic": "greetings", "partitions": [{}] * 100_000}]}
        with Connection(self.cluster.bootstrap.split(",")[0]) as client:
            client.send(framed(Schemas(self.kafka).request("Fetch", 4, request, 1)))
            outcome = client.outcome(60)
        check(outcome == "closed", outcome)
        return outcome

    @step("after SIGUSR1 the leader crashes; its successor has the records and takes more", needs=["kcat_round_trip"])
    def leader_crash(self):
        self.cluster.server.process.send_signal(signal.SIGUSR1)
        self.cluster.server.wait_for('"broker_fenced"', 60)
        self.kcat("-P", "-t", "greetings", stdin=as_input(LINES))
        return check_lines(self.read("greetings"), LINES * 2)

    # -- beside stock brokers -----------------------------------------------------------------
    @step("a partition with a minimum ISR of 2 on two stock brokers and the example broker")
    def mixed_cluster(self):
        self.begin_cluster()
        self.cluster = FullCluster(
            self.context,
            controller_entries=SHORT_SESSIONS,
            broker_entries=FAST_HEARTBEATS,
            example_brokers=[EXAMPLE],
        )
        self.cluster.format()
        self.cluster.start().start_brokers()
        self.admin = TopicAdmin(self.kafka, self.cluster.brokers)
        self.admin.create(TOPIC, [4, EXAMPLE, 6], min_isr=2)
        return self.admin.state(TOPIC)

    @step("under load, each broker leads, is killed, and returns to the ISR", needs=["mixed_cluster"])
    def each_leader_crashes(self):
        # The example takes over from a stock broker, and a stock broker from the example.
        orders = [[4, EXAMPLE, 6], [EXAMPLE, 6, 4], [6, EXAMPLE, 4]]
        self.load, successors = self.cluster.during("produces", TOPIC, lambda: list(map(self.crash_leader, orders)))
        check(not self.load["errors"], self.load)
        return f"{', '.join(successors)}; {self.load['acknowledged']} records acknowledged"

    def crash_leader(self, replicas):
        self.admin.elect(TOPIC, replicas)
        self.wait_for_commits()
        leader, *followers = [self.cluster.brokers[n] for n in replicas]

        # The leader gets records that its followers do not have, so it must truncate when it returns. The first
        # record can still reach them, in the response to a pending fetch.
        for follower in followers:
            follower.server.pause()
        words = ["-P", "-b", leader.address, "-t", TOPIC, "-X", "acks=1", "-X", "message.timeout.ms=2000"]
        for _ in range(2):
            self.context.clients.kcat(*words, stdin=f"{STRAY}\n", ok=False)
        leader.server.kill()
        for follower in followers:
            follower.server.resume()

        state = self.admin.wait_for(TOPIC, lambda state: state.leader in replicas[1:], "new leader")
        self.wait_for_commits()
        self.cluster.start_brokers(leader.node_id)
        self.admin.wait_for(TOPIC, lambda state: len(state.isr) == 3, f"return of broker {leader.node_id} to the ISR")
        return f"{leader.node_id} → {state.leader}"

    def wait_for_commits(self):
        """Waits until the leader has committed more records."""
        before = wait_until(lambda: self.admin.high_watermark(TOPIC) + 1, 90, "high watermark")
        wait_until(lambda: self.admin.high_watermark(TOPIC) > before + 50, 90, "new records")

    @step("every leader returns each acknowledged record once, in order", needs=["each_leader_crashes"])
    def nothing_lost_or_doubled(self):
        expected = [str(n) for n in range(self.load["acknowledged"])]
        for replicas in ([EXAMPLE, 6, 4], [4, EXAMPLE, 6]):
            self.admin.elect(TOPIC, replicas)
            wait_until(lambda: self.admin.high_watermark(TOPIC) >= len(expected), 60, "high watermark")
            values = self.read(TOPIC).split()
            read = [value for value in values if value != STRAY]
            counts = f"{len(read)} records, {len(set(read))} distinct, of {len(expected)}"
            check(read == expected, f"from broker {replicas[0]}: {counts}")
        return f"{len(expected)} records; {6 - values.count(STRAY)} of 6 unreplicated ones are gone"

    @step("the logs of all three replicas have the same bytes", needs=["each_leader_crashes"])
    def same_bytes(self):
        def log_of(broker):
            pattern = "*.records" if broker.node_id == EXAMPLE else f"{TOPIC}-0/*.log"
            return b"".join(path.read_bytes() for home in broker.log_dirs for path in sorted(home.glob(pattern)))

        def same_log():
            logs = {log_of(broker) for broker in self.cluster.brokers.values()}
            return len(logs) == 1 and logs.pop()

        return f"{len(wait_until(same_log, 30, 'equal logs'))} bytes"

    # -- on Kafka's controller ----------------------------------------------------------------
    @step("two example brokers on a stock controller replicate the records of an idempotent producer")
    def stock_controller(self):
        self.begin_cluster()
        self.cluster = StandaloneController(self.context, 9, "jvm", SHORT_SESSIONS)
        brokers = {n: ExampleBroker(self.context, self.cluster, n, **FAST_HEARTBEATS) for n in (7, 8)}
        self.cluster.bootstrap = ",".join(broker.address for broker in brokers.values())

        # The brokers wait for their controller.
        for broker in brokers.values():
            broker.format()
            broker.server.start()
        self.cluster.start()
        for broker in brokers.values():
            broker.wait_until_started()

        self.admin = TopicAdmin(self.kafka, brokers)
        self.admin.create(TOPIC, [7, 8], min_isr=1)
        self.kcat("-P", "-t", TOPIC, "-X", "enable.idempotence=true", stdin=as_input(LINES[:100]))
        return check_lines(self.read(TOPIC), LINES[:100])

    @step(
        "after SIGTERM the other broker leads; the first one returns, catches up and leads again",
        needs=["stock_controller"],
    )
    def controlled_shutdown(self):
        first = self.admin.brokers[7]
        code = first.server.terminate(90)
        check(code == 0, f"exit code {code}")
        self.admin.wait_for(TOPIC, lambda state: state.leader == 8, "leader 8")
        self.kcat("-P", "-t", TOPIC, "-X", "enable.idempotence=true", stdin=as_input(LINES[100:]))

        first.start()
        self.admin.elect(TOPIC, [7, 8])
        wait_until(lambda: self.admin.high_watermark(TOPIC) == len(LINES), 60, "high watermark")
        return check_lines(self.read(TOPIC), LINES)
