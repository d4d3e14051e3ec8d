"""Upgrades, rollbacks and second upgrades, under load and judged by Porcupine.

First the example `rolling_upgrade` changes between its own versions 1 and 2. Then that example and a service change
between the previous release of quorate and this one.
"""

import contextlib
import itertools
import json
import pathlib
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness.clusters import TestContext
from harness.lock_service import LockService
from harness.procs import Server, run, wait_until
from harness.releases import Binaries, build_previous_release
from harness.steps import check, step
from linearizability import porcupine
from linearizability.clients import Attempt, Clients
from linearizability.cluster import CONTROLLERS, WAIT_SECONDS, StoreCluster

WORKERS = 2
SHARDS = 4
KEYS = [f"k{n}" for n in range(SHARDS)]
PAUSE_SECONDS = 0.1
# A client of the store gives up after this time.
REQUEST_SECONDS_MAX = 30
TOO_OLD = "start a version that supports level 2"


class VersionedCluster(StoreCluster):
    """New processes run with `options`, which choose the version. The routes come from `sharded_store`."""

    CONTROLLER_OPTIONS = ()
    options = ("--release", "1")

    def deploy(self, *options):
        """Restarts each controller, and replaces each worker."""
        self.options = options
        for node_id in CONTROLLERS:
            self.controllers[node_id].terminate(WAIT_SECONDS)
            self.start_controller(node_id)
            self.wait_for_quorum()

        for old in list(self.workers):
            self.wait_for_worker(self.add_worker())
            self.remove_worker(old)
        self.check_all_run()

    def start_controller(self, node_id):
        server = self.controllers[node_id]
        server.argv = server.argv[: server.argv.index("--release")] + list(self.options)
        return server.start()

    def quorate(self, *words):
        return run([str(self.context.quorate), *words, "--bootstrap-controller", self.addresses], WAIT_SECONDS)

    def set(self, *words):
        """One request of the manager's retrying client, which must succeed; returns the stored settings."""
        code, output = run([str(word) for word in self._argv(["set", *words])], WAIT_SECONDS)
        check(code == 0, f"a request to the manager has failed: {output}")
        return json.loads(output.splitlines()[-1])

    def _argv(self, words):
        program, *arguments = super()._argv(words)
        if words[0] == "routes":
            return [program, *arguments]
        return [program.with_name("rolling_upgrade"), *arguments, *self.options]


class ReleasedCluster(VersionedCluster):
    """A second cluster, whose new processes run the programs of a chosen release of quorate."""

    def __init__(self, context: TestContext, binaries: Binaries) -> None:
        super().__init__(context)
        self._use(binaries)

    def deploy_release(self, binaries: Binaries) -> None:
        self._use(binaries)
        self.deploy(*self.options)

    def _use(self, binaries: Binaries) -> None:
        self.program = binaries.example("sharded_store")
        for controller in self.controllers.values():
            controller.argv[0] = str(binaries.example("rolling_upgrade"))

    def _directory(self, name: int | str) -> pathlib.Path:
        return self.context.directory("released") / str(name)

    def _server(self, name: str, *words: object) -> Server:
        return super()._server(f"released-{name}", *words)


