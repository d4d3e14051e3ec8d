"""JVM and Rust voters in one quorum: elections, crashes and restarts, and the same log on all."""

import time

from harness.clusters import StockBroker
from harness.logs import check_same_batches
from harness.mixed import FIRST, STOCK, MixedQuorum
from harness.procs import run, wait_for_value, wait_until
from harness.steps import Failed, Skipped, check, one_line, step

VOTER = ("Leader", "Follower")
FETCH_TIMEOUT = 2.0  # seconds; how long stock controllers wait for a leader that failed without a handover
TRIES = 4
LAST_TOPIC = "last-of-all"


class MixedSuite:
    """Our controller and stock controllers are voters of one quorum."""

    NAME = "mixed"

    def __init__(self, context):
        self.context = context
        self.kafka = context.kafka
        self.quorum = MixedQuorum(context)
        self.broker = None

    def stop(self):
        """The context stops all processes."""

    def create(self, topic):
        """Creates a topic through the broker; returns how long it took, including the start of the tool."""
        began = time.monotonic()
        out = self.kafka.tool(
            "kafka-topics",
            "--bootstrap-server",
            self.broker.address,
            "--create",
            "--topic",
            topic,
            "--partitions",
            2,
            "--replication-factor",
            1,
            seconds=30,
        )
        check(f"Created topic {topic}" in out, out)
        return f"{topic} created in {time.monotonic() - began:.1f} s"

    def all_voters(self, through=None):
        """Waits until all three are voters without lag; returns the replicas."""
        return self.quorum.wait_for_roles(dict.fromkeys((FIRST, *STOCK), VOTER), through=through)

    def make_first_lead(self):
        """Stops stock leaders with SIGTERM, one at a time, until the first controller leads; returns the handovers."""
        hand_overs = []
        for _ in range(TRIES + 1):
            leader = leader_of(self.all_voters())
            if leader == FIRST:
                return hand_overs
            if len(hand_overs) < TRIES:
                done = self.quorum.hand_over(leader)
                hand_overs.append(f"{done.successor} active {done.took:.1f} s after SIGTERM of {leader}")
                self.quorum.start()
        raise Failed(f"controller {FIRST} did not lead after {TRIES} tries")

    # -- three voters -------------------------------------------------------------------------
    @step("a controller starts as the only voter", setup=True)
    def first_voter(self):
        self.quorum.start_first()
        replicas = self.quorum.wait_for_roles({FIRST: ("Leader",)})
        return f"{summary(replicas)} at {self.quorum.first.address}, cluster {self.quorum.cluster_id}"

    @step("two stock controllers start without known voters and become observers", needs=["first_voter"])
    def observers(self):
        self.quorum.start_observers()
        return summary(self.quorum.wait_for_roles({FIRST: ("Leader",)} | dict.fromkeys(STOCK, ("Observer",))))

    @step("kafka-metadata-quorum add-controller makes them voters", needs=["observers"])
    def add_controllers(self):
        for node_id in STOCK:
            properties = self.quorum.members[node_id].properties
            out = self.quorum.tool("--command-config", properties, "add-controller", through=self.quorum.first.address)
            check(f"Added controller {node_id}" in out, out)
        return summary(self.all_voters())

    @step("a stock broker starts", needs=["add_controllers"])
    def broker_start(self):
        self.broker = StockBroker(self.context, self.quorum, 4)
        self.broker.format()
        self.broker.start()
        return f"Kafka Server started, with {self.quorum.bootstrap_controllers}"

    @step("a topic is created", needs=["broker_start"])
    def create_topic(self):
        return self.create("first-of-all")

    def wait_for_quorate(self, command, code, phrase, through=None):
        """Runs a command of quorate until it ends with that code and prints the phrase; returns its output."""
        argv = [str(self.context.quorate), *command.split(), *self.quorum.controller_args(through)]

        def fits(result):
            return result[0] == code and phrase in result[1]

        return wait_for_value(lambda: run(argv), fits, 30, f"{phrase!r} from {command}")[1]

    # -- crashes ------------------------------------------------------------------------------
    @step("after kill -9 of our controller, a stock one leads and a create succeeds", needs=["create_topic"])
    def first_crash(self):
        self.quorum.first.server.kill()
        created = self.create("led-by-the-jvm")
        leader = self.quorum.leader()
        check(leader in STOCK, f"leader {leader}")
        return f"controller {leader} leads; {created}"

    @step("our controller restarts with its files and becomes a follower without lag", needs=["first_crash"])
    def first_returns(self):
        began = time.monotonic()
        self.quorum.first.start()
        replicas = self.all_voters(through=self.quorum.members[STOCK[0]].address)
        check(replicas[FIRST].role == "Follower", summary(replicas))
        return f"{summary(replicas)} after {time.monotonic() - began:.1f} s"

    @step(
        "`quorate health` says what a stock leader cannot tell; the leadership moves only from ours",
        needs=["first_returns"],
    )
    def health(self):
        if self.context.kind != "quorate":
            raise Skipped("needs a controller of quorate")
        leader = self.quorum.leader()
        follower = next(n for n in STOCK if n != leader)
        health = self.wait_for_quorate(
            "health", 0, "certificates were not checked", through=self.quorum.members[follower].address
        )
        self.wait_for_quorate(f"health --without {leader}", 0, "may be stopped")
        self.wait_for_quorate("health --without 4 --ignore-non-redundant", 1, "which brokers send heartbeats")
        self.wait_for_quorate(f"quorum transfer-leader --to {FIRST}", 1, "is one of Kafka's controllers")
        return one_line(health, 300)

    @step("after kill -9 of the stock leader, another voter leads and a create succeeds", needs=["first_returns"])
    def stock_leader_crash(self):
        dead = self.quorum.crash_active()
        check(dead in STOCK, f"controller {dead} had led")
        created = self.create("after-the-leader-crash")
        leader = self.quorum.leader()
        check(leader != dead, f"controller {dead} still leads")
        self.quorum.start()
        return f"{dead} killed, {leader} leads; {created}"

    # -- planned stops ------------------------------------------------------------------------
    @step(
        "after SIGTERM of a stock follower, a create succeeds; it restarts and catches up", needs=["stock_leader_crash"]
    )
    def follower_restart(self):
        follower = stock_follower(self.all_voters())
        self.quorum.members[follower].server.terminate(30)
        created = self.create("without-a-follower")
        self.quorum.start()
        return f"{follower} stopped; {created}; {summary(self.all_voters())}"

    @step(
        "after SIGTERM of our controller as leader, a stock one campaigns at once and leads", needs=["follower_restart"]
    )
    def hand_over_to_stock(self):
        self.make_first_lead()
        done = self.quorum.hand_over(FIRST)
        timing = f"a campaign {done.campaigned:.1f} s and {done.successor} active {done.took:.1f} s after SIGTERM"
        check(done.campaigned < FETCH_TIMEOUT, timing)
        created = self.create("handed-to-the-jvm")
        self.quorum.start()
        return f"{timing}; {created}"

    @step(f"after SIGTERM of stock leaders, our controller leads within {TRIES} tries", needs=["hand_over_to_stock"])
    def hand_over_to_first(self):
        hand_overs = self.make_first_lead() or ["it already led"]
        return f"{', '.join(hand_overs)}; {self.create('handed-back')}"

    # -- the end ------------------------------------------------------------------------------
    @step(
        "remove-controller through our controller leaves two voters, and a create succeeds",
        needs=["hand_over_to_first"],
    )
    def remove_controller(self):
        replicas = self.all_voters()
        node_id = stock_follower(replicas)
        self.quorum.tool(
            "remove-controller",
            "--controller-id",
            node_id,
            "--controller-directory-id",
            replicas[node_id].directory,
            through=self.quorum.first.address,
        )
        replicas = self.quorum.wait_for_roles(dict.fromkeys({FIRST, *STOCK} - {node_id}, VOTER))
        check(replicas.get(node_id) is None or replicas[node_id].role == "Observer", replicas)
        return f"{node_id} removed, {summary(replicas)}; {self.create(LAST_TOPIC)}"

    @step("the metadata logs of all controllers and of the broker have the same bytes", needs=["remove_controller"])
    def same_bytes(self):
        logs = [*self.quorum.metadata_logs(), *self.broker.log_dirs[0].glob("__cluster_metadata-0/*.log")]
        for log in logs:
            wait_until(lambda: LAST_TOPIC.encode() in log.read_bytes(), 10, f"{LAST_TOPIC} in {log}")
        shared = check_same_batches(logs, 4)
        check(any(LAST_TOPIC.encode() in batch for batch in shared), f"{LAST_TOPIC} is not in all logs")
        epochs = {int.from_bytes(batch[12:16], "big") for batch in shared}
        return f"{len(shared)} batches of epochs {min(epochs)} to {max(epochs)}, the same in {len(logs)} logs"

    @step("`quorate quorum transfer-leader` hands our leadership to a stock controller", needs=["same_bytes"])
    def transfer_to_stock(self):
        if self.context.kind != "quorate":
            raise Skipped("needs a controller of quorate")
        target = next(n for n, replica in self.quorum.replicas().items() if n in STOCK and replica.role in VOTER)
        return self.wait_for_quorate(
            f"quorum transfer-leader --to {target} --timeout 60", 0, f"voter {target} leads"
        ).strip()

    @step("the broker and the controllers exit after SIGTERM", needs=["broker_start"])
    def stop_all(self):
        self.broker.server.terminate(60)
        began = time.monotonic()
        return f"exit codes {self.quorum.stop()} after {time.monotonic() - began:.1f} s"


def leader_of(replicas):
    """The id of the leader."""
    return next(n for n, replica in replicas.items() if replica.role == "Leader")


def stock_follower(replicas):
    """The id of a stock controller that is a follower."""
    return next(n for n in STOCK if replicas[n].role == "Follower")


def summary(replicas):
    """The roles and lags of the replicas, as text."""
    return ", ".join(f"{n} {replica.role.lower()} (lag {replica.lag})" for n, replica in sorted(replicas.items()))
