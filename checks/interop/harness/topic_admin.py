"""Admin requests about topics with one partition, without the second that a tool of Kafka takes to start."""

from collections import namedtuple

from .procs import wait_until
from .schema import Schemas
from .steps import Failed, check
from .wire import Connection, framed

PartitionState = namedtuple("PartitionState", "leader replicas isr")
NO_PARTITION = PartitionState(-1, [], [])


class TopicAdmin:
    """Sends each request to one of the running brokers. `brokers` has them by id."""

    def __init__(self, kafka, brokers):
        self.schemas = Schemas(kafka)
        self.brokers = brokers

    def call(self, api, version, body, node_id=None):
        """The body of the response of this broker, or of the first running one."""
        running = (broker for broker in self.brokers.values() if broker.server.alive())
        broker = next(running) if node_id is None else self.brokers[node_id]
        with Connection(broker.address, 60) as connection:
            connection.send(framed(self.schemas.request(api, version, body, 1, "interop")))
            response = connection.receive()
        check(response is not None, f"broker {broker.node_id} closed the connection after {api}")
        return self.schemas.response(api, version, response)[0]

    def create(self, topic, replicas, min_isr):
        """Creates a topic with these replicas, and waits until the first one leads and all are in sync."""
        wanted = {
            "name": topic, "numPartitions": -1, "replicationFactor": -1,
            "assignments": [{"partitionIndex": 0, "brokerIds": replicas}],
            "configs": [{"name": "min.insync.replicas", "value": str(min_isr)}],
        }  # fmt: skip
        result = self.call("CreateTopics", 7, {"topics": [wanted], "timeoutMs": 30000})["topics"][0]
        check(result["errorCode"] == 0, result)
        self.elect(topic, replicas)

    def delete(self, topic):
        result = self.call("DeleteTopics", 5, {"topicNames": [topic], "timeoutMs": 30000})["responses"][0]
        check(result["errorCode"] == 0, result)

    def state(self, topic, node_id=None):
        """The partition's leader, replicas and ISR, as a broker knows them."""
        request = {"topics": [{"name": topic}], "allowAutoTopicCreation": False}
        for found in self.call("Metadata", 9, request, node_id)["topics"][0]["partitions"]:
            return PartitionState(found["leaderId"], found["replicaNodes"], sorted(found["isrNodes"]))
        return NO_PARTITION

    def wait_for(self, topic, fits, what):
        """Waits until the partition fits on all running brokers; returns its state."""
        states = []

        def seen():
            states[:] = [self.state(topic, n) for n, broker in self.brokers.items() if broker.server.alive()]
            return all(map(fits, states)) and states[0]

        try:
            return wait_until(seen, 90, what)
        except Failed as failure:
            raise Failed(f"{failure}; last seen {states}") from None

    def elect(self, topic, replicas):
        """Puts the replicas in this order, waits for a full ISR, and makes the first one the leader."""
        self.wait_for(topic, lambda state: state.isr == sorted(replicas), f"full ISR of {topic}")
        order = {"name": topic, "partitions": [{"partitionIndex": 0, "replicas": replicas}]}
        self.call("AlterPartitionReassignments", 0, {"topics": [order]})

        def is_elected(state):
            if state.leader != replicas[0]:
                self.call("ElectLeaders", 2, {"topicPartitions": [{"topic": topic, "partitions": [0]}]})
            return state == (replicas[0], replicas, sorted(replicas))

        self.wait_for(topic, is_elected, f"leader {replicas[0]} of {topic}")

    def high_watermark(self, topic):
        """The leader's high watermark, or -1 if there is no leader that knows it."""
        leader = self.state(topic).leader
        if leader not in self.brokers or not self.brokers[leader].server.alive():
            return -1
        request = {"replicaId": -1, "topics": [{"name": topic, "partitions": [{"timestamp": -1}]}]}
        return self.call("ListOffsets", 6, request, leader)["topics"][0]["partitions"][0]["offset"]
