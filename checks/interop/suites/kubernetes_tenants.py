"""The tenant service on a real Kubernetes cluster, with the commands of its guide."""

import re
import shutil
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

from deployments.clients import TenantClient, http_request
from deployments.controllers import Controllers
from deployments.namespace import TENANT_GUIDE, WAIT_SECONDS, Namespace
from harness.containers import SERVICE_MANIFEST
from harness.procs import wait_for_value, wait_until
from harness.steps import check, step

LARGE_VALUE_BYTES = 1_000_000
LARGE_VALUE_COUNT = 3000
LARGE_TENANT_CONNECTIONS = 64
LARGE_TENANT_SECONDS = 1800

# Twice the minReadySeconds of the workers, after which a rollout would stop an old pod.
ROLLOUT_SECONDS = 20


class KubernetesTenantsSuite:
    """The tenant service on Kubernetes, while clients write and read."""

    NAME = "kubernetes-tenants"
    CONTROLLER_KINDS = ("quorate",)
    RUNS_BY_DEFAULT = False
    NEEDS_KAFKA = False
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.namespace = None
        self.clients = []

    def stop(self):
        for client in self.clients:
            client.stop()
        if self.namespace:
            self.namespace.delete()

    def follow(self, name, **variables):
        return self.namespace.follow(TENANT_GUIDE, name, **variables)

    def administer(self, arguments):
        self.namespace.shell(f"kubectl exec $FIRST -- tenant-service {arguments}")

    def delete_tenant(self, name):
        self.administer(f"delete {name}")

        def topics():
            return self.namespace.shell("kubectl exec $FIRST -- quorate topics list $CONNECT").split()

        wait_until(lambda: name not in topics(), WAIT_SECONDS, f"end of the deletion of {name}", every=2)

    def start_client(self, tenant):
        client = TenantClient(self.router, tenant)
        self.clients.append(client)
        client.start()
        client.check_no_failure()
        return client

    def restart_counts(self, role):
        """The pods of a role, including those that are stopping, with the number of their restarts."""
        pods = self.namespace.get("pods", f"--selector=app=tenants-{role}")["items"]
        return {
            pod["metadata"]["name"]: sum(it["restartCount"] for it in pod["status"].get("containerStatuses", []))
            for pod in pods
        }

    def wait_for_pods(self, role, count):
        wait_until(lambda: len(self.restart_counts(role)) == count, WAIT_SECONDS, f"{count} {role}s", every=2)
        return self.restart_counts(role)

    def scale(self, count):
        self.follow("scale", WORKERS=count)
        return self.wait_for_pods("worker", count)

    def peak_mib(self, pod):
        status = self.namespace.shell(f"kubectl exec {pod} -- cat /proc/1/status")
        return int(re.search(r"VmHWM:\s+(\d+) kB", status)[1]) // 1024

    @step("a healthy cluster that serves a tenant")
    def first_apply(self):
        options = self.context.options
        check(options.storage and options.s3_env, "no bucket; pass --storage and --s3-env")
        self.namespace = Namespace(self.context, TENANT_GUIDE)
        self.storage = f"{options.storage}/{self.namespace.name}"
        self.manifest = self.namespace.copy_manifest(SERVICE_MANIFEST, self.storage)
        shutil.copy(
            SERVICE_MANIFEST.with_name("create-certificates"), self.namespace.home / "examples" / "tenant_service"
        )
        (self.namespace.home / "s3.env").symlink_to(options.s3_env.resolve())

        for name in ("certificates", "credentials", "apply", "bootstrap", "create"):
            self.follow(name)
        self.controllers = Controllers(self.namespace)
        self.router = self.namespace.expose("tenants", 8080)
        wait_until(lambda: http_request(self.router, "GET", "/readyz", seconds=1)[0] == 200, WAIT_SECONDS, "node port")

        self.client = self.start_client("acme")
        self.controllers.check_healthy()

    @step("all roles restart with new certificates, and no request fails", needs=["first_apply"])
    def renewal_and_restarts(self):
        addresses = [self.namespace.expose(pod, 9093) for pod in self.controllers.pods]
        key_file = self.namespace.home / "tls" / "controller" / "key.pem"
        old_key = key_file.read_text()
        self.follow("certificates")
        check(key_file.read_text() != old_key, "the certificate has not changed")

        self.follow("restart")

        def are_reloaded():
            return all(ssl.get_server_certificate(it, timeout=10) in key_file.read_text() for it in addresses)

        wait_until(are_reloaded, WAIT_SECONDS, "new certificates of the running controllers", every=2)
        return f"{self.controllers.restart()}; {self.client.check_no_failure()}"

    @step("no request fails with five, two and three workers", needs=["first_apply"])
    def scaling(self):
        for count in (5, 2, 3):
            self.scale(count)
        return self.client.check_no_failure()

    @step("a leader within 5 s, and no failed request", needs=["first_apply"])
    def evictions(self):
        return f"{self.controllers.evict_all()}; {self.client.check_no_failure()}"

    @step("three voters again, and no failed request", needs=["first_apply"])
    def one_lost_volume(self):
        self.controllers.follow("replace-volume", POD=self.controllers.pods[0])
        self.controllers.check_healthy()
        return self.client.check_no_failure()

    @step("the rollout stops at the first pod, whose log names the cause; no request fails", needs=["first_apply"])
    def bad_releases(self):
        # The file is a link to the user's file, which must not change.
        credentials = self.namespace.home / "s3.env"
        wrong = re.sub("AWS_SECRET_ACCESS_KEY=.*", "AWS_SECRET_ACCESS_KEY=wrong", credentials.read_text())
        credentials.unlink()
        credentials.write_text(wrong)
        self.follow("credentials", SECRET="tenants-s3-typo")

        # A rollback could not undo a change of these objects.
        for name in ("configmap/tenants", "secret/tenants-s3"):
            output = self.namespace.try_shell(f"kubectl patch {name} --patch 'data: {{STORAGE: typo}}'")[1]
            check("immutable" in output, output)

        manifest = self.manifest.read_text()
        for setting, cause in {"tenants-s3": "403 Forbidden", self.storage: "has no identity.json"}.items():
            good = self.wait_for_pods("worker", 3)
            self.manifest.write_text(manifest.replace(setting, f"{setting}-typo"))
            self.follow("apply")
            [bad] = self.wait_for_pods("worker", 4).keys() - good.keys()

            time.sleep(ROLLOUT_SECONDS)

            def log():
                return self.namespace.try_shell(f"kubectl logs {bad}")[1]

            wait_for_value(log, lambda text: cause in text, 60, f"{cause} in the log")
            pods = self.restart_counts("worker")
            check(pods.keys() == {bad, *good}, f"the rollout has gone on: {pods}")

            # The old pods still run, so only a new pod shows that the rollback has restored the settings.
            self.follow("roll-back")
            self.namespace.shell(f"kubectl delete pod {min(good)}")
            self.scale(3)

        self.manifest.write_text(manifest)
        self.follow("apply")
        return self.client.check_no_failure()

    @step("a tenant is closed between the commands for a restore, and keeps its writes", needs=["first_apply"])
    def database_restore(self):
        self.administer("create restored --shards 4")
        client = TenantClient(self.router, "restored")
        check(client.write(), client.failures)

        self.administer("begin-restore restored")

        def describe():
            return self.namespace.shell("kubectl exec $FIRST -- quorate topics describe restored $CONNECT")

        wait_until(lambda: describe().count("stays closed") == 4, WAIT_SECONDS, "closed databases", every=3)

        self.administer("finish-restore restored")
        wait_until(lambda: "stays closed" not in describe(), WAIT_SECONDS, "open databases", every=3)
        client.read_back()
        self.delete_tenant("restored")
        return self.client.check_no_failure()

    @step("no empty cluster; three voters, every write, and no deleted data", needs=["first_apply"])
    def three_lost_volumes(self):
        self.administer("create again --shards 1")
        deleted = TenantClient(self.router, "again")
        check(deleted.write(), deleted.failures)
        self.controllers.take_last_scheduled_backup()

        self.delete_tenant("again")
        newer = []
        for name in ("again", "late"):
            self.administer(f"create {name} --shards 2")
            newer.append(self.start_client(name))

        self.controllers.lose_volumes(self.controllers.pods)
        self.controllers.check_waiting_for_restore()
        self.controllers.recover()
        late = newer[-1]

        def asks_for_adoption(response):
            return response[0] == 503 and b"adopt" in response[1]

        wait_for_value(
            lambda: late.request("GET", late.acknowledged[0]), asks_for_adoption, 60, "advice to adopt the tenant"
        )
        self.follow("adopt")
        self.controllers.follow("backup")

        failures = {client.tenant: len(client.take_failures()) for client in self.clients}
        for client in newer:
            client.stop()
        counts = {client.tenant: client.read_back() for client in self.clients}
        check(deleted.request("GET", deleted.acknowledged[0])[0] == 404, "the key of the deleted tenant is back")
        self.controllers.check_healthy()
        return f"read back {counts}; failed meanwhile {failures}"

    @step(
        "one worker takes 3 GB within its memory limit, also after a restart, and serves another tenant",
        needs=["first_apply"],
    )
    def large_tenant(self):
        workers = self.scale(1)
        routers = self.wait_for_pods("router", 2)
        self.administer(f"create large --shards 64 --value-bytes-max {LARGE_VALUE_BYTES}")
        large = TenantClient(self.router, "large", LARGE_VALUE_BYTES)

        # Backpressure may refuse writes of this tenant.
        deadline = time.monotonic() + LARGE_TENANT_SECONDS

        def write(_):
            return wait_until(large.write, deadline - time.monotonic(), "acknowledged write")

        with ThreadPoolExecutor(LARGE_TENANT_CONNECTIONS) as pool:
            list(pool.map(write, range(LARGE_VALUE_COUNT)))
        self.client.check_no_failure()

        # The kernel enforces the limits, so a container that exceeds its limit restarts.
        restarts = self.restart_counts("worker") | self.restart_counts("router")
        check(restarts == workers | routers, f"restarts: {restarts}")
        [first] = workers
        first_peak = self.peak_mib(first)

        # With almost no time for a flush, the next worker has to replay the buffers.
        self.namespace.shell(f"kubectl delete pod --grace-period=1 {first}")
        [second] = self.scale(1)

        def is_healthy():
            return self.namespace.try_shell("kubectl exec $FIRST -- quorate health $CONNECT")[0] == 0

        wait_until(is_healthy, WAIT_SECONDS, "healthy cluster", every=5)
        self.client.take_failures()

        large.read_back()
        check(self.restart_counts("worker") == {second: 0}, "the second worker has restarted")
        self.client.check_no_failure()
        result = f"peaks of {first_peak} and {self.peak_mib(second)} MiB; {len(large.failures)} large writes failed"
        self.delete_tenant("large")
        return result

    @step("every acknowledged write is read back, and no key ever read as missing", needs=["first_apply"], setup=True)
    def all_writes(self):
        self.client.stop()
        return f"{self.client.read_back()} writes"
