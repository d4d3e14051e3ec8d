"""Command line: selects tests, runs them in several JVMs, and reports."""

import argparse
import dataclasses
import hashlib
import json
import os
import pathlib
import shutil
import tempfile
import threading
import time

from harness.clusters import BINARY
from harness.procs import kill_all_at_exit
from harness.steps import Failed

from . import build, selection
from .jvm import JVM_ENDED, Jvm, Result
from .report import Report


def parse(argv):
    parser = argparse.ArgumentParser(
        prog="checks/interop/kafka_tests/run",
        description=f"Runs the integration tests of Apache Kafka {build.KAFKA} with quorate as the controller.",
    )
    parser.add_argument("tests", nargs="*", metavar="CLASS[#METHOD]", help="by default, all of classes.txt")
    parser.add_argument("--ci", action="store_true", help="only the classes that `.ci/run long` runs")
    parser.add_argument("--controllers", choices=("quorate", "jvm"), default="quorate", help="jvm runs Kafka's own")
    parser.add_argument(
        "--quorate", type=pathlib.Path, default=BINARY, metavar="PATH", help="path of the `quorate` binary"
    )
    parser.add_argument(
        "--jobs", type=int, default=default_jobs(), metavar="N", help="JVMs side by side, of 2 GiB each"
    )
    parser.add_argument(
        "--directory", type=pathlib.Path, metavar="PATH", help="keep results and logs there, and continue its run"
    )

    options = parser.parse_args(argv)
    if options.jobs < 1 or (options.ci and options.tests):
        parser.error("--jobs must be at least 1, and --ci takes no tests")
    return options


def default_jobs():
    """One more than there are cores, because the tests often wait, if the memory suffices."""
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return max(1, min(len(os.sched_getaffinity(0)) + 1, memory // (3 << 30), 8))


def main(argv):
    options = parse(argv)
    kill_all_at_exit()
    try:
        return run(options)
    except Failed as failure:
        print(f"error: {failure}")
        return 2


def run(options):
    if options.controllers == "quorate" and not options.quorate.exists():
        raise Failed(f"no {options.quorate}: cargo build --release -p quorate-cli")
    classes = [selection.find_class(argument) for argument in options.tests]
    classes = classes or [it for it in selection.chosen_classes() if it.is_in_ci or not options.ci]
    if not classes:
        raise Failed("classes.txt has no class to run")

    began = time.monotonic()
    directory = (options.directory or pathlib.Path(tempfile.mkdtemp(prefix="interop-kafka-tests-"))).resolve()
    report = Run(options, classes, directory).run()
    print(f"\n{report.summary()} ({time.monotonic() - began:.0f} s)")

    if report.surprises or options.directory:
        print(f"results and logs: {directory}")
    else:
        shutil.rmtree(directory)
    return 1 if report.surprises else 0


class Run:
    """Hands the classes to the JVMs. Each class has a directory with its logs and, once it is complete, its results."""

    def __init__(self, options, classes, directory):
        self.directory = directory
        self.class_count = len(classes)
        self.waiting = list(classes)
        self.report = Report(options.controllers, selection.expected_failures(options.controllers))
        self.lock = threading.Lock()
        self.is_interrupted = False

        class_path = build.class_path(options.controllers)
        binary = self._claim_directory(options, class_path)
        self.jvms = [Jvm(class_path, binary) for _ in range(options.jobs)]

    def _claim_directory(self, options, class_path):
        """Returns a copy of the binary in the directory, so that a build does not change it during the run."""
        is_ours = options.controllers == "quorate"

        # The class path has the hashes of Kafka's jars and of our Java.
        identity = f"{class_path}\n{hashlib.sha256(options.quorate.read_bytes()).hexdigest() if is_ours else ''}"

        self.directory.mkdir(parents=True, exist_ok=True)
        file = self.directory / "build.txt"
        if file.exists() and file.read_text() != identity:
            raise Failed(
                f"{self.directory} has the results of another build of quorate or of this suite; choose another directory"
            )
        file.write_text(identity)

        binary = self.directory / "quorate"
        if is_ours and not binary.exists():
            shutil.copy(options.quorate, binary)
        return binary

    def run(self):
        threads = [threading.Thread(target=self._work, args=(jvm,), daemon=True) for jvm in self.jvms]
        try:
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
        finally:
            self.is_interrupted = True
            for jvm in self.jvms:
                jvm.stop()

        if self.report.class_count < self.class_count:
            raise Failed(f"only {self.report.class_count} of {self.class_count} classes have run")
        return self.report

    def _work(self, jvm):
        while test_class := self._take_class():
            results = self._results(jvm, test_class)
            with self.lock:
                if not self.is_interrupted:
                    line = self.report.add_class(test_class, results)
                    print(f"[{self.report.class_count:3}/{self.class_count}] {line}", flush=True)

    def _take_class(self):
        with self.lock:
            return self.waiting.pop(0) if self.waiting and not self.is_interrupted else None

    def _results(self, jvm, test_class):
        """The results of an earlier part of this run, or new ones."""
        directory = self.directory / test_class.name
        file = directory / f"results-{hashlib.sha256(test_class.methods.encode()).hexdigest()[:8]}.json"
        if file.exists():
            return [Result(**fields) for fields in json.loads(file.read_text())]

        results = list(jvm.run(test_class, directory))

        # A JVM that was killed says nothing about the tests.
        if not self.is_interrupted and JVM_ENDED not in (it.message for it in results):
            file.write_text(json.dumps([dataclasses.asdict(it) for it in results], indent=1))
        return results
