"""The events of `benches/links`. Each one builds its own network and cluster, and yields figures with their goals."""

import itertools
import math
import random
import socket
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from harness.clusters import ExampleBroker
from harness.procs import wait_until
from harness.steps import check

from .brokers import Broker, BrokerMonitor, add_brokers, add_simulated_readers
from .cluster import ACTIVE_NODES, Cluster, FailoverWriter, padded_names
from .etcd import Etcd
from .network import Network
from .workers import OutageMonitor, ShardProbe, Workers, are_shards_open, create_topic

# The delay of a narrow link for which the event names none.
LOCAL_RTT_MS = 2
BROKER_ID = 100
# No controller listens on this port at first.
OTHER_PORT = 9039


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


def seconds_until(condition, start, timeout, every=0.5):
    while not condition():
        if time.monotonic() - start > timeout:
            return math.inf
        time.sleep(every)
    return time.monotonic() - start


def serve_shards(cluster, worker_count):
    """Starts workers with five shards for each. Returns the workers and a monitor of those shards."""
    workers = Workers(cluster, cluster.network.workers).add(worker_count)
    return workers, OutageMonitor(workers, create_topic(cluster, "old", 5 * worker_count))


def start_nodes(cluster, worker_count):
    """Starts so many workers, or a stock broker if the count is 0. Returns a monitor of their outages.

    No event has both, because a stock broker cannot join a cluster with shards.
    """
    if worker_count:
        return serve_shards(cluster, worker_count)[1]
    add_brokers(cluster, cluster.network.workers, [BROKER_ID])
    return BrokerMonitor(cluster)


def longest_outage(monitor):
    return Figure(f"longest outage of a {monitor.subject}, s", monitor.longest_outage_s)


def commit_change(cluster, name, kilobytes):
    """Commits quotas of this total size. One of them is for the client `name`, by which a reader's log is searched."""
    check(cluster.try_write(cluster.leader(), [*padded_names(range(kilobytes)), name]), "a write has failed")


def kill_leader(cluster, timeout):
    """Returns the seconds until another controller leads and commits."""
    cluster.nodes[cluster.leader()].server.kill()
    return seconds_until(lambda: cluster.try_write(cluster.leader()), time.monotonic(), timeout)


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
    yield Figure("fencings", len(cluster.fencings()))


def large_change_for_brokers(context):
    """Six stock brokers share 8 Mbit/s, and 900 KB are committed. One response fits their timeout, but six do not."""
    network = Network()
    cluster = Cluster(context, network).start()
    brokers = add_brokers(cluster, network.workers, range(BROKER_ID, BROKER_ID + 6))
    network.set_link(network.voters, [network.workers], LOCAL_RTT_MS, mbit=8)

    commit_change(cluster, "large-change", 900)
    seconds = seconds_until(lambda: all(broker.has_fetched("large-change") for broker in brokers), time.monotonic(), 45)
    yield Figure("until all brokers have the change, s", seconds, 45)
    yield Figure("brokers that have it", sum(broker.has_fetched("large-change") for broker in brokers))
    yield Figure("received by the brokers, MB", network.workers.received_bytes() / 1e6)
    yield Figure("fencings", len(cluster.fencings()))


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


def mass_start_of_brokers(context):
    """Six stock brokers start together, with a snapshot of 3 MB. They share the leader's 20 Mbit/s with the voters."""
    network = Network()
    cluster = Cluster(context, network).start()
    cluster.fill_snapshot(3)
    network.set_link([cluster.hosts[cluster.leader()]], network.hosts, LOCAL_RTT_MS, mbit=20)

    start = time.monotonic()
    epoch = cluster.epoch()
    brokers = [Broker(cluster, network.workers, BROKER_ID + number) for number in range(6)]
    seconds = seconds_until(lambda: all(broker.has_started() for broker in brokers), start, 75)
    received = network.workers.received_bytes()

    yield Figure("until all brokers are active, s", seconds)
    yield Figure("active brokers", sum(broker.has_started() for broker in brokers))
    yield Figure("received, as a multiple of the necessary bytes", received / (6 * cluster.bytes_to_fetch()))
    yield Figure("elections", cluster.epoch() - epoch)


