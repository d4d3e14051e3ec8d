"""An old cluster contains values that a request could no longer create. They must work as they do on Kafka 4.4.

Kafka 3.9 writes the values, and Kafka 4.2 takes over the directory. Kafka 4.4 and quorate then each start from a
copy, and receive the same requests. Their responses and records must be equal, except for the differences that
docs/compatibility.md lists under "Values that Kafka has stored".
"""

import base64
import shutil

from harness.clusters import StockBroker
from harness.procs import wait_for_value, wait_until
from harness.steps import check, step
from harness.stock import Kafka
from takeover import requests, values
from takeover.client import ScramClient
from takeover.controller import SASL_ENTRIES, ScramController
from takeover.requests import APPEND, DELETE, SET, SUBTRACT
from takeover.values import BROKER, CLIENT_METRICS, PASSWORD, TOPIC
from verdicts.findings import error_names
from verdicts.intended_differences import NEWEST
from verdicts.pair import Case, Pair, differences

ALICE = "alice", "SCRAM-SHA-256"  # owns the token
BOB = "bob", "SCRAM-SHA-512"  # may renew the token
STRANGER = "a=b,c d", "SCRAM-SHA-256"
ELR_FEATURE = "eligible.leader.replicas.version"
WEEK_MS = 7 * 86_400_000
TOPIC_AUTHORIZATION_FAILED, DELEGATION_TOKEN_OWNER_MISMATCH = 29, 63
OTHER_CONFIGS = {
    TOPIC: {"retention.ms": "60000"},
    BROKER: {"log.retention.ms": "60000"},
    CLIENT_METRICS: {"interval.ms": "60000"},
}
THROTTLED_REPLICAS = {"leader.replication.throttled.replicas": "0:1", "follower.replication.throttled.replicas": "0:3"}
THROTTLED_RATES = {"leader.replication.throttled.rate": "5000", "follower.replication.throttled.rate": "5000"}


