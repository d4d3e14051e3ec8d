"""Stock clients and tools on a whole cluster, including brokers."""

import json
import re

from harness.clusters import wait_for_leaders
from harness.procs import wait_for_value, wait_until
from harness.steps import Failed, check, step

BROKERS = 3


class ClientsSuite:
    """Stock clients and tools work with the cluster."""

    NAME = "clients"

    def __init__(self, context):
        self.context = context
        self.kafka = context.kafka
        self.clients = context.clients
        self.cluster = None

    def stop(self):
        """The context stops all processes."""

    @property
    def bootstrap(self):
        return self.cluster.bootstrap

    def topics(self, *args, **kwargs):
        return self.kafka.tool("kafka-topics", "--bootstrap-server", self.bootstrap, *args, **kwargs)

    def configs(self, topic, *args):
        words = ["--bootstrap-server", self.bootstrap, "--entity-type", "topics", "--entity-name", topic]
        return self.kafka.tool("kafka-configs", *words, *args)

    def wait_for_configs(self, topic, fits, what):
        """Waits until the description of the topic's configurations fits; returns it."""
        return wait_for_value(lambda: self.configs(topic, "--describe"), fits, 20, what)

    def quorum(self, *args):
        """The tool's output through a controller, then through a broker."""
        return [
            self.kafka.tool("kafka-metadata-quorum", flag, value, "describe", *args)
            for flag, value in (
                ("--bootstrap-controller", self.cluster.bootstrap_controllers),
                ("--bootstrap-server", self.bootstrap),
            )
        ]

    def librdkafka(self, *args):
        return self.clients.call("confluent_admin.py", self.bootstrap, *args)

    def kafka_python(self, *args):
        return self.clients.call("kafka_python_admin.py", self.bootstrap, *args)

    # -- start --------------------------------------------------------------------------------
    @step("three controllers and three brokers start", setup=True)
    def cluster_start(self):
        self.cluster = self.context.cluster(BROKERS)
        addresses = self.bootstrap.split(",")
        check(len(addresses) == BROKERS, self.bootstrap)
        return f"brokers {self.bootstrap}, controllers {self.cluster.bootstrap_controllers}"

    # -- kcat ---------------------------------------------------------------------------------
    @step("kcat -L shows three brokers", needs=["cluster_start"])
    def kcat_lists(self):
        return wait_until(self._three_brokers, 20, "three brokers in kcat -L")

    def _three_brokers(self):
        out = self.clients.kcat("-L", "-b", self.bootstrap, ok=False)
        return out if f" {BROKERS} brokers:" in out else None

    # -- Kafka's tools ------------------------------------------------------------------------
    @step("Created topic orders.", needs=["cluster_start"])
    def topics_create(self):
        out = self.topics("--create", "--topic", "orders", "--partitions", 6, "--replication-factor", 3)
        check("Created topic orders." in out, out)
        return out

    @step("kafka-topics --list shows orders", needs=["topics_create"])
    def topics_list(self):
        return wait_for_value(
            lambda: self.topics("--list"), lambda out: "orders" in out.split(), 20, "orders in the list"
        )

    @step("six partitions with three in-sync replicas each, and leaders on all three brokers", needs=["topics_create"])
    def topics_describe(self):
        out = wait_for_leaders(self.context, self.bootstrap, "orders")
        check("PartitionCount: 6" in out and "ReplicationFactor: 3" in out, out)
        check(all(len(isr.split(",")) == 3 for isr in re.findall(r"Isr:\s+(\S+)", out)), out)
        check(len(set(re.findall(r"Leader:\s+(\S+)", out))) == BROKERS, out)
        return out.splitlines()[0] + " " + " ".join(re.findall(r"Leader: \S+", out))

    @step("kcat -L -J shows the same leaders of orders on every broker", needs=["topics_describe"])
    def kcat_json(self):
        seen = set()
        for address in self.bootstrap.split(","):
            found = json.loads(self.clients.kcat("-L", "-J", "-b", address, "-t", "orders"))
            check(len(found["brokers"]) == BROKERS, found)
            topic = found["topics"][0]
            check("error" not in topic, topic)
            seen.add(json.dumps([topic["topic"], sorted((p["partition"], p["leader"]) for p in topic["partitions"])]))
        check(len(seen) == 1, f"brokers differ: {seen}")
        return seen.pop()

    @step("TopicExistsException for an existing topic", needs=["topics_create"])
    def rejects_existing_topic(self):
        return self._rejected("already exists", "--topic", "orders", "--partitions", 1, "--replication-factor", 1)

    @step("InvalidReplicationFactorException for nine replicas on three brokers", needs=["cluster_start"])
    def rejects_replication_factor(self):
        return self._rejected(
            "InvalidReplicationFactorException", "--topic", "wide", "--partitions", 1, "--replication-factor", 9
        )

    @step("INVALID_PARTITIONS for a topic without partitions", needs=["cluster_start"])
    def rejects_zero_partitions(self):
        result = self.librdkafka("create", "hollow", 0, 1)
        check(result == {"hollow": "INVALID_PARTITIONS"}, result)
        return result

    def _rejected(self, word, *args):
        out = self.topics("--create", *args, ok=False)
        check("Created topic" not in out, out)
        check(word in out, out)
        return next(line for line in out.splitlines() if word in line)

    @step("kafka-topics --alter increases 6 partitions to 8", needs=["topics_describe"])
    def topics_alter(self):
        self.topics("--alter", "--topic", "orders", "--partitions", 8)
        out = wait_for_value(
            lambda: wait_for_leaders(self.context, self.bootstrap, "orders"),
            lambda out: "PartitionCount: 8" in out,
            20,
            "8 partitions",
        )
        return out.splitlines()[0]

    @step("kafka-configs sets, shows and deletes configurations of a topic", needs=["topics_create"])
    def configs_of_topic(self):
        self.configs("orders", "--alter", "--add-config", "retention.ms=60000,cleanup.policy=compact")
        self.wait_for_configs(
            "orders", lambda out: "retention.ms=60000" in out and "cleanup.policy=compact" in out, "new configurations"
        )
        self.configs("orders", "--alter", "--delete-config", "cleanup.policy")
        return self.wait_for_configs(
            "orders",
            lambda out: "retention.ms=60000" in out and "cleanup.policy" not in out,
            "deletion of cleanup.policy",
        )

    @step("kafka-configs --describe --all shows the defaults", needs=["topics_create"])
    def configs_all(self):
        out = self.configs("orders", "--describe", "--all")
        for name in ("max.message.bytes=", "segment.bytes=", "min.insync.replicas=", "compression.type="):
            check(name in out, f"no {name} in {out}")
        return f"{len(out.splitlines()) - 1} configs"

    @step(
        "kafka-metadata-quorum shows the same leader and voters through a controller and a broker",
        needs=["cluster_start"],
    )
    def quorum_status(self):
        statuses = [dict(re.findall(r"^(\w+):\s+(.*)$", out, re.MULTILINE)) for out in self.quorum("--status")]
        for status in statuses:
            check(status["ClusterId"] == self.cluster.cluster_id, status)
            check(int(status["LeaderId"]) > 0 and int(status["HighWatermark"]) > 0, status)
        check(len({status["LeaderId"] for status in statuses}) == 1, statuses)
        check(len({status["CurrentVoters"] for status in statuses}) == 1, statuses)
        return f"LeaderId {statuses[0]['LeaderId']}, LeaderEpoch {statuses[0]['LeaderEpoch']}, MaxFollowerLag {statuses[0]['MaxFollowerLag']}"

    @step("kafka-metadata-quorum shows one leader, two followers and three observers", needs=["kcat_lists"])
    def quorum_replication(self):
        for out in self.quorum("--replication"):
            roles = sorted(line.split()[-1] for line in out.splitlines()[1:] if line.strip())
            check(roles == ["Follower"] * 2 + ["Leader"] + ["Observer"] * BROKERS, out)
        return f"{roles} through both"

    @step("kafka-cluster cluster-id prints the id", needs=["cluster_start"])
    def cluster_id(self):
        out = self.kafka.tool("kafka-cluster", "cluster-id", "--bootstrap-server", self.bootstrap)
        check(f"Cluster ID: {self.cluster.cluster_id}" in out, out)
        return out

    @step(
        "kafka-features shows metadata.version and kraft.version through a controller and a broker",
        needs=["cluster_start"],
    )
    def features(self):
        for flag, value in (
            ("--bootstrap-controller", self.cluster.bootstrap_controllers),
            ("--bootstrap-server", self.bootstrap),
        ):
            out = self.kafka.tool("kafka-features", flag, value, "describe")
            levels = dict(re.findall(r"Feature: (\S+).*FinalizedVersionLevel: (\S+)", out))
            check("metadata.version" in levels and "kraft.version" in levels, out)
        return " ".join(f"{name} {level}" for name, level in levels.items())

    @step("kafka-topics reports that an unknown topic does not exist", needs=["cluster_start"])
    def unknown_topic(self):
        out = self.topics("--describe", "--topic", "nowhere", ok=False)
        check("does not exist" in out, out)
        return out.splitlines()[0]

    # -- librdkafka ---------------------------------------------------------------------------
    @step("librdkafka: describe_cluster shows the cluster id, controller, nodes and racks", needs=["kcat_lists"])
    def librdkafka_cluster(self):
        result = self.librdkafka("cluster")
        check(result["cluster_id"] == self.cluster.cluster_id, result)
        check(len(result["nodes"]) == BROKERS and result["controller"] in result["nodes"], result)
        check(result["racks"] == ["a", "b", "c"], result)
        return result

    @step("librdkafka: create_topics, then TOPIC_ALREADY_EXISTS", needs=["kcat_lists"])
    def librdkafka_create(self):
        result = [self.librdkafka("create", "rd-topic", 2, 3), self.librdkafka("create", "rd-topic", 2, 3)]
        check(result == [{"rd-topic": None}, {"rd-topic": "TOPIC_ALREADY_EXISTS"}], result)
        return result

    @step("librdkafka: describe_topics shows id, leaders, replicas", needs=["librdkafka_create"])
    def librdkafka_describe(self):
        result = wait_until(
            lambda: (
                (found := self.librdkafka("describe", "rd-topic"))
                and all(p["leader"] is not None for p in found["partitions"])
                and found
            ),
            20,
            "leaders of rd-topic",
        )
        check([(p["replicas"], p["isr"]) for p in result["partitions"]] == [(3, 3), (3, 3)], result)
        return result

    @step("librdkafka: create_partitions, then INVALID_PARTITIONS for fewer", needs=["librdkafka_create"])
    def librdkafka_partitions(self):
        result = [self.librdkafka("grow", "rd-topic", 5), self.librdkafka("grow", "rd-topic", 3)]
        check(result == [{"rd-topic": None}, {"rd-topic": "INVALID_PARTITIONS"}], result)
        return result

    @step("librdkafka: describe_configs shows the change of incremental_alter_configs", needs=["librdkafka_create"])
    def librdkafka_configs(self):
        result = self.librdkafka("alter", "rd-topic", "retention.ms", "123456")
        check(list(result.values()) == [None], result)
        found = wait_for_value(
            lambda: self.librdkafka("configs", "rd-topic"),
            lambda found: found.get("retention.ms") == "123456",
            20,
            "retention.ms=123456",
        )
        check(found.get("cleanup.policy") == "delete", found.get("cleanup.policy"))
        return f"retention.ms {found['retention.ms']} among {len(found)} configs"

    @step("librdkafka: INVALID_CONFIG for an invalid value", needs=["librdkafka_create"])
    def librdkafka_wrong_config(self):
        result = self.librdkafka("alter", "rd-topic", "retention.ms", "soon")
        check(list(result.values()) == ["INVALID_CONFIG"], result)
        return result

    @step("librdkafka: delete_topics, then UNKNOWN_TOPIC_OR_PART", needs=["librdkafka_create"])
    def librdkafka_delete(self):
        result = [self.librdkafka("delete", "rd-topic"), self.librdkafka("delete", "rd-topic")]
        check(result == [{"rd-topic": None}, {"rd-topic": "UNKNOWN_TOPIC_OR_PART"}], result)
        return result

    # -- kafka-python -------------------------------------------------------------------------
    @step("kafka-python: creates, lists and describes a topic", needs=["kcat_lists"])
    def kafka_python_create(self):
        self._no_error(self.kafka_python("create", "py-topic", 2, 2))
        wait_until(lambda: "py-topic" in self.kafka_python("topics"), 20, "py-topic in the list")
        result = wait_for_value(
            lambda: self._no_error(self.kafka_python("describe", "py-topic")),
            lambda topics: len(topics[0]["partitions"]) == 2,
            20,
            "2 partitions",
        )
        return result[0]

    @step("kafka-python: TopicAlreadyExistsError for the same name", needs=["kafka_python_create"])
    def kafka_python_rejected(self):
        result = self.kafka_python("create", "py-topic", 2, 2)
        check(isinstance(result, dict) and result.get("error") == "TopicAlreadyExistsError", result)
        return result

    @step("kafka-python: changes configurations and partitions", needs=["kafka_python_create"])
    def kafka_python_alter(self):
        self._no_error(self.kafka_python("alter", "py-topic", "retention.ms", "654321"))
        self._no_error(self.kafka_python("grow", "py-topic", 3))
        wait_for_value(
            lambda: json.dumps(self.kafka_python("configs", "py-topic")),
            lambda found: "654321" in found,
            20,
            "retention.ms=654321",
        )
        wait_until(lambda: len(self.kafka_python("describe", "py-topic")[0]["partitions"]) == 3, 20, "3 partitions")
        return "retention.ms 654321, 3 partitions"

    @step("kafka-python: describes cluster and metadata quorum", needs=["kcat_lists"])
    def kafka_python_cluster(self):
        result = self.kafka_python("cluster")
        check(self.cluster.cluster_id in json.dumps(result), result)
        self._no_error(quorum := self.kafka_python("quorum"))
        return f"{result['cluster_id'] if 'cluster_id' in result else result}; quorum {quorum}"

    @step("kafka-python: deletes the topic", needs=["kafka_python_create"])
    def kafka_python_delete(self):
        self._no_error(self.kafka_python("delete", "py-topic"))
        wait_until(lambda: "py-topic" not in self.kafka_python("topics"), 20, "end of py-topic")
        return "py-topic is no longer listed"

    @staticmethod
    def _no_error(result):
        check(not (isinstance(result, dict) and "error" in result), result)
        return result

    # -- user data ----------------------------------------------------------------------------
    @step("librdkafka and kafka-python write a record each, and kcat reads both", needs=["topics_describe"])
    def produce(self):
        errors = [*self.librdkafka("produce", "orders"), self.kafka_python("produce", "orders")]
        check(errors == [None, None], errors)

        def read():
            out = self.clients.kcat("-C", "-b", self.bootstrap, "-t", "orders", "-e", "-q")
            return out.split().count("hello") == 2 and out

        return wait_until(read, 30, "two records")

    # -- the end ------------------------------------------------------------------------------
    @step("kafka-topics --delete removes orders", needs=["topics_create"])
    def topics_delete(self):
        self.topics("--delete", "--topic", "orders")
        wait_until(lambda: "orders" not in self.topics("--list").split(), 20, "end of orders", every=0.3)
        return "orders is no longer listed"

    @step("kafka-dump-log reads the metadata logs, every batch valid", needs=["topics_create"])
    def dump_log(self):
        logs = self.cluster.metadata_logs()
        out = self.kafka.tool("kafka-dump-log", "--cluster-metadata-decoder", "--files", ",".join(map(str, logs)))
        check("isvalid: false" not in out, "an invalid batch")
        for name in ("REGISTER_BROKER_RECORD", "TOPIC_RECORD", "PARTITION_RECORD", "FEATURE_LEVEL_RECORD"):
            check(name in out, f"no {name} in {len(out.splitlines())} lines")
        return f"{len(out.splitlines())} lines from {len(logs)} segments"

    @step("the cluster exits cleanly after SIGTERM", needs=["cluster_start"])
    def cluster_stop(self):
        for broker in getattr(self.cluster, "brokers", []):
            broker.server.terminate(60)
        codes = self.cluster.stop()
        clean = {"quorate": {0}, "jvm": {143}}[self.context.kind]
        if set(codes) != clean:
            raise Failed(f"exit codes {codes}")
        return f"exit codes {codes}"
