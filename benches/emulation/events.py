"""The events of `benches/links`. Each one builds its own network and cluster, and yields figures with their goals."""

import itertools
import math
import random
import socket
import statistics
import time
from dataclasses import dataclass
from functools import partial

from harness.clusters import ExampleBroker
from harness.procs import wait_until
from harness.steps import check

from .cluster import ACTIVE_NODES, APPLIED_OFFSET, Cluster, FailoverWriter, padded_names
from .etcd import Etcd
from .network import Network
from .workers import OutageMonitor, ShardProbe, Workers, are_shards_open, create_topic

# The delay of a narrow link for which the event names none.
LOCAL_RTT_MS = 2


@dataclass
class Figure:
    """A result, and the maximum that meets its goal. An infinite value stands for a wait that has timed out."""

    label: str
    value: float
    goal: float | None = None

    @property
    def is_met(self):
        return self.goal is None or self.value <= self.goal

    def __str__(self):
        value = "timed out" if math.isinf(self.value) else f"{round(self.value, 2):g}"
        verdict = "" if self.goal is None else f"   goal ≤ {self.goal:<5g} {'met' if self.is_met else 'MISSED'}"
        return f"{self.label:<66}{value:>10}{verdict}"


def seconds_until(condition, start, timeout):
    while not condition():
        if time.monotonic() - start > timeout:
            return math.inf
        time.sleep(0.5)
    return time.monotonic() - start


def serve_shards(cluster, worker_count):
    """Starts workers with five shards for each. Returns the workers and a monitor of those shards."""
    workers = Workers(cluster, cluster.network.workers).add(worker_count)
    return workers, OutageMonitor(workers, create_topic(cluster, "old", 5 * worker_count))


def large_topic(context):
    """40 serving workers share 20 Mbit/s, and a topic of 9,000 shards is created."""
    network = Network()
    cluster = Cluster(context, network, has_shards=True).start()
    workers, monitor = serve_shards(cluster, 40)
    network.set_link(network.voters, [network.workers], LOCAL_RTT_MS, mbit=20)
    time.sleep(5)

    start = time.monotonic()
    received = network.workers.received_bytes()
    sample = ShardProbe(workers, create_topic(cluster, "new", 9000)[::89])
    seconds = seconds_until(lambda: are_shards_open(cluster, 9200) and not sample.find_unserved(), start, 90)

    # The workers may still lag, and lose their leases only now.
    time.sleep(20)
    monitor.stop()
    yield Figure("longest outage of an old shard, s", monitor.longest_outage_s, 5)
    yield Figure("until the new shards are open, s", seconds, 60)
    yield Figure("received by the workers, MB", (network.workers.received_bytes() - received) / 1e6)
    yield Figure("fencings", cluster.count_fencings())


def mass_start(context):
    """50 workers start together, with a snapshot of 3 MB. They share the leader's 50 Mbit/s with the other voters."""
    network = Network()
    cluster = Cluster(context, network, has_shards=True).start()
    cluster.fill_snapshot(3)
    leader = cluster.hosts[cluster.leader()]
    network.set_link([leader], network.hosts, LOCAL_RTT_MS, mbit=50)

    start = time.monotonic()
    epoch = cluster.epoch()
    sent_before = leader.sent_bytes()
    Workers(cluster, network.workers).start(50)
    seconds = seconds_until(lambda: cluster.metric(ACTIVE_NODES) >= 50, start, 75)
    sent = leader.sent_bytes() - sent_before

    yield Figure("until all workers are active, s", seconds, 50)
    yield Figure("active workers", cluster.metric(ACTIVE_NODES))
    yield Figure("sent by the leader, with headers and retransmissions, MB", sent / 1e6)
    yield Figure("the same, as a multiple of the necessary bytes", sent / (50 * cluster.bytes_to_fetch()), 1.3)
    yield Figure("elections", cluster.epoch() - epoch, 0)


def new_controller(context, **link):
    """A new member of etcd fetches a snapshot of 30 MB over a link, and then a new controller does so over an equal link."""
    network = Network()
    for host in (network.workers, network.spare):
        network.set_link(network.voters, [host], **link)

    etcd = Etcd(context, network)
    key_count = etcd.fill_snapshot(30)
    etcd.add_learner(network.workers)
    etcd_seconds = seconds_until(lambda: etcd.key_count(network.workers) >= key_count, time.monotonic(), 300)
    check(math.isfinite(etcd_seconds), "the new member of etcd has not caught up")
    yield Figure("until etcd has caught up, s", etcd_seconds)
    yield Figure("received by etcd, MB", network.workers.received_bytes() / 1e6)
    etcd.stop()

    cluster = Cluster(context, network).start()
    cluster.fill_snapshot(30)
    offset = cluster.metric(APPLIED_OFFSET)
    check(offset > 0, "the leader reports no offset")
    node_id = cluster.add_observer(network.spare)
    seconds = seconds_until(
        lambda: cluster.metric(APPLIED_OFFSET, node_id) >= offset, time.monotonic(), 2 * etcd_seconds
    )

    yield Figure("until the controller has caught up, s", seconds)
    yield Figure("the same, as a multiple of etcd's time", seconds / etcd_seconds, 1.5)
    yield Figure("necessary, MB", cluster.bytes_to_fetch() / 1e6)
    yield Figure("received, MB", network.spare.received_bytes() / 1e6)


