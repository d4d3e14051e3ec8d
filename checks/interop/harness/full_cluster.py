"""A cluster as an operator runs it: three controllers and three stock brokers, each with its own properties file.

The controllers run the `quorate` binary, or Kafka with `--controllers jvm`. Both get the same properties and the same
arguments of `format`.
"""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor

from .clusters import ExampleBroker, StockBroker
from .controllers import Controllers, in_parallel
from .procs import wait_for_value, wait_until
from .steps import Failed, check

BROKERS = (4, 5, 6)


class FullClusterSuite:
    """The base of the suites on a full cluster. Each creates the cluster in its first step."""

    def __init__(self, context):
        self.context = context
        self.kafka = context.kafka
        self.cluster = None

    def stop(self):
        """The context stops all processes."""


class FullCluster(Controllers):
    """Three controllers, and three brokers in three racks with two log directories each. The brokers are stock ones,
    except for the ids in `example_brokers`."""

    def __init__(
        self,
        context,
        release=None,
        controller_entries=None,
        broker_entries=None,
        sasl=False,
        example_brokers=(),
        **kwargs,
    ):
        super().__init__(context, release, controller_entries, **kwargs)
        self._streams = 0
        self._sasl = sasl
        self._broker_entries = broker_entries or {}
        self.brokers = {}
        for n, rack in zip(BROKERS, "abc"):
            self.add_broker(n, rack, ExampleBroker if n in example_brokers else StockBroker)

    def add_broker(self, node_id, rack, kind=StockBroker, entries=None):
        """Adds a broker that is not formatted yet, and returns it.

        All brokers need the same settings: the one that a client happens to ask first creates the internal topics.
        """
        self.brokers[node_id] = kind(
            self.context, self, node_id, log_dirs=2, sasl=self._sasl, entries=entries, broker_rack=rack,
            offsets_topic_replication_factor=3, transaction_state_log_replication_factor=3,
            transaction_state_log_min_isr=2, **self._broker_entries,
        )  # fmt: skip
        return self.brokers[node_id]

    # -- starting and stopping ----------------------------------------------------------------
    def format(self):
        """Formats all nodes; returns the output for the controllers."""
        output, *_ = in_parallel(super().format, *[broker.format for broker in self.brokers.values()])
        return output

    def start_brokers(self, *node_ids):
        """Starts these brokers in parallel, or all that are not running."""
        chosen = [self.brokers[n] for n in node_ids or self.brokers if not self.brokers[n].server.alive()]
        for broker in chosen:
            broker.server.start()
        for broker in chosen:
            broker.wait_until_started()

    @property
    def bootstrap(self):
        """The addresses of the running brokers."""
        return ",".join(broker.address for broker in self.brokers.values() if broker.server.alive())

    @bootstrap.setter
    def bootstrap(self, _):
        """Ignores the assignment in the base class."""

    # -- tools through the brokers ------------------------------------------------------------
    def broker_tool(self, name, *args, **kwargs):
        """Runs a tool with --bootstrap-server; returns its output."""
        return self._tool(name, args, ["--bootstrap-server", self.bootstrap], kwargs)

    def controller_tool(self, name, *args, **kwargs):
        """Runs a tool with --bootstrap-controller; returns its output."""
        return self._tool(name, args, self.controller_args(), kwargs)

    def _tool(self, name, args, controller_args, kwargs):
        words = [*args, *controller_args] if name == "kafka-cluster" else [*controller_args, *args]
        return self.context.kafka.tool(name, *words, **kwargs)

    def topics(self, *args, **kwargs):
        return self.broker_tool("kafka-topics", *args, **kwargs)

    def create(self, topic, *args, **kwargs):
        return self.topics("--create", "--topic", topic, *args, **kwargs)

    def assign(self, topic, *assignments):
        """Creates a topic with these replicas, one argument such as `4:5:6` for each partition."""
        return self.create(topic, "--replica-assignment", ",".join(assignments))

    def partitions(self, topic):
        """Leader, replicas and ISR of each partition, from kafka-topics."""
        out = self.topics("--describe", "--topic", topic, ok=False)
        found = re.findall(r"Partition: (\d+)\s+Leader:\s*(\S*)\s+Replicas:\s*(\S*)\s+Isr:[ \t]*([\d,]*)", out)
        return {
            int(n): (int(leader) if leader.lstrip("-").isdigit() else -1, _ids(replicas), _ids(isr))
            for n, leader, replicas, isr in found
        }

    def wait_for_partitions(self, topic, fits, what, seconds=60):
        """Waits until `fits(leader, replicas, isr)` holds for all partitions; returns the partitions."""
        last = {}

        def seen():
            nonlocal last
            last = self.partitions(topic)
            return last if last and all(fits(*partition) for partition in last.values()) else None

        try:
            return wait_until(seen, seconds, f"{what} for {topic}", every=0.2)
        except Failed as failure:
            raise Failed(f"{failure}; last seen {last}") from None

    def wait_until_in_sync(self, topic, seconds=60):
        """Waits until each partition has a leader and a full ISR; returns the partitions."""
        return self.wait_for_partitions(
            topic, lambda leader, replicas, isr: leader >= 0 and sorted(replicas) == sorted(isr), "full ISRs", seconds
        )

    def stream(self, action, *args, config=None, **kwargs):
        """Runs an action of scripts/streams.py on the brokers; returns its result."""
        options = {"bootstrap.servers": self.bootstrap, **(config or {})}
        return self.context.clients.call("streams.py", json.dumps(options), action, *args, **kwargs)

    def during(self, action, name, work):
        """Calls `work` while an endless action of scripts/streams.py runs; returns both results.

        `work` runs in this thread, because a server is killed when the thread that started it exits.
        """
        self._streams += 1
        end = self.context.directory("streams") / f"end-{self._streams}"
        with ThreadPoolExecutor(max_workers=1) as pool:
            streaming = pool.submit(self.stream, action, name, end, seconds=800)
            try:
                time.sleep(2)  # until the client gets its first responses
                done = work()
                time.sleep(1)  # and some more
            finally:
                end.touch()
            return streaming.result(), done

    def check_created_topics(self, made):
        """Fails if an acknowledged topic is not listed; returns a summary."""

        def missing():
            listed = set(self.topics("--list").split())
            return [topic for topic in made["acknowledged"] if topic not in listed]

        # A broker creates the logs of new topics before it applies more metadata, so it can lag by many topics.
        what = f"empty list of missing topics (of {len(made['acknowledged'])} acknowledged)"
        wait_for_value(missing, lambda topics: not topics, 60, what)
        check(len(made["acknowledged"]) > 5, made)
        return f"{len(made['acknowledged'])} acknowledged, none lost, longest wait {made['longest']:.2f} s, others {made['others']}"


def _ids(text):
    return [int(word) for word in text.split(",") if word]
