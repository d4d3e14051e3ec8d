"""Produces records with idempotence and lists the acknowledged ones, or reads a topic back.

ledger.py BOOTSTRAP produce TOPIC PREFIX END   prints each acknowledged value, until the file END exists
ledger.py BOOTSTRAP once TOPIC VALUE           one record to partition 0, as the first of a new producer
ledger.py BOOTSTRAP read TOPIC                 all values, without a group
"""

import json
import os
import sys
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

PARTITIONS = 3
SECONDS = 120
CONFIG = {"bootstrap.servers": sys.argv[1], "reconnect.backoff.max.ms": 500, "log_level": 2}


def new_producer():
    return Producer(CONFIG | {"enable.idempotence": True, "message.timeout.ms": 0})


def produce(topic, prefix, end):
    """Keeps at most one record of a partition in flight. With more, a refused batch puts the next one out of sequence.
    librdkafka then takes a new epoch, and retries records that the broker cannot recognize as duplicates."""
    idle = set(range(PARTITIONS))

    def delivered(error, message):
        idle.add(message.partition())
        print(f"failed {error}" if error else f"acknowledged {message.value().decode()}", flush=True)

    producer, n = new_producer(), 0
    while not os.path.exists(end):
        while idle:
            producer.produce(topic, f"{prefix}-{n}".encode(), partition=idle.pop(), on_delivery=delivered)
            n += 1
        time.sleep(0.05)
        producer.poll(0)
    return {"pending": producer.flush(SECONDS)}


def once(topic, value):
    producer, outcomes = new_producer(), []
    producer.produce(topic, value.encode(), partition=0, on_delivery=lambda error, _: outcomes.append(error))
    producer.flush(SECONDS)
    return {"acknowledged": outcomes == [None]}


def read(topic):
    consumer = Consumer(CONFIG | {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, n, OFFSET_BEGINNING) for n in range(PARTITIONS)])
    values, ended, end = [], set(), time.monotonic() + SECONDS
    while len(ended) < PARTITIONS and time.monotonic() < end:
        message = consumer.poll(0.5)
        if message is None:
            continue
        if not message.error():
            values.append(message.value().decode())
        elif message.error().name() == "_PARTITION_EOF":
            ended.add(message.partition())
    return values


print("result", json.dumps({"produce": produce, "once": once, "read": read}[sys.argv[2]](*sys.argv[3:])), flush=True)
os._exit(0)  # closing a consumer waits for the coordinator of its group
