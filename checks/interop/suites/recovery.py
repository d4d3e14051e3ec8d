"""One cluster goes through all disasters of docs/recovery.md, with the commands that are printed there.

It begins with Kafka's own controllers and static voters. The first recovery makes the quorum ours, and dynamic.
"""

import collections
import contextlib
import json
import re
import shutil

from harness import procs
from harness.clients import SCRIPTS
from harness.clusters import ROOT, StockBroker
from harness.controllers import Controller, Controllers, in_parallel
from harness.logs import batches
from harness.procs import Server, free_ports, wait_until
from harness.runbook import Runbook
from harness.steps import Failed, check, one_line, step
from harness.topic_admin import TopicAdmin

BROKERS = [4, 5, 6]
TOPIC = "orders"
PARTITIONS = 3
SECONDS = 120
TOPIC_ALREADY_EXISTS = 36
FETCH_FAILED = re.compile(r"\[RaftManager id=\d+\] Connection to node .* could not be established")


class StockStaticQuorum(Controllers):
    """Three stock controllers, which write snapshots early."""

    def __init__(self, context):
        super().__init__(context, static=True, entries={"metadata.log.max.record.bytes.between.snapshots": 1000})

    def kind_of(self, node_id):
        return "jvm"


class RecoverySuite:
    """Disasters under load, and the commands of the runbook."""

    NAME = "recovery"
    CONTROLLER_KINDS = ("quorate",)

    def __init__(self, context):
        self.context = context
        self.acknowledged = set()
        self.disasters = 0

    def stop(self):
        """The context stops all processes."""

    # -- the operator -------------------------------------------------------------------------
    def run(self, name, node=None, ok=True, **more):
        """Runs a block of the runbook for a controller or a broker."""
        variables = {"CONTROLLERS": self.quorum.bootstrap_controllers, "CLUSTER": self.quorum.cluster_id, **more}
        variables["SAVED"] = f"saved-{self.disasters}"
        if node:
            directory = node.log_dir if isinstance(node, Controller) else node.log_dirs[0]
            variables |= {"ID": node.node_id, "CONFIG": node.properties, "DIR": directory}
        return self.runbook.run(name, variables, node and node.server, ok)

    def quorate(self, *args):
        return procs.run([str(word) for word in (self.context.quorate, *args)], seconds=SECONDS)

    def lose_disks(self, *node_ids):
        """Kills all controllers, and creates a directory for the sources."""
        self.quorum.crash()

        # A broker may still append the last response. It has done so when its next fetch fails.
        for server in [broker.server for broker in self.brokers.values() if broker.server.alive()]:
            start = len(server.text())
            wait_until(lambda: FETCH_FAILED.search(server.text(), start), SECONDS, f"failed fetch of {server.name}")

        self.disasters += 1
        self.run("begin")
        for node_id in node_ids:
            shutil.rmtree(self.nodes[node_id].log_dir)

    def link_brokers(self):
        for broker in self.brokers.values():
            self.run("link-broker", broker)

    def recover(self, node_id):
        """Recovers a controller from all sources; returns the plan."""
        plan = self.run("plan", self.nodes[node_id])
        check(not any(self.nodes[node_id].log_dir.glob("*")), "the plan has written to the directory")
        self.run("recover", self.nodes[node_id])
        return plan

    def add_controllers(self, *node_ids):
        for node in [self.nodes[node_id] for node_id in node_ids]:
            self.run("join", node)
            self.wait_for_replicas([node.written_directory_id()], "directoryId")
            self.run("add", node)
        status = self.run("status")
        check(len(re.findall("Leader|Follower", status)) == len(self.nodes), status)

    # -- conditions ---------------------------------------------------------------------------
    def wait_for_replicas(self, wanted, key="id"):
        """Waits until these replicas have the whole metadata log; returns all replicas."""
        out = ""

        def caught_up():
            nonlocal out
            code, out = self.quorate("quorum", "replication", "--json", *self.quorum.controller_args())
            rows = json.loads(out) if code == 0 else []
            current = {row[key] for row in rows if row["lag"] == 0 and row["lastCaughtUpTimestamp"] > 0}
            return current.issuperset(wanted) and rows

        try:
            return wait_until(caught_up, SECONDS, f"replicas {wanted} without lag", every=0.2)
        except Failed as failure:
            raise Failed(f"{failure}; last seen {out}") from None

    def partitions(self, topic, node_id):
        request = {"topics": [{"name": topic}], "allowAutoTopicCreation": False}
        return self.admin.call("Metadata", 9, request, node_id)["topics"][0]["partitions"]

    def wait_until_in_sync(self, topic):
        """Waits until every broker knows leaders and full ISRs for the topic."""

        def is_in_sync(node_id):
            found = self.partitions(topic, node_id)
            return found and all(it["leaderId"] >= 0 and sorted(it["isrNodes"]) == BROKERS for it in found)

        wait_until(lambda: all(map(is_in_sync, BROKERS)), SECONDS, f"full ISRs of {topic}", every=0.2)

    def create(self, topic, partitions=1):
        """Creates a topic through a broker, which refuses while another one is fenced."""
        # Every replica has each acknowledged record, whichever replica a disaster leaves in charge.
        config = {"name": "min.insync.replicas", "value": "3"}
        wanted = {"name": topic, "numPartitions": partitions, "replicationFactor": 3, "configs": [config]}

        def is_created():
            with contextlib.suppress(TimeoutError):
                response = self.admin.call("CreateTopics", 7, {"topics": [wanted], "timeoutMs": 30000})
                return response["topics"][0]["errorCode"] in (0, TOPIC_ALREADY_EXISTS)

        wait_until(is_created, SECONDS, f"topic {topic}", every=0.2)
        self.wait_until_in_sync(topic)

    def start_brokers(self):
        for broker in self.brokers.values():
            broker.server.start()
        for broker in self.brokers.values():
            broker.wait_until_started()

    def kill_brokers(self):
        for broker in self.brokers.values():
            self.check_is_well(broker)
            broker.server.kill()

    def check_is_well(self, broker):
        faults = re.findall(r"Encountered .* fault\b.*", broker.server.text())
        check(broker.server.alive() and not faults, f"broker {broker.node_id} has failed: {faults[:1]}")

    # -- records ------------------------------------------------------------------------------
    def ledger(self, *args):
        return self.context.clients.call("ledger.py", self.bootstrap, *args, seconds=2 * SECONDS)

    def produce_once(self, value):
        check(self.ledger("once", TOPIC, value)["acknowledged"], f"{value} was not acknowledged")
        self.acknowledged.add(value)

    @contextlib.contextmanager
    def under_load(self, name):
        """An idempotent producer runs before, during and after the body. Then a topic is created, and all records that
        were ever acknowledged are read back."""
        end = self.context.directory("producers") / name
        argv = [self.context.clients.python, SCRIPTS / "ledger.py", self.bootstrap, "produce", TOPIC, name, end]
        producer = self.context.server(Server(f"producer {name}", argv, self.context.log(f"producer-{name}")))

        def acknowledged():
            return re.findall(r"^acknowledged (\S+)\n", producer.text(), re.MULTILINE)

        def wait_for_progress():
            count = len(acknowledged()) + 10 * PARTITIONS
            wait_until(lambda: len(acknowledged()) >= count, SECONDS, "acknowledged records")

        producer.start()
        wait_for_progress()
        yield wait_for_progress

        self.wait_for_replicas(BROKERS)
        self.create(f"after-{name}")
        self.wait_until_in_sync(TOPIC)
        wait_for_progress()
        end.touch()
        producer.process.wait(2 * SECONDS)
        text = producer.text()
        check('"pending": 0' in text and not re.search("^failed ", text, re.MULTILINE), text[-600:])
        self.acknowledged.update(acknowledged())
        self.check_records()
        for broker in self.brokers.values():
            self.check_is_well(broker)

    def check_records(self):
        """A new leader may hide the last records until its followers have fetched, so the topic is read repeatedly."""
        counts = collections.Counter()

        def is_complete():
            nonlocal counts
            counts = collections.Counter(self.ledger("read", TOPIC))
            return self.acknowledged.issubset(counts)

        try:
            wait_until(is_complete, 30, "complete topic")
        except Failed:
            lost = sorted(self.acknowledged.difference(counts))
            raise Failed(f"{len(lost)} of {len(self.acknowledged)} acknowledged records are lost: {lost[:5]}") from None
        repeated = [value for value, count in counts.items() if count > 1]
        check(not repeated, f"records were written twice: {repeated[:5]}")

    def summary(self, plan):
        return f"{len(self.acknowledged)} records read back; {one_line(re.search('Taking .*', plan)[0], 160)}"

    # -- steps --------------------------------------------------------------------------------
    @step("three stock controllers with static voters, three stock brokers, and a topic", setup=True)
    def form(self):
        self.runbook = Runbook(self.context, ROOT / "docs" / "recovery.md")
        self.quorum = StockStaticQuorum(self.context)
        self.nodes = self.quorum.nodes
        self.brokers = {node_id: StockBroker(self.context, self.quorum, node_id) for node_id in BROKERS}
        self.bootstrap = ",".join(broker.address for broker in self.brokers.values())
        self.admin = TopicAdmin(self.context.kafka, self.brokers)

        in_parallel(self.quorum.format, *[broker.format for broker in self.brokers.values()])
        self.quorum.start()
        self.start_brokers()
        self.create(TOPIC, PARTITIONS)

    @step("a backup of Kafka's controllers has the topic, and only its owner can read it", needs=["form"])
    def backup_of_kafka(self):
        for node in self.nodes.values():
            wait_until(
                lambda: any(node.metadata_dir.glob("*[1-9]*.checkpoint")), SECONDS, f"snapshot on {node.node_id}"
            )
        self.wait_for_replicas(self.nodes)
        shown = self.run("backup")
        check(TOPIC in shown and "(snapshot " in shown, shown)
        mode = (self.runbook.home / "metadata.backup").stat().st_mode & 0o777
        check(mode == 0o600, f"mode {mode:o}")
        return shown.splitlines()[0]

    @step("two of Kafka's three static voters are lost: brokers go on, and no record is lost", needs=["form"])
    def static_majority(self):
        with self.under_load("static"):
            self.lose_disks(1, 3)
            self.run("save-controller", self.nodes[2])
            for broker in self.brokers.values():
                self.run("copy-broker", broker)

            # The end of the controller's log is cut off as if it were damaged. The brokers have those records too.
            saved = self.runbook.home / f"saved-{self.disasters}" / "controller-2" / "__cluster_metadata-0"
            segment = max(path for path in saved.glob("*.log") if path.stat().st_size > 0)
            position = sum(map(len, batches(segment)[:-1]))
            self.run("cut", self.nodes[2], SOURCE="controller-2", SEGMENT=segment.name, POSITION=position)
            check(max(saved.glob("*.log")) == segment and segment.stat().st_size == position + 1, "the log was not cut")

            # No disaster needs an election, and one on a slow machine would interrupt a change of the voters.
            self.quorum.controller_entries = {"controller.quorum.fetch.timeout.ms": 6000}
            for node_id, node in list(self.nodes.items()):
                self.nodes[node_id] = Controller(self.quorum, node_id, node.address, kind="quorate")
            refusal = self.run("plan", self.nodes[2], ok=False)
            check("a recovered quorum is dynamic" in refusal, refusal)
            for node in self.nodes.values():
                # Such a controller knows its own address only from the list of voters.
                on_all_interfaces = f"listeners=CONTROLLER://:{node.address.rpartition(':')[2]}"
                text = node.properties.read_text().replace(f"listeners=CONTROLLER://{node.address}", on_all_interfaces)
                node.properties.write_text(text + "\nquorate.open.access=true\n")

                self.run("make-dynamic", node)
                self.run("make-dynamic", node)
                lines = [line for line in node.properties.read_text().splitlines() if "listeners=" in line]
                expected = [f"advertised.listeners=CONTROLLER://{node.address}", on_all_interfaces]
                check(sorted(lines) == expected, lines)
            self.quorum.static = False

            plan = self.recover(2)
            self.add_controllers(1, 3)
        return self.summary(plan)

    @step("one disk is lost and replaced", needs=["static_majority"])
    def one_disk(self):
        replicas = self.wait_for_replicas(self.nodes)
        lost = next(row for row in replicas if row["status"] == "Follower")
        node = self.nodes[lost["id"]]
        node.server.kill()
        shutil.rmtree(node.log_dir)
        self.run("remove", node, OLD=lost["directoryId"])
        self.add_controllers(node.node_id)

    @step("all addresses change: the log names the old ones, and nothing is lost", needs=["one_disk"])
    def new_addresses(self):
        with self.under_load("addresses"):
            self.wait_for_replicas(self.nodes)
            self.lose_disks()
            old, base = list(self.quorum.controllers), free_ports(len(self.nodes))
            self.quorum.controllers = [f"127.0.0.1:{base + n}" for n in range(len(self.nodes))]
            for node, address in zip(self.nodes.values(), self.quorum.controllers):
                node.write(address)
            self.quorum.start()
            self.nodes[1].server.wait_for(f"voter 2 does not respond at {old[1]}", SECONDS)

            self.nodes[1].server.kill()
            self.run("save-controller", self.nodes[1])
            refusal = self.run("recover", self.nodes[1], ok=False)
            check("Stop all old controllers first" in refusal and not any(self.nodes[1].log_dir.glob("*")), refusal)

            self.quorum.crash()
            for node_id in (2, 3):
                self.run("save-controller", self.nodes[node_id])
            plan = self.recover(1)
            check("No acknowledged change is missing" in plan, plan)
            self.add_controllers(2, 3)

            self.kill_brokers()
            setting = f"controller.quorum.bootstrap.servers={self.quorum.bootstrap_controllers}"
            for broker in self.brokers.values():
                broker.properties.write_text(
                    re.sub("controller.quorum.voters=.*", setting, broker.properties.read_text())
                )
            self.start_brokers()
        return self.summary(plan)

    @step(
        "only an old backup is left: its topics have all records, and no new one counts as a duplicate",
        needs=["new_addresses"],
    )
    def old_backup(self):
        # The brokers have restarted, so the next producer ids come from blocks that the backup does not know.
        self.run("backup")
        self.produce_once("first-producer-after-the-backup")

        with self.under_load("backup") as wait_for_progress:
            self.create("newer")
            for broker in self.brokers.values():
                wait_until((broker.log_dirs[0] / "newer-0").exists, SECONDS, f"replica on {broker.node_id}")

            # The partition gets records of a leader epoch that the backup does not know.
            self.move_first_leader()
            wait_for_progress()

            self.kill_brokers()
            self.lose_disks(*self.nodes)
            for broker in self.brokers.values():
                shutil.rmtree(broker.log_dirs[0] / "__cluster_metadata-0")
            plan = self.run("recover-backup", self.nodes[1])
            check("Stop ALL brokers" in plan and "producer ids by" in plan, plan)

            self.start_brokers()
            self.produce_once("first-producer-after-the-recovery")
            self.add_controllers(2, 3)

        for broker in self.brokers.values():
            check(any(broker.log_dirs[0].glob("newer-0.*-stray")), f"broker {broker.node_id} has no stray replica")
        return self.summary(plan)

    def move_first_leader(self):
        """Elects another replica of partition 0 of the topic."""
        first = next(it for it in self.partitions(TOPIC, BROKERS[0]) if it["partitionIndex"] == 0)
        replicas = sorted(BROKERS, key=lambda node_id: node_id == first["leaderId"])
        order = {"name": TOPIC, "partitions": [{"partitionIndex": 0, "replicas": replicas}]}

        def is_elected():
            self.admin.call("AlterPartitionReassignments", 0, {"topics": [order]})
            self.admin.call("ElectLeaders", 2, {"topicPartitions": [{"topic": TOPIC, "partitions": [0]}]})
            return any(
                it["partitionIndex"] == 0 and it["leaderId"] == replicas[0]
                for it in self.partitions(TOPIC, replicas[0])
            )

        wait_until(is_elected, SECONDS, f"leader {replicas[0]}", every=0.2)

    @step(
        "two of three are lost: brokers go on, no record is lost, and an old controller that returns stops",
        needs=["old_backup"],
    )
    def majority(self):
        with self.under_load("majority"):
            self.wait_for_replicas(self.nodes)
            self.lose_disks(1)
            self.run("save-controller", self.nodes[3])
            self.link_brokers()
            plan = self.recover(3)
            self.wait_for_replicas(BROKERS)

            old = self.nodes[2]
            old.server.start()
            code = old.server.wait_for_exit(SECONDS)
            check(
                code == 1 and "recovered without this controller" in old.server.text(),
                f"exit code {code}: {old.server.text()[-600:]}",
            )
            shutil.rmtree(old.log_dir)
            self.add_controllers(1, 2)
        return self.summary(plan)

    @step(
        "all three are lost: brokers are refused after a recovery from an old copy, and go on after one from them",
        needs=["majority"],
    )
    def all_controllers(self):
        with self.under_load("all"):
            node, copy = self.nodes[1], self.context.directory("copies") / "controller"
            node.server.pause()
            shutil.copytree(node.log_dir, copy)
            node.server.resume()
            self.create("only-on-brokers")

            self.lose_disks(*self.nodes)
            copy.rename(node.log_dir)
            self.run("save-controller", node)
            self.recover(1)
            node.server.wait_for("recover again", SECONDS)

            self.lose_disks()
            self.run("save-controller", node)
            self.link_brokers()
            plan = self.recover(1)
            check(re.search("Taking saved-.*/broker-", plan), plan)
            self.add_controllers(2, 3)
        self.wait_until_in_sync("only-on-brokers")
        return self.summary(plan)

    @step("every command of the runbook has run", needs=["backup_of_kafka", "all_controllers"])
    def whole_runbook(self):
        check(not self.runbook.unused, f"not run: {sorted(self.runbook.unused)}")
        return f"{len(self.runbook.steps)} blocks"
