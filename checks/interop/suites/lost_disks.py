"""The last leader of a partition returns with a new disk, while other stock brokers have its records."""

import os
import re
import shlex
import shutil
import time

from harness import procs
from harness.certs import Authority
from harness.clusters import StockBroker
from harness.controllers import Controller, StandaloneController, in_parallel
from harness.metadata_log import MetadataLog
from harness.procs import free_ports, wait_until
from harness.steps import Skipped, check, step
from harness.stock import write_properties
from harness.topic_admin import TopicAdmin

from .security import PLAIN

LEADER, BEHIND, COMPLETE = REPLICAS = [4, 5, 6]
RECORDS = 20
ELECT = f"topics elect --give-up {LEADER}"

# A broker can be formatted and started again within one session.
SESSION_SECONDS = 20


def terminate(server):
    server.terminate(60)


class LostDisksSuite:
    """Kafka's controllers erase the intact copies. Ours wait for an operator, who follows `quorate health`."""

    NAME = "lost-disks"
    CONTROLLER_KINDS = ("quorate", "jvm")
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context

    def stop(self):
        pass

    @step("a controller and three stock brokers", setup=True)
    def start(self):
        self.authority = Authority(self.context.directory("tls"), "ca")
        common = {
            "broker.heartbeat.interval.ms": 500,
            "broker.session.timeout.ms": SESSION_SECONDS * 1000,
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL:SASL_SSL",
            "listener.name.sasl.ssl.keystore.type": "PEM",
            "listener.name.sasl.ssl.keystore.location": self.authority.server(),
            "listener.name.sasl.sasl.enabled.mechanisms": "PLAIN",
            "listener.name.sasl.plain.sasl.jaas.config": f'{PLAIN} required user_operator="pw" user_reader="pw";',
        }
        port = free_ports(2)
        address, self.secure_address = f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"
        listeners = {
            "controller.listener.names": "CONTROLLER,SASL",
            "listeners": f"CONTROLLER://{address},SASL://{self.secure_address}",
        }

        self.quorum = StandaloneController(self.context, 1, self.context.kind, common | listeners, address).start()
        self.brokers = {
            n: StockBroker(self.context, self.quorum, n, 2 if n == LEADER else 1, sasl=True, entries=common)
            for n in REPLICAS
        }
        in_parallel(*[broker.format for broker in self.brokers.values()])
        self.start_brokers(*REPLICAS)
        self.admin = TopicAdmin(self.context.kafka, self.brokers)
        return self.quorum.bootstrap_controllers

    @step("one of two disks is replaced, and the broker restarts within its session", needs=["start"])
    def one_disk_replaced(self):
        self.lose_disk("replaced", 1)
        self.restart_within_session()
        return self.recover("replaced")

    @step("one of two disks is removed, and the killed broker restarts within its session", needs=["start"])
    def one_disk_removed(self):
        self.stop_followers("removed", 1)
        leader = self.brokers[LEADER]
        leader.server.kill()

        leader.log_dirs.remove(self.log_dir("removed", LEADER))
        leader.properties.write_text(f"{leader.properties.read_text()}\nlog.dirs={leader.log_dirs[0]}\n")
        self.restart_within_session()
        return self.recover("removed")

    @step("the brokers are killed in turn, and the new disk returns last, after its session", needs=["start"])
    def killed(self):
        self.lose_disk("killed", 2, lambda server: server.kill())
        self.start_brokers(BEHIND, COMPLETE)
        self.admin.wait_for("killed", lambda state: state.leader == -1, "end of the session")
        self.start_brokers(LEADER)
        return self.recover("killed")

    @step("the brokers stop cleanly, and the new disk returns first, within its session", needs=["start"])
    def stopped(self):
        self.lose_disk("stopped", 1)
        self.restart_within_session()
        return self.recover("stopped")

    @step("with unclean elections, the new disk is unfenced while another broker still starts", needs=["start"])
    def unclean(self):
        self.skip_with_kafkas_controller()
        self.lose_disk("unclean", 1)
        self.quorate(0, "configs --topic unclean --set unclean.leader.election.enable=true")

        for n in (LEADER, COMPLETE):
            server = self.brokers[n].server
            server.start()
            wait_until(lambda log=server.text: "Successfully registered" in log(), 90, "registration", every=0.01)
            server.pause()
        self.brokers[LEADER].server.resume()
        self.wait_for_advice()
        time.sleep(3)

        self.brokers[COMPLETE].server.resume()
        self.brokers[COMPLETE].wait_until_started()
        self.start_brokers(BEHIND)
        return self.check_logs("unclean", RECORDS)

    @step("with unclean elections, the intact broker loads its logs for longer than a session", needs=["start"])
    def slow_start(self):
        self.skip_with_kafkas_controller()
        self.lose_disk("slow", 1)
        self.quorate(0, "configs --topic slow --set unclean.leader.election.enable=true")

        # The broker reads this file while it loads its logs, so a pipe in its place holds the start up.
        checkpoint = self.log_dir("slow", COMPLETE) / "recovery-point-offset-checkpoint"
        content = checkpoint.read_bytes()
        checkpoint.unlink()
        os.mkfifo(checkpoint)
        metadata = MetadataLog(self.quorum.node.metadata_dir, self.admin.schemas)
        metadata.read()
        loading = self.brokers[COMPLETE].server.start()
        loading.wait_for("Successfully registered", 90)

        # The broker was never unfenced, so a record that fences it proves that its heartbeats have ended.
        def has_lost_session():
            changes = (fields for name, _, fields in metadata.read() if name == "BrokerRegistrationChangeRecord")
            return any(change["brokerId"] == COMPLETE and change.get("fenced") == 1 for change in changes)

        # A stock broker's heartbeats usually end when it has caught up, but that depends on a race within its start.
        # If they go on, freeze the broker for one session. The new disk then starts afterwards, because the
        # controller does not await a broker that has been completely silent.
        time.sleep(2)
        log = loading.text()
        is_heartbeating = "from STARTING to RECOVERY" not in log or "The broker is in RECOVERY" in log
        if is_heartbeating:
            loading.pause()
        else:
            self.start_brokers(LEADER)
        wait_until(has_lost_session, SESSION_SECONDS + 10, "end of the loading broker's session")
        if is_heartbeating:
            loading.resume()
            self.start_brokers(LEADER)

        metadata.close()
        time.sleep(SESSION_SECONDS + 3)
        self.quorum.node.server.kill()
        self.quorum.start()
        time.sleep(SESSION_SECONDS + 3)
        self.quorate(1, "topics elect --execute --accept-loss", f"wait for broker {COMPLETE} if it is starting")

        with checkpoint.open("wb") as pipe:
            checkpoint.unlink()
            checkpoint.write_bytes(content)
            pipe.write(content)
        self.brokers[COMPLETE].wait_until_started()
        self.start_brokers(BEHIND)
        return self.check_logs("slow", RECORDS)

    @step("the only copy has no epoch cache, and no listed option elects the new disk", needs=["start"])
    def unread_copy(self):
        self.skip_with_kafkas_controller()
        self.lose_disk("unread", 1)
        (self.log_dir("unread", COMPLETE) / "unread-0" / "leader-epoch-checkpoint").unlink()
        self.start_brokers(LEADER, COMPLETE)
        self.wait_for_advice()

        out = self.quorate(1, "topics elect --execute", "As a last resort")
        options = re.findall(r"^    quorate topics elect (unread --partition 0 .*) --execute ", out, re.MULTILINE)
        check(len(options) == 1 and f"elects broker {COMPLETE}" in out, out)
        self.quorate(0, f"topics elect {options[0]} --execute")
        self.start_brokers(BEHIND)
        self.admin.wait_for("unread", lambda state: state.isr == REPLICAS, "full ISR")
        self.admin.elect("unread", REPLICAS)
        return self.check_logs("unread", RECORDS)

    @step("one broker stays down, and one printed command settles all partitions", needs=["start"])
    def many_partitions(self):
        self.skip_with_kafkas_controller()
        assignment = ",".join([":".join(map(str, REPLICAS))] * 100)
        options = ["--replica-assignment", assignment, "--config", "min.insync.replicas=1"]
        self.tool("kafka-topics", "--create", "--topic", "others", *options)
        self.lose_disk("many", 1)
        self.start_brokers(LEADER, COMPLETE)
        wait_until(lambda: "settles all" in self.run_quorate(ELECT)[1], 30, "advice of topics elect")

        out = self.quorate(1, ELECT, f"--give-up {LEADER},{BEHIND} --execute")
        code, elected = procs.run([str(self.context.quorate), *shlex.split(out.splitlines()[-1])[1:]], seconds=90)
        check(code == 0, elected)

        self.start_brokers(BEHIND)
        self.admin.delete("others")
        return f"{len(out.splitlines())} lines; {self.check_logs('many', RECORDS)}"

    @step("only the newest segment is rescued onto the new disk", needs=["start"])
    def rescued_segment(self):
        self.skip_with_kafkas_controller()
        self.admin.create("rescued", REPLICAS, 1)
        self.quorate(0, "configs --topic rescued --set segment.ms=1")
        for _ in range(2):
            self.produce("rescued", RECORDS // 2)
        for n in (BEHIND, COMPLETE, LEADER):
            self.brokers[n].server.terminate(60)

        old = self.log_dir("rescued", LEADER) / "rescued-0"
        kept = [max(old.glob("*.log")), old / "partition.metadata", old / "leader-epoch-checkpoint"]
        files = {path: path.read_bytes() for path in kept}
        self.replace_disk("rescued")
        old.mkdir()
        for path, content in files.items():
            path.write_bytes(content)

        self.start_brokers(*REPLICAS)
        self.wait_for_advice()
        self.quorate(0, f"{ELECT} --execute", f"broker {BEHIND} wins, and has all")
        first = min((self.log_dir("rescued", BEHIND) / "rescued-0").glob("*.log"))
        check(int(first.stem) == 0 < int(kept[0].stem), f"the logs start with {first} and {kept[0]}")
        return self.check_logs("rescued", RECORDS)

    @step("a deposed leader's longer tail does not win, with TLS, ACLs and a new controller", needs=["start"])
    def diverged(self):
        self.skip_with_kafkas_controller()
        self.leave_uncommitted_tail("diverged")
        self.produce("diverged", RECORDS // 2)
        for n in (COMPLETE, LEADER):
            self.brokers[n].server.terminate(60)
        self.replace_disk("diverged")
        self.start_brokers(*REPLICAS)
        self.wait_for_advice()

        elect = f"{ELECT} --execute --command-config {self.login('operator')}"
        self.quorate(1, elect, "CLUSTER_AUTHORIZATION_FAILED", self.secure_address)
        self.quorate(0, "acls add --principal User:operator --operation Alter --cluster")
        self.quorate(0, "acls add --principal User:reader --operation Read --topic diverged")

        # A log that cannot be read blocks the election, unless the operator gives it up.
        unread = elect.replace(f" --give-up {LEADER}", "")
        out = self.quorate(1, f"{unread} --accept-loss", "TOPIC_AUTHORIZATION_FAILED", self.secure_address)
        check(f"elects broker {COMPLETE}" in out and f"elects broker {LEADER}" not in out, out)

        self.quorum.node.server.kill()
        self.quorum.start()
        elect += f" --broker-listener SASL --broker-config {self.login('reader')}"
        loss = f"offset 60 in epoch 0; its records from offset {RECORDS // 2} on would be lost"
        self.quorate(1, elect, loss, self.secure_address)
        self.quorate(0, f"{elect} --accept-loss", f"broker {COMPLETE} wins", self.secure_address)
        return self.check_logs("diverged", RECORDS)

    @step("a copy of a compacted log wins over an empty disk and over outdated files", needs=["start"])
    def compacted(self):
        self.skip_with_kafkas_controller()
        for topic, has_old_files in (("compacted", False), ("restored", True)):
            old_files = self.copy_compacted_log(topic)
            self.replace_disk(topic)
            if has_old_files:
                disk = next(path for path in self.brokers[LEADER].log_dirs if not any(path.glob("*-offset-checkpoint")))
                shutil.copytree(old_files, disk / f"{topic}-0")
            self.start_brokers(*REPLICAS)
            self.wait_for_advice()

            self.quorate(0, f"{ELECT} --execute", f"broker {COMPLETE} wins, and has all that the others have")
            self.check_logs(topic, 2 * RECORDS + 1)
        return "the copy wins without --accept-loss"

    @step("a partition whose brokers are all unregistered comes back empty", needs=["start"])
    def emptied(self):
        self.skip_with_kafkas_controller()
        self.admin.create("emptied", [BEHIND], 1)
        self.produce("emptied", RECORDS)

        # The first time, the broker returns in time.
        for is_emptied in (False, True):
            self.brokers[BEHIND].server.terminate(60)
            self.quorate(0, f"brokers unregister {BEHIND}")
            self.quorate(1, "topics elect --execute", f"start the unregistered broker {BEHIND} again")
            if is_emptied:
                self.quorate(0, f"topics elect emptied --partition 0 --empty-on {LEADER},{COMPLETE} --execute")
                self.admin.wait_for("emptied", lambda state: state.replicas == [LEADER, COMPLETE], "new replicas")

            self.start_brokers(BEHIND)
            expected = 0 if is_emptied else RECORDS
            wait_until(lambda end=expected: self.admin.high_watermark("emptied") == end, 60, f"{expected} records")
        self.admin.delete("emptied")
        return "the broker returns with its records, or the partition without them"

    @step(
        "Kafka's controller takes over while the partition waits, and elects without the empty broker", needs=["start"]
    )
    def return_to_kafka(self):
        self.skip_with_kafkas_controller()
        self.lose_disk("returned", 1)
        self.start_brokers(*REPLICAS)
        self.wait_for_advice()

        # Kafka would accept this broker's next assignment, and then elect the empty replica.
        self.brokers[LEADER].server.terminate(60)
        self.quorum.node.server.terminate(30)
        Controller(
            self.quorum, 1, self.quorum.node.address, "jvm", log_name="kafka"
        ).start().wait_until_ready_for_tools()
        self.quorate(1, "topics elect --execute --timeout 60", "only an active controller of quorate")

        # Kafka's election cannot name a winner, so only the best replica keeps running.
        self.brokers[BEHIND].server.terminate(60)
        self.force_election("returned")

        self.start_brokers(LEADER, BEHIND)
        self.admin.elect("returned", REPLICAS)
        return self.check_logs("returned", RECORDS)

    def start_brokers(self, *ids):
        for n in ids:
            self.brokers[n].server.start()
        for n in ids:
            self.brokers[n].wait_until_started()

    def tool(self, name, *args, through=COMPLETE, **kwargs):
        return self.context.kafka.tool(name, "--bootstrap-server", self.brokers[through].address, *args, **kwargs)

    def run_quorate(self, command, address=None):
        servers = ["--bootstrap-controller", address or self.quorum.bootstrap_controllers]
        return procs.run([str(self.context.quorate), *command.split(), *servers], seconds=90)

    def quorate(self, expected_code, command, expected_text="", address=None):
        code, out = self.run_quorate(command, address)
        check(code == expected_code and expected_text in out, f"{command} ended with {code}: {out}")
        return out

    def login(self, user):
        entries = {
            "security.protocol": "SASL_SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.authority.trust,
            "sasl.mechanism": "PLAIN",
            "sasl.jaas.config": f'{PLAIN} required username="{user}" password="pw";',
        }
        return write_properties(self.context.directory("users") / f"{user}.properties", entries)

    def skip_with_kafkas_controller(self):
        if self.context.kind == "jvm":
            raise Skipped("the step needs quorate's controller")

    def produce(self, topic, count, *args, **kwargs):
        self.tool("kafka-console-producer", "--topic", topic, *args, stdin="record\n" * count, **kwargs)

    def stop_followers(self, topic, min_isr, stop=terminate):
        """Leaves half of the records on one follower, and all on the other."""
        self.admin.create(topic, REPLICAS, min_isr)
        for follower in (BEHIND, COMPLETE):
            self.produce(topic, RECORDS // 2)
            stop(self.brokers[follower].server)
            self.admin.wait_for(topic, lambda state, gone=follower: gone not in state.isr, "smaller ISR")
        check(self.admin.high_watermark(topic) == RECORDS, "not all records are committed")

    def lose_disk(self, topic, min_isr, stop=terminate):
        self.stop_followers(topic, min_isr, stop)
        stop(self.brokers[LEADER].server)
        self.replace_disk(topic)

    def replace_disk(self, topic):
        shutil.rmtree(self.log_dir(topic, LEADER))
        self.brokers[LEADER].format("--ignore-formatted")

    def log_dir(self, topic, n):
        return next(path for path in self.brokers[n].log_dirs if (path / f"{topic}-0").exists())

    def restart_within_session(self):
        self.start_brokers(LEADER)
        log = self.brokers[LEADER].server.text()
        check("DUPLICATE_BROKER_REGISTRATION" in log, "the old session had ended before the restart")
        self.start_brokers(BEHIND, COMPLETE)

    def leave_uncommitted_tail(self, topic):
        """The first leader dies with half of the records, and 50 more that no follower has."""
        self.admin.create(topic, [BEHIND, LEADER, COMPLETE], 1)
        self.produce(topic, RECORDS // 2)

        # The followers' pending fetches must expire first.
        for n in (LEADER, COMPLETE):
            self.brokers[n].server.pause()
        time.sleep(1)
        self.produce(topic, 50, "--request-required-acks", "1", through=BEHIND)
        self.brokers[BEHIND].server.kill()

        for n in (LEADER, COMPLETE):
            self.brokers[n].server.resume()
        self.admin.wait_for(topic, lambda state: state.leader == LEADER, "next leader")

    def copy_compacted_log(self, topic):
        """One follower stops early, and the other copies the log after all its keys were overwritten and
        compacted. Stops all brokers, and returns a copy of the leader's files from the early time."""
        self.admin.create(topic, [LEADER, BEHIND], 1)
        configs = "cleanup.policy=compact segment.ms=1000 min.cleanable.dirty.ratio=0.01".split()
        self.quorate(0, f"configs --topic {topic} " + " ".join(f"--set {config}" for config in configs))

        def produce(keys):
            lines = "".join(f"{key}\tvalue\n" for key in keys)
            options = ["--property", "parse.key=true", "--producer-property", "enable.idempotence=false"]
            self.tool("kafka-console-producer", "--topic", topic, *options, stdin=lines)

        # Two changes of the leader, so that the early records have an epoch above 0.
        self.admin.elect(topic, [BEHIND, LEADER])
        self.admin.elect(topic, [LEADER, BEHIND])
        produce(range(RECORDS))
        for n in (BEHIND, LEADER):
            self.brokers[n].server.terminate(60)
        old_files = self.context.directory("old-files") / topic
        shutil.copytree(self.log_dir(topic, LEADER) / f"{topic}-0", old_files)

        # The cleaner leaves the active segment alone, so one more record closes it.
        self.start_brokers(LEADER)
        self.admin.wait_for(topic, lambda state: state.leader == LEADER, "leader")
        produce(range(RECORDS))
        time.sleep(1.5)
        produce(["last"])
        first = self.log_dir(topic, LEADER) / f"{topic}-0" / f"{0:020}.log"

        def is_compacted():
            return "baseOffset: 0 " not in self.context.kafka.tool("kafka-dump-log", "--files", first)

        wait_until(is_compacted, 90, "compaction")

        order = {"name": topic, "partitions": [{"partitionIndex": 0, "replicas": REPLICAS}]}
        self.admin.call("AlterPartitionReassignments", 0, {"topics": [order]})
        self.admin.wait_for(topic, lambda state: COMPLETE in state.isr, "copy")
        for n in (COMPLETE, LEADER):
            self.brokers[n].server.terminate(60)
        return old_files

    def recover(self, topic):
        if self.context.kind == "jvm":
            # Kafka elects the empty replica when it next unfences a broker.
            self.brokers[BEHIND].server.terminate(60)
            self.start_brokers(BEHIND)
            return self.check_logs(topic, 0)

        command = self.wait_for_advice()
        give_up = f"--give-up {LEADER} --execute"
        for arguments, expected in [("", 1), ("--execute", 1), (give_up, 0), (give_up, 0)]:
            code, out = procs.run([str(self.context.quorate), *command, *arguments.split()])
            check(code == expected and (code == 0 or give_up in out), out)
        self.quorum.node.server.wait_for(f"unclean election of {topic}-0: broker {COMPLETE} leads", 10)
        self.admin.elect(topic, REPLICAS)
        return self.check_logs(topic, RECORDS)

    def wait_for_advice(self):
        """Returns the arguments of the command that `quorate health` prints."""
        health = [str(self.context.quorate), "health", "--bootstrap-controller", self.quorum.bootstrap_controllers]
        wait_until(lambda: f"broker {LEADER}, has a new disk" in procs.run(health)[1], 30, "advice of health")
        code, out = procs.run(health)
        check(code == 1 and "1 offline partition needs an operator" in out, out)
        return shlex.split(re.search(r"run: quorate (.*)", out)[1])

    def force_election(self, topic):
        self.tool("kafka-leader-election", "--election-type", "unclean", "--topic", topic, "--partition", "0")

    def last_batch(self, topic, n):
        """The leader epoch and the end of a broker's log."""
        segment = max((self.log_dir(topic, n) / f"{topic}-0").glob("*.log"))
        dump = self.context.kafka.tool("kafka-dump-log", "--files", segment)
        batches = re.findall(r"lastOffset: (\d+) .*partitionLeaderEpoch: (\d+)", dump)
        return max(((int(epoch), int(last) + 1) for last, epoch in batches), default=(-1, 0))

    def check_logs(self, topic, expected):
        self.admin.wait_for(topic, lambda state: state.isr == REPLICAS, "full ISR")
        ends = [self.last_batch(topic, n)[1] for n in REPLICAS]
        check(ends == [expected] * len(REPLICAS), ends)
        self.admin.delete(topic)
        return f"each broker has {expected} of {RECORDS} records"
