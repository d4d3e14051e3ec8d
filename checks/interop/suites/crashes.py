"""Crashes on a full cluster: killed processes, a failing disk, deleted logs. No acknowledged change is lost."""

import re
import time

from harness.controllers import in_parallel
from harness.full_cluster import FullCluster, FullClusterSuite
from harness.logs import last_offset
from harness.procs import wait_for_value, wait_until
from harness.steps import check, step

VOTER = ("Leader", "Follower")


class CrashesSuite(FullClusterSuite):
    """kill -9 of controllers and brokers under load, snapshots, failing log directories, unclean elections."""

    NAME = "crashes"

    @step("a cluster starts that writes snapshots and deletes old segments early", setup=True)
    def start(self):
        entries = {
            "broker.session.timeout.ms": 6000,
            "metadata.log.max.record.bytes.between.snapshots": 30000,
            "internal.metadata.log.segment.bytes": 60000,  # a stock controller crashes on a larger batch
            "metadata.max.retention.bytes": 30000,
            "quorate.fence.crashed.brokers": "true",  # a stock controller ignores it
        }
        self.cluster = FullCluster(
            self.context, self.kafka.metadata_release, entries, {"broker_heartbeat_interval_ms": 1000}
        )
        self.cluster.format()
        self.cluster.start()
        self.cluster.start_brokers()
        return self.cluster.bootstrap_controllers

    # -- controllers --------------------------------------------------------------------------
    @step("kill -9 of the active controller during creates: no acknowledged topic is lost", needs=["start"])
    def active_controller(self):
        def crash():
            dead = self.cluster.crash_active()
            leader = self.cluster.leader()
            check(leader != dead, f"{dead} still leads")
            time.sleep(3)
            self.cluster.start()
            return dead, leader

        made, (dead, leader) = self.cluster.during("creates", "creates", crash)
        return f"{dead} killed, {leader} leads; {self.cluster.check_created_topics(made)}"

    @step("kill -9 of all controllers during creates: no acknowledged topic is lost", needs=["start"])
    def all_controllers(self):
        def crash():
            self.cluster.crash()
            self.cluster.start()
            return self.cluster.leader()

        made, leader = self.cluster.during("creates", "after", crash)
        return f"{leader} leads; {self.cluster.check_created_topics(made)}"

    @step("no broker was taken for crashed when it left a controller", needs=["all_controllers"])
    def brokers_stay(self):
        logs = "".join(server.log.read_text() for server in self.cluster.servers())
        check("its process is gone" not in logs, re.findall(r".*its process is gone.*", logs))

    # -- brokers ------------------------------------------------------------------------------
    @step(
        "kill -9 of a broker under a producer: it is fenced, gets back in sync, and each record exists once",
        needs=["start"],
    )
    def broker_under_load(self):
        self.cluster.create("steady", "--partitions", 3, "--replication-factor", 3, "--config", "min.insync.replicas=2")
        self.cluster.wait_until_in_sync("steady")

        def crash():
            self.cluster.brokers[6].server.kill()
            began = time.monotonic()
            self.cluster.wait_for_partitions(
                "steady", lambda leader, _, isr: leader in (4, 5) and 6 not in isr, "ISRs without 6"
            )
            took = time.monotonic() - began
            self.cluster.start_brokers(6)
            self.cluster.wait_until_in_sync("steady", 90)
            return took

        written, took = self.cluster.during("produces", "steady", crash)
        check(not written["errors"] and written["acknowledged"] > 100, written)
        read = self.cluster.stream("reads", "steady", "after-the-crash")
        check(read["count"] == read["distinct"] == written["acknowledged"], f"{written} {read}")
        return f"out of every ISR after {took:.1f} s; {written['acknowledged']} records written and read once"

    @step("a broker whose log ends before the controllers' logs start fetches a snapshot", needs=["start"])
    def snapshot(self):
        broker = self.cluster.brokers[6]
        broker.server.terminate(60)
        metadata = broker.log_dirs[0] / "__cluster_metadata-0"
        # The offset that the broker fetches next. A log that starts exactly there could serve it without a snapshot.
        end = last_offset(max(metadata.glob("*.log"))) + 1
        leader = self.cluster.nodes[self.cluster.leader()]

        def log_start():
            return min(_offsets(leader.metadata_dir, "*.log"))

        topics = 0
        while topics < 3 or (log_start() <= end and topics < 12):
            self.cluster.create(f"bulk-{topics}", "--partitions", 200, "--replication-factor", 1)
            topics += 1
        first = wait_until(
            lambda: (start := log_start()) > end and start,
            100,
            f"log of controller {leader.node_id} beyond {end}",
            every=0.5,
        )
        self.cluster.start_brokers(6)
        got = [offset for offset in _offsets(metadata, "*.checkpoint") if offset >= first]
        check(got, f"{sorted(path.name for path in metadata.iterdir())}, first offset {first}")
        check(min(_offsets(metadata, "*.log")) >= first, f"{sorted(path.name for path in metadata.iterdir())}")
        wait_for_value(
            lambda: self.cluster.topics("--describe", "--topic", "bulk-2", ok=False),
            lambda out: "PartitionCount: 200" in out,
            60,
            "200 partitions of bulk-2",
        )
        return f"the broker ended at {end}, the log starts at {first}; it loaded the snapshot at {got}"

    @step("a log directory fails: its replicas go offline, and other brokers lead", needs=["start"])
    def log_dir_fails(self):
        self.cluster.create("spread", "--replica-assignment", ",".join(["5:4"] * 6))
        broker = self.cluster.brokers[5]
        # A new partition has a full ISR before its brokers have created the logs.
        wait_for_value(
            lambda: [path.name for log_dir in broker.log_dirs for path in log_dir.glob("spread-*")],
            lambda logs: len(logs) == 6,
            90,
            "six logs of spread on broker 5",
        )
        self.cluster.wait_until_in_sync("spread")
        failing = broker.log_dirs[1]
        hit = {int(path.name.rsplit("-", 1)[1]) for path in failing.glob("spread-*")}
        check(hit and len(hit) < 6, f"{hit} of six partitions in {failing}")
        kept = failing.with_name("kept")
        failing.rename(kept)
        failing.write_text("no directory any more")
        began = time.monotonic()

        def moved():
            seen = self.cluster.partitions("spread")
            fits = [(leader, isr) == (4, [4]) if n in hit else 5 in isr for n, (leader, _, isr) in seen.items()]
            return len(fits) == 6 and all(fits)

        wait_until(moved, 60, f"leader 4 alone for {hit} of spread", every=0.3)
        took = time.monotonic() - began
        check(broker.server.alive(), "the broker has exited")
        out = self.cluster.broker_tool("kafka-log-dirs", "--describe", "--broker-list", 5)
        check("KafkaStorageException" in out or str(failing) not in out, out)
        failing.unlink()
        kept.rename(failing)
        broker.server.terminate(60)
        self.cluster.start_brokers(5)
        self.cluster.wait_until_in_sync("spread", 90)
        return f"{len(hit)} partitions led by 4 alone after {took:.1f} s; all in sync after the repair"

    @step("without an in-sync replica there is no leader until an unclean election", needs=["log_dir_fails"])
    def unclean_election(self):
        self.cluster.assign("fragile", "5:6")
        self.cluster.wait_until_in_sync("fragile")
        self.cluster.brokers[5].server.kill()
        self.cluster.wait_for_partitions("fragile", lambda leader, _, isr: (leader, isr) == (6, [6]), "6 alone")
        self.cluster.brokers[6].server.kill()
        self.cluster.wait_for_partitions("fragile", lambda leader, *_: leader == -1, "no leader")
        self.cluster.start_brokers(5)
        words = ["--topic", "fragile", "--partition", 0]
        preferred = self.cluster.broker_tool("kafka-leader-election", "--election-type", "preferred", *words, ok=False)
        check("PreferredLeaderNotAvailable" in preferred or "preferred leader" in preferred.lower(), preferred)
        output = self.cluster.broker_tool("kafka-leader-election", "--election-type", "unclean", *words)
        check("Successfully completed leader election (UNCLEAN) for partitions fragile-0" in output, output)
        self.cluster.wait_for_partitions("fragile", lambda leader, *_: leader == 5, "leader 5")
        self.cluster.start_brokers(6)
        self.cluster.wait_until_in_sync("fragile")
        return output

    # -- the end ------------------------------------------------------------------------------
    @step("all controllers catch up, and kafka-dump-log reads their snapshots", needs=["snapshot"])
    def valid_logs(self):
        self.cluster.wait_for_roles(dict.fromkeys((1, 2, 3), VOTER))
        self.cluster.stop()
        newest = {
            n: max(node.metadata_dir.glob("*.checkpoint"), key=lambda path: path.name)
            for n, node in self.cluster.nodes.items()
        }
        outs = in_parallel(
            *[
                lambda f=f: self.kafka.tool("kafka-dump-log", "--cluster-metadata-decoder", "--files", f)
                for f in newest.values()
            ]
        )
        for out in outs:
            check("SnapshotHeader" in out and "SnapshotFooter" in out and "bulk-2" in out, out[:500])
        return {n: file.name for n, file in newest.items()}


def _offsets(directory, pattern):
    """The offsets in the names of these files."""
    return [int(re.match(r"\d+", path.name)[0]) for path in directory.glob(pattern)]
