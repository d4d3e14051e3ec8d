"""A single controller, stock or ours, with simulated brokers that register and send one heartbeat."""

import struct
import time

from harness.controllers import Controller, Quorum
from harness.metadata_log import MetadataLog
from harness.procs import free_ports
from harness.steps import Failed
from harness.wire import Connection, framed

CLUSTER_ID = "AAAAAAAAAAAAAAAAAAAAAQ"
CONTROLLER_ID = 3000
SESSION_MS = 86_400_000  # no broker has to send a second heartbeat
BROKERS = {1: "a", 2: "b", 3: "c", 4: "a"}  # broker: rack
FENCED = 4
CORDONED = 5  # registered only if the release can cordon directories
SOFTWARE = {"clientSoftwareName": "verdicts", "clientSoftwareVersion": "1"}
BROKER_LOGGER = 8
NOT_CONTROLLER = 41
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
SUPER_USERS = "User:ANONYMOUS"
ENTRIES = {
    # Kafka's defaults, which a new cluster of quorate replaces.
    "default.replication.factor": 1,
    "min.insync.replicas": 1,
    "authorizer.class.name": AUTHORIZER,
    "super.users": SUPER_USERS,
    "broker.session.timeout.ms": SESSION_MS,
    "controller.quorum.append.linger.ms": 0,
    "controller.quorum.election.timeout.ms": 200,
    "metadata.max.idle.interval.ms": 0,
    "leader.imbalance.check.interval.seconds": 86_400,
    "connections.max.idle.ms": 3_600_000,
}


class Closed:
    """The outcome of a request if the server closes the connection."""

    def __repr__(self):
        return "closes the connection"


