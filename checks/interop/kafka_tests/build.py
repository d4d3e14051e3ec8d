"""Downloads Kafka's test jars, compiles the Java in `java/`, and rewrites the classes of Kafka's test harness."""

import fcntl
import hashlib
import pathlib
import shutil

from harness import procs
from harness.steps import Failed
from harness.stock import CACHE, LOG4J, POM

KAFKA = "4.4.0"
SOURCES = pathlib.Path(__file__).resolve().parent / "java"
HOME = CACHE / f"kafka-tests-{KAFKA}"

KAFKA_ARTIFACTS = {  # by classifier
    "": "kafka_2.13 kafka-tools kafka-streams kafka-test-common-runtime kafka-test-common-internal-api",
    "test": "kafka_2.13 kafka-clients kafka-server kafka-server-common kafka-metadata kafka-raft kafka-storage kafka-tools"
    " kafka-group-coordinator",
    "test-fixtures": "kafka-clients kafka-server kafka-server-common kafka-metadata kafka-raft kafka-storage"
    " kafka-storage-api kafka-group-coordinator kafka-streams",
}

# Maven does not list the dependencies of test jars.
LIBRARIES = [
    ("org.apache.logging.log4j", "log4j-slf4j-impl log4j-core log4j-1.2-api", LOG4J),
    ("org.mockito", "mockito-core mockito-junit-jupiter", "5.20.0"),
    ("junit", "junit", "4.13.2"),
    ("org.bouncycastle", "bcpkix-jdk18on", "1.80"),
    ("org.bitbucket.b_c", "jose4j", "0.9.6"),
]

# The Kerberos server of the SASL tests. Its own dependencies include old versions of libraries that Kafka uses.
KERBEROS_SERVER = [
    ("org.apache.directory.api", "api-all", "1.0.2"),
    (
        "org.apache.directory.server",
        "apacheds-core-api apacheds-interceptor-kerberos apacheds-protocol-shared apacheds-protocol-kerberos"
        " apacheds-protocol-ldap apacheds-ldif-partition apacheds-mavibot-partition apacheds-jdbm-partition",
        "2.0.0-M24",
    ),
]
KERBEROS_EXCLUSIONS = "org.apache.directory.api org.bouncycastle bouncycastle org.slf4j log4j junit xml-apis"


def class_path(controllers):
    """The class path for `quorate` or `jvm` controllers. Builds what is missing or out of date."""
    missing = [program for program in ("java", "javac", "mvn") if not shutil.which(program)]
    if missing:
        raise Failed(f"{' and '.join(missing)} not found; Kafka's tests need JDK 25, and Maven")

    pom = POM.format("".join(_dependencies()))
    sources = sorted(SOURCES.glob("*.java"))
    libs = _cached("libs", pom, lambda directory: _download(pom, directory))
    inputs = pom + "".join(source.read_text() for source in sources)
    classes = _cached("classes", inputs, lambda directory: _compile(sources, libs, directory))

    # The rewritten classes hide those in the jars.
    rewritten = ["for-quorate", "for-both"] if controllers == "quorate" else ["for-both"]
    return ":".join([*(str(classes / name) for name in [*rewritten, "own"]), f"{libs}/*"])


def _cached(name, inputs, build):
    """The directory that `build` fills from these inputs. An interrupted build leaves none."""
    directory = HOME / f"{name}-{hashlib.sha256(inputs.encode()).hexdigest()[:12]}"
    HOME.mkdir(parents=True, exist_ok=True)
    with open(HOME / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            partial = directory.with_suffix(".part")
            shutil.rmtree(partial, ignore_errors=True)
            partial.mkdir()
            build(partial)
            partial.rename(directory)
    return directory


def _dependencies():
    for classifier, names in KAFKA_ARTIFACTS.items():
        yield from _elements("org.apache.kafka", names, KAFKA, f"<classifier>{classifier}</classifier>")
    for library in LIBRARIES:
        yield from _elements(*library)

    exclusion = "<exclusion><groupId>{}</groupId><artifactId>*</artifactId></exclusion>"
    exclusions = "".join(map(exclusion.format, KERBEROS_EXCLUSIONS.split()))
    for library in KERBEROS_SERVER:
        yield from _elements(*library, f"<exclusions>{exclusions}</exclusions>")


def _elements(group, names, version, more=""):
    for name in names.split():
        yield f"<dependency><groupId>{group}</groupId><artifactId>{name}</artifactId><version>{version}</version>{more}</dependency>"


def _download(pom, directory):
    print(f"downloading the tests of Kafka {KAFKA}", flush=True)
    (directory / "pom.xml").write_text(pom)
    _run(
        "mvn", "-B", "-q", "-f", directory / "pom.xml", "dependency:copy-dependencies", f"-DoutputDirectory={directory}"
    )


def _compile(sources, libs, directory):
    _run("javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", f"{libs}/*", "-d", directory / "own", *sources)
    _run("java", "-cp", f"{directory}/own:{libs}/*", "quorate.HarnessRewriter", directory)


def _run(*words):
    code, out = procs.run([str(word) for word in words], seconds=600)
    if code != 0:
        raise Failed(f"{words[0]} ended with {code}: {out[-4000:]}")