def measure_new_etcd_member(context, network):
    etcd = Etcd(context, network)
    key_count = etcd.fill_snapshot(30)
    etcd.add_learner(network.workers)
    etcd_seconds = seconds_until(lambda: etcd.key_count(network.workers) >= key_count, time.monotonic(), 300)
    check(math.isfinite(etcd_seconds), "the new member of etcd has not caught up")
    etcd.stop()
    return etcd_seconds


def new_controller(context, **link):
    """A new controller fetches a snapshot of 30 MB. A new member of etcd sets the goal, over an equal link."""
    network = Network()
    for host in (network.workers, network.spare):
        network.set_link(network.voters, [host], **link)

    etcd_seconds = None
    if context.kind == "quorate":
        etcd_seconds = measure_new_etcd_member(context, network)
        yield Figure("until etcd has caught up, s", etcd_seconds)
        yield Figure("received by etcd, MB", network.workers.received_bytes() / 1e6)

    cluster = Cluster(context, network).start()
    cluster.fill_snapshot(30)
    offset = cluster.offset()
    check(offset > 0, "the leader reports no offset")
    node_id = cluster.add_observer(network.spare)
    timeout = 2 * etcd_seconds if etcd_seconds else 120
    seconds = seconds_until(lambda: cluster.offset(node_id) >= offset, time.monotonic(), timeout)

    yield Figure("until the controller has caught up, s", seconds)
    if etcd_seconds:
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

        # At 30 ms, the syncs and the client alone take about a tenth of a round trip.
        goal = 1.1 if rtt_ms == 100 else 1.25
        yield Figure(f"mean commit at {rtt_ms} ms, round trips", statistics.mean(latencies) / rtt_ms, goal)


def measure_failovers(context, count, disturb):
    """Calls `disturb(cluster, leader)` so many times at 100 ms. Returns the pauses in round trips, and the elections.

    A writer runs beside each voter. A pause lasts from the old leader's last commit to the new leader's first commit.
    """
    network = Network()
    cluster = Cluster(context, network)
    writer = FailoverWriter(cluster)
    pauses = []
    elections = []
    for _ in range(count):
        network.set_delay(100)
        cluster.start()
        offset = cluster.offset()
        wait_until(lambda: all(cluster.offset(n) > offset for n in cluster.nodes), 60, "full quorum", 0.5)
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


def slow_leader_disk(context, worker_count):
    """The leader's sync takes 1 s. No client writes, so the leader has only its own records to notice that."""
    cluster = Cluster(context, Network(), has_shards=worker_count > 0).preload_slow_sync().start()
    monitor = start_nodes(cluster, worker_count)
    slow = cluster.leader()

    def has_successor():
        leader = cluster.leader()
        return leader != slow and cluster.try_write(leader)

    cluster.delay_syncs(slow, 1)
    yield Figure(
        "until another controller leads and commits, s", seconds_until(has_successor, time.monotonic(), 45), 15
    )

    time.sleep(10)
    yield Figure("median commit afterwards, ms", statistics.median(cluster.measure_writes(1, 5, pause_s=0.1)))
    monitor.stop()
    yield longest_outage(monitor)


def slow_disks(context, worker_count, minutes):
    """The syncs of all controllers take 1 s. A client writes during the second half."""
    cluster = Cluster(context, Network(), has_shards=worker_count > 0).preload_slow_sync().start()
    monitor = start_nodes(cluster, worker_count)
    leaderships = {cluster.leadership()}
    for node_id in cluster.nodes:
        cluster.delay_syncs(node_id, 1)

    start = time.monotonic()
    writes = []
    while (elapsed := time.monotonic() - start) < 60 * minutes:
        if elapsed > 30 * minutes:
            writes.append(cluster.try_write(cluster.leader()))
        time.sleep(0.5)
        leaderships.add(cluster.leadership())

    monitor.stop()
    yield Figure(f"changes of the leader in {minutes} minutes", len(leaderships - {None}) - 1, 3)
    yield Figure(f"failed writes, of {len(writes)}", writes.count(False), len(writes) - 1)
    yield longest_outage(monitor)


def failover_on_slow_disks(context, slow_count, sync_s=1, goal_s=45):
    """The leader is killed while the syncs of so many controllers are slow. The followers are slow first."""
    cluster = Cluster(context, Network()).preload_slow_sync().start()
    time.sleep(5)
    for node_id in [*cluster.followers(), cluster.leader()][:slow_count]:
        cluster.delay_syncs(node_id, sync_s)
    time.sleep(20)

    yield Figure("until another controller leads and commits, s", kill_leader(cluster, goal_s + 10), goal_s)


