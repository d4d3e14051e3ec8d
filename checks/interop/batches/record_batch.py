"""Record batches of format 2, written and read without quorate's codec.

Only gzip really compresses. The other codecs get frames with stored blocks, which need no library.
"""

import functools
import gzip
import struct
from dataclasses import dataclass, field

from harness.schema import Reader, uvarint

HEADER = struct.Struct(">qiibIhiqqqhii")
CRC_END = 21
LOG_APPEND_TIME, TRANSACTIONAL, CONTROL = 0x08, 0x10, 0x20
CODEC_IDS = {"none": 0, "gzip": 1, "snappy": 2, "framed snappy": 2, "lz4": 3, "zstd": 4}
BLOCK_BYTES = 30_000
SNAPPY_HEADER = b"\x82SNAPPY\0" + struct.pack(">ii", 1, 1)
LZ4_HEADER = bytes.fromhex("04224d18604082")
LZ4_LINKED_HEADER = bytes.fromhex("04224d184040c0")
ZSTD_HEADER = bytes.fromhex("28b52ffd0058")


@dataclass
class Record:
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: list = field(default_factory=list)
    offset_delta: int | None = None  # None: its index


@dataclass
class Batch:
    """A batch before it is encoded. A field that is None gets the right value."""

    records: list
    codec: str = "none"
    producer: tuple = (-1, -1, -1)  # id, epoch, sequence
    base_offset: int = 0
    leader_epoch: int = -1
    magic: int = 2
    flags: int = 0
    base_timestamp: int | None = None
    max_timestamp: int | None = None
    last_offset_delta: int | None = None
    count: int | None = None
    # Functions that damage the bytes of the records, of the compressed records, and of the whole batch.
    edit_records: object = bytes
    edit_payload: object = bytes
    edit_batch: object = bytes

    def encode(self):
        timestamps = [record.timestamp for record in self.records] or [-1]
        base_timestamp = _given(self.base_timestamp, timestamps[0])
        plain = b"".join(_encode_record(record, index, base_timestamp) for index, record in enumerate(self.records))
        payload = self.edit_payload(_compress(self.codec, self.edit_records(plain)))

        header = HEADER.pack(
            self.base_offset, HEADER.size - 12 + len(payload), self.leader_epoch, self.magic, 0,
            CODEC_IDS[self.codec] | self.flags, _given(self.last_offset_delta, len(self.records) - 1),
            base_timestamp, _given(self.max_timestamp, max(timestamps)), *self.producer,
            _given(self.count, len(self.records)),
        )  # fmt: skip
        checked = header[CRC_END:] + payload
        return self.edit_batch(header[: CRC_END - 4] + struct.pack(">I", _crc32c(checked)) + checked)


def _given(value, default):
    return default if value is None else value


def _varint(value):
    return uvarint((value << 1 ^ value >> 63) & (1 << 64) - 1)


def _nullable(data):
    return _varint(-1) if data is None else _varint(len(data)) + data


def _encode_record(record, index, base_timestamp):
    body = b"\0" + _varint(record.timestamp - base_timestamp) + _varint(_given(record.offset_delta, index))
    body += _nullable(record.key) + _nullable(record.value) + _varint(len(record.headers))
    return _nullable(body + b"".join(_nullable(key) + _nullable(value) for key, value in record.headers))


def _snappy_block(data):
    return uvarint(len(data)) + (b"\xfc" + struct.pack("<I", len(data) - 1) + data if data else b"")


def _compress(codec, plain):
    blocks = [plain[at : at + BLOCK_BYTES] for at in range(0, len(plain), BLOCK_BYTES)]
    match codec:
        case "none":
            return plain
        case "gzip":
            return gzip.compress(plain, mtime=0)
        case "snappy":
            return _snappy_block(plain)
        case "framed snappy":
            return SNAPPY_HEADER + b"".join(struct.pack(">i", len(it)) + it for it in map(_snappy_block, blocks))
        case "lz4":
            return LZ4_HEADER + b"".join(struct.pack("<I", len(it) | 1 << 31) + it for it in blocks) + bytes(4)
        case "zstd":
            return ZSTD_HEADER + b"".join((len(it) << 3).to_bytes(3, "little") + it for it in blocks) + b"\1\0\0"


def _crc_of_byte(value):
    for _ in range(8):
        value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
    return value


_CRC_TABLE = [_crc_of_byte(byte) for byte in range(256)]


@functools.lru_cache(maxsize=4096)
def _crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def decode_batches(data):
    """The whole batches of a Fetch response. `records` is a checksum of their bytes, as they are stored."""
    batches, source = [], Reader(data)
    while len(data) - source.at >= HEADER.size:
        offset, length, epoch, _, crc, flags, last_delta, first_time, max_time, *producer, count = HEADER.unpack_from(
            data, source.at
        )
        if source.at + 12 + length > len(data):
            break
        whole = source.take(12 + length)
        batches.append({
            "offsets": [offset, last_delta, count], "leaderEpoch": epoch, "producer": producer,
            "codec": flags & 7, "isLogAppendTime": bool(flags & LOG_APPEND_TIME),
            "baseTimestamp": first_time, "maxTimestamp": max_time,
            "isCrcValid": crc == _crc32c(whole[CRC_END:]), "records": hash(whole[HEADER.size :]),
        })  # fmt: skip
    return batches
