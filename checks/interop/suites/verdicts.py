"""Compares a stock controller with ours on generated requests, most of them nearly valid."""

import random
import re

from harness.clusters import StockBroker
from harness.controllers import in_parallel
from harness.procs import run, wait_for_value, wait_until
from harness.schema import Schemas
from harness.steps import check, step
from verdicts.controller import AUTHORIZER, SUPER_USERS, SingleController
from verdicts.findings import Findings, error_names
from verdicts.generate import GENERATORS
from verdicts.pair import Pair

LOADS = 1  # of a simulated broker, which a stock broker replaces
ROWS_SEEN_FROM = 100_000  # requests in which all intended differences occur

# A stock broker takes the epoch for AssignReplicasToDirs from its metadata. If it loads the log before its own
# registration is in there, it sends the epoch of its predecessor, which every controller has to reject.
EARLY_ASSIGNMENT = re.compile(r"\[AssignmentsManager id=\d+\] .* STALE_BROKER_EPOCH\. Retrying\.")


class VerdictsSuite:
    """Generated requests to a stock controller and to ours, which have the same metadata."""

    NAME = "verdicts"
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.pair = None

    def stop(self):
        """The context stops all processes."""

    @step("a stock controller and ours start, with the same registered brokers", setup=True)
    def start(self):
        schemas = Schemas(self.context.kafka)
        release = self.context.kafka.metadata_release
        stock, ours = (SingleController(self.context, kind, schemas, release) for kind in ("jvm", "quorate"))
        in_parallel(stock.format, ours.format)
        features = stock.start().supported_features()
        ours.start()
        for controller in (stock, ours):
            controller.register_brokers(features)
            controller.lift_quotas()
        stock.log_warnings_only()
        # A stock controller is active before it has loaded the metadata from which it reports the features.
        wait_for_value(
            lambda: (stock.feature_levels(), ours.feature_levels()),
            lambda both: both[0] == both[1],
            30,
            "equal feature levels",
        )
        self.pair = Pair(stock, ours, error_names(self.context.kafka), self.context.kafka)
        return f"features {stock.feature_levels()}"

    @step("both return the same error codes and write the same records", needs=["start"])
    def requests(self):
        seed = self.context.seed or random.SystemRandom().randrange(1 << 32)
        count = "" if self.context.requests == 5000 else f" --requests {self.context.requests}"
        print(
            f"     to repeat the requests: checks/interop/run {self.context.kafka.version} --only verdicts --seed {seed}{count}",
            flush=True,
        )
        levels = self.pair.stock.feature_levels()
        generators = [make(self.context.kafka, levels) for make in GENERATORS]
        findings = Findings(self.pair, generators, self.context.kafka)
        sent = findings.search(seed, self.context.requests)
        if sent >= ROWS_SEEN_FROM:
            for row in findings.unseen():
                print(f"     no difference any more, remove this row of intended-differences.md: {row}", flush=True)
            check(
                not findings.unseen(),
                f"{len(findings.unseen())} intended differences do not occur in {sent} requests of seed {seed}",
            )
        check(not findings.lines, f"{len(findings.lines)} differences in {sent} requests of seed {seed}")
        return f"no difference in {sent} requests of seed {seed}"

    @step("a stock broker loads the metadata log of our controller without errors", needs=["start"])
    def loaded(self):
        ours = self.pair.ours
        ours.restart({"broker.session.timeout.ms": 3000})
        broker = StockBroker(self.context, ours, LOADS, authorizer_class_name=AUTHORIZER, super_users=SUPER_USERS)
        broker.format()
        broker.server.start().wait_for("Kafka Server started", 300)
        self.wait_for_directory_assignment(broker)

        lines = [line for line in broker.server.text().splitlines() if not EARLY_ASSIGNMENT.search(line)]
        errors = [line for line in lines if re.search(r"\] (ERROR|FATAL) ", line)]
        check(not errors, f"{len(errors)} errors: {errors[:5]}")
        return f"broker {LOADS} runs with {len(list(broker.log_dirs[0].glob('*-*')))} partitions"

    def wait_for_directory_assignment(self, broker):
        """Waits until our controller has accepted the directory of the broker's replicas."""
        directory = re.search(
            r"^directory\.id=(\S+)", (broker.log_dirs[0] / "meta.properties").read_text(), re.MULTILINE
        )[1]

        def is_assigned():
            segments = sorted(self.pair.ours.node.metadata_dir.glob("*.log"))
            _, out = run([self.context.quorate, "dump", *segments])
            return any("PARTITION_CHANGE_RECORD" in line and directory in line for line in out.splitlines())

        wait_until(is_assigned, 60, f"replica in directory {directory}", every=0.5)
