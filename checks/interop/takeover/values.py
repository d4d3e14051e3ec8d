"""The values that Kafka 3.9 stores. Later releases have removed many of the keys, or validate them more strictly."""

TOPIC, BROKER, CLIENT_METRICS = 2, 4, 16
DENY, ALLOW = 2, 3

TOPICS = {
    "ordinary": {"retention.bytes": "1000000"},
    "format-version": {"message.format.version": "2.8"},
    "downconversion": {"message.downconversion.enable": "false"},
    "timestamp-difference": {"message.timestamp.difference.max.ms": "1000"},
    "small-segments": {"segment.bytes": "1000"},
    "small-index": {"segment.index.bytes": "4"},
    "removed-and-invalid": {"message.format.version": "0.10.0", "segment.bytes": "14"},
    "duplicate-policy": {"cleanup.policy": "compact,delete,compact"},
    "empty-policy": {"cleanup.policy": ""},
    "duplicate-throttle": {"leader.replication.throttled.replicas": "0:1,0:1"},
    "empty-throttle": {"follower.replication.throttled.replicas": "0:1,,0:2"},
    "nan-ratio": {"min.cleanable.dirty.ratio": "NaN"},
    "blanks": {"unclean.leader.election.enable": " TRUE", "delete.retention.ms": " 5 "},
    "large-min-isr": {"min.insync.replicas": "7"},
    "local-retention": {"local.retention.ms": "999999999999", "remote.log.copy.disable": "true"},
}
BROKERS = {
    "": {
        "log.message.format.version": "2.8",
        "log.message.downconversion.enable": "false",
        "log.message.timestamp.difference.max.ms": "1000",
        "log.cleanup.policy": "delete,delete",
        "log.retention.bytes": "1000000",
        "max.connections.per.ip.overrides": "127.0.010.1:5",
        "plugin.setting": "1",
    },
    "1": {"log.segment.bytes": "1000", "log.cleaner.threads": "0"},
    "2": {"min.insync.replicas": "2", "leader.replication.throttled.rate": "1000"},
    "3": {"listener.name.external.ssl.key.password": "secret", "advertised.listeners": "PLAINTEXT://localhost:9003"},
}
SUBSCRIPTIONS = {
    "duplicate-metrics": {"metrics": "a,a"},
    "empty-metric": {"metrics": "a,,b"},
    "no-metrics": {"metrics": ""},
    "java-pattern": {"match": r"client_id=\N{DIGIT ONE}"},
    "duplicate-pattern": {"match": "client_id=a,client_id=a"},
}
CONFIGS = {
    (kind, name): configs
    for kind, resources in ((TOPIC, TOPICS), (BROKER, BROKERS), (CLIENT_METRICS, SUBSCRIPTIONS))
    for name, configs in resources.items()
}
REMOVED_KEYS = {"message.format.version", "message.downconversion.enable", "message.timestamp.difference.max.ms"}
INVALID_KEYS = {  # Kafka 4.4 cannot parse the values of these keys
    (TOPIC, "small-segments"): "segment.bytes",
    (TOPIC, "removed-and-invalid"): "segment.bytes",
    (CLIENT_METRICS, "empty-metric"): "metrics",
}

HOSTS = [
    "*", "127.0.5.1", "127.0.005.1", "127.0.5.0/24", "127.0.005.0/24", "127.0.010.0/24", "127.0.5.9/24", "0.0.0.0/0",
    "127.0.5.0/33", "127.0.5.0/024", "::ffff:127.0.5.0/120", "::/0", "localhost", "127.0.5.*", " 127.0.5.1", "/", "",
]  # fmt: skip
CLIENT_ADDRESSES = ["127.0.0.1", "127.0.5.1", "127.0.8.1", "127.0.10.1"]
PRINCIPALS = ["User:*", "user:alice", "Group:alice", "User:", ":", "User:alice ", "User:a:b"]

# (topic, principal, host, permission). Each rule has its own topic, so that its effect is visible.
_RULES = list(enumerate([("User:alice", host) for host in HOSTS] + [(principal, "*") for principal in PRINCIPALS]))
ACLS = [
    *[(f"allowed-{n}", principal, host, ALLOW) for n, (principal, host) in _RULES],
    *[(f"denied-{n}", principal, host, DENY) for n, (principal, host) in _RULES],
    *[(f"denied-{n}", "User:alice", "*", ALLOW) for n, _ in _RULES],
]

# The topics of the rules that Kafka up to 4.4.0 ignores, because it compares hosts as text.
RESPELLED_TOPICS = {f"{kind}-{HOSTS.index('127.0.005.1')}" for kind in ("allowed", "denied")}

# (entity, key, value). The name `None` stands for the default entity.
QUOTAS = [
    ({"user": "bob"}, "producer_byte_rate", 1024.0),
    ({"user": None}, "consumer_byte_rate", 9223372036854775807.0),
    ({"user": "<default>"}, "producer_byte_rate", 1.0000001),
    ({"user": "CN=é, O=a%b/*"}, "request_percentage", 5e-324),
    ({"user": "alice"}, "controller_mutation_rate", float("nan")),
    ({"client-id": "app"}, "request_percentage", float("inf")),
    ({"client-id": None}, "controller_mutation_rate", float("inf")),
    ({"user": "bob", "client-id": None}, "producer_byte_rate", float("nan")),
    ({"user": None, "client-id": None}, "producer_byte_rate", 1e9),
    ({"ip": None}, "connection_creation_rate", 2147483647.0),
    ({"ip": "localhost"}, "connection_creation_rate", 1000.0),
    ({"ip": "010.0.0.1"}, "connection_creation_rate", 5.0),
    ({"ip": "1.2.3"}, "connection_creation_rate", float("nan")),
    ({"ip": "[::1]"}, "connection_creation_rate", 5.0),
]

# (user, mechanism, iterations, salt)
CREDENTIALS = [
    ("alice", "SCRAM-SHA-256", 4096, b"salt"),
    ("alice", "SCRAM-SHA-512", 16384, b"salt"),
    ("a=b,c d", "SCRAM-SHA-256", 4096, bytes(300)),
    ("bob", "SCRAM-SHA-512", 8192, b"s"),
]
PASSWORD = "secret"