def unreachable_leader(context, worker_count, goal_s=None):
    """For a minute, the workers or the broker reach the standbys, but not the controller that leads at first."""
    network = Network()
    cluster = Cluster(context, network, has_shards=worker_count > 0).start()
    monitor = start_nodes(cluster, worker_count)
    time.sleep(5)

    start = time.monotonic()
    epoch = cluster.epoch()
    network.cut([cluster.hosts[cluster.leader()]], [network.workers])
    time.sleep(60)

    monitor.stop()
    yield Figure("from the cut until the last outage has ended, s", max(0, monitor.served_since - start), goal_s)
    yield longest_outage(monitor)
    yield Figure("elections", cluster.epoch() - epoch)
    yield Figure("fencings", len(cluster.fencings()))


def slow_lookups(context, worker_count, stop):
    """The first of two name servers falls silent, so that a look-up takes 5 s. Then the leader restarts."""
    network = Network()
    name_server = network.start_name_servers(context.workspace)
    cluster = Cluster(context, network, has_shards=worker_count > 0, has_names=True).start()
    monitor = start_nodes(cluster, worker_count)

    has_example_broker = worker_count > 0 and context.example.with_name("broker").exists()
    with network.workers.enter():
        if has_example_broker:
            broker = ExampleBroker(context, cluster, BROKER_ID)
            broker.format()
            broker.start()
            wait_until(lambda: cluster.metric(ACTIVE_NODES) > worker_count, 60, "active broker")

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
        offset = cluster.offset()
        time.sleep(0.75)
        return 0 < offset < cluster.offset(leader)

    yield Figure("until the restarted controller has rejoined, s", seconds_until(has_rejoined, start, 60), 30)

    time.sleep(25)
    monitor.stop()
    nodes = f"{worker_count} workers" if worker_count else "a stock broker"
    if has_example_broker:
        nodes += " and the example broker"
    yield Figure(f"fencings of {nodes}", len(cluster.fencings()), 0)
    yield longest_outage(monitor)


def slow_readers(context, add_readers, count):
    """So many readers share 2 Mbit/s, and a stock broker has a fast link. Changes of 100 KB follow one of 1 MB."""
    network = Network()
    cluster = Cluster(context, network).start()
    [broker] = add_brokers(cluster, network.spare, [BROKER_ID])
    add_readers(cluster, network.workers, range(BROKER_ID + 1, BROKER_ID + 1 + count))
    network.set_link(network.voters, [network.workers], LOCAL_RTT_MS, mbit=2)

    def measure_delay(name, kilobytes):
        commit_change(cluster, name, kilobytes)
        return seconds_until(lambda: broker.has_fetched(name), time.monotonic(), 30, every=0.01)

    start = time.monotonic()
    epoch = cluster.epoch()
    yield Figure("until the fast broker has the change of 1 MB, s", measure_delay("large-change", 1000))

    # The leader cannot know that a reader is slow before that reader has had a turn.
    time.sleep(max(0, start + 30 - time.monotonic()))
    delays = []
    end = time.monotonic() + 15
    while time.monotonic() < end:
        delays.append(measure_delay(f"small-change-{len(delays)}", 100))
        time.sleep(2)

    yield Figure(f"longest delay of {len(delays)} changes of 100 KB, s", max(delays), 1)
    yield Figure("median delay, s", statistics.median(delays))
    yield Figure("fencings of the fast broker", sum(fencing.node_id == BROKER_ID for fencing in cluster.fencings()), 0)
    yield Figure("elections", cluster.epoch() - epoch)


def isolated_slow_leader(context, worker_count, sync_s, ramp_up_s):
    """The leader's syncs become slow. It is cut off from the other voters, but not from the workers or the broker."""
    network = Network()
    cluster = Cluster(context, network, has_shards=worker_count > 0).preload_slow_sync().start()
    monitor = start_nodes(cluster, worker_count)
    time.sleep(3)

    epoch, leader = cluster.leadership()
    followers = cluster.followers()

    # A leader whose disk suddenly becomes the only slow one would be replaced before the cut.
    for node_id in cluster.nodes:
        cluster.delay_syncs(node_id, 0.7)
    time.sleep(ramp_up_s / 2)
    cluster.delay_syncs(leader, sync_s)
    time.sleep(ramp_up_s / 2)
    for node_id in followers:
        cluster.delay_syncs(node_id, 0)
    yield Figure("elections before the cut", cluster.epoch() - epoch)

    network.cut([cluster.hosts[leader]], network.voters)
    time.sleep(45)
    check(cluster.leader() != leader and cluster.try_write(cluster.leader()), "no successor commits")

    monitor.stop()
    yield Figure("fencings", len(cluster.fencings()), 0)
    yield longest_outage(monitor)