def large_change(context, mbit=None):
    """A change of 900 KB, with controllers 200 ms apart. It is tried five times, each after an idle period."""
    network = Network()
    for one, other in itertools.combinations(network.voters, 2):
        network.set_link([one], [other], 200, mbit)
    cluster = Cluster(context, network).start()
    time.sleep(5)

    epoch = cluster.epoch()
    failures = 0
    durations = []
    for _ in range(5):
        start = time.monotonic()
        if not cluster.try_write(cluster.leader(), padded_names(range(900))):
            failures += 1
        durations.append(time.monotonic() - start)

        # The outcome depends on how long the followers' fetches have been pending when the change arrives.
        time.sleep(random.uniform(7, 8))

    yield Figure("failed changes, of 5", failures, 0)
    yield Figure("elections", cluster.epoch() - epoch, 0)
    yield Figure("longest wait for a response, s", max(durations))


def busy_writer(context):
    """One writer beside the leader writes back to back."""
    network = Network()
    cluster = Cluster(context, network).start()
    for rtt_ms in (30, 100):
        network.set_delay(rtt_ms)
        time.sleep(2)
        latencies = cluster.measure_writes(1, 10)
        yield Figure(f"median commit at {rtt_ms} ms, round trips", statistics.median(latencies) / rtt_ms, 1.25)
        yield Figure(f"mean commit at {rtt_ms} ms, round trips", statistics.mean(latencies) / rtt_ms)


def measure_failovers(context, count, disturb):
    """Calls `disturb(cluster, leader)` so many times at 100 ms. Returns the pauses in round trips, and the elections."""
    network = Network()
    cluster = Cluster(context, network)
    writer = FailoverWriter(cluster)
    pauses = []
    elections = []
    for _ in range(count):
        network.set_delay(100)
        cluster.start()
        offset = cluster.metric(APPLIED_OFFSET)
        wait_until(
            lambda: all(cluster.metric(APPLIED_OFFSET, n) > offset for n in cluster.nodes), 60, "full quorum", 0.5
        )
        time.sleep(3)

        epoch = cluster.epoch()
        pauses.append(writer.measure_pause(partial(disturb, cluster)) / 0.1)
        elections.append(cluster.epoch() - epoch)
    return pauses, elections


def killed_leader(context):
    pauses, _ = measure_failovers(context, 9, lambda cluster, leader: cluster.nodes[leader].server.kill())
    yield Figure("median pause of writes in 9 kills, round trips", statistics.median(pauses), 9)
    yield Figure("shortest pause, round trips", min(pauses))
    yield Figure("longest pause, round trips", max(pauses))


def lost_leader(context):
    def cut_off(cluster, leader):
        cluster.network.cut([cluster.hosts[leader]], cluster.network.hosts)

    pauses, elections = measure_failovers(context, 20, cut_off)
    yield Figure("runs with several elections, of 20", sum(count > 1 for count in elections), 2)
    yield Figure("median pause of writes, round trips", statistics.median(pauses))
    yield Figure("longest pause, round trips", max(pauses))


def leader_transfer(context):
    pauses, _ = measure_failovers(context, 7, lambda cluster, _: cluster.command("quorum", "transfer-leader"))
    yield Figure("median pause of writes in 7 transfers, round trips", statistics.median(pauses))
    yield Figure("longest pause, round trips", max(pauses))


def slow_leader_disk(context):
    """The leader's sync takes 1 s. No client writes, so the leader has only its own records to notice that."""
    cluster = Cluster(context, Network(), has_shards=True)
    flags = cluster.preload_slow_sync()
    _, monitor = serve_shards(cluster.start(), 4)
    slow = cluster.leader()

    def has_successor():
        leader = cluster.leader()
        return leader != slow and cluster.try_write(leader)

    flags[slow].touch()
    yield Figure(
        "until another controller leads and commits, s", seconds_until(has_successor, time.monotonic(), 45), 15
    )

    time.sleep(10)
    yield Figure("median commit afterwards, ms", statistics.median(cluster.measure_writes(1, 5, pause_s=0.1)))
    monitor.stop()
    yield Figure("longest outage of a shard, s", monitor.longest_outage_s)


