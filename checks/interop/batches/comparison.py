"""Runs the histories of several topics on both brokers, and collects the differences."""

import itertools
import random

from harness.controllers import in_parallel
from verdicts.intended_differences import IntendedDifference, rows_of_release

from .generate import CLUSTER_CONFIGS, PARTITIONS, TOPIC_CONFIGS, History
from .side import now_ms

TOPICS = 12


class Comparison:
    """`differences` has an example of each kind of difference that is not intended."""

    def __init__(self, stock, ours, kafka, seed):
        self.sides = stock, ours
        self.schemas = stock.schemas
        self.rng = random.Random(seed)
        self.intended = [IntendedDifference(line) for line in rows_of_release("batches", kafka)]
        self.differences = {}
        self.sent = 0
        self.appended = 0

        started_ms = now_ms()
        self.histories = [History(f"topic-{n}", self.rng, started_ms) for n in range(TOPICS)]
        for history in self.histories:
            self.create(history)

    def run(self, requests):
        """Sends requests, and then reads everything."""
        actions = {
            self.produce: 480, self.produce_malformed: 80, self.list_offsets: 260, self.fetch: 140,
            self.end_of_epoch: 30, self.configure: 5, self.delete_and_create: 4, self.configure_cluster: 1,
        }  # fmt: skip
        for action in self.rng.choices(list(actions), actions.values(), k=requests):
            action(self.rng.choice(self.histories))

        for history in self.histories:
            for index in range(PARTITIONS):
                self.compare("Fetch", 12, history, "everything", "fetch", {index: 0}, 1 << 23, 1 << 23, 0)

    def restart(self, stop):
        """Ends both processes with a function, and starts them again."""
        for side in self.sides:
            side.restart(stop)
        for history in self.histories:
            for producer in itertools.chain(*history.producers):
                producer.on_restart()

    def on_both(self, method, *args):
        in_parallel(*[lambda side=side: getattr(side, method)(*args) for side in self.sides])

    # -- actions ------------------------------------------------------------------------------
    def create(self, history):
        self.on_both("create", history.topic, history.configs())
        history.ends = [0] * PARTITIONS

    def delete_and_create(self, history):
        self.on_both("delete", history.topic)
        for action in (self.produce, self.fetch, self.list_offsets, self.end_of_epoch):
            action(history)
        self.create(history)

    def configure(self, history):
        self.on_both("configure", history.topic, dict.fromkeys(TOPIC_CONFIGS) | history.configs())

    def configure_cluster(self, _):
        chosen = {key: self.rng.choice([None, None, *values]) for key, values in CLUSTER_CONFIGS.items()}
        self.on_both("configure", None, chosen)

    def produce(self, history):
        indexes = sorted({history.partition() for _ in range(self.rng.choice([1, 1, 1, 2]))})
        generated = {index: history.batch(index) for index in indexes}
        self.send_batches(history, generated, self.rng.choices([-1, 1, 2], [60, 39, 1])[0])

    def produce_malformed(self, history):
        """It is alone in its request, because Kafka refuses a whole request for some faults."""
        self.send_batches(history, {self.rng.randrange(PARTITIONS): history.malformed_batch()}, 1)

    def send_batches(self, history, generated, acks):
        batches = {index: batch.encode() for index, (batch, _, _) in generated.items()}
        words = {index: f"{words}, acks {acks}" for index, (_, _, words) in generated.items()}
        name = f"append {self.sent}"
        stock, ours = self.compare(
            "Produce", self.version("Produce", 3), history, words, "produce", acks, batches, name
        )

        for index, (batch, producer, _) in generated.items():
            if stock[index]["error"] != "NONE":
                continue
            self.appended += 1
            history.ends[index] = max(history.ends[index], stock[index]["offset"] + len(batch.records))
            if producer:
                producer.on_acknowledged(batch)
            if stock[index]["appendTime"] == name:
                history.append_names.append(name)

        # All later offsets would differ too.
        if any(stock[index].get("offset") != ours[index].get("offset") for index in generated):
            self.create(history)

    def fetch(self, history):
        indexes = [history.partition() for _ in range(self.rng.choice([1, 2]))]
        offsets = {index: history.fetch_offset(index) for index in indexes}
        limits = [self.rng.choice([0, 1, 100, 500, 3000, 100_000, 100_000]) for _ in range(2)]
        words = f"offsets {offsets}, limits {limits}"
        self.compare(
            "Fetch", self.version("Fetch", 4), history, words, "fetch", offsets, *limits, self.rng.randrange(2)
        )

    def list_offsets(self, history):
        timestamp = history.search_time()
        self.compare(
            "ListOffsets",
            self.version("ListOffsets", 1),
            history,
            f"timestamp {timestamp}",
            "list_offsets",
            history.partition(),
            timestamp,
        )

    def end_of_epoch(self, history):
        api, start = "OffsetForLeaderEpoch", self.rng.randrange(4)
        self.compare(
            api, self.version(api, 2), history, f"epoch of start {start}", "end_of_epoch", history.partition(), start
        )

    # -- the comparison -----------------------------------------------------------------------
    def version(self, api, oldest):
        newest = {"Produce": 13, "Fetch": 18, "ListOffsets": 11, "OffsetForLeaderEpoch": 4}[api]
        newest = min(newest, self.schemas.versions(api)[1])
        return self.rng.choice([newest, self.rng.randint(oldest, newest)])

    def compare(self, api, version, history, words, method, *args):
        """Calls a method of both sides, and returns their results. `words` describe the request, or each partition."""
        self.sent += 1
        stock, ours = (getattr(side, method)(version, history.topic, *args) for side in self.sides)
        for index in stock.keys() | ours.keys():
            found = _first_difference(stock.get(index), ours.get(index), "")
            request = words[index] if isinstance(words, dict) else words
            if found and not any(row.explains(api, request, *found) for row in self.intended):
                place, left, right = found
                kind = (api, *found) if place == "error" else (api, place)
                text = f"request {self.sent}, {api} {version} of {history.topic}-{index} ({request})"
                self.differences.setdefault(kind, f"{text}: {place} is {left:.200} in Kafka, and {right:.200} here")
        return stock, ours


def _first_difference(stock, ours, place):
    """The place of the first difference and both values there, or None."""
    if stock == ours:
        return None
    if isinstance(stock, dict) and isinstance(ours, dict):
        key = next(key for key in stock if stock[key] != ours.get(key))
        return _first_difference(stock[key], ours.get(key), f"{place}.{key}".lstrip("."))
    if isinstance(stock, list) and isinstance(ours, list) and len(stock) == len(ours):
        left, right = next(pair for pair in zip(stock, ours) if pair[0] != pair[1])
        return _first_difference(left, right, f"{place}[]")
    return place, str(stock), str(ours)
