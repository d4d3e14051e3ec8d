"""The history of one topic: its configuration, its producers, and generated requests."""

import struct

from .record_batch import (
    CODEC_IDS,
    CONTROL,
    LOG_APPEND_TIME,
    LZ4_HEADER,
    LZ4_LINKED_HEADER,
    TRANSACTIONAL,
    Batch,
    Record,
)

PARTITIONS = 2
MINUTE, DAY = 60_000, 86_400_000
SEQUENCES = 1 << 31
BATCH_BYTES_MAX = 70_000  # `message.max.bytes` in the brokers' files

TOPIC_CONFIGS = {
    "message.timestamp.type": ["LogAppendTime", "CreateTime"],
    "message.timestamp.before.max.ms": [DAY],
    "message.timestamp.after.max.ms": [5 * MINUTE, (1 << 63) - 1],
    "max.message.bytes": [500, 200_000],
    "max.decompressed.message.bytes": [300, 50_000],
    "cleanup.policy": ["compact", "delete, compact", "delete"],
    "min.insync.replicas": [2],
}
CLUSTER_CONFIGS = {
    "log.message.timestamp.type": ["LogAppendTime"],
    "log.message.timestamp.before.max.ms": [DAY],
    "message.max.bytes": [1000],
}


def _with(**fields):
    return lambda batch: vars(batch).update(fields)


def _with_last_record(**fields):
    return lambda batch: vars(batch.records[-1]).update(fields)


def _link_lz4_blocks(batch):
    batch.codec, batch.edit_payload = "lz4", lambda data: data.replace(LZ4_HEADER, LZ4_LINKED_HEADER, 1)


def _swap_offsets(batch):
    batch.records.append(Record(batch.records[0].timestamp, b"k", b"v", offset_delta=0))
    batch.records[0].offset_delta = len(batch.records) - 1


