"""Stock brokers, and simulated readers for the events that need more brokers than a machine can run."""

import contextlib
import socket
import threading
import time
import uuid

from harness.clusters import StockBroker
from harness.controllers import random_uuid
from harness.procs import wait_until
from harness.steps import Failed, check
from harness.stock import write_properties
from harness.wire import framed

from .cluster import split_batches

METADATA_TOPIC_ID = str(uuid.UUID(int=1))
# The default of `controller.quorum.request.timeout.ms`.
REQUEST_TIMEOUT_S = 2


class Broker(StockBroker):
    """A stock broker that starts on this host."""

    def __init__(self, cluster, host, node_id):
        super().__init__(cluster.context, cluster, node_id)

        # Kafka's tool would start another JVM to write this file.
        entries = {"version": 1, "cluster.id": cluster.cluster_id, "node.id": node_id, "directory.id": random_uuid()}
        write_properties(self.log_dirs[0] / "meta.properties", entries)
        host.start(self.server)

    def has_started(self):
        """A broker completes its start after the controller has unfenced it."""
        return self.STARTED in self.server.text()

    def has_fetched(self, client_id):
        """Whether the broker's metadata log contains a quota of this client."""
        segments = self.log_dirs[0].glob("__cluster_metadata-0/*.log")
        return any(client_id.encode() in segment.read_bytes() for segment in segments)


def add_brokers(cluster, host, node_ids):
    """Starts stock brokers, and waits until they are active."""
    brokers = [Broker(cluster, host, node_id) for node_id in node_ids]
    return [broker.wait_until_started() for broker in brokers]


class BrokerMonitor:
    """The counterpart of `OutageMonitor` for brokers. A broker's outage is the time during which it is fenced."""

    subject = "broker"

    def __init__(self, cluster):
        self.cluster = cluster
        self.longest_outage_s = 0
        self.served_since = time.monotonic()

    def stop(self):
        for fencing in self.cluster.fencings():
            self.longest_outage_s = max(self.longest_outage_s, fencing.seconds)
            self.served_since = max(self.served_since, fencing.end)


class SimulatedReader(threading.Thread):
    """Fetches from the current leader without registering. Like a stock broker, it reconnects if a response is late."""

    def __init__(self, cluster, host, node_id):
        super().__init__(daemon=True)
        self.cluster = cluster
        self.host = host
        self.node_id = node_id
        self.epoch, self.leader = cluster.leadership()
        self.offset = cluster.describe_quorum()["highWatermark"]
        self.has_response = False
        self.start()

    def run(self):
        address = (self.cluster.hosts[self.leader].ip, self.cluster.port)
        while True:
            with contextlib.suppress(OSError, Failed):
                with self.host.enter(), socket.create_connection(address, timeout=10) as connection:
                    while True:
                        self._fetch(connection)
            time.sleep(0.1)

    def _fetch(self, connection):
        position = {"currentLeaderEpoch": self.epoch, "fetchOffset": self.offset, "lastFetchedEpoch": self.epoch}
        request = {
            "clusterId": self.cluster.cluster_id,
            "replicaState": {"replicaId": self.node_id},
            "maxWaitMs": 500,
            "maxBytes": 8 << 20,
            "topics": [{"topicId": METADATA_TOPIC_ID, "partitions": [position]}],
        }
        connection.sendall(framed(self.cluster.schemas.request("Fetch", 17, request, 1, "links")))
        response, _ = self.cluster.schemas.response("Fetch", 17, receive_in_time(connection))
        check(not response["errorCode"], "the fetch has failed")
        partition = response["responses"][0]["partitions"][0]
        check(not partition["errorCode"], "the fetch has failed")

        self.has_response = True
        for batch in split_batches(partition["records"] or b""):
            self.offset = batch.end_offset


def receive_in_time(connection):
    """Returns the next frame. The timeout applies to the whole frame, also while its bytes keep arriving."""
    deadline = time.monotonic() + REQUEST_TIMEOUT_S
    data = bytearray()
    while len(data) < 4 + int.from_bytes(data[:4], "big"):
        connection.settimeout(max(0, deadline - time.monotonic()))
        chunk = connection.recv(1 << 16)
        check(chunk, "the controller has closed the connection")
        data += chunk
    return data[4:]


def add_simulated_readers(cluster, host, node_ids):
    readers = [SimulatedReader(cluster, host, node_id) for node_id in node_ids]
    wait_until(lambda: all(reader.has_response for reader in readers), 30, "response to every reader")
    return readers
