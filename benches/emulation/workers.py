"""Workers that rely on their lease alone, and a probe that asks them which shards they serve."""

import base64
import json
import math
import threading
import time
import uuid

from harness.procs import Server, wait_until
from harness.steps import check

from .cluster import ACTIVE_NODES, PARTITIONS

FIRST_PORT = 7000
PROBE_INTERVAL_S = 0.25


class Workers:
    """Processes of `shard_load` on one host. They store no data."""

    def __init__(self, cluster, host):
        self.cluster = cluster
        self.host = host
        self.servers = {}

    def start(self, count, max_shards=None):
        context = self.cluster.context
        for _ in range(count):
            port = FIRST_PORT + len(self.servers)
            name = f"worker-{self.host.ip}-{port}"
            settings = {
                "controllers": self.cluster.bootstrap_controllers, "address": f"{self.host.ip}:{port}",
                "warm_up": {"secs": 0, "nanos": 0}, "loads": "None", "fault": "None", "max_shards": max_shards,
            }  # fmt: skip
            path = context.workspace / f"{name}.json"
            path.write_text(json.dumps(settings))

            argv = [context.quorate.with_name("shard_load"), "faulty-worker", path]
            self.servers[port] = self.host.start(Server(name, argv, context.log(name)))

    def add(self, count, max_shards=None):
        """Starts workers, and waits until they are active."""
        expected = self.cluster.metric(ACTIVE_NODES) + count
        self.start(count, max_shards)
        wait_until(lambda: self.cluster.metric(ACTIVE_NODES) >= expected, 120, f"{count} active workers", every=0.5)
        return self


def create_topic(cluster, name, count):
    """Creates a single-owner topic. Returns its shards, as a request to a worker names them."""
    configs = [{"name": "quorate.single.owner", "value": "true"}]
    topic = {"name": name, "numPartitions": count, "replicationFactor": 1, "configs": configs}
    with cluster.connect(cluster.leader()) as connection:
        result = cluster.call(connection, "CreateTopics", 7, {"topics": [topic], "timeoutMs": 30_000})["topics"][0]
    check(result["errorCode"] == 0, result)

    topic_id = base64.urlsafe_b64encode(uuid.UUID(result["topicId"]).bytes).decode().rstrip("=")
    return [f"{name} {index}/{count}/{topic_id}" for index in range(count)]


def are_shards_open(cluster, count):
    """Whether the leader knows so many shards, and regards all as served."""
    return cluster.metric(PARTITIONS) == count and cluster.metric("quorate_shards_unserved") == 0


class ShardProbe:
    """Sends requests for shards. It searches all workers for an owner, so no outdated route counts as an outage."""

    def __init__(self, workers, shards):
        self.streams = [workers.host.connect(port).socket.makefile("rw") for port in workers.servers]
        self.owners = dict.fromkeys(shards)

    def find_unserved(self):
        previous = self.owners
        self.owners = dict.fromkeys(previous)
        self._request({stream: [shard for shard in previous if previous[shard] is stream] for stream in self.streams})
        self._request(dict.fromkeys(self.streams, self._without_owner()))
        return self._without_owner()

    def _without_owner(self):
        return [shard for shard, owner in self.owners.items() if owner is None]

    def _request(self, shards_by_stream):
        for stream, shards in shards_by_stream.items():
            stream.write("".join(f"GET {shard}\n" for shard in shards))
            stream.flush()

        for stream, shards in shards_by_stream.items():
            for shard in shards:
                response = stream.readline()
                check(response, "a worker has exited")
                if response == "OK\n":
                    self.owners[shard] = stream


class OutageMonitor(threading.Thread):
    """Waits until all shards are served, and then probes them in the background until `stop`."""

    subject = "shard"

    def __init__(self, workers, shards):
        super().__init__(daemon=True)
        self.probe = ShardProbe(workers, shards)
        wait_until(lambda: not self.probe.find_unserved(), 120, "open shards", every=1)

        # The longest time between two served requests for one shard, with a refused one between them.
        self.longest_outage_s = 0
        # Since when all shards are served; infinite during an outage.
        self.served_since = time.monotonic()
        self.stop_event = threading.Event()
        self.start()

    def run(self):
        last_served = dict.fromkeys(self.probe.owners, time.monotonic())
        previous = set()
        while not self.stop_event.wait(PROBE_INTERVAL_S):
            unserved = set(self.probe.find_unserved())
            now = time.monotonic()
            for shard in unserved | previous:
                self.longest_outage_s = max(self.longest_outage_s, now - last_served[shard])

            last_served.update(dict.fromkeys(last_served.keys() - unserved, now))
            self.served_since = math.inf if unserved else min(self.served_since, now)
            previous = unserved

    def stop(self):
        check(self.is_alive(), "the probe of the shards has failed")
        self.stop_event.set()
        self.join()