# Each function changes a valid batch. The table of intended differences refers to these names.
ODD_HEADERS = {
    "usual header": _with(),
    "largest timestamp -1": _with(max_timestamp=-1),
    "largest timestamp too small": _with(max_timestamp=5),
    "largest timestamp too large": _with(max_timestamp=1 << 62),
    "base timestamp 0": _with(base_timestamp=0),
    "leader epoch 7": _with(leader_epoch=7),
    "unknown flag": _with(flags=0x100),
}
MALFORMATIONS = {
    "base offset 7": _with(base_offset=7),
    "base offset -1": _with(base_offset=-1),
    "flag LogAppendTime": _with(flags=LOG_APPEND_TIME),
    "flag transactional": _with(flags=TRANSACTIONAL),
    "flag control": _with(flags=CONTROL),
    "unknown codec": _with(flags=7),
    "format 1": _with(magic=1),
    "format 3": _with(magic=3),
    "no records": _with(records=[]),
    "count too large": _with(count=100, last_offset_delta=99),
    "count negative": _with(count=-1),
    "more offsets than records": _with(last_offset_delta=99),
    "offsets out of order": _swap_offsets,
    "null header key": _with_last_record(headers=[(None, b"v")]),
    "bytes after the records": _with(edit_records=lambda data: data + b"\0"),
    "last record cut": _with(edit_records=lambda data: data[:-1]),
    "huge record length": _with(edit_records=lambda data: b"\xfe\xff\xff\xff\x07" + data),
    "payload cut": _with(edit_payload=lambda data: data[: len(data) // 2]),
    "payload without its last byte": _with(edit_payload=lambda data: data[:-1]),
    "payload of garbage": _with(edit_payload=lambda data: b"\xff\xff\xff\x7f" + bytes(20)),
    "linked lz4 blocks": _link_lz4_blocks,
    "wrong checksum": _with(edit_batch=lambda data: data[:-1] + bytes([data[-1] ^ 1])),
    "length too small": _with(edit_batch=lambda data: data[:8] + struct.pack(">i", 5) + data[12:]),
    "batch cut": _with(edit_batch=lambda data: data[:-1]),
    "two batches": _with(edit_batch=lambda data: data * 2),
    "bytes after the batch": _with(edit_batch=lambda data: data + b"\0\0\0"),
    "no bytes": _with(edit_batch=lambda data: b""),
}


def _describe(batch, words):
    has_null_key = any(record.key is None for record in batch.records)
    has_large_record = any(len(record.value or b"") > 200 for record in batch.records)
    return ", ".join([batch.codec, words, *["null key"] * has_null_key, *["large record"] * has_large_record])


class Producer:
    """An idempotent producer of one partition. It outlives its topic, as a client does."""

    def __init__(self, producer_id):
        self.id = producer_id
        self.epoch = 0
        self.sequence = 0
        self.acknowledged = []
        self.before_restart = set()  # the ids, epochs and sequences of its batches

    def on_restart(self):
        self.before_restart = {batch.producer for batch in self.acknowledged}

    def on_acknowledged(self, batch):
        if batch not in self.acknowledged[-5:]:
            _, self.epoch, sequence = batch.producer
            self.sequence = (sequence + len(batch.records)) % SEQUENCES
            self.acknowledged.append(batch)


class History:
    """Generates the requests for a topic. They are the same for both brokers; `Side` fills in ids, epochs and times."""

    def __init__(self, topic, rng, started_ms):
        self.topic = topic
        self.rng = rng
        self.started_ms = started_ms
        self.producers = [[Producer(n) for n in range(3)] for _ in range(PARTITIONS)]
        self.ends = [0] * PARTITIONS
        self.timestamps = [0]
        self.append_names = []

    def configs(self):
        """Up to three configurations of the topic."""
        keys = self.rng.sample(list(TOPIC_CONFIGS), self.rng.choice([0, 0, 1, 1, 2, 3]))
        return {key: self.rng.choice(TOPIC_CONFIGS[key]) for key in keys}

    def partition(self):
        """Rarely one that does not exist."""
        return self.rng.randrange(PARTITIONS) if self.rng.random() < 0.98 else self.rng.choice([-1, PARTITIONS])

    def batch(self, partition):
        """A well-formed batch, its producer or None, and the words that describe it."""
        rng = self.rng
        if rng.random() < 0.5:
            producer = rng.choice(self.producers[partition % PARTITIONS])
            batch, words = self._idempotent_batch(producer)
            if batch.producer in producer.before_restart:
                words += " from before a restart"
            return batch, producer, _describe(batch, words)

        batch = self._valid_batch(self._usual_timestamp if rng.random() < 0.7 else self._any_timestamp)
        words = rng.choice(list(ODD_HEADERS))
        ODD_HEADERS[words](batch)
        return batch, None, _describe(batch, words)

    def malformed_batch(self):
        """The same for a batch that no correct producer sends."""
        batch = self._valid_batch(self._usual_timestamp)
        words = self.rng.choice(list(MALFORMATIONS))
        MALFORMATIONS[words](batch)
        return batch, None, _describe(batch, f"malformed: {words}")

    def _idempotent_batch(self, producer):
        rng = self.rng
        if producer.acknowledged and rng.random() < 0.25:
            return rng.choice(producer.acknowledged[-7:]), "retry"

        epoch, sequence = producer.epoch, producer.sequence
        unusual = {
            "gap in the sequence": (epoch, (sequence + 3) % SEQUENCES),
            "sequence 0 again": (epoch, 0),
            "largest sequence": (epoch, SEQUENCES - 1),
            "negative sequence": (epoch, -1),
            "new epoch": (epoch + 1, 0),
            "new epoch with a sequence": (epoch + 1, 4),
            "old epoch": (max(epoch - 1, 0), sequence),
        }
        words = rng.choice(list(unusual)) if rng.random() < 0.25 else "next sequence"
        # Kafka forgets a producer by the age of its timestamps.
        batch = self._valid_batch(self._usual_timestamp)
        batch.producer = (producer.id, *unusual.get(words, (epoch, sequence)))
        batch.max_timestamp = rng.choice([None, -1])
        return batch, words

    def _valid_batch(self, timestamp):
        rng = self.rng
        has_null_keys = rng.random() < 0.3
        records = []
        for _ in range(rng.choice([1, 1, 2, 3, 5, 20])):
            key = rng.choice([None if has_null_keys else b"k", b"", b"key"])
            value = rng.choice([None, b"", rng.randbytes(rng.randrange(60))])
            headers = rng.choice([[], [], [(b"h", b"v")], [(b"", None), (b"\xff\xfe", b""), (b"", b"again")]])
            records.append(Record(timestamp(), key, value, headers))
        if rng.random() < 0.06:
            rng.choice(records).value = bytes(rng.choice([280, 400, 40_000, BATCH_BYTES_MAX - 75 + rng.randrange(5)]))

        self.timestamps += [record.timestamp for record in records]
        return Batch(records, rng.choice(list(CODEC_IDS)))

    def _usual_timestamp(self):
        """It is before all of the brokers' own timestamps, so that their order is the same on both."""
        return self.started_ms - 10 * MINUTE + self.rng.randrange(300)

    def _any_timestamp(self):
        now = self.started_ms
        odd = [-1, -1, 0, 1, -2, -DAY, now - 2 * DAY, now + 55 * MINUTE, now + 2 * DAY, 1 << 62]
        return self.rng.choice(odd) if self.rng.random() < 0.4 else self._usual_timestamp()

    def search_time(self):
        """A special value of ListOffsets, a time near that of a record, or the name of an append."""
        rng = self.rng
        if rng.random() < 0.4:
            return rng.choice([-1, -2, -3, -3, -3, -4, -5, -6, -7])
        if self.append_names and rng.random() < 0.5:
            return rng.choice(self.append_names)
        return max(rng.choice(self.timestamps) + rng.choice([-1, 0, 0, 1]), 0)

    def fetch_offset(self, partition):
        end = self.ends[partition % PARTITIONS]
        return self.rng.choice([0, end, end + 1, -1, *(self.rng.randint(0, end) for _ in range(6))])
