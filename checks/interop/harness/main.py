"""Command line: selects suites, steps, controllers and releases of Kafka."""

import argparse
import os
import pathlib
import shutil
import tempfile
import time

from suites import SUITES

from .clients import Clients
from .clusters import BINARY, EXAMPLE, TestContext
from .procs import kill_all_at_exit
from .steps import Failed, Report, Selection, run_suite, steps_of
from .stock import Kafka

DEFAULT_VERSION = "4.2.0"
ALL_VERSIONS = ["4.0.2", "4.1.2", "4.2.0", "4.3.1", "4.4.0"]


def parse(argv):
    parser = argparse.ArgumentParser(
        prog="checks/interop/run",
        description="Runs stock Kafka and stock clients against quorate, or against Kafka's own controllers.",
    )
    parser.add_argument("versions", nargs="*", metavar="VERSION", help=f"releases of stock Kafka ({DEFAULT_VERSION})")
    parser.add_argument("--all-versions", action="store_true", help=f"the same as {' '.join(ALL_VERSIONS)}")
    parser.add_argument("--controllers", choices=("quorate", "jvm", "mixed"), default="quorate")
    parser.add_argument(
        "--cluster", type=pathlib.Path, default=EXAMPLE, metavar="PATH", help="path of the `cluster` example"
    )
    parser.add_argument(
        "--quorate", type=pathlib.Path, default=BINARY, metavar="PATH", help="path of the `quorate` binary"
    )
    parser.add_argument("--only", action="append", default=[], metavar="STEP,…", help="suites, steps or suite.step")
    parser.add_argument("--list", action="store_true", help="list suites and steps")
    parser.add_argument(
        "--requests", type=int, default=5000, metavar="N", help="number of requests in `verdicts` and `batches`"
    )
    parser.add_argument("--files", type=int, default=1000, metavar="N", help="number of properties files in `files`")
    parser.add_argument(
        "--minutes",
        type=float,
        default=1,
        metavar="M",
        help="duration of `torture` and `linearizability`, and of each load of `attack`",
    )
    parser.add_argument(
        "--seed",
        help="repeats the requests of `verdicts` and `batches`, the files of `files`, or the faults of `torture` and `linearizability`",
    )
    parser.add_argument(
        "--context", metavar="NAME", help="the kubectl context on which the Kubernetes suites may create namespaces"
    )
    parser.add_argument(
        "--images",
        default="registry.example.com/{}:1",
        metavar="PATTERN",
        help="their images; {} stands for quorate or tenant-service",
    )
    parser.add_argument("--storage", metavar="URL", help="s3://BUCKET for `kubernetes-tenants`")
    parser.add_argument(
        "--s3-env", type=pathlib.Path, metavar="FILE", help="the variables AWS_* with which its pods reach that bucket"
    )
    parser.add_argument("--keep", action="store_true", help="keep the servers' files and logs")
    return parser.parse_args(argv)


def main(argv):
    options = parse(argv)
    if options.list:
        for suite in SUITES:
            for entry in steps_of(suite):
                print(f"{suite.NAME}.{entry.name}: {entry.expect}")
        return 0
    kill_all_at_exit()
    selection = Selection(",".join(options.only).split(","))
    chosen = [
        suite
        for suite in SUITES
        if selection.suite(suite) and (selection.words or getattr(suite, "RUNS_BY_DEFAULT", True))
    ]
    if unknown := selection.unknown():
        print(f"unknown suite or step: {', '.join(unknown)}; see --list")
        return 2
    report = Report()
    clients = Clients()
    versions = ALL_VERSIONS if options.all_versions else options.versions
    for version in versions or [DEFAULT_VERSION]:
        for suite in chosen:
            run_one(suite, version, options, clients, selection, report)
    return report.close()


def run_one(suite, version, options, clients, selection, report):
    """Runs one suite against one release, in a directory of its own."""
    began = time.monotonic()
    workspace = pathlib.Path(tempfile.mkdtemp(prefix=f"interop-{suite.NAME}-"))
    print(
        f"== {suite.NAME}: {suite.__doc__.splitlines()[0]} Kafka {version}, {options.controllers} controllers",
        flush=True,
    )
    try:
        kafka = Kafka(version).fetch() if getattr(suite, "NEEDS_KAFKA", True) else None
        context = TestContext(
            kafka, options, clients.install() if getattr(suite, "NEEDS_CLIENTS", True) else None, workspace
        )
    except Failed as failure:
        report.fail(f"{suite.NAME}.fetch", "stock Kafka and its clients", failure, time.monotonic() - began)
        return
    if options.controllers not in getattr(suite, "CONTROLLER_KINDS", ("quorate", "jvm")):
        report.skip(suite.NAME, f"not with {options.controllers} controllers")
        return
    failures = len(report.failed)
    run_suite(suite, context, selection, report)
    print(f"== {suite.NAME}: {time.monotonic() - began:.0f} s", flush=True)
    if options.keep or (len(report.failed) > failures and "CI" not in os.environ):
        print(f"   files and logs: {workspace}", flush=True)
    else:
        shutil.rmtree(workspace, ignore_errors=True)
