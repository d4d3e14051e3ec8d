"""Malformed and excessive traffic to three controllers, while a client creates topics and a broker is registered."""

import random
import re
import select
import struct
import threading
import time
from collections import Counter

from harness import wire
from harness.clusters import StockCluster
from harness.procs import wait_for_value, wait_until
from harness.stall_monitor import StallMonitor
from harness.steps import check, step
from harness.wire import Connection, api_versions, framed, header

SEED = 20261201
ATTACKER = "127.0.0.2"  # the source of the attacks; other clients are at 127.0.0.1
SECONDS = 20
IDLE_MS = 6000
REQUEST_MAX = 104857600
RSS_MIB = 150  # the limit for a controller
RSS_ANNOUNCED_MIB = 40  # the limit for the growth by 200 announcements of 10 MB
LOG_BYTES = 40_000  # the limit for the growth of a controller's log in one step
LOG_BYTES_PER_S = 1500  # the same for long steps, because some lines are repeated every ten seconds
AUDITED_REJECTIONS = 100  # the limit for the audit lines of one result and API in ten seconds
AUDIT_LINE_BYTES = 8192
RESPONSE_MAX_S = 2.0  # for a response to a valid request on the busy machine
HOPS = 10  # threads and disks that a response passes; each can be delayed by a stall of the machine
TIMEOUT_S = 30  # for what happens at once unless the machine is busy
# These timeouts are long, so that a stall of the machine neither deposes the leader nor fences the broker. The
# background client detects a controller that does not respond.
LONG_TIMEOUTS = {"controller.quorum.fetch.timeout.ms": 10_000, "broker.session.timeout.ms": 30_000}
FORBIDDEN_IN_LOG = ("panicked", " ERROR ", "stack overflow", "not the active controller any more", "broker 4 fenced")
ELECTED = "leads the quorum in epoch"
# A later epoch in these requests can depose a leader; see docs/operations/security.md.
DEPOSING = ("Fetch", "BeginQuorumEpoch", "EndQuorumEpoch")


class BackgroundClient(threading.Thread):
    """A client that creates one topic after the other at the active controller, until it is stopped."""

    def __init__(self, address):
        super().__init__(daemon=True)
        self.connection = Connection(address, TIMEOUT_S)
        self.stop_event = threading.Event()
        self.created = 0
        self.slowest = 0.0
        self.waits_since = None
        self.failure = None

    def run(self):
        while not self.stop_event.is_set() and not self.failure:
            began = self.waits_since = time.monotonic()
            try:
                result = create(self.connection, f"background-{self.created}")
            except Exception as error:  # reported by `take_stats`
                self.failure = repr(error)
                return
            self.waits_since = None
            self.slowest = max(self.slowest, time.monotonic() - began)
            if result != [0]:
                self.failure = f"topic {self.created}: {result}"
            self.created += 1
            time.sleep(0.02)

    def take_stats(self):
        """The number of topics and the slowest response since the last call, including a pending one; fails if a
        create failed."""
        check(not self.failure, f"the background client: {self.failure}")
        since, slowest, self.slowest = self.waits_since, self.slowest, 0.0
        if since is not None:
            slowest = max(slowest, time.monotonic() - since)
        return self.created, slowest


def text(value):
    return struct.pack(">h", len(value)) + value


def create_topics_request(topics, correlation=1):
    """A CreateTopics request of version 4 for topics of (name, partitions, replicas)."""
    body = struct.pack(">i", len(topics))
    for name, partitions, replicas in topics:
        body += text(name.encode()) + struct.pack(">ihii", partitions, replicas, 0, 0)
    return framed(header(wire.CREATE_TOPICS, 4, correlation) + body + struct.pack(">i?", 15000, False))


def create(connection, *topics):
    """Creates topics, given by name or as (name, partitions, replicas); returns the error codes."""
    described = [topic if isinstance(topic, tuple) else (topic, 1, 1) for topic in topics]
    check(connection.send(create_topics_request(described)), "the connection is closed")
    response = connection.receive()
    check(response is not None, "the connection was closed without a response")
    at, codes = 12, []
    for _ in range(struct.unpack_from(">i", response, 8)[0]):
        at += 2 + struct.unpack_from(">h", response, at)[0]
        code, message = struct.unpack_from(">hh", response, at)
        at += 4 + max(0, message)
        codes.append(code)
    return codes


