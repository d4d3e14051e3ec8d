"""Valid requests of users and administrators, scaled in every field, against a full controller."""

import collections
import itertools
import pathlib
import re
import threading
import time
import urllib.request

from harness.clusters import ExampleBroker
from harness.controllers import StandaloneController
from harness.procs import free_ports, wait_until
from harness.schema import Schemas
from harness.steps import check, step
from tenants import requests
from tenants.client import Client, Encoder, TooLarge, error_codes
from tenants.requests import LONGEST, REQUESTS, THROTTLES, entries, new_topic
from verdicts.controller import SOFTWARE, registration, supported_features

MAX_ROUND_S = 0.25
MAX_BROKER_REQUEST_S = 1  # a broker handles a request outside its rounds, but on a thread that its sockets need too
MAX_GROWTH_MIB = 400
MAX_SHARED_CONFIGS_MIB = 30  # what the replicas of one padded topic may add to a broker
REPEATS = 100
MAX_REPEATED_BYTES = 20 << 20
WORKERS = GROUPS = TOPICS = ACLS = 10_000
TOKENS = 30_000
BROKERS = range(100, 200)
LIBRARY_BROKER = 4
FIRST_WORKER = 1000

# One client keeps all sessions alive between its other requests, which needs more than the default timeout.
SESSION_S = 300
# The quota of rejected requests would spare the server most of the cases, so each case is from another user.
USERS = [f"u{number}" for number in range(300)]

ACL_ALL, ACL_WRITE, ALLOW, LITERAL, PREFIXED = 2, 4, 3, 3, 4
ACL_TOPIC, ACL_GROUP = 2, 3
REQUEST_TIMED_OUT = 7
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
LOGINS = " ".join(f'user_{user}="{user}"' for user in ["admin", *USERS])
SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:admin",
    "listener.security.protocol.map": "CONTROLLER:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT",
    "sasl.mechanism.controller.protocol": "PLAIN",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.controller.plain.sasl.jaas.config": f'{PLAIN} username="admin" password="admin" {LOGINS};',
    "delegation.token.secret.key": "a key",
}


class Store:
    """What the suite has stored, as far as requests refer to it."""

    def __init__(self, cluster_id, directory):
        self.cluster_id = cluster_id
        self.directory = directory  # of the controller
        self.brokers = list(BROKERS)
        self.owner = FIRST_WORKER  # of the stored shards
        self.features = self.leader_epoch = None
        self.group_name_size = 0
        self.epochs, self.topic_ids, self.partition_counts, self.token_secrets = {}, {}, {}, {}
        self._numbers = itertools.count()
        self._shards = collections.defaultdict(itertools.count)

    def unused_prefix(self):
        return f"t-new{next(self._numbers)}-"

    def unused_number(self):
        return 100_000 + next(self._numbers)

    def latest_snapshot(self):
        offset, epoch = max(path.stem for path in self.directory.glob("**/*-*.checkpoint")).split("-")
        return {"endOffset": int(offset), "epoch": int(epoch)}

    def unreported_shards(self, topic, count):
        return list(itertools.islice(self._shards[topic], count))

    def group_name(self, number):
        return "g-" + str(number).rjust(self.group_name_size - 2, "x")


class Pinger(threading.Thread):
    """Measures how long a server takes for ApiVersions, which shows the case that causes a long round."""

    def __init__(self, client):
        super().__init__(daemon=True)
        self.client = client
        self.frame = client.encoder.frame("ApiVersions", SOFTWARE)
        self.slowest = 0
        self.is_done = False
        self.start()

    def run(self):
        while not self.is_done:
            began = time.monotonic()
            self.client.send(self.frame)
            self.client.receive()
            self.slowest = max(self.slowest, time.monotonic() - began)
            time.sleep(0.002)

    def finish(self):
        self.is_done = True
        self.join()
        self.client.close()
        return self.slowest


def peak_mib(server):
    """The largest resident memory since the last call."""
    process = pathlib.Path(f"/proc/{server.process.pid}")
    peak = int(re.search(r"VmHWM:\s+(\d+)", (process / "status").read_text())[1]) // 1024
    (process / "clear_refs").write_text("5")
    return peak


def in_chunks(items, size):
    items = list(items)
    return [items[start : start + size] for start in range(0, len(items), size)]


def growth(name, count):
    """A CreatePartitions request that takes one topic to `count` partitions."""
    return {"topics": [{"name": name, "count": count, "assignments": None}], "timeoutMs": 120_000}


