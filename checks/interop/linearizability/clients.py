"""Clients of `sharded_store` that record each attempt.

They follow no routes: any worker may be asked, and all but the owner must refuse. So they find a new owner at once, and
keep asking the old one. Each attempt of a write has a value of its own, because a resent one could take effect twice.
"""

import contextlib
import itertools
import random
import threading
import time
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor

from harness.procs import wait_until
from harness.steps import Failed, check
from harness.wire import Connection

from .cluster import WAIT_SECONDS

# A line of the history; checker/main.go explains the fields.
Attempt = namedtuple("Attempt", "verb key value outcome worker start_ns end_ns")

WRITERS = 4
PAUSE_SECONDS = 0.015
ATTEMPT_SECONDS = 0.5
# A shard that is not served for this long may be quarantined.
UNSERVED_SECONDS = 10


def request_line(store, verb, key, value):
    """The request that the example's client sends."""
    hashed = 0
    for byte in key.encode():
        hashed = (hashed * 31 + byte) % 2**32
    shard = f"{hashed % store.shard_count}/{store.shard_count}/{store.topic_id}"
    return f"{verb} {store.name} {shard} {key} {value}\n"


class Clients:
    """The clients of one store, and their history."""

    def __init__(self, cluster, store, keys):
        self.cluster = cluster
        self.store = store
        self.keys = keys
        self.history = []
        # The worker that has last acknowledged a write of a key, and the one before it.
        self._owners = {}
        self._old_owners = {}
        self._values = itertools.count(1)
        self._began_ns = time.monotonic_ns()

    def send(self, verb, key, worker, seconds=ATTEMPT_SECONDS, store=None):
        """Sends a request, and returns a function that waits for the response and returns the recorded attempt.

        `store` replaces what these clients know, for a router that is out of date.
        """
        value = str(next(self._values)) if verb == "PUT" else ""
        start_ns = self._now_ns()
        try:
            connection = Connection(worker, seconds)
        except OSError:
            return lambda: self._record(verb, key, value, "refused", worker, start_ns)
        connection.send(request_line(store or self.store, verb, key, value).encode())

        def receive():
            outcome, read = _parse(_receive_line(connection))
            return self._record(verb, key, value or read, outcome, worker, start_ns)

        return receive

    def write(self, key, avoid=None):
        """Tries the workers other than `avoid` until one acknowledges a write; returns that worker."""

        retry_at = time.monotonic() + UNSERVED_SECONDS

        def attempt():
            nonlocal retry_at
            if time.monotonic() > retry_at:
                self.cluster.end_quarantines(self.store)
                retry_at = time.monotonic() + UNSERVED_SECONDS

            workers = [worker for worker in self.cluster.workers if worker != avoid]
            return next((worker for worker in workers if self.send("PUT", key, worker, 2)().outcome == "ok"), None)

        return wait_until(attempt, WAIT_SECONDS, f"acknowledged write of {key}")

    def read_with_router(self, key, router=None):
        """Reads a key with the example's own client, which follows the routes: a new one, or a running `router`."""
        start_ns = self._now_ns()
        outcome, value = _parse(router(key) if router else self.cluster.command("get", self.store.name, key))
        return self._record("GET", key, value, outcome, "its route", start_ns)

    def demand_service(self, seconds, router=None):
        """For this time, several clients write and read all keys at their last owners, and one reads with `router`.

        Fails unless every attempt succeeds; returns their number.
        """
        end = time.monotonic() + seconds

        def ask_owner(key):
            return self.send(random.choice(["GET", "PUT"]), key, self._owners[key], WAIT_SECONDS)()

        def repeat(action):
            count = 0
            while time.monotonic() < end:
                attempt = action(random.choice(self.keys))
                check(
                    attempt.outcome == "ok",
                    f"a request has failed {end - time.monotonic():.1f} s before the end: {attempt}",
                )
                count += 1
                time.sleep(PAUSE_SECONDS)
            return count

        actions = [ask_owner] * WRITERS + ([lambda key: self.read_with_router(key, router)] if router else [])
        with ThreadPoolExecutor(len(actions)) as pool:
            return sum(pool.map(repeat, actions))

    @contextlib.contextmanager
    def running(self):
        """In this block, several clients write and read all keys, and one more asks their old owners."""
        stop = threading.Event()

        def repeat(action):
            while not stop.wait(PAUSE_SECONDS):
                action(random.choice(self.keys))

        with ThreadPoolExecutor(WRITERS + 1) as pool:
            clients = [pool.submit(repeat, action) for action in [self._ask_owner] * WRITERS + [self._ask_old_owner]]
            try:
                yield
            finally:
                stop.set()
        for client in clients:
            client.result()

    def _ask_owner(self, key):
        verb = random.choice(["GET", "PUT"])
        if self.send(verb, key, self._owners.get(key) or self._any_worker())().outcome != "ok":
            self.send(verb, key, self._any_worker())()

    def _ask_old_owner(self, key):
        # Few writes, because a worker reads the shard's file after each, and then has no stale value for a while.
        verb = "PUT" if random.random() < 0.1 else "GET"
        worker = self._old_owners.get(key)
        self.send(verb, key, worker if worker in self.cluster.workers else self._any_worker())()

    def _any_worker(self):
        return random.choice(list(self.cluster.workers))

    def _record(self, verb, key, value, outcome, worker, start_ns):
        attempt = Attempt(verb, key, value, outcome, worker, start_ns, self._now_ns())
        self.history.append(attempt)
        if (verb, outcome) == ("PUT", "ok") and (owner := self._owners.get(key)) != worker:
            self._owners[key], self._old_owners[key] = worker, owner
        return attempt

    def _now_ns(self):
        return time.monotonic_ns() - self._began_ns


def _receive_line(connection):
    """The response, or None if there is none in time. It closes the connection."""
    with connection, contextlib.suppress(OSError):
        with connection.socket.makefile() as lines:
            line = lines.readline()
        if line.endswith("\n"):
            # Not after a timeout: a reset would discard the request, which a paused worker should still get.
            connection.reset()
            return line.strip()
    return None


def _parse(response):
    """The outcome of an attempt, and the value that it has read."""
    if response is None:
        return "unknown", ""
    if response == "NOT_OWNER":
        return "refused", ""
    if response in ("OK", "NONE") or response.startswith("VALUE "):
        return "ok", response.partition(" ")[2]
    raise Failed(f"the response {response!r} is not in the store's protocol")
