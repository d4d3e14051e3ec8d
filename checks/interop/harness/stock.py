"""Stock Kafka from Maven: its tools and servers."""

import os
import pathlib
import shutil
import tempfile

from . import procs
from .steps import Failed

LOG4J = "2.25.1"
CACHE = pathlib.Path(__file__).resolve().parent.parent / ".cache"

TOOLS = {
    "kafka-storage": "kafka.tools.StorageTool",
    "kafka-dump-log": "kafka.tools.DumpLogSegments",
    "kafka-configs": "kafka.admin.ConfigCommand",
    "kafka-topics": "org.apache.kafka.tools.TopicCommand",
    "kafka-cluster": "org.apache.kafka.tools.ClusterTool",
    "kafka-features": "org.apache.kafka.tools.FeatureCommand",
    "kafka-metadata-quorum": "org.apache.kafka.tools.MetadataQuorumCommand",
    "kafka-acls": "org.apache.kafka.tools.AclCommand",
    "kafka-log-dirs": "org.apache.kafka.tools.LogDirsCommand",
    "kafka-leader-election": "org.apache.kafka.tools.LeaderElectionCommand",
    "kafka-delegation-tokens": "org.apache.kafka.tools.DelegationTokenCommand",
    "kafka-reassign-partitions": "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
    "kafka-consumer-groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "kafka-get-offsets": "org.apache.kafka.tools.GetOffsetShell",
    "kafka-delete-records": "org.apache.kafka.tools.DeleteRecordsCommand",
    "kafka-transactions": "org.apache.kafka.tools.TransactionsCommand",
    "kafka-groups": "org.apache.kafka.tools.GroupsCommand",
    "kafka-client-metrics": "org.apache.kafka.tools.ClientMetricsCommand",
    "kafka-broker-api-versions": "org.apache.kafka.tools.BrokerApiVersionsCommand",
    "kafka-producer-perf-test": "org.apache.kafka.tools.ProducerPerformance",
    "kafka-console-producer": "org.apache.kafka.tools.ConsoleProducer",
    "kafka-console-consumer": "org.apache.kafka.tools.consumer.ConsoleConsumer",
    "kafka-console-share-consumer": "org.apache.kafka.tools.consumer.ConsoleShareConsumer",
}
MOVED = {  # tool: (first release with the new name, the new name)
    "kafka-dump-log": ((4, 3), "org.apache.kafka.tools.DumpLogSegments"),
    "kafka-configs": ((4, 4), "org.apache.kafka.tools.ConfigCommand"),
}

TOOL_FLAGS = ("-XX:TieredStopAtLevel=1", "-Xss512k")
LOG_CONFIG = """<Configuration status="ERROR"><Appenders><Console name="out">
<PatternLayout pattern="[%d] %p %m (%c)%n"/></Console></Appenders>
<Loggers><Root level="{level}"><AppenderRef ref="out"/></Root></Loggers></Configuration>
"""
POM = """<project><modelVersion>4.0.0</modelVersion><groupId>interop</groupId>
<artifactId>stock-kafka</artifactId><version>1</version><dependencies>{}</dependencies></project>
"""
DEPENDENCY = (
    "<dependency><groupId>{}</groupId><artifactId>{}</artifactId>"
    "<version>{}</version><scope>runtime</scope></dependency>"
)


