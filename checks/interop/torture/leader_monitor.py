"""Polls all controllers for their leadership, and compares the results."""

import threading
import time

from harness.steps import Failed

from .client import Client, Unsent

INTERVAL_S = 0.1
REQUEST = {"topics": [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0}]}]}


class LeaderMonitor:
    """The reported leaders and committed offsets by epoch."""

    def __init__(self):
        self.lock = threading.Lock()
        self.problems = []
        self.leaders = {}  # epoch: controller
        self.committed = {}  # epoch: the highest high watermark
        self.last_epochs = {}  # controller: the last epoch in which it led
        self.seen_at = time.monotonic()
        self.longest_gap = 0.0

    def leader(self):
        """The leader of the newest epoch, if it was seen within the last second."""
        with self.lock:
            is_recent = time.monotonic() - self.seen_at < 1
            return self.leaders[max(self.leaders)] if self.leaders and is_recent else None

    def leader_seen(self, node_id, epoch, high_watermark):
        with self.lock:
            if self.leaders.setdefault(epoch, node_id) != node_id:
                self.problems.append(f"controllers {self.leaders[epoch]} and {node_id} both lead in epoch {epoch}")
            if epoch < self.last_epochs.get(node_id, 0):
                self.problems.append(
                    f"controller {node_id} leads in epoch {epoch} after epoch {self.last_epochs[node_id]}"
                )
            self.last_epochs[node_id] = epoch
            before = self.committed.get(epoch, -1)
            if high_watermark < before:
                self.problems.append(f"high watermark {high_watermark} after {before} in epoch {epoch}")
            self.committed[epoch] = max(before, high_watermark)
            if epoch == max(self.leaders):
                now = time.monotonic()
                self.longest_gap = max(self.longest_gap, now - self.seen_at)
                self.seen_at = now

    def poll(self, switch, schemas, node_id, address, stop_event):
        """Polls one controller until the event is set."""
        switch.enter()
        client = Client(address, schemas, seconds=1)
        while not stop_event.wait(INTERVAL_S):
            try:
                partition = client.call("DescribeQuorum", 2, REQUEST)["topics"][0]["partitions"][0]
            except Unsent, Failed:
                continue
            if partition["errorCode"] == 0:
                self.leader_seen(node_id, partition["leaderEpoch"], partition["highWatermark"])
