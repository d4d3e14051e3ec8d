"""Planned operations on a full cluster: features, reassignments, restarts, voter changes. No acknowledged change is
lost."""

import json
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

from harness.controllers import in_parallel
from harness.full_cluster import FullCluster, FullClusterSuite
from harness.procs import wait_for_value, wait_until
from harness.runbook import STEP
from harness.steps import Skipped, check, one_line, step

HEALTH_PAGE = Path(__file__).resolve().parents[3] / "docs/operations/health.md"
RECORDS = 3000
SMALL_FETCHES = {
    "replica.fetch.max.bytes": 10000,
    "replica.fetch.response.max.bytes": 10000,
}  # larger fetches would copy everything before a throttle applies
VOTER = ("Leader", "Follower")
SHUTDOWN_PERMITTED = "The controller has asked us to exit controlled shutdown"


class OperatorsSuite(FullClusterSuite):
    """Planned operations: features, reassignments, elections, rolling restarts, voter changes."""

    NAME = "operators"

    def reassign(self, plan, *args, **kwargs):
        """Runs kafka-reassign-partitions with a plan {(topic, partition): (replicas, directories)}; returns its
        output."""
        entries = [
            {
                "topic": topic,
                "partition": n,
                "replicas": replicas,
                "log_dirs": list(map(str, dirs or ["any"] * len(replicas))),
            }
            for (topic, n), (replicas, dirs) in plan.items()
        ]
        path = self.context.directory("plans") / f"{time.monotonic_ns()}.json"
        path.write_text(json.dumps({"version": 1, "partitions": entries}))
        return self.cluster.broker_tool("kafka-reassign-partitions", "--reassignment-json-file", path, *args, **kwargs)

    def wait_until_verified(self, plan, line):
        """Waits until `--verify` prints this line; returns its output. The tool may ask a broker that is behind."""
        return wait_for_value(lambda: self.reassign(plan, "--verify"), lambda out: line in out, 30, repr(line))

    def voters(self, **kwargs):
        return self.cluster.wait_for_roles(dict.fromkeys((1, 2, 3), VOTER), **kwargs)

    # -- start and features -------------------------------------------------------------------
    @step("a cluster starts with the metadata.version of an older release", setup=True)
    def start(self):
        entries = {"broker.session.timeout.ms": 9000, "leader.imbalance.check.interval.seconds": 3600}
        self.cluster = FullCluster(self.context, self.kafka.older_metadata_release, entries, SMALL_FETCHES)
        self.cluster.format()
        self.cluster.start()
        self.cluster.start_brokers()
        return f"{self.cluster.bootstrap_controllers}, metadata.version of {self.kafka.older_metadata_release}"

    @step("kafka-features upgrades to the brokers' release and shows it", needs=["start"])
    def upgrade(self):
        # The release enables ELR, which needs a chosen minimum ISR.
        default = ["--entity-type", "brokers", "--entity-default"]
        self.cluster.broker_tool("kafka-configs", "--alter", *default, "--add-config", "min.insync.replicas=1")
        output = self.cluster.broker_tool("kafka-features", "upgrade", "--release-version", self.kafka.metadata_release)
        check("metadata.version was upgraded to" in output, output)
        out = self.cluster.controller_tool("kafka-features", "describe")
        level = re.search(r"Feature: metadata.version.*FinalizedVersionLevel: (\S+)", out)
        check(level and level[1].startswith(self.kafka.metadata_release), out)
        return f"{output} | {level[1]}"

    @step("kafka-features downgrades and upgrades a feature; invalid levels are rejected", needs=["upgrade"])
    def downgrade(self):
        down = self.cluster.broker_tool("kafka-features", "downgrade", "--feature", "group.version=0")
        up = self.cluster.controller_tool("kafka-features", "upgrade", "--feature", "group.version=1")
        rejected = in_parallel(
            lambda: self.cluster.broker_tool("kafka-features", "upgrade", "--feature", "group.version=99", ok=False),
            lambda: self.cluster.broker_tool("kafka-features", "downgrade", "--metadata", "3.3-IV3", ok=False),
        )
        check("group.version was downgraded to 0" in down and "group.version was upgraded to 1" in up, f"{down} {up}")
        check("Could not upgrade group.version to 99" in rejected[0], rejected[0])
        check("Could not downgrade metadata.version" in rejected[1], rejected[1])
        return f"{down} | {up} | {' | '.join(rejected)}"

    # -- partitions ---------------------------------------------------------------------------
    @step("a throttled reassignment is listed and cancelled", needs=["start"])
    def reassign_cancel(self):
        self.cluster.assign("moving", "4:5", "4:5")
        self.kafka.tool(
            "kafka-producer-perf-test", "--topic", "moving", "--num-records", RECORDS, "--record-size", 200,
            "--throughput", -1, "--producer-props", f"bootstrap.servers={self.cluster.bootstrap}", "acks=all", "batch.size=2000",
        )  # fmt: skip
        plan = {("moving", n): ([5, 6], None) for n in (0, 1)}
        output = self.reassign(plan, "--execute", "--throttle", 1000)
        check("Successfully started partition reassignments for moving-0,moving-1" in output, output)
        listed, verified = in_parallel(
            lambda: self.cluster.broker_tool("kafka-reassign-partitions", "--list"),
            lambda: self.reassign(plan, "--verify", "--preserve-throttles"),
        )
        check(re.search(r"moving-0: replicas: \S+ adding: 6\. removing: 4\.", listed), listed)
        check("Reassignment of partition moving-0 is still in progress" in verified, verified)
        cancelled = self.reassign(plan, "--cancel")
        check("Successfully cancelled partition reassignments for: moving-0,moving-1" in cancelled, cancelled)
        self.cluster.wait_for_partitions(
            "moving", lambda leader, replicas, isr: sorted(isr) == [4, 5] == sorted(replicas), "4 and 5"
        )
        return f"{listed} | {cancelled}"

    @step("a reassignment completes, and its throttles are removed", needs=["reassign_cancel"])
    def reassign_execute(self):
        plan = {("moving", n): ([6, 5], None) for n in (0, 1)}
        self.reassign(plan, "--execute", "--throttle", 50_000_000)
        self.cluster.wait_for_partitions(
            "moving", lambda leader, replicas, isr: sorted(isr) == [5, 6] == sorted(replicas), "5 and 6"
        )
        verified = self.wait_until_verified(plan, "Reassignment of partition moving-1 is completed.")
        wait_for_value(
            lambda: self.cluster.broker_tool(
                "kafka-configs", "--entity-type", "brokers", "--entity-name", 5, "--describe"
            ),
            lambda configs: "throttled.rate" not in configs,
            30,
            "removal of the throttles",
        )
        return verified

    @step("a replica moves from one log directory to the other", needs=["reassign_execute"])
    def move_directory(self):
        broker = self.cluster.brokers[5]
        held = next(path for path in broker.log_dirs if (path / "moving-0").is_dir())
        other = next(path for path in broker.log_dirs if path != held)
        plan = {("moving", 0): ([6, 5], ["any", other])}
        output = self.reassign(plan, "--execute")
        check(re.search(r"Successfully started (moving )?log directory", output), output)
        wait_until(
            lambda: (other / "moving-0").is_dir() and not (held / "moving-0").exists(), 30, f"moving-0 in {other}"
        )
        verified = self.wait_until_verified(plan, "Reassignment of replica moving-0-5 completed successfully")
        return f"{held.name} to {other.name}; {verified}"

    @step("invalid reassignments are rejected", needs=["reassign_execute"])
    def rejected_reassignments(self):
        outs = in_parallel(
            lambda: self.reassign({("nowhere", 0): ([4], None)}, "--execute", ok=False),
            lambda: self.reassign({("moving", 0): ([4, 9], None)}, "--execute", ok=False),
            lambda: self.reassign({("moving", 0): ([4, 4], None)}, "--execute", ok=False),
        )
        for out, message in zip(outs, ("nowhere", "Unknown broker id 9", "duplicate entries")):
            check(message in out, out)
        return " | ".join(one_line(out, 100) for out in outs)

    # -- brokers ------------------------------------------------------------------------------
    @step(
        "SIGTERM of broker 4: the controller permits the shutdown; a preferred election moves the leaders back",
        needs=["start"],
    )
    def preferred_election(self):
        self.cluster.assign("preferred", "4:5", "4:6")
        self.cluster.wait_until_in_sync("preferred")
        self.cluster.brokers[4].server.terminate(60)
        check(
            SHUTDOWN_PERMITTED in self.cluster.brokers[4].server.text(), "the controller's permission is not in its log"
        )
        others = self.cluster.wait_for_partitions("preferred", lambda leader, *_: leader in (5, 6), "other leaders")
        self.cluster.start_brokers(4)
        self.cluster.wait_until_in_sync("preferred")
        output = self.cluster.broker_tool(
            "kafka-leader-election", "--election-type", "preferred", "--all-topic-partitions"
        )
        check(
            re.search(r"Successfully completed leader election \(PREFERRED\) for partitions .*preferred-0", output),
            output,
        )
        self.cluster.wait_for_partitions("preferred", lambda leader, *_: leader == 4, "leader 4")
        return f"{others} | {output}"

    def restart_brokers_in_sync(self):
        """Restarts each broker when the previous one is in sync again; returns the durations."""
        took = []
        for n, broker in self.cluster.brokers.items():
            began = time.monotonic()
            broker.server.terminate(60)
            self.cluster.start_brokers(n)
            self.cluster.wait_until_in_sync("steady", 90)
            took.append(f"{n}: {time.monotonic() - began:.0f} s")
        return took

    def restart_all_by_script(self):
        """Runs the script of the documentation; returns when it has restarted each node. Its restart command asks this
        thread through a pipe, because a server is killed when the thread that started it exits."""
        servers = {n: node.server for n, node in (self.cluster.nodes | self.cluster.brokers).items()}
        home = self.context.directory("rolling")
        (home / "quorate").symlink_to(self.context.quorate)
        (home / "restart").write_text('echo "restart $1"; read -r _\n')
        env = os.environ | {
            "PATH": f"{home}:{os.environ['PATH']}", "CONTROLLERS": self.cluster.bootstrap_controllers,
            "NODES": " ".join(map(str, servers)), "RESTART": f"sh {home / 'restart'}",
        }  # fmt: skip
        script = dict(STEP.findall(HEALTH_PAGE.read_text()))["rolling-restart"]

        began, took, printed = time.monotonic(), [], []
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(["timeout", "600", "sh", "-c", script], env=env, text=True, **pipes) as shell:
            for line in shell.stdout:
                printed.append(line)
                if asked := re.fullmatch(r"restart (\d+)\n", line):
                    took.append(f"{asked[1]} after {time.monotonic() - began:.0f} s")
                    servers[int(asked[1])].terminate(60)
                    servers[int(asked[1])].start()
                    print(file=shell.stdin, flush=True)
        check(shell.returncode == 0 and len(took) == len(servers), "".join(printed[-20:]))
        check(any("must not be stopped" in line for line in printed), "the script never had to wait")
        self.cluster.wait_until_in_sync("steady", 90)
        return took

    @step(
        "rolling restart guided by `quorate health --without` under a producer: no write is refused or lost",
        needs=["start"],
    )
    def rolling_brokers(self):
        self.cluster.create("steady", "--partitions", 3, "--replication-factor", 3, "--config", "min.insync.replicas=2")
        self.cluster.wait_until_in_sync("steady")
        roll = self.restart_all_by_script if self.cluster.kind == "quorate" else self.restart_brokers_in_sync

        written, took = self.cluster.during("produces", "steady", roll)
        # The producer retries refused writes, so only the brokers know of them.
        for n, broker in self.cluster.brokers.items():
            check(
                "NotEnoughReplicas" not in broker.server.log.read_text(),
                f"broker {n} has refused a write for lack of replicas",
            )
        check(not written["errors"] and written["acknowledged"] > 100, written)
        read = self.cluster.stream("reads", "steady", "after-the-roll")
        check(read["count"] == read["distinct"] == written["acknowledged"], f"{written} {read}")
        return f"{written['acknowledged']} records written and read once; {', '.join(took)}"

    @step(
        "a stopped broker is unregistered, an unknown one is rejected; the broker registers again",
        needs=["rolling_brokers"],
    )
    def unregister(self):
        self.cluster.brokers[6].server.terminate(60)
        # Older admin clients send this request only to brokers.
        broker_tool = self.cluster.controller_tool if self.kafka.release >= (4, 2) else self.cluster.broker_tool
        gone, rejected = in_parallel(
            lambda: self.cluster.broker_tool("kafka-cluster", "unregister", "--id", 6),
            lambda: broker_tool("kafka-cluster", "unregister", "--id", 99, ok=False),
        )
        check("Broker 6 is no longer registered." in gone, gone)
        check("BrokerIdNotRegistered" in rejected or "not found" in rejected.lower(), rejected)
        wait_for_value(
            lambda: self.cluster.broker_tool("kafka-cluster", "list-endpoints", "--include-fenced-brokers"),
            lambda out: not re.search(r"^6\s", out, re.MULTILINE),
            30,
            "list without broker 6",
        )
        self.cluster.start_brokers(6)
        self.cluster.wait_until_in_sync("steady")
        return f"{gone} | {one_line(rejected, 120)}; broker 6 is back in every ISR"

    @step("a broker with cordoned directories gets no new replicas", needs=["upgrade"])
    def cordon(self):
        if self.kafka.release < (4, 3):
            raise Skipped("cordoned directories need Kafka 4.3")
        words = ["kafka-configs", "--entity-type", "brokers", "--entity-name", 4, "--alter"]
        made = []

        def create(factor):
            made.append(f"cordon-{len(made)}")
            return self.cluster.create(made[-1], "--partitions", 6, "--replication-factor", factor, ok=False)

        self.cluster.broker_tool(*words, "--add-config", "cordoned.log.dirs=*")
        rejected = wait_until(
            lambda: next((out for out in [create(3)] if "InvalidReplicationFactor" in out), None),
            30,
            "a rejected create",
        )
        create(2)
        placed = self.cluster.wait_until_in_sync(made[-1])
        check(all(sorted(replicas) == [5, 6] for _, replicas, _ in placed.values()), placed)
        unknown = self.cluster.controller_tool(*words, "--add-config", "cordoned.log.dirs=/nowhere", ok=False)
        check("must be a subset" in unknown, unknown)
        self.cluster.broker_tool(*words, "--delete-config", "cordoned.log.dirs")
        wait_until(lambda: "Created topic" in create(3), 30, "three brokers for new replicas")
        return f"{one_line(rejected, 200)} | {one_line(unknown, 200)}"

    # -- controllers --------------------------------------------------------------------------
    @step("rolling restart of the controllers during creates: no acknowledged topic is lost", needs=["start"])
    def rolling_controllers(self):
        def roll():
            took = []
            for n, node in self.cluster.nodes.items():
                began = time.monotonic()
                code = node.server.terminate(30)
                ended = time.monotonic() - began
                check(code in (0, 143), f"exit code {code} of controller {n}")
                node.start()
                self.voters()
                took.append(f"{n}: ended after {ended:.1f} s")
            return took

        made, took = self.cluster.during("creates", "rolling", roll)
        return self.cluster.check_created_topics(made) + f"; {', '.join(took)}"

    @step("a voter is removed, formatted again and added", needs=["rolling_controllers"])
    def replace_voter(self):
        leader = self.cluster.leader()
        chosen = next(n for n in self.cluster.nodes if n != leader)
        node = self.cluster.nodes[chosen]
        words = ["remove-controller", "--controller-id", chosen, "--controller-directory-id"]
        # After a stock controller has lost the leadership, brokers can keep sending requests to it, which fail.
        broker_tool = self.cluster.broker_tool if self.cluster.kind == "quorate" else self.cluster.controller_tool
        rejected = broker_tool("kafka-metadata-quorum", *words, "AAAAAAAAAAAAAAAAAAAAAQ", ok=False)
        check("VoterNotFoundException" in rejected or "is not a voter" in rejected, rejected)
        removed = broker_tool("kafka-metadata-quorum", *words, node.directory_id)
        check("Removed" in removed, removed)
        self.cluster.wait_for_roles({chosen: ("Observer",)})
        node.server.terminate(30)
        if self.kafka.release >= (4, 4):
            gone = self.cluster.broker_tool("kafka-cluster", "unregister-controller", "--id", chosen)
            check(f"Controller {chosen} is no longer registered." in gone, gone)
        shutil.rmtree(node.log_dir)
        node.format("--no-initial-controllers", *self.cluster.format_args)
        node.start()
        # The old directory is still listed as an observer with little lag. The leader adds only a replica that has
        # caught up, and the tool does not retry.
        wait_for_value(
            lambda: self.cluster.wait_for_roles({chosen: ("Observer",)})[chosen],
            lambda replica: replica.directory == node.written_directory_id(),
            45,
            "observer with the new directory",
        )
        added = self.cluster.controller_tool(
            "kafka-metadata-quorum", "--command-config", node.properties, "add-controller"
        )
        check(f"Added controller {chosen}" in added, added)
        replicas = self.voters()
        check(replicas[chosen].directory != node.directory_id, replicas)
        return f"{removed} | {added} | {one_line(rejected, 120)}"

    @step("a voter moves to another port and updates its endpoint", needs=["replace_voter"])
    def move_voter(self):
        leader = self.cluster.leader()
        chosen = next(n for n in self.cluster.nodes if n != leader)
        old, new = self.cluster.move(chosen)
        port = new.rsplit(":", 1)[1]

        # The tool fails during an election.
        wait_for_value(
            lambda: self.cluster.broker_tool("kafka-metadata-quorum", "describe", "--status", ok=False),
            lambda out: f"CONTROLLER://127.0.0.1:{port}" in out,
            30,
            f"port {port} among the voters' endpoints",
        )
        self.voters()
        output = self.cluster.create("after-the-move")
        return f"controller {chosen} from {old} to {new}; {output}"

    # -- the end ------------------------------------------------------------------------------
    @step("the logs of all controllers are valid and contain the last topic", needs=["move_voter"])
    def valid_logs(self):
        self.voters()
        codes = self.cluster.stop()
        check(all(code in (0, 143) for code in codes), codes)
        files = [log for node in self.cluster.nodes.values() for log in sorted(node.metadata_dir.glob("*.log"))]
        outs = in_parallel(
            *[lambda f=f: self.kafka.tool("kafka-dump-log", "--cluster-metadata-decoder", "--files", f) for f in files]
        )
        for file, out in zip(files, outs):
            check("isvalid: false" not in out and "after-the-move" in out, f"{file}: {out[-300:]}")
        return f"exit codes {codes}; {len(files)} segments, every batch valid, after-the-move in each"
