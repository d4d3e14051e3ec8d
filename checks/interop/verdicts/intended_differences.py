"""The intended differences, read from the tables in intended-differences.md."""

import pathlib
import re
from fnmatch import fnmatchcase

TABLES = pathlib.Path(__file__).resolve().parents[1] / "intended-differences.md"
NEWEST = (4, 4)  # the release that quorate follows


class IntendedDifference:
    """A row: the API, texts in its request, paths in the outcome, and the outcomes of both sides. `*` matches any
    text."""

    def __init__(self, line):
        self.cells = [cell.strip() for cell in line.strip().strip("|").split("|")]
        codes = [re.findall(r"`([^`]*)`", cell) for cell in self.cells]
        self.api, *self.contains = codes[0]
        self.places, self.stock, self.ours = codes[1:4]
        self.seen = 0

    def explains(self, api, requests, place, stock, ours):
        """Whether the row describes this difference."""
        explains = (
            _is(self.api, api)
            and (not self.contains or any(found(pattern, requests) for pattern in self.contains))
            and any(_is(pattern, place) for pattern in self.places)
            and any(found(pattern, stock) for pattern in self.stock)
            and any(found(pattern, ours) for pattern in self.ours)
        )
        self.seen += explains
        return explains

    def __str__(self):
        return " | ".join(self.cells)


def _is(pattern, text):
    return fnmatchcase(text, pattern.replace("[", "[[]"))


def found(pattern, text):
    return _is(f"*{pattern}*", text)


def intended_differences(kafka):
    """The rows that apply to a release."""
    return [IntendedDifference(line) for line in rows_of_release("verdicts", kafka)]


def rows_of_release(subject, kafka):
    """The rows of the table for all releases, and of the table for the newest release or for older ones."""
    release = "4.4" if kafka.release >= NEWEST else "4.2"
    return _rows(f"<!-- {subject} that differ on purpose -->") + _rows(f"<!-- {subject} that differ from {release} -->")


def _rows(mark):
    """The rows of the table after a marker in the document; none if there is no such table."""
    table = TABLES.read_text().partition(mark)[2].strip().partition("\n\n")[0]
    return table.splitlines()[2:]
