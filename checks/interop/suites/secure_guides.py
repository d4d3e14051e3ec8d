"""The files of the pages on running and on security, as they are printed."""

import re

from harness import procs
from harness.clusters import ROOT
from harness.controllers import in_parallel
from harness.procs import Server, free_ports, wait_until
from harness.runbook import STEP
from harness.steps import check, step

GUIDES = ROOT / "docs" / "operations"
FILE = re.compile(r"^```properties\n# (\w+\.properties).*?\n(.*?)^```", re.MULTILINE | re.DOTALL)
CONTROLLERS = {1: "one", 2: "two", 3: "three"}


class Site:
    """The machines of one page. Only the host names, the ports and the directories differ from it."""

    def __init__(self, context, page):
        self.context = context
        self.home = context.directory(page)
        self.files = dict(FILE.findall((GUIDES / f"{page}.md").read_text()))
        self.ports = {}
        self.servers = []

        script = dict(STEP.findall((GUIDES / "running.md").read_text()))["certificates"]
        script = re.sub(r"DNS:[\w.]+", "IP:127.0.0.1", script).replace("deploy/", f"{ROOT}/deploy/")
        code, out = procs.run(["sh", "-ec", script], cwd=self.home)
        check(code == 0, out)
        self.admin = self.write("admin", self.files["admin.properties"])

    def address(self, host, port):
        return f"127.0.0.1:{self.ports.setdefault((host, int(port)), free_ports(1))}"

    def write(self, host, text):
        text = text.replace("://:", f"://{host}.example.com:")
        text = re.sub(r"(\w+)\.example\.com:(\d+)", lambda found: self.address(*found.groups()), text)
        text = text.replace("=tls/", f"={self.home}/tls/").replace("/etc/quorate/tls", f"{self.home}/tls/controller")
        text = text.replace("/etc/kafka/tls", f"{self.home}/tls/broker")
        path = self.home / f"{host}.properties"
        path.write_text(re.sub(r"/var/lib/\w+", str(self.home / host), text))
        return path

    def quorate(self, *words):
        return procs.run([str(self.context.quorate), *map(str, words)], seconds=90)

    def start(self):
        cluster, *directories = (self.quorate("random-uuid")[1].strip() for _ in range(4))
        voters = ",".join(f"{n}@{self.address(host, 9093)}:{directories[n - 1]}" for n, host in CONTROLLERS.items())
        for node_id, host in CONTROLLERS.items():
            text = self.files["c1.properties"].replace("node.id=1", f"node.id={node_id}")
            path = self.write(host, text.replace("://one.", f"://{host}."))
            release = ".".join(map(str, self.context.kafka.release))
            code, out = self.quorate("format", "-c", path, "--cluster-id", cluster, "-I", voters, "-r", release)
            check(code == 0, out)
            log = self.context.log(f"{self.home.name}-{host}")
            self.servers.append(self.context.server(Server(host, [self.context.quorate, "start", path], log)).start())

        path = self.write("four", self.files["broker.properties"])
        self.context.kafka.format(path, cluster, "--no-initial-controllers")
        broker = self.context.kafka.server("four", path, self.context.log(f"{self.home.name}-four"))
        self.servers.append(self.context.server(broker).start())
        broker.wait_for("Kafka Server started", 120)


class SecureGuidesSuite:
    """A cluster that follows a page serves its administrator, and nobody else."""

    NAME = "secure-guides"
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context

    def stop(self):
        """The context stops all processes."""

    def follow(self, page, controller_port):
        site = Site(self.context, page)
        site.start()
        controller = ["--bootstrap-controller", site.address("one", controller_port)]
        broker = ["--bootstrap-server", site.address("four", 9092)]

        def succeeds(config, *words):
            return site.quorate(*words, "--command-config", config)[0] == 0

        check(succeeds(site.admin, "topics", "create", "orders", "-r", 1, *broker), "the administrator is refused")
        wait_until(lambda: succeeds(site.admin, "health", *controller), 30, "healthy cluster")

        trust = "ssl.truststore.type=PEM\nssl.truststore.location=tls/admin/ca.pem\n"
        configs = [site.write(name, f"security.protocol={name}\n{trust}") for name in ("PLAINTEXT", "SSL")]
        attempts = [
            lambda config=config, server=server: succeeds(config, "topics", "delete", "orders", *server)
            for config in configs
            for server in (controller, broker)
        ]
        check(not any(in_parallel(*attempts)), "an anonymous client has deleted the topic")

        check("orders" in site.quorate("topics", "list", *broker, "--command-config", site.admin)[1], "no topic")
        health = site.quorate("health", *controller, "--command-config", site.admin)[1]
        check("cannot read the logs" not in health and "Anybody" not in health, health)
        check(succeeds(site.admin, "topics", "delete", "orders", *broker), "the administrator cannot delete")
        for server in site.servers:
            server.kill()

    @step("the files of running.md form a cluster that refuses anonymous clients")
    def starting(self):
        self.follow("running", 9093)

    @step("so do those of security.md")
    def security(self):
        self.follow("security", 9094)
