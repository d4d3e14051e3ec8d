"""Builds and runs the Go program in `checker/`, which passes a history to Porcupine."""

import json
import pathlib
import shutil

from harness.clusters import ROOT
from harness.procs import run
from harness.steps import check
from harness.stock import CACHE

SOURCE = pathlib.Path(__file__).resolve().parent / "checker"
PROGRAM = CACHE / "linearizability-checker"
# The directory of a suite is deleted in CI, also after a failure.
RESULTS = ROOT / "target" / "linearizability"


def build():
    check(shutil.which("go"), "Go 1.27 or newer is needed to build Porcupine")
    code, output = run(["go", "build", "-buildvcs=false", "-o", str(PROGRAM), "."], seconds=600, cwd=SOURCE)
    check(code == 0, output)


def judge(attempts, directory, name):
    """Writes a history to the directory, and checks it. Returns the checker's output, which begins with the verdict,
    and the path of Porcupine's view, which exists unless the verdict is `Ok`."""
    directory.mkdir(parents=True, exist_ok=True)
    history, view = directory / f"{name}.jsonl", directory / f"{name}.html"
    history.write_text("".join(json.dumps(attempt._asdict()) + "\n" for attempt in attempts))
    view.unlink(missing_ok=True)

    _, output = run([str(PROGRAM), str(history), str(view)], seconds=1800)
    return output.strip(), view


def check_linearizable(attempts, name):
    """Fails unless Porcupine accepts the history; returns the checker's output."""
    output, view = judge(attempts, RESULTS, name)
    check(output.startswith("Ok "), f"{output}; open {view}")
    return output