class SettingsClient:
    """Changes the manager's settings. Each field is a key of the history."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.history = []
        self._values = itertools.count(1)

    def change(self, field):
        """Writes one field, and reads the other; returns whether the field was stored."""
        value, start_ns = str(next(self._values)), time.monotonic_ns()
        stored = self.cluster.set(f"--{field}", value)
        end_ns = time.monotonic_ns()

        other = "owner" if field == "quota" else "quota"
        is_stored = str(stored.get(field)) == value
        self.history.append(Attempt("PUT", field, value, "ok" if is_stored else "refused", "manager", start_ns, end_ns))
        self.history.append(Attempt("GET", other, str(stored.get(other) or ""), "ok", "manager", start_ns, end_ns))
        return is_stored


@contextlib.contextmanager
def repeating(*actions):
    """In this block, each action is repeated on a thread of its own. Their failures are raised at its end."""
    stop = threading.Event()

    def repeat(action):
        while not stop.wait(PAUSE_SECONDS):
            action()

    with ThreadPoolExecutor(len(actions)) as pool:
        threads = [pool.submit(repeat, action) for action in actions]
        try:
            yield
        finally:
            stop.set()
    for thread in threads:
        thread.result()


class UpgradesSuite:
    """An upgrade and a rollback fail no request and lose no field, and a finalized level keeps the old version out."""

    NAME = "upgrades"
    CONTROLLER_KINDS = ("quorate",)
    RUNS_BY_DEFAULT = False
    NEEDS_KAFKA = False
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.cluster = None
        self.released_cluster = None

    def stop(self):
        for cluster in (self.cluster, self.released_cluster):
            if cluster:
                cluster.network.close()

    @step("Porcupine is built, and three controllers of version 1 run", setup=True)
    def start(self):
        porcupine.build()
        self.cluster = VersionedCluster(self.context)
        self.cluster.start_controllers()

    @step(
        "version 1 refuses to drop a field that was written before level 2, and Porcupine would find its loss",
        needs=["start"],
    )
    def control(self):
        settings = SettingsClient(self.cluster)
        self.cluster.deploy("--release", "2", "--ignore-level")
        check(settings.change("owner"), settings.history)

        self.cluster.deploy("--release", "1")
        code, output = run([str(word) for word in self.cluster._argv(["set"])], WAIT_SECONDS)
        check(code == 1 and "/owner" in output, output)
        self.cluster.deploy("--release", "2", "--ignore-level")
        check(self.cluster.set().get("owner"), "version 1 has dropped the field")
        now_ns = time.monotonic_ns()
        settings.history.append(Attempt("GET", "owner", "", "ok", "manager", now_ns, now_ns + 1))

        output, _ = porcupine.judge(settings.history, self.context.directory("histories"), "ignored-level")
        check(output.startswith("Illegal "), f"{output}: {settings.history}")

        # The next step begins without the field.
        self.cluster.set("--owner", "")
        self.cluster.deploy("--release", "1")
        return output

    @step(
        "versions 1, 2, 1, 2 and then level 2 fail no request of a retrying client, and lose no field",
        needs=["control"],
    )
    def rollout(self):
        cluster = self.cluster
        for _ in range(WORKERS):
            cluster.wait_for_worker(cluster.add_worker())
        clients, settings = Clients(cluster, cluster.create_store("users", SHARDS), KEYS), SettingsClient(cluster)
        durations, fields = [], itertools.cycle(["quota", "owner"])

        def write_with_retries():
            began = time.monotonic()
            clients.write(random.choice(KEYS))
            durations.append(time.monotonic() - began)

        def stored_owners():
            return [it for it in settings.history if (it.verb, it.key, it.outcome) == ("PUT", "owner", "ok")]

        with clients.running(), repeating(write_with_retries, lambda: settings.change(next(fields))):
            cluster.deploy("--release", "2")
            cluster.deploy("--release", "1")
            code, output = cluster.quorate("features", "finalize", "2")
            check(code == 1 and "supports level 1" in output, output)

            cluster.deploy("--release", "2")
            check(not stored_owners(), stored_owners())
            code, output = cluster.quorate("features", "finalize", "2")
            check(code == 0, output)
            wait_until(lambda: len(stored_owners()) >= 3, WAIT_SECONDS, "stored owners")

        for key in KEYS:
            clients.send("GET", key, clients.write(key))()
        check(max(durations) < REQUEST_SECONDS_MAX, f"a write has taken {max(durations):.1f} s")
        check(all(it.outcome == "ok" for it in settings.history if it.key == "quota"), settings.history)

        store = porcupine.check_linearizable(clients.history, "upgrades-store")
        manager = porcupine.check_linearizable(settings.history, "upgrades-manager")
        return f"store: {store}; manager: {manager}; the slowest of {len(durations)} writes took {max(durations):.1f} s"

    @step(
        "version 1 then stops with a clear message, and has written no record, snapshot or shard data",
        needs=["rollout"],
    )
    def too_old(self):
        cluster = self.cluster
        settings = cluster.set()
        for address in list(cluster.workers):
            cluster.remove_worker(address)
        before = self.files()

        # The shards have no owner, so a worker that could register would open them.
        cluster.options = ("--release", "1")
        address = cluster.add_worker()
        self.check_stops(cluster.workers[address])
        code, output = run([str(word) for word in cluster._argv(["routes"])], WAIT_SECONDS)
        check(code == 1 and TOO_OLD in output, f"a router of version 1: {output}")

        # Only controllers of version 1 run, so one of them is elected.
        for controller in cluster.controllers.values():
            controller.terminate(WAIT_SECONDS)
        records = self.program_records()
        old_controllers = [cluster.start_controller(node_id) for node_id in CONTROLLERS]
        wait_until(lambda: any(not server.alive() for server in old_controllers), WAIT_SECONDS, "stop of version 1")

        # The others may not have learned of the commit before the leader stopped. They do from a leader of version 2.
        cluster.options = ("--release", "2")
        waiting = dict(cluster.controllers)
        while waiting:
            stopped = wait_until(
                lambda: [n for n, it in waiting.items() if not it.alive()], WAIT_SECONDS, "stop of version 1"
            )
            for node_id in stopped:
                self.check_stops(waiting.pop(node_id))
                check(self.program_records()[node_id] <= max(records.values()), "version 1 has written a record")
                cluster.start_controller(node_id)

        cluster.wait_for_quorum()
        check(self.files() == before, "a snapshot or the file of a shard has changed")
        check(cluster.set() == settings and "owner" in settings, settings)

    @step("the previous release is built")
    def previous_release(self) -> str:
        self.previous = build_previous_release("lock_service", "rolling_upgrade", "sharded_store")
        self.current = Binaries(self.context.example.resolve().parents[1])
        return " and ".join(
            run([str(it), "--version"])[1].strip() for it in (self.previous.quorate, self.context.quorate)
        )

    @step(
        "controllers and workers of the previous release are upgraded, rolled back and upgraded, and lose no write",
        needs=["previous_release"],
    )
    def release_rollout(self) -> str:
        cluster = self.released_cluster = ReleasedCluster(self.context, self.previous)
        cluster.start_controllers()
        for _ in range(WORKERS):
            cluster.wait_for_worker(cluster.add_worker())
        clients, settings = Clients(cluster, cluster.create_store("users", SHARDS), KEYS), SettingsClient(cluster)

        with clients.running(), repeating(lambda: clients.write(random.choice(KEYS))):
            for binaries in (self.current, self.previous, self.current):
                check(settings.change("quota"), settings.history)
                stored = cluster.set()
                cluster.deploy_release(binaries)
                check(cluster.set() == stored, f"the settings {cluster.set()} instead of {stored}")

                # Operators upgrade their tool last.
                words = ["quorum", "status", "--bootstrap-controller", cluster.addresses]
                code, output = run([str(self.previous.quorate), *words], WAIT_SECONDS)
                check(code == 0, output)

        for key in KEYS:
            clients.send("GET", key, clients.write(key))()
        return porcupine.check_linearizable(clients.history, "upgrades-releases")

    @step(
        "a service of the previous release is upgraded, rolled back and upgraded, and keeps its locks",
        needs=["previous_release"],
    )
    def service_rollout(self) -> str:
        service = LockService(self.context, self.previous.example("lock_service"))
        for binaries in (self.current, self.previous, self.current):
            # Each version then starts from a snapshot and a log that the other one has written.
            service.write_snapshots()
            service.acquire()
            service.deploy(binaries.example("lock_service"))
        return f"{len(service.tokens)} locks"

    def check_stops(self, server):
        code = server.wait_for_exit(WAIT_SECONDS)
        check(code == 1 and TOO_OLD in server.text(), f"{server.name} has exited with {code}: {server.text()[-500:]}")

    def files(self):
        """The contents of all snapshots and of the files of all shards."""
        data = self.context.directory("data")
        return {path: path.read_bytes() for path in [*data.rglob("*.checkpoint"), *data.glob("shared/*")]}

    def program_records(self):
        """The number of table entries in the log of each controller."""
        counts = {}
        for node_id in CONTROLLERS:
            segments = (self.context.directory("data") / str(node_id)).rglob("*.log")
            _, output = run([str(self.context.quorate), "dump", *map(str, segments)], WAIT_SECONDS)
            counts[node_id] = output.count("TABLE_ENTRY_RECORD")
        check(all(counts.values()), counts)
        return counts
