"""A client that sends the largest form of a request that a server still decodes."""

import contextlib
import struct
import threading

from harness.schema import Struct, uvarint
from harness.steps import check
from harness.wire import Connection, framed, header

MAX_REQUEST_BYTES = 10 << 20
MAX_ENTRIES = 99_500
TIMEOUT_S = 180


class TooLarge(Exception):
    """The request exceeds what a server decodes."""


class Many:
    """A list whose entries are made while it is encoded, so that an oversized request costs no memory."""

    def __init__(self, count, entry):
        self.count, self.entry = count, entry

    def __len__(self):
        return self.count

    def __iter__(self):
        return map(self.entry, range(self.count))


def count_entries(value):
    """An estimate of the entries in all lists of a message, from the first entry of each list."""
    if isinstance(value, dict):
        return sum(map(count_entries, value.values()))
    if isinstance(value, (list, Many)) and len(value):
        return len(value) * (1 + count_entries(next(iter(value))))
    return 0


class BoundedBytes(bytearray):
    """The bytes of a request, which must not exceed a limit."""

    def __init__(self, start, limit):
        super().__init__(start)
        self.limit = limit

    def __iadd__(self, more):
        if len(self) + len(more) > self.limit:
            raise TooLarge
        self.extend(more)
        return self


class Encoder:
    """Encodes requests with the schemas of stock Kafka, in their newest versions."""

    def __init__(self, schemas):
        self.schemas = schemas

    def version(self, api):
        return self.schemas.versions(api)[1]

    def frame(self, api, body, max_bytes=MAX_REQUEST_BYTES):
        """The frame of a request. The key `tags` of the body has quorate's own tagged fields, by number."""
        body = dict(body)
        tags = body.pop("tags", {})
        if count_entries(body) > MAX_ENTRIES:
            raise TooLarge

        schema = self.schemas.requests[api]
        out = BoundedBytes(header(schema["apiKey"], self.version(api)) + b"\0", max_bytes)
        self.schemas.struct(schema, self.version(api)).write(body, out)
        if tags:
            # The last byte is the number of tagged fields.
            out[-1] = len(tags)
            for tag, data in sorted(tags.items()):
                out += uvarint(tag) + uvarint(len(data)) + data
        return framed(bytes(out))

    def response(self, api, frame):
        return self.schemas.response(api, self.version(api), frame)[0]


def extension(fields, value):
    """The bytes of one of quorate's tagged fields. `fields` has the form of Kafka's schemas."""
    out = bytearray()
    Struct(fields, 0, True, {}).write(value, out)
    return bytes(out)


def field(name, kind, **more):
    return {"name": name, "type": kind, "versions": "0+", **more}


def error_codes(response):
    """The error codes in all parts of a response, except for 0."""
    if isinstance(response, dict):
        return set(filter(None, [response.get("errorCode")])) | error_codes(list(response.values()))
    return set().union(*map(error_codes, response)) if isinstance(response, list) else set()


class Client(Connection):
    """A connection that has logged in with SASL/PLAIN. The password of each user is its name."""

    def __init__(self, encoder, address, user):
        super().__init__(address, TIMEOUT_S)
        self.encoder = encoder

        token = f"\0{user}\0{user}".encode()
        for request in (header(17, 1) + b"\0\5PLAIN", header(36, 1) + struct.pack(">i", len(token)) + token):
            check(self.send(framed(request)) and self.receive(), f"the login of {user} has failed")

    def exchange(self, frames):
        """Sends frames without waiting for responses. Returns the responses until the connection is closed."""
        sender = threading.Thread(target=self.send, args=(b"".join(frames),), daemon=True)
        sender.start()

        responses = []
        while len(responses) < len(frames) and (response := self.receive()) is not None:
            responses.append(response)
        return responses

    def call_all(self, api, bodies):
        frames = [self.encoder.frame(api, body) for body in bodies]
        responses = self.exchange(frames)
        check(len(responses) == len(frames), f"{api}: the connection was closed after {len(responses)} responses")
        return [self.encoder.response(api, response) for response in responses]

    def call(self, api, body):
        return self.call_all(api, [body])[0]

    def succeed(self, api, bodies):
        """Sends requests that must have no error; returns their responses."""
        responses = self.call_all(api, bodies)
        failed = next(filter(error_codes, responses), None)
        check(failed is None, f"{api}: {str(failed)[:500]}")
        return responses

    def accepts(self, api, body):
        with contextlib.suppress(TooLarge):
            responses = self.exchange([self.encoder.frame(api, body)])
            return bool(responses) and not error_codes(self.encoder.response(api, responses[0]))
        return False
