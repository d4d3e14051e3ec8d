"""Loads that try to exhaust the memory and the time of a secured controller and of the example broker."""

import socket
import struct
import threading
import time

from harness.clusters import ExampleBroker, StockBroker
from harness.controllers import Controllers
from harness.steps import Failed, check, step
from harness.stock import write_properties
from harness.wire import Connection, framed, header

from .flood import ELECTED, text

RSS_MIB = 400
GROWTH_MIB = 60  # of the peak in the second half of a load, over that in the first
LOG_BYTES_PER_S = 20_000
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
USERS = 'user_admin="admin" user_mallory="mallory"'
EVERYWHERE = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:admin;User:ANONYMOUS",
    "listener.security.protocol.map": "CONTROLLER:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT",
    "sasl.mechanism.controller.protocol": "PLAIN",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.controller.plain.sasl.jaas.config": f'{PLAIN} username="admin" password="admin" {USERS};',
}


def varint(number):
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def array(count, entry):
    return struct.pack(">i", count) + b"".join(entry(b"%x" % index) for index in range(count))


def tagged_api_versions(tags, tag_bytes):
    fields = b"".join(varint(index * 7919 % tags) + varint(tag_bytes) + bytes(tag_bytes) for index in range(tags))
    return header(18, 3) + varint(tags) + fields + b"\x02a\x021\x00"


def create_topics(count, timeout_ms=30_000, validate_only=False):
    topics = array(count, lambda name: text(name) + struct.pack(">ihii", 1, 1, 0, 0))
    return header(19, 4) + topics + struct.pack(">i?", timeout_ms, validate_only)


def delete_topics(count):
    return header(20, 3) + array(count, text) + struct.pack(">i", 30_000)


def describe_configs(count):
    return header(32, 1) + array(count, lambda name: b"\x02" + text(name) + struct.pack(">i", -1)) + b"\x00"


def alter_partition(count):
    partition = struct.pack(">ii", 0, 0) + b"\x01\x00" + struct.pack(">i", 0) + b"\x00"
    topic = bytes(16) + varint(count + 1) + partition * count + b"\x00"
    return header(56, 2) + b"\x00" + struct.pack(">iq", 4, 0) + b"\x02" + topic + b"\x00"


def metadata(count):
    return header(3, 4) + array(count, text) + b"\x01"


def produce(size):
    partition = struct.pack(">iii", 1, 0, size) + bytes(size)
    return header(0, 3) + struct.pack(">hhii", -1, -1, 30_000, 1) + text(b"orders") + partition


def log_in(client, user):
    token = f"\0{user}\0{user}".encode()
    for request in (header(17, 1) + text(b"PLAIN"), header(36, 1) + struct.pack(">i", len(token)) + token):
        check(client.send(framed(request)) and client.receive(), "the login has failed")


class Attacker(threading.Thread):
    """Opens one connection after the other, sends one of the frames on each, and reads no response."""

    def __init__(self, address, user, frames, until):
        super().__init__(daemon=True)
        self.address, self.user, self.frames, self.until = address, user, frames, until
        self.connections = 0

    def run(self):
        recent = []
        while time.monotonic() < self.until:
            try:
                recent.append(client := Connection(self.address, 5))
                if self.user:
                    log_in(client, self.user)
                client.send(self.frames[self.connections % len(self.frames)])
                client.socket.shutdown(socket.SHUT_WR)
            except OSError, Failed:
                pass
            self.connections += 1
            if len(recent) > 5:
                recent.pop(0).reset()
        for client in recent:
            client.reset()


