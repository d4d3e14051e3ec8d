"""Quorums of controllers, ours or stock."""

import base64
import os
import re
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor

from . import procs
from .procs import Server, free_ports, wait_until
from .steps import Failed
from .stock import write_properties

CONTROLLERS = 3
Replica = namedtuple("Replica", "role directory lag")


def in_parallel(*calls):
    """Runs the calls in parallel; returns their results in order."""
    with ThreadPoolExecutor(max_workers=4) as pool:
        return [future.result() for future in [pool.submit(call) for call in calls]]


def random_uuid():
    """A UUID in Kafka's format. It never starts with `-`, which tools would parse as an option."""
    while True:
        text = base64.urlsafe_b64encode(os.urandom(16)).decode().rstrip("=")
        if not text.startswith("-"):
            return text


class Quorum:
    """A quorum of controllers: addresses, cluster id, files and processes."""

    kind = ""
    lag_max = 3  # records; a replica with this lag still counts as caught up

    def __init__(self, context):
        self.context = context
        self.controllers = []
        self.controller_entries = {}
        self.admin_config = None  # properties file for tools that connect to controllers
        self.cluster_id = ""
        self.bootstrap = ""
        self.data_dir = context.directory("controllers")

    @property
    def bootstrap_controllers(self):
        return ",".join(self.controllers)

    @property
    def quorum_entries(self):
        """The properties with which a node finds the controllers."""
        return {"controller.quorum.bootstrap.servers": self.bootstrap_controllers}

    @property
    def reachable_controllers(self):
        """The controllers to which tools connect."""
        return self.bootstrap_controllers

    def metadata_logs(self):
        """The segments of the controllers' metadata log."""
        found = sorted(self.data_dir.glob("**/__cluster_metadata-0/*.log"))
        if not found:
            raise Failed(f"no __cluster_metadata-0/*.log below {self.data_dir}")
        return found

    def controller_args(self, through=None):
        """The arguments with which a tool connects to the controllers, or to the one at `through`."""
        words = ["--bootstrap-controller", through or self.reachable_controllers]
        return [*words, "--command-config", self.admin_config] if self.admin_config else words

    def tool(self, *args, through=None, **kwargs):
        """Runs kafka-metadata-quorum on the controllers, or on the one at `through`; returns its output."""
        return self.context.kafka.tool("kafka-metadata-quorum", *self.controller_args(through), *args, **kwargs)

    def status(self):
        """The status of the quorum, as the tool prints it."""
        return dict(re.findall(r"^(\w+):\s+(.*)$", self.tool("describe", "--status"), re.MULTILINE))

    def leader(self):
        """Waits for a leader; returns its id. Without a leader, the tool waits for a minute on stock controllers."""

        output = ""

        def seen():
            nonlocal output
            output = self.tool("describe", "--status", ok=False)
            found = re.search(r"^LeaderId:\s+(\d+)", output, re.MULTILINE)
            return found and found[1]

        try:
            return int(wait_until(seen, 30 if self.kind == "quorate" else 90, "leader of the quorum"))
        except Failed as failure:
            raise Failed(f"{failure}; the tool printed {output[-600:]}") from None

    def replicas(self, **kwargs):
        """The voters and observers by id, from `describe --replication`; empty while there is no leader."""
        out = self.tool("describe", "--replication", ok=False, **kwargs)
        rows = [line.split() for line in out.splitlines()]
        rows = [row for row in rows if len(row) == 7 and row[0].isdigit()]
        # A removed directory stays listed for minutes as a lagging observer. Of two rows, the better one counts.
        rows.sort(key=lambda row: (row[-1] != "Observer", -int(row[3])))
        return {int(row[0]): Replica(row[-1], row[1], int(row[3])) for row in rows}

    def wait_for_roles(self, expected, seconds=45, **kwargs):
        """Waits until each node has one of its expected roles and has caught up; returns the replicas."""
        last = {}

        def reached():
            nonlocal last
            last = self.replicas(**kwargs)
            fits = [
                n in last and last[n].role in roles and last[n].lag <= self.lag_max for n, roles in expected.items()
            ]
            return last if all(fits) else None

        try:
            return wait_until(reached, seconds, f"roles {expected}")
        except Failed as failure:
            raise Failed(f"{failure}; last seen {last or 'nothing'}") from None

    def servers(self):
        """The controllers' processes."""
        raise NotImplementedError

    def start(self):
        """Starts the controllers that are not running, with the same files and ports."""
        raise NotImplementedError

    def crash_active(self):
        """Sends SIGKILL to the active controller; returns its id."""
        raise NotImplementedError

    def crash(self):
        """Sends SIGKILL to all controllers."""
        for server in self.servers():
            server.kill()

    def stop(self):
        """Sends SIGTERM to all controllers; returns the exit codes."""
        return [server.terminate(30) for server in self.servers() if server.alive()]


