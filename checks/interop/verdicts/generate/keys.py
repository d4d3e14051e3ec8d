"""The configuration keys of a release with their types and limits, as Kafka's classes print them."""

import html
import re
from collections import namedtuple

TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
PRINTED_BY = {
    TOPIC: "org.apache.kafka.storage.internals.log.LogConfig",
    GROUP: "org.apache.kafka.coordinator.group.GroupConfig",
    BROKER: "kafka.server.KafkaConfig",
}
Key = namedtuple("Key", "name type valid default mode")
CLIENT_METRICS_KEYS = [  # no class prints them
    Key("interval.ms", "int", "[100,...,3600000]", "300000", None),
    Key("metrics", "list", "", "", None),
    Key("match", "list", "", "", None),
]


INTERNAL = Key("internal.segment.bytes", "int", "", "", None)  # not printed by a class, either
INTERNAL_OF_GROUPS = [  # from 4.4 on
    *(Key(f"{kind}.assignor.offload.enable", "boolean", "", "true", None) for kind in ("consumer", "share", "streams")),
    Key("streams.acceptable.recovery.lag", "long", "[0,...]", "10000", None),
    Key("streams.num.warmup.replicas", "int", "[0,...,20]", "2", None),
    Key("streams.task.offset.interval.ms", "int", "[15000,...]", "60000", None),
]


def config_keys(kafka):
    """The keys of each resource type."""
    keys = {resource: list(_read(kafka.printed_by(main))) for resource, main in PRINTED_BY.items()}
    keys[TOPIC].append(INTERNAL)
    if kafka.release >= (4, 4):
        keys[GROUP] += INTERNAL_OF_GROUPS
    return {**keys, CLIENT_METRICS: CLIENT_METRICS_KEYS}


def _read(page):
    for name, table in re.findall(r'<h4><a id="([^"]+)">.*?<table><tbody>(.*?)</tbody></table>', page, re.DOTALL):
        row = {
            title: html.unescape(cell) for title, cell in re.findall(r"<th>(.*?):</th><td>(.*?)</td>", table, re.DOTALL)
        }
        default = re.sub(r" \(.*\)$", "", row["Default"])
        yield Key(name, row["Type"], row["Valid Values"], default, row.get("Update Mode"))
