"""Runs `format` and `start` of Kafka and of quorate on a properties file."""

import base64
import os
import pathlib
import shutil
import subprocess

from harness import procs
from harness.certs import Authority
from harness.steps import Failed

PROGRAM = pathlib.Path(__file__).resolve().parent.parent / "scripts" / "FileVerdicts.java"
DEFAULT_RELEASE = (4, 2)  # of `quorate format`
CLUSTER_ID = "AAAAAAAAAAAAAAAAAAAAAQ"
KRAFT_VERSION_KEY, VOTERS_KEY = bytes([0, 0, 0, 5]), bytes([0, 0, 0, 6])  # of control records
ENVIRONMENT = {**os.environ, "FILES_NUMBER": "3", "RUST_LOG": "off", "LC_ALL": "C.UTF-8"}


class Outcome:
    """The errors of `format` and `start`, and the written files."""

    def __init__(self, formatted, started, files):
        self.formatted = formatted
        self.started = started
        self.files = files

    @property
    def verdict(self):
        return "refuses to format" if self.formatted else "refuses to start" if self.started else "accepts"

    @property
    def text(self):
        """The verdict with its reason."""
        reason = self.formatted or self.started
        return f"{self.verdict}: {reason}" if reason else self.verdict

    def __str__(self):
        return self.text[:260]


class Side:
    """One side, with its own output directory and working directory."""

    def __init__(self, home, stores, kafka):
        self.kafka = kafka
        self.home = home
        self.stores = stores
        self.working_dir = home.with_name(f"{home.name}-relative")
        self.working_dir.mkdir(parents=True)

    def outcome(self, case):
        shutil.rmtree(self.home, ignore_errors=True)
        self.home.mkdir(parents=True)
        for path in self.working_dir.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        path = self.home / "server.properties"
        text = "\n".join(case.lines).replace("@DIR", str(self.home)).replace("@STORES", str(self.stores))
        path.write_bytes(text.encode())
        formatted = self.run_command("format", "--config", path, "--cluster-id", CLUSTER_ID, *case.flags)
        started = None if formatted else self.run_command("start", path)
        files = {} if formatted else written(self.home, path)
        return Outcome(formatted, started, by_records(files) if self.kafka.release >= (4, 4) else files)


class StockKafka(Side):
    """Kafka's classes, all in one JVM."""

    def __init__(self, home, stores, kafka):
        super().__init__(home, stores, kafka)
        program = home.with_name(PROGRAM.name)
        moved = "internals.LogContext;" if kafka.release >= (4, 4) else "LogContext;"
        program.write_text(PROGRAM.read_text().replace("utils.LogContext;", f"utils.{moved}"))
        command = kafka.java(str(program), "ERROR", 300, "-XX:TieredStopAtLevel=1")
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=ENVIRONMENT, cwd=self.working_dir, text=True, encoding="utf-8",
        )  # fmt: skip

    def run_command(self, *words):
        """Runs a command; returns `None`, or the reason of a failure."""
        self.process.stdin.write("\t".join(map(str, words)) + "\n")
        self.process.stdin.flush()
        output = self.process.stdout.readline().strip()
        if not output:
            raise Failed("the JVM has exited")
        return None if output == "ok" else output.removeprefix("refused ")

    def close(self):
        self.process.kill()
        self.process.wait()


class Quorate(Side):
    """The binary `quorate`. `info` reports what would prevent a controller from starting."""

    def __init__(self, home, stores, kafka, binary):
        super().__init__(home, stores, kafka)
        self.binary = binary

    def run_command(self, command, *words):
        words = words if command == "format" else ("--config", *words)
        if command == "format" and "--release-version" not in words and self.kafka.release != DEFAULT_RELEASE:
            words = (*words, "--release-version", self.kafka.metadata_release)
        name = command if command == "format" else "info"
        code, out = procs.run([self.binary, name, *map(str, words)], seconds=120, env=ENVIRONMENT, cwd=self.working_dir)
        if code not in (0, 1, 2):
            return f"CRASH {code}: {out}"
        return None if code == 0 else " ".join(out.split())


