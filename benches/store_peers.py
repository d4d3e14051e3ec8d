"""The peers of `benches/store` that are written in Go: dragonboat, and NATS JetStream."""

import itertools
import pathlib
import shutil
import tempfile
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from harness import procs
from store_clusters import BENCHES, TIMEOUT_SECONDS, Results, free_address, run


@dataclass(frozen=True)
class Peer:
    """A running cluster of three nodes, and the process that generates its load."""

    control: str
    # Where a client of the peer's own protocol connects.
    address: str = ""

    def load(self, writers: int, partitions: int, seconds: float, rate: float = 0) -> Results:
        url = f"http://{self.control}/?writers={writers}&partitions={partitions}&seconds={seconds}&rate={rate}"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(url, timeout=TIMEOUT_SECONDS) as response:
            return dict(zip(("per_second", "p99_ms"), map(float, response.read().split())))


def build(package: str, name: str) -> pathlib.Path:
    program = BENCHES.parent / "target" / "log_peers" / name
    run("go", "build", "-C", BENCHES / "log_peers", "-buildvcs=false", "-o", program, package)
    return program


def install_nats_command() -> pathlib.Path:
    directory = BENCHES.parent / "target" / "log_peers"
    run("env", f"GOBIN={directory}", "go", "install", "github.com/nats-io/natscli/nats@v0.5.1")
    return directory / "nats"


@contextmanager
def processes(home: pathlib.Path, commands: Sequence[Sequence[object]]) -> Iterator[None]:
    """Runs the commands, of which the first one says when all are ready."""
    servers = [procs.Server(f"peer-{n}", words, home / f"{n}.log").start() for n, words in enumerate(commands)]
    try:
        servers[0].wait_for("READY", TIMEOUT_SECONDS)
        yield
    finally:
        for server in servers:
            server.kill()
        shutil.rmtree(home)


@contextmanager
def delayed_links(parent: pathlib.Path) -> Iterator[dict[str, str]]:
    """Yields three addresses of a proxy with a round trip of 2 ms, each with the address to which it forwards."""
    links = {free_address(): free_address() for _ in range(3)}
    command = [build(".", "log_peers"), "delay", *itertools.chain(*links.items())]
    with processes(pathlib.Path(tempfile.mkdtemp(dir=parent)), [command]):
        yield links


@contextmanager
def dragonboat(parent: pathlib.Path, flags: Sequence[str], links: Mapping[str, str] | None = None) -> Iterator[Peer]:
    """The writers run in the process of node 1, which leads all groups."""
    home, program = pathlib.Path(tempfile.mkdtemp(dir=parent)), build(".", "log_peers")
    addresses, controls = ([free_address() for _ in range(3)] for _ in range(2))
    links = links or dict(zip(addresses, addresses))
    commands = [
        [program, f"-control={control}", f"-listen={listen}", *flags, "dragonboat", node, home / str(node), *links]
        for node, (control, listen) in enumerate(zip(controls, links.values()), 1)
    ]
    with processes(home, commands):
        yield Peer(controls[0])


@contextmanager
def jetstream(parent: pathlib.Path, *flags: str) -> Iterator[Peer]:
    home, server = pathlib.Path(tempfile.mkdtemp(dir=parent)), build("github.com/nats-io/nats-server/v2", "nats-server")
    addresses, routes = ([free_address() for _ in range(3)] for _ in range(2))
    control = free_address()
    commands: list[Sequence[object]] = [
        [build(".", "log_peers"), f"-control={control}", *flags, "jetstream", addresses[0]]
    ]
    for node, (address, route) in enumerate(zip(addresses, routes), 1):
        settings = home / f"{node}.conf"
        settings.write_text(
            f"server_name: node{node}\nlisten: {address}\n"
            f'jetstream {{ store_dir: "{home / str(node)}", sync_interval: always }}\n'
            f"cluster {{ name: bench, listen: {route}, routes: [{', '.join(f'nats://{it}' for it in routes)}] }}\n"
        )
        commands.append([server, "--config", settings])
    with processes(home, commands):
        yield Peer(control, addresses[0])
