"""Steps, their outcomes, and the summary at the end.

A suite is a class whose methods are steps, which run in the order of the source. A step returns a string that
describes its result, or raises `Failed`. A step fails without running if one that it needs has failed. A step that
does not apply raises `Skipped` and is not counted.
"""

import time
import traceback


class Failed(Exception):
    """The result is not the expected one. The text describes the result."""


class Skipped(Exception):
    """The step does not apply to this run. The text is the reason."""


class Step:
    def __init__(self, method, expect, needs, setup):
        self.method = method
        self.name = method.__name__.replace("_", "-")
        self.expect = expect
        self.needs = tuple(name.replace("_", "-") for name in needs)
        self.setup = setup


def step(expect, needs=(), setup=False):
    """Makes a method a step. `setup` steps always run, whatever `--only` selects."""

    def mark(method):
        method.step = Step(method, expect, needs, setup)
        return method

    return mark


def check(condition, actual):
    """Fails the step with the actual result, unless the condition holds."""
    if not condition:
        raise Failed(actual)


def steps_of(suite):
    """The steps of a suite class in the order of the source. A step comes after those that it needs."""
    entries = [entry.step for entry in vars(suite).values() if hasattr(entry, "step")]
    known = set()
    for entry in entries:
        assert known.issuperset(entry.needs), f"{suite.NAME}.{entry.name} needs a step that does not come before it"
        known.add(entry.name)
    return entries


def one_line(text, limit=240):
    """The text as one line, cut at the limit."""
    flat = " | ".join(part.strip() for part in str(text).splitlines() if part.strip())
    return flat if len(flat) <= limit else flat[: limit - 1] + "…"


def without_traces(text):
    """The text without the frames of Java stack traces."""
    return "\n".join(line for line in str(text).splitlines() if not line.lstrip().startswith("at "))


class Report:
    """Prints and counts the outcomes of the steps."""

    def __init__(self):
        self.passed = 0
        self.failed = []
        self.skipped = 0

    def ok(self, name, expect, actual, took):
        self.passed += 1
        self._print("ok  ", name, expect, actual, took)

    def fail(self, name, expect, actual, took):
        self.failed.append(name)
        self._print("FAIL", name, expect, without_traces(actual), took, limit=1000)

    def skip(self, name, reason):
        self.skipped += 1
        print(f"skip {name}: {one_line(reason)}", flush=True)

    def close(self):
        """Prints the summary; returns the exit code."""
        if self.failed:
            print("failed: " + ", ".join(self.failed), flush=True)
        print(f"{self.passed} passed, {len(self.failed)} failed", flush=True)
        return 1 if self.failed or not self.passed else 0

    @staticmethod
    def _print(word, name, expect, actual, took, limit=240):
        print(f"{word} {name}: expected {expect}; got {one_line(actual, limit)} ({took:.1f} s)", flush=True)


class Selection:
    """The steps that `--only` selects by suite, by step, or by `suite.step`."""

    def __init__(self, words):
        self.words = {word.strip().replace("_", "-") for word in words if word.strip()}
        self.used = set()

    def suite(self, suite):
        return not self.words or any([self._matches(suite, entry) for entry in steps_of(suite)])

    def pick(self, suite):
        """The steps to run: the selected ones, those that they need, and the `setup` steps."""
        entries = steps_of(suite)
        by_name = {entry.name: entry for entry in entries}
        wanted = {e.name for e in entries if e.setup or not self.words or self._matches(suite, e)}
        todo = list(wanted)
        while todo:
            for need in by_name[todo.pop()].needs:
                if need not in wanted:
                    wanted.add(need)
                    todo.append(need)
        return [entry for entry in entries if entry.name in wanted]

    def unknown(self):
        """The words that match no suite or step, after `suite` was called for all suites."""
        return sorted(self.words - self.used)

    def _matches(self, suite, entry):
        names = {suite.NAME, entry.name, f"{suite.NAME}.{entry.name}"} & self.words
        self.used |= names
        return bool(names)


def run_suite(suite_class, context, selection, report):
    """Runs the chosen steps of one suite, then stops everything the suite started."""
    suite = suite_class(context)
    failed = set()
    try:
        for entry in selection.pick(suite_class):
            name = f"{suite_class.NAME}.{entry.name}"
            broken = [need for need in entry.needs if need in failed]
            if broken:
                failed.add(entry.name)
                report.fail(name, entry.expect, f"not run, because {broken[0]} failed", 0.0)
                continue
            began = time.monotonic()

            def took():
                return time.monotonic() - began

            try:
                actual = entry.method(suite)
                report.ok(name, entry.expect, actual or "as expected", took())
            except Skipped as reason:
                report.skip(name, reason)
            except Failed as failure:
                failed.add(entry.name)
                report.fail(name, entry.expect, failure, took())
                context.show_logs()
            except Exception as error:  # a bug of the harness fails the step, and the run continues
                failed.add(entry.name)
                report.fail(name, entry.expect, f"{type(error).__name__}: {error}", took())
                print(one_line(traceback.format_exc(limit=-3), 2000), flush=True)
                context.show_logs()
    finally:
        suite.stop()
        context.stop_all()

    # The steps can miss a panic: clients retry, and a quorum survives the loss of a voter.
    for panic in context.panics():
        report.fail(f"{suite_class.NAME}.panics", "no process panics", panic, 0.0)
