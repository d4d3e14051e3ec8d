"""Three nodes of the example `lock_service`, whose program can be replaced while they serve requests."""

import json
import pathlib
from typing import Any

from .clusters import TestContext
from .procs import Server, free_ports, run
from .steps import Failed, check

NODES = (1, 2, 3)
WAIT_SECONDS = 90
LEASE_MS = "86400000"
# Linux limits an argument to 128 KiB.
LARGE_TEXT = "x" * 100_000
# A node writes a snapshot after 20 MiB of records, which are about 100 large requests.
MAX_LARGE_REQUESTS = 300


class LockService:
    """All nodes start with `program`, which also stays the client. `tokens` has the granted locks."""

    def __init__(self, context: TestContext, program: pathlib.Path) -> None:
        base = free_ports(2 * len(NODES))
        servers = ",".join(f"127.0.0.1:{base + index}" for index in range(len(NODES)))
        peers = ",".join(f"{node}@127.0.0.1:{base + len(NODES) + index}" for index, node in enumerate(NODES))
        self._argv = [str(program), "--servers", servers, "--peers", peers]
        self._directories: list[pathlib.Path] = [context.directory("locks") / str(node) for node in NODES]
        self.tokens: dict[str, int] = {}

        self._nodes: list[Server] = []
        for node, directory in zip(NODES, self._directories):
            server = Server(f"locks-{node}", [*self._argv, "serve", node, directory], context.log(f"locks-{node}"))
            self._nodes.append(context.server(server).start())
        self.acquire()

    def deploy(self, program: pathlib.Path) -> None:
        """Restarts one node after the other with `program`.

        A lock is acquired while each node is down, which needs the node that was restarted before.
        """
        for node in self._nodes:
            code = node.terminate(WAIT_SECONDS)
            check(code == 0, f"{node.name} has exited with {code}: {node.text()[-500:]}")
            self.acquire()

            node.argv[0] = str(program)
            node.start().wait_for(" leads in epoch ", WAIT_SECONDS)
            self.acquire()
            self.check_locks()

    def acquire(self) -> None:
        """Acquires a new lock."""
        name = f"lock-{len(self.tokens)}"
        token = self._request("acquire", name, "alice", LEASE_MS)["Granted"]["token"]
        check(token > max(self.tokens.values(), default=-1), f"the token {token} after {self.tokens}")
        self.tokens[name] = token

    def write_snapshots(self) -> None:
        """Fills the log until every node has written a new snapshot."""
        before = self._snapshots()
        for _ in range(MAX_LARGE_REQUESTS):
            self._request("acquire", LARGE_TEXT, LARGE_TEXT, LEASE_MS)
            if all(new - old for new, old in zip(self._snapshots(), before)):
                self._request("release", LARGE_TEXT, LARGE_TEXT)
                return
        raise Failed(f"not all nodes have a new snapshot after {MAX_LARGE_REQUESTS} large requests")

    def check_locks(self) -> None:
        """Fails unless all nodes run, and the service has exactly the granted locks."""
        tokens = {name: lease["token"] for name, lease in self._request("list")["Locks"].items()}
        check(tokens == self.tokens, f"the locks {tokens} instead of {self.tokens}")
        for node in self._nodes:
            check(node.alive(), f"{node.name} has exited: {node.text()[-500:]}")

    def _snapshots(self) -> list[set[pathlib.Path]]:
        return [set(directory.glob("*/*.checkpoint")) for directory in self._directories]

    def _request(self, *words: str) -> Any:
        code, output = run([*self._argv, *words], WAIT_SECONDS)
        check(code == 0, f"{words[0]} has failed: {output}")
        return json.loads(output.splitlines()[-1])
