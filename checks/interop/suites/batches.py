"""Compares a stock broker with the example broker on generated histories of batches, producers and topics."""

import random

from batches.comparison import Comparison
from batches.generate import PARTITIONS
from batches.record_batch import Batch, Record
from batches.side import Side, now_ms
from harness.schema import Schemas
from harness.steps import Skipped, check, step
from verdicts.findings import error_names
from verdicts.intended_differences import NEWEST

CODECS = ["gzip", "snappy", "lz4", "zstd"]


class BatchesSuite:
    """Generated records and stock clients on a stock broker and on the example broker."""

    NAME = "batches"
    CONTROLLER_KINDS = ("quorate",)

    def __init__(self, context):
        self.context = context
        self.sides = []

    def stop(self):
        """The context stops all processes."""

    @step("a stock broker and the example broker start, each with its own controller", setup=True)
    def start(self):
        kafka = self.context.kafka
        self.sides = [Side(self.context, is_stock, Schemas(kafka), error_names(kafka)) for is_stock in (True, False)]
        for side in self.sides:
            side.start()
        return ", ".join(side.address for side in self.sides)

    @step("librdkafka and kafka-python write, search and read the same on both", needs=["start"])
    def python_clients(self):
        stock, ours = (self.context.clients.call("record_clients.py", side.address, seconds=300) for side in self.sides)
        differing = {name: (stock[name], ours[name]) for name in stock if stock[name] != ours[name]}
        check(not differing, f"Kafka and the example: {differing}")
        return ", ".join(ours)

    @step(
        "the example takes each codec of the console producer, and kafka-get-offsets finds the newest record",
        needs=["start"],
    )
    def java_clients(self):
        ours, tool = self.sides[1], self.context.kafka.tool
        ours.create("java", {})
        words = ["--bootstrap-server", ours.address, "--topic", "java"]
        for codec in CODECS:
            tool("kafka-console-producer", *words, "--compression-codec", codec, stdin="x" * 100_000 + "\n")

        out = tool("kafka-get-offsets", *words, "--time", "max-timestamp")
        newest = [int(line.split(":")[2]) for line in out.splitlines() if line.startswith("java:")]
        ends = [ours.list_offsets(7, "java", index, -1)[index]["offset"] for index in range(PARTITIONS)]
        check(sum(ends) == len(CODECS) and newest == [end - 1 for end in ends if end], f"the ends are {ends}: {out}")
        return out

    @step("the second batch of a new producer does not overtake a first one that was refused", needs=["start"])
    def no_overtaking(self):
        ours = self.sides[1]

        def send(sequence):
            batch = Batch([Record(now_ms(), None, b"")], producer=(1, 0, sequence))
            topic = {"name": "order", "partitionData": [{"index": 0, "records": batch.encode()}]}
            response = ours.call("Produce", 9, {"acks": -1, "timeoutMs": 60_000, "topicData": [topic]})
            return ours.error_names[response["responses"][0]["partitionResponses"][0]["errorCode"]]

        results = [send(0)]
        ours.create("order", {})
        results += [send(1), send(0), send(1)]
        check(results == ["UNKNOWN_TOPIC_OR_PARTITION", "OUT_OF_ORDER_SEQUENCE_NUMBER", "NONE", "NONE"], results)
        return ", ".join(results)

    @step("both give the same responses, also after a stop and after a crash", needs=["start"])
    def generated_requests(self):
        kafka, requests = self.context.kafka, self.context.requests
        if kafka.release < NEWEST:
            raise Skipped("the example follows Kafka 4.4")
        seed = self.context.seed or random.SystemRandom().randrange(1 << 32)
        print(
            f"     to repeat the requests: checks/interop/run {kafka.version} --only batches --seed {seed} --requests {requests}",
            flush=True,
        )

        comparison = Comparison(*self.sides, kafka, str(seed))
        comparison.run(requests // 3)
        for stop in (lambda server: server.terminate(90), lambda server: server.kill()):
            comparison.restart(stop)
            comparison.run(requests // 3)

        for line in sorted(comparison.differences.values(), key=lambda line: line.partition(":")[2]):
            print(f"     {line}", flush=True)
        summary = f"in {comparison.sent} requests of seed {seed}, with {comparison.appended} accepted batches"
        check(not comparison.differences, f"{len(comparison.differences)} kinds of difference {summary}")
        return f"no difference {summary}"
