"""A JVM that runs one class of Kafka's tests after the other."""

import json
import os
import pathlib
import queue
import shutil
import signal
import subprocess
import tempfile
import threading
from dataclasses import dataclass

# Longer than the time limit of any test, so only a JVM that hangs reaches it.
SILENCE_MAX_S = 600
JVM_ENDED = f"the JVM has ended, or was silent for {SILENCE_MAX_S} s"

# The optimizing compiler costs these short tests more than it saves, except for the RSA keys that each test with TLS generates.
COMPILER_DIRECTIVES = [
    {"match": ["java/math/*.*", "sun/security/provider/*.*"], "c2": {"Exclude": False}},
    {"match": "*.*", "c2": {"Exclude": True}},
]
FLAGS = [
    *"-Xms600m -Xmx1500m -XX:+UseSerialGC -XX:+UnlockDiagnosticVMOptions -XX:-BytecodeVerificationRemote".split(),
    "-XX:CompilerDirectivesFile=directives.json",
    *(f"-XX:-C1Profile{what}" for what in ("Calls", "VirtualCalls", "InlinedCalls", "Branches", "Checkcasts")),
    # The standard output has the results.
    "-XX:+DisplayVMOutputToStderr",
    "-Xlog:disable",
    # Kafka's build has these too.
    "-ea",
    "-da:org.mockito...",
    "--add-opens=java.base/java.util=ALL-UNNAMED",
    "--add-opens=java.base/java.lang=ALL-UNNAMED",
    "--add-opens=java.security.jgss/sun.security.krb5=ALL-UNNAMED",
]

# Tests of log levels need these loggers.
LOG_CONFIG = """<Configuration status="ERROR">
<Appenders><Console name="out"><PatternLayout pattern="[%d] %p %m (%c)%n"/></Console></Appenders>
<Loggers><Root level="ERROR"><AppenderRef ref="out"/></Root>
<Logger name="kafka" level="WARN"/><Logger name="org.apache.kafka" level="WARN"/></Loggers>
</Configuration>
"""


@dataclass(frozen=True)
class Result:
    test: str  # CLASS#METHOD or CLASS#METHOD[RUN]; only CLASS if the class has failed as a whole
    status: str  # SUCCESSFUL, FAILED, or ABORTED if Kafka has disabled the test or its assumption does not hold
    message: str = ""
    seconds: float = 0
    has_started_quorate: bool = False


class Jvm:
    """Starts with the first class. Its output goes to `kafka.log` in the directory of the current class."""

    def __init__(self, class_path, binary):
        self.class_path = class_path
        self.binary = binary
        self.process = None
        self.log = None

    def run(self, test_class, directory):
        """Runs the chosen methods of a class, and yields the result of each test."""
        directory.mkdir(parents=True, exist_ok=True)
        self.log = open(directory / "kafka.log", "wb", buffering=0)
        if self.process is None:
            self._start()
        self.process.stdin.write(f"{test_class.name}\t{test_class.methods}\t{directory}\n".encode())
        self.process.stdin.flush()

        has_failed = False
        while (line := self._next_line()) not in (b"\n", None):
            result = Result(**json.loads(line))
            has_failed |= result.status == "FAILED"
            yield result
        if line is None:
            yield Result(test_class.name, "FAILED", JVM_ENDED)

        # A failed test may leave threads behind, which would fail the next class.
        if has_failed or line is None:
            self.stop()

    def _start(self):
        self.files = pathlib.Path(tempfile.mkdtemp(prefix="kafka-tests-", dir=_memory_file_system()))
        (self.files / "log4j.xml").write_text(LOG_CONFIG)
        (self.files / "directives.json").write_text(json.dumps(COMPILER_DIRECTIVES))

        properties = {
            "java.io.tmpdir": self.files,
            "log4j2.configurationFile": "log4j.xml",
            "quorate.binary": self.binary,
        }
        command = ["java", *FLAGS, *(f"-D{key}={value}" for key, value in properties.items())]
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        self.process = subprocess.Popen(
            [*command, "-cp", self.class_path, "quorate.Runner"], **pipes, cwd=self.files, start_new_session=True
        )

        self.lines = queue.SimpleQueue()
        threading.Thread(target=self._read_results, args=(self.process, self.lines), daemon=True).start()
        threading.Thread(target=self._copy_log, args=(self.process,), daemon=True).start()

    @staticmethod
    def _read_results(process, lines):
        for line in process.stdout:
            lines.put(line)
        lines.put(None)

    def _copy_log(self, process):
        while chunk := process.stderr.read1():
            self.log.write(chunk)

    def _next_line(self):
        try:
            return self.lines.get(timeout=SILENCE_MAX_S)
        except queue.Empty:
            return None

    def stop(self):
        """Kills the JVM together with its controllers."""
        process, self.process = self.process, None
        if process is None:
            return
        try:
            os.killpg(process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        process.wait()
        shutil.rmtree(self.files, ignore_errors=True)


def _memory_file_system():
    """The tests sync many small files. Containers often have too little room in /dev/shm."""
    has_room = os.access("/dev/shm", os.W_OK) and shutil.disk_usage("/dev/shm").free > 4 << 30
    return "/dev/shm" if has_room else None
