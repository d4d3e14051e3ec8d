"""The topics in a controller's metadata log, read from its files."""

import struct

from harness.logs import batches
from harness.metadata_log import records
from harness.steps import check

from .load import TOPIC, Topic


class Replay:
    """Replays a metadata log from its first record, or from a snapshot if the first records were deleted."""

    def __init__(self, directory, schemas):
        self.names = {}  # topic id: name
        self.partitions = {}  # topic id: number of partitions
        self.retentions = {}  # name: value
        self.created = {}  # topic id: epoch of its creation, unless the snapshot contains it
        self.epochs = []  # the end offset and epoch of each batch
        self.start = 0
        segments = sorted(directory.glob("*.log"))
        if first := int(segments[0].stem):
            snapshots = sorted(path for path in directory.glob("*.checkpoint") if int(path.stem[:20]) >= first)
            check(snapshots, f"{directory} begins at {first}, without a snapshot")
            self.start = int(snapshots[0].stem[:20])
            for batch in batches(snapshots[0]):
                self.apply_batch(batch, schemas, None)
        for segment in segments:
            for batch in batches(segment):
                base, _, epoch = struct.unpack_from(">qii", batch)
                end = base + struct.unpack_from(">i", batch, 23)[0] + 1
                check(
                    not self.epochs or self.epochs[-1][1] <= epoch, f"{segment}: epoch {epoch} after {self.epochs[-1:]}"
                )
                self.epochs.append((end, epoch))
                if end > self.start:
                    self.apply_batch(batch, schemas, epoch)

    def apply_batch(self, batch, schemas, epoch):
        for name, _, record in records(batch, schemas):
            self.apply(name, record, epoch)

    def apply(self, kind, record, epoch):
        if kind == "TopicRecord":
            self.names[record["topicId"]] = record["name"]
            self.partitions[record["topicId"]] = 0
            if epoch is not None:
                self.created[record["topicId"]] = epoch
        elif kind == "PartitionRecord":
            self.partitions[record["topicId"]] += 1
        elif kind == "RemoveTopicRecord":
            self.retentions.pop(self.names.pop(record["topicId"]), None)
        elif kind == "ConfigRecord" and record["resourceType"] == TOPIC:
            self.retentions[record["resourceName"]] = record["value"]

    def topics(self):
        """The topics by name."""
        return {name: Topic(self.partitions[key], self.retentions.get(name)) for key, name in self.names.items()}

    def epoch_before(self, offset):
        """The epoch of the last record before the offset, `None` if the log ends earlier."""
        return next((epoch for end, epoch in self.epochs if end >= offset), None)
