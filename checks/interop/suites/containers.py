"""The files in `deploy/`: they are valid, and their commands and environments start a cluster."""

import dataclasses
import json
import re
import shlex
import shutil
import socket
import urllib.request

from harness import containers
from harness.clients import HOME, SCRIPTS
from harness.containers import COMPOSE_FILE, MANIFEST, SERVICE_MANIFEST, UNIT, LocalEngine
from harness.procs import run, wait_for_value, wait_until
from harness.steps import Skipped, check, step

CONTROLLER_PORT = 9093
HTTP_PORT = 9404
KUBERNETES_VERSION = "1.34"


def http_status(address, path):
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with without_proxy.open(f"http://{address}{path}", timeout=5) as response:
            return response.status
    except OSError as error:
        return getattr(error, "code", None)


class ContainersSuite:
    """The Compose file, the StatefulSet and the systemd unit, as local processes."""

    NAME = "containers"
    CONTROLLER_KINDS = ("quorate",)

    def __init__(self, context):
        self.context = context

    def stop(self):
        """The context stops all processes."""

    def run_linter(self, program, *arguments):
        code, out = run([str(self.linters / program), *map(str, arguments)], seconds=120)
        check(code == 0, out)
        return out

    def read_yaml(self, path):
        return json.loads(self.run_linter("python", SCRIPTS / "read_yaml.py", path))

    def wait_for_voters(self, engine, members, *options):
        """Waits until the voters are the present directories of these containers."""
        addresses = ",".join(engine.address(member.host, CONTROLLER_PORT) for member in members)

        def voters():
            code, out = run(
                [str(self.context.quorate), "quorum", "status", "--json", "--bootstrap-controller", addresses, *options]
            )
            return [voter["directoryId"] for voter in json.loads(out)["voters"]] if code == 0 else []

        def are_members(ids):
            files = [engine.volume(member) / "meta.properties" for member in members]
            return len(ids) == len(files) and all(
                file.exists() and id in file.read_text() for id, file in zip(ids, files)
            )

        return wait_for_value(voters, are_members, 60, "quorum of all controllers")

    def check_permissions(self, engine, member):
        """The backup job needs the ACL of the guide, and neither a stranger nor an anonymous client may do anything."""
        connect = ["--bootstrap-controller", engine.address(member.host, CONTROLLER_PORT)]

        def succeeds(role, *words):
            options = engine.command_config(role) if role else []
            return run([str(self.context.quorate), *words, *connect, *options], seconds=60)[0] == 0

        backup = ["backup", "--output", str(self.context.directory("backups") / member.host)]
        check(not succeeds("backup", *backup), "a backup without the ACL")
        acl = ["--principal", "User:CN=backup", "--operation", "Read", "--topic", "quorate:observer"]
        check(succeeds("controller", "acls", "add", *acl) and succeeds("backup", *backup), "no backup with the ACL")
        for role in ("stranger", None):
            check(not succeeds(role, *backup) and not succeeds(role, "acls", "add", *acl), f"{role} is admitted")

    @step("the linters are installed", setup=True)
    def install_linters(self):
        self.linters = self.context.clients.install_packages("linters", HOME / "linter-requirements.txt")

    @step("the Compose file follows the Compose specification")
    def compose_schema(self):
        return self.run_linter("check-jsonschema", "--builtin-schema", "vendor.compose-spec", COMPOSE_FILE)

    @step("the manifests follow the schemas of Kubernetes, without unknown fields")
    def kubernetes_schema(self):
        for manifest in (MANIFEST, SERVICE_MANIFEST):
            out = self.run_linter(
                "kubernetes-validate", "--strict", "--kubernetes-version", KUBERNETES_VERSION, manifest
            )
            check(out.count(" passed ") == len(self.read_yaml(manifest)), out)

    @step("the network policy selects the controllers, admits them and the backup job, and leaves only HTTP open")
    def network_policy(self):
        specs = {document["kind"]: document.get("spec") for document in self.read_yaml(MANIFEST)}
        controller = specs["StatefulSet"]["template"]
        backup = specs["CronJob"]["jobTemplate"]["spec"]["template"]
        ports = {port["name"]: port["containerPort"] for port in controller["spec"]["containers"][0]["ports"]}

        policy = specs["NetworkPolicy"]
        sources = {port["port"]: rule.get("from") for rule in policy["ingress"] for port in rule["ports"]}
        check(policy["podSelector"]["matchLabels"] == controller["metadata"]["labels"], policy["podSelector"])
        check(sources.keys() == set(ports.values()) and sources[ports["http"]] is None, sources)

        admitted = [source["podSelector"]["matchLabels"] for source in sources[ports["controller"]]]
        expected = [controller["metadata"]["labels"], backup["metadata"]["labels"], {"quorate-client": "true"}]
        check(admitted == expected, admitted)

    @step("systemd-analyze finds nothing wrong with the unit")
    def unit_is_valid(self):
        if not shutil.which("systemd-analyze"):
            raise Skipped("systemd-analyze is not installed")

        # It checks that the program exists. An unknown key is only a warning.
        unit = self.context.directory("unit") / UNIT.name
        unit.write_text(UNIT.read_text().replace(containers.unit_container().argv[0], str(self.context.quorate)))
        code, out = run(["systemd-analyze", "verify", str(unit)])
        check(code == 0 and UNIT.name not in out, out)

    @step(
        "the command of the unit reports its start while the other initial voters are missing, reloads, and ends with 0"
    )
    def unit_starts(self):
        unit = containers.unit_container()
        engine = LocalEngine(self.context, [f"{name}.example.com" for name in ("one", "two", "three")])
        server = engine.controller(unit)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
            server.env["NOTIFY_SOCKET"] = str(self.context.directory("unit") / "notify")
            systemd.bind(server.env["NOTIFY_SOCKET"])
            systemd.settimeout(30)
            server.start()
            while systemd.recv(1024) != b"READY=1":
                pass

            # The command may need no program other than the shell.
            reload = re.search(r"^ExecReload=(.*)$", UNIT.read_text(), re.MULTILINE)[1]
            words = shlex.split(reload.replace("${MAINPID}", str(server.process.pid)))
            check(words[0] == "/bin/sh" and run(words, env={"PATH": "/nowhere"})[0] == 0, reload)
            server.wait_for("SIGHUP: reloaded", 30)
            code = server.terminate(30)
        check(code == 0, f"exit code {code}")

    @step("three units form a cluster that is closed to strangers")
    def unit_cluster(self):
        hosts = [f"{name}.example.com" for name in ("one", "two", "three")]
        engine = LocalEngine(self.context, hosts)
        members = [dataclasses.replace(containers.unit_container(), host=host) for host in hosts]
        for node_id, member in enumerate(members, start=1):
            shutil.rmtree(engine.volume(member), ignore_errors=True)
            member.environment |= {"KAFKA_NODE_ID": str(node_id), "KAFKA_QUORATE_BOOTSTRAP_ENABLE": "true"}

        servers = [engine.controller(member).start() for member in members]
        self.wait_for_voters(engine, members, *engine.command_config("controller"))
        self.check_permissions(engine, members[0])
        for server in servers:
            server.terminate(30)

    @step("a lone pod is live and not ready; three are ready; one with a new volume is ready when it is a voter again")
    def stateful_set(self):
        [stateful_set] = [document for document in self.read_yaml(MANIFEST) if document["kind"] == "StatefulSet"]
        [spec] = stateful_set["spec"]["template"]["spec"]["containers"]
        pods = [containers.pod_container(stateful_set, index) for index in range(stateful_set["spec"]["replicas"])]
        engine = LocalEngine(self.context, [pod.host for pod in pods])
        servers = [engine.controller(pod) for pod in pods]
        servers[0].env["KAFKA_QUORATE_BOOTSTRAP_ENABLE"] = "true"
        [client] = [it["data"] for it in self.read_yaml(MANIFEST) if it["metadata"]["name"] == "quorate-client"]
        as_controller = engine.command_config("controller", client["client.properties"])

        def probe(pod, name):
            request = spec[name]["httpGet"]
            [port] = [port["containerPort"] for port in spec["ports"] if port["name"] == request["port"]]
            return http_status(engine.address(pod.host, port), request["path"])

        servers[0].start()
        wait_until(lambda: probe(pods[0], "startupProbe") == 200, 30, "successful startup probe")
        alone = probe(pods[0], "livenessProbe"), probe(pods[0], "readinessProbe")
        check(alone == (200, 503), f"liveness and readiness of a lone pod: {alone}")

        for server in servers[1:]:
            server.start()
        wait_until(lambda: all(probe(pod, "readinessProbe") == 200 for pod in pods), 60, "readiness of all pods")
        before = self.wait_for_voters(engine, pods, *as_controller)
        self.check_permissions(engine, pods[0])

        servers[0].kill()
        shutil.rmtree(engine.volume(pods[0]))
        del servers[0].env["KAFKA_QUORATE_BOOTSTRAP_ENABLE"]
        servers[0].start()
        wait_until(lambda: probe(pods[0], "readinessProbe") == 200, 60, "readiness of the pod with a new volume")

        # The disruption budget now allows this. Without the vote of the new volume, no leader could follow.
        servers[1].kill()
        address = engine.address(pods[0].host, CONTROLLER_PORT)
        health = [
            str(self.context.quorate),
            "health",
            "--without",
            "1",
            "--bootstrap-controller",
            address,
            *as_controller,
        ]
        wait_until(lambda: run(health)[0] == 0, 60, "majority without pod 1")

        # The voters do not change, so only the probe shows that the process runs and handles SIGTERM.
        servers[1].start()
        wait_until(lambda: probe(pods[1], "readinessProbe") == 200, 60, "readiness of the restarted pod")
        after = self.wait_for_voters(engine, pods, *as_controller)

        codes = [server.terminate(30) for server in servers]
        check(codes == [0] * len(pods), f"exit codes {codes}")
        check(not any("unknown key" in server.text() for server in servers), servers[0].text())
        return f"voter 0 had the directory {before[0]}, and has {after[0]}"

    @step("each variable for a directory overrides the one in the image")
    def image_directory(self):
        [compose] = self.read_yaml(COMPOSE_FILE)
        name, service = next((name, it) for name, it in compose["services"].items() if "build" in it)
        container = containers.compose_container(name, service)
        environment = LocalEngine(self.context, compose["services"]).environment(container)

        for variable in ("KAFKA_LOG_DIR", "KAFKA_LOG_DIRS", "KAFKA_METADATA_LOG_DIR"):
            home = self.context.directory(variable)
            moved = {key: str(home / "image") for key in environment if "LOG_DIR" in key}
            command = [str(self.context.quorate), "format", "--standalone", "--cluster-id", environment["CLUSTER_ID"]]
            code, out = run(command, env=environment | moved | {variable: str(home / "own")})
            check(code == 0 and (home / "own" / "meta.properties").exists(), f"{variable}: {out}")

    @step("the health check of Compose fails for a lone controller, and passes for three that may bootstrap")
    def compose_controllers(self):
        [compose] = self.read_yaml(COMPOSE_FILE)
        self.services = compose["services"]
        self.engine = LocalEngine(self.context, self.services)
        members = [containers.compose_container(name, it) for name, it in self.services.items() if "build" in it]
        servers = [self.engine.controller(member) for member in members]

        def is_healthy(member):
            return self.passes_health_check(member, HTTP_PORT)

        servers[0].start().wait_for("asking the other controllers", 30)
        check(not is_healthy(members[0]), "a lone controller is healthy")

        for server in servers[1:]:
            server.start()
        servers[0].wait_for("start node 1 once with KAFKA_QUORATE_BOOTSTRAP_ENABLE=true", 60)

        servers[0].terminate(30)
        first = containers.compose_container(members[0].host, self.services[members[0].host], {"BOOTSTRAP": "true"})
        servers[0].env = self.engine.environment(first)
        servers[0].start()
        wait_until(lambda: all(map(is_healthy, members)), 60, "health of all controllers")
        check(not any("unknown key" in server.text() for server in servers), servers[0].text())
        return f"voters {self.wait_for_voters(self.engine, members)}"

    def passes_health_check(self, container, port):
        test = self.services[container.host]["healthcheck"]["test"][1:]
        local_port = self.engine.port(container.host, port)
        return run([word.replace(str(port), str(local_port)) for word in test])[0] == 0

    @step("the stock brokers of the Compose file take records once they are healthy", needs=["compose_controllers"])
    def compose_broker(self):
        if self.context.kafka.release < (4, 2):
            raise Skipped("a cluster that bootstraps itself has the features of Kafka 4.2")

        brokers = [containers.compose_container(name, it) for name, it in self.services.items() if "image" in it]
        for broker in brokers:
            self.engine.stock_broker(broker).start()
            check(not self.passes_health_check(broker, 9092), "a broker is healthy before it has started")
        wait_until(lambda: all(self.passes_health_check(broker, 9092) for broker in brokers), 120, "healthy brokers")

        # As in the guide, the first record creates the topic. The defaults of the file need all three brokers.
        address = self.engine.address(brokers[0].host, 9092)
        self.context.clients.kcat("-P", "-b", address, "-t", "orders", stdin="first\n")
        read = self.context.clients.kcat("-C", "-b", address, "-t", "orders", "-e", "-q")
        check(read.split() == ["first"], read)
        return "the record is read back"
