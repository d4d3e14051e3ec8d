"""A real Prometheus with the configuration and the rules in `deploy/monitoring/`."""

import json
import shutil
import urllib.error
import urllib.parse
import urllib.request

from . import procs
from .clusters import ROOT
from .procs import Server, free_ports
from .steps import Failed, check

FILES = ROOT / "deploy" / "monitoring"
_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def http_get(address, path):
    """The status and the body of a response, without a proxy."""
    try:
        with _DIRECT.open(f"http://{address}{path}", timeout=10) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def promtool(*args, stdin=""):
    """Runs promtool; returns its exit code and output."""
    check(shutil.which("promtool"), "promtool is needed: apt-get install prometheus")
    return procs.run(["promtool", *map(str, args)], stdin=stdin)


class Prometheus:
    """A Prometheus process. The controllers' addresses come from a file, so they can vanish. Workers and routers have a second job."""

    def __init__(self, context, targets, programs):
        check(shutil.which("prometheus"), "prometheus is needed: apt-get install prometheus")
        home = context.directory("prometheus")
        self.address = f"127.0.0.1:{free_ports(1)}"
        self.targets_file = home / "targets.json"
        self.set_targets(targets)

        example, _ = (FILES / "prometheus.yml").read_text().split("static_configs:")
        second_job = json.dumps({"job_name": "programs", "static_configs": [{"targets": programs}]})
        (home / "prometheus.yml").write_text(
            f"{example}file_sd_configs: [{{files: [targets.json]}}]\n  - {second_job}\n"
        )
        shutil.copy(FILES / "alerts.yml", home)
        words = [
            f"--config.file={home}/prometheus.yml",
            f"--storage.tsdb.path={home}/data",
            f"--web.listen-address={self.address}",
        ]
        self.server = context.server(Server("prometheus", ["prometheus", *words], context.log("prometheus")))

    def start(self):
        self.server.start().wait_for("Server is ready to receive web requests", 60)
        return self

    def set_targets(self, targets):
        written = self.targets_file.with_suffix(".tmp")
        written.write_text(json.dumps([{"targets": list(targets)}]))
        written.replace(self.targets_file)

    def query(self, expression):
        """The current result of a query: the labels and the value of each series."""
        result = self._api("query?" + urllib.parse.urlencode({"query": expression}))["result"]
        return [(series["metric"], float(series["value"][1])) for series in result]

    def firing_alerts(self):
        """The summaries of the firing alerts."""
        return sorted(
            alert["annotations"]["summary"] for alert in self._api("alerts")["alerts"] if alert["state"] == "firing"
        )

    def rules(self):
        """All rules, with their `name`, `query` and `health`."""
        return [rule for group in self._api("rules")["groups"] for rule in group["rules"]]

    def _api(self, path):
        status, body = http_get(self.address, f"/api/v1/{path}")
        if status != 200:
            raise Failed(f"Prometheus responds to {urllib.parse.unquote_plus(path)} with {status}: {body}")
        return json.loads(body)["data"]
