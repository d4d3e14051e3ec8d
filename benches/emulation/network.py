"""Emulated hosts, the links between them, and their name servers.

Each host is a network namespace with one TUN device. The benchmark observes a process from inside that process's host,
so that the observation neither uses a slow link nor suffers from it.
"""

import contextlib
import ctypes
import fcntl
import json
import os
import pathlib
import socket
import struct
import subprocess
import sys
import threading
import urllib.request

from harness import procs
from harness.steps import check
from harness.wire import Connection

from . import forwarder

CLONE_NEWNET = 0x40000000
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
THREAD_NAMESPACE = "/proc/thread-self/ns/net"

_libc = ctypes.CDLL(None, use_errno=True)
_http = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def run(*argv, **options):
    """Runs a command that must succeed, and returns its output."""
    code, output = procs.run([str(word) for word in argv], **options)
    check(code == 0, f"{argv[0]} ended with {code}: {output}")
    return output


def _check_call(result):
    check(result == 0, f"cannot change the network namespace: {os.strerror(ctypes.get_errno())}")


@contextlib.contextmanager
def _restoring_namespace():
    with open(THREAD_NAMESPACE) as previous:
        try:
            yield
        finally:
            _check_call(_libc.setns(previous.fileno(), CLONE_NEWNET))


class Host:
    def __init__(self, number):
        self.ip = f"10.0.0.{number}"
        self.name = f"host-{number}.quorate.test"
        with _restoring_namespace():
            _check_call(_libc.unshare(CLONE_NEWNET))
            self.namespace = os.open(THREAD_NAMESPACE, os.O_RDONLY)
            self.device = os.open("/dev/net/tun", os.O_RDWR)
            fcntl.ioctl(self.device, TUNSETIFF, struct.pack("16sH22x", b"tun0", IFF_TUN | IFF_NO_PI))

            # The results under loss depend on the congestion control, so the route selects Linux's usual one.
            commands = [
                "link set lo up",
                f"address add {self.ip}/32 dev tun0",
                f"link set tun0 up mtu {forwarder.MTU} txqueuelen 10000",
                "route add 10.0.0.0/24 dev tun0 congctl cubic",
            ]
            run("ip", "-batch", "-", stdin="\n".join(commands))

    @contextlib.contextmanager
    def enter(self):
        """The sockets and processes that this thread creates meanwhile belong to the host."""
        with _restoring_namespace():
            _check_call(_libc.setns(self.namespace, CLONE_NEWNET))
            yield

    def start(self, server):
        with self.enter():
            return server.start()

    def connect(self, port, seconds=30):
        with self.enter():
            return Connection(f"{self.ip}:{port}", seconds)

    def http(self, port, path, body=None):
        with self.enter(), _http.open(f"http://{self.ip}:{port}{path}", body, timeout=5) as response:
            return response.read().decode()

    def metric(self, port, name):
        """The value of a Prometheus metric without labels, or -1 while it is not available."""
        try:
            lines = self.http(port, "/metrics").splitlines()
        except OSError:
            return -1
        return next((float(line.split()[1]) for line in lines if line.startswith(f"{name} ")), -1)

    def received_bytes(self):
        return self._counters()[0]

    def sent_bytes(self):
        """This includes headers, retransmissions, and the packets that a link has dropped."""
        return self._counters()[8]

    def _counters(self):
        with self.enter():
            text = pathlib.Path("/proc/thread-self/net/dev").read_text()
        return [int(word) for word in text.partition("tun0:")[2].splitlines()[0].split()]


class Network:
    """Hosts whose links have no delay, loss or limit until one is set. A new link replaces the previous one."""

    def __init__(self):
        self.hosts = [Host(number) for number in range(1, 6)]
        self.voters = self.hosts[:3]
        self.workers = self.hosts[3]
        self.spare = self.hosts[4]
        self.forwarder = subprocess.Popen(
            [sys.executable, forwarder.__file__, *(f"{host.ip}={host.device}" for host in self.hosts)],
            pass_fds=[host.device for host in self.hosts],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def set_link(self, left, right, rtt_ms=0, mbit=None, loss=0):
        """Connects two lists of hosts. The bandwidth and the probability of loss apply to each direction."""
        for sources, destinations in ((left, right), (right, left)):
            link = {"sources": [host.ip for host in sources], "destinations": [host.ip for host in destinations]}
            link |= {"delay_s": rtt_ms / 2000, "mbit": mbit, "loss": loss}
            print(json.dumps(link), file=self.forwarder.stdin, flush=True)
            check(self.forwarder.stdout.readline(), "the forwarder has exited")

    def set_delay(self, rtt_ms):
        """Puts all hosts this far apart, which also ends every cut."""
        self.set_link(self.hosts, self.hosts, rtt_ms)

    def cut(self, left, right):
        self.set_link(left, right, loss=1)

    def start_name_servers(self, directory):
        """Starts two name servers, and returns the one that resolvers ask first."""
        hosts = [self.spare, self.workers]
        servers = [NameServer(host, self.hosts) for host in hosts]

        # The event has its own mount namespace, so only its processes see this file.
        path = directory / "resolv.conf"
        path.write_text("".join(f"nameserver {host.ip}\n" for host in hosts))
        run("mount", "--bind", path, "/etc/resolv.conf")
        return servers[0]


class NameServer:
    """Resolves the names of the hosts to their IPv4 addresses (RFC 1035), unless it is silent."""

    def __init__(self, host, hosts):
        self.is_silent = False
        self.addresses = {}
        for known in hosts:
            labels = b"".join(bytes([len(label)]) + label.encode() for label in known.name.split("."))
            # The end of the name, the type A and the class IN complete the question.
            self.addresses[labels + struct.pack(">BHH", 0, 1, 1)] = socket.inet_aton(known.ip)

        with host.enter():
            self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((host.ip, 53))
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        while True:
            query, client = self.socket.recvfrom(512)
            if not self.is_silent:
                self.socket.sendto(self._response(query), client)

    def _response(self, query):
        question = query[12 : query.index(0, 12) + 5]
        address = self.addresses.get(question)
        header = query[:2] + struct.pack(">5H", 0x8580, 1, 1 if address else 0, 0, 0)
        # The record points to the name in the question, and is valid for 30 s.
        record = struct.pack(">HHHIH", 0xC00C, 1, 1, 30, 4) + address if address else b""
        return header + question + record
