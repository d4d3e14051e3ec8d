"""`quorate rebalance` on stock brokers, and its plans with Kafka's own tool."""

import json
import re
import shlex
import socket

from harness.controllers import in_parallel
from harness.full_cluster import FullCluster, FullClusterSuite
from harness.procs import Server, run, wait_for_value, wait_until
from harness.steps import Skipped, check, step
from harness.stock import write_properties
from harness.topic_admin import TopicAdmin

PARTITIONS = 90
NEW_BROKER = 7
CANNOT_FETCH, SILENT = 8, 9
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule"
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "allow.everyone.if.no.acl.found": "true",
}
BROKERS = {
    **AUTHORIZER,
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.sasl.plain.sasl.jaas.config": f'{PLAIN} required user_alice="secret";',
}


class RebalanceSuite(FullClusterSuite):
    """A broker joins a balanced cluster, and leaves it again."""

    NAME = "rebalance"

    def rebalance(self, *args, seconds=300, expected_code=0, servers=None):
        """Runs the command; returns its output."""
        words = [self.context.quorate, "rebalance", "--bootstrap-server", servers or self.cluster.bootstrap, *args]
        code, output = run([str(word) for word in words], seconds=seconds)
        check(code == expected_code, output[-3000:])
        return output

    def start_rebalance(self, *args):
        """Starts the command in the background."""
        command = [self.context.quorate, "rebalance", "--bootstrap-server", self.cluster.bootstrap, *args]
        return self.context.server(Server("quorate rebalance", command, self.context.log("rebalance"))).start()

    def reassign_slowly(self, replicas):
        """Reassigns partitions of the topic `slow` with Kafka's tool, with a limit that lets no copy end."""
        path = self.context.directory("plans") / "slow.json"
        partitions = [{"topic": "slow", "partition": index, "replicas": [on]} for index, on in replicas.items()]
        path.write_text(json.dumps({"version": 1, "partitions": partitions}))
        self.cluster.broker_tool(
            "kafka-reassign-partitions",
            "--reassignment-json-file",
            path,
            "--execute",
            "--additional",
            "--throttle",
            1000,
        )

    def reassignments(self):
        """The names of the partitions that are being reassigned."""
        return sorted(
            re.findall(
                r"^(\S+): replicas", self.cluster.broker_tool("kafka-reassign-partitions", "--list"), re.MULTILINE
            )
        )

    def wait_until_verified(self, path):
        """Waits until Kafka's tool reports each partition and each move between directories of a plan as completed;
        returns the number of partitions.

        The tool combines the reassignments of the controller with the replicas that a broker knows. So it reports a
        wrong replica set, and not a move in progress, while that broker is behind.
        """
        planned = json.loads(path.read_text())["partitions"]
        expected = len(planned) + sum(
            directory != "any" for entry in planned for directory in entry.get("log_dirs", [])
        )

        def verify():
            lines = self.cluster.broker_tool(
                "kafka-reassign-partitions", "--reassignment-json-file", path, "--verify"
            ).splitlines()
            others = [line for line in lines if not line.endswith((" is completed.", " completed successfully."))]
            return len(lines) - len(others), others

        wait_for_value(verify, lambda seen: seen[0] == expected, 120, f"{expected} completed moves")
        return len(planned)

    def throttles(self):
        """The settings of all topics and running brokers that limit replication."""

        def describe(kind):
            return lambda: self.cluster.broker_tool("kafka-configs", "--entity-type", kind, "--describe")

        found = set()
        for line in "\n".join(in_parallel(describe("topics"), describe("brokers"))).splitlines():
            if not line.startswith(" "):
                entity = line
            elif "throttled" in line or "alter.log.dirs" in line:
                found.add((entity, line.split()[0]))
        return found

    def summary(self, *args):
        """The plan as JSON."""
        return json.loads(self.rebalance("--json", *args))

    def amounts(self):
        """The numbers of replicas and of preferred leaders of each broker."""
        partitions = self.cluster.partitions("orders").values()
        replicas = {n: sum(n in on for _, on, _ in partitions) for n in self.cluster.brokers}
        leaders = {n: sum(on[0] == n for _, on, _ in partitions) for n in self.cluster.brokers}
        return replicas, leaders

    def brokers_command(self, *args):
        """Runs `quorate brokers`; returns its output."""
        code, output = run(
            [str(word) for word in [self.context.quorate, "brokers", *args, *self.cluster.controller_args()]]
        )
        check(code == 0, output)
        return output

    def wait_for_topic(self, topic, fits, what, seconds=90):
        """Waits until all replicas are in sync, and the lists of leaders and of replicas fit; returns the latter."""
        admin = TopicAdmin(self.kafka, self.cluster.brokers)

        def read():
            found = admin.call("Metadata", 9, {"topics": [{"name": topic}], "allowAutoTopicCreation": False})["topics"][
                0
            ]
            partitions = sorted(found["partitions"], key=lambda partition: partition["partitionIndex"])
            return [[partition[key] for partition in partitions] for key in ("leaderId", "replicaNodes", "isrNodes")]

        def is_complete(seen):
            leaders, replicas, isrs = seen
            return replicas and list(map(sorted, replicas)) == list(map(sorted, isrs)) and fits(leaders, replicas)

        return wait_for_value(read, is_complete, seconds, what)[1]

    @step("three brokers hold 90 partitions of factor 3; a fourth broker joins", setup=True)
    def start(self):
        self.cluster = FullCluster(self.context, self.kafka.metadata_release, AUTHORIZER, BROKERS, sasl=True)
        self.cluster.format()
        self.cluster.start()
        self.cluster.start_brokers()
        self.cluster.create("orders", "--partitions", PARTITIONS, "--replication-factor", 3)
        self.kafka.tool(
            "kafka-producer-perf-test", "--topic", "orders", "--num-records", 20000, "--record-size", 1000,
            "--throughput", -1, "--producer-props", f"bootstrap.servers={self.cluster.bootstrap}", "acks=all",
        )  # fmt: skip
        self.cluster.add_broker(NEW_BROKER, "d").format()
        self.cluster.start_brokers(NEW_BROKER)
        replicas, leaders = self.amounts()
        check(replicas[NEW_BROKER] == 0, replicas)
        return f"replicas {replicas}, leaders {leaders}"

    @step("the plan moves at most 68 replicas, and not more than kafka-reassign-partitions --generate", needs=["start"])
    def plan(self):
        self.path = self.context.directory("plans") / "plan.json"
        shown = self.rebalance("--output", self.path)
        planned = self.summary()
        check(planned["movedReplicas"] <= 68, planned)
        for key in ("replicas", "leaders"):
            amounts = [broker["after"][key] for broker in planned["brokers"]]
            check(max(amounts) - min(amounts) <= 1, planned["brokers"])
        topics = self.context.directory("plans") / "topics.json"
        topics.write_text(json.dumps({"version": 1, "topics": [{"topic": "orders"}]}))
        output = self.cluster.broker_tool(
            "kafka-reassign-partitions", "--generate", "--topics-to-move-json-file", topics, "--broker-list", "4,5,6,7"
        )  # fmt: skip
        old, new = [json.loads(line)["partitions"] for line in output.splitlines() if line.startswith("{")]
        old = {entry["partition"]: entry["replicas"] for entry in old}
        generated = sum(len(set(entry["replicas"]) - set(old[entry["partition"]])) for entry in new)
        check(generated >= planned["movedReplicas"], generated)
        return f"{shown.strip().splitlines()[-1]} --generate moves {generated} replicas."

    @step("kafka-reassign-partitions executes and verifies the plan; a second plan is empty", needs=["plan"])
    def kafka_tool(self):
        output = self.cluster.broker_tool(
            "kafka-reassign-partitions", "--reassignment-json-file", self.path, "--execute"
        )
        check("Successfully started partition reassignments" in output, output)

        completed = self.wait_until_verified(self.path)
        check(completed >= 67, completed)

        # The command may ask another broker than the tool did, which has not learned of the last moves yet.
        wait_for_value(self.summary, lambda again: again["plan"]["partitions"] == [], 30, "empty plan")
        return self.amounts()

    @step(
        "a broker is drained by --execute in spite of a crash and an interruption; the throttles are removed, and no "
        "record of a producer is lost",
        needs=["kafka_tool"],
    )
    def drain(self):
        self.cluster.assign("payments", "7:4:5", "7:5:6", "7:6:4")
        words = ["--remove-brokers", NEW_BROKER, "--execute", "--batch-size", 10, "--throttle"]

        def work():
            first = self.start_rebalance(*words, "50kB")
            first.wait_for(" left\n", 60)
            self.cluster.brokers[5].server.kill()
            self.cluster.start_brokers(5)
            check(first.alive(), first.text())
            first.kill()
            return self.rebalance(*words, "500kB")

        produced, output = self.cluster.during("produces", "payments", work)
        read = self.cluster.stream("reads", "payments", "payments")
        check(
            produced["errors"] == [] and read["distinct"] == read["count"] == produced["acknowledged"],
            f"{produced} {read}",
        )
        replicas, leaders = self.amounts()
        check(replicas == {4: 90, 5: 90, 6: 90, 7: 0} and max(leaders.values()) <= 32, f"{replicas} {leaders}")
        self.cluster.wait_until_in_sync("orders")
        for kind, name in (("brokers", 4), ("topics", "orders")):
            configs = self.cluster.broker_tool(
                "kafka-configs", "--entity-type", kind, "--entity-name", name, "--describe"
            )
            check("throttled" not in configs, configs)
        return " | ".join([f"{read['count']} records", *output.splitlines()[-4:]])

    @step(
        "a demoted broker leads nothing; a topic stays in its pool of labelled brokers, and follows the labels",
        needs=["start"],
    )
    def labels(self):
        if self.cluster.kind != "quorate":
            raise Skipped("Kafka's controllers have no labels and marks")
        for broker in (4, 5):
            self.brokers_command("label", broker, "disk=ssd")
        words = ["topics", "create", "pool", "-p", "4", "-r", "2", "-c", "quorate.placement.pool=disk=ssd"]
        code, output = run([str(self.context.quorate), *words, "--bootstrap-server", self.cluster.bootstrap])
        check(code == 0, output)
        self.wait_for_topic(
            "pool", lambda _, replicas: all(set(on) == {4, 5} for on in replicas), "replicas on 4 and 5"
        )

        self.brokers_command("label", 4, "--remove", "disk")
        self.brokers_command("label", 6, "disk=ssd")
        self.rebalance("--controllers", self.cluster.reachable_controllers, "--topics", "pool", "--execute")
        self.wait_for_topic(
            "pool", lambda _, replicas: all(set(on) == {5, 6} for on in replicas), "replicas on 5 and 6"
        )

        output = self.brokers_command("demote", 6)
        for topic in ("pool", "orders"):
            self.wait_for_topic(topic, lambda leaders, _: 6 not in leaders, f"other leaders of {topic} than 6")
        self.brokers_command("restore", 6)
        return output

    @step("a broker with a topic that an ACL hides is not reported as drained", needs=["start"])
    def hidden_topic(self):
        login = {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.jaas.config": f'{PLAIN} required username="alice" password="secret";',
        }
        config = write_properties(self.context.directory("plans") / "alice.properties", login)
        self.cluster.broker_tool("kafka-acls", "--add", "--deny-principal", "User:alice", "--topic", "hidden")
        self.cluster.assign("hidden", str(NEW_BROKER))
        # The command finds a hidden topic only in the log directories, and the broker creates the log later.
        log_dirs = self.cluster.brokers[NEW_BROKER].log_dirs
        wait_until(lambda: any((path / "hidden-0").is_dir() for path in log_dirs), 60, "log of hidden-0")
        self.cluster.wait_until_in_sync("hidden")

        words = ["--remove-brokers", NEW_BROKER, "--add-brokers", "4,5,6", "--execute"]
        servers = self.cluster.brokers[NEW_BROKER].sasl_address
        refused = self.rebalance(*words, "--command-config", config, servers=servers, expected_code=1)
        check("Broker 7 keeps hidden-0: this user cannot see the topic" in refused, refused)

        output = self.rebalance(*words)
        check("\n1 of " in output and ", 0 to other directories" in output, output)
        return refused.splitlines()[-1]

    @step("a refusal leaves the moves of another tool and its limits alone", needs=["hidden_topic"])
    def refusals(self):
        self.cluster.assign("slow", "7", "4", "4")
        self.kafka.tool(
            "kafka-producer-perf-test", "--topic", "slow", "--num-records", 45000, "--record-size", 1000,
            "--throughput", -1, "--producer-props", f"bootstrap.servers={self.cluster.bootstrap}",
            "partitioner.adaptive.partitioning.enable=false",
        )  # fmt: skip
        self.reassign_slowly({1: 5, 2: NEW_BROKER})
        # The topic and the brokers 4, 5 and 7 each have a setting for leaders and one for followers.
        before = wait_for_value(self.throttles, lambda found: len(found) >= 8, 30, "limits on all brokers of the moves")

        words = ["--remove-brokers", NEW_BROKER, "--execute", "--add-brokers"]
        typo = self.rebalance(*words, 99, expected_code=1)
        check("broker 99 is not running" in typo, typo)
        limited = self.rebalance(*words, 6, "--throttle", "10MB", expected_code=1)
        check("another tool limits" in limited, limited)
        after = in_parallel(self.reassignments, self.throttles)
        check(before and after == [["slow-1", "slow-2"], before], after)
        return typo

    @step(
        "a cancellation is printed; a broker is not drained while another tool moves a replica off it; the recommended "
        "commands work",
        needs=["refusals"],
    )
    def other_tool(self):
        words = ["--remove-brokers", NEW_BROKER, "--add-brokers", 6, "--execute"]
        first = self.start_rebalance(*words)
        first.wait_for("waiting for reassignments in progress", 60)
        check("\ncancelled the reassignment of slow-2 to brokers [7]" in first.text(), first.text())
        # This ends the move that the command waits for, and moves the partition that it has planned to move.
        self.reassign_slowly({0: 5, 1: 4})
        check(first.wait_for_exit(60) == 1, first.text())
        check("Broker 7 keeps slow-0: a reassignment is in progress" in first.text(), first.text())

        refused = self.rebalance(*words, "--throttle", "50MiB", expected_code=1)
        commands = [shlex.split(line) for line in refused.splitlines() if line.startswith("  kafka-configs")]
        in_parallel(*[lambda command=command: self.kafka.tool(*command) for command in commands])
        wait_for_value(
            self.throttles,
            lambda found: not any("throttled.rate" in setting for _, setting in found),
            30,
            "removal of the rates",
        )
        self.rebalance(*words, "--throttle", "50MiB")
        wait_for_value(
            lambda: {index: on for index, (_, on, _) in self.cluster.partitions("slow").items()},
            lambda replicas: replicas == {0: [5], 1: [4], 2: [4]},
            30,
            "replicas of slow on the brokers 5, 4 and 4",
        )
        return " ".join(commands[0])

    @step(
        "the limits of others and default rates are as before afterwards, also if the receiver fails and the command "
        "is interrupted",
        needs=["other_tool"],
    )
    def other_limits(self):
        def limit(entity, setting):
            settings = f"leader.replication.throttled.{setting},follower.replication.throttled.{setting}"
            return lambda: self.cluster.broker_tool(
                "kafka-configs", "--entity-type", *entity, "--alter", "--add-config", settings
            )

        in_parallel(
            limit(["topics", "--entity-name", "orders"], "replicas=*"),
            limit(["brokers", "--entity-default"], "rate=900000000"),
        )
        before = wait_for_value(
            self.throttles,
            lambda found: all(any(name in entity for entity, _ in found) for name in ("orders", "slow", "Default")),
            30,
            "limits of orders, of slow and of all brokers",
        )

        first = self.start_rebalance(
            "--topics", "slow", "--by", "bytes", "--add-brokers", NEW_BROKER, "--execute", "--throttle", "1kB"
        )
        wait_until(self.reassignments, 60, "reassignment")
        self.cluster.brokers[NEW_BROKER].server.terminate(60)
        first.wait_for("run it again with 7 among --remove-brokers", 60)
        first.kill()

        words = ["--remove-brokers", NEW_BROKER, "--topics", "slow", "--execute", "--throttle", "10MB"]
        output = self.rebalance(*words)
        check("\ncancelled the reassignment of slow-" in output, output)
        # Broker 7 is stopped and has no replicas now, but it is no typo.
        self.rebalance(*words)
        wait_for_value(
            lambda: self.throttles() ^ before, lambda changed: not changed, 30, "return to the earlier limits"
        )
        return sorted(setting for _, setting in before)

    @step(
        "under load, --continuous fills a broker, moves no replica while it restarts, and replaces it when it is killed for "
        "good; three replicas are in sync again, and no record is lost",
        needs=["start"],
    )
    def continuous(self):
        # It has no replicas, and runs only if the steps before are not selected.
        broker = self.cluster.brokers[NEW_BROKER]
        broker.server.terminate(60)
        self.cluster.assign("ledger", "4:5:6", "5:6:4", "6:4:5", "4:6:5")
        words = [
            "--continuous",
            "--topics",
            "ledger",
            "--interval",
            1,
            "--timeout",
            5,
            "--throttle",
            "50MB",
            "--replace-after",
        ]

        def count(replicas):
            return sum(NEW_BROKER in on for on in replicas)

        def work():
            first = self.start_rebalance(*words, 600, "--controllers", self.cluster.reachable_controllers)
            broker.start()
            first.wait_for("done: ", 90)
            filled = self.wait_for_topic(
                "ledger", lambda _, replicas: count(replicas) == 3, "3 replicas on the new broker"
            )

            broker.server.terminate(60)
            first.wait_for("for a restart of broker 7", 60)
            broker.start()
            restarted = self.wait_for_topic("ledger", lambda *_: True, "full ISRs after the restart")
            wait_until(lambda: first.text().endswith(("balance.\n", "balanced.\n")), 60, "plan without moves")
            since_stop = first.text().partition("for a restart of")[2]
            check(
                first.terminate(30) == 0 and restarted == filled and "replicas move to" not in since_stop, first.text()
            )

            second = self.start_rebalance(*words, 1)
            broker.server.kill()
            replicas = self.wait_for_topic(
                "ledger", lambda _, replicas: count(replicas) == 0, "replacement of the dead broker"
            )
            check(second.terminate(30) == 0 and all(len(on) == 3 for on in replicas), f"{replicas} {second.text()}")
            return replicas

        produced, replicas = self.cluster.during("produces", "ledger", work)
        read = self.cluster.stream("reads", "ledger", "ledger")
        check(
            produced["errors"] == [] and read["distinct"] == read["count"] == produced["acknowledged"],
            f"{produced} {read}",
        )
        return f"{read['count']} records, replicas {replicas}"

    @step(
        "under load, --continuous replaces a dead broker beside one that cannot fetch and one that does not respond; it "
        "names both, cancels the moves that stall, and no record is lost",
        needs=["start"],
    )
    def broken_brokers(self):
        self.cluster.start_brokers(NEW_BROKER)
        self.cluster.assign("vault", *["4:5", "5:6", "6:7", "7:4"] * 3)

        wrong_password = {
            "inter.broker.listener.name": "SASL",
            "sasl.mechanism.inter.broker.protocol": "PLAIN",
            "listener.name.sasl.plain.sasl.jaas.config": f'{PLAIN} required username="alice" password="wrong";',
        }
        words = ["--continuous", "--topics", "vault", "--interval", 1, "--timeout", 5, "--throttle", "50MB"]

        def is_repaired(_, replicas):
            return all(len(on) == 2 and set(on) <= {4, 5, 6} for on in replicas)

        def work():
            self.cluster.start_brokers(CANNOT_FETCH, SILENT)
            command = self.start_rebalance(*words, "--replace-after", 1, "--cancel-after", 25)
            # The broker dies while moves to the one that cannot fetch are in progress.
            admin = TopicAdmin(self.kafka, self.cluster.brokers)
            request = {"topics": [{"name": "vault"}], "allowAutoTopicCreation": False}

            def partitions():
                return admin.call("Metadata", 9, request)["topics"][0]["partitions"]

            wait_until(lambda: any(CANNOT_FETCH in it["replicaNodes"] for it in partitions()), 90, "move that stalls")
            self.cluster.brokers[NEW_BROKER].server.kill()

            replicas = self.wait_for_topic("vault", is_repaired, "replacement of the dead broker", seconds=400)
            command.wait_for(f"Broker {CANNOT_FETCH} gets no replicas for now", 60)
            for text in (f"Broker {SILENT} gets no replicas until it responds", "; cancelled the move of vault-"):
                check(text in command.text(), command.text())
            check(command.terminate(60) == 0, command.text())
            return replicas

        # Connections to this address are established, and never get a response.
        with socket.create_server(("127.0.0.1", 0), backlog=1024) as silent:
            wrong_address = {"advertised.listeners": f"PLAINTEXT://127.0.0.1:{silent.getsockname()[1]}"}
            broken = [self.cluster.add_broker(CANNOT_FETCH, "e", entries=wrong_password)]
            broken.append(self.cluster.add_broker(SILENT, "f", entries=wrong_address))
            in_parallel(*[broker.format for broker in broken])
            produced, replicas = self.cluster.during("produces", "vault", work)

        for broker in broken:
            broker.server.terminate(60)
        read = self.cluster.stream("reads", "vault", "vault")
        check(
            produced["errors"] == [] and read["distinct"] == read["count"] == produced["acknowledged"],
            f"{produced} {read}",
        )
        return f"{read['count']} records, replicas {replicas}"
