"""Runs generated cases and prints a line for each kind of difference between the two controllers."""

import json
import random
import re

from .intended_differences import intended_differences
from .shrink import found_in, repeats, shrink

LINES_MAX = 40  # differences to report
KIND_MAX = 4  # of one kind, such as a certain pair of error codes
TRIMMED = re.compile(r" |\\[tnr]|\\u00[01][0-9a-f]")  # in JSON, the characters that Java trims


class Findings:
    """The differences found so far, each with the smallest requests that cause it."""

    def __init__(self, pair, generators, kafka):
        self.pair = pair
        self.generators = generators
        self.intended_differences = intended_differences(kafka)
        self.lines = {}

    def search(self, seed, requests):
        """Runs the cases of this seed until `requests` were sent, without those that reduce a case."""
        sent = number = 0
        while sent < requests and len(self.lines) < LINES_MAX:
            rng = random.Random(f"{seed}:{number}")
            case = rng.choice(self.generators).case(rng)
            number += 1
            sent += len(case)
            for difference in found_in(case, self.pair.run(case), self._is_intended).values():
                self._add(difference)
        return sent

    def unseen(self):
        """The intended differences that have not occurred."""
        return [row for row in self.intended_differences if not row.seen]

    def _add(self, difference):
        if len(self.lines) >= LINES_MAX or sum(kind == difference.kind for kind, _ in self.lines) >= KIND_MAX:
            return
        if not repeats(self.pair, difference, self._is_intended):
            return
        smallest = shrink(self.pair, difference, self._is_intended)
        requests = "; ".join(f"{api} v{version} {_compact(body)}" for api, version, body in smallest.case)
        stock, ours = _compact(smallest.stock), _compact(smallest.ours)
        line = f"{requests} | {smallest.place} | stock: {stock} | ours: {ours}"
        key = smallest.kind, re.sub(r'"name":"[a-z.]+"|\d+', "", requests)
        if key not in self.lines:
            self.lines[key] = line
            print(f"     difference: {line}", flush=True)

    def _is_intended(self, difference):
        api, _, body = difference.case[difference.index]
        request = TRIMMED.sub("␣", _compact(_relevant_part(body, difference.about)))
        if _replaces_a_target(difference.case[: difference.index + 1]):
            request += " second target"
        shown = request, difference.place, _compact(difference.stock), _compact(difference.ours)
        return any([row.explains(api, *shown) for row in self.intended_differences])


def _replaces_a_target(requests):
    """Whether the last request reassigns a partition that an earlier one has reassigned."""

    def reassigned(api, _, body):
        topics = body.get("topics", []) if api == "AlterPartitionReassignments" else []
        return {
            (topic.get("name"), it.get("partitionIndex", 0))
            for topic in topics
            for it in topic.get("partitions", [])
            if it.get("replicas")
        }

    return any(reassigned(*earlier) & reassigned(*requests[-1]) for earlier in requests[:-1])


def _relevant_part(body, name):
    """The parts of the request about the item with that name, or the whole request if there are none."""
    items = [item for part in body.values() if isinstance(part, list) for item in part]
    return [item for item in items if name is not None and f'"{_compact(name)}"' in _compact(item)] or body


def _compact(value):
    return json.dumps(value, separators=(",", ":"), default=lambda data: data.hex()).replace("\\u00a7", "§").strip('"')


def error_names(kafka):
    """The names of the error codes."""
    page = kafka.printed_by("org.apache.kafka.common.protocol.Errors")
    return {int(code): name for name, code in re.findall(r"<td>([A-Z_]+)</td><td>(-?\d+)</td>", page)}
