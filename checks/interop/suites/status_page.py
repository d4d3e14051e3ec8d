"""The status page in a real browser, and the HTTP listener under a flood with a million partitions."""

import json
import pathlib
import statistics
import sys
import time

from harness.browser import Browser
from harness.controllers import Controllers
from harness.procs import Server, free_ports, wait_for_value, wait_until
from harness.prometheus import http_get
from harness.simulated_brokers import SimulatedBrokers
from harness.steps import check, step
from harness.wire import Connection, framed
from verdicts.controller import SOFTWARE, registration, supported_features

TIMEOUT_S = 60
FLOOD = pathlib.Path(__file__).resolve().parent.parent / "scripts" / "http_flood.py"

# All three have an authorizer. This one keeps the default, and the others are allowed to show names.
WITHOUT_NAMES = 3
# Brokers are fenced only when they ask for it, and a stall of the machine deposes no leader.
ENTRIES = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "broker.session.timeout.ms": 600_000,
    "controller.quorum.fetch.timeout.ms": 10_000,
}

HOSTILE_RACK = '<img src="http://127.0.0.1:1/rack" onerror="window.isHacked=1">'
HOSTILE_HOST = "</td><script>window.isHacked=1</script>"
HOSTILE_KEY = "<b>key</b>&amp;"
SECRET = "a-value-that-is-secret"

BROKERS = 1000
PARTITIONS = 1_000_000
PARTITIONS_PER_TOPIC = 5000
STATUS_BYTES_MAX = 200_000
DELAY_MAX_MS = 25
# The listener repeats all its work within a second, so a delay that it causes is in most windows with the flood. Stalls
# of the machine are as frequent in the windows between them, for which the flood is paused.
WINDOW_S = 1.5
WINDOWS = 7
# The flood may replace a connection before its request has arrived, if this process stalls in between.
ATTEMPTS_MAX = 3


def get_with_retries(address, path, errors):
    """Like `http_get`, but it retries a request whose connection fails, and adds the path to `errors`."""
    for _ in range(ATTEMPTS_MAX - 1):
        try:
            return http_get(address, path)
        except OSError:
            errors.append(path)
    return http_get(address, path)


