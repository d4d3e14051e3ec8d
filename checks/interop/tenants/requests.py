"""A valid request of each API that a user or an administrator may send, and the ways to scale it.

Each request is a function of a `Store`. With the defaults of its arguments it must succeed. `scaled` lists larger
values for the arguments, and the suite tries each of them alone and in each pair. The names of counts end in `_count`;
a count is lowered until the request fits into the limits of a server.
"""

import itertools
import pathlib
import uuid

from verdicts.controller import SOFTWARE

from .client import Many, extension, field

KEYS = pathlib.Path(__file__).resolve().parents[3] / "crates" / "quorate-config" / "src" / "keys.txt"
LONGEST = 32_000
MOST = 99_000
TOPIC, GROUP = 2, 32
SET, APPEND, SUBTRACT = 0, 2, 3
THROTTLES = ["follower.replication.throttled.replicas", "leader.replication.throttled.replicas"]
OPENED, CLOSED, FAILED = 0, 1, 3

REQUESTS = []


def scaled(api, at=("controller",), max_bytes=2 << 20, more_cases=(), user=None, **scales):
    """Registers a request for the servers in `at`. `more_cases` scale more than two arguments.
    `user` sends it, if it needs rights on the cluster."""

    def register(build):
        build.api, build.at, build.max_bytes, build.scales = api, at, max_bytes, scales
        build.more_cases, build.user = list(more_cases), user
        REQUESTS.append(build)
        return build

    return register


def scalings(build):
    """The arguments of a request, with one or two of them scaled."""
    singles = [{name: value} for name, values in build.scales.items() for value in values]
    pairs = [first | second for first, second in itertools.combinations(singles, 2) if first.keys() != second.keys()]
    return singles + pairs + build.more_cases


def padded_configs(scope, size):
    """Each key of a scope with its default, lengthened to `size` by zeros or blanks."""
    lines = KEYS.read_text().partition(f"[{scope}]\n")[2].partition("\n\n")[0].splitlines()
    configs = {}
    for name, kind, _, default, *_ in (line.split("\t") for line in lines):
        if default not in ("-", '""'):
            configs[name] = default.zfill(size) if kind in ("int", "long", "double") else default.ljust(size)
    return configs