class SingleController(Quorum):
    """One controller, a connection to it, and the records that it writes."""

    def __init__(self, context, kind, schemas, release):
        super().__init__(context)
        self.kind = kind
        self.schemas = schemas
        self.release = release
        self.cluster_id = CLUSTER_ID
        self.data_dir = context.directory(kind)
        address = f"127.0.0.1:{free_ports(1)}"
        self.controllers = [address]
        self.controller_entries = ENTRIES
        self.node = Controller(self, CONTROLLER_ID, address, log_name=f"{kind}-controller")
        self.connection = None
        self.correlation_id = 0
        self.pending = None
        self.log = MetadataLog(self.node.metadata_dir, schemas)

    def format(self):
        """Formats its directory."""
        return self.node.format("--standalone", "--release-version", self.release)

    def start(self):
        """Starts it and waits until it is active."""
        self.node.start()
        self.wait_until_active()
        return self

    def restart(self, entries):
        """Restarts it with the same files and other settings."""
        self.node.server.terminate(30)
        self.connection = None
        self.controller_entries = {**ENTRIES, **entries}
        self.node.write(self.node.address)
        return self.start()

    def register_brokers(self, features):
        """Registers the brokers, with these supported features."""
        for broker, rack in BROKERS.items():
            self._register(broker, rack, features)
        if self.context.kafka.release >= (4, 3):
            self._register(CORDONED, "b", features)
        self.log.read()

    def supported_features(self):
        """The supported features, in the format of a broker's registration."""
        return supported_features(self.call("ApiVersions", 4, SOFTWARE))

    def log_warnings_only(self):
        """Reduces the logging of a stock controller, which takes longer to log a record than to write it."""
        quiet = [{"name": "org.apache.kafka.controller", "value": "WARN"}]
        resource = {"resourceType": BROKER_LOGGER, "resourceName": str(CONTROLLER_ID), "configs": quiet}
        self.call("IncrementalAlterConfigs", 1, {"resources": [resource]})

    def lift_quotas(self):
        """Lifts the quotas for this client, whatever quotas the cases set for all."""
        entity = [
            {"entityType": "user", "entityName": "ANONYMOUS"},
            {"entityType": "client-id", "entityName": "verdicts"},
        ]
        limits = [
            {"key": key, "value": 1e9, "remove": False} for key in ("controller_mutation_rate", "request_percentage")
        ]
        self.call("AlterClientQuotas", 1, {"entries": [{"entity": entity, "ops": limits}]})
        self.log.read()

    def feature_levels(self):
        """The finalized level of each feature."""
        response = self.call("ApiVersions", 4, SOFTWARE)
        return {feature["name"]: feature["maxVersionLevel"] for feature in response["finalizedFeatures"]}

    def servers(self):
        return [self.node.server]

    def send(self, api, version, body):
        """Sends a request; `receive` returns its outcome."""
        self.pending = api, version, body
        self.correlation_id += 1
        data = self.schemas.request(api, version, body, self.correlation_id)
        if not self._connection().send(framed(data)):
            self.connection.close()
            self.connection = None
            self._connection().send(framed(data))

    def receive(self):
        """The response's body, or `Closed`."""
        api, version, _ = self.pending
        data = self._connection().receive()
        if data is None:
            self.connection.close()
            self.connection = None
            if not self.node.server.alive():
                raise Failed(f"{self.node.server.name} has exited after {api}")
            return Closed()
        (correlation_id,) = struct.unpack_from(">i", data)
        if correlation_id != self.correlation_id:
            raise Failed(f"a response to request {correlation_id} instead of {self.correlation_id}")
        body, left = self.schemas.response(api, version, data)
        return {**body, "bytesLeft": left} if left else body

    def call(self, api, version, body):
        """Sends a request and returns its outcome."""
        self.send(api, version, body)
        return self.receive()

    def _connection(self):
        if self.connection is None:
            self.connection = Connection(self.node.address, seconds=120)  # a busy disk can take half a minute
        return self.connection

    def wait_until_active(self):
        """Waits until the controller is active. Stock controllers resign after an internal error and take over again."""
        end = time.monotonic() + 30
        probe = {"topics": [{"name": "probe", "numPartitions": 1, "replicationFactor": 1}], "validateOnly": True}
        while True:
            if not is_not_controller(self.call("CreateTopics", 7, probe)):
                return
            if time.monotonic() > end:
                raise Failed(f"{self.node.server.name} did not become active within 30 s")
            time.sleep(0.02)

    def _register(self, broker, rack, features):
        response = self.call("BrokerRegistration", 4, registration(CLUSTER_ID, broker, rack, features))
        if response["errorCode"]:
            raise Failed(f"{self.node.server.name} rejects broker {broker} with error {response['errorCode']}")
        heartbeat = {
            "brokerId": broker,
            "brokerEpoch": response["brokerEpoch"],
            "currentMetadataOffset": response["brokerEpoch"] + 1000,
            "wantFence": broker == FENCED,
        }
        if broker == CORDONED:
            heartbeat["cordonedLogDirs"] = [_uuid(broker, 1), _uuid(broker, 2)]
        response = self.call("BrokerHeartbeat", 2 if broker == CORDONED else 1, heartbeat)
        if response["errorCode"] or response["isFenced"] != (broker == FENCED):
            raise Failed(f"{self.node.server.name} responds to the heartbeat of broker {broker} with {response}")


def registration(cluster_id, broker, rack, features):
    """The registration of a simulated broker."""
    return {
        "brokerId": broker,
        "clusterId": cluster_id,
        "incarnationId": _uuid(broker, 0),
        "listeners": [{"name": "PLAINTEXT", "host": "localhost", "port": 9000 + broker, "securityProtocol": 0}],
        "features": features,
        "rack": rack,
        "logDirs": [_uuid(broker, 1), _uuid(broker, 2)][: 1 + broker % 2],
    }


def supported_features(api_versions):
    """The supported features of a controller, in the format of a broker's registration."""
    return [
        {
            "name": feature["name"],
            "minSupportedVersion": feature["minVersion"],
            "maxSupportedVersion": feature["maxVersion"],
        }
        for feature in api_versions["supportedFeatures"]
    ]


def is_not_controller(response):
    """Whether any part of a response has the error NOT_CONTROLLER."""
    if isinstance(response, dict):
        return response.get("errorCode") == NOT_CONTROLLER or any(map(is_not_controller, response.values()))
    return isinstance(response, list) and any(map(is_not_controller, response))


def _uuid(broker, number):
    return f"00000000-0000-4000-8000-{broker:06d}{number:06d}"
