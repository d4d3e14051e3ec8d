"""What the scenarios of `benches/store` need to time a backup: the commands, and two things to compare them with."""

import os
import pathlib
import shutil
import socket
import subprocess
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from harness.steps import check
from store_clusters import run
from store_peers import install_nats_command, jetstream


def measure(*words: object) -> tuple[float, float]:
    """Runs a command. Returns its seconds, and its highest resident memory in MiB."""
    os.sync()
    began = time.monotonic()
    process = subprocess.Popen([str(word) for word in words], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = status
    check(status == 0, f"{words} has failed")
    return time.monotonic() - began, usage.ru_maxrss / 1024


def time_copy(files: Sequence[pathlib.Path], target: pathlib.Path) -> float:
    """Returns the seconds in which the files cross a TCP connection into one synced file."""

    def send(address: tuple[str, int]) -> None:
        with socket.create_connection(address) as stream:
            for path in files:
                with path.open("rb") as file:
                    stream.sendfile(file)

    os.sync()
    began = time.monotonic()
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as pool, target.open("wb") as output:
        sent = pool.submit(send, server.getsockname())
        with server.accept()[0] as stream:
            buffer = memoryview(bytearray(1 << 20))
            while length := stream.recv_into(buffer):
                output.write(buffer[:length])
        sent.result()
        output.flush()
        os.fsync(output.fileno())
    seconds = time.monotonic() - began
    target.unlink()
    return seconds


def time_nats_backups(parent: pathlib.Path, megabytes: int, rounds: int) -> list[float]:
    """Fills one stream with random messages of 10 KB. Returns the seconds of each `nats stream backup` with a sync."""
    command, target = install_nats_command(), parent / "nats-backup"
    with jetstream(parent, "-random", "-bytes=10000") as peer:
        nats = [command, "--no-context", "--server", peer.address]
        messages = 0.0
        while messages < megabytes * 100:
            messages += 0.1 * peer.load(64, 1, 0.1)["per_second"]

        seconds = []
        for _ in range(rounds):
            elapsed = measure(*nats, "stream", "backup", "--no-progress", "partition0", target)[0]
            began = time.monotonic()
            run("sync", *target.iterdir())
            elapsed += time.monotonic() - began

            # The stream is a little larger than it should be.
            size = sum(path.stat().st_size for path in target.iterdir())
            seconds.append(elapsed * megabytes * 1e6 / size)
            shutil.rmtree(target)
        return seconds
