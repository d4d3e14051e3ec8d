"""Kafka's command-line tools on a full cluster."""

import json
import re

from harness.controllers import in_parallel
from harness.full_cluster import FullCluster, FullClusterSuite
from harness.procs import wait_for_value
from harness.steps import Skipped, check, one_line, step, without_traces
from harness.topic_admin import TopicAdmin

RECORDS = 1000


def wait_for_output(describe, present=(), absent=()):
    """Calls `describe` until its output has all texts of `present` and none of `absent`; returns that output.

    A change is acknowledged when the controllers have committed it. The brokers apply it later.
    """

    def fits(out):
        return all(text in out for text in present) and not any(text in out for text in absent)

    return wait_for_value(describe, fits, 30, f"output with {list(present)} and without {list(absent)}")


class ToolsSuite(FullClusterSuite):
    """Every tool of Kafka on three controllers and three stock brokers."""

    NAME = "tools"

    def config(self, kind, name, *args, **kwargs):
        """Runs kafka-configs for one entity, or for the default entity if there is no name."""
        words = ["--entity-type", kind, *(["--entity-name", name] if name else ["--entity-default"])]
        return self.cluster.broker_tool("kafka-configs", *words, *args, **kwargs)

    def alter_and_describe(self, kind, name, entries, shown=None):
        """Sets and describes configurations of an entity; returns the output of both commands."""
        output = self.config(kind, name, "--alter", "--add-config", entries)
        check("Completed updating" in output, output)
        expected = shown or re.sub(r"\[.*?\]", "", entries).split(",")
        out = wait_for_output(lambda: self.config(kind, name, "--describe"), expected)
        return f"{output.splitlines()[-1]} {out.splitlines()[-1].strip()}"

    def rejected(self, tool, cases):
        """Runs commands that must fail, each with its expected message; returns the lines with the messages."""

        def run(words, message):
            out = self.cluster.broker_tool(tool, *words, ok=False)
            lines = [line for line in out.splitlines() if message in line]
            if lines:
                return lines[0][:160]
            errors = [line for line in without_traces(out).splitlines() if "Exception" in line or "rror" in line]
            return f"no {message!r} from {' '.join(words)}: {one_line(errors[-1] if errors else out)}"

        lines = in_parallel(*[lambda case=case: run(*case) for case in cases])
        wrong = [line for line in lines if line.startswith("no ")]
        check(not wrong, "\n".join(wrong))
        return " | ".join(lines)

    # -- start --------------------------------------------------------------------------------
    @step("quorate format formats the directories of three voters, and kafka-storage those of brokers", setup=True)
    def format(self):
        self.cluster = FullCluster(self.context, self.kafka.metadata_release)
        output = self.cluster.format()
        check(all("Formatting dynamic metadata voter directory" in out for out in output), output)
        return output[0]

    @step("kafka-storage info reads our directory, and format rejects a formatted directory", needs=["format"])
    def formatted_directory(self):
        node = self.cluster.nodes[1]
        words = ["--config", node.properties, "--cluster-id", self.cluster.cluster_id, "--no-initial-controllers"]
        info, again, ours = in_parallel(
            lambda: self.kafka.tool("kafka-storage", "info", "--config", node.properties),
            lambda: self.kafka.tool("kafka-storage", "format", *words, ok=False),
            lambda: node.format("--no-initial-controllers", ok=False),
        )
        check(f"cluster.id={self.cluster.cluster_id}" in info and node.directory_id in info, info)
        for out in (again, ours):
            check("is already formatted" in out, out)
        return re.sub(r"\S*/interop-\S+", "DIR", info + again)

    @step("three controllers and three brokers start", needs=["format"])
    def start(self):
        self.cluster.start()
        self.cluster.start_brokers()
        return f"{self.cluster.bootstrap_controllers}; {self.cluster.bootstrap}"

    # -- the quorum ---------------------------------------------------------------------------
    @step(
        "kafka-metadata-quorum shows three voters and three observers, through controllers and brokers", needs=["start"]
    )
    def quorum(self):
        self.cluster.wait_for_roles(
            {**dict.fromkeys((1, 2, 3), ("Leader", "Follower")), **dict.fromkeys((4, 5, 6), ("Observer",))}
        )
        controller, broker, people = in_parallel(
            lambda: self.cluster.controller_tool("kafka-metadata-quorum", "describe", "--status"),
            lambda: self.cluster.broker_tool("kafka-metadata-quorum", "describe", "--status"),
            lambda: self.cluster.broker_tool("kafka-metadata-quorum", "describe", "--replication", "--human-readable"),
        )
        for out in (controller, broker):
            check(f"ClusterId:              {self.cluster.cluster_id}" in out, out)
            for node in self.cluster.nodes.values():
                host, port = node.address.rsplit(":", 1)
                check(f'"endpoints": ["CONTROLLER://{host}:{port}"]' in out and node.directory_id in out, out)
        check("ms ago" in people, people)
        return controller

    @step("kafka-cluster shows the cluster id and the endpoints, through brokers and controllers", needs=["start"])
    def kafka_cluster(self):
        id_broker, id_controller, brokers, controllers = in_parallel(
            lambda: self.cluster.broker_tool("kafka-cluster", "cluster-id"),
            lambda: self.cluster.controller_tool("kafka-cluster", "cluster-id"),
            lambda: self.cluster.broker_tool("kafka-cluster", "list-endpoints"),
            lambda: self.cluster.controller_tool("kafka-cluster", "list-endpoints"),
        )
        for out in (id_broker, id_controller):
            check(f"Cluster ID: {self.cluster.cluster_id}" in out, out)
        for n, broker in self.cluster.brokers.items():
            port = broker.address.rsplit(":", 1)[1]
            check(re.search(rf"^{n}\s+127.0.0.1\s+{port}\s+\S+.*broker", brokers, re.MULTILINE), brokers)
        for n, node in self.cluster.nodes.items():
            port = node.address.rsplit(":", 1)[1]
            check(re.search(rf"^{n}\s+127.0.0.1\s+{port}\s.*controller", controllers, re.MULTILINE), controllers)
        return f"{id_broker} | {brokers} | {controllers}"

    @step("kafka-features shows the same features through brokers and controllers", needs=["start"])
    def features(self):
        outs = in_parallel(
            lambda: self.cluster.broker_tool("kafka-features", "describe"),
            lambda: self.cluster.controller_tool("kafka-features", "describe"),
        )
        levels = [dict(re.findall(r"Feature: (\S+).*FinalizedVersionLevel: (?!0\t)(\S+)", out)) for out in outs]
        check(levels[0] == levels[1], levels)
        check(levels[0].get("metadata.version", "").startswith(self.kafka.metadata_release), outs)
        check(levels[0].get("kraft.version") == "1", outs)
        return levels[0]

    # -- topics -------------------------------------------------------------------------------
    @step("kafka-topics creates, describes, lists, grows and deletes topics", needs=["start"])
    def topics(self):
        created = in_parallel(
            lambda: self.cluster.create("orders", "--partitions", 3, "--replication-factor", 3),
            lambda: self.cluster.create(
                "payments", "--partitions", 2, "--replication-factor", 2, "--config", "retention.ms=60000"
            ),
            lambda: self.cluster.create("short-lived", "--partitions", 1),
            lambda: self.cluster.create("placed", "--replica-assignment", "4:5,5:6,6:4"),
        )
        check("Created topic orders." in created[0], created)

        # The tool looks a topic up on any broker before it alters, deletes or describes it.
        admin = TopicAdmin(self.kafka, self.cluster.brokers)
        for topic in ("orders", "payments", "short-lived", "placed"):
            admin.wait_for(topic, lambda state: state.replicas, f"{topic} on all brokers")

        self.cluster.topics("--alter", "--topic", "orders", "--partitions", 5)
        _, listed, described = in_parallel(
            lambda: self.cluster.topics("--delete", "--topic", "short-lived"),
            lambda: self.cluster.topics("--list"),
            lambda: self.cluster.topics("--describe", "--topic", "payments"),
        )
        check({"orders", "payments", "placed"} <= set(listed.split()), listed)
        check("retention.ms=60000" in described and "ReplicationFactor: 2" in described, described)
        orders = wait_for_value(
            lambda: self.cluster.wait_until_in_sync("orders"),
            lambda partitions: len(partitions) == 5,
            30,
            "5 partitions",
        )
        racks = [sorted(replicas) for _, replicas, _ in orders.values()]
        check(racks == [[4, 5, 6]] * 5, racks)
        placed = self.cluster.wait_until_in_sync("placed")
        check([replicas for _, replicas, _ in placed.values()] == [[4, 5], [5, 6], [6, 4]], placed)
        return f"{created[0]} 5 partitions on three racks, {placed}"

    @step("invalid topic requests fail with Kafka's errors", needs=["topics"])
    def rejected_topics(self):
        cases = [
            (["--create", "--topic", "orders"], "TopicExistsException: Topic 'orders' already exists."),
            (["--create", "--topic", "wide", "--replication-factor", "5"],
             "InvalidReplicationFactorException: Unable to replicate the partition 5 time(s): The target replication "
             "factor of 5 cannot be reached because only 3 broker(s) are registered."),
            (["--create", "--topic", "bad name"],
             "InvalidTopicException: Topic name is invalid: 'bad name' contains one or more characters other than ASCII "
             "alphanumerics, '.', '_' and '-'"),
            (["--create", "--topic", "odd", "--config", "retention.ms=soon"],
             "Invalid value soon for configuration retention.ms: Not a number of type LONG"),
            (["--create", "--topic", "odd", "--replica-assignment", "4:9"],
             "InvalidReplicaAssignmentException: The manual partition assignment includes broker 9, but no such broker "
             "is registered."),
            (["--alter", "--topic", "orders", "--partitions", "2"],
             "InvalidPartitionsException: The topic orders currently has 5 partition(s); 2 would not be an increase."),
            (["--delete", "--topic", "nowhere"], "does not exist"),
        ]  # fmt: skip
        output = self.rejected("kafka-topics", cases)
        listed = self.cluster.topics("--list").split()
        check("odd" not in listed and "wide" not in listed, listed)
        return output

    # -- configurations -----------------------------------------------------------------------
    @step("kafka-configs sets, shows and deletes configurations of topics and groups", needs=["topics"])
    def configs_topics_groups(self):
        output = in_parallel(
            lambda: self.alter_and_describe("topics", "orders", "retention.ms=3600000,cleanup.policy=compact"),
            lambda: self.alter_and_describe("groups", "readers", "consumer.session.timeout.ms=50000"),
        )
        self.config("topics", "orders", "--alter", "--delete-config", "cleanup.policy")
        wait_for_output(
            lambda: self.config("topics", "orders", "--describe"), ["retention.ms=3600000"], absent=["cleanup.policy"]
        )
        return " | ".join(output)

    @step("kafka-configs sets configurations of one broker, of all brokers, and of broker loggers", needs=["start"])
    def configs_brokers(self):
        output = in_parallel(
            lambda: self.alter_and_describe("brokers", "4", "log.cleaner.threads=2"),
            lambda: self.alter_and_describe("brokers", None, "message.max.bytes=2000000"),
            lambda: self.alter_and_describe("broker-loggers", "5", "kafka.server.ReplicaManager=DEBUG"),
            lambda: self.cluster.controller_tool(
                "kafka-configs",
                "--entity-type",
                "brokers",
                "--entity-default",
                "--alter",
                "--add-config",
                "log.retention.ms=7200000",
            ),
        )
        wait_for_output(
            lambda: self.config("brokers", "4", "--describe", "--all"),
            ["log.cleaner.threads=2", "log.retention.ms=7200000"],
        )
        return " | ".join(output)

    @step("kafka-configs sets SCRAM credentials, quotas and client metrics", needs=["start"])
    def configs_others(self):
        output = in_parallel(
            lambda: self.alter_and_describe(
                "users", "alice", "SCRAM-SHA-256=[iterations=4096,password=secret]",
                ["SCRAM credential configs for user-principal 'alice' are SCRAM-SHA-256=iterations=4096"],
            ),
            lambda: self.alter_and_describe("users", "bob", "producer_byte_rate=1048576", ["producer_byte_rate=1048576.0"]),
            lambda: self.alter_and_describe("users", None, "controller_mutation_rate=500", ["controller_mutation_rate=500.0"]),
            lambda: self.alter_and_describe("clients", "app", "consumer_byte_rate=2048", ["consumer_byte_rate=2048.0"]),
            lambda: self.alter_and_describe("ips", "10.1.2.3", "connection_creation_rate=100", ["connection_creation_rate=100.0"]),
            lambda: self.alter_and_describe("client-metrics", "cm", "interval.ms=10000,match=[client_id=app.*]", ["interval.ms=10000"]),
        )  # fmt: skip
        in_parallel(
            lambda: self.config("users", "alice", "--alter", "--delete-config", "SCRAM-SHA-256"),
            lambda: self.config("users", "bob", "--alter", "--delete-config", "producer_byte_rate"),
        )
        wait_for_output(
            lambda: self.cluster.broker_tool("kafka-configs", "--entity-type", "users", "--describe"),
            absent=["SCRAM-SHA-256", "producer_byte_rate"],
        )
        return " | ".join(output)

    @step("invalid configurations are rejected with Kafka's errors", needs=["topics"])
    def rejected_configs(self):
        # Older tools describe the topic first, and brokers report an unknown topic without a message.
        text = " The topic 'nowhere' does not exist." if self.kafka.release >= (4, 3) else ""
        unknown = f"UnknownTopicOrPartitionException:{text}"
        cases = [
            (["topics", "nowhere", "retention.ms=1"], unknown),
            (["topics", "orders", "retention.ms=soon"],
             "InvalidConfigurationException: Invalid value soon for configuration retention.ms: Not a number of type LONG"),
            (["topics", "orders", "min.insync.replicas=0"],
             "InvalidConfigurationException: Invalid value 0 for configuration min.insync.replicas: Value must be at least 1"),
            (["topics", "orders", "no.such.key=1"], "InvalidConfigurationException: Unknown topic config name: no.such.key"),
            (["brokers", "4", "log.cleaner.threads=many"],
             "InvalidRequestException: Invalid value many for configuration log.cleaner.threads: Not a number of type INT"),
            (["users", "alice", "SCRAM-SHA-256=[iterations=1,password=x]"], "Iterations 1 is less than the minimum 4096"),
            (["client-metrics", "cm", "interval.ms=1"],
             "InvalidRequestException: Invalid value 1 for interval.ms, interval must be between 100 and 3600000"),
            (["groups", "readers", "consumer.session.timeout.ms=soon"],
             "InvalidConfigurationException: Invalid value soon for configuration consumer.session.timeout.ms: Not a number "
             "of type INT"),
            (["users", "bob", "no_such_quota=1"], "no_such_quota"),
        ]  # fmt: skip

        def words(kind, name, entries):
            return ["--entity-type", kind, "--entity-name", name, "--alter", "--add-config", entries]

        return self.rejected("kafka-configs", [(words(*entity), message) for entity, message in cases])

    # -- data ---------------------------------------------------------------------------------
    @step("an idempotent producer writes records, and a consumer group reads each of them once", needs=["topics"])
    def group(self):
        written = self.cluster.stream("writes", "orders", RECORDS)
        check(written == {"acknowledged": RECORDS, "errors": []}, written)
        read = self.cluster.stream("reads", "orders", "readers")
        check(read["count"] == read["distinct"] == RECORDS, read)
        out = self.cluster.broker_tool("kafka-consumer-groups", "--describe", "--group", "readers")
        offsets = re.findall(r"^readers\s+orders\s+\d+\s+(\d+)\s+(\d+)\s+0\s", out, re.MULTILINE)
        check(sum(int(end) for _, end in offsets) == RECORDS, out)
        return f"{RECORDS} written and read once each; kafka-consumer-groups shows no lag"

    @step("consumers read committed transactions, and no aborted or fenced ones", needs=["topics"])
    def transactions(self):
        fenced = self.cluster.stream("transactions", "payments", "tx-1")
        check(fenced["fenced"] in ("_FENCED", "INVALID_PRODUCER_EPOCH", "PRODUCER_FENCED"), fenced)
        read = self.cluster.stream("reads", "payments", "auditors")
        check(read["values"] == [f"committed-{n}" for n in range(5)], read)
        return f"{read['values']}; the first producer: {fenced['fenced']}"

    @step("a consumer of the new group protocol reads all records", needs=["group"])
    def newer_group(self):
        out = self.cluster.broker_tool(
            "kafka-console-consumer", "--topic", "orders", "--group", "newer", "--from-beginning",
            "--max-messages", RECORDS, "--timeout-ms", 30000, "--consumer-property", "group.protocol=consumer",
        )  # fmt: skip
        check(f"Processed a total of {RECORDS} messages" in out, out[-400:])
        return f"Processed a total of {RECORDS} messages"

    @step("a share group reads records", needs=["transactions"])
    def share_group(self):
        if self.kafka.release < (4, 2):
            raise Skipped("share groups need Kafka 4.2")
        self.config("groups", "sharers", "--alter", "--add-config", "share.auto.offset.reset=earliest")
        words = ["--topic", "orders", "--group", "sharers", "--max-messages", 10, "--timeout-ms", 40000]
        out = self.cluster.broker_tool("kafka-console-share-consumer", *words)
        check("Processed a total of 10 messages" in out, out[-400:])
        listed = self.cluster.topics("--list").split()
        check("__share_group_state" in listed, listed)
        return "Processed a total of 10 messages"

    @step("kafka-get-offsets, -delete-records, -transactions, -groups, -client-metrics, -broker-api-versions",
          needs=["group", "transactions", "newer_group"])  # fmt: skip
    def further_tools(self):
        offsets = self.cluster.broker_tool("kafka-get-offsets", "--topic", "orders")
        ends = {int(n): int(end) for n, end in re.findall(r"^orders:(\d+):(\d+)$", offsets, re.MULTILINE)}
        check(sum(ends.values()) == RECORDS, offsets)
        chosen = max(ends, key=ends.get)
        plan = self.context.directory("plans") / "delete.json"
        plan.write_text(
            json.dumps({"version": 1, "partitions": [{"topic": "orders", "partition": chosen, "offset": 1}]})
        )
        deleted, transactions, groups, altered, versions = in_parallel(
            lambda: self.cluster.broker_tool("kafka-delete-records", "--offset-json-file", plan),
            lambda: self.cluster.broker_tool("kafka-transactions", "list"),
            lambda: self.cluster.broker_tool("kafka-groups", "--list"),
            lambda: self.cluster.broker_tool(
                "kafka-client-metrics", "--alter", "--name", "far", "--interval", 20000, "--metrics", "org.apache."
            ),
            lambda: self.cluster.broker_tool("kafka-broker-api-versions"),
        )
        check(re.search(rf"partition: orders-{chosen}\s+low_watermark: 1\b", deleted), deleted)
        check(re.search(r"^tx-1\s", transactions, re.MULTILINE), transactions)
        for name, protocol in (("readers", "consumer"), ("newer", "consumer")):
            check(re.search(rf"^{name}\s+\S+\s+{protocol}", groups, re.MULTILINE | re.IGNORECASE), groups)
        check("Altered client metrics config for far." in altered, altered)
        described = wait_for_output(
            lambda: self.cluster.broker_tool("kafka-client-metrics", "--describe", "--name", "far"),
            ["interval.ms=20000", "org.apache."],
        )
        check(len(re.findall(r"^127\.0\.0\.1:\d+ \(id: [456] ", versions, re.MULTILINE)) == 3, versions[:400])
        return f"{deleted.splitlines()[-1]} | {altered} | {described}"

    # -- files --------------------------------------------------------------------------------
    @step("kafka-log-dirs shows two directories of each broker, without errors", needs=["topics"])
    def log_dirs(self):
        out = self.cluster.broker_tool("kafka-log-dirs", "--describe", "--broker-list", "4,5,6")
        described = json.loads(out[out.index("{") :])
        dirs = {b["broker"]: [d["logDir"] for d in b["logDirs"] if d["error"] is None] for b in described["brokers"]}
        check(dirs.keys() == {4, 5, 6} and all(len(found) == 2 for found in dirs.values()), out)
        return {n: len(found) for n, found in dirs.items()}

    @step("kafka-dump-log reads the segments and snapshots of our controllers", needs=["configs_others"])
    def dump_log(self):
        files = [
            *self.cluster.nodes[1].metadata_dir.glob("*.log"),
            *self.cluster.nodes[1].metadata_dir.glob("*.checkpoint"),
            self.cluster.nodes[1].log_dir / "bootstrap.checkpoint",
        ]
        outs = in_parallel(
            *[lambda f=f: self.kafka.tool("kafka-dump-log", "--cluster-metadata-decoder", "--files", f) for f in files]
        )
        for out in outs:
            check("isvalid: false" not in out, "an invalid batch")
        everything = "\n".join(outs)
        for name in ("REGISTER_BROKER_RECORD", "REGISTER_CONTROLLER_RECORD", "TOPIC_RECORD", "PARTITION_RECORD", "CONFIG_RECORD",
                     "CLIENT_QUOTA_RECORD", "USER_SCRAM_CREDENTIAL_RECORD", "FEATURE_LEVEL_RECORD", "KRaftVoters"):  # fmt: skip
            check(name in everything, f"no {name} in {len(everything.splitlines())} lines")
        return {f.name: len(out.splitlines()) for f, out in zip(files, outs)}

    # -- the end ------------------------------------------------------------------------------
    @step("the brokers and the controllers exit after SIGTERM", needs=["start"])
    def stop_all(self):
        for broker in self.cluster.brokers.values():
            broker.server.send_sigterm()
        for broker in self.cluster.brokers.values():
            broker.server.wait_for_exit(60)
        codes = self.cluster.stop()
        check(all(code in (0, 143) for code in codes), codes)
        return f"exit codes {codes}"
