"""The events and checks that are the same for the controllers of both manifests."""

import json
import re
import time

from harness.procs import wait_until
from harness.steps import check

from .clients import Loop, http_request
from .namespace import KUBERNETES_GUIDE, WAIT_SECONDS

MAX_SECONDS_WITHOUT_LEADER = 5
HIGH_WATERMARK = re.compile(rb"^kafka_server_raftmetrics_high_watermark (\d+)", re.MULTILINE)


class Controllers:
    def __init__(self, namespace):
        self.namespace = namespace
        self.name, *ids = namespace.shell("echo $NAME $IDS").split()
        self.pods = [f"{self.name}-{id}" for id in ids]
        self.http = [namespace.expose(pod, 9404) for pod in self.pods]

    def follow(self, name, **variables):
        return self.namespace.follow(KUBERNETES_GUIDE, name, **variables)

    def check_healthy(self):
        status = json.loads(self.namespace.shell("kubectl exec $FIRST -- quorate quorum status --json $CONNECT"))
        check(len(status["voters"]) == len(self.pods), status)
        self.follow("health")

    def check_waiting_for_restore(self):
        """A controller logs this advice only when all its peers have responded as empty, so that it could bootstrap."""
        for pod in self.pods:

            def has_advice():
                return "restore a backup" in self.namespace.try_shell(f"kubectl logs {pod}")[1]

            wait_until(has_advice, WAIT_SECONDS, f"advice in the log of {pod}", every=2)

        code, output = self.namespace.try_shell("kubectl exec $FIRST -- quorate health $CONNECT")
        check(code == 1 and "restore a backup" in output, output)

    def restart(self):
        return self._with_leader(lambda: self.follow("restart"))

    def evict_all(self):
        """Evicts each pod twice, as soon as the disruption budget allows it."""

        def evict(pod):
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
            command = f"kubectl create --raw /api/v1/namespaces/$NAMESPACE/pods/{pod}/eviction --filename -"
            return self.namespace.try_shell(command, json.dumps(eviction))[0] == 0

        def evictions():
            for pod in 2 * self.pods:
                wait_until(lambda: evict(pod), WAIT_SECONDS, f"eviction of {pod}", every=0.3)

            def is_complete():
                return self.namespace.get("poddisruptionbudget", self.name)["status"]["disruptionsAllowed"]

            wait_until(is_complete, WAIT_SECONDS, "readiness of all controllers", every=1)

        return self._with_leader(evictions)

    def take_last_scheduled_backup(self):
        """Lets the CronJob run once, and suspends it."""

        def status():
            return self.namespace.get("cronjob", f"{self.name}-backup").get("status", {})

        before = status().get("lastScheduleTime")
        self.namespace.shell("kubectl patch cronjob $NAME-backup --patch 'spec: {schedule: \"* * * * *\"}'")
        wait_until(lambda: status().get("lastScheduleTime") != before, WAIT_SECONDS, "scheduled job", every=2)
        self.namespace.shell("kubectl patch cronjob $NAME-backup --patch 'spec: {suspend: true}'")

        def has_succeeded(it):
            return it.get("lastSuccessfulTime", "") >= it["lastScheduleTime"] and not it.get("active")

        wait_until(lambda: has_succeeded(status()), WAIT_SECONDS, "scheduled backup", every=2)

    def lose_volumes(self, pods):
        claims = " ".join(f"data-{pod}" for pod in pods)
        self.namespace.shell(
            f"kubectl delete persistentvolumeclaim --wait=false {claims}; kubectl delete pod {' '.join(pods)}"
        )
        for pod in pods:
            self.namespace.shell(f"kubectl wait --for=create --timeout=1m pod {pod}")

    def recover(self, survivor=None):
        """Recovers from the volume of a pod, or else from the backup."""
        for name in ("stop", "save" if survivor else "download", "rehearse", "recover", "start"):
            self.follow(name, SAVED=f"saved-{survivor or 'backup'}", POD=survivor)

    def _with_leader(self, operation):
        """Checks that commits continue during an operation. Only a leader with a majority commits, twice a second."""
        samples = []

        def sample(address):
            found = HIGH_WATERMARK.search(http_request(address, "GET", "/metrics", seconds=1)[1])
            if found:
                samples.append((time.monotonic(), int(found[1])))

        commit_times = [time.monotonic()]
        loops = [Loop(lambda address=address: sample(address)) for address in self.http]
        try:
            operation()
        finally:
            end = time.monotonic()
            for loop in loops:
                loop.stop()

        highest = -1
        for at, offset in sorted(samples):
            if offset > highest:
                highest = offset
                commit_times.append(at)

        gap = max(later - earlier for earlier, later in zip(commit_times, [*commit_times[1:], end]))
        check(gap <= MAX_SECONDS_WITHOUT_LEADER, f"{gap:.1f} s without a commit")
        return f"at most {gap:.1f} s without a commit"
