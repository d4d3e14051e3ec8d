"""Random faults of processes, disks, links and clocks under load: no acknowledged change is lost."""

import random
import signal
import threading
import time

from harness.controllers import CONTROLLERS, Controllers, in_parallel
from harness.logs import last_offset
from harness.procs import wait_until
from harness.schema import Schemas
from harness.stall_monitor import StallMonitor
from harness.steps import Failed, check, step
from torture.client import Client
from torture.faults import Faults
from torture.leader_monitor import LeaderMonitor
from torture.load import Load
from torture.machines import PORT, Machine, Switch, address_of
from torture.replay import Replay
from verdicts.controller import SESSION_MS, SOFTWARE, is_not_controller, registration, supported_features

BROKER = 101
LOADS = 2
RECOVERY_S = 10
PROGRESS_S = 10
FAULTS_MAX = 3  # at the same time
LOG_BYTES = (20_000, 1_000_000)  # with the smaller log, controllers often need a snapshot


class TortureSuite:
    """Random faults under a load of admin requests. All acknowledged changes must be there at the end."""

    NAME = "torture"
    CONTROLLER_KINDS = ("quorate", "jvm", "mixed")
    NEEDS_CLIENTS = False
    RUNS_BY_DEFAULT = False

    def __init__(self, context):
        self.context = context
        self.schemas = Schemas(context.kafka)
        self.leader_monitor = LeaderMonitor()
        self.stall_monitor = StallMonitor(context.workspace)
        self.seed = str(context.seed or random.SystemRandom().randrange(1 << 32))
        self.began = self.next_progress = 0.0
        self.problems = []
        self.stop_event = threading.Event()
        self.loads = []
        self.quorum = None
        self.machines = {}

    def stop(self):
        self.stop_event.set()
        self.stall_monitor.stop_event.set()
        for load in self.loads:
            load.stop_event.set()

    @step("three controllers on separate machines elect a leader, and a broker registers", setup=True)
    def start(self):
        switch = Switch(self.context)
        self.machines = {n: Machine(self.context, switch, n) for n in range(1, CONTROLLERS + 1)}
        addresses = [f"{address_of(n)}:{PORT}" for n in self.machines]
        log_bytes = random.Random(self.seed).choice(LOG_BYTES)
        entries = {
            "broker.session.timeout.ms": SESSION_MS,
            "metadata.log.max.record.bytes.between.snapshots": log_bytes // 2,
            "internal.metadata.log.segment.bytes": log_bytes,
            "metadata.max.retention.bytes": log_bytes,
        }
        self.quorum = Controllers(self.context, entries=entries, addresses=addresses)
        self.quorum.format()
        for node_id, node in self.quorum.nodes.items():
            self.machines[node_id].install(node)
        self.quorum.start()
        for node_id, node in self.quorum.nodes.items():
            words = switch, self.schemas, node_id, node.address, self.stop_event
            threading.Thread(target=self.leader_monitor.poll, args=words, daemon=True).start()
        wait_until(self.leader_monitor.leader, 30, "leader")
        in_parallel(lambda: self.register_broker(switch))
        stock = {n for n, node in self.quorum.nodes.items() if node.kind == "jvm"}
        leader = self.leader_monitor.leader
        self.loads = [Load(f"load{n}", self.seed, self.clients(), leader, switch, stock) for n in range(LOADS)]
        return f"controller {self.leader_monitor.leader()} leads; logs of {log_bytes} bytes"

    def clients(self):
        return {n: Client(node.address, self.schemas, seconds=5) for n, node in self.quorum.nodes.items()}

    def register_broker(self, switch):
        """Registers a simulated broker that sends one heartbeat, so that topics can be placed on it."""
        switch.enter()
        clients = self.clients()

        def call(api, version, body):
            """The response of the active controller. A new leader becomes active only after a moment."""

            def respond():
                response = clients[self.leader_monitor.leader()].call(api, version, body)
                return None if is_not_controller(response) else response

            response = wait_until(respond, 10, f"{api} by an active controller")
            check(response["errorCode"] == 0, response)
            return response

        features = supported_features(call("ApiVersions", 4, SOFTWARE))
        epoch = call("BrokerRegistration", 4, registration(self.quorum.cluster_id, BROKER, None, features))[
            "brokerEpoch"
        ]
        heartbeat = {
            "brokerId": BROKER,
            "brokerEpoch": epoch,
            "currentMetadataOffset": epoch + 1000,
            "wantFence": False,
        }
        response = call("BrokerHeartbeat", 1, heartbeat)
        check(not response["isFenced"], response)

    # -- faults -------------------------------------------------------------------------------
    @step("at the end, every controller has all acknowledged changes", needs=["start"])
    def faults(self):
        self.began = self.next_progress = time.monotonic()
        self.print(
            f"to repeat the faults: checks/interop/run --only torture --minutes {self.context.minutes:g} --seed {self.seed}"
        )
        self.stall_monitor.start()
        for load in self.loads:
            load.start()
        faults = Faults(self.seed, self.machines, self.quorum.nodes)
        if not faults.clocks:
            self.print("no clock faults, which need libfaketime and quorate controllers")
        end = self.began + self.context.minutes * 60
        while time.monotonic() < end and not self.all_problems():
            for _ in range(faults.random.randint(1, FAULTS_MAX)):
                self.print(faults.inject())
                self.pause(faults.pause_s(3))
            self.pause(faults.pause_s(5))
            self.heal()
            if faults.random.random() < 0.3:
                self.recover()
            else:
                self.pause(faults.pause_s(3))
        self.heal()
        took = self.recover()
        for load in self.loads:
            load.stop_event.set()
            load.join(30)
        lost = self.compare()
        self.print_table(faults, lost)
        problems = list(dict.fromkeys([*lost, *self.all_problems()]))
        check(not problems, f"{len(problems)} problems with seed {self.seed}:\n" + "\n".join(problems[:20]))
        return f"{sum(faults.counts.values())} faults, {self.total('acknowledged')} operations; a commit {took:.1f} s after the last fault"

    def all_problems(self):
        """All problems so far."""
        return [
            *self.problems,
            *self.leader_monitor.problems,
            *(line for load in self.loads for line in load.problems),
            *self.context.panics(),
        ]

    def print(self, line):
        print(f"     {time.monotonic() - self.began:6.1f} s  {line}", flush=True)

    def total(self, count):
        return sum(getattr(load, count) for load in self.loads)

    def pause(self, seconds):
        """Sleeps, and prints the progress every ten seconds."""
        end = time.monotonic() + seconds
        while True:
            now = time.monotonic()
            if now >= self.next_progress:
                self.next_progress = now + PROGRESS_S
                self.print(
                    f"-- {self.total('acknowledged')} acknowledged, {self.total('unknown')} unknown, leader {self.leader_monitor.leader()}"
                )
            if now >= end:
                return
            time.sleep(min(0.2, end - now))

    def heal(self):
        """Ends all faults and starts the controllers that have exited."""
        for node_id, node in self.quorum.nodes.items():
            self.machines[node_id].heal(node.server)
        self.restart()

    def restart(self):
        """Starts the controllers that have exited. Without a kill or a disk fault, an exit is a problem."""
        for node_id, node in self.quorum.nodes.items():
            if not node.server.alive():
                code, machine = node.server.process.returncode, self.machines[node_id]
                if code != -signal.SIGKILL and not machine.may_exit:
                    self.problems.append(f"controller {node_id} exited with code {code}: {node.server.text()[-300:]}")
                machine.may_exit = False
                node.server.start()

    def recover(self):
        """Waits until a request that was sent after the faults is acknowledged; returns how long that took."""
        began = time.monotonic()
        delay = 0
        while max(load.latest for load in self.loads) < began:
            self.restart()
            self.pause(0.1)
            delay = max(delay, self.stall_monitor.take_max_delay())
            if time.monotonic() - began > RECOVERY_S + delay:
                self.problems.append(f"no commit {RECOVERY_S} s after the faults ended")
                break
        return time.monotonic() - began

    # -- the end ------------------------------------------------------------------------------
    def compare(self):
        """Compares the log of every controller with the responses to clients and with the reported leaders; returns
        the lost changes."""
        directories = {n: self.machines[n].path(node.metadata_dir) for n, node in self.quorum.nodes.items()}

        def end_offsets():
            self.restart()
            return [last_offset(max(directory.glob("*.log"))) for directory in directories.values()]

        self.stop_event.set()
        committed = dict(self.leader_monitor.committed)
        newest = max(*end_offsets(), max(committed.values()) - 1)
        try:
            wait_until(lambda: min(end_offsets()) >= newest, 60, f"offset {newest} in every log", every=1)
        except Failed as failure:
            self.problems.append(str(failure))
        allowed = {name: states for load in self.loads for name, states in load.allowed.items()}
        created = [topic for load in self.loads for topic in load.created]
        lost = []
        for node_id, directory in directories.items():
            log = Replay(directory, self.schemas)
            topics = log.topics()
            for name in allowed.keys() | topics.keys():
                if topics.get(name) not in allowed.get(name, ()):
                    lost.append(f"controller {node_id} has {name} as {topics.get(name)}, not as {allowed.get(name)}")
            for topic in created:
                epoch = log.created.get(topic.topic_id)
                if epoch is None:
                    if not log.start:
                        lost.append(f"controller {node_id} has no record of {topic}")
                elif self.leader_monitor.leaders.setdefault(epoch, topic.controller) != topic.controller:
                    self.problems.append(f"{topic} of epoch {epoch}, in which {self.leader_monitor.leaders[epoch]} led")
            for epoch, offset in committed.items():
                found = log.epoch_before(offset)
                if found is None or (found > epoch and offset > log.start):
                    lost.append(
                        f"controller {node_id} has epoch {found} before offset {offset}, committed in epoch {epoch}"
                    )
        return lost

    def print_table(self, faults, lost):
        rows = {
            **faults.counts,
            "operations acknowledged": self.total("acknowledged"),
            "operations unknown": self.total("unknown"),
            "lost": len(lost),
            "epochs": max(self.leader_monitor.leaders),
            "longest time without a leader": f"{self.leader_monitor.longest_gap:.1f} s",
        }
        for name, value in rows.items():
            print(f"     {name:30} {value:>8}", flush=True)
