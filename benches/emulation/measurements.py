"""The measurements of `benches/links` that have no goals: commit latency beside Kafka and etcd, and the cost of a fleet."""

import collections
import json
import os
import pathlib
import statistics
import time

from harness.clusters import ROOT, TestContext
from harness.procs import wait_until

from . import etcd
from .cluster import Cluster
from .events import Figure
from .network import Network
from .workers import FIRST_PORT, Workers, are_shards_open, create_topic

RTTS_MS = [0, 2, 30, 100]
ROUNDS = 3
LOADS = {
    "occasional_ms": {"writers": 1, "seconds": 4, "pause_s": 0.2},
    "back_to_back_ms": {"writers": 1, "seconds": 2},
    "16_writers_ms": {"writers": 16, "seconds": 2},
    "64_writers_ms": {"writers": 64, "seconds": 2},
}


def start_kafka(context, network):
    stock = TestContext.for_benchmark(context.kafka, "jvm", context.quorate.parent, context.directory("kafka"))
    cluster = Cluster(stock, network)
    for server in cluster.servers():
        context.kafka.use_defaults(server)
    return cluster.start()


def commit_latency(context):
    """Writes the median latencies to results/links.json."""
    network = Network()
    systems = {
        "quorate": Cluster(context, network).start(),
        f"etcd {etcd.version()}": etcd.Etcd(context, network).start(),
        f"Kafka {context.kafka.version}": start_kafka(context, network),
    }
    # Java has to compile its hot code first.
    for name, system in systems.items():
        system.measure_writes(16, 30 if name.startswith("Kafka") else 2)

    # The systems take turns, so that a slow minute of the machine affects all of them.
    latencies = collections.defaultdict(list)
    load_averages = []
    for rtt_ms in RTTS_MS * ROUNDS:
        network.set_delay(rtt_ms)
        time.sleep(2)
        for key, load in LOADS.items():
            for name, system in systems.items():
                latencies[name, rtt_ms, key] += system.measure_writes(**load)
        load_averages.append(os.getloadavg()[0])

    medians = {case: round(statistics.median(values), 2) for case, values in latencies.items()}
    for (name, rtt_ms, key), median in medians.items():
        yield Figure(f"at {rtt_ms} ms, {key}, {name}", median)
    for rtt_ms in RTTS_MS:
        mean = statistics.mean(latencies["quorate", rtt_ms, "back_to_back_ms"])
        yield Figure(f"at {rtt_ms} ms, the mean of one writer, quorate", mean)

    rows = {
        name: [{"rtt_ms": rtt_ms, **{key: medians[name, rtt_ms, key] for key in LOADS}} for rtt_ms in RTTS_MS]
        for name in systems
    }
    results = {"load_average": round(statistics.mean(load_averages), 1), "medians": rows}
    (ROOT / "benches" / "results" / "links.json").write_text(json.dumps(results, indent=2) + "\n")


def cpu_seconds(server):
    fields = pathlib.Path(f"/proc/{server.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def fleet_costs(context):
    yield from idle_costs(context)
    yield from shard_costs(
        TestContext.for_benchmark(context.kafka, "quorate", context.quorate.parent, context.directory("shards"))
    )


def idle_costs(context):
    """What the heartbeats and fetches of workers without shards cost the leader."""
    network = Network()
    cluster = Cluster(context, network, has_shards=True).start()
    leader = cluster.nodes[cluster.leader()].server
    workers = Workers(cluster, network.workers)
    seconds = 20
    for count in (0, 50, 100):
        workers.add(count - len(workers.servers))
        time.sleep(5)

        cpu = cpu_seconds(leader)
        received = network.workers.received_bytes()
        time.sleep(seconds)
        yield Figure(
            f"{count} idle workers: the leader's CPU, % of a core", 100 * (cpu_seconds(leader) - cpu) / seconds
        )
        yield Figure(
            f"{count} idle workers: sent to them, KB/s", (network.workers.received_bytes() - received) / 1e3 / seconds
        )
        yield Figure(f"{count} idle workers: the leader's memory, MiB", leader.rss_mib())

    for server in [*workers.servers.values(), *cluster.servers()]:
        server.kill()


def shard_costs(context):
    """What a node receives that follows the metadata of 100,000 shards. It is a worker that owns at most one of them."""
    network = Network()
    cluster = Cluster(context, network, has_shards=True).start()
    workers = Workers(cluster, network.workers).add(5)
    for number in range(20):
        create_topic(cluster, f"topic-{number}", 5000)

    def wait_until_settled():
        def is_settled():
            before = network.workers.received_bytes()
            time.sleep(8)
            return network.workers.received_bytes() - before < 100_000 and are_shards_open(cluster, 100_000)

        wait_until(is_settled, 300, "end of the moves")

    wait_until_settled()
    follower = Workers(cluster, network.spare).add(1, max_shards=1).servers[FIRST_PORT]
    yield Figure("100,000 shards: a node receives to start, MB", network.spare.received_bytes() / 1e6)
    yield Figure("100,000 shards: its memory, MiB", follower.rss_mib())

    wait_until_settled()
    received = network.spare.received_bytes()
    workers.add(1)
    workers.servers[FIRST_PORT].terminate(120)
    wait_until_settled()
    yield Figure(
        "one of five workers is replaced: each node receives, MB", (network.spare.received_bytes() - received) / 1e6
    )
    yield Figure("its memory afterwards, MiB", follower.rss_mib())
    yield Figure("the leader's memory, MiB", cluster.nodes[cluster.leader()].server.rss_mib())