class StatusPageSuite:
    """The status page in Chromium, and heartbeats while the HTTP listener is flooded."""

    NAME = "status-page"
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.quorum = None
        self.client = None
        self.browser = None
        self.http = {}  # the addresses of the controllers' HTTP listeners
        self.epochs = {}  # of the brokers

    def stop(self):
        if self.browser:
            self.browser.close()

    # -- the cluster --------------------------------------------------------------------------
    def status(self, node_id):
        """The data of a controller's page."""
        code, body = wait_for_value(
            lambda: http_get(self.http[node_id], "/status.json"), lambda it: it[0] == 200, TIMEOUT_S, "status"
        )
        return json.loads(body)

    def leader(self):
        return wait_until(lambda: self.status(1)["quorum"]["leader"], TIMEOUT_S, "leader")

    def add_broker(self, broker, rack, host):
        request = registration(self.quorum.cluster_id, broker, rack, self.features)
        request["listeners"][0]["host"] = host

        # A new quorum rejects registrations until it has loaded its metadata.
        def register():
            return self.client.call("BrokerRegistration", 4, request)

        response = wait_for_value(
            register, lambda it: not it["errorCode"], TIMEOUT_S, f"registration of broker {broker}"
        )
        self.epochs[broker] = response["brokerEpoch"]
        self.set_fenced(broker, False)

    def heartbeat(self, broker, wants_fence=False):
        epoch = self.epochs[broker]
        return {"brokerId": broker, "brokerEpoch": epoch, "currentMetadataOffset": epoch, "wantFence": wants_fence}

    def set_fenced(self, broker, is_fenced):
        response = self.client.call("BrokerHeartbeat", 1, self.heartbeat(broker, is_fenced))
        check(not response["errorCode"] and response["isFenced"] == is_fenced, response)

    def create_topic(self, name, partitions):
        configs = [{"name": "min.insync.replicas", "value": "3"}]
        topic = {"name": name, "numPartitions": partitions, "replicationFactor": 3, "configs": configs}
        created = self.client.call("CreateTopics", 7, {"topics": [topic], "timeoutMs": 30000})["topics"][0]
        check(created["errorCode"] == 0, created)

    def open_page(self, node_id, *phrases):
        self.browser.open(f"http://{self.http[node_id]}/")
        return self.browser.wait_for_text(f"controller {node_id}", *phrases)

    def save_screenshot(self, name):
        """For a look at the page; `--keep` keeps the files."""
        self.browser.screenshot(self.context.directory("screenshots") / f"{name}.png")

    # -- the page -----------------------------------------------------------------------------
    @step("three controllers with an authorizer, three brokers with hostile names, and a browser", setup=True)
    def start(self):
        self.quorum = Controllers(self.context)
        for n, node in self.quorum.nodes.items():
            self.http[n] = f"127.0.0.1:{free_ports(1)}"
            names = {} if n == WITHOUT_NAMES else {"quorate.status.page.names.enable": "true"}
            self.quorum.controller_entries = {**ENTRIES, **names, "quorate.metrics.listener": self.http[n]}
            node.write(node.address)
        self.quorum.format()
        self.quorum.start()
        for n in self.quorum.nodes:
            wait_until(lambda: http_get(self.http[n], "/readyz")[0] == 200, TIMEOUT_S, f"readiness of controller {n}")

        self.client = SimulatedBrokers(self.quorum, [])
        self.features = supported_features(self.client.call("ApiVersions", 4, SOFTWARE))
        self.add_broker(4, HOSTILE_RACK, HOSTILE_HOST)
        self.add_broker(5, "rack-" + "x" * 20_000, "second.example.org")
        self.add_broker(6, "rack-c", "third.example.org")
        self.create_topic("orders", 6)

        configs = [{"name": key, "configOperation": 0, "value": SECRET} for key in (HOSTILE_KEY, "my.password")]
        resource = {"resourceType": 4, "resourceName": "4", "configs": configs}
        altered = self.client.call("IncrementalAlterConfigs", 1, {"resources": [resource]})["responses"][0]
        check(altered["errorCode"] == 0, altered)

        self.browser = Browser(self.context)
        self.browser.resize(1200, 1000)

    @step(
        "the leader and a standby show the quorum with its lag, the brokers with bars, and the changes", needs=["start"]
    )
    def renders(self):
        for node_id in (1, 2):
            self.open_page(
                node_id, "Nothing is wrong", "no lag", "3 of 3 active", "6 in 1 topic", "topic orders created"
            )
            widths = self.browser.evaluate("[...document.querySelectorAll('.bar span')].map((it) => it.offsetWidth)")
            check(len(widths) == 6 and min(widths) > 0, f"bars of {widths} pixels")
        self.save_screenshot("healthy")

    @step("markup in a rack, a host and a key is shown as text, and no value is shown", needs=["start"])
    def hostile_names(self):
        self.open_page(1, HOSTILE_RACK, HOSTILE_HOST, HOSTILE_KEY, "my.password")
        injected = self.browser.evaluate(
            "window.isHacked ?? document.querySelectorAll('main :is(img, script, b)').length"
        )
        check(injected == 0, "a name has become markup")
        check(SECRET not in json.dumps(self.status(1)), "the value of a configuration is shown")

    @step("an open page shows a fenced broker and its partitions without a reload", needs=["start"])
    def updates(self):
        self.open_page(1, "Nothing is wrong")
        self.browser.evaluate("window.isSamePage = true")
        self.set_fenced(6, True)
        self.browser.wait_for_text(
            "2 problems", "Broker 6 is fenced", "6 partitions are below the minimum ISR", "orders-5"
        )
        check(self.browser.evaluate("window.isSamePage"), "the page was reloaded")

    @step(
        "with an authorizer the page has the same problems, and no name unless a setting allows it", needs=["updates"]
    )
    def hidden_names(self):
        phrases = [
            "Broker 6 is fenced",
            "below the minimum ISR",
            "a topic created",
            "configuration of a broker changed",
        ]
        self.open_page(WITHOUT_NAMES, *phrases, "names are hidden")
        self.save_screenshot("without-names")

        names = ["orders", "example.org", "rack-", "isHacked", "my.password", "127.0.0.1", self.quorum.cluster_id]

        def shown(node_id):
            return [name for name in names if name in json.dumps(self.status(node_id))]

        check(shown(1) == names, f"with the setting only {shown(1)}")
        check(not shown(WITHOUT_NAMES), shown(WITHOUT_NAMES))

    @step("the page fits the screen of a phone", needs=["updates"])
    def phone(self):
        self.browser.resize(360, 1500, "dark")
        self.open_page(1, "Broker 6 is fenced")
        width = self.browser.evaluate("document.documentElement.scrollWidth")
        self.save_screenshot("phone")
        self.browser.resize(1200, 1000)
        check(width <= 360, f"{width} pixels")

    @step("the page of a frozen controller says so, and recovers with it", needs=["start"])
    def frozen(self):
        node_id = 1 if self.leader() != 1 else 2
        server = self.quorum.nodes[node_id].server
        self.open_page(node_id, "Quorum")

        server.pause()
        try:
            self.browser.wait_for_text("This controller does not respond", "What you see below is from")
            self.save_screenshot("frozen")
        finally:
            server.resume()
        wait_until(lambda: self.browser.evaluate("document.getElementById('outage').hidden"), TIMEOUT_S, "recovery")

    @step("the pages have requested nothing from elsewhere, and their policy forbids it", needs=["hostile_names"])
    def self_contained(self):
        urls = {event["request"]["url"] for event in self.browser.reported("Network.requestWillBeSent")}
        own = tuple(f"http://{address}/" for address in self.http.values())
        check(urls and all(url.startswith(own) for url in urls), urls)

        violations = [
            it["entry"]["text"] for it in self.browser.reported("Log.entryAdded") if it["entry"]["source"] == "security"
        ]
        errors = violations + self.browser.reported("Runtime.exceptionThrown")
        check(not errors, errors)

        self.open_page(1)
        elsewhere = f"fetch('http://{self.http[2]}/livez', {{mode: 'no-cors'}}).then(() => 'sent', () => 'blocked')"
        check(self.browser.evaluate(elsewhere) == "blocked", "a script can reach another origin")
        return f"{len(urls)} addresses"

    # -- a large cluster ----------------------------------------------------------------------
    @step(
        f"the page shows {BROKERS:,} brokers and {PARTITIONS:,} partitions in less than {STATUS_BYTES_MAX // 1000} KB",
        needs=["start"],
    )
    def million(self):
        self.set_fenced(6, False)
        for broker in range(7, 4 + BROKERS):
            self.add_broker(broker, f"rack-{'abc'[broker % 3]}", f"kafka-{broker}.example.org")
        for index in range(PARTITIONS // PARTITIONS_PER_TOPIC):
            self.create_topic(f"events-{index}", PARTITIONS_PER_TOPIC)
        # A cluster in which everything is in sync needs no scan.
        for broker in (500, 501):
            self.set_fenced(broker, True)

        self.open_page(1, f"{PARTITIONS + 6:,} in", f"{BROKERS - 2} of {BROKERS:,} active", "below the minimum ISR")
        self.save_screenshot("million")
        self.browser.evaluate("document.querySelector('#brokers button').click()")
        self.browser.wait_for_text(f"kafka-{3 + BROKERS}.example.org", "Show fewer")

        size = len(http_get(self.http[1], "/status.json")[1])
        check(size < STATUS_BYTES_MAX, f"{size} bytes")
        return f"{size // 1000} KB"

    def heartbeat_times_ms(self, connection):
        """The response times of the heartbeats of one window."""
        schemas, times, end = self.client.schemas, [], time.monotonic() + WINDOW_S
        request = framed(schemas.request("BrokerHeartbeat", 1, self.heartbeat(4), 1, "interop"))
        while (began := time.monotonic()) < end:
            connection.send(request)
            response = connection.receive()
            times.append((time.monotonic() - began) * 1000)
            check(response and not schemas.response("BrokerHeartbeat", 1, response)[0]["errorCode"], response)
            time.sleep(0.002)
        return times

    @step(
        f"a flood of the leader's listener and of its page delays no heartbeat by {DELAY_MAX_MS} ms, and probes and scrapes pass",
        needs=["million"],
    )
    def http_flood(self):
        leader = self.leader()
        # The flood also requests the page's data. An open page would cause its scans in the windows without the flood.
        self.browser.open("about:blank")
        argv = [sys.executable, FLOOD, self.http[leader]]
        flood = self.context.server(Server("flood", argv, self.context.log("flood"))).start()

        def responses():
            return int((flood.text().split() or [0])[-1])

        wait_until(responses, TIMEOUT_S, "responses to the flood")

        slowest, slowest_without, times, before = [], [], [], responses()
        with Connection(self.quorum.nodes[leader].address) as connection:
            for _ in range(WINDOWS):
                flood.pause()
                try:
                    slowest_without.append(round(max(self.heartbeat_times_ms(connection)), 1))
                finally:
                    flood.resume()
                window = self.heartbeat_times_ms(connection)
                slowest.append(round(max(window), 1))
                times += window
        rate = int((responses() - before) / (WINDOWS * WINDOW_S))
        check(rate > 100, f"the flood had only {rate} responses/s")

        windows = f"slowest of each window {slowest} ms, without the flood {slowest_without} ms"
        check(statistics.median(slowest) - statistics.median(slowest_without) <= DELAY_MAX_MS, windows)

        errors = []
        for path in ("/livez", "/readyz", "/metrics") * 5:
            code, body = get_with_retries(self.http[leader], path, errors)
            check(code == 200 and (path != "/metrics" or "quorate_" in body), f"{path}: {code} {body[:200]}")
        check(flood.alive(), "the flood has ended")
        flood.kill()
        return f"{len(times)} heartbeats, median {statistics.median(times):.1f} ms, {windows}; {rate} responses/s; retries {errors}"

    @step(
        "a controller that loads these partitions is live all the time, and ready only with all of them",
        needs=["million"],
    )
    def restart(self):
        node_id = 1 if self.leader() != 1 else 2
        server = self.quorum.nodes[node_id].server
        server.kill()
        server.start().wait_for("status page at", TIMEOUT_S)

        reasons = []

        def is_ready():
            live = http_get(self.http[node_id], "/livez")
            check(live[0] == 200, live)
            code, reason = http_get(self.http[node_id], "/readyz")
            reasons.append(reason.strip())
            return code == 200

        wait_until(is_ready, TIMEOUT_S, "readiness", every=0.01)
        count = self.status(node_id)["partitions"]["count"]
        check(count == PARTITIONS + 6, f"ready with {count} partitions")
        return " -> ".join(dict.fromkeys(reasons))
