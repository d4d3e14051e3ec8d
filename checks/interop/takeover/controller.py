"""A single controller of any release, with a second listener for SCRAM logins."""

import copy

from harness.procs import free_ports
from harness.schema import Schemas
from harness.steps import check
from verdicts.controller import BROKERS, CONTROLLER_ID, ENTRIES, SingleController

from .client import MECHANISMS, ScramClient
from .values import PASSWORD

LOGIN_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
SASL_ENTRIES = {
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms": ",".join(MECHANISMS),
    **{f"listener.name.sasl.{name.lower()}.sasl.jaas.config": LOGIN_MODULE for name in MECHANISMS},
    "delegation.token.secret.key": "the key of all releases",
}


class ScramController(SingleController):
    """Controllers of the same kind share a directory, so each stock release takes over from the previous release."""

    def __init__(self, context, kind, kafka, entries=None):
        context = copy.copy(context)
        context.kafka = kafka
        super().__init__(context, kind, Schemas(kafka), kafka.metadata_release)

        self.sasl_address = f"127.0.0.1:{free_ports(1)}"
        listeners = {
            "controller.listener.names": "CONTROLLER,SASL",
            "listeners": f"CONTROLLER://{self.node.address},SASL://{self.sasl_address}",
        }
        self.controller_entries = ENTRIES | SASL_ENTRIES | listeners | (entries or {})
        self.node.write(self.node.address)

    @property
    def quorum_entries(self):
        """Static voters are not stored, so two copies of a directory can run on different ports."""
        return {"controller.quorum.voters": f"{CONTROLLER_ID}@{self.controllers[0]}"}

    def format(self):
        return self.node.format("--release-version", self.release)

    def register_brokers(self, features):
        """Omits the cordoned broker, which needs a newer metadata.version."""
        for broker, rack in BROKERS.items():
            self._register(broker, rack, features)

    def accepts_login(self, *login):
        with ScramClient(self.sasl_address, self.schemas) as client:
            return client.log_in(*login)

    def call_as(self, user, mechanism, request, source=None):
        """Logs in from the address `source`, sends a request, and returns the body of its response."""
        with ScramClient(self.sasl_address, self.schemas, source) as client:
            check(client.log_in(user, mechanism, PASSWORD), f"{self.kind} refuses the login of {user}")
            return client.call(*request)
