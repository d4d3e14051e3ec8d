"""Writes, searches and reads records with librdkafka and kafka-python. Prints what the clients see, as JSON.

record_clients.py BOOTSTRAP
"""

import json
import sys
import time

import kafka
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

BOOTSTRAP = sys.argv[1]
SETTINGS = {"bootstrap.servers": BOOTSTRAP, "log_level": 0}
TIMESTAMPS = [1_000_000 + delta for delta in (10, 30, 20, 50, 40)]
admin = AdminClient(SETTINGS)


def create(topic, **configs):
    """Creates a topic, and waits for its leader."""
    configs = {key.replace("_", "."): value for key, value in configs.items()}
    admin.create_topics([NewTopic(topic, 1, 1, config=configs)])[topic].result(60)
    for _ in range(600):
        try:
            return list_offset(topic, OffsetSpec.latest())
        except KafkaException:
            time.sleep(0.1)
    sys.exit(f"no leader of {topic}")


def list_offset(topic, spec):
    # A client remembers for long that a topic was unknown.
    client = AdminClient(SETTINGS)
    (future,) = client.list_offsets({TopicPartition(topic, 0): spec}, request_timeout=60).values()
    return future.result().offset


def produce(producer, topic, value=b"value " * 100):
    """Returns the offset or the error of each record."""
    results = []

    def on_delivery(error, message):
        results.append(error.name() if error else message.offset())

    for timestamp in TIMESTAMPS:
        producer.produce(topic, value, partition=0, timestamp=timestamp, headers=[("h", None)], on_delivery=on_delivery)
    producer.flush(60)
    return results


def search(topic):
    specs = [OffsetSpec.for_timestamp(timestamp) for timestamp in [*TIMESTAMPS, max(TIMESTAMPS) + 1]]
    return [list_offset(topic, spec) for spec in [*specs, OffsetSpec.max_timestamp()]]


def consume(topic):
    """The offset, the size and the kind of timestamp of each record."""
    consumer = Consumer({**SETTINGS, "group.id": "unused", "enable.auto.commit": False, "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition(topic, 0, 0)])

    # It looks for its group all the same, and reports the example's refusal among the records.
    messages = []
    while len(messages) < len(TIMESTAMPS) and (message := consumer.poll(60)) is not None:
        if not message.error():
            messages.append(message)
    consumer.close()
    return [[message.offset(), len(message.value()), message.timestamp()[0]] for message in messages]


def librdkafka(topic, settings, value=b"value " * 100, **configs):
    create(topic, **configs)
    produced = produce(Producer({**SETTINGS, "linger.ms": 1000, **settings}), topic, value)
    return [produced, consume(topic), None if configs else search(topic)]


def topic_created_again():
    """An idempotent producer continues its sequence in a new topic of the same name."""
    producer = Producer({**SETTINGS, "enable.idempotence": True})
    create("again")
    before = produce(producer, "again")
    admin.delete_topics(["again"])["again"].result(60)
    create("again")
    return [before, produce(producer, "again")]


def kafka_python():
    create("python")
    producer = kafka.KafkaProducer(bootstrap_servers=BOOTSTRAP, compression_type="gzip", linger_ms=1000)
    sent = [producer.send("python", b"value " * 100, timestamp_ms=timestamp) for timestamp in TIMESTAMPS]
    producer.flush()

    partition = kafka.TopicPartition("python", 0)
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=BOOTSTRAP, auto_offset_reset="earliest", consumer_timeout_ms=60_000
    )
    consumer.assign([partition])
    read = [next(consumer).timestamp for _ in TIMESTAMPS]
    found = [consumer.offsets_for_times({partition: timestamp})[partition].offset for timestamp in TIMESTAMPS]
    return [[future.get().offset for future in sent], read, found]


results = {codec: librdkafka(codec, {"compression.type": codec}) for codec in ("none", "gzip", "snappy", "lz4", "zstd")}
results["large"] = librdkafka("large", {"compression.type": "zstd", "message.max.bytes": 1 << 28}, bytes(20 << 20))
results["append time"] = librdkafka("stamped", {"compression.type": "lz4"}, message_timestamp_type="LogAppendTime")
results["created again"] = topic_created_again()
results["kafka-python"] = kafka_python()
print("result", json.dumps(results))
