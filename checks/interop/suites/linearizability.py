"""The example `sharded_store` under faults, judged by Porcupine, a checker that is not ours."""

import collections
import itertools
import random
import time

from harness.procs import wait_until
from harness.steps import check, step
from linearizability import porcupine
from linearizability.clients import Attempt, Clients
from linearizability.cluster import WAIT_SECONDS, StoreCluster
from linearizability.faults import Faults

WORKERS = 3
SHARDS = 6
KEYS = [f"k{n}" for n in range(SHARDS)]

# Each key needs so many successful reads, and as many writes. A run on two cores has about 500.
OPERATIONS_PER_KEY_MIN = 40

# Kubernetes kills a process this long after SIGTERM.
GRACE_SECONDS = 30
# The outage of the controllers in a run of at least two minutes, and in a shorter one. The session is 3 s.
LONG_OUTAGE_SECONDS = 120
SHORT_OUTAGE_SECONDS = 10


class LinearizabilitySuite:
    """No read of the sharded store is stale, and no acknowledged write is lost."""

    NAME = "linearizability"
    CONTROLLER_KINDS = ("quorate",)
    RUNS_BY_DEFAULT = False
    NEEDS_KAFKA = False
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.cluster = None

    def stop(self):
        if self.cluster:
            self.cluster.network.close()

    @step("Porcupine is built, and three controllers run", setup=True)
    def start(self):
        porcupine.build()
        self.cluster = StoreCluster(self.context)
        self.cluster.start_controllers()

    @step("a write without a response may take effect late or never, and a refused one must not", needs=["start"])
    def model(self):
        def verdict(outcome, reads):
            """The second of two writes has this outcome, and then a client reads these values."""
            steps = [("PUT", "1", "ok"), ("PUT", "2", outcome), *[("GET", value, "ok") for value in reads]]
            history = [
                Attempt(verb, "k", value, end, "a", 2 * n, 2 * n + 1) for n, (verb, value, end) in enumerate(steps)
            ]
            return porcupine.judge(history, self.context.directory("histories"), "model")[0].split()[0]

        accepted = [("ok", "22"), ("unknown", "11"), ("unknown", "12"), ("refused", "11")]
        rejected = [("ok", "12"), ("unknown", "21"), ("refused", "12")]
        verdicts = {case: verdict(*case) for case in accepted + rejected}
        check(list(verdicts.values()) == ["Ok"] * len(accepted) + ["Illegal"] * len(rejected), verdicts)

    @step(
        "Porcupine rejects the history of a cut-off worker that does not confirm, and writes its view", needs=["start"]
    )
    def without_confirmation(self):
        # One worker and one client, so that nothing depends on timing.
        worker = self.cluster.add_worker("--without-confirmation")
        clients = Clients(self.cluster, self.cluster.create_store("control", 1), KEYS[:1])
        clients.write(KEYS[0])

        with self.cluster.network.partition(self.cluster.workers[worker]):
            self.cluster.add_worker()
            Faults(self.cluster, clients, rng=None).outlast(worker)
        self.cluster.remove_worker(worker)
        self.cluster.command("delete", "control")

        output, view = porcupine.judge(clients.history, self.context.directory("histories"), "without-confirmation")
        check(output.startswith("Illegal ") and view.exists(), f"{output}: {clients.history[-3:]}")
        return output

    @step(
        "a cut-off worker serves until its successor has fenced the storage, or has deleted the store", needs=["start"]
    )
    def cut_off_worker(self):
        self.cluster.remove_all_workers()
        worker = self.cluster.add_worker()
        clients = Clients(self.cluster, self.cluster.create_store("carts", SHARDS), KEYS)
        deleted = Clients(self.cluster, self.cluster.create_store("drafts", 1), KEYS[:1])
        self.write_all(clients, deleted)

        with self.cluster.network.partition(self.cluster.workers[worker]):
            wait_until(lambda: self.cluster.count_routes("carts") == 0, WAIT_SECONDS, "end of the worker's session")
            # This router starts after the session has ended, and still finds the worker.
            with self.cluster.router("carts") as router:
                count = clients.demand_service(1, router) + deleted.demand_service(0.2)

            with clients.running():
                self.cluster.add_worker()
                Faults(self.cluster, clients, rng=None).outlast(worker)

            # The worker and this client still agree on the old topic id.
            self.cluster.command("delete", "drafts")
            self.cluster.create_store("drafts", 1)
            late = [deleted.send(verb, KEYS[0], worker, WAIT_SECONDS)() for verb in ("PUT", "GET")]

        output = porcupine.check_linearizable(clients.history, "cut-off-worker")
        check(all(attempt.outcome == "refused" for attempt in late), late)
        self.delete_stores("carts", "drafts")
        return f"{output}, {count} of them without a session"

    @step("a worker flushes its buffers before it is killed, although its successors never prepare", needs=["start"])
    def leave_timeout(self):
        self.cluster.remove_all_workers()
        worker = self.cluster.add_worker("--buffer-writes")
        clients = Clients(self.cluster, self.cluster.create_store("events", SHARDS), KEYS)
        # Nobody overwrites these keys, so a lost flush of any shard shows.
        unchanged = Clients(self.cluster, clients.store, [f"u{n}" for n in range(SHARDS)])
        self.write_all(clients, unchanged)

        with self.cluster.paused_balancer(), clients.running():
            for _ in range(2):
                self.cluster.wait_for_worker(self.cluster.add_worker("--prepare-seconds", 3600))
            began = time.monotonic()
            self.cluster.remove_worker(worker, GRACE_SECONDS)
            seconds = time.monotonic() - began
            self.write_all(clients)

        with self.cluster.router("events") as router:
            for key in unchanged.keys:
                unchanged.read_with_router(key, router)
        porcupine.check_linearizable(unchanged.history, "leave-timeout-unchanged")
        output = porcupine.check_linearizable(clients.history, "leave-timeout")

        self.delete_stores("events")
        self.cluster.remove_all_workers()
        return f"{output}; it has left in {seconds:.1f} s"

    @step("no request of a running client fails while all controllers are down", needs=["start"])
    def outage(self):
        seconds = LONG_OUTAGE_SECONDS if self.context.minutes * 60 >= LONG_OUTAGE_SECONDS else SHORT_OUTAGE_SECONDS
        self.add_workers()

        with self.cluster.paused_balancer(), self.cluster.router("visits") as router:
            clients = Clients(self.cluster, self.cluster.create_store("visits", SHARDS), KEYS)
            self.write_all(clients)
            for key in KEYS:
                clients.read_with_router(key, router)

            for controller in self.cluster.controllers.values():
                controller.kill()
            try:
                count = clients.demand_service(seconds, router)
            finally:
                with clients.running():
                    self.cluster.start_controllers()
            self.write_all(clients)

        output = porcupine.check_linearizable(clients.history, "outage")
        self.cluster.check_all_run()
        self.delete_stores("visits")
        return f"{output}, {count} of them in {seconds} s without controllers"

    @step("no write is lost through a router that has missed the deletion and creation of its store", needs=["start"])
    def outdated_router(self):
        self.add_workers()
        store = self.cluster.create_store("orders", 2)

        # Another number of shards, and then only another topic id.
        for shard_count in (3, 3):
            self.cluster.command("delete", "orders")
            outdated, store = store, self.cluster.create_store("orders", shard_count)

            clients, attempts = Clients(self.cluster, store, KEYS), []
            for key in KEYS:
                clients.write(key)
                for verb, worker in itertools.product(["GET", "PUT"], self.cluster.workers):
                    attempts.append(clients.send(verb, key, worker, WAIT_SECONDS, store=outdated)())
                clients.read_with_router(key)

            porcupine.check_linearizable(clients.history, "outdated-router")
            check(all(attempt.outcome == "refused" for attempt in attempts), attempts)
        self.cluster.command("delete", "orders")

    @step("the history under kills, pauses, partitions and rolling replacements is linearizable", needs=["start"])
    def faults(self):
        self.add_workers()
        self.clients = Clients(self.cluster, self.cluster.create_store("users", SHARDS), KEYS)
        seed = self.context.seed or str(random.randrange(10**9))
        print(f"   faults with the seed {seed}", flush=True)

        # A violation is the more important result, so the history is judged also if a fault has failed.
        try:
            with self.clients.running():
                count = self.inject_faults(random.Random(seed))
            for key in KEYS:
                self.clients.read_with_router(key)
        finally:
            output = porcupine.check_linearizable(self.clients.history, "faults")
        return f"{output}, after {count} faults"

    @step(
        "each key was written and read often, and at several owners; some writes have an unknown outcome",
        needs=["faults"],
    )
    def coverage(self):
        history = self.clients.history
        for key in KEYS:
            served = [attempt for attempt in history if attempt.key == key and attempt.outcome == "ok"]
            verbs = collections.Counter(attempt.verb for attempt in served)
            owners = {attempt.worker for attempt in served if attempt.verb == "PUT"}
            check(
                min(verbs["GET"], verbs["PUT"]) >= OPERATIONS_PER_KEY_MIN and len(owners) > 1,
                f"{key}: {verbs} at {owners}",
            )

        outcomes = collections.Counter(f"{attempt.verb} {attempt.outcome}" for attempt in history)
        check(all(outcomes[kind] for kind in ("PUT unknown", "PUT refused", "GET refused")), outcomes)
        return ", ".join(f"{count} {kind}" for kind, count in sorted(outcomes.items()))

    def write_all(self, *groups):
        for clients in groups:
            for key in clients.keys:
                clients.write(key)

    def delete_stores(self, *names):
        for name in names:
            self.cluster.command("delete", name)

    def add_workers(self):
        while len(self.cluster.workers) < WORKERS:
            self.cluster.wait_for_worker(self.cluster.add_worker())

    def inject_faults(self, rng):
        """Injects each fault once, in random order, and more until the time is over; returns their number."""
        faults = Faults(self.cluster, self.clients, rng)
        end = time.monotonic() + self.context.minutes * 60

        count, remaining = 0, []
        while count < len(Faults.ALL) or time.monotonic() < end:
            remaining = remaining or rng.sample(Faults.ALL, len(Faults.ALL))
            fault, began = remaining.pop(), time.monotonic()
            fault(faults)
            count += 1

            # The next fault begins with a store that works.
            self.cluster.wait_for_quorum()
            self.write_all(self.clients)
            self.clients.read_with_router(rng.choice(KEYS))
            self.cluster.check_all_run()
            print(f"   {fault.__name__.replace('_', ' ')} ({time.monotonic() - began:.1f} s)", flush=True)
        return count
