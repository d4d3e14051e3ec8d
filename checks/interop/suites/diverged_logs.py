"""A majority is formatted again and begins a new log. Our controller with the old log stops."""

import shutil

from harness.controllers import Controllers
from harness.procs import wait_until
from harness.steps import check, one_line, step

SURVIVOR = 1
OTHERS = (2, 3)
REGISTERED = "Our registration has been persisted to the metadata log"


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

    def start_others(self):
        for node_id in OTHERS:
            self.nodes[node_id].server.start()
        for node_id in OTHERS:
            self.nodes[node_id].wait_until_ready_for_tools()

    def survivors_segment(self):
        return self.nodes[SURVIVOR].metadata_dir / "00000000000000000000.log"

    def set_retention(self, milliseconds):
        """Changes a configuration of all brokers, and waits until that is acknowledged."""
        # A stock controller lists only registered controllers. If the leader is not among them, the tool asks nobody
        # again and times out.
        for node in self.nodes.values():
            if node.kind == "jvm":
                node.server.wait_for(REGISTERED, 90)

        self.context.kafka.tool(
            "kafka-configs", *self.controller_args(), "--alter", "--entity-type", "brokers", "--entity-default",
            "--add-config", f"log.retention.ms={milliseconds}", seconds=90,
        )  # fmt: skip


class DivergedLogsSuite:
    """Two of three controllers are formatted again with the same ids."""

    NAME = "diverged-logs"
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
            segment = quorum.survivors_segment()
            wait_until(lambda: b"1111111" in segment.read_bytes(), 30, "the change on the survivor")
            quorum.crash()

            for node_id in OTHERS:
                quorum.format_again(node_id)
            quorum.start_others()
            quorum.set_retention(2222222)

            records = segment.read_bytes()
            survivor.server.start()
            code = survivor.server.wait_for_exit(60)
            reasons = [
                line for line in survivor.server.text().splitlines() if "has diverged from the log of this node" in line
            ]
            check(code == 1 and reasons, f"exit code {code}: {survivor.server.text()[-600:]}")
            check(segment.read_bytes() == records, "the log of the survivor has changed")

            quorum.set_retention(3333333)
            return one_line(reasons[0], 240)
        finally:
            quorum.crash()
            shutil.rmtree(quorum.data_dir, ignore_errors=True)

    @step("our controller stops when our two others have begun a new log")
    def ours(self):
        return self.survivor_stops("quorate", static=False)

    @step("our controller stops when two stock controllers have begun a new log")
    def stock(self):
        return self.survivor_stops("jvm", static=True)

    @step("our wiped controller learns from a stock follower that it has run, and abstains until it has caught up")
    def wiped(self):
        quorum = SurvivorAndOthers(self.context, "jvm", static=True)
        ours = quorum.nodes[SURVIVOR]
        try:
            quorum.format()
            quorum.start()
            quorum.set_retention(1111111)
            quorum.wait_for_roles({node_id: ("Follower", "Leader") for node_id in quorum.nodes})
            leader = quorum.leader()
            intact = quorum.nodes[leader if leader in OTHERS else OTHERS[0]]
            intact.server.kill()
            ours.server.kill()

            quorum.format_again(SURVIVOR)
            ours.server.start()
            marker = ours.metadata_dir / "abstaining-voter"
            wait_until(marker.exists, 30, "the abstention")

            intact.server.start()
            wait_until(lambda: not marker.exists(), 90, "the end of the abstention")
            check(b"1111111" in quorum.survivors_segment().read_bytes(), "the change is lost")
        finally:
            quorum.crash()
            shutil.rmtree(quorum.data_dir, ignore_errors=True)

    @step("our controller does not stop when a stock leader of its own log offers only a snapshot")
    def same_log(self):
        quorum = SurvivorAndOthers(self.context, "jvm", static=True)
        survivor = quorum.nodes[SURVIVOR]
        try:
            quorum.format()
            quorum.start()
            quorum.set_retention(1111111)
            wait_until(lambda: b"1111111" in quorum.survivors_segment().read_bytes(), 30, "the change on the survivor")
            quorum.crash()

            # A leader offers its snapshot to a follower whose last epoch is older than all of its snapshots.
            quorum.controller_entries["metadata.log.max.record.bytes.between.snapshots"] = 1
            for node_id in OTHERS:
                quorum.nodes[node_id].write(quorum.nodes[node_id].address)
            quorum.start_others()
            quorum.set_retention(2222222)
            for node_id in OTHERS:
                directory = quorum.nodes[node_id].metadata_dir
                wait_until(lambda: any(directory.glob("*.checkpoint")), 30, f"a snapshot on {node_id}")

            survivor.start()
            quorum.wait_for_roles({SURVIVOR: ("Follower", "Leader")})
            snapshots = [path.name for path in survivor.metadata_dir.glob("*.checkpoint")]
            check(survivor.server.alive(), survivor.server.text()[-600:])
            return f"it has caught up, with the snapshots {snapshots}"
        finally:
            quorum.crash()
            shutil.rmtree(quorum.data_dir, ignore_errors=True)
