"""Malformed requests. The server may reject them or close the connection, but it must still serve other clients."""

import random
import struct
import time

from harness import wire
from harness.stall_monitor import StallMonitor
from harness.steps import Failed, check, step
from harness.wire import Connection, api_versions, framed, header

SEED = 20261130
TIMEOUT_S = 30  # for what happens at once unless the machine is busy
RESPONSE_MAX_S = 5  # for a response to a valid request
HOPS = 10  # threads that a response passes; each can be delayed by a stall of the machine
UNSUPPORTED_VERSION = 35
NO_TAGS = b"\x00"  # the end of a flexible header
BAD_LENGTHS = {"-1": -1, "-2147483648": -(1 << 31), "2147483647": (1 << 31) - 1, "0": 0}
# A JVM broker or controller runs out of heap with a larger load.
LOAD = {
    "quorate": {"announce": 60, "damaged": 1500, "rss_mib": 200, "excluded": ()},
    "jvm": {
        "announce": 4,
        "damaged": 400,
        "rss_mib": 520,
        "excluded": ("CreateTopics", "CreatePartitions", "Envelope"),
    },
}


class MalformedSuite:
    """Damaged, unknown and endless input does not affect other clients."""

    NAME = "malformed"

    def __init__(self, context):
        self.context = context
        self.load = LOAD[context.kind]
        self.cluster = None
        self.rss_before = {}
        self.random = random.Random(SEED)
        self.stall_monitor = StallMonitor(context.directory("stall-monitor"))

    def stop(self):
        self.stall_monitor.stop_event.set()

    def listeners(self):
        """One address for each kind of listener."""
        return {"controller": self.cluster.controllers[0], "broker": self.cluster.bootstrap.split(",")[0]}

    def on_each_listener(self, action):
        """Runs the action on each kind of listener, and checks that the listener still responds."""
        result = {}
        for name, address in self.listeners().items():
            result[name] = action(address)
            self.check_response_time(address)
        return "; ".join(f"{name} {what}" for name, what in result.items())

    def check_response_time(self, address):
        """Sends a valid request on a new connection; returns the response time. Stalls of the machine extend its
        limit."""
        began = time.monotonic()
        with Connection(address) as client:
            client.send(api_versions(77))
            response = client.receive()
        took = time.monotonic() - began
        check(
            response is not None and response[:4] == struct.pack(">i", 77), f"no response to ApiVersions from {address}"
        )
        delay = self.stall_monitor.take_max_delay()
        check(
            took < RESPONSE_MAX_S + HOPS * delay,
            f"ApiVersions took {took:.1f} s; the machine stalled for {delay:.1f} s",
        )
        return took

    def servers(self):
        return self.cluster.servers() + [broker.server for broker in getattr(self.cluster, "brokers", [])]

    # -- start --------------------------------------------------------------------------------
    @step("all listeners respond to ApiVersions", setup=True)
    def cluster_start(self):
        self.stall_monitor.start()
        self.cluster = self.context.cluster(brokers=1)
        result = self.on_each_listener(lambda address: f"at {address}")
        self.rss_before = {server.name: server.rss_mib() for server in self.servers()}
        return f"{result}; RSS {self.rss_before} MiB"

    # -- versions and keys --------------------------------------------------------------------
    @step("ApiVersions of version 99 gets a response of version 0 with UNSUPPORTED_VERSION", needs=["cluster_start"])
    def unknown_api_versions(self):
        def probe(address):
            with Connection(address) as client:
                client.send(framed(header(wire.API_VERSIONS, 99, 5) + NO_TAGS))
                response = client.receive()
                check(response is not None, "closed")
                correlation, error, count = struct.unpack(">ihi", response[:10])
                check((correlation, error) == (5, UNSUPPORTED_VERSION), response[:16].hex())
                keys = [struct.unpack_from(">hhh", response, 10 + 6 * n) for n in range(count)]
                check(len(response) == 10 + 6 * count, f"{len(response)} bytes for {count} keys")
                check(any(key == wire.API_VERSIONS for key, _, _ in keys), keys)
                return f"error {error}, {count} keys"

        return self.on_each_listener(probe)

    @step(
        "unknown API keys and versions, and keys of other listeners, get an error or close the connection",
        needs=["cluster_start"],
    )
    def unknown_keys(self):
        wrong = [(999, 0), (-1, 0), (32767, 32767), (wire.METADATA, 99), (wire.CREATE_TOPICS, -5)]

        def probe(address):
            outcomes = []
            for api, version in wrong:
                with Connection(address) as client:
                    client.send(framed(header(api, version) + bytes(8)))
                    outcomes.append(client.outcome(TIMEOUT_S))
            check("silent" not in outcomes, dict(zip(wrong, outcomes)))
            return ", ".join(outcomes)

        return self.on_each_listener(probe)

    @step("a Produce request to a controller closes the connection", needs=["cluster_start"])
    def wrong_listener(self):
        address = self.listeners()["controller"]
        produce = next(frame for name, frame in wire.recorded("broker") if name == "Produce")
        with Connection(address) as client:
            client.send(framed(produce))
            result = client.outcome(TIMEOUT_S)
        check(result == "closed", result)
        self.check_response_time(address)
        return result

    # -- lengths ------------------------------------------------------------------------------
    @step("invalid frame lengths close the connection", needs=["cluster_start"])
    def impossible_lengths(self):
        def probe(address):
            outcomes = {}
            for name, length in BAD_LENGTHS.items():
                with Connection(address) as client:
                    client.send(struct.pack(">i", length) + b"x" * 16)
                    outcomes[name] = client.outcome(TIMEOUT_S)
            check(set(outcomes.values()) == {"closed"}, outcomes)
            return f"closed for {', '.join(outcomes)}"

        return self.on_each_listener(probe)

    @step("counts of 2147483647 in a small frame get an error or close the connection", needs=["cluster_start"])
    def impossible_counts(self):
        huge = struct.pack(">i", (1 << 31) - 1)
        compact = b"\xff\xff\xff\xff\x0f"
        bodies = {
            "Metadata 0, array": header(wire.METADATA, 0) + huge,
            "Metadata 12, compact array": header(wire.METADATA, 12) + b"\x00" + compact,
            "Metadata 12, name": header(wire.METADATA, 12) + b"\x00\x02" + bytes(16) + compact,
            "Metadata 12, tags": header(wire.METADATA, 12) + compact,
            "ApiVersions 4, tags": header(wire.API_VERSIONS, 4) + b"\x00\x02a\x02a" + compact,
            "CreateTopics 7, topics": header(wire.CREATE_TOPICS, 7) + b"\x00" + compact,
            "varint without end": header(wire.CREATE_TOPICS, 7) + b"\x00" + b"\xff" * 64,
        }

        def probe(address):
            outcomes = {}
            for name, body in bodies.items():
                with Connection(address) as client:
                    client.send(framed(body))
                    outcomes[name] = client.outcome(TIMEOUT_S)
            check("silent" not in outcomes.values(), outcomes)
            return f"{sum(e == 'closed' for e in outcomes.values())} closed, {sum(e == 'responded' for e in outcomes.values())} with a response"

        return self.on_each_listener(probe)

    @step("100,000 empty names in one frame do not affect other clients", needs=["cluster_start"])
    def many_empty_names(self):
        names = 100_000
        count = bytes([(names + 1) & 0x7F | 0x80, (names + 1) >> 7 & 0x7F | 0x80, (names + 1) >> 14])
        body = header(wire.METADATA, 9) + b"\x00" + count + b"\x01\x00" * names + b"\x00\x00\x00\x00"

        def probe(address):
            with Connection(address) as client:
                client.send(framed(body))
                return client.outcome(TIMEOUT_S)

        return self.on_each_listener(probe)

    # -- slow and silent ----------------------------------------------------------------------
    @step("20 frames of which only half was sent do not delay other clients", needs=["cluster_start"])
    def half_sent_frames(self):
        def probe(address):
            complete = framed(self.random.choice(wire.recorded("controller"))[1])
            connections = [Connection(address) for _ in range(20)]
            for client in connections:
                client.send(complete[: len(complete) // 2])
            took = max(self.check_response_time(address) for _ in range(5))
            for client in connections:
                client.close()
            return f"responses within {1000 * took:.0f} ms"

        return self.on_each_listener(probe)

    @step("a request that arrives byte by byte gets a response", needs=["cluster_start"])
    def byte_by_byte(self):
        def probe(address):
            with Connection(address) as client:
                for byte in api_versions(9):
                    client.send(bytes([byte]))
                    time.sleep(0.005)
                response = client.receive()
                check(response is not None and response[:4] == struct.pack(">i", 9), "no response")
                return "response"

        return self.on_each_listener(probe)

    @step("500 pipelined requests get their responses in order", needs=["cluster_start"])
    def pipelined(self):
        def probe(address):
            with Connection(address) as client:
                client.send(b"".join(api_versions(n) for n in range(500)))
                for n in range(500):
                    response = client.receive()
                    check(response is not None, f"closed after {n} responses")
                    check(response[:4] == struct.pack(">i", n), f"response {n} has correlation id {response[:4].hex()}")
            return "500 responses"

        return self.on_each_listener(probe)

    @step("100 idle connections do not affect stock clients", needs=["cluster_start"])
    def silent_connections(self):
        connections = [Connection(address) for address in self.listeners().values() for _ in range(100)]
        try:
            took = max(self.check_response_time(address) for address in self.listeners().values())
            self.check_clients("while-silent")
        finally:
            for client in connections:
                client.close()
        return f"ApiVersions within {1000 * took:.0f} ms, kcat and librdkafka succeeded"

    @step("connections that announce 10 MB and send one byte do not delay other clients", needs=["cluster_start"])
    def announced_and_not_sent(self):
        def probe(address):
            connections = [Connection(address) for _ in range(self.load["announce"])]
            for client in connections:
                client.send(struct.pack(">i", 10_000_000) + b"\x00")
            time.sleep(0.5)
            took = max(self.check_response_time(address) for _ in range(5))
            rss = {server.name: server.rss_mib() for server in self.servers()}
            for client in connections:
                client.close()
            check(max(rss.values()) <= self.load["rss_mib"], f"RSS {rss} MiB")
            return f"{len(connections)} of them, responses within {1000 * took:.0f} ms, RSS at most {max(rss.values())} MiB"

        return self.on_each_listener(probe)

    # -- damage -------------------------------------------------------------------------------
    @step("damaged requests get a response, close the connection, or wait for more bytes", needs=["cluster_start"])
    def damaged_frames(self):
        def probe(kind, addresses):
            frames = [entry for entry in wire.recorded(kind) if entry[0] not in self.load["excluded"]]
            counts = {"responded": 0, "closed": 0, "silent": 0}
            left = self.load["damaged"]
            while left > 0:
                batch = min(left, 50)
                left -= batch
                self.send_damaged(frames, addresses, batch, counts)
            for address in addresses:
                self.check_response_time(address)
            return f"{kind}: " + ", ".join(f"{count} {what}" for what, count in counts.items())

        return "; ".join(
            [probe("controller", self.cluster.controllers), probe("broker", self.cluster.bootstrap.split(","))]
        )

    def send_damaged(self, frames, addresses, count, counts):
        """Sends damaged frames at once, each on its own connection, and counts the outcomes."""
        connections = []
        for n in range(count):
            client = Connection(addresses[n % len(addresses)])
            client.send(framed(wire.damage(self.random, self.random.choice(frames)[1])))
            connections.append(client)
        end = time.monotonic() + 1.0
        for client in connections:
            counts[client.outcome(max(0.0, end - time.monotonic()))] += 1
            client.close()

    @step("random bytes get an error or close the connection", needs=["cluster_start"])
    def random_bytes(self):
        def probe(address):
            outcomes = []
            for _ in range(50):
                with Connection(address) as client:
                    client.send(framed(self.random.randbytes(self.random.randrange(1, 400))))
                    outcomes.append(client.outcome(TIMEOUT_S))
            check("silent" not in outcomes, f"{outcomes.count('silent')} of 50 got neither a response nor a close")
            return f"{outcomes.count('closed')} closed, {outcomes.count('responded')} with a response"

        return self.on_each_listener(probe)

    # -- afterwards ---------------------------------------------------------------------------
    def check_clients(self, topic):
        bootstrap = self.cluster.bootstrap
        out = self.context.clients.kcat("-L", "-b", bootstrap, seconds=TIMEOUT_S)
        check(" 1 brokers:" in out, out)
        result = self.context.clients.call("confluent_admin.py", bootstrap, "create", topic, 3, 1)
        check(result == {topic: None}, result)

    @step("kcat and librdkafka still work", needs=["cluster_start"])
    def clients_work(self):
        began = time.monotonic()
        self.check_clients("afterwards")
        return f"both succeeded in {time.monotonic() - began:.1f} s"

    @step("all processes are still running, and none has panicked", needs=["cluster_start"])
    def no_panics(self):
        for server in self.servers():
            if not server.alive():
                raise Failed(f"{server.name} has exited")
            for word in ("panicked", "OutOfMemoryError", "stack overflow", "FATAL"):
                check(word not in server.text(), f"{word!r} in the log of {server.name}")
        return f"{len(self.servers())} processes, no panic in their logs"

    @step("memory stays below the limit", needs=["cluster_start"])
    def memory_bounded(self):
        rss = {server.name: server.rss_mib() for server in self.servers()}
        check(max(rss.values()) <= self.load["rss_mib"], f"RSS {rss} MiB, {self.rss_before} MiB before")
        return f"RSS {rss} MiB, {self.rss_before} MiB before, {self.load['rss_mib']} MiB allowed"
