"""A quorum of our controller and of stock controllers that were added to it."""

import time
from collections import namedtuple

from .controllers import Controller, Quorum, random_uuid
from .procs import free_ports, wait_until

FIRST = 1
STOCK = (11, 12)

HandOver = namedtuple("HandOver", "successor campaigned took")


class MixedQuorum(Quorum):
    """Our first controller, or with `--controllers jvm` a stock one, and two stock controllers."""

    lag_max = 0

    def __init__(self, context):
        super().__init__(context)
        self.kind = context.kind
        self.cluster_id = random_uuid()
        base = free_ports(1 + len(STOCK))
        self.controllers = [f"127.0.0.1:{base + n}" for n in range(1 + len(STOCK))]
        self.first = Controller(self, FIRST, self.controllers[0])
        self.members = {FIRST: self.first}
        for node_id, address in zip(STOCK, self.controllers[1:]):
            self.members[node_id] = Controller(self, node_id, address, kind="jvm")

    def start_first(self):
        """Starts the first controller as the only voter."""
        self.first.format("--standalone", "--release-version", self.context.kafka.metadata_release)
        self.first.start()

    def start_observers(self):
        """Formats and starts the stock controllers, which get the voters from the first one."""
        for node_id in STOCK:
            self.members[node_id].format("--no-initial-controllers")
            self.members[node_id].server.start()
        for node_id in STOCK:
            self.members[node_id].wait_until_ready_for_tools()

    @property
    def reachable_controllers(self):
        return ",".join(node.address for node in self.members.values() if node.server.alive())

    def servers(self):
        """The processes. The first controller is stopped last, because then it does not wait for a successor."""
        return [node.server for node in reversed(self.members.values())]

    def start(self):
        for node in self.members.values():
            if not node.server.alive():
                node.start()
        return self

    def crash_active(self):
        leader = self.leader()
        self.members[leader].server.kill()
        return leader

    def hand_over(self, leader):
        """Sends SIGTERM to the leader; returns the successor, and when it or another one campaigned and became
        active."""
        successors = [node for n, node in self.members.items() if n != leader]
        seen = {node.node_id: len(node.server.text()) for node in successors}
        began = time.monotonic()
        self.members[leader].server.send_sigterm()

        def logged(*words):
            for node in successors:
                news = node.server.text()[seen[node.node_id] :]
                if any(getattr(node, word) in news for word in words):
                    return node.node_id, time.monotonic() - began
            return None

        try:
            _, campaigned = wait_until(
                lambda: logged("campaigns", "active"), 20, f"campaign after {leader}", every=0.02
            )
            successor, took = wait_until(lambda: logged("active"), 20, f"successor of {leader}", every=0.02)
        finally:
            self.members[leader].server.wait_for_exit(30)
        return HandOver(successor, campaigned, took)