class FloodSuite:
    """Malformed and excessive traffic: other clients get responses, the leader stays, memory and logs stay small."""

    NAME = "flood"
    CONTROLLER_KINDS = ("quorate",)  # the first of these steps stops stock controllers

    def __init__(self, context):
        self.context = context
        self.cluster = None
        self.background = None
        self.leader = None
        self.elections = 0
        self.logged = {}
        self.audited = {}
        self.stall_monitor = StallMonitor(context.directory("stall-monitor"))
        self.checked_at = time.monotonic()

    def stop(self):
        self.stall_monitor.stop_event.set()
        if self.background:
            self.background.stop_event.set()

    # -- checks after each step ---------------------------------------------------------------
    def servers(self):
        return self.cluster.servers()

    def rss(self):
        return {server.name: server.rss_mib() for server in self.servers()}

    def connect(self, address=None, seconds=TIMEOUT_S):
        return Connection(address or self.leader, seconds, source=ATTACKER)

    def seen_elections(self):
        return sum(server.text().count(ELECTED) for server in self.servers())

    def check_unaffected(self, rss_max=RSS_MIB):
        """Fails if the traffic affected other clients, the quorum, memory or logs; returns the measurements."""
        took = max(self.response_time(address) for address in self.cluster.controllers)
        topics, slowest = self.background.take_stats()
        delay = self.stall_monitor.take_max_delay()
        result = f"the slowest creation took {slowest:.2f} s, ApiVersions {took:.2f} s; the machine stalled for {delay:.2f} s"
        check(max(slowest, took) < RESPONSE_MAX_S + HOPS * delay, result)
        check(self.seen_elections() == self.elections, "there was an election")
        rss, grown = self.rss(), {}
        seconds, self.checked_at = time.monotonic() - self.checked_at, time.monotonic()
        check(max(rss.values()) <= rss_max, f"RSS {rss} MiB")
        for server in self.servers():
            check(server.alive(), f"{server.name} has exited")
            log = server.text()
            for word in FORBIDDEN_IN_LOG:
                check(word not in log, f"{word!r} in the log of {server.name}")
            lines = log.splitlines()
            self.check_audit_lines(server.name, [line for line in lines if " audit: " in line], seconds)
            size = sum(len(line) + 1 for line in lines if " audit: " not in line and "topic background-" not in line)
            grown[server.name] = size - self.logged.get(server.name, 0)
            self.logged[server.name] = size
        most = max(LOG_BYTES, LOG_BYTES_PER_S * seconds)
        check(max(grown.values()) <= most, f"logs have grown by {grown} bytes in {seconds:.0f} s")
        return (
            f"{topics} topics created, slowest response {1000 * max(slowest, took):.0f} ms, "
            f"RSS at most {max(rss.values())} MiB, logs grew by at most {max(grown.values())} bytes"
        )

    def check_audit_lines(self, name, lines, seconds):
        """Every change has an audit line, so only the lines of rejections have a limit for their number."""
        new_lines = lines[self.audited.get(name, 0) :]
        self.audited[name] = len(lines)
        longest = max(new_lines, key=len, default="")
        check(len(longest) <= AUDIT_LINE_BYTES, f"an audit line of {len(longest)} bytes: {longest[:300]}")

        rejections = (re.search(r"audit: result=(failed|denied) .*?request=(\w+)", line) for line in new_lines)
        counts = Counter(found.groups() for found in rejections if found)
        # A step overlaps one interval of the rate limit at each end.
        most = AUDITED_REJECTIONS * (seconds // 10 + 2)
        check(max(counts.values(), default=0) <= most, f"{name} has logged {counts} in {seconds:.0f} s")

    def response_time(self, address, seconds=TIMEOUT_S):
        """The response time of a valid request on a new connection."""
        began = time.monotonic()
        with Connection(address, seconds) as client:
            client.send(api_versions(77))
            response = client.receive()
        check(
            response is not None and response[:4] == struct.pack(">i", 77), f"no response to ApiVersions from {address}"
        )
        return time.monotonic() - began

    def lines(self, words):
        """The lines with this text in the logs of all controllers."""
        return [line for server in self.servers() for line in server.text().splitlines() if words in line]

    def rate_limited_lines(self, words, began, most, least=1):
        """The same for rate-limited lines. Fails if there are fewer than `least`, or more than `most` in ten seconds."""
        # A controller writes its log in a separate thread, so a line appears after the connection is closed.
        found = wait_for_value(
            lambda: self.lines(words), lambda found: len(found) >= least, TIMEOUT_S, f"{least} lines with {words!r}"
        )
        seconds = time.monotonic() - began
        check(len(found) <= most * max(1.0, seconds / 10), f"{len(found)} lines in {seconds:.0f} s")
        return found

    # -- start --------------------------------------------------------------------------------
    @step("three controllers and a stock broker start, and a client creates topics", setup=True)
    def start(self):
        self.stall_monitor.start()
        entries = {"connections.max.idle.ms": IDLE_MS, **LONG_TIMEOUTS}
        self.cluster = StockCluster(self.context, 1, entries=entries).start()
        number = self.cluster.leader()
        self.leader = self.cluster.nodes[number].address
        self.background = BackgroundClient(self.leader)
        wait_until(lambda: create(self.background.connection, "begin") == [0], 60, "topic", every=0.5)
        self.background.start()
        self.elections = self.seen_elections()
        self.status = self.cluster.status()
        time.sleep(1)
        return f"controller {number} leads in epoch {self.status['LeaderEpoch']}; {self.check_unaffected()}"

    # -- frames -------------------------------------------------------------------------------
    def frames(self):
        """Recorded requests to controllers, and copies with this cluster's id of those that cannot depose a leader."""
        recorded = wire.recorded("controller")
        foreign = next(frame for name, frame in recorded if name == "Vote")[25:47]
        ours = self.cluster.cluster_id.encode()
        rewritten = [
            frame.replace(foreign, ours) for name, frame in recorded if foreign in frame and name not in DEPOSING
        ]
        check(len(rewritten) > 3, "no cluster ids in the recorded frames")
        return [frame for _, frame in recorded] + rewritten

    @step(f"{SECONDS} s of damaged frames to all controllers have no effect", needs=["start"])
    def damaged(self):
        frames, sent, connections = self.frames(), 0, []
        # The number of frames depends on the machine, so no other step shares this generator.
        rng = random.Random(SEED)
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            address = self.cluster.controllers[sent % len(self.cluster.controllers)]
            client = self.connect(address)
            for _ in range(rng.randrange(1, 4)):
                client.send(framed(wire.damage(rng, rng.choice(frames))))
                sent += 1
            connections.append(client)
            if len(connections) > 100:
                connections.pop(0).reset()
        for client in connections:
            client.reset()
        return f"{sent} frames; {self.check_unaffected()}"

    @step("requests with extreme numbers and lengths have no effect", needs=["start"])
    def limits_of_numbers(self):
        extremes = [struct.pack(">i", n) for n in (-1, -(1 << 31), (1 << 31) - 1)]
        extremes += [struct.pack(">q", n) for n in (-1, -(1 << 63), (1 << 63) - 1)]
        extremes += [b"\x80\x00", b"\x7f\xff", b"\x00", b"\x01", b"\xff\xff\xff\xff\x0f", b"\xff\xff\xff\xff\x07"]
        rng, sent, connections = random.Random(SEED), 0, []
        for frame in self.frames():
            for at in range(8, len(frame), 3):
                for extreme in rng.sample(extremes, 4):
                    client = self.connect()
                    client.send(framed(frame[:at] + extreme + frame[at + len(extreme) :]))
                    connections.append(client)
                    sent += 1
                    if len(connections) > 100:
                        connections.pop(0).reset()
        for client in connections:
            client.reset()
        return f"{sent} frames; {self.check_unaffected()}"

    @step("topics with extreme names and counts are created or rejected one by one", needs=["start"])
    def limits_of_names(self):
        most = (1 << 31) - 1
        expected = {
            ("n" * 249, 1, 1): 0, ("n" * 250, 1, 1): 17, ("n" * 32767, 1, 1): 17, ("", 1, 1): 17, (".", 1, 1): 17,
            ("none", 0, 1): 37, ("fewer", -2, 1): 37, ("lowest", -(1 << 31), 1): 37,
            ("replicas", 1, 32767): 38, ("nobody", 1, 0): 38, ("below", 1, -32768): 38,
        }  # fmt: skip
        with self.connect(seconds=20) as client:
            result = create(client, *expected)
            check(result == list(expected.values()), f"{result} for {[(name[:10], *rest) for name, *rest in expected]}")
            huge = create(client, ("everything", most, 1))
            check(huge != [0], "2147483647 partitions were created")
            twice = create(client, *[("same", 1, 1)] * 5000)
            check(set(twice) == {42}, f"{set(twice)} for a name 5000 times")
        return f"{len(expected) + 1} topics; 2147483647 partitions: error {huge[0]}; {self.check_unaffected()}"

    # -- lengths ------------------------------------------------------------------------------
    @step("200 connections to each controller announce 10 MB and send one byte: no memory is reserved", needs=["start"])
    def announced(self):
        before = max(self.rss().values())
        connections = [self.connect(address) for address in self.cluster.controllers for _ in range(200)]
        for client in connections:
            client.send(struct.pack(">i", 10_000_000) + b"\x00")
        time.sleep(1)
        result = self.check_unaffected(before + RSS_ANNOUNCED_MIB)
        for client in connections:
            client.reset()
        return f"RSS {before} MiB before; {result}"

    @step("requests with too large or negative lengths close the connection and cause few log lines", needs=["start"])
    def too_large(self):
        began = time.monotonic()
        for n in range(900):
            with self.connect(self.cluster.controllers[n % 3]) as client:
                client.send(struct.pack(">i", (REQUEST_MAX + 1, -1, -(1 << 31))[n % 3 - n // 3 % 3]))
                if n % 30 == 0:
                    check(client.outcome(TIMEOUT_S) == "closed", "it was not closed")
        closed = (
            f"connection from {ATTACKER} on CONTROLLER closed: the peer announced a frame of {REQUEST_MAX + 1} bytes"
        )
        found = self.rate_limited_lines(closed, began, most=30, least=3)
        return (
            f"900 of them, {len(found)} lines such as `{found[0].split(' ', 1)[1].strip()}`; {self.check_unaffected()}"
        )

    # -- connections --------------------------------------------------------------------------
    @step("half-open connections are closed when they are idle", needs=["start"])
    def half_open(self):
        connections = [self.connect(address) for address in self.cluster.controllers for _ in range(50)]
        for n, client in enumerate(connections):
            client.send(api_versions()[: n % 12])
        left = connections
        end = time.monotonic() + 3 * IDLE_MS / 1000 + TIMEOUT_S
        while left and time.monotonic() < end:
            closed, _, _ = select.select([client.socket for client in left], [], [], 1)
            left = [client for client in left if client.socket not in closed]
        check(not left, f"{len(left)} of {len(connections)} are still open")
        for client in connections:
            client.close()
        return f"{len(connections)} of them; {self.check_unaffected()}"

    @step("clients that never read their responses use little memory", needs=["start"])
    def slow_readers(self):
        describe = framed(header(32, 1) + struct.pack(">ib", 1, 4) + text(b"1") + struct.pack(">i?", -1, True))
        requests = (describe + api_versions()) * 200
        connections = [self.connect(address) for address in self.cluster.controllers for _ in range(50)]
        for client in connections:
            client.socket.setblocking(False)
        sent, end = 0, time.monotonic() + 4
        while time.monotonic() < end:
            _, ready, _ = select.select([], [client.socket for client in connections], [], 0.2)
            for socket in ready:
                try:
                    sent += socket.send(requests)
                except OSError:
                    pass
        result = self.check_unaffected()
        for client in connections:
            client.reset()
        return f"{len(connections)} of them, {sent / 1e6:.1f} MB of requests; {result}"

    @step("3,000 short connections do not affect other clients", needs=["start"])
    def come_and_go(self):
        began = time.monotonic()
        for n in range(3000):
            client = self.connect(self.cluster.controllers[n % 3])
            if n % 2:
                client.send(api_versions())
            client.reset() if n % 3 else client.close()
        return f"within {time.monotonic() - began:.1f} s; {self.check_unaffected()}"

    @step("30,000 pipelined requests on one connection get their responses in order", needs=["start"])
    def pipelined(self):
        count, received = 30_000, 0
        with self.connect(seconds=30) as client:
            sender = threading.Thread(target=client.send, args=(b"".join(map(api_versions, range(count))),))
            sender.start()
            while received < count:
                response = client.receive()
                check(response is not None, f"closed after {received} responses")
                check(response[:4] == struct.pack(">i", received), f"response {received} has {response[:4].hex()}")
                received += 1
            sender.join()
        return self.check_unaffected()

    # -- dynamic limits -----------------------------------------------------------------------
    def unset(self, key):
        """Deletes a dynamic configuration of all nodes, with a request to the leader."""
        config = text(key.encode()) + struct.pack(">bh", 1, -1)
        body = struct.pack(">ib", 1, 4) + text(b"") + struct.pack(">i", 1) + config + b"\x00"
        with Connection(self.leader) as client:
            client.send(framed(header(44, 0) + body))
            response = client.receive()
        check(response and struct.unpack_from(">ih", response, 8) == (1, 0), f"{key}: {response}")

    def configure(self, *words):
        return self.context.kafka.tool(
            "kafka-configs",
            *self.cluster.controller_args(),
            "--alter",
            "--entity-type",
            "brokers",
            "--entity-default",
            *words,
        )

    def wait_for_limits(self, words):
        """Waits until the leader's last change of the connection limits has this text. A follower may log it first."""
        server = next(node.server for node in self.cluster.nodes.values() if node.address == self.leader)
        wait_for_value(
            lambda: [line for line in server.text().splitlines() if "connection limits changed: " in line],
            lambda changes: changes and words in changes[-1],
            TIMEOUT_S,
            f"{words!r} in the leader's log",
        )

    def allowed(self, count):
        """Whether the attacker's address can have `count` connections at a time, and no more."""
        connections = [self.connect() for _ in range(count + 1)]
        for client in connections:
            client.send(api_versions())
        outcomes = [client.outcome(2) for client in connections]
        for client in connections:
            client.reset()
        return outcomes == ["responded"] * count + ["closed"]

    @step("a connection limit for one address takes effect at once, and can be removed", needs=["start"])
    def limit_of_address(self):
        began = time.monotonic()
        self.configure("--add-config", f"max.connections.per.ip.overrides={ATTACKER}:20")
        wait_until(lambda: self.allowed(20), TIMEOUT_S, "limit of 20 connections", every=0.3)
        for _ in range(600):
            self.connect().reset()
        connections = [self.connect() for _ in range(20)]
        time.sleep(0.2)
        result = self.check_unaffected()
        for client in connections:
            client.reset()
        closed = f"connection from {ATTACKER} on CONTROLLER closed: its address has 20 connections"
        found = self.rate_limited_lines(closed, began, most=40)
        self.unset("max.connections.per.ip.overrides")
        wait_until(lambda: not self.allowed(20), TIMEOUT_S, "end of the limit", every=0.3)
        return f"{len(found)} lines such as `{found[0].split(' ', 1)[1].strip()}`; {result}"

    @step("a limit on the connection rate delays the attacker and nobody else", needs=["start"])
    def limit_of_rate(self):
        self.configure("--add-config", "max.connection.creation.rate=20")
        self.wait_for_limits("max.connection.creation.rate=20")
        began, connections = time.monotonic(), []
        for _ in range(260):
            client = self.connect()
            client.send(api_versions())
            connections.append(client)
        for client in connections:
            check(client.outcome(TIMEOUT_S) == "responded", "no response")
            client.reset()
        took = time.monotonic() - began
        check(2 < took < TIMEOUT_S, f"260 connections within {took:.1f} s")
        self.unset("max.connection.creation.rate")
        self.wait_for_limits("the values of the configuration file apply")
        return f"260 connections within {took:.1f} s; {self.check_unaffected()}"

    # -- afterwards ---------------------------------------------------------------------------
    @step("the leader and its epoch are the same as before", needs=["start"])
    def afterwards(self):
        time.sleep(2)
        self.background.stop_event.set()
        self.background.join(20)
        check(not self.background.failure, self.background.failure)
        status = self.cluster.status()
        for key in ("ClusterId", "LeaderId", "LeaderEpoch"):
            check(status[key] == self.status[key], f"{self.status} before, {status} after")
        voters = sorted(re.findall(r'"id": (\d)', status["CurrentVoters"]))
        check(voters == ["1", "2", "3"], status)
        return (
            f"controller {status['LeaderId']}, epoch {status['LeaderEpoch']}; {self.background.created} topics in all"
        )