def slow_disks(context):
    """The syncs of all controllers take 1 s for ten minutes. A client writes during the second half."""
    cluster = Cluster(context, Network(), has_shards=True)
    flags = cluster.preload_slow_sync()
    _, monitor = serve_shards(cluster.start(), 4)
    leaderships = {cluster.leadership()}
    for flag in flags.values():
        flag.touch()

    start = time.monotonic()
    writes = []
    while (elapsed := time.monotonic() - start) < 600:
        if elapsed > 300:
            writes.append(cluster.try_write(cluster.leader()))
        time.sleep(0.5)
        leaderships.add(cluster.leadership())

    monitor.stop()
    check(any(writes), "no write has committed")
    yield Figure("changes of the leader in ten minutes", len(leaderships - {None}) - 1, 3)
    yield Figure(f"failed writes, of {len(writes)}", writes.count(False))
    yield Figure("longest outage of a shard, s", monitor.longest_outage_s)


def failover_on_slow_disks(context, slow_count):
    """The leader is killed while the syncs of so many controllers take 1 s. The followers are slow first."""
    cluster = Cluster(context, Network())
    flags = cluster.preload_slow_sync()
    first = cluster.start().leader()
    time.sleep(5)
    for node_id in sorted(flags, key=lambda node_id: node_id == first)[:slow_count]:
        flags[node_id].touch()
    time.sleep(20)

    cluster.nodes[cluster.leader()].server.kill()
    seconds = seconds_until(lambda: cluster.try_write(cluster.leader()), time.monotonic(), 90)
    yield Figure("until another controller leads and commits, s", seconds, 45)


def unreachable_leader(context):
    """For a minute, the workers reach the standbys, but not the controller that leads at first."""
    network = Network()
    cluster = Cluster(context, network, has_shards=True).start()
    _, monitor = serve_shards(cluster, 5)
    time.sleep(5)

    start = time.monotonic()
    epoch = cluster.epoch()
    network.cut([cluster.hosts[cluster.leader()]], [network.workers])
    time.sleep(60)

    monitor.stop()
    yield Figure("from the cut until all shards are served for good, s", max(0, monitor.served_since - start), 20)
    yield Figure("longest outage of a shard, s", monitor.longest_outage_s)
    yield Figure("elections", cluster.epoch() - epoch)
    yield Figure("fencings", cluster.count_fencings())


def slow_lookups(context, stop):
    """The first of two name servers falls silent, so that a look-up takes 5 s. Then the leader restarts."""
    network = Network()
    name_server = network.start_name_servers(context.workspace)
    cluster = Cluster(context, network, has_shards=True, has_names=True).start()
    _, monitor = serve_shards(cluster, 5)

    has_broker = context.example.with_name("broker").exists()
    with network.workers.enter():
        if has_broker:
            broker = ExampleBroker(context, cluster, 100)
            broker.format()
            broker.start()
            wait_until(lambda: cluster.metric(ACTIVE_NODES) == 6, 60, "active broker")

        name_server.is_silent = True
        start = time.monotonic()
        socket.getaddrinfo(network.spare.name, None)
    yield Figure("a look-up, s", time.monotonic() - start)

    leader = cluster.leader()
    stop(cluster.nodes[leader].server)
    start = time.monotonic()
    cluster.hosts[leader].start(cluster.nodes[leader].server)

    # Only a controller that has rejoined applies records beyond the end of its old log.
    def has_rejoined():
        offset = cluster.metric(APPLIED_OFFSET)
        time.sleep(0.75)
        return 0 < offset < cluster.metric(APPLIED_OFFSET, leader)

    yield Figure("until the restarted controller has rejoined, s", seconds_until(has_rejoined, start, 60), 30)

    time.sleep(25)
    monitor.stop()
    nodes = "5 workers and a broker" if has_broker else "5 workers (no broker: examples/broker is not built)"
    yield Figure(f"fencings of {nodes}", cluster.count_fencings(), 0)
    yield Figure("longest outage of a shard, s", monitor.longest_outage_s)


EVENTS = {
    "1-large-topic": large_topic,
    "2-mass-start": mass_start,
    "3-narrow-link": partial(new_controller, rtt_ms=LOCAL_RTT_MS, mbit=4),
    "3-lossy-link": partial(new_controller, rtt_ms=30, loss=0.01),
    "4-large-change": large_change,
    "4-narrow-links": partial(large_change, mbit=10),
    "5-busy-writer": busy_writer,
    "6-kill": killed_leader,
    "6-silent-loss": lost_leader,
    "6-transfer": leader_transfer,
    "7-leader-disk": slow_leader_disk,
    "7-all-disks": slow_disks,
    "7-failover-all-disks": partial(failover_on_slow_disks, slow_count=3),
    "7-failover-one-disk": partial(failover_on_slow_disks, slow_count=1),
    "8-unreachable-leader": unreachable_leader,
    "9-dns-restart": partial(slow_lookups, stop=lambda server: server.terminate(60)),
    "9-dns-kill": partial(slow_lookups, stop=lambda server: server.kill()),
}