class TenantLimitsSuite:
    """No request of a user or an administrator makes a round long, or a node much larger than its metadata."""

    NAME = "tenant-limits"
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False
    RUNS_BY_DEFAULT = False

    def __init__(self, context):
        self.context = context
        self.encoder = Encoder(Schemas(context.kafka))
        self.quorum = self.broker = self.store = None
        self.metrics_address = f"127.0.0.1:{free_ports(1)}"
        self.users = itertools.cycle(USERS)
        self.heartbeats = {}
        self.heartbeats_sent_at = time.monotonic()
        self.longest_round = self.known_round = 0
        self.peaks = {"controller": 0, "broker": 0}
        self.violations = []

    def stop(self):
        pass

    # -- clients and measurements -------------------------------------------------------------
    def server(self, at):
        return self.broker.server if at == "broker" else self.quorum.node.server

    def connect(self, user=None, at="controller"):
        address = self.broker.sasl_address if at == "broker" else self.quorum.controllers[0]
        return Client(self.encoder, address, user or next(self.users))

    def succeed(self, api, bodies, user=None):
        with self.connect(user) as client:
            return client.succeed(api, bodies)

    def largest_accepted(self, api, build, sizes):
        """The first size with which a request succeeds, so that the stored values follow the limits of the server."""
        for size in sizes:
            with self.connect() as client:
                if client.accepts(api, build(size)):
                    return size
        return check(False, f"{api} accepts none of {sizes}")

    def keep_sessions_alive(self):
        if time.monotonic() - self.heartbeats_sent_at > SESSION_S / 6:
            self.heartbeats_sent_at = time.monotonic()
            with self.connect("admin") as client:
                client.exchange(list(self.heartbeats.values()))

    def note_violation(self, text):
        self.violations.append(text)
        print(f"   {text}", flush=True)

    def measure(self, case):
        """Notes the promises that were broken since the last call."""
        with urllib.request.urlopen(f"http://{self.metrics_address}/metrics", timeout=60) as page:
            text = page.read().decode()
        seconds = float(re.search(r"^quorate_event_loop_poll_interval_max_seconds\S* (\S+)", text, re.MULTILINE)[1])

        # The metric covers at least half a minute, so the same round appears in many readings.
        if seconds > max(MAX_ROUND_S, self.known_round):
            self.note_violation(f"{case}: a round of {seconds:.2f} s")
        self.known_round = seconds
        self.longest_round = max(self.longest_round, seconds)

        for at in ("controller", "broker") if self.broker else ("controller",):
            peak = peak_mib(self.server(at))
            if peak > self.peaks[at] + 100:
                print(f"   {case}: the {at} has grown to {peak} MiB", flush=True)
            self.peaks[at] = max(self.peaks[at], peak)
        self.keep_sessions_alive()

    def conclude(self, case):
        """Ends a step, which fails if it has broken a promise."""
        self.measure(case)
        violations, self.violations = self.violations, []
        longest, self.longest_round = self.longest_round, 0
        check(not violations, "; ".join(violations))
        return f"longest round {1000 * longest:.0f} ms; peaks so far {self.peaks} MiB"

    # -- stored state -------------------------------------------------------------------------
    @step("a controller with SASL, ACLs and shards starts, and 100 simulated brokers register", setup=True)
    def start(self):
        self.start_controller(1)

    def start_controller(self, node_id):
        own = {
            "quorate.shards.enable": "true", "quorate.metrics.listener": self.metrics_address,
            "broker.session.timeout.ms": 1000 * SESSION_S,
        }  # fmt: skip
        self.quorum = StandaloneController(self.context, node_id, "quorate", SETTINGS | own).start()
        self.server("controller").wait_for("active controller in epoch", 30)
        self.store = store = Store(self.quorum.cluster_id, self.quorum.node.log_dir)
        store.leader_epoch = int(re.findall(r"active controller in epoch (\d+)", self.server("controller").text())[-1])

        def has_shards():
            [versions] = self.succeed("ApiVersions", [SOFTWARE], "admin")
            store.features = supported_features(versions)
            return any(feature["name"] == "quorate.tables.version" for feature in versions["finalizedFeatures"])

        wait_until(has_shards, 30, "feature for shards")
        acls = [(ACL_TOPIC, "t-", ACL_ALL), (ACL_GROUP, "g-", ACL_ALL), (ACL_TOPIC, "quorate:worker:", ACL_WRITE)]
        acls.append((ACL_TOPIC, f"quorate:broker:{BROKERS[0]}", ACL_WRITE))
        common = {"resourcePatternType": PREFIXED, "principal": "User:*", "host": "*", "permissionType": ALLOW}
        acls = [{"resourceType": kind, "resourceName": name, "operation": what, **common} for kind, name, what in acls]
        self.succeed("CreateAcls", [{"creations": acls}, *self.acls_of_other_users()], "admin")

        bodies = [registration(store.cluster_id, broker, f"rack-{broker % 3}", store.features) for broker in BROKERS]
        for body in bodies:
            body["listeners"].append(body["listeners"][0] | {"name": "SASL", "securityProtocol": 2})
        for broker, response in zip(BROKERS, self.succeed("BrokerRegistration", bodies, "admin")):
            store.epochs[broker] = response["brokerEpoch"]
            body = {"brokerId": broker, "brokerEpoch": store.epochs[broker], "currentMetadataOffset": 1 << 40}
            self.succeed("BrokerHeartbeat", [body], "admin")
            self.heartbeats[broker] = self.encoder.frame("BrokerHeartbeat", body)

    def acls_of_other_users(self):
        """Each check of a permission searches these too."""
        common = {"resourceType": ACL_TOPIC, "host": "*", "operation": ACL_ALL, "permissionType": ALLOW}
        for pattern in (LITERAL, PREFIXED):
            own = [{"resourceName": f"s-{at}-", "principal": f"User:s{at}"} for at in range(ACLS // 2)]
            yield {"creations": [acl | common | {"resourcePatternType": pattern} for acl in own]}

    def create_topics(self, kind, count, per_request, partitions=1, factor=3, configs=None, brokers=None):
        topics = (new_topic(f"t-{kind}-{at}", partitions, factor, configs, brokers) for at in range(count))
        for chunk in in_chunks(topics, per_request):
            [response] = self.succeed("CreateTopics", [{"topics": chunk, "timeoutMs": 120_000}])
            for topic in response["topics"]:
                self.store.topic_ids[topic["name"]] = topic["topicId"]
                self.store.partition_counts[topic["name"]] = partitions
        self.measure(f"storing t-{kind}")

    def longest_configs(self, build, sizes):
        def request(size):
            return {"topics": [new_topic("t-trial", configs=build(size))], "timeoutMs": 60_000, "validateOnly": True}

        return build(self.largest_accepted("CreateTopics", request, sizes))

    def padded_configs(self):
        def build(size):
            lists = dict.fromkeys(THROTTLES, requests.members(LONGEST))
            return requests.padded_configs("topic", size) | lists

        return self.longest_configs(build, [LONGEST, 256])

    @step("1,000 replicas of a topic with the longest values share them on a library broker, also after a restart")
    def shared_configs(self):
        listener = {"listener.name.sasl.plain.sasl.jaas.config": f"{PLAIN} {LOGINS};"}
        broker = ExampleBroker(self.context, self.quorum, LIBRARY_BROKER, sasl=True, entries=SETTINGS | listener)
        broker.format()
        self.broker = broker.start()
        before = peak_mib(broker.server)

        self.create_topics("shared", 1, 1, 1000, configs=self.padded_configs(), brokers=[LIBRARY_BROKER])
        with self.connect(at="broker") as client:
            request = requests.metadata(self.store, topics="shared")
            wait_until(lambda: not error_codes(client.call("Metadata", request)), 60, "topic on the broker")
        time.sleep(3)  # for the storage, which gets the replicas in the background
        sizes = [max(self.peaks["broker"], peak_mib(broker.server))]
        broker.server.terminate(60)
        sizes.append(peak_mib(broker.start().server))

        # The other topics stay away from this broker, which would need a file for each replica.
        mark = entries({"quorate.mark": "demote"}, configOperation=requests.SET)
        change = {"resources": [{"resourceType": 4, "resourceName": str(LIBRARY_BROKER), "configs": mark}]}
        self.succeed("IncrementalAlterConfigs", [change], "admin")

        result = f"{before} MiB without the topic, {sizes[0]} MiB with it, {sizes[1]} MiB after the restart"
        check(max(sizes) <= before + MAX_SHARED_CONFIGS_MIB, result)
        return result

    def start_workers(self, workers, **scales):
        for chunk in in_chunks(workers, 500):
            bodies = [requests.register_worker(self.store, id_, has_own_labels=id_ % 2, **scales) for id_ in chunk]
            for worker, response in zip(chunk, self.succeed("BrokerRegistration", bodies)):
                self.store.epochs[worker] = response["brokerEpoch"]

            bodies = self.send_heartbeats(chunk)
            self.heartbeats |= {body["brokerId"]: self.encoder.frame("BrokerHeartbeat", body) for body in bodies}

    def send_heartbeats(self, workers, flag=""):
        """Like a worker, this repeats a heartbeat that has waited too long behind the others."""
        pending = bodies = [requests.heartbeat(self.store, worker, flag=flag) for worker in workers]
        while pending:
            with self.connect() as client:
                codes = [response["errorCode"] for response in client.call_all("BrokerHeartbeat", pending)]
            check(set(codes) <= {0, REQUEST_TIMED_OUT} and 0 in codes, f"heartbeats have failed with {set(codes)}")
            pending = [body for body, code in zip(pending, codes) if code]

        self.measure(f"{len(workers)} heartbeats {flag} beside {len(self.heartbeats)} nodes")
        return bodies

    @step("a worker with 5,000 shards that have the longest rules is fenced within seconds, beside 400 others")
    def long_rules(self):
        configs = self.longest_configs(requests.rules, [LONGEST, 512]) | {"quorate.single.owner": "true"}
        doomed = FIRST_WORKER + 1
        self.start_workers([doomed])
        self.create_topics("shard-loss", 1, 1, 5000, 1, configs)
        successors = range(2 * FIRST_WORKER + WORKERS, 2 * FIRST_WORKER + WORKERS + 400)
        self.start_workers(successors)

        began = time.monotonic()
        self.send_heartbeats([doomed], "wantFence")
        took = time.monotonic() - began
        check(took < 5, f"the fencing took {took:.1f} s")

        # The only active worker owns the next shards.
        self.send_heartbeats(successors, "wantFence")
        for worker in (doomed, *successors):
            del self.heartbeats[worker]
        self.start_workers([self.store.owner])
        self.create_topics("shard-rules", 1, 1, 2000, 1, configs)
        self.create_topics("shards", 1, 1, 5000, 1, {"quorate.single.owner": "true"})
        self.succeed("DeleteTopics", [{"topics": [{"name": "t-shard-loss-0"}], "timeoutMs": 60_000}])
        return f"{took:.1f} s; {self.conclude('fencing')}"

    @step("users store a million partitions, 10,000 topics and groups, and 30,000 tokens, with the longest values")
    def stored_values(self):
        store = self.store
        self.create_topics("large", 100, 1, 9900)
        self.create_topics("plain", TOPICS - 1200, 1000)
        self.create_topics("rules", 100, 20, configs=self.longest_configs(requests.rules, [LONGEST, 512]))

        # The topics have 70 MB of values, however long one value may be.
        padded = self.padded_configs()
        count = 70_000_000 // sum(map(len, padded.values()))
        self.create_topics("padded", count, max(1, count // 20), configs=padded)

        def change(groups, name_size, configs, is_dry_run=False):
            store.group_name_size = name_size
            configs = entries(configs, configOperation=requests.SET)
            resources = [requests.resource(store, "group", at, 0) | {"configs": configs} for at in groups]
            return {"resources": resources, "validateOnly": is_dry_run}

        api, one = "IncrementalAlterConfigs", requests.changed_configs("group", "one")
        name_size = self.largest_accepted(api, lambda size: change([0], size, one, True), [LONGEST, 1024])
        self.succeed(api, [change(range(100), name_size, requests.padded_configs("group", 256))])
        for groups in in_chunks(range(100, GROUPS * 1024 // name_size), 100):
            self.succeed(api, [change(groups, name_size, one)])
        self.measure("storing groups")

        def token(renewer_count):
            return requests.create_token(store, renewer_count)

        # All users are among the renewers of the two tokens that they renew later.
        api = "CreateDelegationToken"
        most = self.largest_accepted(api, token, [99_000, 1700])
        self.succeed(api, [token(1)] * TOKENS)
        store.token_secrets["small"] = self.succeed(api, [token(len(USERS))])[0]["hmac"]
        store.token_secrets["large"] = self.succeed(api, [token(most)] * (400_000 // most))[0]["hmac"]
        return self.conclude("storing tokens")

    @step("10,000 workers with the most labels start, ask for trials, and some leave or are fenced")
    def workers(self):
        def request(scales):
            return requests.register_worker(self.store, **scales)

        scales = [{"label_count": 1500}, {"label_count": 64, "value": 20, "address": 1024, "feature_count": 50}]
        scales.insert(1, {"feature_count": 1900})
        scales = self.largest_accepted("BrokerRegistration", request, scales)
        workers = range(FIRST_WORKER + 2, FIRST_WORKER + WORKERS - 400)
        self.start_workers(workers, **scales)

        for flag, chunk in zip(
            ("awaitsTrial", "wantFence", "wantShutDown"), in_chunks(workers[-3 * REPEATS :], REPEATS)
        ):
            self.send_heartbeats(chunk, flag)
            for worker in chunk:
                del self.heartbeats[worker]
        return self.conclude("workers")

    # -- requests -----------------------------------------------------------------------------
    def largest_frame(self, build, arguments):
        """The request with these arguments, or with the largest counts that fit; None if no counts fit."""
        arguments = dict(arguments)
        while True:
            try:
                return self.encoder.frame(build.api, build(self.store, **arguments), build.max_bytes)
            except TooLarge:
                counts = {name: value for name, value in arguments.items() if name.endswith("_count") and value > 1}
                if not counts:
                    return None
                largest = max(counts, key=counts.get)
                arguments[largest] = counts[largest] * 2 // 5 or 1

    def try_request(self, build, at, arguments, patience=1):
        """Sends a request once, and then many times in a row. `patience` multiplies the time and bytes for that.
        Returns the slowest ping, or None if the server has not responded."""
        frame = self.largest_frame(build, arguments)
        if frame is None:
            return None

        pinger = Pinger(self.connect("admin", at))
        began = time.monotonic()
        with self.connect(build.user, at) as client:
            sent_at = time.monotonic()
            has_response = bool(client.exchange([frame]))
            took = time.monotonic() - sent_at

        case = f"{build.__name__} at the {at} with {arguments}"
        if at == "broker" and took > MAX_BROKER_REQUEST_S:
            self.note_violation(f"{case}: a response after {took:.2f} s")

        # A request that takes many steps is repeated less often, so that the suite ends.
        affordable = min(MAX_REPEATED_BYTES / len(frame), 0.4 / (time.monotonic() - began))
        repeats = min(REPEATS, int(patience * affordable))
        if repeats > 1:
            with self.connect(build.user, at) as client:
                client.exchange([frame] * repeats)

        slowest = pinger.finish()
        self.measure(case)
        return slowest if has_response else None

    def try_scalings(self, builds, at):
        pings = {}
        for build in builds:
            with self.connect(build.user, at) as client:
                response = client.call(build.api, build(self.store))
            check(not error_codes(response), f"the unscaled {build.__name__} is invalid: {str(response)[:500]}")

            began, cases = time.monotonic(), [{}, *requests.scalings(build)]
            results = {f"{build.__name__} {case}": self.try_request(build, at, case) for case in cases}
            answered = {case: ping for case, ping in results.items() if ping is not None}
            check(2 * len(answered) >= len(cases), f"{build.__name__}: only {len(answered)} of {len(cases)} responses")

            slowest = max(answered, key=answered.get)
            self.try_request(build, at, dict(zip(results, cases))[slowest], patience=25)
            took = time.monotonic() - began
            print(
                f"   {len(answered)} of {len(cases)} cases in {took:.0f} s; {1000 * answered[slowest]:.0f} ms for {slowest}",
                flush=True,
            )
            pings |= answered
        return f"{len(pings)} cases; {self.conclude(at)}"

    @step(
        "each request to the controller, with each field and each pair of fields scaled",
        needs=["stored_values", "workers"],
    )
    def controller_requests(self):
        builds = [build for build in REQUESTS[:-1] if "controller" in build.at and not build.user]
        return self.try_scalings(builds, "controller")

    @step("the same with the requests of an administrator", needs=["stored_values"])
    def administrator_requests(self):
        return self.try_scalings([build for build in REQUESTS if build.user], "controller")

    @step("the same at the library broker", needs=["shared_configs", "stored_values", "workers"])
    def broker_requests(self):
        return self.try_scalings([build for build in REQUESTS if "broker" in build.at], "broker")

    @step("small requests with large responses, on 500 connections at once", needs=["stored_values"])
    def concurrent_requests(self):
        cases = [
            (requests.create_topics, {"topic_count": 300}),
            (requests.incremental_alter_configs, {"resource_count": 100, "kind": "padded"}),
            (requests.describe_configs, {"resource_count": 60, "kind": "padded", "has_details": True}),
        ]
        for build, arguments in cases:
            frame = self.largest_frame(build, arguments)
            clients = [self.connect() for _ in range(500)]
            for client in clients:
                client.send(frame)
            for client in clients:
                client.receive()
                client.close()
            self.measure(f"500 times {build.__name__}")
        return self.conclude("concurrent requests")

    @step(
        "no node has grown by more than 400 MiB beyond the metadata, which a restart measures", needs=["stored_values"]
    )
    def memory(self):
        self.measure("the end")
        result = self.compare_with_restart()

        # The replay at a restart is one of the documented long rounds, and stays in the metric for a minute.
        time.sleep(60)
        return result

    def compare_with_restart(self):
        self.server("controller").kill()
        self.quorum.start()
        self.server("controller").wait_for("active controller in epoch", 120)
        self.heartbeats_sent_at = -SESSION_S
        self.keep_sessions_alive()

        sizes = {"controller": self.server("controller").rss_mib()}
        if self.broker:
            check("slow_round" not in self.broker.server.text(), "the library broker has logged a slow round")
            self.broker.server.terminate(60)
            sizes["broker"] = self.broker.start().server.rss_mib()

        result = f"peaks of {self.peaks} MiB; {sizes} MiB after a restart"
        check(all(self.peaks[at] <= size + MAX_GROWTH_MIB for at, size in sizes.items()), result)
        return result

    @step("the minimum ISR of a million partitions changes while each of them has an ELR", needs=["stored_values"])
    def eligible_replicas(self):
        self.change_min_isr_beside_elrs("large", 100)
        return self.conclude("ELRs")

    def set_configs(self, kind, topic_count, configs):
        """Changes the stored topics of a kind in one request, after a dry run."""
        changes = entries(configs, configOperation=requests.SET)
        resources = [requests.resource(self.store, kind, at, 0) | {"configs": changes} for at in range(topic_count)]
        for is_dry_run in (True, False):
            self.succeed("IncrementalAlterConfigs", [{"resources": resources, "validateOnly": is_dry_run}])
            self.measure(f"setting {list(configs)} of t-{kind}, dry run: {is_dry_run}")

    def change_min_isr_beside_elrs(self, kind, topic_count):
        self.set_configs(kind, topic_count, {"min.insync.replicas": "100"})
        for broker in (broker for broker in BROKERS if broker % 3 == 0):
            body = {"brokerId": broker, "brokerEpoch": self.store.epochs[broker], "wantFence": True}
            self.succeed("BrokerHeartbeat", [body], "admin")
            del self.heartbeats[broker]
        self.measure("fencing a rack")

        self.set_configs(kind, topic_count, {"min.insync.replicas": "2"})

    @step("the topics are deleted, the large ones with 100 requests in a row", needs=["stored_values"])
    def deletions(self):
        bodies = [{"topics": [{"name": f"t-large-{at}"}], "timeoutMs": 60_000} for at in range(100)]
        self.succeed("DeleteTopics", bodies)
        self.measure("deleting the large topics")
        return self.try_scalings(REQUESTS[-1:], "controller")

    @step("on a new controller, a million shards open, fail or stay opening, and their worker loses its session twice")
    def many_shards(self):
        owner, *others = range(FIRST_WORKER, FIRST_WORKER + 17)
        self.start_with_million_shards(2, [requests.FAILED] * 25 + [requests.OPENED] * 25)

        for flag in ("wantFence", "", "wantFence", ""):
            self.send_heartbeats([owner], flag)
        self.start_workers(others)
        time.sleep(10)  # for the periodic tasks
        result = self.conclude("many shards")
        return f"{result}; {self.compare_with_restart()}"

    @step("an absent worker is removed while a million shards have a last owner that has returned")
    def last_owners(self):
        self.start_with_million_shards(3, [requests.OPENED] * 100)
        for flag in ("wantFence", ""):
            self.send_heartbeats([FIRST_WORKER], flag)

        absent = requests.register_worker(self.store, is_ephemeral=True)
        self.succeed("BrokerRegistration", [absent])
        self.server("controller").wait_for(f"worker {absent['brokerId']} unregistered", 120)
        return self.conclude("last owners")

    @step("one request adds a partition to each of 100 large topics, on a controller without workers")
    def growing_topics(self):
        self.replace_controller(7)
        self.create_topics("large", 100, 1, 9900)

        body = requests.create_partitions(self.store, 100, topics="large")
        self.succeed("CreatePartitions", [body, body | {"validateOnly": False}])
        return self.conclude("growing topics")

    @step("one topic grows to a million partitions beside other topics, and its minimum ISR changes beside ELRs")
    def largest_topic(self):
        self.replace_controller(4)
        self.grow_topic("largest", 990_000, 3)
        self.change_min_isr_beside_elrs("largest", 1)
        return self.conclude("the largest topic")

    @step("the same with 100 replicas for each of 30,000 partitions")
    def widest_topic(self):
        self.replace_controller(5)
        self.grow_topic("widest", 30_000, 100)
        self.change_min_isr_beside_elrs("widest", 1)
        return self.conclude("the widest topic")

    @step("the same with four replicas, which the image stores in another form")
    def largest_unpacked_topic(self):
        self.replace_controller(8)
        self.grow_topic("unpacked", 750_000, 4)
        self.change_min_isr_beside_elrs("unpacked", 1)
        return self.conclude("the largest topic with four replicas")

    @step("one topic grows to a million shards without a worker, and then once more with a worker")
    def largest_unowned_topic(self):
        self.replace_controller(9)
        self.grow_topic("unowned", 990_000, 1, {"quorate.single.owner": "true"})

        self.start_workers([FIRST_WORKER])
        body = growth("t-unowned-0", 990_001)
        self.succeed("CreatePartitions", [body | {"validateOnly": True}] * REPEATS)
        return self.conclude("the largest topic without owners")

    @step("one topic grows to a million shards that fail, gets placement rules, and is deleted 100 times")
    def largest_shard_topic(self):
        self.replace_controller(6)
        self.start_workers([FIRST_WORKER])
        self.grow_topic("shards", 990_000, 1, {"quorate.single.owner": "true"})

        for _ in range(990_000 // 256):
            body = requests.heartbeat(self.store, FIRST_WORKER, 256, requests.FAILED)
            self.succeed("BrokerHeartbeat", [body], "admin")
        self.measure("failures of all shards")

        self.set_configs("shards", 1, requests.rules(512))
        self.succeed("DeleteTopics", [{"topics": [{"name": "t-shards-0"}], "timeoutMs": 60_000}] * REPEATS)
        time.sleep(5)  # for the periodic tasks
        result = self.conclude("the largest topic of shards")
        return f"{result}; {self.compare_with_restart()}"

    def grow_topic(self, kind, partitions, factor, configs=None):
        increment = min(9900, 100_000 // factor)
        self.create_topics(kind, 1, 1, increment, factor, configs)

        for count in range(2 * increment, partitions + 1, increment):
            # A small topic that cannot grow in place moves behind the large one, which then cannot either.
            self.create_topics(f"small-{count}", 2, 2)
            self.succeed("CreatePartitions", [growth(f"t-small-{count}-0", 2)])

            body = growth(f"t-{kind}-0", count)
            self.succeed("CreatePartitions", [body | {"validateOnly": True}, body])
            self.measure(f"growing to {count} partitions")

    def replace_controller(self, node_id):
        """Starts a new controller without topics and workers."""
        if self.broker:
            self.broker.server.kill()
        self.server("controller").kill()
        self.broker, self.heartbeats, self.peaks = None, {}, {"controller": 0}
        self.start_controller(node_id)

    def start_with_million_shards(self, node_id, report_kinds):
        """Starts a new controller with one worker, which sends a kind of report for each of the first topics."""
        # Beside 10,000 workers, a step moves only a few shards, and this would take hours.
        self.replace_controller(node_id)
        self.start_workers([FIRST_WORKER])
        self.create_topics("many", 100, 1, 9900, 1, {"quorate.single.owner": "true"})

        for number, kind in enumerate(report_kinds):
            for _ in range(9900 // 256):
                body = requests.heartbeat(self.store, FIRST_WORKER, 256, kind, "many", number=number)
                self.succeed("BrokerHeartbeat", [body], "admin")
            self.measure(f"reports of the kind {kind}")
