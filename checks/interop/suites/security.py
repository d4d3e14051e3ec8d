"""SASL listeners, ACLs, credentials and delegation tokens on brokers and controllers."""

import re
import ssl

from harness.certs import Authority
from harness.controllers import in_parallel
from harness.full_cluster import FullCluster, FullClusterSuite
from harness.procs import wait_for_value, wait_until
from harness.steps import Skipped, check, one_line, step, without_traces
from harness.stock import write_properties

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule"
EVERYWHERE = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS;User:admin;User:controllers;User:brokers",
    "delegation.token.secret.key": "the-secret-of-this-cluster",
    "listener.security.protocol.map": "CONTROLLER:SASL_SSL,PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT",
    "sasl.mechanism.controller.protocol": "PLAIN",
    "listener.name.controller.ssl.truststore.type": "PEM",
}
CONTROLLERS = {
    "quorate.protected.topics": "vault",
    "listener.name.controller.sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
    "listener.name.controller.plain.sasl.jaas.config": (
        f'{PLAIN} required username="controllers" password="controllers-secret" user_controllers="controllers-secret"'
        ' user_brokers="café-brokers" user_admin="admin-secret" user_dave="dave-secret" user_zoe="café";'
    ),
    "listener.name.controller.scram-sha-256.sasl.jaas.config": f"{SCRAM} required;",
    "listener.name.controller.ssl.keystore.type": "PEM",
}
BROKERS = {
    "listener.name.controller.plain.sasl.jaas.config": (
        f'{PLAIN} required username="brokers" password="café-brokers";'
    ),
}
SASL = {
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
    "listener.name.sasl.plain.sasl.jaas.config": (
        f'{PLAIN} required user_admin="admin-secret" user_carol="carol-secret" user_dave="dave-secret";'
    ),
    "listener.name.sasl.scram-sha-256.sasl.jaas.config": f"{SCRAM} required;",
}

SHORT = {"request.timeout.ms": 8000, "default.api.timeout.ms": 15000}  # for tools whose login or request is rejected


