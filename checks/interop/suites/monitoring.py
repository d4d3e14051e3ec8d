"""The files in `deploy/monitoring/` with a real Prometheus, and faults that must be named within 30 s.

The faults add up on one cluster with Kafka's default timeouts: a worker keeps crashing, a broker dies, and then one
controller after the other. The worker and the router are those of `examples/tenant_service`.
"""

import json
import re
import time

from harness import procs
from harness.certs import Authority
from harness.clusters import ROOT
from harness.controllers import Controllers
from harness.procs import Server, free_ports, wait_for_value, wait_until
from harness.prometheus import FILES, Prometheus, http_get, promtool
from harness.simulated_brokers import SimulatedBrokers
from harness.steps import check, step

NAMED_WITHIN_S = 30
TIMEOUT_S = 60  # for everything else
ESTABLISHED_AFTER_S = 20  # the session of a worker without shards; see shards/crashes.rs of quorate-controller
BROKERS = [4, 5, 6]
TENANT_SERVICE = ROOT / "examples" / "tenant_service" / "target" / "debug" / "tenant-service"
METRIC_NAME = re.compile(r"\b(?:quorate|kafka|process)_\w+")
# The worker of this suite owns no shard, so its histogram of calls is empty.
HISTOGRAMS = [f"quorate_{name}_duration_seconds" for name in ("sync", "commit", "request")]
# The series of Strimzi's KRaft dashboard, without those of the JVM and of Kubernetes.
STRIMZI_SERIES = [
    *(
        f"kafka_server_raftmetrics_{name}"
        for name in ("append_records_rate", "fetch_records_rate", "commit_latency_avg")
    ),
    *(f"kafka_server_raftmetrics_current_{name}" for name in ("state", "leader", "vote", "epoch")),
    *(f"kafka_server_raftmetrics_{name}" for name in ("high_watermark", "log_end_offset")),
    *(
        f"kafka_server_raftchannelmetrics_{name}_total"
        for name in ("incoming_byte", "outgoing_byte", "request", "response")
    ),
    "process_open_fds",
]


def has_all(texts, wanted):
    """Whether each wanted phrase is part of one of the texts."""
    return all(any(part in text for text in texts) for part in wanted)


