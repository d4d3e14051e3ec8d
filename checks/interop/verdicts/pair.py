"""Sends the same requests to a stock controller and to ours, and makes the outcomes comparable.

A case is a list of requests (API, version, body), and of requests that undo its changes to shared state. `§` in a
string is replaced by a text that is unique to each run of the case, so that it does not collide with earlier ones.
`id:NAME` is replaced by the id of that topic.
"""

import json
import time

from harness.schema import ZERO_UUID

from .controller import CONTROLLER_ID, Closed, is_not_controller
from .intended_differences import NEWEST
from .older_releases import without_newer_parts

UNIQUE = "§"
KEPT = 0.1  # of the cases keep their topics and ACLs, for a broker to load them
UNKNOWN_ID = "ffffffff-0000-4000-8000-000000000000"
IGNORED_FIELDS = {  # not relevant for clients, or parts of ApiVersions other than the features
    "throttleTimeMs", "errorMessage", "documentation", "apiKeys", "supportedFeatures", "finalizedFeaturesEpoch",
}  # fmt: skip
IDENTITY = {  # fields that identify the entries of a response or log, whose order may differ
    "record", "id", "name", "topicName", "resourceType", "resourceName", "patternType", "principal", "host",
    "operation", "permissionType", "topic", "topicId", "user", "entity", "entityType", "entityName", "mechanism", "key",
    "partitionIndex", "partitionId", "feature",
}  # fmt: skip
NAMES = "resourceName", "name", "topic", "user"  # fields that identify an item in requests, too
READS = "Describe", "ApiVersions"  # prefixes of the APIs that only read
READ_AGAIN_S = 0.02, 0.1, 0.5  # a stock controller may return the state before the last change for a moment
DYNAMIC_BROKER_SOURCE = 2
PLACED = ("replicas", "isr", "directories", "leader")  # random when the controller places the replicas
MOVED = (*PLACED, "addingReplicas", "removingReplicas")  # random when such replicas are reassigned


class Case(list):
    """The requests of a case, each (API, version, body). `undo` is sent after them and not compared."""

    def __init__(self, requests, undo=()):
        super().__init__(requests)
        self.undo = list(undo)

    def of(self, requests):
        """A case with other requests and the same `undo`."""
        return Case(requests, self.undo)


class Pair:
    """A stock controller and ours, which have the same metadata."""

    def __init__(self, stock, ours, errors, kafka):
        self.stock = stock
        self.ours = ours
        self.sides = [Side(controller, errors, kafka.release < NEWEST) for controller in (stock, ours)]
        self.runs = 0

    def run(self, case):
        """Sends the requests of the case one after the other; returns both outcomes of each."""
        self.runs += 1
        unique = f"x{self.runs:07x}"
        outcomes = []
        are_same = True
        for request in case:
            stock, ours = self._ask(request, unique)
            for wait_s in READ_AGAIN_S if are_same and request[0].startswith(READS) else ():
                if not any(differences(stock, ours)):
                    break
                time.sleep(wait_s)
                stock, ours = self._ask(request, unique)
            outcomes.append((stock, ours))
            are_same = are_same and not any(differences(stock, ours))
        for request in case.undo:
            self._ask(request, unique)
        return outcomes

    def _ask(self, request, unique):
        """The outcomes of one request on both sides."""
        for side in self.sides:
            side.send(*request, unique)
        stock, ours = (side.outcome(unique) for side in self.sides)
        if request[0] == "DescribeConfigs":
            _mark_unapplied_values(stock["response"], ours["response"])
        return stock, ours


