"""Reduces a case as long as its outcomes still differ in the same way."""

import time

from .pair import UNIQUE, differences

TRIES_MAX = 150
SECONDS_MAX = 8
REPEATS = 4  # random placement of replicas can cause a single difference


class Difference:
    """A difference in the outcomes of a case: the API, the path, and both values."""

    def __init__(self, case, index, place):
        self.case = case
        self.index = index
        self.place, self.stock, self.ours, self.about = place

    @property
    def kind(self):
        """The properties that a smaller case must keep."""
        return self.case[self.index][0], self.place, _kind(self.stock), _kind(self.ours)


def _kind(value):
    is_short = isinstance(value, (int, bool)) or value is None or (isinstance(value, str) and value.isupper())
    return value if is_short else type(value).__name__


def found_in(case, outcomes, is_intended):
    """The differences of the first request that has any, one of each kind. Those of later requests may be
    consequences.

    Differing values may be consequences of differing error codes, and differing records of differing responses. Only
    the causes are returned.
    """
    for n, (stock, ours) in enumerate(outcomes):
        places = next(
            filter(None, (list(differences(stock[part], ours[part], part)) for part in ("response", "records"))), []
        )
        places = [place for place in places if place[0].endswith("rrorCode")] or places
        if places:
            found = [Difference(case, n, place) for place in places]
            return {difference.kind: difference for difference in reversed(found) if not is_intended(difference)}
    return {}


def repeats(pair, difference, is_intended):
    """Whether the case has this difference each time."""
    case = difference.case.of(difference.case[: difference.index + 1])
    return all(difference.kind in found_in(case, pair.run(case), is_intended) for _ in range(REPEATS))


def shrink(pair, difference, is_intended):
    """The smallest case found that has this difference."""
    best = difference
    tries = TRIES_MAX
    end = time.monotonic() + SECONDS_MAX

    def differs(case):
        nonlocal best, tries
        tries -= 1
        if tries < 0 or time.monotonic() > end:
            return False
        case = difference.case.of(case)
        found = found_in(case, pair.run(case), is_intended).get(difference.kind) if case else None
        best = found or best
        return bool(found)

    if not differs(difference.case[: difference.index + 1]):
        return best  # not reproducible
    fewest(best.case, differs)
    for n in range(len(best.case)):
        api, version, body = best.case[n]
        _smallest(body, lambda smaller: differs([*best.case[:n], (api, version, smaller), *best.case[n + 1 :]]))
    return best


def _smallest(value, fits):
    """Removes the unnecessary parts at every depth; `fits` returns whether a smaller value still has the difference."""
    if isinstance(value, list):
        value = fewest(value, fits)
        for n, item in enumerate(value):
            value = _replaced(value, n, _smallest(item, lambda smaller: fits(_replaced(value, n, smaller))))
    elif isinstance(value, dict):
        for name in list(value):
            without = {other: item for other, item in value.items() if other != name}
            # Without a name the change would apply to all nodes, and would not be undone.
            if name != "resourceName" and UNIQUE not in repr(value[name]) and fits(without):
                value = without
        for name, item in value.items():
            if name == "resourceName":  # a change of another node would not be undone
                continue
            value = {**value, name: _smallest(item, lambda smaller: fits({**value, name: smaller}))}
    elif isinstance(value, str) and UNIQUE not in value:  # shorter names could collide
        value = fewest(value, fits)
    return value


def _replaced(items, n, item):
    return [*items[:n], item, *items[n + 1 :]]


def fewest(items, fits):
    """Removes pieces of a list or a string, large ones first."""
    size = max(len(items) // 2, 1)
    while items:
        at = 0
        while at < len(items):
            fewer = items[:at] + items[at + size :]
            if fits(fewer):
                items = fewer
            else:
                at += size
        if size == 1:
            break
        size //= 2
    return items