def written(home, properties):
    """The written files without random values and times."""
    return {
        str(path.relative_to(home)): _contents(path)
        for path in sorted(home.rglob("*"))
        if path.is_file() and path != properties
    }


def by_records(files):
    """The files with the records of the checkpoints in place of their bytes. Kafka 4.4 writes the bootstrap records
    into the first snapshot, also if there are no voters, and quorate into `bootstrap.checkpoint`."""
    result = {name: contents for name, contents in files.items() if not name.endswith(".checkpoint")}
    for name in files.keys() - result.keys():
        records = list(_records(files[name]))
        if bootstrap := tuple(value for key, value in records if key is None):
            result.setdefault("bootstrap records", set()).add(bootstrap)
        if any(key == VOTERS_KEY for key, _ in records):
            result[name] = [(key, value) for key, value in records if key in (KRAFT_VERSION_KEY, VOTERS_KEY)]
    return result


def _records(data):
    """The keys and values of the records in batches."""
    at = 0

    def varint():
        nonlocal at
        number = shift = 0
        while True:
            number, shift, at = number | (data[at] & 0x7F) << shift, shift + 7, at + 1
            if data[at - 1] < 0x80:
                return (number >> 1) ^ -(number & 1)

    def sized():
        nonlocal at
        size = varint()
        at += max(size, 0)
        return None if size < 0 else data[at - size : at]

    while at < len(data):
        count = int.from_bytes(data[at + 57 : at + 61], "big")
        at += 61
        for _ in range(count):
            varint()  # the length
            at += 1  # the attributes
            varint(), varint()  # the time and the offset
            yield sized(), sized()
            varint()  # no headers


def _contents(path):
    data = path.read_bytes()
    if path.name == "meta.properties":
        return sorted(
            line for line in data.decode().splitlines() if line[:1] != "#" and not line.startswith("directory.id=")
        )
    if path.suffix != ".checkpoint":
        return data
    meta = next(parent / "meta.properties" for parent in path.parents if (parent / "meta.properties").exists())
    own = (
        next(line for line in meta.read_text().splitlines() if line.startswith("directory.id="))
        .partition("=")[2]
        .replace("\\", "")
    )
    return _timeless(data).replace(base64.urlsafe_b64decode(own + "=="), bytes(16))


def _timeless(data):
    """Record batches without checksums and times."""
    batches, at = bytearray(data), 0
    while at < len(data):
        batches[at + 17 : at + 21] = bytes(4)  # the checksum
        batches[at + 27 : at + 43] = bytes(16)  # the first and the last timestamp
        if at == 0:
            batches[73:81] = bytes(8)  # the timestamp in the snapshot header
        at += 12 + int.from_bytes(data[at + 8 : at + 12], "big")
    return bytes(batches)


def make_stores(directory):
    """Keystores in every format, and secrets for the config providers."""
    authority = Authority(directory, "ca")
    server = authority.server()
    (directory / "keystore.pem").write_text(server.read_text())
    (directory / "truststore.pem").write_text(authority.trust.read_text())
    _run("openssl", "pkcs12", "-export", "-passout", "pass:secret", "-in", server, "-out", directory / "keystore.p12")
    store = ["-keystore", directory / "truststore.p12", "-storetype", "PKCS12", "-storepass", "secret"]
    _run("keytool", "-importcert", "-noprompt", "-alias", "ca", "-file", authority.trust, *store)
    for name in ("keystore", "truststore"):
        source = ["-srckeystore", directory / f"{name}.p12", "-srcstorepass", "secret"]
        _run(
            "keytool",
            "-importkeystore",
            *source,
            "-destkeystore",
            directory / f"{name}.jks",
            "-deststoretype",
            "JKS",
            "-deststorepass",
            "secret",
        )
    (directory / "secret").mkdir()
    (directory / "secret" / "number").write_text("3\n")
    (directory / "secrets").write_text("number=3\n")
    (directory / "bad").write_text("number=\\u3\n")
    return directory


def _run(*words):
    code, out = procs.run([str(word) for word in words])
    if code != 0:
        raise Failed(f"{words[0]} ended with {code}: {out[-300:]}")
