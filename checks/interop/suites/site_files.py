"""Gives the usual security files of a Kafka site to a stock controller and to ours, and compares the results."""

import os
import pathlib
import shutil
import ssl
import struct

from files.sides import CLUSTER_ID, StockKafka
from harness import procs, wire
from harness.certs import Authority
from harness.controllers import Controller, StandaloneController
from harness.steps import check, step
from harness.stock import write_properties

ROOT = pathlib.Path(__file__).resolve().parents[3]
RECORDED_PRINCIPALS = ROOT / "crates/quorate/tests/data/principals.tsv"
GENERATED_RULES = 400
CERTIFICATES = ROOT / "crates/quorate-runtime/tests/data/tls"

SASL_HANDSHAKE, DESCRIBE_ACLS, SASL_AUTHENTICATE, CREATE_DELEGATION_TOKEN = 17, 29, 36, 38
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"

LISTENERS = {"CONTROLLER": "SSL", "OPEN": "SSL", "COMMON": "SASL_SSL", "SECTION": "SASL_SSL", "SETTING": "SASL_SSL"}
SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:node;User:admin",
    "delegation.token.secret.key": "secret",
    "controller.listener.names": ",".join(LISTENERS),
    "listener.security.protocol.map": ",".join(f"{name}:{protocol}" for name, protocol in LISTENERS.items()),
    "ssl.client.auth": "required",
    "ssl.principal.mapping.rules": r"RULE:^CN=(.*?),OU=ops$/$1/L,RULE:.*CN[\s]?=[\s]?(\\w+)/$1/",
    "listener.name.open.ssl.client.auth": "requested",
    "listener.name.open.ssl.principal.mapping.rules": "RULE:^CN=([^,]*),OU=(.*)$/$1@$2/U, DEFAULT",
    "sasl.enabled.mechanisms": "PLAIN",
    "plain.sasl.jaas.config": f'{PLAIN} user_unprefixed="one";',
    "listener.name.setting.plain.sasl.jaas.config": f'{PLAIN} user_setting="one";',
}
SUBJECTS = [
    "/OU=ops/CN=Admin", "/CN=admin", "/CN=sr", "/OU=guests/CN=admin", "/CN=admin,OU=ops", "/CN=admin/OU=ops",
    "/OU=ops/CN=Jörg Straße", "/CN=jörg", "/CN=admin/emailAddress=a@example.com", "/OU=ops/CN=admin+UID=7",
    "/OU=ops/CN= admin ", "/DC=org/DC=example/serialNumber=1/CN=kafka\\/one",
]  # fmt: skip

JAAS_FILE = f"""
KafkaServer {{
    {SCRAM} user_scram="one";
    {PLAIN} user_admin="one" user_zoe="café" // user_old="one"
        user_expanded="${{mine}}" /* user_old="two" */ "user_a@b"=one;
    {PLAIN} user_admin="two" user_second="one" user_second="two";
}};
section.KafkaServer {{ {PLAIN} user_section="one"; }};
setting.KafkaServer {{ {PLAIN} user_section="one"; }};
COMMON.KafkaServer {{ {PLAIN} user_section="one"; }};
Client {{ org.apache.zookeeper.server.auth.DigestLoginModule required username="a" password="b"; }};
"""
LOGINS = (
    "admin:one admin:two zoe:café scram:one old:one old:two expanded:one expanded:${mine} a@b:one second:one second:two "
    "section:one setting:one unprefixed:one"
).split()

VALID_JAAS = f'KafkaServer {{\n{PLAIN}\nusername="a" password="b"\nuser_a="b";\n}};\n'
JAAS_EDITS = [
    ("", ""), ("\n", "\r\n"), ("};", "}"), (";\n}", "\n}"), ("};", "};;"), ("};", "};KafkaServer {};"),
    ("KafkaServer", "KafkaClient"), ("KafkaServer", "kafkaserver"), ("KafkaServer", "controller.KafkaServer"),
    ("KafkaServer", "CONTROLLER.KafkaServer"), ("KafkaServer", "controller.KafkaServer {}; KafkaServer"),
    ("KafkaServer", "\ufeffKafkaServer"), ("KafkaServer", "# note\nKafkaServer"), ("KafkaServer", '"KafkaServer"'),
    ("required", "OPTIONAL"), ("required", "required \\"), ("required", ""), ("PlainLogin", "Missing"),
    ('"b"', "b-1.c"), ('"b"', "1234"), ('"b"', "'b'"), ('"b"', "b!"), ('"b"', '"${HOME}"'), ('"b"', '"${b"'),
    ('"b"', '"a//b;}"'), ('"b"\n', '"b";\n'), ('"a" ', '"a", '), ("user_a", "user_a@b"),
]  # fmt: skip