class SecuritySuite(FullClusterSuite):
    """SASL/PLAIN and SCRAM, ACLs and delegation tokens, enforced by brokers and controllers."""

    NAME = "security"

    token = None
    authority = None
    users = 0

    @property
    def sasl(self):
        return ",".join(broker.sasl_address for broker in self.cluster.brokers.values())

    def login(self, user, mechanism="SCRAM-SHA-256", password=None):
        """The configuration with which librdkafka logs in as that user."""
        return {
            "bootstrap.servers": self.sasl,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": mechanism,
            "sasl.username": user,
            "sasl.password": password or f"{user}-secret",
        }

    def command_config(self, user, mechanism="SCRAM-SHA-256", password=None, more="", entries=None):
        """A properties file with which Kafka's tools log in as that user."""
        module = PLAIN if mechanism == "PLAIN" else SCRAM
        self.users += 1
        return write_properties(
            self.context.directory("users") / f"{user}-{self.users}.properties",
            {
                "security.protocol": "SASL_PLAINTEXT",
                "sasl.mechanism": mechanism,
                "sasl.jaas.config": f'{module} required username="{user}" password="{password or user + "-secret"}" {more};',
                **(entries or {}),
            },
        )

    def controllers_config(self, user, mechanism="PLAIN", authority=None, **kwargs):
        """The same for tools that connect to controllers: over TLS, with one trusted CA."""
        entries = {
            "security.protocol": "SASL_SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": (authority or self.authority).trust,
            **SHORT,
        }
        return self.command_config(user, mechanism, entries=entries, **kwargs)

    def as_user(self, name, user, *args, mechanism="SCRAM-SHA-256", **kwargs):
        """Runs a tool as that user through the SASL listeners; returns its output."""
        words = ["--bootstrap-server", self.sasl, "--command-config", self.command_config(user, mechanism)]
        return self.kafka.tool(name, *words, *args, **kwargs)

    def attempt(self, user, topic, group="readers", **kwargs):
        """Produces and consumes a record as that user; returns the errors."""
        return self.cluster.stream("attempt", topic, group, config=self.login(user, **kwargs))

    def acls(self, *args, **kwargs):
        return self.cluster.broker_tool("kafka-acls", *args, **kwargs)

    # -- start --------------------------------------------------------------------------------
    @step("a cluster starts with an authorizer, SASL_SSL controllers, and a user created by format", setup=True)
    def start(self):
        users = ["--add-scram", "SCRAM-SHA-256=[name=alice,password=alice-secret]"]
        self.authority = Authority(self.context.directory("certificates"), "authority")
        everywhere = EVERYWHERE | {"listener.name.controller.ssl.truststore.location": self.authority.trust}
        controllers = CONTROLLERS | {"listener.name.controller.ssl.keystore.location": self.authority.server()}
        self.cluster = FullCluster(
            self.context, None, everywhere | controllers, everywhere | BROKERS | SASL, sasl=True, format_args=users
        )
        self.cluster.admin_config = self.controllers_config("admin")
        self.cluster.format()
        self.cluster.start()
        self.cluster.start_brokers()
        in_parallel(
            lambda: self.cluster.assign("vault", "4:5:6"),
            lambda: self.cluster.assign("public", "4:5:6"),
            lambda: self.cluster.broker_tool(
                "kafka-configs", "--entity-type", "users", "--entity-name", "bob", "--alter",
                "--add-config", "SCRAM-SHA-256=[password=bob-secret]",
            ),
        )  # fmt: skip
        self.cluster.wait_until_in_sync("vault")
        return f"{self.sasl}"

    # -- authentication -----------------------------------------------------------------------
    @step("controllers, brokers and tools log in to controllers over TLS; invalid logins are rejected", needs=["start"])
    def logins_at_controllers(self):
        roles = {**dict.fromkeys((1, 2, 3), ("Leader", "Follower")), **dict.fromkeys((4, 5, 6), ("Observer",))}
        self.cluster.wait_for_roles(roles)
        other_authority = Authority(self.context.directory("certificates"), "other")
        plain = write_properties(self.context.directory("users") / "plain.properties", SHORT)
        # Tools of Kafka 4.0 retry a request for the controllers until a timeout, because it is denied, too.
        denied = "ClusterAuthorizationException" if self.kafka.release > (4, 0) else "TimeoutException"
        attempts = {
            "admin": (self.controllers_config("admin"), "LeaderId"),
            "a wrong password": (self.controllers_config("admin", password="guess"), "SaslAuthenticationException"),
            "SCRAM, without permission": (self.controllers_config("alice", "SCRAM-SHA-256"), denied),
            "PLAIN, without permission": (self.controllers_config("dave"), denied),
            "a password in UTF-8, without permission": (self.controllers_config("zoe", password="café"), denied),
            "the same password, decoded as Unicode": (
                self.controllers_config("zoe", password="caf\\u00e9"),
                "SaslAuthenticationException",
            ),
            "an unknown CA": (
                self.controllers_config("admin", authority=other_authority),
                "SslAuthenticationException",
            ),
            "no TLS, no login": (plain, "TimeoutException"),
        }
        words = ["--bootstrap-controller", self.cluster.reachable_controllers, "--command-config"]

        def describe_status(config):
            return self.kafka.tool("kafka-metadata-quorum", *words, config, "describe", "--status", ok=False)

        outs = in_parallel(*[lambda config=config: describe_status(config) for config, _ in attempts.values()])
        for (who, (_, message)), out in zip(attempts.items(), outs):
            check(message in out, f"no {message} for {who}: {one_line(without_traces(out), 600)}")
        return "; ".join(f"{who}: {message}" for who, (_, message) in attempts.items())

    @step("users log in with PLAIN and SCRAM; a wrong password is rejected", needs=["start"])
    def logins(self):
        alice, bob, carol, wrong = in_parallel(
            lambda: self.as_user("kafka-topics", "alice", "--list"),
            lambda: self.as_user("kafka-topics", "bob", "--list"),
            lambda: self.as_user("kafka-topics", "carol", "--list", mechanism="PLAIN"),
            lambda: self.attempt("alice", "vault", password="guess"),
        )
        check((alice.strip(), bob.strip(), carol.strip()) == ("", "", ""), f"{alice} {bob} {carol}")
        check("_AUTHENTICATION" in wrong["errors"] and wrong["produce"] is not None, wrong)
        admin = self.as_user("kafka-topics", "admin", "--list", mechanism="PLAIN")
        check({"vault", "public"} <= set(admin.split()), admin)
        return f"three see no topics, the super user all; a wrong password: {wrong['errors']}"

    @step("without ACLs, neither records nor admin requests are allowed", needs=["logins"])
    def denied(self):
        data, create, config, acls, features = in_parallel(
            lambda: self.attempt("alice", "vault"),
            lambda: self.as_user("kafka-topics", "alice", "--create", "--topic", "mine", ok=False),
            lambda: self.as_user(
                "kafka-configs", "alice", "--entity-type", "topics", "--entity-name", "vault", "--alter",
                "--add-config", "retention.ms=1", ok=False,
            ),
            lambda: self.as_user("kafka-acls", "alice", "--add", "--allow-principal", "User:alice", "--topic", "*", ok=False),
            lambda: self.as_user("kafka-features", "alice", "upgrade", "--feature", "group.version=1", ok=False),
        )  # fmt: skip
        check(data["produce"] == "TOPIC_AUTHORIZATION_FAILED" and "AUTHORIZATION_FAILED" in str(data["consume"]), data)
        check("TopicAuthorizationException" in create, create)
        check("TopicAuthorizationException" in config, config)
        check("ClusterAuthorizationException" in acls, acls)
        check("Could not upgrade group.version to 1." in features, features)
        return " | ".join(one_line(out, 110) for out in (data, create, config, acls, features))

    # -- ACLs ---------------------------------------------------------------------------------
    @step("kafka-acls adds ACLs, and shows the same ones through brokers and controllers", needs=["start"])
    def add_acls(self):
        allow = ["--add", "--allow-principal"]
        self.acls(*allow, "User:alice", "--producer", "--consumer", "--topic", "vault", "--group", "readers")
        in_parallel(
            lambda: self.acls(*allow, "User:*", "--producer", "--consumer", "--topic", "public", "--group", "*"),
            lambda: self.acls("--add", "--deny-principal", "User:bob", "--operation", "Write", "--topic", "public"),
            lambda: self.acls(
                *allow, "User:bob", "--operation", "Create", "--topic", "bob-", "--resource-pattern-type", "prefixed"
            ),
            lambda: self.cluster.controller_tool(
                "kafka-acls", *allow, "User:carol", "--operation", "Alter", "--cluster"
            ),
        )

        def list_acls():
            outs = in_parallel(
                lambda: self.acls("--list"), lambda: self.cluster.controller_tool("kafka-acls", "--list")
            )
            return [sorted(re.findall(r"\(principal=.*?\)", out)) for out in outs]

        listed = wait_for_value(
            list_acls, lambda both: both[0] == both[1] and len(both[0]) >= 10, 30, "equal lists of at least 10 ACLs"
        )
        return f"{len(listed[0])} ACLs; {listed[0][0]}"

    @step("allowed operations succeed, denied ones fail, and a denial takes precedence", needs=["add_acls"])
    def enforced(self):
        wait_until(lambda: self.attempt("alice", "vault")["produce"] is None, 30, "alice's ACL")
        alice, bob, public, alice_public = in_parallel(
            lambda: self.attempt("alice", "vault"),
            lambda: self.attempt("bob", "vault"),
            lambda: self.attempt("bob", "public"),
            lambda: self.attempt("alice", "public"),
        )
        check((alice["produce"], alice["consume"]) == (None, None), alice)
        check(bob["produce"] == "TOPIC_AUTHORIZATION_FAILED" and bob["consume"] is not None, bob)
        check(public["produce"] == "TOPIC_AUTHORIZATION_FAILED", public)
        check((alice_public["produce"], alice_public["consume"]) == (None, None), alice_public)
        return f"alice {alice}, bob {bob}, bob at the open topic {public}"

    @step("controllers check the permissions of the client, not of the broker", needs=["add_acls"])
    def enforced_by_controllers(self):
        bob, bob_other, carol, alice, deleted = in_parallel(
            lambda: self.as_user("kafka-topics", "bob", "--create", "--topic", "bob-one", ok=False),
            lambda: self.as_user("kafka-topics", "bob", "--create", "--topic", "other", ok=False),
            lambda: self.as_user(
                "kafka-configs", "carol", "--entity-type", "users", "--entity-name", "erin", "--alter",
                "--add-config", "SCRAM-SHA-256=[password=erin-secret]", mechanism="PLAIN", ok=False,
            ),
            lambda: self.as_user(
                "kafka-configs", "alice", "--entity-type", "clients", "--entity-name", "app", "--alter",
                "--add-config", "producer_byte_rate=1", ok=False,
            ),
            lambda: self.as_user("kafka-topics", "admin", "--create", "--topic", "admins", mechanism="PLAIN", ok=False),
        )  # fmt: skip
        check("Created topic bob-one" in bob, bob)
        check("TopicAuthorizationException" in bob_other, bob_other)
        check("Completed updating config for user erin" in carol, carol)
        check("ClusterAuthorizationException" in alice, alice)
        check("Created topic admins" in deleted, deleted)
        return " | ".join(one_line(out, 100) for out in (bob, bob_other, carol, alice))

    @step("an ACL for a network applies to its addresses, on brokers and controllers", needs=["enforced"])
    def networks(self):
        if self.kafka.release < (4, 4):
            raise Skipped("ACLs for networks need Kafka 4.4")
        deny = [
            "--deny-principal",
            "User:alice",
            "--deny-host",
            "127.0.0.0/8",
            "--operation",
            "Write",
            "--topic",
            "public",
        ]
        allow = ["--allow-principal", "User:alice", "--operation", "Create", "--topic", "near"]
        in_parallel(
            lambda: self.acls("--add", *deny),
            lambda: self.acls("--add", *allow, "--allow-host", "10.0.0.0/8"),
        )
        wait_until(
            lambda: self.attempt("alice", "public")["produce"] == "TOPIC_AUTHORIZATION_FAILED", 30, "a denied record"
        )
        create = ["kafka-topics", "alice", "--create", "--topic", "near"]
        far = self.as_user(*create, ok=False)
        check("TopicAuthorizationException" in far, far)
        self.acls("--add", *allow, "--allow-host", "127.0.0.0/16")
        near = self.as_user(*create)
        check("Created topic near" in near, near)
        wrong = self.acls("--add", *allow, "--allow-host", "127.0.0.0/99", ok=False)
        check("Invalid CIDR notation" in wrong, wrong)
        self.acls("--remove", "--force", *deny)
        return " | ".join(one_line(out, 100) for out in (far, near, wrong))

    @step("a removed ACL has no effect any more", needs=["enforced"])
    def removed(self):
        self.acls("--remove", "--force", "--allow-principal", "User:alice", "--operation", "Write", "--topic", "vault")

        def denied():
            seen = self.attempt("alice", "vault")
            return seen if seen["produce"] == "TOPIC_AUTHORIZATION_FAILED" and seen["consume"] is None else None

        return wait_until(denied, 60, "rejection of alice's record")

    @step("a user whose credential was deleted cannot log in", needs=["enforced"])
    def deleted_credential(self):
        words = ["--entity-type", "users", "--entity-name", "bob", "--alter", "--delete-config", "SCRAM-SHA-256"]
        self.cluster.broker_tool("kafka-configs", *words)

        def rejected():
            seen = self.attempt("bob", "public")
            return seen if "_AUTHENTICATION" in seen["errors"] else None

        return wait_until(rejected, 60, "rejection of bob's password")

    # -- tokens -------------------------------------------------------------------------------
    @step("kafka-delegation-tokens creates a token for alice; she can describe it, dave cannot", needs=["logins"])
    def token_create(self):
        words = ["--create", "--max-life-time-period", -1, "--renewer-principal", "User:carol"]
        created = self.as_user("kafka-delegation-tokens", "alice", *words)
        found = re.search(r"^(\S{22})\s+(\S{88})\s", created, re.MULTILINE)
        check(found, created)
        self.token = found[1], found[2]
        listed = wait_for_value(
            lambda: self.as_user("kafka-delegation-tokens", "alice", "--describe", "--owner-principal", "User:alice"),
            lambda out: self.token[0] in out,
            30,
            f"token {self.token[0]}",
        )
        dave = self.as_user(
            "kafka-delegation-tokens", "dave", "--describe", "--owner-principal", "User:alice", mechanism="PLAIN"
        )
        check(self.token[0] not in dave, dave)
        return one_line(listed, 200)

    @step("a client logs in with the token, but cannot create another one", needs=["token_create", "add_acls"])
    def token_login(self):
        config = self.token_config()
        listed = self.kafka.tool("kafka-topics", "--bootstrap-server", self.sasl, "--command-config", config, "--list")
        check("vault" in listed.split(), listed)
        words = [
            "--bootstrap-server",
            self.sasl,
            "--command-config",
            config,
            "--create",
            "--max-life-time-period",
            "-1",
        ]
        rejected = self.kafka.tool("kafka-delegation-tokens", *words, ok=False)
        check("DelegationTokenAuthorization" in rejected or "not allowed" in rejected, rejected)
        return f"sees {listed.split()}; {one_line(rejected, 140)}"

    def token_config(self):
        token, hmac = self.token
        return self.command_config(token, password=hmac, more='tokenauth="true"')

    @step("the renewer can renew the token, others cannot; an expired token is rejected", needs=["token_login"])
    def token_expire(self):
        renew = ["--renew", "--renew-time-period", "3600000", "--hmac", self.token[1]]
        renewed, rejected = in_parallel(
            lambda: self.as_user("kafka-delegation-tokens", "carol", *renew, mechanism="PLAIN"),
            lambda: self.as_user("kafka-delegation-tokens", "dave", *renew, mechanism="PLAIN", ok=False),
        )
        check("Completed renew operation" in renewed, renewed)
        check("DelegationTokenOwnerMismatch" in rejected, rejected)
        expired = self.as_user(
            "kafka-delegation-tokens", "alice", "--expire", "--expiry-time-period", "-1", "--hmac", self.token[1]
        )
        check("Completed expire operation" in expired, expired)
        words = ["--bootstrap-server", self.sasl, "--command-config", self.token_config(), "--list"]

        def shut():
            out = self.kafka.tool("kafka-topics", *words, ok=False)
            return out if "SaslAuthenticationException" in out else None

        out = wait_until(shut, 60, "rejection of the token")
        return f"{one_line(renewed, 100)} | {one_line(rejected, 100)} | {one_line(expired, 100)} | {one_line(out, 100)}"

    # -- audit and certificates ---------------------------------------------------------------
    def our_logs(self):
        """The logs of all controllers; the step is skipped unless all of them are ours."""
        if any(node.kind != "quorate" for node in self.cluster.nodes.values()):
            raise Skipped("Kafka's controllers have no such feature")
        return "".join(server.text() for server in self.cluster.servers())

    @step(
        "changes and denials are logged with the client and its broker, and without secrets",
        needs=["enforced_by_controllers"],
    )
    def audit(self):
        expected = [
            "result=succeeded request=CreateTopics resource=Topic:bob-one principal=User:bob host=127.0.0.1 .*broker_principal=User:brokers ",
            "result=denied error=TOPIC_AUTHORIZATION_FAILED request=CreateTopics resource=Topic:other principal=User:bob ",
            "result=succeeded request=AlterUserScramCredentials resource=User:erin principal=User:carol ",
            "result=succeeded request=CreateAcls resource=Cluster:kafka-cluster principal=User:admin .*ALLOW ALTER to User:carol",
        ]
        for line in expected:
            wait_until(lambda line=line: re.search(line, self.our_logs()), 30, line)
        secrets = ["-secret", *(self.token[1:] if self.token else ())]
        check(not any(secret in self.our_logs() for secret in secrets), "a secret is in a log")
        return re.search(f"{expected[0]}.*", self.our_logs())[0]

    @step(
        "a super user cannot delete a protected topic, or set a controller's keystore; a broker's can be set",
        needs=["start"],
    )
    def refusals(self):
        self.our_logs()

        def set_keystore(tool, node, listener):
            words = ["--entity-type", "brokers", "--entity-name", node, "--alter", "--add-config"]
            return tool("kafka-configs", *words, f"listener.name.{listener}.ssl.keystore.type=PEM", ok=False)

        deleted, controller, broker = in_parallel(
            lambda: self.cluster.topics("--delete", "--topic", "vault", ok=False),
            lambda: set_keystore(self.cluster.controller_tool, 1, "controller"),
            lambda: set_keystore(self.cluster.broker_tool, 4, "sasl"),
        )
        check("PolicyViolationException" in deleted and "is protected by quorate.protected.topics" in deleted, deleted)
        check("reloads its key and trust stores when their files change" in controller, controller)
        check("Completed updating config for broker 4" in broker, broker)
        return " | ".join(one_line(without_traces(out), 160) for out in (deleted, controller, broker))

    @step("controllers present a renewed certificate without a signal", needs=["start"])
    def renewed_certificate(self):
        self.our_logs()
        self.authority.server()
        renewed = ssl.PEM_cert_to_DER_cert((self.authority.directory / "server.crt").read_text())

        def presented(node):
            host, port = node.address.rsplit(":", 1)
            return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate((host, int(port))))

        wait_until(
            lambda: all(presented(node) == renewed for node in self.cluster.nodes.values()),
            30,
            "the new certificate",
            every=0.5,
        )
        return f"{len(self.cluster.nodes)} controllers"

    # -- the end ------------------------------------------------------------------------------
    @step("ACLs and credentials are in the log, and a restart of all controllers restores the ACLs", needs=["add_acls"])
    def restart(self):
        before = sorted(re.findall(r"\(principal=.*?\)", self.acls("--list")))
        self.cluster.crash()
        self.cluster.start()
        self.cluster.leader()
        after = sorted(re.findall(r"\(principal=.*?\)", self.cluster.controller_tool("kafka-acls", "--list")))
        check(before == after, f"{before} {after}")
        node = self.cluster.nodes[1]
        outs = in_parallel(*[
            lambda f=f: self.kafka.tool("kafka-dump-log", "--cluster-metadata-decoder", "--files", f)
            for f in sorted(node.metadata_dir.glob("*.log"))
        ])  # fmt: skip
        everything = "\n".join(outs)
        for name in ("ACCESS_CONTROL_ENTRY_RECORD", "USER_SCRAM_CREDENTIAL_RECORD"):
            check(name in everything, f"no {name}")
        return f"{len(after)} ACLs before and after"