class AttackSuite:
    """Loads of hostile clients with default settings: memory stays bounded, the leader stays, no broker is fenced."""

    NAME = "attack"
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False
    RUNS_BY_DEFAULT = False

    def __init__(self, context):
        self.context = context
        self.quorum = self.leader = self.standby = self.broker = None

    def stop(self):
        pass

    @step("three controllers with SASL and an authorizer, a stock broker and the example broker start", setup=True)
    def start(self):
        self.quorum = quorum = Controllers(self.context, entries=EVERYWHERE)
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
        login["sasl.jaas.config"] = f'{PLAIN} username="admin" password="admin";'
        quorum.admin_config = write_properties(self.context.directory("users") / "admin.properties", login)
        quorum.format()
        quorum.start()

        entries = {**EVERYWHERE, "listener.name.sasl.plain.sasl.jaas.config": f"{PLAIN} {USERS};"}
        self.broker = ExampleBroker(self.context, quorum, 4, sasl=True, **entries)
        for broker in (self.broker, StockBroker(self.context, quorum, 5, sasl=True, **entries)):
            broker.format()
            broker.start()

        number = quorum.leader()
        self.leader, self.standby = quorum.nodes[number], quorum.nodes[number % 3 + 1]
        return f"controller {number} leads"

    def attack(self, target, user, threads, *requests, copies=1):
        """Runs a load, and fails if it affects the cluster; returns the measurements."""
        server, seconds = target.server, 60 * self.context.minutes
        address = target.sasl_address if target is self.broker else target.address
        before = self.disturbances(), len(server.text())

        frames, until = [framed(request) * copies for request in requests], time.monotonic() + seconds
        attackers = [Attacker(address, user, frames, until) for _ in range(threads)]
        for attacker in attackers:
            attacker.start()
        rss = []
        while time.monotonic() < until and max(rss, default=0) <= 2 * RSS_MIB:
            rss.append(server.rss_mib())
            time.sleep(0.05)
        for attacker in attackers:
            attacker.until = 0
        for attacker in attackers:
            attacker.join()

        first, second = max(rss[: len(rss) // 2 + 1]), max(rss[len(rss) // 2 :])
        logged, connections = len(server.text()) - before[1], sum(it.connections for it in attackers)
        result = f"{connections} connections; RSS at most {first} MiB, then {second} MiB; {logged} bytes of log"
        check(server.alive(), f"{server.name} has exited")
        check(max(rss) <= RSS_MIB and second <= first + GROWTH_MIB and logged <= LOG_BYTES_PER_S * seconds, result)
        check(self.disturbances() == before[0], f"an election or a fenced broker; {result}")
        return result

    def disturbances(self):
        return [server.text().count(words) for server in self.quorum.servers() for words in (ELECTED, " fenced")]

    @step("ApiVersions with 32,000 header tags, without a login", needs=["start"])
    def tags(self):
        return self.attack(self.leader, None, 1, tagged_api_versions(32_000, 9))

    @step("200 small ApiVersions on each connection, without a login", needs=["start"])
    def small_tags(self):
        return self.attack(self.leader, None, 8, tagged_api_versions(100, 70), copies=200)

    @step("CreateTopics with 500,000 topics on 120 connections of a user without ACLs", needs=["start"])
    def huge_create(self):
        return self.attack(self.leader, "mallory", 120, create_topics(500_000))

    @step("the largest requests that are decoded, from that user", needs=["start"])
    def largest_requests(self):
        return self.attack(self.leader, "mallory", 120, *self.largest(), alter_partition(2_000_000))

    @step("the same at a standby controller", needs=["start"])
    def at_standby(self):
        return self.attack(self.standby, "mallory", 120, *self.largest())

    @step("small requests of that user", needs=["start"])
    def small_requests(self):
        return self.attack(self.leader, "mallory", 120, create_topics(400), delete_topics(200), copies=20)

    @step("the example broker: header tags without a login", needs=["start"])
    def broker_tags(self):
        return self.attack(self.broker, None, 1, tagged_api_versions(32_000, 9))

    @step("the example broker: large requests of a user without ACLs", needs=["start"])
    def broker_large_requests(self):
        requests = [*self.largest(), create_topics(500_000), metadata(99_000)]
        return self.attack(self.broker, "mallory", 120, *requests)

    @step("the example broker: Produce requests of 8 and 50 MB from that user", needs=["start"])
    def broker_produce(self):
        return self.attack(self.broker, "mallory", 120, produce(8_000_000), produce(50_000_000))

    @step("the largest requests from a super user", needs=["start"])
    def super_user(self):
        return self.attack(self.leader, "admin", 120, *self.largest(), create_topics(10_000, validate_only=True))

    @staticmethod
    def largest():
        return [
            create_topics(99_000),
            create_topics(99_000, timeout_ms=0),
            delete_topics(99_000),
            describe_configs(99_000),
        ]