class MonitoringSuite:
    """Metrics, alerts, `quorate health` and the status page, while a worker, a broker and the controllers die."""

    NAME = "monitoring"
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.quorum = None
        self.brokers = None
        self.prometheus = None
        self.worker = None
        self.router = None
        self.http = {}  # the addresses of the controllers' HTTP listeners

    def stop(self):
        if self.brokers:
            self.brokers.stop_event.set()

    # -- what an operator sees ----------------------------------------------------------------
    def running(self):
        return [n for n, node in self.quorum.nodes.items() if node.server.alive()]

    def metrics(self, node_id):
        status, text = http_get(self.http[node_id], "/metrics")
        check(status == 200, f"/metrics of controller {node_id}: {status} {text}")
        return text

    def leader(self):
        def is_active(n):
            return "_activecontrollercount 1\n" in self.metrics(n)

        return wait_until(lambda: next(filter(is_active, self.running()), None), TIMEOUT_S, "active controller")

    def health(self):
        """The exit code and the output of `quorate health`."""
        return procs.run(
            [str(self.context.quorate), "health", "--bootstrap-controller", self.quorum.bootstrap_controllers]
        )

    def page_problems(self, node_id):
        """The sentences on the status page of a controller."""
        status, body = http_get(self.http[node_id], "/status.json")
        check(status == 200, f"/status.json of controller {node_id}: {status} {body}")
        return [problem["text"] for problem in json.loads(body)["problems"]]

    def wait_until_named(self, alerts, phrases, page_phrases=None):
        """After a fault: waits for alerts with these summaries, and for the phrases in `quorate health` and on the page
        of every running controller, unless the page has phrases of its own. Returns how long each took."""
        began = time.monotonic()
        sources = {
            "the page": (
                lambda: list(map(self.page_problems, self.running())),
                lambda pages: all(has_all(it, page_phrases or phrases) for it in pages),
            ),
            "quorate health": (self.health, lambda result: result[0] == 1 and has_all([result[1]], phrases)),
            "the alert": (self.prometheus.firing_alerts, lambda firing: has_all(firing, alerts)),
        }

        took = {}
        for name, (read, fits) in sources.items():
            wait_for_value(read, fits, NAMED_WITHIN_S, f"fault in {name}")
            took[name] = time.monotonic() - began
        result = ", ".join(f"{name} after {seconds:.0f} s" for name, seconds in took.items())
        check(max(took.values()) <= NAMED_WITHIN_S, result)
        return result

    def start_program(self, role, address, *options, name=None):
        """Starts a worker or a router of the tenant service."""
        check(TENANT_SERVICE.exists(), f"no {TENANT_SERVICE}: examples/tenant_service/check build")
        words = [
            TENANT_SERVICE,
            role,
            "--controllers",
            self.quorum.bootstrap_controllers,
            "--listen",
            address,
            *options,
        ]
        name = name or role
        server = self.context.server(Server(name, words, self.context.log(name)))
        server.start().wait_for(f"{role} at ", TIMEOUT_S)
        return server

    # -- the files ----------------------------------------------------------------------------
    @step("promtool accepts the configuration, and its tests show each alert firing")
    def rules(self):
        for command in (["check", "config", FILES / "prometheus.yml"], ["test", "rules", FILES / "alerts.test.yml"]):
            code, out = promtool(*command)
            check(code == 0, out)

        alerts = re.findall(r"- alert: (\w+)", (FILES / "alerts.yml").read_text())
        firing = re.findall(r"alertname: (\w+)\n\s+exp_alerts:.*\n\s+- ", (FILES / "alerts.test.yml").read_text())
        check(alerts and set(alerts) == set(firing), f"no test fires {set(alerts) - set(firing)}")
        document = (FILES.parent.parent / "docs" / "operations" / "monitoring.md").read_text()
        undocumented = [alert for alert in alerts if f"\n| `{alert}` |" not in document]
        check(not undocumented, f"monitoring.md lacks {undocumented}")
        return f"{len(alerts)} alerts"

    # -- a healthy cluster --------------------------------------------------------------------
    @step("three ready controllers that Prometheus scrapes, three brokers, a topic, a worker and a router")
    def start(self):
        # A second listener has a certificate, for the metric of its expiry.
        certificate = Authority(self.context.directory("certificates"), "authority").server(days=90)
        self.quorum = Controllers(self.context)
        for n, node in self.quorum.nodes.items():
            port = free_ports(2)
            self.http[n] = f"127.0.0.1:{port}"
            self.quorum.controller_entries = {
                "quorate.metrics.listener": self.http[n],
                "quorate.shards.enable": "true",
                "controller.listener.names": "CONTROLLER,SECURE",
                "listeners": f"CONTROLLER://{node.address},SECURE://127.0.0.1:{port + 1}",
                "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,SECURE:SSL",
                "ssl.keystore.type": "PEM",
                "ssl.keystore.location": certificate,
            }
            node.write(node.address)
        self.quorum.format()
        self.quorum.start()

        self.brokers = SimulatedBrokers(self.quorum, BROKERS)
        self.brokers.start()
        configs = [{"name": "min.insync.replicas", "value": "3"}]
        topic = {"name": "orders", "numPartitions": 3, "replicationFactor": 3, "configs": configs}
        created = self.brokers.call("CreateTopics", 7, {"topics": [topic], "timeoutMs": 30000})["topics"][0]
        check(created["errorCode"] == 0, created)

        port = free_ports(2)
        worker, router = f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"
        self.worker = self.start_program("worker", worker, "--storage", self.context.directory("shards"))
        self.router = self.start_program("router", router)

        self.prometheus = Prometheus(self.context, self.http.values(), [worker, router]).start()

        def ready():
            return self.prometheus.query("quorate_ready == 1")

        wait_for_value(ready, lambda found: len(found) == 3, TIMEOUT_S, "three ready controllers")

    @step("promtool finds no error of format, and nothing in our own metrics", needs=["start"])
    def format(self):
        for node_id in self.running():
            code, out = promtool("check", "metrics", stdin=self.metrics(node_id))
            # The code 3 stands for remarks on style, which Kafka's names cannot avoid.
            others = [line for line in out.splitlines() if not line.startswith("kafka_")]
            check(code in (0, 3) and not others, f"exit code {code}: {others}")
        return f"{len(out.splitlines())} remarks on Kafka's names"

    @step(
        "every query of our dashboard, every metric of the alerts, and 14 series of Strimzi's dashboard are found",
        needs=["start"],
    )
    def series(self):
        dashboard = json.loads((FILES / "dashboard.json").read_text())
        queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
        queries = [query.replace("$job", "quorate").replace("$__rate_interval", "1m") for query in queries]
        in_alerts = {name for rule in self.prometheus.rules() for name in METRIC_NAME.findall(rule["query"])}
        check(queries and in_alerts, "no queries")

        # This metric has a series only while a worker is ejected, so the step `crash_loop` checks it.
        in_alerts.remove("quorate_worker_ejected")

        # No store runs here. The tests of the crate `quorate` look for these metrics on a store's node.
        in_alerts = {name for name in in_alerts if not name.startswith("quorate_store_")}

        # A rate needs two scrapes.
        def missing():
            return [query for query in [*queries, *in_alerts, *STRIMZI_SERIES] if not self.prometheus.query(query)]

        wait_for_value(missing, lambda found: not found, TIMEOUT_S, "series for all queries")
        return f"{len(queries)} queries, {len(in_alerts)} metrics of alerts, {len(STRIMZI_SERIES)} series"

    @step("Prometheus computes a median from each histogram of the controllers", needs=["start"])
    def histograms(self):
        # The quantile of an empty or malformed histogram is NaN, which the comparison drops.
        def missing():
            return [
                name for name in HISTOGRAMS if not self.prometheus.query(f"histogram_quantile(0.5, {name}_bucket) > 0")
            ]

        wait_for_value(missing, lambda found: not found, TIMEOUT_S, "median of all histograms")

    @step("no alert fires, and neither quorate health nor a page names a problem", needs=["start"])
    def healthy(self):
        # The rules may have been evaluated before the first scrape.
        def states():
            return {(rule["health"], rule["state"]) for rule in self.prometheus.rules()}

        wait_for_value(states, lambda found: found == {("ok", "inactive")}, TIMEOUT_S, "inactive rules")
        code, out = self.health()
        check(code == 0, out)
        for node_id in self.running():
            check(not self.page_problems(node_id), self.page_problems(node_id))

    # -- faults -------------------------------------------------------------------------------
    @step(
        "a worker that has lost two sessions beside a healthy one is ejected, and named within 30 s", needs=["healthy"]
    )
    def crash_loop(self):
        # Without a worker that survives, the crashes could have a common cause, which ejects nobody.
        address = f"127.0.0.1:{free_ports(1)}"
        self.start_program("worker", address, "--storage", self.context.directory("shards"), name="healthy-worker")
        time.sleep(ESTABLISHED_AFTER_S)

        for _ in range(2):
            self.worker.kill()
            self.worker.start().wait_for("worker at ", TIMEOUT_S)

        leader = self.leader()
        wait_until(lambda: "\nquorate_worker_ejected{" in self.metrics(leader), TIMEOUT_S, "ejection")
        return self.wait_until_named(["is ejected: crash_loop."], ["keeps losing its session"])

    @step("a fenced broker and partitions below their minimum ISR are named within 30 s", needs=["healthy"])
    def dead_broker(self):
        self.brokers.kill(6)
        alerts = ["Broker 6 is fenced.", "below their minimum ISR, which refuse writes with acks=all: 3."]
        return self.wait_until_named(alerts, ["Broker 6 is fenced", "below the minimum ISR"])

    @step("the death of the leader is named within 30 s, and its successor logs it once", needs=["healthy"])
    def one_controller_dead(self):
        dead = self.leader()
        self.quorum.nodes[dead].server.kill()
        alerts = [
            f"The controller at {self.http[dead]} cannot be scraped.",
            f"The leader does not hear from voter {dead}.",
        ]
        result = self.wait_until_named(alerts, [f"Voter {dead} has been silent for"])

        firing = self.prometheus.firing_alerts()
        check(not any("has no leader" in summary for summary in firing), firing)
        log = self.quorum.nodes[self.leader()].server.text()
        lines = log.count(f"voter {dead} does not respond at {self.quorum.nodes[dead].address}")
        check(lines == 1, f"{lines} lines about voter {dead}")
        return result

    @step("the loss of the majority is named within 30 s, also by the former leader", needs=["one_controller_dead"])
    def two_controllers_dead(self):
        leader = self.leader()
        (dead,) = (n for n in self.running() if n != leader)
        self.quorum.nodes[dead].server.kill()
        alerts = ["The quorum has no leader", f"The controller at {self.http[dead]} cannot be scraped."]
        silent = f"Voter {dead} has been silent for"
        return self.wait_until_named(
            alerts, ["The quorum has no leader", silent], ["This controller reaches no leader", silent]
        )

    @step("an alert fires within 30 s when all controllers are dead", needs=["two_controllers_dead"])
    def all_controllers_dead(self):
        self.quorum.crash()

        def fires(firing):
            return "No controller can be scraped." in firing

        wait_for_value(self.prometheus.firing_alerts, fires, NAMED_WITHIN_S, "alert")

    @step("the metrics of the worker and the router show that they are cut off", needs=["all_controllers_dead"])
    def cut_off(self):
        alerts = ["The lease of the worker at", "does not reach the controllers.", "and keeps its last routes."]
        wait_for_value(self.prometheus.firing_alerts, lambda firing: has_all(firing, alerts), NAMED_WITHIN_S, "alerts")

    @step(
        "the alert about the controllers stays when service discovery drops the targets", needs=["all_controllers_dead"]
    )
    def targets_vanish(self):
        self.prometheus.set_targets([])
        self.worker.kill()
        self.router.kill()

        def is_alone(firing):
            return firing == ["No controller can be scraped."]

        wait_for_value(self.prometheus.firing_alerts, is_alone, TIMEOUT_S, "end of the alerts about single targets")
