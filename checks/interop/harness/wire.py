"""Raw frames of Kafka's protocol, valid and damaged."""

import json
import pathlib
import select
import socket
import struct

from .steps import Failed

API_VERSIONS = 18
METADATA = 3
CREATE_TOPICS = 19
_IP_BIND_ADDRESS_NO_PORT = 24  # Linux
FRAMES = pathlib.Path(__file__).resolve().parent.parent / "frames.jsonl"


def recorded(listener):
    """One complete request of each kind, as stock Kafka sent it to such a listener."""
    entries = [json.loads(line) for line in FRAMES.read_text().splitlines()]
    return [(entry["name"], bytes.fromhex(entry["frame"])) for entry in entries if entry["listener"] == listener]


def header(api, version, correlation=1, client=b"interop"):
    """Request header version 1."""
    return struct.pack(">hhih", api, version, correlation, len(client)) + client


def framed(payload):
    """The payload with its length prefix."""
    return struct.pack(">i", len(payload)) + payload


def api_versions(correlation=1):
    """An ApiVersions request of version 0, framed."""
    return framed(header(API_VERSIONS, 0, correlation))


def damage(rng, frame):
    """Damages a frame, mostly after the header, so that the server still decodes it."""
    data = bytearray(frame)
    kind = rng.randrange(6)
    at = rng.randrange(min(8, len(data) - 1), len(data))
    if kind == 0:
        for _ in range(rng.randrange(1, 4)):
            data[rng.randrange(8, len(data))] ^= 1 << rng.randrange(8)
    elif kind == 1:
        data[at] = rng.randrange(256)
    elif kind == 2:
        del data[at:]
    elif kind == 3:
        data[at:at] = rng.randbytes(rng.randrange(1, 64))
    elif kind == 4:
        data[at : at + 4] = b"\x7f\xff\xff\xff"
    else:
        data[at : at + 5] = b"\xff\xff\xff\xff\x0f"
    return bytes(data)


class Connection:
    """A raw connection to a server. Every wait has a timeout."""

    def __init__(self, address, seconds=30, source=None):
        host, port = address.rsplit(":", 1)
        self.socket = socket.socket()
        self.socket.settimeout(seconds)
        if source:
            # The port is chosen on connect, so that connections to different servers can share one.
            self.socket.setsockopt(socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
            self.socket.bind((source, 0))
        self.socket.connect((host, int(port)))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.socket.close()

    def reset(self):
        """Closes the connection with a reset, which leaves no TIME_WAIT state."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.close()

    def send(self, data):
        """Sends bytes; returns False if the server has closed the connection."""
        try:
            self.socket.sendall(data)
            return True
        except OSError:
            return False

    def receive(self):
        """The next frame without its length, or None if the server closed the connection; fails after the timeout."""
        size = self._exactly(4)
        return None if size is None else self._exactly(struct.unpack(">i", size)[0])

    def outcome(self, seconds):
        """What happens within so many seconds: `responded`, `closed` or `silent`."""
        readable, _, _ = select.select([self.socket], [], [], seconds)
        if not readable:
            return "silent"
        try:
            return "responded" if self.socket.recv(4) else "closed"
        except OSError:
            return "closed"

    def _exactly(self, count):
        data = bytearray()
        while len(data) < count:
            try:
                more = self.socket.recv(min(count - len(data), 1 << 16))
            except TimeoutError:
                raise Failed(f"neither a response nor a close; {len(data)} of {count} bytes received") from None
            except OSError:
                return None
            if not more:
                return None
            data += more
        return bytes(data)