class Controller:
    """A controller: its properties file, log directory and process."""

    LOG_MESSAGES = {  # log messages: started, campaigning, active
        "quorate": (" starts as controller ", "the quorum has no leader in epoch ", "active controller in epoch "),
        "jvm": ("Kafka Server started", "Transitioning to Prospective state", "Becoming the active controller"),
    }

    def __init__(self, quorum, node_id, address, kind=None, discovery=None, log_name=None):
        self.quorum = quorum
        self.discovery = discovery
        self.context = context = quorum.context
        self.node_id = node_id
        self.kind = kind or quorum.kind
        self.starts, self.campaigns, self.active = self.LOG_MESSAGES[self.kind]
        home = quorum.data_dir / f"controller-{node_id}"
        self.log_dir = home / "data"
        self.directory_id = random_uuid()
        self.properties = home / "server.properties"
        self.write(address)
        log = context.log(log_name or f"controller-{node_id}")
        if self.kind == "jvm":
            server = context.kafka.server(f"controller {node_id}", self.properties, log)
        else:
            if not context.quorate.exists():
                raise Failed(f"no {context.quorate}: cargo build --release -p quorate-cli")
            server = Server(f"controller {node_id}", [context.quorate, "start", self.properties], log)
        self.server = context.server(server)

    def write(self, address):
        """Writes the properties file, with this listener address."""
        self.address = address
        entries = {
            "process.roles": "controller",
            "node.id": self.node_id,
            **(self.discovery or self.quorum.quorum_entries),
            "controller.listener.names": "CONTROLLER",
            "listeners": f"CONTROLLER://{address}",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
            "log.dirs": self.log_dir,
            **self.quorum.controller_entries,
        }
        if not address.startswith(("127.", "localhost:")):
            # Such an address is in a network namespace of this run.
            entries["quorate.open.access"] = "true"
        write_properties(self.properties, entries)

    @property
    def metadata_dir(self):
        return self.log_dir / "__cluster_metadata-0"

    def written_directory_id(self):
        """The id of the log directory, as `format` wrote it."""
        return re.search(r"^directory\.id=(\S+)", (self.log_dir / "meta.properties").read_text(), re.MULTILINE)[1]

    def format(self, *args, ok=True):
        """Formats the log directory; returns the tool's output."""
        words = ["format", "--config", self.properties, "--cluster-id", self.quorum.cluster_id, *args]
        if self.kind == "jvm":
            return self.context.kafka.tool("kafka-storage", *words, ok=ok)
        code, out = procs.run([str(word) for word in (self.context.quorate, *words)], seconds=30)
        if ok and code != 0:
            raise Failed(f"quorate format ended with {code}: {out}")
        return out

    def start(self):
        self.server.start()
        return self.wait_until_started()

    def wait_until_started(self):
        self.server.wait_for(self.starts, 90)
        return self

    def wait_until_ready_for_tools(self):
        """A stock controller accepts connections before it has loaded the metadata, which needs a majority. Until
        then it responds with UNSUPPORTED_VERSION, and tools do not retry that."""
        self.wait_until_started()
        if self.kind == "jvm":
            self.server.wait_for("initializing KRaftMetadataCachePublisher", 90)


class StandaloneController(Quorum):
    """A formatted quorum of one controller."""

    def __init__(self, context, node_id, kind, entries=None, address=None):
        super().__init__(context)
        self.kind = kind
        self.controller_entries = dict(entries or {})
        self.cluster_id = random_uuid()
        self.controllers = [address or f"127.0.0.1:{free_ports(1)}"]
        self.node = Controller(self, node_id, self.controllers[0])
        self.node.format("--standalone", "--release-version", context.kafka.metadata_release)

    def start(self):
        self.node.start()
        return self


class Controllers(Quorum):
    """Three controllers with dynamic voters, or with static ones (kraft.version 0)."""

    def __init__(self, context, release=None, entries=None, static=False, format_args=(), addresses=None):
        super().__init__(context)
        self.kind = context.kind
        self.static = static
        self.controller_entries = dict(entries or {})
        self.cluster_id = random_uuid()
        self.format_args = ["--release-version", release or context.kafka.metadata_release, *format_args]
        if not addresses:
            base = free_ports(CONTROLLERS)
            addresses = [f"127.0.0.1:{base + n}" for n in range(CONTROLLERS)]
        self.controllers = addresses
        self.nodes = {}
        for n, address in enumerate(self.controllers, start=1):
            self.nodes[n] = Controller(self, n, address, kind=self.kind_of(n))

    def kind_of(self, node_id):
        """The kind of the controller with this id. In a mixed quorum the last one is stock."""
        if self.kind == "mixed":
            return "jvm" if node_id == CONTROLLERS else "quorate"
        return self.kind

    @property
    def quorum_entries(self):
        if not self.static:
            return super().quorum_entries
        voters = ",".join(f"{n}@{address}" for n, address in enumerate(self.controllers, start=1))
        return {"controller.quorum.voters": voters}

    @property
    def reachable_controllers(self):
        return ",".join(node.address for node in self.nodes.values() if node.server.alive())

    def format(self):
        """Formats all controllers; returns the output for each."""
        voters = ",".join(f"{c.node_id}@{c.address}:{c.directory_id}" for c in self.nodes.values())
        words = self.format_args if self.static else ["--initial-controllers", voters, *self.format_args]
        return in_parallel(*[lambda c=c: c.format(*words) for c in self.nodes.values()])

    def start(self):
        """Starts the controllers that are not running."""
        started = [node for node in self.nodes.values() if not node.server.alive()]
        for node in started:
            node.server.start()
        for node in started:
            node.wait_until_ready_for_tools()
        return self

    def servers(self):
        return [node.server for node in self.nodes.values()]

    def crash_active(self):
        leader = self.leader()
        self.nodes[leader].server.kill()
        return leader

    def move(self, node_id):
        """Restarts a controller on another port; returns the old and the new address."""
        node = self.nodes[node_id]
        node.server.terminate(30)
        old = node.address
        node.write(f"127.0.0.1:{free_ports(1)}")
        self.controllers = [other.address for other in self.nodes.values()]
        node.start()
        return old, node.address
