"""Brokers without a process: they register with the active controller and send heartbeats, and that is all."""

import threading

from verdicts.controller import SOFTWARE, is_not_controller, registration, supported_features

from .procs import wait_for_value, wait_until
from .schema import EXTENSIONS, Schemas
from .steps import Failed, check
from .wire import Connection, framed

HEARTBEAT_INTERVAL_S = 0.5

# Only library brokers ask for their session. A controller would try to read the logs of any other broker.
SESSION_REQUEST = {10_015: bytes(9)}


class SimulatedBrokers(threading.Thread):
    """Registers the brokers, and sends their heartbeats until they are killed."""

    def __init__(self, quorum, ids):
        super().__init__(daemon=True)
        self.quorum = quorum
        self.schemas = Schemas(quorum.context.kafka)
        self.stop_event = threading.Event()
        self.epochs = {}

        features = supported_features(self.call("ApiVersions", 4, SOFTWARE))
        for broker in ids:
            # A new quorum rejects registrations until it has its metadata version.
            request = registration(quorum.cluster_id, broker, None, features)

            def register():
                return self.call("BrokerRegistration", 4, request)

            response = wait_for_value(register, lambda it: not it["errorCode"], 30, f"registration of broker {broker}")
            self.epochs[broker] = response["brokerEpoch"]
            response = self.call("BrokerHeartbeat", 1, self._heartbeat(broker, self.epochs[broker]))
            check(not response["errorCode"] and not response["isFenced"], response)

    def run(self):
        while not self.stop_event.wait(HEARTBEAT_INTERVAL_S):
            for broker, epoch in list(self.epochs.items()):
                self._try_controllers("BrokerHeartbeat", 1, self._heartbeat(broker, epoch))

    def kill(self, broker):
        """Ends the heartbeats of a broker."""
        del self.epochs[broker]

    def call(self, api, version, body):
        """The body of the response of the active controller."""
        return wait_until(lambda: self._try_controllers(api, version, body), 30, f"active controller for {api}")

    def _try_controllers(self, api, version, body):
        for address in self.quorum.controllers:
            try:
                with Connection(address, 10) as connection:
                    connection.send(framed(self.schemas.request(api, version, body, 1, "interop")))
                    frame = connection.receive()
            except OSError, Failed:
                continue
            response = frame and self.schemas.response(api, version, frame)[0]
            if response and not is_not_controller(response):
                return response
        return None

    @staticmethod
    def _heartbeat(broker, epoch):
        # The epoch is the offset of the registration, which a broker must have reached to be unfenced.
        return {"brokerId": broker, "brokerEpoch": epoch, "currentMetadataOffset": epoch, EXTENSIONS: SESSION_REQUEST}