class Side:
    """One of the two controllers, the ids of its topics, and the topics whose replicas it placed."""

    def __init__(self, controller, errors, is_older_release):
        self.controller = controller
        self.is_older_release = is_older_release
        self.errors = errors
        self.ids = {}  # id: name
        self.topics = {}  # name: id
        self.placed = set()

    def send(self, api, version, body, unique):
        body = self._substitute(body, unique)
        if api == "CreateTopics":
            self.placed.update(topic["name"] for topic in body["topics"] if not topic.get("assignments"))
        if api == "CreatePartitions":
            self.placed.update(topic["name"] for topic in body["topics"] if topic.get("assignments") is None)
        self.controller.send(api, version, body)

    def outcome(self, unique):
        """The response and the records, without values that may differ."""
        response = self.controller.receive()
        if is_not_controller(response):
            request = self.controller.pending
            self.controller.wait_until_active()
            self.controller.send(*request)
            response = self.controller.receive()
        records = [
            {"record": name, "version": version, **fields} for name, version, fields in self.controller.log.read()
        ]
        for record in records:
            if record["record"] == "TopicRecord":
                self.ids[record["topicId"]] = record["name"]
                self.topics[record["name"]] = record["topicId"]
            elif record["record"] == "AccessControlEntryRecord":
                self.ids[record["id"]] = json.dumps([value for name, value in record.items() if name != "id"])
        records = [record for record in records if record["record"] != "NoOpRecord"]
        if isinstance(response, Closed):
            return {"response": repr(response), "records": self._normalize(records, unique)}
        if self.is_older_release:
            response = without_newer_parts(self.controller.pending[0], response)
        return {"response": self._normalize(response, unique), "records": self._normalize(records, unique)}

    def _substitute(self, value, unique):
        """The value with its placeholders replaced."""
        if isinstance(value, dict):
            return {name: self._substitute(item, unique) for name, item in value.items()}
        if isinstance(value, list):
            return [self._substitute(item, unique) for item in value]
        if not isinstance(value, str):
            return value
        value = value.replace(UNIQUE, unique)
        if value.startswith("id:"):
            return self.topics.get(value[3:], UNKNOWN_ID)
        return value

    def _normalize(self, value, unique):
        """The value without times and messages, with names instead of ids, in a fixed order."""
        if isinstance(value, dict):
            topic = self.ids.get(value.get("topicId"))
            if topic is None and value.get("topicId") not in (None, ZERO_UUID, UNKNOWN_ID):
                value = {**value, "topicId": "of no topic"}  # a random id
            fields = {name: self._normalize(item, unique) for name, item in value.items() if name not in IGNORED_FIELDS}
            if topic in self.placed and value.get("record") == "PartitionChangeRecord":
                return {name: item for name, item in fields.items() if name not in MOVED}
            if topic in self.placed and "replicas" in value:
                for name in PLACED:
                    if isinstance(value.get(name), list):
                        fields[name] = len(value[name])
                if value["replicas"] and "leader" in value:
                    fields["leader"] = value["leader"] == value["replicas"][0]
            for name in ("errorCode", "topicConfigErrorCode"):
                if name in fields:
                    fields[name] = self.errors[fields[name]]
            return fields
        if isinstance(value, list):
            items = [self._normalize(item, unique) for item in value]
            return sorted(items, key=_identity) if items and isinstance(items[0], dict) else items
        if isinstance(value, bytes):
            return value.hex()
        if isinstance(value, str):
            value = f"id:{self.ids[value]}" if value in self.ids else value
            for own, shared in (
                (unique, UNIQUE),
                (self.controller.node.address, "ADDRESS"),
                (str(self.controller.data_dir), "DIRECTORY"),
            ):
                value = value.replace(own, shared)
            return value
        return value


def _mark_unapplied_values(stock, ours):
    """Marks the values that differ because the stock controller lists a dynamic value of its own and does not use it."""
    for theirs, own in zip(_results_of_controller(stock), _results_of_controller(ours)):
        only_ours = {config["name"]: config for config in own["configs"]}
        is_applied = True
        for config in theirs["configs"]:
            differs = config["value"] != only_ours.pop(config["name"], config)["value"]
            layers = [synonym for synonym in config["synonyms"] if synonym["name"] == config["name"]]
            if differs and layers and layers[0]["source"] == DYNAMIC_BROKER_SOURCE:
                if config["value"] == (layers[1]["value"] if layers[1:] else None):
                    config["value"], is_applied = f"not applied: {config['value']}", False
        if not is_applied:  # it then omits quotas and internal keys, which it describes only if they are in use
            omitted = [{**config, "value": "not applied"} for config in only_ours.values()]
            theirs["configs"] = sorted(theirs["configs"] + omitted, key=_identity)


def _results_of_controller(response):
    results = response["results"] if isinstance(response, dict) else []
    return [result for result in results if result["resourceName"] == str(CONTROLLER_ID)]


def _identity(item):
    return [str(value) for name, value in item.items() if name in IDENTITY]


def differences(stock, ours, path="", about=None):
    """The differences of two outcomes: the path, both values, and the name of the item."""
    if isinstance(stock, dict) and isinstance(ours, dict):
        about = next((stock[name] for name in NAMES if isinstance(stock.get(name), str)), about)
        for name in {**stock, **ours}:
            yield from differences(stock.get(name), ours.get(name), f"{path}.{name}".lstrip("."), about)
    elif isinstance(stock, list) and isinstance(ours, list) and len(stock) == len(ours):
        for one, other in zip(stock, ours):
            yield from differences(one, other, f"{path}[]", about)
    elif isinstance(stock, list) and isinstance(ours, list):
        yield path, [item for item in stock if item not in ours], [item for item in ours if item not in stock], about
    elif stock != ours and not (stock != stock and ours != ours):  # NaN is equal to NaN here
        yield path, stock, ours, about
