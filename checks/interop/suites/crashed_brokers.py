"""quorate.fence.crashed.brokers with stock brokers: a real crash, and what only looks like one."""

import contextlib
import re
import time

from harness.certs import Authority
from harness.clusters import StockBroker
from harness.controllers import StandaloneController, in_parallel
from harness.procs import free_ports, wait_until
from harness.proxy import Proxy
from harness.steps import check, step
from harness.topic_admin import TopicAdmin
from harness.wire import Connection

DIRECT, PROXIED = 4, 5
SESSION_SECONDS = 12
# In this time a broker connects again, and the controller learns both of its connections.
WATCH_SECONDS = 2
PLAIN_LOGIN = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_a="b";'


class CrashedBrokersSuite:
    """A broker is fenced as soon as its process is gone, and not when its connections or listeners have trouble."""

    NAME = "crashed-brokers"
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.proxies = []

    def stop(self):
        for proxy in self.proxies:
            proxy.close_listener()
            proxy.close_connections()

    @step(
        "a controller with TLS behind a proxy; a broker with three kinds of listeners, and one behind a proxy",
        setup=True,
    )
    def start(self):
        self.proxies = self.controller_proxy, self.broker_proxy = Proxy().listen(), Proxy().listen()
        authority = Authority(self.context.directory("certificates"), "authority")
        everywhere = {
            "listener.security.protocol.map": "CONTROLLER:SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL,EXTRA:SSL",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": authority.server(),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": authority.trust,
            "broker.heartbeat.interval.ms": 500,
        }
        entries = {
            **everywhere,
            "listeners": f"CONTROLLER://{self.controller_proxy.target}",
            "advertised.listeners": f"CONTROLLER://{self.controller_proxy.address}",
            "broker.session.timeout.ms": SESSION_SECONDS * 1000,
            "quorate.fence.crashed.brokers": "true",
        }
        quorum = StandaloneController(self.context, 1, "quorate", entries, self.controller_proxy.address).start()
        self.controller = quorum.node.server

        port = free_ports(4)
        self.listeners = [f"{name}://127.0.0.1:{port + n}" for n, name in enumerate(["PLAINTEXT", "SSL", "SASL_SSL"])]
        self.other_port = port + 3
        direct = {
            "listeners": ",".join(self.listeners),
            "advertised.listeners": ",".join(self.listeners),
            "sasl.enabled.mechanisms": "PLAIN",
            "listener.name.sasl_ssl.plain.sasl.jaas.config": PLAIN_LOGIN,
        }
        proxied = {
            "listeners": f"PLAINTEXT://{self.broker_proxy.target}",
            "advertised.listeners": f"PLAINTEXT://{self.broker_proxy.address}",
        }
        self.brokers = {
            n: StockBroker(self.context, quorum, n, entries=everywhere | own)
            for n, own in [(DIRECT, direct), (PROXIED, proxied)]
        }
        self.brokers[DIRECT].address, self.brokers[PROXIED].address = f"127.0.0.1:{port}", self.broker_proxy.target

        in_parallel(*[broker.format for broker in self.brokers.values()])
        for broker in self.brokers.values():
            broker.server.start()
        for broker in self.brokers.values():
            broker.wait_until_started()
        self.admin = TopicAdmin(self.context.kafka, self.brokers)
        return self.controller_proxy.address

    @step("closed connections fence nobody, and the probes leave no line in a broker's log", needs=["start"])
    def closed_connections(self):
        # After the start, one probe shows that the broker listens, and one that its logs can be read.
        time.sleep(WATCH_SECONDS)
        probes = self.broker_proxy.accepted_count
        time.sleep(WATCH_SECONDS * 2)
        log = self.brokers[DIRECT].server.text()
        check(2 <= probes == self.broker_proxy.accepted_count, f"{probes} probes of a healthy broker, and then more")

        self.close_connections_to_controller()
        check(self.broker_proxy.accepted_count > probes, "the broker was not probed again")
        self.check_fencings([])

        # The broker logs that it has lost its connections to the controller.
        new = self.brokers[DIRECT].server.text()[len(log) :]
        lines = re.findall(r".*(?:Failed authentication|common\.network\.|kafka\.network\.Processor).*", log + new)
        check(not lines, lines)
        return f"{self.broker_proxy.accepted_count} probes of one broker"

    @step(
        "nor does a listener that closes for a while, is reconfigured, or is at its limit of connections",
        needs=["start"],
    )
    def listeners(self):
        self.broker_proxy.close_listener()
        more = [*self.listeners, f"EXTRA://127.0.0.1:{self.other_port}"]
        self.configure({"listeners": ",".join(more), "listener.name.sasl_ssl.max.connections": "1"})
        self.brokers[DIRECT].server.wait_for(f"Awaiting socket connections on 127.0.0.1:{self.other_port}", 30)
        time.sleep(1)
        self.broker_proxy.listen()

        with contextlib.ExitStack() as stack:
            for _ in range(3):
                stack.enter_context(Connection(self.listeners[2].split("//")[1]))
            self.close_connections_to_controller()
        self.configure({"listeners": ",".join(self.listeners), "listener.name.sasl_ssl.max.connections": "100"})
        return self.check_fencings([])

    @step("a frozen broker is not fenced before its session ends", needs=["start"])
    def frozen(self):
        self.brokers[DIRECT].server.pause()
        self.close_connections_to_controller()
        self.brokers[DIRECT].server.resume()
        time.sleep(WATCH_SECONDS)
        return self.check_fencings([])

    @step("a restarting sidecar fences a live broker once; it is soon back, and the controller warns", needs=["start"])
    def sidecar(self):
        time.sleep(WATCH_SECONDS)
        self.sidecar_restarted_at = time.monotonic()
        for _ in range(2):
            self.restart_sidecar()
            wait_until(
                lambda: self.controller.text().count(f"broker {PROXIED} unfenced") == 2, 10, "return of the broker"
            )
            time.sleep(WATCH_SECONDS)
        self.controller.wait_for(f"broker {PROXIED} is alive", 10)
        return self.check_fencings([f"{PROXIED} fenced: its process is gone"])

    @step("kill -9 of a leader: it is replaced long before its session ends", needs=["sidecar"])
    def kill(self):
        self.admin.create("orders", [DIRECT, PROXIED], min_isr=1)
        # Two brokers do not crash within one session.
        time.sleep(max(0, self.sidecar_restarted_at + SESSION_SECONDS + 1 - time.monotonic()))

        began = time.monotonic()
        self.brokers[DIRECT].server.kill()
        self.admin.wait_for("orders", lambda state: state.leader == PROXIED, "new leader")
        took = time.monotonic() - began
        check(took < SESSION_SECONDS / 2, f"{took:.1f} s")
        self.controller.wait_for(f"broker {DIRECT} fenced: its process is gone", 10)

        self.brokers[DIRECT].start()
        # It tries twice a second.
        rejections = self.brokers[DIRECT].server.text().count("DUPLICATE_BROKER_REGISTRATION")
        check(rejections < SESSION_SECONDS / 2, f"{rejections} rejected registrations")
        return f"the other broker leads after {took:.2f} s"

    @step("a controlled shutdown is no crash", needs=["kill"])
    def shutdown(self):
        self.admin.elect("orders", [DIRECT, PROXIED])
        time.sleep(WATCH_SECONDS)
        self.brokers[DIRECT].server.terminate(60)
        crashes = [f"{n} fenced: its process is gone" for n in (PROXIED, DIRECT)]
        return self.check_fencings([*crashes, f"{DIRECT} fenced after its controlled shutdown"])

    def close_connections_to_controller(self):
        """The brokers cannot connect again for a moment, so the controller has time for its probes."""
        self.controller_proxy.close_listener()
        self.controller_proxy.close_connections()
        time.sleep(0.5)
        self.controller_proxy.listen()
        time.sleep(WATCH_SECONDS)

    def restart_sidecar(self):
        self.broker_proxy.close_listener()
        self.close_connections_to_controller()
        self.broker_proxy.listen()

    def configure(self, values):
        """Changes the dynamic configuration of the broker without a proxy."""
        configs = [{"name": name, "value": value} for name, value in values.items()]
        resource = {"resourceType": 4, "resourceName": str(DIRECT), "configs": configs}
        result = self.admin.call("IncrementalAlterConfigs", 1, {"resources": [resource]}, DIRECT)["responses"][0]
        check(result["errorCode"] == 0, result)

    def check_fencings(self, expected):
        """Fails unless the controller has logged exactly these fencings so far."""

        def logged():
            return re.findall(r"broker (\d+ fenced[a-z: ]*?)(?: \w+=|$)", self.controller.text(), re.MULTILINE)

        wait_until(lambda: len(logged()) >= len(expected), 10, f"fencings {expected}")
        check(logged() == expected, logged())
        return f"fencings: {expected or 'none'}"
