"""Three members of etcd on emulated hosts, with default settings.

Measured writes use etcd's Go client (`benches/etcd_load`). The set-up uses etcd's JSON gateway.
"""

import base64
import json
import os
import urllib.error

from harness.clusters import ROOT
from harness.procs import Server, wait_until

from .network import run

CLIENT = ROOT / "target" / "etcd_load"
CLIENT_PORT = 2379
PEER_PORT = 2380


def build_client():
    run("go", "build", "-buildvcs=false", "-o", CLIENT, ".", cwd=ROOT / "benches" / "etcd_load", seconds=900)


def version():
    return run("etcd", "--version").split()[2]


def peer_url(host):
    return f"http://{host.ip}:{PEER_PORT}"


class Etcd:
    def __init__(self, context, network):
        self.context = context
        self.hosts = list(network.voters)
        self.servers = []

    def start(self, *args):
        for host in self.hosts:
            self._start_member(host, *args)
        return self

    def stop(self):
        while self.servers:
            self.servers.pop().terminate(60)

    def _start_member(self, host, *args):
        name = f"etcd-{host.ip}"
        flags = {
            "name": host.ip,
            "data-dir": self.context.workspace / name,
            "listen-peer-urls": peer_url(host),
            "initial-advertise-peer-urls": peer_url(host),
            "listen-client-urls": f"http://{host.ip}:{CLIENT_PORT}",
            "advertise-client-urls": f"http://{host.ip}:{CLIENT_PORT}",
            "initial-cluster": ",".join(f"{member.ip}={peer_url(member)}" for member in self.hosts),
        }
        argv = ["etcd", *(f"--{flag}={value}" for flag, value in flags.items()), *args]
        server = Server(name, argv, self.context.log(name), env={"PATH": os.environ["PATH"]})
        self.servers.append(host.start(server))

    def leader_host(self):
        def find():
            return next((host for host in self.hosts if host.metric(CLIENT_PORT, "etcd_server_is_leader") == 1), None)

        return wait_until(find, 60, "leader of etcd")

    def fill_snapshot(self, megabytes):
        """Starts the members with a snapshot of this size. Returns the number of its keys."""
        self.start("--snapshot-count=10")
        leader = self.leader_host()
        count = 10 * megabytes
        for _ in range(count):
            put = {
                field: base64.b64encode(os.urandom(size)).decode() for field, size in (("key", 16), ("value", 100_000))
            }
            leader.http(CLIENT_PORT, "/v3/kv/put", json.dumps(put).encode())

        # A restart drops the log before the snapshot. A new member would take much longer to fetch that log.
        self.stop()
        self.start()
        return count

    def add_learner(self, host):
        request = json.dumps({"peerURLs": [peer_url(host)], "isLearner": True}).encode()

        # etcd refuses a new member until the others have been connected for five seconds.
        def try_add():
            try:
                return self.leader_host().http(CLIENT_PORT, "/v3/cluster/member/add", request)
            except urllib.error.HTTPError:
                return None

        wait_until(try_add, 30, "new member of etcd", every=1)
        self.hosts.append(host)
        self._start_member(host, "--initial-cluster-state=existing")

    def key_count(self, host):
        return host.metric(CLIENT_PORT, "etcd_debugging_mvcc_keys_total")

    def measure_writes(self, writers, seconds, pause_s=0):
        """Like `Cluster.measure_writes`, with puts of about the size of a quota record."""
        host = self.leader_host()
        flags = [f"-tasks={writers}", f"-duration={seconds}s", f"-pause={pause_s}s", "-value-bytes=48"]
        with host.enter():
            output = run(CLIENT, *flags, f"{host.ip}:{CLIENT_PORT}", env={})
        return [microseconds / 1000 for microseconds in json.loads(output)["latencies_us"]]
