"""IncrementalAlterConfigs, AlterConfigs and DescribeConfigs of every resource type."""

from ..pair import Case
from .keys import BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC, config_keys
from .topics import deleted
from .values import Values

SET, DELETE, APPEND, SUBTRACT = 0, 1, 2, 3
TOPICS = 12  # resources in one request
CREATES_SILENTLY = 4  # the last version whose response contains no configurations
ONLY_VALIDATED = {
    "max.connections",  # 1 can close the connection of this client and reject new ones
    "num.io.threads",  # a stock controller rejects the change from 1 back to the default, with all others of the request
    "num.network.threads",
}


class Configs:
    """Cases that change and describe configurations."""

    def __init__(self, kafka, _):
        self.keys = config_keys(kafka)

    def case(self, rng):
        """One case."""
        return rng.choice(
            [self._topics, self._topics, self._groups, self._client_metrics, self._brokers, self._loggers]
        )(rng)

    def _topics(self, rng):
        names = [f"c{n}-§" for n in range(TOPICS)]
        topics = [{"name": name, "numPartitions": 1, "replicationFactor": 1} for name in names]
        return Case(
            [("CreateTopics", CREATES_SILENTLY, {"topics": topics}), *self._changes(rng, TOPIC, names)],
            deleted(rng, names),
        )

    def _groups(self, rng):
        return self._changes(rng, GROUP, [f"g{n}-§" for n in range(TOPICS)])

    def _client_metrics(self, rng):
        return self._changes(rng, CLIENT_METRICS, [f"m{n}-§" for n in range(TOPICS)])

    def _changes(self, rng, resource, names):
        """Two rounds of changes to each resource, each followed by a description of the changed keys."""
        values = Values(rng)
        case = []
        touched = {name: set() for name in names}
        for _ in range(2):
            resources = []
            for name in names:
                configs = [self._change(rng, values, resource) for _ in range(rng.choice([1, 1, 1, 2, 3]))]
                touched[name].update(config["name"] for config in configs)
                resources.append({"resourceType": resource, "resourceName": name, "configs": configs})
            validate = rng.random() < 0.1
            if rng.random() < 0.8:
                case.append(("IncrementalAlterConfigs", 1, {"resources": resources, "validateOnly": validate}))
            else:
                case.append(
                    ("AlterConfigs", 2, {"resources": _without_operations(resources), "validateOnly": validate})
                )
            case.append(self._describe(resource, touched))
        return Case(case)

    def _change(self, rng, values, resource):
        key = rng.choice(self.keys[resource])
        operation = rng.choice([SET] * 12 + [DELETE, APPEND, SUBTRACT])
        if key.type == "list" and rng.random() < 0.5:
            operation = rng.choice([APPEND, SUBTRACT])
        name = key.name
        if rng.random() < 0.04:
            name = rng.choice(["", "none", name.upper(), name + " ", " " + name, "é", name + "\xa0", "log." + name])
        value = None if operation == DELETE or rng.random() < 0.01 else values.for_key(key)
        return {"name": name, "configOperation": operation, "value": value}

    @staticmethod
    def _describe(resource, touched):
        resources = [
            {"resourceType": resource, "resourceName": name, "configurationKeys": sorted(keys)}
            for name, keys in touched.items()
        ]
        return "DescribeConfigs", 4, {"resources": resources, "includeSynonyms": True}

    def _brokers(self, rng):
        """Changes for one broker, for this controller, or for all nodes. They are deleted at the end."""
        values = Values(rng)
        name = rng.choice(["", "", "3000", "3000", "1", "77", "-1", "x", "01", "+1", " 1", "2147483648"])
        keys = [key for key in self.keys[BROKER] if key.mode != "read-only" or rng.random() < 0.1]
        configs = []
        for _ in range(rng.choice([1, 2, 4])):
            key = rng.choice(keys)
            configs.append(
                {"name": key.name, "configOperation": rng.choice([SET, SET, SET, APPEND]), "value": values.for_key(key)}
            )
        touched = {name: {config["name"] for config in configs}}
        resources = [{"resourceType": BROKER, "resourceName": name, "configs": configs}]
        change = {"resources": resources, "validateOnly": not ONLY_VALIDATED.isdisjoint(touched[name])}
        undo = [{"name": key, "configOperation": DELETE} for key in sorted(touched[name])]
        for config in undo:
            if config["name"] == "min.insync.replicas" and name == "":  # which cannot be deleted
                config.update(configOperation=SET, value="1")
        undone = {"resources": [{"resourceType": BROKER, "resourceName": name, "configs": undo}]}
        # A long run must see each intended difference, and these read-only keys are rarely chosen.
        if name == "3000" and len(configs) == 4:
            touched[name].update(["sasl.server.max.receive.size", "default.replication.factor"])
        requests = [("IncrementalAlterConfigs", 1, change), self._describe(BROKER, touched)]
        return Case(requests, [("IncrementalAlterConfigs", 1, undone)])

    def _loggers(self, rng):
        """Levels of the controller's loggers, which are not part of the metadata."""
        logger = rng.choice(["root", "org.apache.kafka.raft", "none", "", "kafka.Kafka", "ROOT"])
        level = rng.choice(
            ["DEBUG", "debug", "INFO", "WARN", "ERROR", "FATAL", "TRACE", "OFF", "ALL", "", " INFO", "x"]
        )
        operation = rng.choice([SET, SET, SET, DELETE, APPEND, SUBTRACT])
        name = rng.choice(["3000", "3000", "3000", "", "1", "x"])
        config = {"name": logger, "configOperation": operation, "value": level}
        change = [{"resourceType": BROKER_LOGGER, "resourceName": name, "configs": [config]}]
        undo = [
            {
                "resourceType": BROKER_LOGGER,
                "resourceName": "3000",
                "configs": [{**config, "configOperation": SET, "value": "INFO"}],
            }
        ]
        return Case(
            [("IncrementalAlterConfigs", 1, {"resources": change})],
            [("IncrementalAlterConfigs", 1, {"resources": undo})],
        )


def _without_operations(resources):
    """The same resources in the format of AlterConfigs."""
    return [
        {**resource, "configs": [{"name": config["name"], "value": config["value"]} for config in resource["configs"]]}
        for resource in resources
    ]
