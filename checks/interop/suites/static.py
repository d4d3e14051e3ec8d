"""A cluster with static voters, and its upgrade to dynamic voters."""

import re
import time

from harness.controllers import Controller, in_parallel
from harness.full_cluster import FullCluster, FullClusterSuite
from harness.procs import free_ports, wait_for_value, wait_until
from harness.steps import Skipped, check, one_line, step

VOTER = ("Leader", "Follower")
JOINING = 7


class StaticSuite(FullClusterSuite):
    """Static voters of an older release: a handover, a crash, upgrades, and a controller that joins automatically."""

    NAME = "static"

    joining = None

    def kraft_version(self):
        out = self.cluster.controller_tool("kafka-features", "describe")
        found = re.search(r"Feature: kraft.version.*FinalizedVersionLevel: (\d+)", out)
        return found and int(found[1])

    def wait_until_voters_report_versions(self):
        """Waits until the leader would accept kraft.version 1. A static voter reports its versions to each new leader,
        but only one fetch timeout after it has become a follower."""
        wait_for_value(
            lambda: self.cluster.broker_tool(
                "kafka-features", "upgrade", "--feature", "kraft.version=1", "--dry-run", ok=False
            ),
            lambda out: "kraft.version can be upgraded to 1" in out,
            60,
            "successful dry run of the upgrade to kraft.version 1",
        )

    # -- static voters ------------------------------------------------------------------------
    @step("a cluster with controller.quorum.voters starts with kraft.version 0", setup=True)
    def start(self):
        entries = {"broker.session.timeout.ms": 9000}
        self.cluster = FullCluster(self.context, self.kafka.older_metadata_release, entries, static=True)
        output = self.cluster.format()
        self.cluster.start()
        self.cluster.start_brokers()
        self.cluster.wait_for_roles({**dict.fromkeys((1, 2, 3), VOTER), **dict.fromkeys((4, 5, 6), ("Observer",))})
        check(self.kraft_version() == 0, self.kraft_version())
        return one_line(output[0])

    @step("add-controller and remove-controller are rejected for static voters", needs=["start"])
    def rejected(self):
        node = self.cluster.nodes[1]
        add, remove = in_parallel(
            lambda: self.cluster.controller_tool(
                "kafka-metadata-quorum", "--command-config", node.properties, "add-controller", ok=False
            ),
            lambda: self.cluster.controller_tool(
                "kafka-metadata-quorum", "remove-controller", "--controller-id", 1,
                "--controller-directory-id", "AAAAAAAAAAAAAAAAAAAAAQ", ok=False,
            ),
        )  # fmt: skip
        for out in (add, remove):
            check("UnsupportedVersionException" in out, out)
        return f"{one_line(add, 120)} | {one_line(remove, 120)}"

    @step("SIGTERM of the leader during creates: another one leads, and no acknowledged topic is lost", needs=["start"])
    def hand_over(self):
        def end():
            dead = self.cluster.leader()
            began = time.monotonic()
            self.cluster.nodes[dead].server.terminate(30)
            ended = time.monotonic() - began
            leader = self.cluster.leader()
            check(leader != dead, f"{dead} still leads")
            self.cluster.start()
            return f"{dead} ended after {ended:.1f} s, {leader} leads"

        made, output = self.cluster.during("creates", "handed", end)
        return f"{output}; {self.cluster.check_created_topics(made)}"

    @step("kill -9 of the leader during creates: no acknowledged topic is lost", needs=["start"])
    def crash(self):
        def crash():
            dead = self.cluster.crash_active()
            leader = self.cluster.leader()
            check(leader != dead, f"{dead} still leads")
            self.cluster.start()
            return f"{dead} killed, {leader} leads"

        made, output = self.cluster.during("creates", "crashed", crash)
        return f"{output}; {self.cluster.check_created_topics(made)}"

    # -- dynamic voters -----------------------------------------------------------------------
    @step(
        "kafka-features upgrades to the brokers' release and to kraft.version 1, and voters have directory ids",
        needs=["start"],
    )
    def upgrade(self):
        if self.cluster.kind == "jvm" and self.kafka.release < (4, 1):
            raise Skipped("Kafka's controllers can upgrade kraft.version since 4.1")
        self.cluster.wait_for_roles(dict.fromkeys((1, 2, 3), VOTER))
        self.wait_until_voters_report_versions()
        check(self.kraft_version() == 0, "the dry run has changed kraft.version")

        # The release enables ELR, which needs a chosen minimum ISR.
        default = ["--entity-type", "brokers", "--entity-default"]
        self.cluster.broker_tool("kafka-configs", "--alter", *default, "--add-config", "min.insync.replicas=1")
        output = self.cluster.broker_tool("kafka-features", "upgrade", "--release-version", self.kafka.metadata_release)
        check("metadata.version was upgraded to" in output, output)
        if self.kraft_version() == 0:
            output += self.cluster.broker_tool("kafka-features", "upgrade", "--feature", "kraft.version=1")
        check("kraft.version was upgraded to 1" in output and self.kraft_version() == 1, output)
        directories = {n: node.written_directory_id() for n, node in self.cluster.nodes.items()}

        def known():
            return {n: self.cluster.replicas().get(n, ("", ""))[1] for n in directories} == directories

        wait_until(known, 30, f"directories {directories} among the voters")
        return f"{output}; {directories}"

    @step("a controller with controller.quorum.auto.join.enable becomes a voter", needs=["upgrade"])
    def joins(self):
        if self.cluster.kind == "jvm" and self.kafka.release < (4, 2):
            raise Skipped("Kafka's controllers can join automatically since 4.2")
        discovery = {
            "controller.quorum.bootstrap.servers": self.cluster.bootstrap_controllers,
            "controller.quorum.auto.join.enable": "true",
        }
        self.joining = Controller(self.cluster, JOINING, f"127.0.0.1:{free_ports(1)}", discovery=discovery)
        self.joining.format("--no-initial-controllers", *self.cluster.format_args)
        self.joining.start()
        replicas = self.cluster.wait_for_roles(dict.fromkeys((1, 2, 3, JOINING), VOTER))
        check(replicas[JOINING].directory == self.joining.written_directory_id(), replicas)
        return {n: replica.role for n, replica in replicas.items()}

    @step("with one of four voters down, a create succeeds", needs=["joins"])
    def four_voters(self):
        leader = self.cluster.leader()
        dead = 1 if leader == JOINING else leader
        self.cluster.nodes[dead].server.kill()
        output = self.cluster.create("of-three", "--partitions", 2, "--replication-factor", 3)
        self.cluster.start()
        self.cluster.wait_for_roles(dict.fromkeys((1, 2, 3, JOINING), VOTER))
        return f"{dead} killed; {output}"

    # -- the end ------------------------------------------------------------------------------
    @step("after kill -9 and a restart of all controllers, the log contains the voters", needs=["upgrade"])
    def restart(self):
        self.cluster.crash()
        self.cluster.start()
        self.cluster.wait_for_roles(dict.fromkeys((1, 2, 3), VOTER))
        node = self.cluster.nodes[1]
        files = sorted([*node.metadata_dir.glob("*.log"), *node.metadata_dir.glob("*.checkpoint")])
        outs = in_parallel(
            *[lambda f=f: self.kafka.tool("kafka-dump-log", "--cluster-metadata-decoder", "--files", f) for f in files]
        )
        everything = "\n".join(outs)
        check("isvalid: false" not in everything, "an invalid batch")
        voters = [line for line in everything.splitlines() if "KRaftVoters" in line]
        check("KRaftVersion" in everything and voters, f"no voters in {len(everything.splitlines())} lines")
        check(node.written_directory_id() in voters[-1], voters[-1])
        return one_line(voters[-1])
