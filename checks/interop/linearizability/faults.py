"""The faults of the suite.

A fault lasts until its effect is seen, such as a new owner or a new leader, and fails if there is none. So no fault can
silently do nothing, and a slow machine only makes it longer.
"""

import contextlib
import time

from harness.steps import check

from .clients import ATTEMPT_SECONDS
from .cluster import CONTROLLERS, WAIT_SECONDS


class Faults:
    """Each method in `ALL` injects a fault and ends it."""

    def __init__(self, cluster, clients, rng):
        self.cluster = cluster
        self.clients = clients
        self.rng = rng

    def kill_worker(self):
        worker = self._choose_owner()
        with _killed(self.cluster.workers[worker]):
            self._wait_for_takeover(worker)

    def pause_worker(self):
        """The requests wait in the worker's sockets, so it handles them before it learns that it has lost its shards."""
        worker = self._choose_owner()
        with _paused(self.cluster.workers[worker]):
            self._wait_for_takeover(worker)
            pending = self._send_to_old_owner(worker)
        _receive(pending)

    def pause_worker_briefly(self):
        """The worker keeps its lease, so writes take effect after their clients have given up."""
        worker = self._choose_owner()
        with _paused(self.cluster.workers[worker]):
            attempts = _receive([self.clients.send("PUT", key, worker, 0.05) for key in self.clients.keys])
            time.sleep(ATTEMPT_SECONDS)
        check(all(attempt.outcome == "unknown" for attempt in attempts), f"a paused worker has responded: {attempts}")

    def isolate_worker(self):
        worker = self._choose_owner()
        with self.cluster.network.partition(self.cluster.workers[worker]):
            self.outlast(worker)

    def replace_workers(self):
        for worker in list(self.cluster.workers):
            self.cluster.wait_for_worker(self.cluster.add_worker())
            self.cluster.remove_worker(worker)

    def kill_leader(self):
        leader = self._leader()
        with _killed(self.cluster.controllers[leader]):
            self.cluster.wait_for_other_leader(leader)

    def pause_leader(self):
        leader = self._leader()
        with _paused(self.cluster.controllers[leader]):
            self.cluster.wait_for_other_leader(leader)

    def isolate_leader_with_worker(self):
        """The worker still reaches the old leader, which must not renew its lease."""
        leader, worker = self._leader(), self._choose_owner()
        with self.cluster.network.partition(self.cluster.controllers[leader], self.cluster.workers[worker]):
            self.cluster.wait_for_other_leader(leader)
            self.outlast(worker)

    def replace_controllers(self):
        for node_id in CONTROLLERS:
            self.cluster.replace_controller(node_id)

    ALL = (
        kill_worker, pause_worker, pause_worker_briefly, isolate_worker, replace_workers,
        kill_leader, pause_leader, isolate_leader_with_worker, replace_controllers,
    )  # fmt: skip

    def outlast(self, worker):
        """Waits until others have changed all keys, and then asks a worker that is cut off for each."""
        self._wait_for_takeover(worker)
        _receive(self._send_to_old_owner(worker))

    def _choose_owner(self):
        return self.clients.write(self.rng.choice(self.clients.keys))

    def _leader(self):
        return self.cluster.wait_for_quorum()["leaderId"]

    def _wait_for_takeover(self, worker):
        for key in self.clients.keys:
            self.clients.write(key, avoid=worker)

    def _send_to_old_owner(self, worker):
        return [self.clients.send("GET", key, worker, WAIT_SECONDS) for key in self.clients.keys]


def _receive(pending):
    return [receive() for receive in pending]


@contextlib.contextmanager
def _killed(server):
    server.kill()
    yield
    server.start()


@contextlib.contextmanager
def _paused(server):
    server.pause()
    try:
        yield
    finally:
        server.resume()
