"""Removes from a response what Kafka 4.4 describes and older releases do not; see docs/compatibility.md.

Nearly every such response differs. As intended differences they would hide the records and the later requests of
their cases.
"""

NEW_TOPIC_KEYS = {
    "errors.deadletterqueue.group.enable",
    "max.decompressed.message.bytes",
    "remote.copy.lag.bytes",
    "remote.copy.lag.ms",
}
GROUP = 32  # the type of resource
GROUP_SOURCE = 8  # a value that the group has itself


def without_newer_parts(api, response):
    """The response without the new keys of a created topic, and without the defaults among the synonyms of a group."""
    if api == "CreateTopics":
        for topic in response["topics"]:
            if topic.get("configs"):
                topic["configs"] = [config for config in topic["configs"] if config["name"] not in NEW_TOPIC_KEYS]
    if api == "DescribeConfigs":
        for result in response["results"]:
            for config in result["configs"] if result["resourceType"] == GROUP else ():
                config["synonyms"] = [synonym for synonym in config["synonyms"] if synonym["source"] == GROUP_SOURCE]
    return response