class SiteFilesSuite:
    """JKS stores, principal mapping rules, JAAS files and combined nodes."""

    NAME = "site-files"
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.home = context.directory("site")
        self.stock_checks = None
        self.addresses = []  # of the listeners: first Kafka's, then ours

    def stop(self):
        if self.stock_checks:
            self.stock_checks.close()

    @step("the recorded principals, which a unit test compares with ours, are Kafka's")
    def recorded_principals(self):
        program = ROOT / "checks/interop/scripts/PrincipalVerdicts.java"
        written = self.home / RECORDED_PRINCIPALS.name
        self.run(*self.context.kafka.java(program, "ERROR", 200), written, GENERATED_RULES)
        check(written.read_bytes() == RECORDED_PRINCIPALS.read_bytes(), f"{written} differs from {RECORDED_PRINCIPALS}")

    @step("keytool creates JKS stores, with a signed elliptic-curve key that has its own password")
    def stores(self):
        self.authority = Authority(self.home, "ca")
        shutil.copy(CERTIFICATES / "pinned.pem", self.home)
        key = "-keystore key.jks -storetype JKS -storepass store-secret -keypass key-secret"
        for command in [
            f"keytool -genkeypair -alias node -keyalg EC -dname CN=Node,OU=ops {key}",
            f"keytool -certreq -alias node -ext SAN=ip:127.0.0.1 -file node.csr {key}",
            "openssl x509 -req -in node.csr -CA ca.pem -CAkey ca.key -copy_extensions copy -out node.crt",
            f"keytool -importcert -noprompt -alias ca -file ca.pem {key}",
            f"keytool -importcert -alias node -file node.crt {key}",
            "keytool -importcert -noprompt -file ca.pem -keystore trust.jks -storetype JKS -storepass store-secret",
            "openssl x509 -in pinned.pem -out pinned.crt",
            "keytool -importcert -noprompt -alias pinned -file pinned.crt -keystore trust.jks -storepass store-secret",
            "cp key.jks two-keys.jks",
            f"keytool -genkeypair -alias other -keyalg EC -dname CN=other {key.replace('key.jks', 'two-keys.jks')}",
        ]:
            self.run(*command.split())
        self.store_settings = {
            "ssl.keystore.location": self.home / "key.jks",
            "ssl.keystore.password": "store-secret",
            "ssl.key.password": "key-secret",
            "ssl.truststore.location": self.home / "trust.jks",
        }

    @step("both controllers start with the same files", needs=["stores"])
    def start(self):
        (self.home / "jaas.conf").write_text(JAAS_FILE, encoding="utf-8")
        options = ["-Dmine=one", f"-Djava.security.auth.login.config={self.home}/jaas.conf"]
        for node_id, kind in enumerate(["jvm", "quorate"], start=1):
            base = procs.free_ports(len(LISTENERS))
            addresses = {name: f"127.0.0.1:{base + n}" for n, name in enumerate(LISTENERS)}
            listeners = {"listeners": ",".join(f"{name}://{address}" for name, address in addresses.items())}
            entries = SETTINGS | self.store_settings | listeners
            node = StandaloneController(self.context, node_id, kind, entries, addresses["CONTROLLER"]).node
            if kind == "jvm":
                node.server.argv[1:1] = options
            else:
                node.server.env = os.environ | {"KAFKA_OPTS": " ".join(options)}
            node.start().server.wait_for(node.active, 60)
            self.addresses.append(addresses)

    @step("certificates have the same principals and permissions", needs=["start"])
    def certificates(self):
        keys = [None] + [self.authority.issue(f"client-{n}", subject) for n, subject in enumerate(SUBJECTS)]
        keys += [CERTIFICATES / "pinned.pem", CERTIFICATES / "forged.pem"]
        return self.compare_clients([(listener, key, None) for listener in ("CONTROLLER", "OPEN") for key in keys])

    @step("logins have the same principals and permissions", needs=["start"])
    def logins(self):
        return self.compare_clients(
            [(listener, None, login) for listener in ("COMMON", "SECTION", "SETTING") for login in LOGINS]
        )

    @step("both sides accept the same JAAS files")
    def jaas_files(self):
        entries = {"sasl.enabled.mechanisms": "PLAIN", "sasl.mechanism.controller.protocol": "PLAIN"}
        return compare_verdicts(
            {edit: self.refusals("SASL_PLAINTEXT", entries, VALID_JAAS.replace(*edit)) for edit in JAAS_EDITS}
        )

    @step("both sides accept the same passwords and types of JKS stores", needs=["stores"])
    def jks_settings(self):
        changes = [
            (f"ssl.{name}.password", value)
            for name in ("keystore", "key", "truststore")
            for value in (None, "", "store-secret", "key-secret")
        ]
        changes += [
            (f"ssl.{store}.type", kind) for store in ("keystore", "truststore") for kind in ("jks", "PKCS12", "PEM")
        ]
        changes += [("ssl.truststore.location", self.home / "key.jks")]
        return compare_verdicts(
            {(key, value): self.refusals("SSL", self.store_settings | {key: value}) for key, value in changes}
        )

    @step("info names the way out for certificates with which only Kafka starts", needs=["stores"])
    def unsupported_certificates(self):
        def pem(key, trust=None):
            types = {"ssl.keystore.type": "PEM", "ssl.truststore.type": "PEM"}
            return types | {"ssl.keystore.location": key, "ssl.truststore.location": trust or key}

        without_issuer = self.home / "without-issuer.pem"
        without_issuer.write_text((CERTIFICATES / "pinned.pem").read_text() + (CERTIFICATES / "alice.crt").read_text())

        for remedy, entries in {
            "trust only that authority": pem(CERTIFICATES / "pinned.pem", without_issuer),
            "-extfile": pem(CERTIFICATES / "version-1.pem"),
            "P-256": pem(CERTIFICATES / "p-521.pem"),
            "CA:FALSE": pem(CERTIFICATES / "rsa-4096.pem"),
            "extendedKeyUsage=serverAuth,clientAuth": pem(CERTIFICATES / "server-only.pem"),
            "subjectAltName=DNS": pem(self.authority.issue("common-name", "/CN=localhost"), self.authority.trust),
            "-srcalias": self.store_settings | {"ssl.keystore.location": self.home / "two-keys.jks"},
        }.items():
            stock, ours = self.refusals("SSL", entries)
            check(stock is None and remedy in (ours or ""), f"{remedy}: stock {stock}, ours {ours}")

    @step("a combined node becomes a broker of our controller, and keeps its records")
    def combined_node(self):
        kafka = self.context.kafka
        base = procs.free_ports(3)
        broker, old, new = (f"127.0.0.1:{base + n}" for n in range(3))
        entries = {
            "process.roles": "broker,controller",
            "listeners": f"PLAINTEXT://{broker},CONTROLLER://{old}",
            "controller.quorum.bootstrap.servers": f"{old},{new}",
            "log.cleaner.dedupe.buffer.size": 2 << 20,
        }
        quorum = StandaloneController(self.context, 11, "jvm", entries, old).start()
        combined = quorum.node
        kafka.tool("kafka-console-producer", "--bootstrap-server", broker, "--topic", "kept", stdin="the-record\n")

        quorum.controller_entries = {}
        quorum.controllers = [old, new]
        dedicated = Controller(quorum, 12, new, kind="quorate")
        dedicated.format("--no-initial-controllers")
        dedicated.start()
        quorum.wait_for_roles({12: ("Observer",)}, through=old)
        self.run(self.context.quorate, "quorum", "add", "--config", dedicated.properties, *quorum.controller_args())
        voter = ["--id", 11, "--directory-id", combined.written_directory_id()]
        self.run(self.context.quorate, "quorum", "remove", *voter, *quorum.controller_args())
        dedicated.server.wait_for(dedicated.active, 30)

        combined.server.terminate(60)
        quorum.controller_entries = entries | {"process.roles": "broker", "listeners": f"PLAINTEXT://{broker}"}
        combined.write(old)
        combined.start()
        first_record = ["--topic", "kept", "--partition", 0, "--offset", 0, "--max-messages", 1]
        out = kafka.tool("kafka-console-consumer", "--bootstrap-server", broker, *first_record)
        check("the-record" in out, out)

    def run(self, *words):
        code, out = procs.run([str(word) for word in words], cwd=self.home)
        check(code == 0, f"{words[:3]} ended with {code}: {out}")

    def refusals(self, protocol, entries, jaas=""):
        """Why Kafka and why quorate would not start with these settings; `None` for a side that would."""
        entries = entries | {
            "process.roles": "controller",
            "node.id": 1,
            "controller.listener.names": "CONTROLLER",
            "listeners": "CONTROLLER://127.0.0.1:9093",
            "controller.quorum.voters": "1@127.0.0.1:9093",
            "listener.security.protocol.map": f"CONTROLLER:{protocol}",
            "ssl.client.auth": "required",
            "log.dirs": self.home / "data",
        }
        file = write_properties(
            self.home / "checked.properties", {key: value for key, value in entries.items() if value is not None}
        )
        jaas_file = self.home / "checked.conf"
        jaas_file.write_text(jaas, encoding="utf-8")
        if not self.stock_checks:
            self.stock_checks = StockKafka(self.home / "stock", self.home, self.context.kafka)
            self.stock_checks.run_command("format", "--config", file, "--cluster-id", CLUSTER_ID)

        self.stock_checks.run_command("jaas", jaas_file)
        environment = {"KAFKA_OPTS": f"-Djava.security.auth.login.config={jaas_file}"}
        code, out = procs.run([self.context.quorate, "info", "--config", file], env=environment)
        check(code in (0, 1), out)
        return self.stock_checks.run_command("start", file), out if code else None

    def compare_clients(self, clients):
        results = []
        for listener, key, login in clients:
            stock, ours = (self.identify(addresses[listener], key, login) for addresses in self.addresses)
            check(stock == ours, f"{key or login} at {listener}: stock {stock}, ours {ours}")
            results.append(stock)

        accepted = [result for result in results if result]
        check(
            None in results and {is_allowed for _, is_allowed in accepted} == {True, False},
            f"a verdict is missing: {results}",
        )
        return f"{len(accepted)} of {len(results)} clients accepted: {sorted(set(accepted))}"

    def identify(self, address, key, login):
        """A client's principal, and whether it may describe ACLs; `None` if the client is rejected."""
        tls = ssl.create_default_context(cafile=self.authority.trust)
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if key:
            tls.load_cert_chain(key)

        with wire.Connection(address) as connection:
            connection.socket = tls.wrap_socket(connection.socket, server_hostname="127.0.0.1")

            def call(api, body):
                connection.send(wire.framed(wire.header(api, 1) + body))
                return (connection.receive() or b"")[4:]

            if login:
                call(SASL_HANDSHAKE, b"\0\x05PLAIN")
                if call(SASL_AUTHENTICATE, wire.framed(f":{login}".replace(":", "\0").encode()))[:2] != b"\0\0":
                    return None
            if not (acls := call(DESCRIBE_ACLS, struct.pack(">bhbhhbb", 1, -1, 1, -1, -1, 1, 1))):
                return None

            # The owner of a new delegation token is the client's principal. It follows the error code and the type "User".
            token = call(CREATE_DELEGATION_TOKEN, struct.pack(">iq", 0, -1))
            name = token[10 : 10 + int.from_bytes(token[8:10], "big")].decode()
            return name, acls[4:6] == b"\0\0"


def compare_verdicts(refusals):
    """Checks that both sides or neither refused each case."""
    different = {case: both for case, both in refusals.items() if both.count(None) == 1}
    check(not different, different)
    accepted = sum(both == (None, None) for both in refusals.values())
    check(0 < accepted < len(refusals), refusals)
    return f"both accept {accepted} of {len(refusals)}"
