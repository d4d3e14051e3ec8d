"""A majority is formatted again and begins a second history. Our controller of the first one stops."""

import shutil

from harness.controllers import Controllers
from harness.procs import wait_until
from harness.steps import check, one_line, step

SURVIVOR = 1
FORMATTED = (2, 3)


class SurvivorAndOthers(Controllers):
    """Our controller, and two others of the given kind."""

    def __init__(self, context, others, static):
        self.others = others
        super().__init__(context, static=static)

    def kind_of(self, node_id):
        return "quorate" if node_id == SURVIVOR else self.others

    def format_again(self, node_id):
        node = self.nodes[node_id]
        shutil.rmtree(node.log_dir)
        voters = ",".join(f"{c.node_id}@{c.address}:{c.directory_id}" for c in self.nodes.values())
        node.format(*(self.format_args if self.static else ["--initial-controllers", voters, *self.format_args]))

    def set_retention(self, milliseconds):
        """Changes a configuration of all brokers, and waits until that is acknowledged."""
        self.context.kafka.tool(
            "kafka-configs", *self.controller_args(), "--alter", "--entity-type", "brokers", "--entity-default",
            "--add-config", f"log.retention.ms={milliseconds}", seconds=90,
        )  # fmt: skip


class HistoriesSuite:
    """Two of three controllers are formatted again with the same ids."""

    NAME = "histories"
    CONTROLLER_KINDS = ("quorate",)

    def __init__(self, context):
        self.context = context

    def stop(self):
        """The context stops all processes."""

    def survivor_stops(self, others, static):
        quorum = SurvivorAndOthers(self.context, others, static)
        survivor = quorum.nodes[SURVIVOR]
        try:
            quorum.format()
            quorum.start()
            quorum.set_retention(1111111)
            segment = survivor.metadata_dir / "00000000000000000000.log"
            wait_until(lambda: b"1111111" in segment.read_bytes(), 30, "the change on the survivor")
            quorum.crash()

            for node_id in FORMATTED:
                quorum.format_again(node_id)
                quorum.nodes[node_id].server.start()
            for node_id in FORMATTED:
                quorum.nodes[node_id].wait_until_started()
            quorum.set_retention(2222222)

            records = segment.read_bytes()
            survivor.server.start()
            code = survivor.server.wait_for_exit(60)
            reasons = [line for line in survivor.server.text().splitlines() if "is another history" in line]
            check(code == 1 and reasons, f"exit code {code}: {survivor.server.text()[-600:]}")
            check(segment.read_bytes() == records, "the log of the survivor has changed")

            quorum.set_retention(3333333)
            return one_line(reasons[0], 240)
        finally:
            quorum.crash()
            shutil.rmtree(quorum.data_dir, ignore_errors=True)

    @step("our controller stops when our two others have begun a second history")
    def ours(self):
        return self.survivor_stops("quorate", static=False)

    @step("our controller stops when two stock controllers have begun a second history")
    def stock(self):
        return self.survivor_stops("jvm", static=True)
