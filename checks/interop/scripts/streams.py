"""Runs one action of librdkafka under load and prints a line `result JSON`.

streams.py CONFIG_JSON ACTION [ARGS…]
"""

import json
import os
import sys
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

SECONDS = 60


def name_of(error):
    """The name of the error."""
    return error.args[0].name()


def until(end):
    """Counts until the file exists, for at most five minutes."""
    latest = time.monotonic() + 300
    n = 0
    while not os.path.exists(end) and time.monotonic() < latest:
        yield n
        n += 1


def creates(config, prefix, end):
    """Creates topics one after the other; returns the acknowledged ones, the longest time between two, and the
    errors."""
    admin = AdminClient(config | {"socket.timeout.ms": 20000})
    acknowledged, others, longest, last = [], {}, 0.0, time.monotonic()
    for n in until(end):
        topic = f"{prefix}-{n}"
        try:
            # With an operation_timeout of 0, librdkafka treats REQUEST_TIMED_OUT as a success.
            admin.create_topics([NewTopic(topic, 1, 1)], request_timeout=20, operation_timeout=15)[topic].result(30)
            acknowledged.append(topic)
            longest = max(longest, time.monotonic() - last)
            last = time.monotonic()
        except KafkaException as error:
            others[topic] = name_of(error)
        time.sleep(0.02)
    return {"acknowledged": acknowledged, "longest": longest, "others": others}


def produces(config, topic, end):
    """Produces a few hundred numbered records a second with idempotence; returns the count of acknowledged ones and
    the errors."""
    outcome = {"acknowledged": 0, "errors": []}

    def delivered(error, _):
        if error:
            outcome["errors"].append(error.name())
        else:
            outcome["acknowledged"] += 1

    producer = Producer(config | {"enable.idempotence": True, "linger.ms": 5, "message.timeout.ms": 90000})
    for n in until(end):
        producer.produce(topic, str(n).encode(), on_delivery=delivered)
        producer.poll(0.005)
    producer.flush(100)
    outcome["errors"] = sorted(set(outcome["errors"]))
    return outcome


def writes(config, topic, count):
    """Produces numbered records with idempotence; returns the count of acknowledged ones and the errors."""
    producer = Producer(config | {"enable.idempotence": True, "message.timeout.ms": 60000})
    seen = []
    for n in range(int(count)):
        producer.produce(topic, str(n).encode(), on_delivery=lambda error, _: seen.append(error and error.name()))
    producer.flush(SECONDS)
    return {"acknowledged": seen.count(None), "errors": sorted({error for error in seen if error})}


def reads(config, topic, group):
    """Reads the committed records of a topic to its end in a group; returns their count, the count of distinct ones,
    and the first."""
    consumer = Consumer(
        config | {"group.id": group, "auto.offset.reset": "earliest", "enable.partition.eof": True,
                  "isolation.level": "read_committed", "session.timeout.ms": 10000}
    )  # fmt: skip
    consumer.subscribe([topic])
    values, ended, end = [], set(), time.monotonic() + SECONDS
    partitions = len(consumer.list_topics(topic, 20).topics[topic].partitions)
    while len(ended) < partitions and time.monotonic() < end:
        message = consumer.poll(1)
        if message is None:
            continue
        if not message.error():
            values.append(message.value().decode())
        elif message.error().name() == "_PARTITION_EOF":
            ended.add(message.partition())
        elif not message.error().retriable() and message.error().name() != "UNKNOWN_TOPIC_OR_PART":
            return {"error": message.error().name()}
    if values:
        try:
            consumer.commit(asynchronous=False)
        except KafkaException as error:
            # Nothing is left to commit if the periodic commit came after the last record.
            if name_of(error) != "_NO_OFFSET":
                raise
    consumer.close()
    return {"count": len(values), "distinct": len(set(values)), "values": sorted(values)[:10]}


def transactions(config, topic, transactional_id):
    """Commits a transaction, aborts one, and fences one with a second producer; returns the error of the last."""
    options = config | {"transactional.id": transactional_id}
    first = Producer(options)
    first.init_transactions(SECONDS)
    for word, end in (("committed", first.commit_transaction), ("aborted", first.abort_transaction)):
        first.begin_transaction()
        for n in range(5):
            first.produce(topic, f"{word}-{n}".encode())
        first.flush(SECONDS)
        end(SECONDS)
    first.begin_transaction()
    first.produce(topic, b"fenced")
    second = Producer(options)
    second.init_transactions(SECONDS)
    try:
        first.commit_transaction(SECONDS)
        return {"fenced": None}
    except KafkaException as error:
        return {"fenced": name_of(error)}


def attempt(config, topic, group):
    """Produces one record and consumes one; returns the error of each, or null."""
    seen = []
    errors = []
    producer = Producer(config | {"message.timeout.ms": 10000, "error_cb": lambda error: errors.append(error.name())})
    producer.produce(topic, b"hello", on_delivery=lambda error, _: seen.append(error and error.name()))
    wait(15, lambda: producer.poll(0.1), lambda: seen or "_AUTHENTICATION" in errors)
    if "_AUTHENTICATION" in errors:  # consuming would fail, too
        producer.purge()
        return {"produce": "nothing", "consume": "nothing", "errors": sorted(set(errors))}
    consumer = Consumer(config | {"group.id": group, "auto.offset.reset": "earliest"})
    consumer.assign([TopicPartition(topic, 0, 0)])
    read = []

    def poll():
        message = consumer.poll(1)
        if message is not None:
            read.append(message.error() and message.error().name())

    wait(10, poll, lambda: read)
    consumer.close()
    return {
        "produce": seen[0] if seen else "nothing",
        "consume": read[0] if read else "nothing",
        "errors": sorted(set(errors)),
    }


def wait(seconds, poll, done):
    """Polls until `done()` or the timeout."""
    end = time.monotonic() + seconds
    while not done() and time.monotonic() < end:
        poll()


ACTIONS = {function.__name__: function for function in (creates, produces, writes, reads, transactions, attempt)}


def main(config, action, *args):
    print("result", json.dumps(ACTIONS[action](json.loads(config), *args)))


main(*sys.argv[1:])
