"""Runs the containers and units in `deploy/` as local processes, with their own commands and environments.

Only what isolation would provide is replaced: each `host:port` becomes a free port of the loopback interface, and each
volume a directory.
"""

import json
import os
import re
import shlex
from dataclasses import dataclass, field

from .clusters import ROOT
from .procs import Server, free_ports, run
from .steps import check

DEPLOY = ROOT / "deploy"
COMPOSE_FILE = DEPLOY / "compose.yaml"
MANIFEST = DEPLOY / "kubernetes" / "quorate-tls.yaml"
CREATE_CERTIFICATES = DEPLOY / "create-certificates"
SERVICE_MANIFEST = ROOT / "examples" / "tenant_service" / "kubernetes.yaml"
UNIT = DEPLOY / "systemd" / "quorate.service"
NAMESPACE = "streams"
TLS_DIRECTORY = "/etc/quorate/tls"

# The host is empty or 0.0.0.0 in the address of a listener.
ADDRESS = re.compile(r"(?:^|(?<=[/@, ]))([\w.-]*):(\d+)(?=,|$)")


@dataclass
class Container:
    host: str
    argv: list
    environment: dict
    volume: str
    published_ports: dict = field(default_factory=dict)  # the container's port by that of the machine


def read_image():
    """The entry point, the default arguments and the environment of the last stage of the Dockerfile."""
    stage = (DEPLOY / "Dockerfile").read_text().rpartition("\nFROM ")[2]

    def arguments(instruction):
        return re.findall(rf"^{instruction} (.*)$", stage, re.MULTILINE)

    environment = dict(pair.split("=", 1) for line in arguments("ENV") for pair in shlex.split(line))
    return json.loads(arguments("ENTRYPOINT")[-1]), json.loads(arguments("CMD")[-1]), environment


def compose_container(name, service, shell=None):
    """A service of the Compose file, with the variables of the `shell`. One with an image of its own has no command."""

    def interpolate(value):
        return re.sub(r"\$\{(\w+):-(\w*)\}", lambda found: (shell or {}).get(found[1], found[2]), value)

    entry_point, arguments, environment = read_image() if "build" in service else ([], [], {})
    ports = dict(tuple(port.split(":")[-2:]) for port in service["ports"])
    argv = entry_point + service.get("command", arguments)
    own = {key: interpolate(value) for key, value in service["environment"].items()}
    return Container(name, argv, environment | own, service["volumes"][0].split(":")[1], ports)


def pod_container(stateful_set, index):
    """A pod of the StatefulSet, with the name of its own Service. It has none of its ConfigMaps."""
    spec = stateful_set["spec"]
    [container] = spec["template"]["spec"]["containers"]
    fields = {"metadata.namespace": NAMESPACE, "metadata.labels['apps.kubernetes.io/pod-index']": str(index)}

    # A value can refer to the variables before it.
    variables = {}
    for entry in container["env"]:
        value = entry["value"] if "value" in entry else fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
        variables[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], value)

    entry_point, arguments, environment = read_image()
    host = f"{stateful_set['metadata']['name']}-{index}.{NAMESPACE}.svc"
    argv = entry_point + container.get("args", arguments)
    return Container(host, argv, environment | variables, container["volumeMounts"][0]["mountPath"])


def unit_container():
    """The systemd unit with the example of its environment file."""

    def read(path):
        return dict(re.findall(r"^(\w+)='?(.*?)'?$", path.read_text(), re.MULTILINE))

    unit, environment = read(UNIT), read(UNIT.with_name("quorate-tls.env"))
    return Container("one.example.com", unit["ExecStart"].split(), environment, f"/var/lib/{unit['StateDirectory']}")


class LocalEngine:
    """The ports and volumes of a group of containers. `hosts` are the names that resolve."""

    def __init__(self, context, hosts):
        self.context = context
        self.hosts = set(hosts)
        self.ports = {}
        self.tls = context.directory("tls")
        if not (self.tls / "ca.pem").exists():
            code, out = run([str(CREATE_CERTIFICATES), str(self.tls), "controller=IP:127.0.0.1", "backup", "stranger"])
            check(code == 0, out)

    def command_config(self, role, text=None):
        """The options of a command that has the certificate of this role in its client.properties."""
        text = text or UNIT.with_name("client.properties").read_text()
        path = self.tls / f"{role}.properties"
        path.write_text(text.replace(TLS_DIRECTORY, str(self.tls / role)))
        return ["--command-config", str(path)]

    def port(self, host, port):
        check(host in self.hosts, f"{host} is not the name of a container")
        if (host, int(port)) not in self.ports:
            self.ports[host, int(port)] = free_ports(1)
        return self.ports[host, int(port)]

    def address(self, host, port):
        return f"127.0.0.1:{self.port(host, port)}"

    def volume(self, container):
        return self.context.directory(container.host) / "volume"

    def environment(self, container):
        def replace_address(found):
            host, port = found.groups()
            if host in ("", "0.0.0.0"):
                return f"{host}:{self.port(container.host, port)}"
            if host == "127.0.0.1":
                return self.address(container.host, container.published_ports[port])
            return self.address(host, port)

        def replace(value):
            value = value.replace(TLS_DIRECTORY, str(self.tls / "controller"))
            return ADDRESS.sub(replace_address, value).replace(container.volume, str(self.volume(container)))

        return {name: replace(value) for name, value in container.environment.items()}

    def controller(self, container):
        """The process of a controller, which is not started yet. Its volume is a new file system."""
        check(os.path.basename(container.argv[0]) == "quorate", f"the command is {container.argv}")
        (self.volume(container) / "lost+found").mkdir(parents=True)
        argv = [self.context.quorate, *container.argv[1:]]
        log = self.context.log(container.host)
        return self.context.server(Server(container.host, argv, log, env=self.environment(container)))

    def stock_broker(self, container):
        """The process of a broker, configured and formatted by the class that the image apache/kafka runs for that."""
        kafka, home = self.context.kafka, self.context.directory(container.host)
        for name in ("default", "mounted", "final"):
            (home / name).mkdir()
        for name in ("log4j2.yaml", "tools-log4j2.yaml"):
            (home / "default" / name).touch()

        setup = kafka.java("kafka.docker.KafkaDockerWrapper", "ERROR", 160, "-XX:TieredStopAtLevel=1")
        setup += ["setup", "-D", str(home / "default"), "-M", str(home / "mounted"), "-F", str(home / "final")]
        code, out = run(setup, seconds=120, env={"PATH": os.environ["PATH"], **self.environment(container)})
        check(code == 0, f"the setup of the image ended with {code}: {out[-600:]}")

        properties = home / "final" / "server.properties"
        return self.context.server(kafka.server(container.host, properties, self.context.log(container.host), 256))
