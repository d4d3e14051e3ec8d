"""The chosen classes in `classes.txt`, and the failures in `expected_failures.toml`."""

import pathlib
import re
import tomllib
from dataclasses import dataclass

from harness.steps import Failed

HERE = pathlib.Path(__file__).resolve().parent
ALL_METHODS = ".*"


@dataclass(frozen=True)
class TestClass:
    name: str
    methods: str = ALL_METHODS  # a pattern for whole names
    is_in_ci: bool = False


@dataclass(frozen=True)
class ExpectedFailure:
    reason: str
    message: str  # a pattern that the failure must contain, so that another cause does not hide behind this one
    tests: list
    fails_with_kafka: bool = False

    def covers(self, test):
        """An entry names one run, all runs of a method, or a whole class."""
        return any(test == entry or test.startswith((f"{entry}[", f"{entry}#")) for entry in self.tests)


def chosen_classes():
    """The classes in the order of the file."""
    classes = []
    for line in (HERE / "classes.txt").read_text().splitlines():
        words = line.partition("#")[0].split()
        if words:
            is_in_ci = words[0] == "ci"
            classes.append(TestClass(*words[is_in_ci:], is_in_ci=is_in_ci))
    return classes


def find_class(argument):
    """The class for `CLASS` or `CLASS#METHOD`. A chosen class needs no package."""
    name, _, method = re.sub(r"\[\d+]$", "", argument).partition("#")
    found = [it for it in chosen_classes() if name in (it.name, it.name.rpartition(".")[2])]
    if len(found) > 1:
        raise Failed(f"{name} is ambiguous; write {' or '.join(it.name for it in found)}")
    if not found and "." not in name:
        raise Failed(f"{name} is not in classes.txt; write another class of Kafka with its package")

    test_class = found[0] if found else TestClass(name)
    return TestClass(test_class.name, method) if method else test_class


def expected_failures(controllers):
    """The failures that are expected with `quorate` or `jvm` controllers."""
    entries = tomllib.loads((HERE / "expected_failures.toml").read_text())["failure"]
    failures = [ExpectedFailure(**entry) for entry in entries]

    named = {test.partition("#")[0] for failure in failures for test in failure.tests}
    if unknown := named - {it.name for it in chosen_classes()}:
        raise Failed(f"expected_failures.toml names {', '.join(sorted(unknown))}, but classes.txt does not")
    return [it for it in failures if controllers == "quorate" or it.fails_with_kafka]
