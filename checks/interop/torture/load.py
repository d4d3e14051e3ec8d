"""Clients that create, grow, configure and delete topics, and record the responses."""

import random
import threading
import time
from collections import namedtuple

from harness.steps import Failed

from .client import Unsent

PAUSE_S = 0.02
TOPICS_MAX = 50  # of one client at a time
TIMEOUT_MS = 5000
TOPIC = 2  # the resource type
UNKNOWN_TOPIC = 3
REQUEST_TIMED_OUT, NOT_CONTROLLER = 7, 41  # after either, the outcome is unknown

Topic = namedtuple("Topic", "partitions retention")
Created = namedtuple("Created", "name topic_id controller")


class Load(threading.Thread):
    """One client. After a request with unknown outcome it does not change the topic again, so that only two states
    are possible."""

    def __init__(self, name, seed, clients, leader, switch, stock):
        super().__init__(daemon=True)
        self.prefix = name
        self.random = random.Random(f"{seed}/{name}")
        self.clients = clients
        self.leader = leader
        self.switch = switch
        self.stock = stock  # the ids of stock controllers
        self.stop_event = threading.Event()
        self.live = {}  # name: the known state of the topic
        self.allowed = {}  # name: the possible states at the end; `None` is a deleted topic
        self.created = []
        self.problems = []
        self.acknowledged = 0
        self.unknown = 0
        self.latest = 0.0  # when the last acknowledged request was sent

    def run(self):
        self.switch.enter()
        while not self.stop_event.wait(PAUSE_S):
            if leader := self.leader():
                self.change_one(leader)

    def change_one(self, leader):
        """Sends one change to the leader and records the possible states."""
        name, after, request = self.choose()
        before = self.live.get(name)
        began = time.monotonic()
        try:
            result = next(part for part in self.clients[leader].call(*request).values() if isinstance(part, list))[0]
            error = result["errorCode"]
        except Unsent:
            return
        except Failed:
            error = REQUEST_TIMED_OUT
        if error == UNKNOWN_TOPIC and request[0] == "DeleteTopics" and leader in self.stock:
            return  # a stock leader looks for the names before it has read its log, and deletes nothing
        if error in (REQUEST_TIMED_OUT, NOT_CONTROLLER):
            self.unknown += 1
            self.allowed[name] = {before, after}
            self.live.pop(name, None)
        elif error:
            self.problems.append(f"{request[0]} of {name}, which was {before}: error {error}, {result['errorMessage']}")
            self.live.pop(name, None)
        else:
            self.acknowledged += 1
            self.latest = began
            self.allowed[name] = {after}
            if request[0] == "CreateTopics":
                self.created.append(Created(name, result["topicId"], leader))
            if after:
                self.live[name] = after
            else:
                del self.live[name]

    def choose(self):
        """The name of a topic, its state after the change, and the request."""
        kind = self.random.randrange(4) if self.live else 0
        if len(self.live) >= TOPICS_MAX:
            kind = 1
        if kind == 0:
            name, partitions = f"{self.prefix}-{len(self.allowed)}", self.random.randint(1, 3)
            topic = {"name": name, "numPartitions": partitions, "replicationFactor": 1}
            return name, Topic(partitions, None), ("CreateTopics", 7, {"topics": [topic], "timeoutMs": TIMEOUT_MS})
        name = self.random.choice(list(self.live))
        topic = self.live[name]
        if kind == 1:
            return name, None, ("DeleteTopics", 6, {"topics": [{"name": name}], "timeoutMs": TIMEOUT_MS})
        if kind == 2:
            after = topic._replace(partitions=topic.partitions + 1)
            grown = {"name": name, "count": after.partitions, "assignments": None}
            return name, after, ("CreatePartitions", 3, {"topics": [grown], "timeoutMs": TIMEOUT_MS})
        after = topic._replace(retention=str(self.random.randrange(1, 10**9)))
        configs = [{"name": "retention.ms", "configOperation": 0, "value": after.retention}]
        resource = {"resourceType": TOPIC, "resourceName": name, "configs": configs}
        return name, after, ("IncrementalAlterConfigs", 1, {"resources": [resource]})
