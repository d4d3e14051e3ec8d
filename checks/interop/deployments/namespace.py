"""A namespace of a real Kubernetes cluster, and the guides whose commands run in it."""

import json
import os
import re
import secrets
import shutil

from harness.clusters import ROOT
from harness.containers import CREATE_CERTIFICATES
from harness.procs import run
from harness.runbook import STEP
from harness.steps import check

KUBERNETES_GUIDE = ROOT / "docs" / "operations" / "kubernetes.md"
TENANT_GUIDE = ROOT / "examples" / "tenant_service" / "README.md"
WAIT_SECONDS = 300


def block(guide, name):
    return dict(STEP.findall(guide.read_text()))[name]


class Namespace:
    """Commands run in `home`, which stands for the root of the repository, with the variables that `guide` exports."""

    def __init__(self, context, guide):
        self.options = context.options
        check(self.options.context, "no context; name the cluster that this suite may use with --context")
        self.name = f"quorate-test-{secrets.token_hex(4)}"
        self.home = context.directory("operator")
        self.log = context.log("commands")
        self.variables = block(guide, "variables")

        # The guides change the current context. This copy knows no other cluster, and leaves the user's file alone.
        code, config = run(["kubectl", "config", "view", "--minify", "--flatten", "--context", self.options.context])
        check(code == 0, config)
        self.kubeconfig = self.home / "kubeconfig"
        self.kubeconfig.write_text(config)
        self.environment = {**os.environ, "KUBECONFIG": str(self.kubeconfig), "NAMESPACE": self.name}

        addresses = self.get("nodes")["items"][0]["status"]["addresses"]
        self.node = next(address["address"] for address in addresses if address["type"] == "InternalIP")
        self.follow(KUBERNETES_GUIDE, "namespace")

        (self.home / "deploy").mkdir()
        shutil.copy(CREATE_CERTIFICATES, self.home / "deploy")

    def delete(self):
        self.try_shell(
            "kubectl get pods; for pod in $(kubectl get pods --output=name); do kubectl logs --prefix $pod || true; done"
        )
        if not self.options.keep:
            self.try_shell(f"kubectl delete namespace {self.name}")
            self.kubeconfig.unlink()

    def try_shell(self, script, stdin="", **variables):
        """Returns the exit code and the output."""
        environment = self.environment | {name: str(value) for name, value in variables.items()}
        code, output = run(["sh", "-euc", self.variables + script], 3 * WAIT_SECONDS, stdin, environment, self.home)
        with self.log.open("a") as log:
            print(f"$ {script}\n{output}", file=log)
        return code, output

    def shell(self, script, stdin="", **variables):
        code, output = self.try_shell(script, stdin, **variables)
        check(code == 0, f"`{script[:100]}` ended with {code}: {output[-800:]}")
        return output

    def follow(self, guide, name, **variables):
        """Runs a block of a guide as it is printed."""
        return self.shell(block(guide, name), **variables)

    def get(self, *words):
        code, output = run(["kubectl", "get", "--output=json", *words], env=self.environment)
        check(code == 0, output)
        return json.loads(output)

    def copy_manifest(self, path, storage=""):
        """Fills in what the guides ask for, and makes the pods fit on one small node. The limits stay. Returns the copy."""
        text = path.read_text().replace("s3://BUCKET/tenants", storage)
        text = re.sub(
            r"registry\.example\.com/([\w-]+):VERSION", lambda found: self.options.images.format(found[1]), text
        )
        text = re.sub(r"^( +)affinity:\n(\1 .*\n)+", "", text, flags=re.MULTILINE)
        text = re.sub(r"requests: \{cpu: .*\}", "requests: {cpu: 50m, memory: 64Mi}", text)

        copy = self.home / path.relative_to(ROOT)
        copy.parent.mkdir(parents=True)
        copy.write_text(text)
        return copy

    def expose(self, service, port):
        """Returns an address at which this machine reaches a port of the pods behind a Service."""
        original = self.get("service", service)["spec"]
        spec = {key: original[key] for key in ("selector", "publishNotReadyAddresses") if key in original}
        spec |= {"type": "NodePort", "ports": [{"port": port}]}
        name = f"test-{service}-{port}"
        self.shell(
            "kubectl create --filename -",
            json.dumps({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}),
        )
        return self.node, self.get("service", name)["spec"]["ports"][0]["nodePort"]
