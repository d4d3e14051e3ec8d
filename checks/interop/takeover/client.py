"""A client that logs in with SCRAM (RFC 5802). Kafka's tools would need a JVM for each login."""

import base64
import hashlib
import hmac
import secrets
from collections import namedtuple

from harness.steps import check
from harness.wire import Connection, framed

Mechanism = namedtuple("Mechanism", "code digest")
MECHANISMS = {"SCRAM-SHA-256": Mechanism(1, "sha256"), "SCRAM-SHA-512": Mechanism(2, "sha512")}


def salted_password(mechanism, password, salt, iterations):
    return hashlib.pbkdf2_hmac(MECHANISMS[mechanism].digest, password.encode(), salt, iterations)


class ScramClient(Connection):
    """A connection to a SASL listener."""

    def __init__(self, address, schemas, source=None):
        super().__init__(address, source=source)
        self.schemas = schemas

    def call(self, api, version, body):
        """Sends a request and returns the body of its response."""
        self.send(framed(self.schemas.request(api, version, body, 1)))
        data = self.receive()
        check(data is not None, f"the connection was closed after {api}")
        return self.schemas.response(api, version, data)[0]

    def log_in(self, user, mechanism, password, is_token=False):
        """Returns whether the server accepts the login."""
        self.call("SaslHandshake", 1, {"mechanism": mechanism})
        name = user.replace("=", "=3D").replace(",", "=2C")
        client_first = f"n={name},r={secrets.token_hex()}" + (",tokenauth=true" if is_token else "")
        response = self._authenticate(f"n,,{client_first}")
        if response["errorCode"]:
            return False

        server_first = response["authBytes"].decode()
        challenge = dict(part.split("=", 1) for part in server_first.split(","))
        client_final = f"c=biws,r={challenge['r']}"
        transcript = f"{client_first},{server_first},{client_final}".encode()

        digest = MECHANISMS[mechanism].digest
        salted = salted_password(mechanism, password, base64.b64decode(challenge["s"]), int(challenge["i"]))
        key = hmac.digest(salted, b"Client Key", digest)
        signature = hmac.digest(hashlib.new(digest, key).digest(), transcript, digest)
        proof = base64.b64encode(bytes(left ^ right for left, right in zip(key, signature))).decode()
        return not self._authenticate(f"{client_final},p={proof}")["errorCode"]

    def _authenticate(self, message):
        return self.call("SaslAuthenticate", 2, {"authBytes": message.encode()})
