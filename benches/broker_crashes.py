"""The load of `benches/compare --crash`: kill -9 of a stock broker that leads a third of the partitions, under a producer.

Three stock brokers have 1,000 partitions with three replicas. They run first with quorate's controllers and
`quorate.fence.crashed.brokers`, and then with Kafka's controllers. A stock producer with default settings writes 50
records a second to all partitions in turn. Its pause is the longest time from sending a record to the acknowledgement.

The goals are that the new leaders are committed within 100 ms after the broker's sockets close, and that the producer
pauses at least 4 times as long with Kafka's controllers.
"""

import pathlib
import signal
import subprocess
import sys
import time

from harness import procs
from harness.clusters import StockBroker
from harness.controllers import Controllers, in_parallel
from harness.stock import TOOL_FLAGS
from harness.topic_admin import TopicAdmin
from harness.wire import Connection, framed

PRODUCER = pathlib.Path(__file__).resolve().parent / "PausedProducer.java"
TOPIC = "orders"
BROKERS = (4, 5, 6)
VICTIM = 6
RECORDS_PER_SECOND = 50
# The controller has to see the new process and its listener, and the brokers have to finish the last election.
SETTLE_SECONDS = 4


def measure(context, partitions, kills):
    """Starts a cluster with the controllers of the context, and kills one broker again and again. Yields the times, in ms."""
    entries = {"quorate.fence.crashed.brokers": "true"} if context.kind == "quorate" else {}
    quorum = Controllers(context, entries=entries)
    brokers = {n: StockBroker(context, quorum, n) for n in BROKERS}
    in_parallel(quorum.format, *[broker.format for broker in brokers.values()])
    for node in quorum.nodes.values():
        context.kafka.use_defaults(node.server)
        node.server.start()

    # The brokers keep Java's quick compiler. The optimizing one would fill a core after each restart.
    for broker in brokers.values():
        context.kafka.use_default_heap(broker.server)
        broker.server.start()
    for broker in brokers.values():
        broker.wait_until_started()

    admin = TopicAdmin(context.kafka, brokers)
    topic = {"name": TOPIC, "numPartitions": partitions, "replicationFactor": 3}
    topic["configs"] = [{"name": "min.insync.replicas", "value": "2"}]
    admin.call("CreateTopics", 7, {"topics": [topic], "timeoutMs": 60000})
    wait_until_balanced(admin, partitions)

    active = quorum.nodes[quorum.leader()].address
    with Producer(context.kafka, brokers, partitions) as producer:
        # The first record of each partition takes longer.
        time.sleep(partitions / RECORDS_PER_SECOND)
        for _ in range(kills):
            time.sleep(SETTLE_SECONDS)
            producer.longest_pause_ms()
            time.sleep(2)
            undisturbed_ms = producer.longest_pause_ms()

            times = kill(admin.schemas, active, brokers[VICTIM], partitions)
            time.sleep(1)
            yield {**times, "pause_ms": producer.longest_pause_ms(), "undisturbed_ms": undisturbed_ms}

            if any(partition["leaderId"] in (VICTIM, -1) for partition in describe(admin)):
                sys.exit(f"a partition has no new leader after the crash of broker {VICTIM}")
            brokers[VICTIM].start()
            wait_until_balanced(admin, partitions)


def kill(schemas, controller, broker, partitions):
    """Kills the broker. Returns the times until the controller has committed a change for each partition."""
    request = {"topics": [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0}]}]}
    request = framed(schemas.request("DescribeQuorum", 0, request, 1))

    with Connection(controller) as quorum, Connection(broker.address) as idle:

        def high_watermark():
            quorum.send(request)
            return schemas.response("DescribeQuorum", 0, quorum.receive())[0]["topics"][0]["partitions"][0][
                "highWatermark"
            ]

        before = high_watermark()

        # The kernel frees the memory of the process before it closes the sockets.
        killed = time.monotonic()
        broker.server.process.send_signal(signal.SIGKILL)
        idle.receive()
        closed = time.monotonic()

        procs.wait_until(lambda: high_watermark() > before + partitions, 60, "commit of the new leaders", every=0.002)
        committed = time.monotonic()

    broker.server.kill()
    return {"commit_ms": 1000 * (committed - closed), "commit_after_signal_ms": 1000 * (committed - killed)}


def describe(admin):
    request = {"topics": [{"name": TOPIC}], "allowAutoTopicCreation": False}
    return admin.call("Metadata", 9, request)["topics"][0]["partitions"]


def wait_until_balanced(admin, count):
    """Waits until all replicas are in sync and the preferred ones lead, and until the victim serves its partitions."""

    def is_balanced():
        partitions = describe(admin)
        if len(partitions) < count or any(len(it["isrNodes"]) < len(BROKERS) for it in partitions):
            return False
        if any(it["leaderId"] != it["replicaNodes"][0] for it in partitions):
            admin.call("ElectLeaders", 2, {"topicPartitions": None})
            return False

        led = [
            {"partitionIndex": it["partitionIndex"], "timestamp": -1} for it in partitions if it["leaderId"] == VICTIM
        ]
        offsets = admin.call(
            "ListOffsets", 6, {"replicaId": -1, "topics": [{"name": TOPIC, "partitions": led}]}, VICTIM
        )
        return all(it["errorCode"] == 0 for it in offsets["topics"][0]["partitions"])

    procs.wait_until(is_balanced, 240, "preferred leaders with full ISRs", every=0.5)


class Producer:
    """The process of PausedProducer.java. It ends with its input."""

    def __init__(self, kafka, brokers, partitions):
        addresses = ",".join(broker.address for broker in brokers.values())
        argv = [
            *kafka.java(str(PRODUCER), "ERROR", 256, *TOOL_FLAGS),
            addresses,
            TOPIC,
            str(partitions),
            str(RECORDS_PER_SECOND),
        ]
        self.process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def __enter__(self):
        self.longest_pause_ms()
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def longest_pause_ms(self):
        """The longest time from sending a record to its acknowledgement, since the last call."""
        self.process.stdin.write("\n")
        for line in self.process.stdout:
            if line.startswith("longest "):
                _, longest, failures = line.split()
                if int(failures):
                    sys.exit(f"{failures} records have failed")
                return float(longest)
        sys.exit("the producer has ended")
