"""The manifest in `deploy/` on a real Kubernetes cluster, with the commands of its guide."""

from deployments.clients import QuotaClient
from deployments.controllers import Controllers
from deployments.namespace import KUBERNETES_GUIDE, Namespace
from harness.containers import MANIFEST
from harness.steps import check, step


class KubernetesSuite:
    """Three controllers on Kubernetes, while a client changes the metadata."""

    NAME = "kubernetes"
    CONTROLLER_KINDS = ("quorate",)
    RUNS_BY_DEFAULT = False
    NEEDS_KAFKA = False
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.namespace = None
        self.client = None

    def stop(self):
        if self.client:
            self.client.stop()
        if self.namespace:
            self.namespace.delete()

    def read_back(self, users):
        self.namespace.shell("kubectl exec $FIRST -- quorate backup $CONNECT --output - >current.backup")
        metadata = (self.namespace.home / "current.backup").read_bytes()
        missing = [user for user in users if user.encode() not in metadata]
        check(users and not missing, f"{len(missing)} of {len(users)} changes are missing")
        return f"{len(users)} changes read back"

    def check_undisturbed(self):
        self.controllers.check_healthy()
        self.client.check_no_failure()
        return self.read_back(list(self.client.acknowledged))

    @step("the controllers wait until they are bootstrapped, and are healthy then")
    def first_apply(self):
        self.namespace = Namespace(self.context, KUBERNETES_GUIDE)
        self.namespace.copy_manifest(MANIFEST)
        self.namespace.follow(KUBERNETES_GUIDE, "certificates")
        self.namespace.follow(KUBERNETES_GUIDE, "apply")
        self.controllers = Controllers(self.namespace)
        self.controllers.check_waiting_for_restore()
        self.controllers.follow("bootstrap")
        self.controllers.follow("allow-backups")

        # The clients come through node ports, which the network policy would refuse.
        self.namespace.shell("kubectl delete networkpolicy quorate")
        addresses = [self.namespace.expose(pod, 9093) for pod in self.controllers.pods]
        self.client = QuotaClient(addresses, self.namespace.home / "tls" / "admin")
        self.client.start()
        return self.check_undisturbed()

    @step("a leader within 5 s, and no failed request", needs=["first_apply"])
    def rolling_restart(self):
        return f"{self.controllers.restart()}; {self.check_undisturbed()}"

    @step("a leader within 5 s, and no failed request", needs=["first_apply"])
    def evictions(self):
        return f"{self.controllers.evict_all()}; {self.check_undisturbed()}"

    @step("three voters again, and no failed request", needs=["first_apply"])
    def one_lost_volume(self):
        self.controllers.follow("replace-volume", POD=self.controllers.pods[0])
        return self.check_undisturbed()

    @step("three voters with the changes that the third volume has", needs=["first_apply"])
    def two_lost_volumes(self):
        # The last changes before the loss may be only on the two lost volumes.
        replicated = list(self.client.acknowledged)
        self.client.check_no_failure()
        *lost, survivor = self.controllers.pods
        self.controllers.lose_volumes(lost)
        self.controllers.recover(survivor)

        self.client.acknowledged = replicated
        self.client.take_failures()
        return self.check_undisturbed()

    @step("no empty cluster; three voters with the changes before the scheduled backup", needs=["first_apply"])
    def three_lost_volumes(self):
        backed_up = list(self.client.acknowledged)
        self.controllers.take_last_scheduled_backup()
        self.controllers.lose_volumes(self.controllers.pods)
        self.controllers.check_waiting_for_restore()
        self.controllers.recover()
        self.controllers.follow("backup")

        self.client.acknowledged = backed_up
        self.client.take_failures()
        return self.check_undisturbed()