def mistyped_ports(context):
    """Both followers restart with an advertised port on which they do not listen. Then two leaders die in turn.

    Kafka 4.2.0 stores the mistyped addresses. Kafka has fixed that since (KAFKA-20661).
    """
    cluster = Cluster(context, Network()).start()
    followers = cluster.followers()
    for node_id in followers:
        cluster.restart_with_ports(node_id, cluster.port, OTHER_PORT)
        time.sleep(3)

    writes = []
    for _ in range(10):
        time.sleep(1)
        writes.append(cluster.try_write(cluster.leader()))
    yield Figure("failed writes, of 10", writes.count(False), 0)
    yield Figure("mistyped addresses in the voter set", cluster.voter_ports().count(OTHER_PORT), 0)

    if context.kind == "quorate":
        addresses = [f"{cluster.hosts[node_id].ip}:{OTHER_PORT}" for node_id in followers]
        lines = [line for server in cluster.servers() for line in server.text().splitlines()]
        warnings = "\n".join(line for line in lines if "WARN" in line or "ERROR" in line)
        for source, text in (("the logged warnings", warnings), ("`health`", cluster.health())):
            missing = sum(address not in text for address in addresses)
            yield Figure(f"mistyped addresses missing from {source}", missing, 0)

    seconds = kill_leader(cluster, 30)
    yield Figure("until another controller leads and commits, s", seconds, 15)
    if math.isinf(seconds):
        return

    # Now the leader's own address is mistyped.
    cluster.start()
    time.sleep(10)
    yield Figure("mistyped addresses in the successor's voter set", cluster.voter_ports().count(OTHER_PORT), 0)
    yield Figure("until a commit after the successor's death, s", kill_leader(cluster, 30), 15)


def moved_voter(context):
    """A follower restarts on another port, and advertises that port. The next election needs its vote."""
    cluster = Cluster(context, Network()).start()
    cluster.restart_with_ports(cluster.followers()[0], OTHER_PORT, OTHER_PORT)
    seconds = seconds_until(lambda: OTHER_PORT in cluster.voter_ports(), time.monotonic(), 30)
    yield Figure("until the voter set has the new address, s", seconds, 15)

    time.sleep(2)
    yield Figure("until another controller leads and commits, s", kill_leader(cluster, 30), 15)


def after_congestion(context):
    """50 readers, 100 ms away, get a change of 1 MB. Another one commits while their link has 2 Mbit/s for 40 s."""
    network = Network()
    cluster = Cluster(context, network).start()
    network.set_link(network.voters, [network.workers], 100)
    readers = add_simulated_readers(cluster, network.workers, range(BROKER_ID, BROKER_ID + 50))

    def commit(name):
        commit_change(cluster, name, 1000)
        end = cluster.describe_quorum()["highWatermark"]
        return lambda: all(reader.offset >= end for reader in readers)

    usual_s = seconds_until(commit("first-change"), time.monotonic(), 60, every=0.1)
    yield Figure("until all readers have a change without congestion, s", usual_s)

    network.set_link(network.voters, [network.workers], 100, mbit=2)
    has_arrived = commit("second-change")
    time.sleep(40)
    network.set_link(network.voters, [network.workers], 100)
    seconds = seconds_until(has_arrived, time.monotonic(), 120, every=0.1)
    yield Figure("from the end of the congestion until they have the change, s", seconds)
    yield Figure("the same, as a multiple of the time without congestion", seconds / usual_s, 2)


def steady_writes(context):
    """The voters are 60 ms apart, and 16 writers keep records in flight at all times."""
    network = Network()
    cluster = Cluster(context, network).start()
    network.set_delay(60)
    time.sleep(3)

    ages = []
    with ThreadPoolExecutor(1) as pool:
        writes = pool.submit(cluster.measure_writes, 16, 25, 0.02)
        for _ in range(60):
            time.sleep(0.25)
            times = [voter["lastCaughtUpTimestamp"] for voter in cluster.describe_quorum()["currentVoters"]]
            ages.append((max(times) - min(times)) / 1000)

        yield Figure("largest age of lastCaughtUpTimestamp, s", max(ages), 1)
        if context.kind == "quorate":
            yield Figure("refused restarts, of 3", sum(not cluster.approves_restart(n) for n in cluster.nodes), 0)
        yield Figure("commits a second", len(writes.result()) / 25)


