"""Stock clients: kcat from Debian, and confluent-kafka and kafka-python in a virtual environment."""

import json
import pathlib
import shutil
import sys

from . import procs
from .steps import Failed
from .stock import CACHE

HOME = pathlib.Path(__file__).resolve().parent.parent
SCRIPTS = HOME / "scripts"
REQUIREMENTS = HOME / "requirements.txt"


class Clients:
    """The clients, installed on first use."""

    def __init__(self):
        self.python = CACHE / "venv" / "bin" / "python"

    def install(self):
        """Installs kcat and the Python clients if they are missing."""
        if not shutil.which("kcat"):
            self._must(["apt-get", "install", "-y", "-q", "kcat"], ["apt-get", "update", "-q"])
        self.install_packages("venv", REQUIREMENTS)
        return self

    def install_packages(self, name, requirements):
        """Installs Python packages into a virtual environment in the cache; returns the directory of its programs."""
        home, wanted = CACHE / name, requirements.read_text()
        done = home / "installed.txt"
        if not done.exists() or done.read_text() != wanted:
            shutil.rmtree(home, ignore_errors=True)
            self._must([sys.executable, "-m", "venv", str(home)])
            pip = [str(home / "bin" / "python"), "-m", "pip", "install", "-q", "--disable-pip-version-check"]
            self._must([*pip, "-r", str(requirements)])
            done.write_text(wanted)
        return home / "bin"

    def kcat(self, *args, seconds=30, stdin="", ok=True):
        """Runs kcat; returns its output."""
        code, out = procs.run(["kcat", *map(str, args)], seconds=seconds, stdin=stdin)
        if ok and code != 0:
            raise Failed(f"kcat ended with {code}: {out[-600:]}")
        return out

    def call(self, script, *args, seconds=60):
        """Runs a client script; returns the JSON value of its line `result …`."""
        code, out = procs.run([str(self.python), str(SCRIPTS / script), *map(str, args)], seconds=seconds)
        if code != 0:
            raise Failed(f"{script} {' '.join(map(str, args))} ended with {code}: {out[-600:]}")
        found = [line for line in out.splitlines() if line.startswith("result ")]
        if not found:
            raise Failed(f"{script} {' '.join(map(str, args))} gave no result: {out[-600:]}")
        return json.loads(found[-1].removeprefix("result "))

    @staticmethod
    def _must(argv, first=None):
        if first:
            procs.run(first, seconds=300)
        code, out = procs.run(argv, seconds=300)
        if code != 0:
            raise Failed(f"{' '.join(argv[:4])} ended with {code}: {out[-600:]}")
