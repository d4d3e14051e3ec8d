"""The processes of the example `sharded_store`: three controllers behind proxies, and workers."""

import contextlib
import json
import re
import shutil
import subprocess
from collections import namedtuple

from harness.procs import Server, free_ports, run, wait_for_value, wait_until
from harness.steps import check, one_line
from harness.wire import Connection

from .network import Network

CONTROLLERS = (1, 2, 3)
# Only a failure takes this long, also on a busy machine.
WAIT_SECONDS = 90

# What a router knows of a store.
Store = namedtuple("Store", "name shard_count topic_id")


class StoreCluster:
    """`controllers` has the servers by id, and `workers` by address."""

    CONTROLLER_OPTIONS = ("--bootstrap", "--session-seconds", 3)

    def __init__(self, context):
        self.context = context
        self.program = context.example.resolve().with_name("sharded_store")
        for program in (self.program, context.quorate):
            check(program.exists(), f"no {program}: cargo build --release --bin quorate --example sharded_store")

        self.network = Network()
        proxies = {n: self.network.add_proxy(lambda n=n: self.controllers[n]) for n in CONTROLLERS}
        self.addresses = ",".join(proxy.address for proxy in proxies.values())
        self.controllers = {
            n: self._server(
                f"controller-{n}",
                "controller",
                n,
                self._directory(n),
                "--listen",
                proxy.target,
                *self.CONTROLLER_OPTIONS,
            )
            for n, proxy in proxies.items()
        }
        self.workers = {}

    def start_controllers(self):
        for controller in self.controllers.values():
            controller.start()
        self.wait_for_quorum()

    def add_worker(self, *options):
        """Starts a worker at a new address, and returns that."""
        port = free_ports(1)
        address = f"127.0.0.1:{port}"
        worker = self._server(f"worker-{port}", "worker", address, self._directory("shared"), *options).start()
        # Clients read this in other threads, so it is replaced and not changed.
        self.workers = {**self.workers, address: worker}
        return address

    def wait_for_worker(self, address):
        """Waits until a worker has registered, which is when it begins to respond."""

        def responds():
            with contextlib.suppress(OSError), Connection(address, WAIT_SECONDS) as connection:
                return connection.send(b"\n") and connection.outcome(WAIT_SECONDS) == "responded"

        wait_until(responds, WAIT_SECONDS, f"response of the worker at {address}")

    def remove_worker(self, address, seconds=WAIT_SECONDS):
        """Lets a worker leave, and fails if that takes longer."""
        self.wait_for_worker(address)
        worker = self.workers[address]
        code = worker.terminate(seconds)
        check(code == 0, f"{worker.name} left with the exit code {code}")
        self.workers = {other: server for other, server in self.workers.items() if other != address}

    def remove_all_workers(self):
        for address in self.workers:
            self.remove_worker(address)

    def replace_controller(self, node_id):
        """Stops a controller, and waits until a new one with an empty disk has taken its place among the voters."""

        def directory_of(status):
            return {voter["id"]: voter["directoryId"] for voter in status["voters"]}[node_id]

        old = directory_of(self.wait_for_quorum())

        self.controllers[node_id].terminate(WAIT_SECONDS)
        shutil.rmtree(self._directory(node_id))
        self.controllers[node_id].start()
        self.wait_for_quorum(lambda status: directory_of(status) != old)

    def wait_for_quorum(self, fits=lambda status: True):
        """Waits for a leader that hears from three voters; returns the output of `quorate quorum status`."""

        def is_complete(status):
            return [voter["silent"] for voter in status["voters"]] == [False] * len(CONTROLLERS)

        return self._wait_for_status(lambda status: is_complete(status) and fits(status), "complete quorum")

    def wait_for_other_leader(self, node_id):
        self._wait_for_status(lambda status: status["leaderId"] != node_id, f"other leader than {node_id}")

    def command(self, *words):
        """Runs a command of the example until it succeeds; returns its standard output."""
        argv = ["sh", "-c", 'exec "$@" 2>>"$0"', self.context.log("commands"), *self._argv(words)]

        def attempt():
            return run([str(word) for word in argv], WAIT_SECONDS)

        return wait_for_value(attempt, lambda result: result[0] == 0, WAIT_SECONDS, f"success of {words}")[1].strip()

    def count_routes(self, name):
        """The shards of a store that the controllers take for open."""
        return sum(line.startswith(f"{name} ") for line in self.command("routes").splitlines())

    @contextlib.contextmanager
    def router(self, name):
        """Runs one client of the example. The block gets a function that reads a key with it; None if the client has ended."""
        argv = [str(word) for word in self._argv(["get-lines", name])]
        with open(self.context.log("router"), "a") as log:
            process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)

        def get(key):
            print(key, file=process.stdin, flush=True)
            return process.stdout.readline().strip() or None

        with process:
            try:
                yield get
            finally:
                process.kill()

    @contextlib.contextmanager
    def paused_balancer(self):
        self._run_brokers_command("pause")
        try:
            yield
        finally:
            self._run_brokers_command("resume")

    def create_store(self, name, shard_count):
        """Creates a store, and returns what the routes say about it."""
        self.command("create", name, shard_count)

        def find():
            return re.search(rf"^{name} \d+/(\d+)/(\S+) ", self.command("routes"), re.MULTILINE)

        route = wait_until(find, WAIT_SECONDS, f"route of {name}")
        check(int(route[1]) == shard_count, route[0])
        return Store(name, shard_count, route[2])

    def end_quarantines(self, store):
        """Faults in quick succession can hit three owners of one shard, which then looks like the cause."""
        words = ["shards", "retry", store.name, "--timeout", "5", "--bootstrap-controller", self.addresses]
        _, output = run([str(self.context.quorate), *words])
        print(f"   a shard is not served; quorate shards retry: {one_line(output)}", flush=True)

    def check_all_run(self):
        for server in [*self.workers.values(), *self.controllers.values()]:
            check(server.alive(), f"{server.name} has exited with the code {server.process.returncode}")

    def _run_brokers_command(self, verb):
        def attempt():
            return run([str(self.context.quorate), "brokers", verb, "--bootstrap-controller", self.addresses])

        wait_for_value(attempt, lambda result: result[0] == 0, WAIT_SECONDS, f"success of brokers {verb}")

    def _wait_for_status(self, fits, what):
        def read():
            words = ["quorum", "status", "--json", "--timeout", "2", "--bootstrap-controller", self.addresses]
            _, output = run([str(self.context.quorate), *words])
            start = output.find("{")
            return json.JSONDecoder().raw_decode(output, start)[0] if start >= 0 else output

        return wait_for_value(read, lambda status: isinstance(status, dict) and fits(status), WAIT_SECONDS, what)

    def _directory(self, name):
        return self.context.directory("data") / str(name)

    def _argv(self, words):
        return [self.program, *words, "--controllers", self.addresses]

    def _server(self, name, *words):
        return self.context.server(Server(name, self._argv(words), self.context.log(name)))