def mixed_sizes(context):
    """The round trip is 700 ms, and one follower is down. Changes of 20 KB alternate with small ones."""
    network = Network()
    cluster = Cluster(context, network).start()
    time.sleep(3)
    cluster.nodes[cluster.followers()[0]].server.kill()
    network.set_delay(700)
    time.sleep(5)

    durations = []
    for number in range(30):
        start = time.monotonic()
        commit_change(cluster, "change", 20 * (number % 2))
        durations.append(time.monotonic() - start)
        time.sleep(random.uniform(0, 0.7))

    yield Figure("longest of 30 commits, round trips", max(durations) / 0.7, 3)
    yield Figure("median commit, round trips", statistics.median(durations) / 0.7)


# These events need workers, or a command that Kafka does not have.
QUORATE_EVENTS = {
    "1-large-topic": large_topic,
    "2-mass-start": mass_start,
    "6-transfer": leader_transfer,
    "7-leader-disk": partial(slow_leader_disk, worker_count=4),
    "7-all-disks": partial(slow_disks, worker_count=4, minutes=10),
    "8-unreachable-leader": partial(unreachable_leader, worker_count=5, goal_s=20),
    "9-dns-restart": partial(slow_lookups, worker_count=5, stop=lambda server: server.terminate(60)),
    "9-dns-kill": partial(slow_lookups, worker_count=5, stop=lambda server: server.kill()),
    "11-slow-at-cut": partial(isolated_slow_leader, worker_count=2, sync_s=1, ramp_up_s=0),
    "11-slow-before-cut": partial(isolated_slow_leader, worker_count=2, sync_s=1.8, ramp_up_s=18),
}

# These events also run with Kafka's controllers.
COMMON_EVENTS = {
    "1-brokers": large_change_for_brokers,
    "2-brokers": mass_start_of_brokers,
    "3-narrow-link": partial(new_controller, rtt_ms=LOCAL_RTT_MS, mbit=4),
    "3-lossy-link": partial(new_controller, rtt_ms=30, loss=0.01),
    "4-large-change": large_change,
    "4-narrow-links": partial(large_change, mbit=10),
    "5-busy-writer": busy_writer,
    "6-kill": killed_leader,
    "6-silent-loss": lost_leader,
    "7-broker-leader-disk": partial(slow_leader_disk, worker_count=0),
    "7-broker-all-disks": partial(slow_disks, worker_count=0, minutes=2),
    "7-failover-all-disks": partial(failover_on_slow_disks, slow_count=3),
    "7-failover-one-disk": partial(failover_on_slow_disks, slow_count=1),
    "8-broker": partial(unreachable_leader, worker_count=0),
    "9-broker-dns-restart": partial(slow_lookups, worker_count=0, stop=lambda server: server.terminate(60)),
    "9-broker-dns-kill": partial(slow_lookups, worker_count=0, stop=lambda server: server.kill()),
    "10-slow-brokers": partial(slow_readers, add_readers=add_brokers, count=12),
    "10-slow-readers": partial(slow_readers, add_readers=add_simulated_readers, count=100),
    "11-broker-slow-at-cut": partial(isolated_slow_leader, worker_count=0, sync_s=1, ramp_up_s=0),
    "11-broker-slow-before-cut": partial(isolated_slow_leader, worker_count=0, sync_s=1.8, ramp_up_s=18),
    "12-sync-1600ms": partial(failover_on_slow_disks, slow_count=1, sync_s=1.6, goal_s=60),
    "12-sync-2000ms": partial(failover_on_slow_disks, slow_count=1, sync_s=2, goal_s=60),
    "13-mistyped-ports": mistyped_ports,
    "13-moved-voter": moved_voter,
    "14-after-congestion": after_congestion,
    "15-steady-writes": steady_writes,
    "16-mixed-sizes": mixed_sizes,
}

EVENTS = dict(sorted((QUORATE_EVENTS | COMMON_EVENTS).items(), key=lambda event: int(event[0].partition("-")[0])))