class TakeoverSuite:
    """A stock controller and ours take over the values that Kafka 3.9 has stored."""

    NAME = "takeover"
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False
    RUNS_BY_DEFAULT = False

    def __init__(self, context):
        self.context = context
        self.token = None
        self.controllers = []
        self.pair = None

    def stop(self):
        """The context stops all processes."""

    @step("Kafka 3.9 stores every value", setup=True)
    def store(self):
        check(self.context.kafka.release >= NEWEST, "an older release: run `checks/interop/run 4.4.0 --only takeover`")
        controller = ScramController(self.context, "jvm", Kafka("3.9.1").fetch())
        controller.format()
        controller.start().register_brokers(controller.supported_features())

        writes = [requests.create_topic(name, {}) for name in values.TOPICS]
        writes += [requests.alter_configs(resource, SET, configs) for resource, configs in values.CONFIGS.items()]
        writes += [requests.create_acl(*acl) for acl in values.ACLS]
        writes += [requests.alter_quota(*quota) for quota in values.QUOTAS]
        writes += [requests.set_credential(*credential) for credential in values.CREDENTIALS]
        controller.log.read()
        for request in writes:
            response = controller.call(*request)
            check(controller.log.read(), f"no record for {request}: {response}")

        wait_until(lambda: controller.accepts_login(*ALICE, PASSWORD), 30, "login")
        renewers = [{"principalType": "User", "principalName": "bob"}]
        self.token = controller.call_as(*ALICE, ("CreateDelegationToken", 2, {"renewers": renewers}))
        check(not self.token["errorCode"], self.token)
        controller.stop()
        return f"{len(writes)} writes and a delegation token"

    @step("Kafka 4.2 takes over and writes a snapshot", needs=["store"], setup=True)
    def upgrade(self):
        entries = {"metadata.log.max.record.bytes.between.snapshots": 1}
        controller = ScramController(self.context, "jvm", Kafka("4.2.0").fetch(), entries)
        controller.start().register_brokers(controller.supported_features())
        snapshots = wait_until(lambda: list(controller.node.metadata_dir.glob("*.checkpoint")), 30, "snapshot")
        controller.stop()
        return max(snapshots).name

    @step("a stock controller and ours start from copies of the directory", needs=["upgrade"], setup=True)
    def start(self):
        kafka = self.context.kafka
        self.controllers = [ScramController(self.context, kind, kafka) for kind in ("jvm", "quorate")]
        stock, ours = self.controllers
        shutil.copytree(stock.node.log_dir, ours.node.log_dir)
        for controller in self.controllers:
            controller.start().register_brokers(stock.supported_features())
        self.wait_for_login(True, *ALICE, PASSWORD)
        self.pair = Pair(stock, ours, error_names(kafka), kafka)

        # The first outcome contains the whole log, from which the pair learns the ids of topics and ACLs.
        self.pair.run(Case([requests.describe_acl(*values.ACLS[0])]))
        return f"features {self.wait_for_equal_features()}"

    @step("both describe the same configurations, and ours also the invalid values", needs=["start"])
    def describe_configs(self):
        # Kafka fails with UNKNOWN_SERVER_ERROR on an invalid value. We show the value, so that it can be corrected.
        for resource, key in values.INVALID_KEYS.items():
            [result] = self.pair.ours.call(*requests.describe_configs(resource, [key]))["results"]
            check([config["value"] for config in result["configs"]] == [values.CONFIGS[resource][key]], result)

        valid = [resource for resource in values.CONFIGS if resource not in values.INVALID_KEYS]
        return self.compare(requests.describe_configs(resource, values.CONFIGS[resource]) for resource in valid)

    @step("the same stored values allow a change of another key", needs=["start"])
    def set_other_keys(self):
        return self.compare(
            requests.alter_configs((kind, name), SET, OTHER_CONFIGS[kind]) for kind, name in values.CONFIGS
        )

    @step("both write back and extend the same stored values", needs=["start"])
    def alter_configs(self):
        return self.compare(
            requests.alter_configs(resource, operation, {key: value}, validate_only=operation != SET)
            for resource, configs in values.CONFIGS.items()
            for key, value in configs.items()
            for operation in (SET, APPEND, SUBTRACT)
        )

    @step("both accept the same stored values in the legacy AlterConfigs", needs=["start"])
    def replace_configs(self):
        return self.compare(
            requests.replace_configs(resource, configs, validate_only=True)
            for resource, configs in values.CONFIGS.items()
        )

    @step("both throttle and start the same reassignments", needs=["start"])
    def reassign(self):
        changes = [requests.alter_configs((BROKER, broker), SET, THROTTLED_RATES) for broker in ("1", "2", "3")]
        changes += [requests.alter_configs((TOPIC, topic), SET, THROTTLED_REPLICAS) for topic in values.TOPICS]
        changes += [requests.reassign(topic, [1, 3]) for topic in values.TOPICS]
        return self.compare(changes)

    @step("the ACLs deny the same topics to each client address", needs=["start"])
    def enforce_acls(self):
        # The topics do not exist, so the error code only shows whether the request is authorized.
        topics = sorted({topic for topic, *_ in values.ACLS})
        request = "DeleteTopics", 5, {"topicNames": topics, "timeoutMs": 30_000}

        def denied_topics(controller, address):
            results = controller.call_as(*ALICE, request, address)["responses"]
            return {result["name"] for result in results if result["errorCode"] == TOPIC_AUTHORIZATION_FAILED}

        for address in values.CLIENT_ADDRESSES:
            stock, ours = (denied_topics(controller, address) for controller in self.controllers)
            if address == "127.0.5.1":
                check({topic for topic in values.RESPELLED_TOPICS if topic.startswith("denied")} <= ours, ours)
                stock, ours = stock - values.RESPELLED_TOPICS, ours - values.RESPELLED_TOPICS
            check(stock == ours, f"for {address}, only Kafka denies {stock - ours}, and only we deny {ours - stock}")
            check(0 < len(ours) < len(topics), f"{len(ours)} topics are denied for {address}")
        return f"{len(topics) * len(values.CLIENT_ADDRESSES)} equal decisions"

    @step("both describe, recreate and delete the same ACLs", needs=["start"])
    def alter_acls(self):
        operations = requests.describe_acl, requests.create_acl, requests.delete_acl
        return self.compare(operation(*acl) for operation in operations for acl in values.ACLS)

    @step("both upgrade every feature to its highest level, but ours lowers no minimum ISR", needs=["start"])
    def upgrade_features(self):
        levels = {feature["name"]: feature["maxSupportedVersion"] for feature in self.pair.stock.supported_features()}
        # Other features depend on the metadata.version.
        self.compare([requests.upgrade_feature("metadata.version", levels["metadata.version"])])

        # Kafka would enable ELR now, and replace the 2 of a broker with the controller's 1.
        ours = self.pair.ours
        refusal = ours.call(*requests.upgrade_feature(ELR_FEATURE, levels[ELR_FEATURE]))
        check("min.insync.replicas" in (refusal["errorMessage"] or "") and not ours.log.read(), refusal)
        self.compare([requests.alter_configs((BROKER, ""), SET, {"min.insync.replicas": "2"})])

        self.compare(requests.upgrade_feature(name, levels[name]) for name in levels if name != "metadata.version")
        for controller in self.controllers:
            wait_for_value(controller.feature_levels, lambda actual: actual == levels, 10, f"features {levels}")
        return f"features {levels}"

    @step("both delete and replace the same configurations", needs=["start"])
    def delete_configs(self):
        changes = []
        for resource, configs in values.CONFIGS.items():
            changes += [requests.alter_configs(resource, DELETE, {key: None}) for key in configs]
            changes.append(requests.replace_configs(resource, OTHER_CONFIGS[resource[0]]))
        return self.compare(changes)

    # A stock broker exits at startup while any topic has an invalid value, whichever controller it uses.
    @step("a stock broker describes the same token and quotas with either controller", needs=["delete_configs"])
    def describe_on_broker(self):
        stock, ours = (self.described_by_broker(controller) for controller in self.controllers)
        check(stock == ours, f"Kafka: {stock}; ours: {ours}")
        tokens, quotas = ours
        check([token["hmac"] for token in tokens] == [self.token["hmac"]], tokens)
        check(len(quotas) == len(values.QUOTAS), quotas)
        return f"the token and {len(quotas)} quotas"

    @step("both write back, change and remove the same quotas", needs=["start"])
    def alter_quotas(self):
        return self.compare(
            requests.alter_quota(entity, key, value)
            for entity, key, stored in values.QUOTAS
            for value in (stored, 5000.0, None)
        )

    @step("on both, the token logs in, its renewer renews it, and its owner expires it", needs=["start"])
    def delegation_token(self):
        hmac = self.token["hmac"]
        login = self.token["tokenId"], "SCRAM-SHA-256", base64.b64encode(hmac).decode(), True
        self.wait_for_login(True, *login)

        renew = "RenewDelegationToken", 2, {"hmac": hmac, "renewPeriodMs": WEEK_MS}
        expire = "ExpireDelegationToken", 2, {"hmac": hmac, "expiryTimePeriodMs": -1}
        expiries = []
        for controller in self.controllers:
            calls = (STRANGER, renew), (BOB, renew), (ALICE, expire)
            responses = [controller.call_as(*user, request) for user, request in calls]
            codes = [response["errorCode"] for response in responses]
            check(codes == [DELEGATION_TOKEN_OWNER_MISMATCH, 0, 0], f"{controller.kind}: {responses}")
            expiries.append(responses[1]["expiryTimestampMs"])
        check(max(expiries) - min(expiries) < 60_000, f"renewed until {expiries}")
        self.wait_for_login(False, *login)

    @step("on both, each SCRAM credential logs in until it is deleted", needs=["start"])
    def scram_credentials(self):
        for user, mechanism, iterations, _ in values.CREDENTIALS:
            self.wait_for_login(True, user, mechanism, PASSWORD)
            self.wait_for_login(False, user, mechanism, "guess")
            change = requests.set_credential(user, mechanism, iterations, b"new salt")
            self.compare([change, requests.delete_credential(user, mechanism)])
            self.wait_for_login(False, user, mechanism, PASSWORD)

    def compare(self, operations):
        """Sends each request to both controllers, and fails if their responses or records differ."""
        for controller in self.controllers:
            controller.log.read()

        operations = list(operations)
        count = writes = 0
        for request in operations:
            [(stock, ours)] = self.pair.run(Case([request]))
            ours["records"] = [record for record in ours["records"] if not _deletes_removed_key(record)]
            writes += bool(ours["records"])
            for place, stock_value, our_value, _ in differences(stock, ours):
                count += 1
                print(f"     difference: {request} | {place} | stock: {stock_value} | ours: {our_value}", flush=True)
        check(not count, f"{count} differences in {len(operations)} requests")
        return f"equal outcomes of {len(operations)} requests, of which {writes} wrote records"

    def described_by_broker(self, controller):
        """The tokens and quotas, which only a broker can describe."""
        broker = StockBroker(self.context, controller, 9, sasl=True, entries=SASL_ENTRIES)
        broker.format()
        broker.start()
        with ScramClient(broker.sasl_address, controller.schemas) as client:
            check(client.log_in(*ALICE, PASSWORD), "the broker refuses the login")
            tokens = client.call("DescribeDelegationToken", 3, {"owners": None})["tokens"]
            quotas = client.call("DescribeClientQuotas", 1, {})["entries"]
        broker.server.kill()
        shutil.rmtree(broker.log_dirs[0])
        return tokens, sorted(map(str, quotas))

    def wait_for_login(self, is_accepted, *login):
        for controller in self.controllers:
            what = f"{'accepted' if is_accepted else 'refused'} login of {login[0]} at {controller.kind}"
            wait_until(lambda: controller.accepts_login(*login) == is_accepted, 10, what)

    def wait_for_equal_features(self):
        def read():
            return [controller.feature_levels() for controller in self.controllers]

        return wait_for_value(read, lambda both: both[0] == both[1], 30, "equal feature levels")[0]


def _deletes_removed_key(record):
    """Kafka drops a removed key when it loads the metadata. We keep the key, so only we need a record to delete it."""
    return record["record"] == "ConfigRecord" and record["name"] in values.REMOVED_KEYS and record["value"] is None
