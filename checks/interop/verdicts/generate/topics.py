"""Topics: create, grow, reassign, elect leaders, delete."""

from ..pair import KEPT, Case
from .keys import TOPIC, config_keys
from .values import Values

ODD_NAMES = [
    "",
    ".",
    "..",
    "...§",
    "a b§",
    "é§",
    "a/§",
    "__cluster_metadata",
    "__consumer_offsets§",
    "a\0§",
    "§" + "n" * 241,
    "§" + "n" * 242,
    "-§",
    "_§",
    "a.§",
    "\xa0§",
]
BROKER_LISTS = [[1], [2], [3], [1, 2], [2, 1], [3, 1, 2], [1, 2, 3], [4, 1], [1, 4], [4, 1, 2], [1, 2, 3, 4], [2, 3]]
ODD_BROKER_LISTS = [[4], [], [1, 1], [77], [1, 77], [-1], [1, 2, 1], [5], [1, 5], [5, 2, 3]]
TIMEOUT_MS = 60_000  # with 0, the default of some requests, they time out at once
ZERO_ID = "00000000-0000-0000-0000-000000000000"


class Topics:
    """Cases about topics and their partitions."""

    def __init__(self, kafka, _):
        self.keys = config_keys(kafka)[TOPIC]

    def case(self, rng):
        names = [f"{'placed' if n % 2 else 'given'}{n}-§" for n in range(8)]
        case = [("CreateTopics", rng.choice([2, 3, 4, 4, 4, 4, 5, 6, 7]), self._create(rng, names))]
        more = [self._grow, self._grow, self._reassign, self._elect, self._list, self._delete]
        case += [rng.choice(more)(rng, names) for _ in range(4)]
        return Case(case, deleted(rng, [topic["name"] for topic in case[0][2]["topics"]]))

    # -- creating -----------------------------------------------------------------------------
    def _create(self, rng, names):
        topics = [self._topic(rng, name) for name in names]
        if rng.random() < 0.1:
            topics.append(
                {"name": names[0].replace("-", rng.choice("-._")), "numPartitions": 1, "replicationFactor": 1}
            )
        return {"topics": topics, "timeoutMs": TIMEOUT_MS, "validateOnly": rng.random() < 0.1}

    def _topic(self, rng, name):
        topic = {"name": name if rng.random() < 0.94 else rng.choice(ODD_NAMES)}
        if name.startswith("placed"):
            topic["numPartitions"] = _odd(rng, [1, 1, 2, 3, -1], [0, -2, -2147483648])
            topic["replicationFactor"] = _odd(rng, [1, 2, 3, -1], [0, -2, 4, 5, 32767, -32768])
        else:
            topic["numPartitions"] = _odd(rng, [-1], [1, 0])
            topic["replicationFactor"] = _odd(rng, [-1], [1, 0])
            topic["assignments"] = self._assignments(rng, rng.choice([1, 1, 2, 3]))
        if rng.random() < 0.3:
            values = Values(rng)
            keys = rng.sample(self.keys, rng.choice([1, 1, 2]))
            topic["configs"] = [{"name": key.name, "value": values.for_key(key)} for key in keys]
            if rng.random() < 0.05:
                topic["configs"][0]["value"] = None
            if rng.random() < 0.05:
                topic["configs"].append(topic["configs"][0])
        return topic

    def _assignments(self, rng, count):
        size = rng.choice([1, 2, 3])
        assignments = []
        for index in range(count):
            brokers = _brokers(rng, size)
            assignments.append({"partitionIndex": _odd(rng, [index], [index + 1, -1, 0]), "brokerIds": brokers})
        rng.shuffle(assignments)
        return assignments

    # -- changing -----------------------------------------------------------------------------
    def _grow(self, rng, names):
        topics = []
        for name in rng.sample(names, 4):
            count = _odd(rng, [2, 3, 4, 5], [0, 1, -1, -2147483648])
            topic = {"name": self._name(rng, name), "count": count, "assignments": None}
            if name.startswith("given"):
                size = rng.choice([1, 2, 3])
                lists = [{"brokerIds": _brokers(rng, size)} for _ in range(rng.choice([1, 1, 2, 3]))]
                topic["assignments"] = lists if rng.random() < 0.95 else []
            topics.append(topic)
        if rng.random() < 0.05:
            topics.append(topics[0])
        return "CreatePartitions", rng.choice([1, 2, 3, 3]), {"topics": topics, "validateOnly": rng.random() < 0.1}

    def _reassign(self, rng, names):
        topics = []
        for name in _given(names):
            indexes = rng.sample([0, 1, 2], rng.choice([1, 2]))
            partitions = [
                {
                    "partitionIndex": _odd(rng, [index], [-1, 99]),
                    "replicas": None if rng.random() < 0.25 else _brokers(rng, rng.choice([1, 2, 3])),
                }
                for index in indexes
            ]
            topics.append({"name": self._name(rng, name), "partitions": partitions})
        version = rng.choice([0, 1, 1])
        body = {"topics": topics, "timeoutMs": TIMEOUT_MS}
        if version:
            body["allowReplicationFactorChange"] = rng.random() < 0.8
        return "AlterPartitionReassignments", version, body

    def _elect(self, rng, names):
        entries = [
            {
                "topic": self._name(rng, name),
                "partitions": rng.sample([0, 1, 2, _odd(rng, [0], [-1, 99])], rng.choice([1, 2])),
            }
            for name in _given(names)
        ]
        return (
            "ElectLeaders",
            2,
            {"electionType": _odd(rng, [0, 0, 1], [2, -1]), "topicPartitions": entries, "timeoutMs": TIMEOUT_MS},
        )

    def _list(self, rng, names):
        entries = [
            {"name": self._name(rng, name), "partitionIndexes": rng.choice([[0], [0, 1], [99], []])}
            for name in rng.sample(names, 4)
        ]
        return "ListPartitionReassignments", 0, {"topics": entries, "timeoutMs": TIMEOUT_MS}

    def _delete(self, rng, names):
        if rng.random() < 0.3:
            named = [self._name(rng, name) for name in rng.sample(names, 3)]
            return "DeleteTopics", rng.choice([1, 4, 5]), {"topicNames": named, "timeoutMs": TIMEOUT_MS}
        topics = []
        for name in rng.sample(names, 3):
            by_name, by_id = {"name": self._name(rng, name)}, {"name": None, "topicId": f"id:{name}"}
            topics.append(
                _odd(rng, [by_name, by_id], [{**by_name, "topicId": f"id:{name}"}, {"name": None, "topicId": ZERO_ID}])
            )
        if rng.random() < 0.1:
            topics.append(topics[0])
        return "DeleteTopics", 6, {"topics": topics, "timeoutMs": TIMEOUT_MS}

    def _name(self, rng, name):
        return name if rng.random() < 0.96 else rng.choice([*ODD_NAMES, "none-§"])


def deleted(rng, names):
    """The last requests of a case that created these topics. Most cases delete them."""
    return [] if rng.random() < KEPT else [("DeleteTopics", 5, {"topicNames": names, "timeoutMs": TIMEOUT_MS})]


def _given(names):
    """The topics with replicas that the request named. The replicas of others are random."""
    return [name for name in names if name.startswith("given")]


def _odd(rng, good, bad):
    return rng.choice(bad) if rng.random() < 0.05 else rng.choice(good)


def _brokers(rng, size):
    """A list of brokers, mostly of this size."""
    if rng.random() < 0.06:
        return rng.choice(ODD_BROKER_LISTS)
    fitting = [brokers for brokers in BROKER_LISTS if len(brokers) == size]
    return rng.choice(fitting if rng.random() < 0.95 else BROKER_LISTS)
