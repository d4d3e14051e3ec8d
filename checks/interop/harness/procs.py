"""Processes and ports. Every wait has a timeout, and no process outlives the harness."""

import atexit
import ctypes
import os
import pathlib
import random
import signal
import socket
import subprocess
import time

from .steps import Failed

PORTS = range(20000, 32000)
_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None, use_errno=True)
_live = set()
_used_ports = set()


def _die_with_parent():
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def wait_until(condition, seconds, what, every=0.1):
    """Waits for the first true value of the condition and returns it; fails after the timeout."""
    end = time.monotonic() + seconds
    while True:
        value = condition()
        if value:
            return value
        if time.monotonic() > end:
            raise Failed(f"no {what} within {seconds} s")
        time.sleep(every)


def wait_for_value(read, fits, seconds, what):
    """Calls `read` until its value fits, and returns that value; fails with the last one after the timeout."""
    end = time.monotonic() + seconds
    while True:
        value = read()
        if fits(value):
            return value
        if time.monotonic() > end:
            raise Failed(f"no {what} within {seconds} s; last seen {value}")
        time.sleep(0.1)


def free_ports(count):
    """The first of `count` consecutive free ports, below the kernel's ephemeral range. No port is returned twice."""
    for _ in range(200):
        base = random.randrange(PORTS.start, PORTS.stop - count, 10)
        ports = set(range(base, base + count))
        if not ports & _used_ports and all(_is_free(port) for port in ports):
            _used_ports.update(ports)
            return base
    raise Failed(f"found no {count} free ports in a row")


def _is_free(port):
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def run(argv, seconds=60, stdin="", env=None, cwd=None):
    """Runs a command for at most `seconds`; returns its exit code and output."""
    process = subprocess.Popen(
        argv,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=env,
        cwd=cwd,
        text=True,
        errors="replace",
        start_new_session=True,
        preexec_fn=_die_with_parent,
    )
    _live.add(process)
    try:
        out, _ = process.communicate(stdin, timeout=seconds)
        return process.returncode, out
    except subprocess.TimeoutExpired:
        _signal(process, signal.SIGKILL)
        out, _ = process.communicate()
        return None, f"no exit within {seconds} s: {out}"
    finally:
        _live.discard(process)


class Server:
    """A background process. Its output goes to a file that can be read while it runs."""

    def __init__(self, name, argv, log, env=None):
        self.name = name
        self.argv = [str(word) for word in argv]
        self.log = log
        self.env = env
        self.process = None
        self.from_byte = 0

    def start(self):
        """Starts the process, or restarts it with the same log file."""
        self.from_byte = self.log.stat().st_size if self.log.exists() else 0
        with open(self.log, "ab") as sink:
            self.process = subprocess.Popen(
                self.argv,
                stdin=subprocess.DEVNULL,
                stdout=sink,
                stderr=subprocess.STDOUT,
                env=self.env,
                start_new_session=True,
                preexec_fn=_die_with_parent,
            )
        _live.add(self.process)
        return self

    def text(self):
        """The output since the last start."""
        if not self.log.exists():
            return ""
        with open(self.log, "rb") as source:
            source.seek(self.from_byte)
            return source.read().decode(errors="replace")

    def wait_for(self, needle, seconds):
        """Waits until the log contains the text; fails at once if the process exits first."""

        def seen():
            if needle in self.text():
                return True
            if not self.alive():
                raise Failed(f"{self.name} exited with code {self.process.returncode} before {needle!r}")
            return False

        wait_until(seen, seconds, f"{needle!r} from {self.name}")

    def alive(self):
        return self.process is not None and self.process.poll() is None

    def rss_mib(self, field="VmRSS"):
        """Resident memory in MiB. The field `VmHWM` has its peak."""
        with open(f"/proc/{self.process.pid}/status") as status:
            for line in status:
                if line.startswith(f"{field}:"):
                    return int(line.split()[1]) // 1024
        return 0

    def kill(self):
        """Sends SIGKILL."""
        self._end(signal.SIGKILL, 10)

    def pause(self):
        """Sends SIGSTOP and waits until all threads have stopped, so that no system call is in progress."""
        if self.alive():
            _signal(self.process, signal.SIGSTOP)
            wait_until(lambda: not self.alive() or self._states() <= {"T"}, 30, f"stop of {self.name}", every=0.001)

    def _states(self):
        """The states of its threads, in the letters of proc(5); `X` if one has just exited."""
        tasks = pathlib.Path(f"/proc/{self.process.pid}/task").glob("*/stat")
        try:
            return {task.read_text().rpartition(")")[2].split()[0] for task in tasks}
        except OSError:
            return {"X"}

    def resume(self):
        """Sends SIGCONT."""
        if self.alive():
            _signal(self.process, signal.SIGCONT)

    def terminate(self, seconds):
        """Sends SIGTERM; returns the exit code, or fails after the timeout."""
        self.send_sigterm()
        return self.wait_for_exit(seconds)

    def send_sigterm(self):
        """Sends SIGTERM without waiting."""
        if self.alive():
            _signal(self.process, signal.SIGTERM)

    def wait_for_exit(self, seconds):
        """The exit code after SIGTERM; fails after the timeout."""
        try:
            self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            self.kill()
            raise Failed(f"{self.name} did not exit within {seconds} s of SIGTERM") from None
        _live.discard(self.process)
        return self.process.returncode

    def _end(self, number, seconds):
        if self.process is None:
            return
        if self.alive():
            _signal(self.process, number)
            self.process.wait(seconds)
        _live.discard(self.process)


def _signal(process, number):
    try:
        os.killpg(process.pid, number)
    except ProcessLookupError:
        pass


def kill_all():
    """Kills all running processes."""
    for process in list(_live):
        _signal(process, signal.SIGKILL)
        process.wait(10)
        _live.discard(process)


def kill_all_at_exit():
    """Kills all processes when the harness exits, also after a signal."""
    atexit.register(kill_all)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: (_ for _ in ()).throw(SystemExit(130)))
