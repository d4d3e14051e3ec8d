"""The intended differences of properties files, read from the tables in intended-differences.md."""

import re

from verdicts.intended_differences import found, rows_of_release


def explanation(release, stock, ours):
    """The reason of an intended difference from a release of Kafka; `None` if no row describes it."""
    for line in rows_of_release("files", release):
        kafka, quorate, why = (cell.strip() for cell in line.strip().strip("|").split("|"))
        if _any_found(kafka, stock) and _any_found(quorate, ours):
            return why
    return None


def _any_found(cell, outcome):
    return any(found(pattern, outcome.text) for pattern in re.findall(r"`([^`]*)`", cell))
