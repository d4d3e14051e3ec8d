"""Properties files of controllers: a valid file with a few changes, most of them nearly valid.

A file is a list of lines. `@DIR` is replaced by the directory that a side writes to, `@STORES` by the directory of
the keystores and secrets.
"""

from verdicts.generate.keys import BROKER, config_keys
from verdicts.generate.values import Values

PROVIDER = "org.apache.kafka.common.config.provider."
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule"
BASE = {
    "process.roles": "controller",
    "node.id": "1",
    "controller.listener.names": "CONTROLLER",
    "listeners": "CONTROLLER://localhost:9093",
    "controller.quorum.bootstrap.servers": "localhost:9093",
    "log.dirs": "@DIR/a",
}
# Values for existing or new keys. Each is one change.
CHANGES = {
    "process.roles": ["", "broker", "broker,controller", "Controller", "controller,controller", "controller,", "other"],
    "node.id": ["", "0", "-1", "+1", "01", "2147483647", "2147483648", "x", "1.0", " 7 "],
    "broker.id": ["1", "2", "-1", "", "x"],
    "controller.listener.names": [
        "", "controller", "CONTROLLER,OTHER", "OTHER", "PLAINTEXT", "SSL", "CONTROLLER,CONTROLLER", "CONTROLLER,", " CONTROLLER ",
    ],
    "listeners": [
        "", "CONTROLLER://:9093", "CONTROLLER://0.0.0.0:9093", "CONTROLLER://[::]:9093", "CONTROLLER://::1:9093", "controller://localhost:9093",
        "CONTROLLER://localhost:0", "CONTROLLER://localhost:-1", "CONTROLLER://localhost:70000", "CONTROLLER://localhost", "://localhost:9093",
        "CONTROLLER://localhost:9093,OTHER://localhost:9094", "CONTROLLER://localhost:9093,OTHER://localhost:9093", "PLAINTEXT://localhost:9092",
        "CONTROLLER://127.0.0.1:9093,OTHER://[::1]:9093", "CONTROLLER://local_host:9093", "CONTROLLER://a b:9093", "CONTROLLER://localhost:9093,",
        "PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093", "CONTROLLER://é:9093",
    ],
    "advertised.listeners": [
        "", "PLAINTEXT://localhost:9092", "CONTROLLER://public:1", "CONTROLLER://0.0.0.0:9093", "CONTROLLER://:9093", "OTHER://public:1", "CONTROLLER://[::]:1",
        "PLAINTEXT://0.0.0.0:9092", "PLAINTEXT://a:1,PLAINTEXT://b:2", "PLAINTEXT://a:1,CONTROLLER://b:1", "controller://public:1", "public:1", "SSL://a:1",
    ],
    "listener.security.protocol.map": [
        "", "CONTROLLER:PLAINTEXT", "CONTROLLER:plaintext", "controller:PLAINTEXT,PLAINTEXT:PLAINTEXT", "CONTROLLER:PLAINTEXT,OTHER:PLAINTEXT",
        "OTHER:PLAINTEXT", "CONTROLLER:TLS", "CONTROLLER", "CONTROLLER:PLAINTEXT,", "CONTROLLER:PLAINTEXT,CONTROLLER:SSL", "CONTROLLER : PLAINTEXT",
        "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL", "CONTROLLER:PLAINTEXT,X:nothing",
    ],
    "controller.quorum.voters": [
        "", "1@localhost:9093", "1@localhost:9093,2@other:9093", "2@other:9093", "1@localhost:9093,1@localhost:9093", "1@0.0.0.0:9093", "1@localhost", "x@a:1",
        "1@[::1]:9093", "1@localhost:9093,", "-1@a:1,1@b:2", "1@:9093", "1@localhost:0", "1@localhost:70000", "1@a@b:1", "1@localhost:9093, 2@b:1",
    ],
    "controller.quorum.bootstrap.servers": [
        "", "localhost:9093,other:9093", "localhost", ":9093", "localhost:0", "localhost:70000", "[::1]:9093", "::1:9093", "a:1,a:1", "a:1,", "a b:1", "x://a:1",
    ],
    "inter.broker.listener.name": ["CONTROLLER", "PLAINTEXT", "OTHER", "", "controller"],
    "security.inter.broker.protocol": ["SSL", "SASL_SSL", "PLAINTEXT", "plaintext"],
    "early.start.listeners": ["", "CONTROLLER", "OTHER", "CONTROLLER,CONTROLLER", "controller"],
    "log.dirs": ["", " ", "@DIR/a,@DIR/b", "@DIR/a,@DIR/a", "@DIR/a,", "@DIR/a, @DIR/b", "@DIR/b,@DIR/a", "@DIR/a b", "@DIR/é", "@DIR/a/"],
    "log.dir": ["", "@DIR/c", "@DIR/c,@DIR/d"],
    "metadata.log.dir": ["", "@DIR/a", "@DIR/m", " @DIR/m "],
    "authorizer.class.name": ["", "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "a.B"],
    "super.users": ["User:a", "User:a;User:b", "a", "", ";", "User:", ":a", "Group:a", "User:a;b"],
    "allow.everyone.if.no.acl.found": ["true", "yes", ""],
    "max.connections.per.ip.overrides": ["", "127.0.0.1:1", "a b:1", "127.0.0.1", "127.0.0.1:x", "[::1]:2", "127.0.0.1:1,127.0.0.1:2", "127.0.0.1:-1"],
    "max.connections.per.ip": ["0", "1"],
    "principal.builder.class": ["", "a.B", "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"],
    "my.own.key": ["", "1", "${env:NOTHING}"],
}  # fmt: skip
SYNTAX = [
    "# a comment \\", "! another", "", "  \t", "\\", "a", "=b", ":", "a\\=b=c", "a b", "node.id : 1", "  node.id   1", "node.\\", "node.id=\\", "node.id=\\u0031",
    "node.id=\\u31", "\\u006eode.id=1", "node.id=1\\t", "node.id=\\1", "x=\\ud83d", "x=\\uD83D\\uDE00", "node.id=1\x0c", "\x0cnode.id=1", "node.id=1\xa0", "node.id=1\u2003",
    "node.id=1\\u00a0", "node.id=1\\u0000", "node.id=1\\u001c", "node.id=\\u0661", "\ufeffnode.id=2", "node.id==1", "node.id=1=", "x=caf\xe9", "\r", "node.id=1\rbroker.id=2",
]  # fmt: skip
SECRETS = {
    "env": ["${env:FILES_NUMBER}", "${env:FILES_NOTHING}", "${env:path:FILES_NUMBER}"],
    "file": ["${file:@STORES/secrets:number}", "${file:@STORES/secrets:none}", "${file:@STORES/none:a}", "${file:@STORES/../stores/secrets:number}", "${file:@STORES/bad:number}"],
    "dir": ["${dir:@STORES/secret:number}", "${dir:@STORES/secret:none}", "${dir:@STORES/none:number}", "${dir:@STORES:../stores/secrets}", "${dir:@STORES/secret/..:secrets}"],
}  # fmt: skip
PARAMETERS = {
    "env": ("allowlist.pattern", [".*", "FILES_.*", "NUMBER", "(", "FILES", "FILES_NUMBER|X", ""]),
    "file": ("allowed.paths", ["@STORES", "@STORES/secret", "@STORES/secrets", "stores", "@STORES/none", "", "/tmp,@STORES", "@STORES, /tmp", "@STORES/"]),
    "dir": ("allowed.paths", ["@STORES", "@STORES/secret", "@STORES/../stores", "x", "@STORES/none", ""]),
}  # fmt: skip
TLS = {
    "ssl.protocol": ["TLS", "TLSv1.2", "DTLS", "x", ""],
    "ssl.provider": ["SunJSSE", "x", ""],
    "ssl.keymanager.algorithm": ["PKIX", "x"],
    "ssl.secure.random.implementation": ["SHA1PRNG", "x"],
    "ssl.cipher.suites": ["TLS_AES_128_GCM_SHA256", "x", ""],
    "ssl.enabled.protocols": ["TLSv1.2", "TLSv1.1", "TLSv1.2,TLSv1.1", "x", ""],
    "ssl.keystore.password": ["secret", "x", "", None],
    "ssl.key.password": ["secret", "x", ""],
    "ssl.truststore.password": ["secret", "x", "", None],
    "ssl.keystore.type": ["PEM", "pem", "pkcs12", "JKS", "x"],
    "ssl.truststore.type": ["PEM", "pem", "pkcs12", "JKS", "x"],
    "ssl.truststore.certificates": ["x", ""],
    "ssl.endpoint.identification.algorithm": ["", "HTTPS", "x"],
    "ssl.principal.mapping.rules": ["", "DEFAULT", "x", "RULE:^CN=(.*?)$/$1/,DEFAULT"],
}  # fmt: skip
CLASSES = {"env": "EnvVarConfigProvider", "file": "FileConfigProvider", "dir": "DirectoryConfigProvider"}
LOGINS = [
    f'{PLAIN} required username="a" password="b" user_a="b";', f'{PLAIN} required username="a" password="b";', f'{PLAIN} required user_a="b";', f"{PLAIN} required;",
    f'{PLAIN} required username="a" password="b" user_a="b"', f'{PLAIN} username="a";', f"{SCRAM} required username=a password=b;", "", "a.B required;", f'{PLAIN} required username=a password=b user_a="b;',
    f"{PLAIN} requisite username='a' password=\"b\" user_a=b;", f'{PLAIN} REQUIRED username="a" password="b" user_a="b";', f'{PLAIN} required username="a" password="b" user_a="b"; {PLAIN} required;',
]  # fmt: skip
FLAGS = [["--standalone"]] * 6 + [
    ["--no-initial-controllers"],
    [],
    ["--initial-controllers", "1@localhost:9093:MvDxzVmcRsaTz33bUuRU6A"],
    ["--release-version", "4.0", "--standalone"],
]


class Case:
    """A properties file, and the flags for formatting."""

    def __init__(self, lines, flags):
        self.lines = lines
        self.flags = flags

    def __str__(self):
        return " | ".join([*map(ascii_only, self.lines), " ".join(self.flags)])


def ascii_only(line):
    """The line with only visible characters."""
    return "".join(letter if " " <= letter <= "~" else f"<{ord(letter):x}>" for letter in line)


class Files:
    """Generates files for one release of Kafka."""

    def __init__(self, kafka):
        self.keys = config_keys(kafka)[BROKER]

    @staticmethod
    def good():
        """The valid file on which all others are based."""
        return Case([f"{key}={value}" for key, value in BASE.items()], ["--standalone"])

    def case(self, rng):
        entries = dict(BASE)
        extra = []
        for change in rng.choices(
            [self._structure, self._key, self._security, self._providers, self._syntax],
            [6, 6, 2, 2, 1],
            k=rng.choice([1, 1, 2, 3]),
        ):
            change(rng, entries, extra)
        lines = [f"{key}={value}" for key, value in entries.items() if value is not None] + extra
        flags = (
            ["--no-initial-controllers"]
            if entries.get("controller.quorum.voters") and rng.random() < 0.9
            else rng.choice(FLAGS)
        )
        return Case(lines, flags)

    @staticmethod
    def _structure(rng, entries, _):
        key = rng.choice(list(CHANGES))
        entries[key] = None if rng.random() < 0.1 else rng.choice(CHANGES[key])

    def _key(self, rng, entries, _):
        key = rng.choice([key for key in self.keys if key.name not in CHANGES])
        entries[key.name] = Values(rng).for_key(key).replace("\\", "\\\\").replace("\n", "\\n").replace("\r", "\\r")

    @staticmethod
    def _security(rng, entries, _):
        protocol = rng.choice(["SSL", "SASL_PLAINTEXT", "SASL_SSL"])
        entries["listener.security.protocol.map"] = f"CONTROLLER:{protocol},PLAINTEXT:PLAINTEXT"
        own = rng.choice(["", "listener.name.controller."])
        if "SASL" in protocol:
            mechanism = rng.choice(["PLAIN", "PLAIN", "PLAIN", "SCRAM-SHA-256", "GSSAPI", "plain"])
            entries["sasl.mechanism.controller.protocol"] = mechanism
            entries["sasl.enabled.mechanisms"] = rng.choice([mechanism, mechanism, "PLAIN,SCRAM-SHA-512", ""])
            entries[f"listener.name.controller.{mechanism.lower()}.sasl.jaas.config"] = rng.choice(
                LOGINS[:1] * 6 + LOGINS
            )
        if "SSL" in protocol:
            kind, end = rng.choice(
                [
                    ("PEM", "pem"),
                    ("PKCS12", "p12"),
                    ("JKS", "p12"),
                    ("JKS", "jks"),
                    ("PKCS12", "jks"),
                    ("PEM", "p12"),
                    ("BKS", "p12"),
                ]
            )
            for store in ("keystore", "truststore"):
                entries[f"{own}ssl.{store}.type"] = kind
                entries[f"{own}ssl.{store}.location"] = (
                    f"@STORES/{store}.{end}" if rng.random() < 0.9 else "@STORES/none"
                )
                if end != "pem":
                    entries[f"{own}ssl.{store}.password"] = "secret" if rng.random() < 0.9 else "wrong"
            entries[f"{own}ssl.client.auth"] = rng.choice(["none", "required", "requested", "REQUIRED"])
            if rng.random() < 0.5:
                key = rng.choice(list(TLS))
                entries[own + key] = rng.choice(TLS[key])

    @staticmethod
    def _providers(rng, entries, _):
        name = rng.choice(list(CLASSES))
        entries["config.providers"] = rng.choice([name, name, name, f"{name},other", f" {name}", ""])
        entries[f"config.providers.{name}.class"] = rng.choice([PROVIDER + CLASSES[name]] * 8 + ["a.Vault", ""])
        parameter, values = PARAMETERS[name]
        if rng.random() < 0.5:
            entries[f"config.providers.{name}.param.{parameter}"] = rng.choice(values)
        entries[rng.choice(["num.partitions", "my.own.key"])] = rng.choice(SECRETS[name])

    @staticmethod
    def _syntax(rng, _, extra):
        extra.append(rng.choice(SYNTAX))
