"""Reads the records that a running controller appends to its metadata log."""

import struct

from .schema import Reader

_PREFIX = struct.Struct(">qi")  # base offset, length of the rest
_RECORDS_AT = 61  # after the header of a batch
_CONTROL = 0x20


class MetadataLog:
    """Follows the newest segment of `__cluster_metadata-0`. Each `read` continues where the last one ended."""

    def __init__(self, directory, schemas):
        self.directory = directory
        self.schemas = schemas
        self.segment = None
        self.file = None
        self.at = 0

    def read(self):
        """The records appended since the last call: name, version and fields of each."""
        found = []
        while batch := self._next_batch():
            found += records(batch, self.schemas)
        return found

    def close(self):
        if self.file:
            self.file.close()

    def _next_batch(self):
        if self.file is None:
            self._open(sorted(self.directory.glob("*.log"))[0])
        if batch := self._batch():
            return batch
        newest = sorted(self.directory.glob("*.log"))[-1]
        if newest == self.segment:
            return None
        self._open(newest)
        return self._batch()

    def _open(self, segment):
        self.close()
        self.segment, self.file, self.at = segment, open(segment, "rb", buffering=0), 0

    def _batch(self):
        """The next complete batch of the open segment."""
        self.file.seek(self.at)
        prefix = self.file.read(_PREFIX.size)
        if len(prefix) < _PREFIX.size:
            return None
        _, length = _PREFIX.unpack(prefix)
        batch = prefix + self.file.read(length)
        if length == 0 or len(batch) < _PREFIX.size + length:
            return None
        self.at += len(batch)
        return batch


def records(batch, schemas):
    """The metadata records of a batch: name, version and fields of each."""
    attributes, count = struct.unpack_from(">h", batch, 21)[0], struct.unpack_from(">i", batch, 57)[0]
    if attributes & _CONTROL:
        return
    source = Reader(batch, _RECORDS_AT)
    for _ in range(count):
        length = source.varint()
        end = source.at + length
        source.at += 1  # attributes
        source.varint(), source.varint()  # deltas of timestamp and offset
        source.take(max(source.varint(), 0))  # the key, which metadata records do not have
        yield schemas.record(source.take(source.varint()))
        source.at = end
