"""One of the two brokers. It sends requests, and removes from the responses what must differ: ids, epochs and times."""

import time
import uuid

from harness.clusters import ExampleBroker, StockBroker
from harness.controllers import Quorum, random_uuid
from harness.procs import free_ports, wait_until
from harness.steps import check
from harness.wire import Connection, framed

from .generate import BATCH_BYTES_MAX, PARTITIONS, TOPIC_CONFIGS
from .record_batch import decode_batches

TOPIC, BROKER = 2, 4
SET, DELETE = 0, 1
MARKER_TOPIC = "marker"
UNKNOWN_TOPIC_ID = str(uuid.UUID(int=7))
RETRIED_ERRORS = {"UNKNOWN_TOPIC_OR_PARTITION", "UNKNOWN_TOPIC_ID", "CORRUPT_MESSAGE"}


def now_ms():
    return time.time_ns() // 1_000_000


class Side:
    """A process that is both the only controller and the only broker of its cluster."""

    def __init__(self, context, is_stock, schemas, error_names):
        node_id = 1 if is_stock else 2
        quorum = Quorum(context)
        quorum.cluster_id, quorum.controllers = random_uuid(), [f"127.0.0.1:{free_ports(1)}"]
        self.address = f"127.0.0.1:{free_ports(1)}"
        entries = {
            "process.roles": "broker,controller",
            "listeners": f"PLAINTEXT://{self.address},CONTROLLER://{quorum.controllers[0]}",
            "message.max.bytes": BATCH_BYTES_MAX,
            # Kafka would delete or compact the records with old timestamps.
            "log.retention.ms": -1,
            "log.roll.ms": 1 << 62,
            "log.index.size.max.bytes": 100_000,
        }
        self.broker = (StockBroker if is_stock else ExampleBroker)(context, quorum, node_id, **entries)
        self.is_stock = is_stock
        self.schemas = schemas
        self.error_names = error_names
        self.connection = None
        self.marker = 0
        self.topic_ids = {}
        self.configs = {}
        self.epochs = {}  # of each partition: its leader epoch after each start of the broker
        self.append_names = {}  # by the time that the broker has given to an append

    def start(self):
        self.broker.format("--standalone")
        self.broker.start()
        self._connect()
        self.create(MARKER_TOPIC, {})

    def restart(self, stop):
        stop(self.broker.server)
        self.broker.start()
        self._connect()
        for topic in self.topic_ids:
            self._wait_for_leader(topic)

        # After a restart, a stock broker gives a topic the configurations of a deleted one with the same name.
        if self.is_stock:
            for topic, configs in self.configs.items():
                self._alter(topic, {key: values[0] for key, values in TOPIC_CONFIGS.items()})
                self._alter(topic, dict.fromkeys(TOPIC_CONFIGS) | configs)
            self._wait_until_applied()

    def _connect(self):
        if self.connection:
            self.connection.close()
        self.connection = Connection(self.address, 60)

    def call(self, api, version, body):
        self.connection.send(framed(self.schemas.request(api, version, body, 1, "batches")))
        response = self.connection.receive()
        check(response is not None, f"broker {self.broker.node_id} closed the connection after {api} {version}")
        return self.schemas.response(api, version, response)[0]

    # -- topics -------------------------------------------------------------------------------
    def create(self, topic, configs):
        """Creates a topic, after deleting the one with this name."""
        if topic in self.topic_ids:
            self.delete(topic)
        entries = [{"name": key, "value": str(value)} for key, value in configs.items()]
        wanted = {"name": topic, "numPartitions": PARTITIONS, "replicationFactor": 1, "configs": entries}
        result = self.call("CreateTopics", 7, {"topics": [wanted], "timeoutMs": 60_000})["topics"][0]
        check(result["errorCode"] == 0, result)

        self.topic_ids[topic], self.configs[topic] = result["topicId"], dict(configs)
        self.epochs.update({(topic, index): [] for index in range(PARTITIONS)})
        self._wait_for_leader(topic)

    def delete(self, topic):
        result = self.call("DeleteTopics", 5, {"topicNames": [topic], "timeoutMs": 60_000})["responses"][0]
        check(result["errorCode"] == 0, result)
        del self.topic_ids[topic], self.configs[topic]
        self._wait_until_applied()

    def configure(self, topic, configs):
        """Changes a topic, or with None the defaults of the cluster. A value of None is removed."""
        self._alter(topic, configs)
        self.configs.get(topic, {}).update(configs)
        self._wait_until_applied()

    def _alter(self, topic, configs):
        entries = [
            {"name": key, "configOperation": DELETE if value is None else SET, "value": str(value)}
            for key, value in configs.items()
        ]
        resource = {"resourceType": TOPIC if topic else BROKER, "resourceName": topic or "", "configs": entries}
        result = self.call("IncrementalAlterConfigs", 1, {"resources": [resource]})["responses"][0]
        check(result["errorCode"] == 0, result)

    def _wait_until_applied(self):
        """A broker describes a change before its logs have it. They have it when it describes a later one."""
        key = "delete.retention.ms"
        request = {"resources": [{"resourceType": TOPIC, "resourceName": MARKER_TOPIC, "configurationKeys": [key]}]}

        def is_described():
            return self.call("DescribeConfigs", 4, request)["results"][0]["configs"][0]["value"] == str(self.marker)

        for _ in range(2):
            self.marker += 1
            self._alter(MARKER_TOPIC, {key: self.marker})
            wait_until(is_described, 60, "change of a configuration", every=0.005)

    def _wait_for_leader(self, topic):
        def leader_epochs():
            found = self.call("Metadata", 12, {"topics": [{"name": topic}], "allowAutoTopicCreation": False})["topics"][
                0
            ]
            epochs = {it["partitionIndex"]: it["leaderEpoch"] for it in found["partitions"]}
            wanted = [
                {"partitionIndex": index, "currentLeaderEpoch": epoch, "timestamp": -1}
                for index, epoch in epochs.items()
            ]
            listed = self.call("ListOffsets", 6, {"replicaId": -1, "topics": [{"name": topic, "partitions": wanted}]})
            errors = [it["errorCode"] for entry in listed["topics"] for it in entry["partitions"]]
            return errors == [0] * PARTITIONS and epochs

        for index, epoch in wait_until(leader_epochs, 60, f"leader of {topic}", every=0.005).items():
            self.epochs[topic, index].append(epoch)

    # -- records ------------------------------------------------------------------------------
    def produce(self, version, topic, acks, batches, name):
        """Sends bytes to each partition. `name` stands for the time of the append in later requests and responses."""
        data = [{"index": index, "records": records} for index, records in batches.items()]
        topic_data = {**self._topic(topic, version, "name"), "partitionData": data}
        before = now_ms()
        response = self.call("Produce", version, {"acks": acks, "timeoutMs": 60_000, "topicData": [topic_data]})
        after = now_ms()

        results = {}
        for found in response["responses"][0]["partitionResponses"]:
            append_time = found["logAppendTimeMs"]
            if before <= append_time <= after:
                self.append_names[append_time] = name
                wait_until(lambda: now_ms() > after, 5, "next millisecond", every=0.001)
            time_name = self.append_names.get(append_time, "none" if append_time == -1 else "another time")
            results[found["index"]] = self._result(found, offset=found["baseOffset"], appendTime=time_name)

        # After these errors a client sends the same batch again. The example remembers them for the connection.
        if any(result["error"] in RETRIED_ERRORS for result in results.values()):
            self._connect()
        return results

    def fetch(self, version, topic, offsets, max_bytes, partition_max_bytes, isolation):
        wanted = [
            {"partition": index, "fetchOffset": offset, "partitionMaxBytes": partition_max_bytes}
            for index, offset in offsets.items()
        ]
        topics = [{**self._topic(topic, version, "topic"), "partitions": wanted}]
        response = self.call("Fetch", version, {"maxBytes": max_bytes, "isolationLevel": isolation, "topics": topics})

        results = {}
        for found in (partition for entry in response["responses"] for partition in entry["partitions"]):
            index, batches = found["partitionIndex"], decode_batches(found["records"] or b"")
            for batch in batches:
                batch["leaderEpoch"] = self._epoch_name(topic, index, batch["leaderEpoch"])
                batch["maxTimestamp"] = self._time_name(batch["maxTimestamp"])
            limits = [found["highWatermark"], found["lastStableOffset"], found.get("logStartOffset")]
            results[index] = self._result(found, limits=limits, batches=batches)
        return results

    def list_offsets(self, version, topic, index, timestamp):
        if isinstance(timestamp, str):
            timestamp = min((time for time, name in self.append_names.items() if name == timestamp), default=0)
        topics = [{"name": topic, "partitions": [{"partitionIndex": index, "timestamp": timestamp}]}]
        found = self.call("ListOffsets", version, {"replicaId": -1, "topics": topics})["topics"][0]["partitions"][0]
        epoch = self._epoch_name(topic, index, found.get("leaderEpoch", -1))
        return {
            index: self._result(
                found, offset=found["offset"], timestamp=self._time_name(found["timestamp"]), leaderEpoch=epoch
            )
        }

    def end_of_epoch(self, version, topic, index, start):
        """Asks for the epoch after one of the broker's starts, or for a future one."""
        epochs = self.epochs.get((topic, index), [])
        epoch = epochs[start] if start < len(epochs) else 1000
        topics = [{"topic": topic, "partitions": [{"partition": index, "leaderEpoch": epoch}]}]
        found = self.call("OffsetForLeaderEpoch", version, {"topics": topics})["topics"][0]["partitions"][0]
        return {
            index: self._result(
                found, end=found["endOffset"], leaderEpoch=self._epoch_name(topic, index, found["leaderEpoch"])
            )
        }

    def _topic(self, topic, version, name_field):
        """Produce and Fetch have the id from version 13 on."""
        return {"topicId": self.topic_ids.get(topic, UNKNOWN_TOPIC_ID)} if version >= 13 else {name_field: topic}

    def _result(self, found, **fields):
        """Clients ignore the other fields after an error."""
        return {"error": self.error_names[found["errorCode"]], **({} if found["errorCode"] else fields)}

    def _time_name(self, timestamp):
        return self.append_names.get(timestamp, timestamp)

    def _epoch_name(self, topic, index, epoch):
        epochs = self.epochs.get((topic, index), [])
        return f"of start {epochs.index(epoch)}" if epoch in epochs else epoch
