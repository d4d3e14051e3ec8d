"""Record batches in segments of the metadata log, to compare replicas byte by byte."""

import struct

from .steps import check


def batches(log):
    """The complete record batches of a segment."""
    data = log.read_bytes()
    found = []
    at = 0
    while at + 12 <= len(data):
        end = at + 12 + struct.unpack_from(">i", data, at + 8)[0]
        if end <= at + 12 or end > len(data):
            break
        found.append(data[at:end])
        at = end
    return found


def last_offset(log):
    """The offset of the last record of a segment. For an empty segment, the offset before its start."""
    found = batches(log)
    if not found:
        return int(log.stem) - 1
    base, delta = struct.unpack_from(">q", found[-1])[0], struct.unpack_from(">i", found[-1], 23)[0]
    return base + delta


def check_same_batches(logs, count, at_least=10):
    """Fails unless `count` logs begin at offset 0 and are equal up to the end of the shortest; returns the common
    batches."""
    firsts = [batches(log) for log in logs if int(log.stem) == 0]
    check(len(firsts) == count, f"{len(firsts)} logs that begin at offset 0: {logs}")
    shared = min(len(found) for found in firsts)
    check(shared > at_least, f"only {shared} batches")
    for n in range(shared):
        check(len({found[n] for found in firsts}) == 1, f"batch {n} differs: {[f[n][:61].hex() for f in firsts]}")
    return firsts[0][:shared]