class Kafka:
    """One release of stock Kafka."""

    def __init__(self, version):
        self.version = version
        self.release = tuple(int(part) for part in version.split(".")[:2])
        self.home = CACHE / f"kafka-{version}"
        self.tool_classes = self.home / "tools.jsa"
        self.server_classes = self.home / "server.jsa"
        self.metadata_release = ".".join(str(part) for part in self.release)
        self.older_metadata_release = "3.9" if self.release == (4, 0) else "4.0"

    def fetch(self):
        """Downloads the jars unless they are in the cache."""
        if not shutil.which("java") or not shutil.which("mvn"):
            raise Failed("java and mvn are needed to run stock Kafka")
        if not (self.home / "libs").is_dir():
            self._download()
        for level in ("ERROR", "INFO"):
            path = self.home / f"log4j-{level}.xml"
            if not path.exists():
                path.write_text(LOG_CONFIG.format(level=level))
        if not self.server_classes.exists():
            try:
                self._archive_classes()
            except Failed as failure:
                print(f"   no class data archive, so Java starts more slowly: {failure}", flush=True)
        return self

    def _download(self):
        build = CACHE / f"kafka-{self.version}.part"
        shutil.rmtree(build, ignore_errors=True)
        build.mkdir(parents=True)
        wanted = [("org.apache.kafka", name, self.version) for name in ("kafka_2.13", "kafka-tools")]
        wanted += [
            ("org.apache.logging.log4j", name, LOG4J) for name in ("log4j-slf4j-impl", "log4j-core", "log4j-1.2-api")
        ]
        pom = build / "pom.xml"
        pom.write_text(POM.format("".join(DEPENDENCY.format(*entry) for entry in wanted)))
        code, out = procs.run(
            ["mvn", "-B", "-q", "-f", str(pom), "dependency:copy-dependencies", f"-DoutputDirectory={build}/libs"],
            seconds=300,
        )
        if code != 0:
            raise Failed(f"Maven has no Kafka {self.version}: {out[-600:]}")

        # Kafka 3.9 brings another logging backend, which would ignore our configuration.
        for jar in build.glob("libs/*reload4j*.jar"):
            jar.unlink()
        build.rename(self.home)

    def _archive_classes(self):
        """Writes class data archives for tools and servers, which halve the time of each later start."""
        home = pathlib.Path(tempfile.mkdtemp(prefix="interop-classes-"))
        base = procs.free_ports(2)
        properties = write_properties(
            home / "server.properties",
            {
                "process.roles": "broker,controller",
                "node.id": 1,
                "controller.quorum.bootstrap.servers": f"127.0.0.1:{base + 1}",
                "controller.listener.names": "CONTROLLER",
                "listeners": f"PLAINTEXT://127.0.0.1:{base},CONTROLLER://127.0.0.1:{base + 1}",
                "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
                "log.dirs": home / "data",
            },
        )
        self.format(properties, "AAAAAAAAAAAAAAAAAAAAAQ", "--standalone")
        server = self.server("the first server", properties, home / "log", heap_mib=400)
        server.argv[1:1] = [f"-XX:ArchiveClassesAtExit={home}/server.jsa"]
        tool = self.java(self.main_class("kafka-topics"), "ERROR", 160, *TOOL_FLAGS)
        tool[1:1] = [f"-XX:ArchiveClassesAtExit={home}/tools.jsa"]
        try:
            server.start().wait_for("Kafka Server started", 120)
            procs.run([*tool, "--bootstrap-server", f"127.0.0.1:{base}", "--create", "--topic", "one"], seconds=120)
            server.terminate(180)
            for path in (self.tool_classes, self.server_classes):
                if (home / path.name).exists():
                    shutil.move(home / path.name, path)
        finally:
            server.kill()
            shutil.rmtree(home, ignore_errors=True)

    def main_class(self, tool):
        since, name = MOVED.get(tool, ((99, 0), ""))
        return name if self.release >= since else TOOLS[tool]

    def java(self, main, level, heap_mib, *flags):
        """The command that runs a class of Kafka."""
        return [
            "java",
            f"-Xmx{heap_mib}m",
            "-XX:+UseSerialGC",
            "-Xlog:disable",
            *flags,
            f"-Dlog4j2.configurationFile={self.home}/log4j-{level}.xml",
            "-cp",
            f"{self.home}/libs/*",
            main,
        ]

    def printed_by(self, main):
        """The output of a class, such as the table of its configurations, cached beside the jars."""
        path = self.home / f"{main}.html"
        if not path.exists():
            code, out = procs.run(self.java(main, "ERROR", 160, *TOOL_FLAGS))
            if code != 0:
                raise Failed(f"{main} ended with {code}: {out[-600:]}")
            path.write_text(out)
        return path.read_text()

    def tool(self, name, *args, seconds=60, stdin="", ok=True):
        """Runs a tool of Kafka; returns its output. With `ok`, a non-zero exit code fails the step."""
        argv = self.java(self.main_class(name), "ERROR", 160, *TOOL_FLAGS, *_shared(self.tool_classes))
        code, out = procs.run(argv + [str(arg) for arg in args], seconds=seconds, stdin=stdin)
        out = "\n".join(line for line in out.splitlines() if "WARNING" not in line or "sun.misc" not in line)
        if ok and code != 0:
            raise Failed(f"{name} ended with {code}: {out[-4000:]}")
        return out

    def format(self, properties, cluster_id, *args):
        """Formats the log directories that the properties name."""
        return self.tool("kafka-storage", "format", "--config", properties, "--cluster-id", cluster_id, *args)

    def server(self, name, properties, log, heap_mib=220):
        """A Kafka server that is not started yet."""
        logs = properties.parent / "server-logs"
        flags = ["-Xms64m", "-XX:TieredStopAtLevel=1", f"-Dkafka.logs.dir={logs}", *_shared(self.server_classes)]
        argv = self.java("kafka.Kafka", "INFO", heap_mib, *flags)
        return procs.Server(name, argv + [str(properties)], log, env=dict(os.environ))

    @staticmethod
    def use_default_heap(server):
        """Gives a server the 1 GB of Kafka's start script."""
        server.argv = ["-Xmx1g" if word.startswith("-Xmx") else word for word in server.argv]

    def use_defaults(self, server):
        """Also gives it Java's default compiler and collector. Those of the tests start fast and run slowly."""
        self.use_default_heap(server)
        server.argv = [word for word in server.argv if word not in ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")]


def _shared(archive):
    """The flag to use a class data archive, if there is one. Java ignores an archive that does not match."""
    return [f"-XX:SharedArchiveFile={archive}"] if archive.exists() else []


def write_properties(path, entries):
    """Writes a properties file in UTF-8. Kafka and quorate read each byte of it as one character."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(f"{key}={value}\n" for key, value in entries.items()), encoding="utf-8")
    return path