def members(size, first=0):
    """A list of throttled replicas with many short members."""
    return ",".join(f"{first + index // 10}:{index % 10}" for index in range(size // 3))[:size].rpartition(",")[0]


def rules(size):
    """Placement rules that every node meets, with as many alternatives and levels as fit."""
    if not size:
        return {}
    selector = "rack!=" + "|".join("z" * ((size - 5) // 2))
    spread = ",".join(["rack:999"] * 16)
    return {
        "quorate.placement.pool": selector,
        "quorate.placement.leaders": selector,
        "quorate.placement.spread": spread,
    }


def entries(configs, **more):
    return [{"name": name, "value": value, **more} for name, value in configs.items()]


def new_topic(name, partitions=1, factor=1, configs=None, brokers=None):
    topic = {"name": name, "configs": entries(configs or {})}
    if brokers is None:
        return topic | {"numPartitions": partitions, "replicationFactor": factor}
    listed = Many(partitions, lambda index: {"partitionIndex": index, "brokerIds": brokers})
    return topic | {"numPartitions": -1, "replicationFactor": -1, "assignments": listed}


@scaled(
    "CreateTopics", max_bytes=10 << 20,
    topic_count=[600, 4900, MOST], partition_count=[9990], factor=[100], name=[LONGEST], value=[256, LONGEST],
    rule=[512, LONGEST], unknown_key_count=[MOST], kind=["listed", "shards", "no pool", "shards without a pool"],
    is_dry_run=[False],
    more_cases=[
        {"kind": kind, "rule": 512, "partition_count": partitions, "factor": factor}
        for kind in ("", "listed", "shards")
        for partitions, factor in ((9990, 3), (1000, 3), (30, 100), (999, 100), (9990, 100))
    ],
)  # fmt: skip
def create_topics(
    store, topic_count=1, partition_count=1, factor=3, name=0, value=0, rule=0, unknown_key_count=0, kind="",
    is_dry_run=True,
):  # fmt: skip
    configs = rules(rule) | (padded_configs("topic", value) if value else {})
    configs |= {f"{index:x}": "" for index in range(unknown_key_count)}
    if "shards" in kind:
        # Each of these topics takes a step of its own, so more would only prolong the suite.
        topic_count, factor = min(topic_count, 10), 1
        configs["quorate.single.owner"] = "true"
    if "pool" in kind:
        configs["quorate.placement.pool"] = "missing=label"

    prefix = store.unused_prefix()
    brokers = store.brokers[:factor] if kind == "listed" else None
    topics = Many(
        topic_count, lambda at: new_topic(f"{prefix}{at}".ljust(name, "x"), partition_count, factor, configs, brokers)
    )
    return {"topics": topics, "timeoutMs": 120_000, "validateOnly": is_dry_run}


@scaled(
    "CreatePartitions", topic_count=[1000, MOST], added_count=[9990], topics=["padded", "rules", "shards", "large"],
    is_listed=[True],
)  # fmt: skip
def create_partitions(store, topic_count=1, added_count=1, topics="plain", is_listed=False):
    listed = Many(added_count, lambda _: {"brokerIds": store.brokers[:3]}) if is_listed else None

    def topic(at):
        name = f"t-{topics}-{at}"
        return {"name": name, "count": store.partition_counts.get(name, 1) + added_count, "assignments": listed}

    return {"topics": Many(topic_count, topic), "timeoutMs": 120_000, "validateOnly": True}


def resource(store, kind, at, name):
    """The type and the name of one of the stored topics or groups, or of a new one with a longer name."""
    if kind == "group":
        return {"resourceType": GROUP, "resourceName": store.group_name(at).ljust(name, "x")}
    return {"resourceType": TOPIC, "resourceName": f"t-{kind}-{at}".ljust(name, "x")}


def changed_configs(kind, change):
    if change == "members":
        return dict.fromkeys([*THROTTLES, "cleanup.policy"], members(LONGEST // 2, first=5000))
    if change == "minimum ISR":
        return {"min.insync.replicas": "2"}
    if change == "one":
        return {"share.isolation.level": "read_committed"} if kind == "group" else {"retention.ms": "7"}
    return padded_configs("group" if kind == "group" else "topic", change)


ALTER_SCALES = {
    "resource_count": [300, 4900, MOST], "kind": ["padded", "large", "group"], "name": [1024, LONGEST],
    "change": [255, LONGEST, "members", "minimum ISR"], "unknown_key_count": [MOST],
}  # fmt: skip


def altered_resources(store, operation, resource_count=1, kind="plain", name=0, change="one", unknown_key_count=0):
    configs = changed_configs(kind, change) | {f"{index:x}": "" for index in range(unknown_key_count)}
    configs = entries(configs, **operation)
    return Many(resource_count, lambda at: resource(store, kind, at, name) | {"configs": configs})


@scaled("IncrementalAlterConfigs", max_bytes=10 << 20, is_dry_run=[False], **ALTER_SCALES)
def incremental_alter_configs(store, is_dry_run=True, **scales):
    operation = APPEND if scales.get("change") == "members" else SET
    return {"resources": altered_resources(store, {"configOperation": operation}, **scales), "validateOnly": is_dry_run}


@scaled(
    "IncrementalAlterConfigs", max_bytes=10 << 20,
    resource_count=[300, MOST], size=[LONGEST], operation=[SUBTRACT], key=["cleanup.policy"],
)  # fmt: skip
def change_lists(store, resource_count=1, size=8, operation=APPEND, key=THROTTLES[0]):
    backwards = ",".join(reversed(members(size).split(",")))
    configs = entries({key: backwards}, configOperation=operation)
    resources = Many(resource_count, lambda at: resource(store, "padded", at, 0) | {"configs": configs})
    return {"resources": resources, "validateOnly": True}


@scaled("AlterConfigs", max_bytes=10 << 20, **ALTER_SCALES)
def alter_configs(store, **scales):
    return {"resources": altered_resources(store, {}, **scales), "validateOnly": True}


@scaled(
    "DescribeConfigs", at=("controller", "broker"),
    resource_count=[2700, MOST], kind=["padded", "group"], key_count=[1, MOST], name=[LONGEST], has_details=[True],
)  # fmt: skip
def describe_configs(store, resource_count=1, kind="plain", key_count=0, name=0, has_details=False):
    keys = Many(key_count, "{:x}".format) if key_count else None
    resources = Many(resource_count, lambda at: resource(store, kind, at % 1000, name) | {"configurationKeys": keys})
    return {"resources": resources, "includeSynonyms": has_details, "includeDocumentation": has_details}


def principals(count, size):
    return Many(count, lambda at: {"principalType": "User", "principalName": f"u{at}".ljust(size, "x")})


@scaled("CreateDelegationToken", renewer_count=[2000, MOST], name=[16_000, LONGEST])
def create_token(store, renewer_count=1, name=0):
    return {"renewers": principals(renewer_count, name), "maxLifetimeMs": -1}


@scaled("RenewDelegationToken", token=["large"], padding=[1 << 20])
def renew_token(store, token="small", padding=0):
    return {"hmac": store.token_secrets[token] + bytes(padding), "renewPeriodMs": -1}


@scaled("ExpireDelegationToken", token=["large"], padding=[1 << 20])
def expire_token(store, token="small", padding=0):
    return {"hmac": store.token_secrets[token] + bytes(padding), "expiryTimePeriodMs": 3_600_000}


@scaled("DescribeDelegationToken", at=("broker",), owner_count=[0, MOST], name=[8, LONGEST])
def describe_tokens(store, owner_count=1, name=0):
    return {"owners": principals(owner_count, name) if owner_count else None}


@scaled("ApiVersions", at=("controller", "broker"), name=[LONGEST])
def api_versions(store, name=1):
    return SOFTWARE | {"clientSoftwareName": "x" * name}


@scaled("DescribeCluster", at=("broker",), has_details=[True])
def describe_cluster(store, has_details=False):
    return {"includeClusterAuthorizedOperations": has_details, "includeFencedBrokers": has_details}


@scaled("Metadata", at=("broker",), topic_count=[0, MOST], topics=["large", "no"], name=[LONGEST], has_details=[True])
def metadata(store, topic_count=1, topics="plain", name=0, has_details=False):
    named = Many(topic_count, lambda at: {"name": f"t-{topics}-{at}".ljust(name, "x")}) if topic_count else None
    return {"topics": named, "allowAutoTopicCreation": False, "includeTopicAuthorizedOperations": has_details}


@scaled("DescribeTopicPartitions", at=("broker",), topic_count=[0, MOST], topics=["large", "no"], name=[LONGEST])
def describe_partitions(store, topic_count=1, topics="plain", name=0):
    named = Many(topic_count, lambda at: {"name": f"t-{topics}-{at}".ljust(name, "x")})
    return {"topics": named, "responsePartitionLimit": (1 << 31) - 1}


@scaled("FindCoordinator", at=("broker",), max_bytes=1 << 20, key_count=[MOST], name=[LONGEST])
def find_coordinator(store, key_count=0, name=0):
    return {"coordinatorKeys": Many(key_count, lambda at: f"{at:x}".ljust(name, "x"))}


WORKER = [
    field("SessionTimeoutMs", "int64"), field("HasLease", "bool"), field("IsEphemeral", "bool"),
    field("Address", "string"), field("Labels", "[]Label", fields=[field("Name", "string"), field("Value", "string")]),
]  # fmt: skip
OWN_LABELS = [field("Labels", "string", nullableVersions="0+"), field("Weight", "int32")]
REPORT = [
    field("TopicId", "uuid"), field("Index", "int32"), field("Kind", "int8"), field("Epoch", "int32"),
    field("Reason", "string"),
]  # fmt: skip
REPORTS = [
    field("Reports", "[]Report", fields=REPORT), field("LacksLease", "bool"), field("SkipsTrials", "bool"),
    field("AwaitsTrial", "bool", tag=0, taggedVersions="0+"),
]  # fmt: skip
LOAD = [field("TopicId", "uuid"), field("Index", "int32"), field("Load", "int64"), field("Count", "int16")]
LOADS = [field("ShardCount", "int32"), field("Loads", "[]Load", fields=LOAD)]


@scaled(
    "BrokerRegistration", max_bytes=16 << 10,
    label_count=[64, 1500], value=[50, 15_000], address=[1024, 15_000], rack=[1024, 15_000], has_own_labels=[True],
    feature_count=[50, 1900],
)  # fmt: skip
def register_worker(
    store, worker=None, label_count=0, value=1, address=8, rack=1, has_own_labels=False, feature_count=0,
    is_ephemeral=False,
):  # fmt: skip
    """All workers have the same address, and values that differ only at their end."""
    worker = worker or store.unused_number()
    labels = {f"{index:x}": f"{worker % 10}".rjust(value, "x") for index in range(label_count)}
    own = ",".join(f"{name}={text}" for name, text in labels.items()) if has_own_labels else None
    registered = {"address": "w:1".rjust(address, "w"), "labels": [] if has_own_labels else entries(labels)}
    registered["isEphemeral"] = is_ephemeral
    unknown = [{"name": f"{index:x}"} for index in range(feature_count)]
    return {
        "brokerId": worker, "clusterId": store.cluster_id, "incarnationId": str(uuid.UUID(int=worker)),
        "features": store.features + unknown, "rack": f"{worker % 10}".rjust(rack, "r"),
        "tags": {10_008: extension(WORKER, registered), 10_012: extension(OWN_LABELS, {"labels": own, "weight": worker})},
    }  # fmt: skip


@scaled(
    "BrokerHeartbeat", report_count=[256], kind=[CLOSED, FAILED], topic=["shards", "shard-rules"],
    flag=["awaitsTrial", "lacksLease"], load_count=[1024],
)  # fmt: skip
def heartbeat(store, worker=None, report_count=0, kind=OPENED, topic="shards", flag="", number=0, load_count=0):
    """By default it is from the owner of the stored shards, about shards that it has not reported yet."""
    worker = worker or store.owner
    topic_id = store.topic_ids.get(f"t-{topic}-{number}")
    indexes = store.unreported_shards(topic_id, report_count or ("shard-rules" in topic or kind != OPENED))
    reports = {
        "reports": [{"topicId": topic_id, "index": index, "kind": kind, "reason": "x" * 190} for index in indexes]
    }

    body = {"brokerId": worker, "brokerEpoch": store.epochs[worker], "currentMetadataOffset": 1 << 40}
    if flag:
        (body if flag.startswith("want") else reports)[flag] = True
    tags = {10_010: extension(REPORTS, reports)}
    if load_count:
        loads = [{"topicId": topic_id, "index": index, "load": index, "count": 1} for index in range(load_count)]
        tags[10_011] = extension(LOADS, {"shardCount": load_count, "loads": loads})
    return body | {"tags": tags}


def of_node(store, is_data_node):
    node = store.brokers[0] if is_data_node else store.owner
    return {"brokerId": node, "brokerEpoch": store.epochs[node]}


@scaled("BrokerHeartbeat", label_count=[64, 700], value=[50])
def data_node_heartbeat(store, label_count=1, value=1):
    """Each of these changes the weight and the labels, which all other nodes then apply."""
    number = store.unused_number()
    labels = ",".join(f"{index:x}={str(number % 10).rjust(value, 'x')}" for index in range(label_count))
    own = extension(OWN_LABELS, {"labels": labels, "weight": number})
    return of_node(store, True) | {"currentMetadataOffset": 1 << 40, "tags": {10_012: own}}


def partitions_of_large_topics(store, topic_count, partition_count, partition):
    partitions = Many(partition_count, lambda index: {"partitionIndex": index, **partition})
    return Many(topic_count, lambda at: {"topicId": store.topic_ids[f"t-large-{at % 10}"], "partitions": partitions})


@scaled("AlterPartition", topic_count=[MOST], partition_count=[MOST], isr_count=[MOST], is_data_node=[True])
def alter_partition(store, topic_count=1, partition_count=0, isr_count=1, is_data_node=False):
    isr = {"newIsrWithEpochs": Many(isr_count, lambda at: {"brokerId": at})}
    topics = partitions_of_large_topics(store, topic_count, partition_count or int(isr_count > 1), isr)
    return of_node(store, is_data_node) | {"topics": topics}


@scaled("AssignReplicasToDirs", directory_count=[MOST], topic_count=[MOST], partition_count=[MOST], is_data_node=[True])
def assign_replicas(store, directory_count=1, topic_count=1, partition_count=0, is_data_node=False):
    topics = partitions_of_large_topics(store, topic_count, partition_count, {})
    directories = Many(directory_count, lambda at: {"id": str(uuid.UUID(int=1000 + at)), "topics": topics})
    return of_node(store, is_data_node) | {"directories": directories}


@scaled("AllocateProducerIds")
def allocate_producer_ids(store):
    return {"brokerId": store.owner, "brokerEpoch": store.epochs[store.owner]}


@scaled("Fetch", max_bytes=16 << 10, partition_count=[500], size=[(1 << 31) - 1])
def fetch(store, partition_count=1, size=1024):
    partition = {"currentLeaderEpoch": store.leader_epoch, "lastFetchedEpoch": 0, "partitionMaxBytes": size}
    topic = {"topicId": str(uuid.UUID(int=1)), "partitions": Many(partition_count, lambda _: partition)}
    return {"maxBytes": size, "topics": [topic]}


@scaled("FetchSnapshot", max_bytes=16 << 10, partition_count=[400], size=[(1 << 31) - 1])
def fetch_snapshot(store, partition_count=1, size=1024):
    partition = {"currentLeaderEpoch": store.leader_epoch, "snapshotId": store.latest_snapshot()}
    topic = {"name": "__cluster_metadata", "partitions": Many(partition_count, lambda _: partition)}
    return {"maxBytes": size, "topics": [topic]}


def named_partitions(topic_count, partition_count, name, key, partition):
    partitions = Many(partition_count, partition)
    return Many(topic_count, lambda at: {key: f"t-large-{at}".ljust(name, "x"), "partitions": partitions})


PARTITION_SCALES = {"topic_count": [MOST], "partition_count": [30_000, MOST], "name": [LONGEST]}


@scaled("ElectLeaders", user="admin", kind=[1], **PARTITION_SCALES)
def elect_leaders(store, topic_count=1, partition_count=0, name=0, kind=0):
    topics = named_partitions(topic_count, partition_count, name, "topic", int)
    return {"electionType": kind, "topicPartitions": topics, "timeoutMs": 120_000}


@scaled("AlterPartitionReassignments", max_bytes=10 << 20, user="admin", replica_count=[MOST], **PARTITION_SCALES)
def reassign(store, topic_count=1, partition_count=0, name=0, replica_count=1):
    """The replicas are on no registered broker, so nothing moves."""
    replicas = Many(replica_count, lambda at: 1_000_000 + at)
    topics = named_partitions(
        topic_count, partition_count, name, "name", lambda index: {"partitionIndex": index, "replicas": replicas}
    )
    return {"topics": topics, "timeoutMs": 120_000}


@scaled("ListPartitionReassignments", user="admin", **PARTITION_SCALES)
def list_reassignments(store, topic_count=1, partition_count=1, name=0):
    indexes = Many(partition_count, int)
    topics = Many(topic_count, lambda at: {"name": f"t-large-{at}".ljust(name, "x"), "partitionIndexes": indexes})
    return {"topics": topics, "timeoutMs": 120_000}


@scaled("AlterClientQuotas", user="admin", entry_count=[MOST], name=[LONGEST], key_count=[MOST], key=[LONGEST])
def alter_quotas(store, entry_count=1, name=0, key_count=1, key=0):
    changes = Many(key_count, lambda _: {"key": "producer_byte_rate".ljust(key, "x"), "value": 1024.0})

    def entry(at):
        return {"entity": [{"entityType": "user", "entityName": f"q{at}".ljust(name, "x")}], "ops": changes}

    return {"entries": Many(entry_count, entry), "validateOnly": True}


def acl_filter(name):
    any_acl = {"resourceTypeFilter": 1, "patternTypeFilter": 2, "operation": 1, "permissionType": 1, "hostFilter": None}
    return any_acl | {"resourceNameFilter": "x" * name, "principalFilter": "User:nobody"}


@scaled("DescribeAcls", user="admin", name=[LONGEST], is_for_all=[True])
def describe_acls(store, name=1, is_for_all=False):
    return acl_filter(name) | ({"resourceNameFilter": None, "principalFilter": None} if is_for_all else {})


@scaled("DeleteAcls", user="admin", filter_count=[1000, MOST], name=[LONGEST])
def delete_acls(store, filter_count=1, name=1):
    return {"filters": Many(filter_count, lambda _: acl_filter(name))}


@scaled("DeleteTopics", topic_count=[4900, MOST], topics=["padded", "shards", "missing"], name=[LONGEST], by_id=[True])
def delete_topics(store, topic_count=1, topics="plain", name=0, by_id=False):
    """This is the last request, because it removes what the others use."""

    def topic(at):
        text = f"t-{topics}-{at}".ljust(name, "x")
        return {"topicId": store.topic_ids.get(text, str(uuid.UUID(int=at + 9)))} if by_id else {"name": text}

    return {"topics": Many(topic_count, topic), "timeoutMs": 120_000}
