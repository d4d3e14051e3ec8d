"""Compares results with the expected failures, and counts them."""

import re
from collections import Counter

from harness.steps import one_line

PASSED = "passed"
WITHOUT_CONTROLLER = "passed without starting a controller"
SKIPPED = "skipped by Kafka"
UNEXPECTED = "unexpected"


class Report:
    def __init__(self, controllers, expected_failures):
        self.controllers = controllers
        self.expected_failures = expected_failures
        self.counts = Counter()
        self.surprises = []
        self.class_count = 0

    def add_class(self, test_class, results):
        """Counts the results of a class, and returns a line about them."""
        self.class_count += 1
        known_surprises = len(self.surprises)
        outcomes = Counter(self._judge(result) for result in results)
        self.counts += outcomes
        self._check_completeness(test_class, results)

        word = "ok  " if len(self.surprises) == known_surprises else "FAIL"
        line = f"{word} {test_class.name}: {outcomes[PASSED]} of {len(results)} passed ({sum(it.seconds for it in results):.0f} s)"
        return "\n     ".join([line, *self.surprises[known_surprises:]])

    def _judge(self, result):
        """The heading under which a result is counted."""
        expected = next((it for it in self.expected_failures if it.covers(result.test)), None)
        message = one_line(result.message, 700)

        if result.status == "FAILED":
            if expected is None:
                return self._surprise(f"{result.test} failed: {message}")
            if not re.search(expected.message, result.message):
                return self._surprise(f"{result.test} failed for another reason than the listed one: {message}")
            return expected.reason

        if expected is not None:
            return self._surprise(f"{result.test} did not fail; remove it from expected_failures.toml")
        if result.status == "ABORTED":
            return SKIPPED
        return PASSED if result.has_started_quorate or self.controllers == "jvm" else WITHOUT_CONTROLLER

    def _check_completeness(self, test_class, results):
        """A misspelled name must not look like a success."""
        if all(it.status == "ABORTED" for it in results):
            self._surprise(f"no test of {test_class.name} that matches {test_class.methods} has run")

        for entry in (entry for failure in self.expected_failures for entry in failure.tests):
            name, _, method = entry.partition("#")
            is_chosen = name == test_class.name and re.fullmatch(test_class.methods, method.partition("[")[0])
            if method and is_chosen and not any(entry in (it.test, it.test.partition("[")[0]) for it in results):
                self._surprise(f"{entry} is in expected_failures.toml, but has not run")

    def _surprise(self, text):
        self.surprises.append(text)
        return UNEXPECTED

    def summary(self):
        """The counts as a table of Markdown, and all unexpected results."""
        headings = [PASSED, WITHOUT_CONTROLLER, SKIPPED, *(it.reason for it in self.expected_failures), UNEXPECTED]
        rows = [
            f"| {self.counts[heading]} | {heading} |" for heading in dict.fromkeys(headings) if self.counts[heading]
        ]
        total = f"{self.counts.total()} tests in {self.class_count} classes with {self.controllers} controllers"
        last = f"{total}; {len(self.surprises)} unexpected results"
        return "\n".join(["| Tests | Result |", "|--:|---|", *rows, "", *self.surprises, last])
