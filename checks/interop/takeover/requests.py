"""Builds admin requests, each as (API, version, body)."""

from .client import MECHANISMS, salted_password
from .values import PASSWORD, TOPIC

SET, DELETE, APPEND, SUBTRACT = range(4)
ANY, ALL_OPERATIONS, LITERAL = 1, 2, 3


def create_topic(name, configs):
    assignments = [{"partitionIndex": 0, "brokerIds": [1, 2]}]
    topic = {"name": name, "numPartitions": -1, "replicationFactor": -1, "assignments": assignments}
    return "CreateTopics", 7, {"topics": [{**topic, "configs": _entries(configs)}]}


def reassign(topic, replicas):
    partitions = [{"partitionIndex": 0, "replicas": replicas}]
    return "AlterPartitionReassignments", 0, {"topics": [{"name": topic, "partitions": partitions}]}


def describe_configs(resource, keys):
    return "DescribeConfigs", 4, {"resources": [_resource(resource, configurationKeys=list(keys))]}


def alter_configs(resource, operation, configs, validate_only=False):
    entries = [{**entry, "configOperation": operation} for entry in _entries(configs)]
    body = {"resources": [_resource(resource, configs=entries)], "validateOnly": validate_only}
    return "IncrementalAlterConfigs", 1, body


def replace_configs(resource, configs, validate_only=False):
    body = {"resources": [_resource(resource, configs=_entries(configs))], "validateOnly": validate_only}
    return "AlterConfigs", 2, body


def create_acl(topic, principal, host, permission):
    pattern = {"resourceType": TOPIC, "resourceName": topic, "resourcePatternType": LITERAL}
    entry = {"principal": principal, "host": host, "operation": ALL_OPERATIONS, "permissionType": permission}
    return "CreateAcls", 3, {"creations": [pattern | entry]}


def describe_acl(*acl):
    return "DescribeAcls", 3, _acl_filter(*acl)


def delete_acl(*acl):
    return "DeleteAcls", 3, {"filters": [_acl_filter(*acl)]}


def alter_quota(entity, key, value):
    """Sets a quota, or removes it if the value is `None`."""
    parts = [{"entityType": kind, "entityName": name} for kind, name in entity.items()]
    operation = {"key": key, "remove": True} if value is None else {"key": key, "value": value}
    return "AlterClientQuotas", 1, {"entries": [{"entity": parts, "ops": [operation]}]}


def set_credential(user, mechanism, iterations, salt):
    credential = {"name": user, "mechanism": MECHANISMS[mechanism].code, "iterations": iterations, "salt": salt}
    credential["saltedPassword"] = salted_password(mechanism, PASSWORD, salt, iterations)
    return "AlterUserScramCredentials", 0, {"upsertions": [credential]}


def delete_credential(user, mechanism):
    return "AlterUserScramCredentials", 0, {"deletions": [{"name": user, "mechanism": MECHANISMS[mechanism].code}]}


def upgrade_feature(name, level):
    return "UpdateFeatures", 1, {"featureUpdates": [{"feature": name, "maxVersionLevel": level}]}


def _resource(resource, **fields):
    kind, name = resource
    return {"resourceType": kind, "resourceName": name, **fields}


def _entries(configs):
    return [{"name": key, "value": value} for key, value in configs.items()]


def _acl_filter(topic, principal, host, permission):
    pattern = {"resourceTypeFilter": TOPIC, "resourceNameFilter": topic, "patternTypeFilter": LITERAL}
    return pattern | {"principalFilter": principal, "hostFilter": host, "operation": ANY, "permissionType": permission}
