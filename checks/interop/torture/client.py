"""A client of one controller that reports whether a request may have been executed."""

import struct

from harness.steps import Failed
from harness.wire import Connection, framed


class Unsent(Exception):
    """There was no connection, so the controller has not received the request."""


class Client:
    """Sends requests to one controller, one after the other, and reconnects after an error."""

    def __init__(self, address, schemas, seconds):
        self.address = address
        self.schemas = schemas
        self.seconds = seconds
        self.connection = None
        self.correlation_id = 0

    def call(self, api, version, body):
        """The body of the response. Raises `Unsent` if nothing was sent, and `Failed` if the outcome is unknown."""
        if self.connection is None:
            try:
                self.connection = Connection(self.address, self.seconds)
            except OSError as error:
                raise Unsent(str(error)) from None
        self.correlation_id += 1
        try:
            self.connection.send(framed(self.schemas.request(api, version, body, self.correlation_id, "torture")))
            response = self.connection.receive()
            if response is None:
                raise Failed(f"{self.address} closed the connection")
            if struct.unpack_from(">i", response)[0] != self.correlation_id:
                raise Failed(f"{self.address} responded to another request")
        except Failed:
            self.connection.close()
            self.connection = None
            raise
        return self.schemas.response(api, version, response)[0]
