"""Fetches the pinned clients and builds the scenario programs into target/compat."""

import functools
import hashlib
import importlib.util
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

from .processes import Command, Failure

SOURCES = Path(__file__).resolve().parent.parent
ROOT = SOURCES.parent.parent
TARGET = ROOT / "target/compat"

BUILD_SECONDS = 1800
COPY_JARS = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
# These processes live for minutes, so a quick start matters more than peak speed.
JVM_FLAGS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx768m"]
TOOLS = {
    "java": "Java 25 or later",
    "javac": "a JDK 25 or later",
    "mvn": "Maven 3.10 or later",
    "go": "Go 1.27 or later",
    "node": "Node.js 26 or later",
    "npm": "npm",
    "kcat": "kcat",
    "openssl": "OpenSSL 3",
    "weed": "SeaweedFS",
    "curl": "curl",
}


def require(purpose: str, *programs: str) -> None:
    missing = [f"{TOOLS[name]} (`{name}`)" for name in programs if not shutil.which(name)]
    if missing:
        raise Failure(
            f"{purpose} needs {' and '.join(missing)} on the PATH; "
            "`.ci/with-tools cargo xtask compat` installs all tools"
        )


def files(*patterns: str) -> list[Path]:
    return sorted(path for pattern in patterns for path in SOURCES.glob(pattern))


def fingerprint(paths: Iterable[Path]) -> str:
    digest = hashlib.sha256()
    for path in paths:
        digest.update(path.name.encode() + b"\0" + path.read_bytes())
    return digest.hexdigest()


def output(command: Command, folder: Path = SOURCES) -> str:
    done = subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=BUILD_SECONDS
    )
    if done.returncode != 0:
        raise Failure(f"{command[0]} failed in {folder}:\n{done.stdout}{done.stderr}")
    return done.stdout


def built(name: str, inputs: list[Path], build: Callable[[Path], object]) -> Path:
    """The folder target/compat/NAME, which `build` fills again if the inputs have changed."""
    folder, wanted = TARGET / name, fingerprint(inputs)
    stamp = folder / ".inputs"
    if not stamp.exists() or stamp.read_text() != wanted:
        print(f"building {folder.relative_to(ROOT)}", flush=True)
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        build(folder)
        stamp.write_text(wanted)
    return folder


def _jars(prefix: str, pom: Path) -> Path:
    maven: Command = ["mvn", "--batch-mode", "--quiet", "--file", pom, COPY_JARS]
    return built(f"{prefix}jars", [pom], lambda to: output([*maven, f"-DoutputDirectory={to}"]))


def _compiled(prefix: str, pom: Path, sources: list[Path]) -> str:
    """The class path of the sources' classes and the jars that `pom` lists."""
    jars = _jars(prefix, pom)
    javac = ["javac", *(f"-J{flag}" for flag in JVM_FLAGS), "-proc:none", "-cp", f"{jars}/*"]
    inputs = [*sources, pom]
    classes = built(f"{prefix}classes", inputs, lambda to: output([*javac, "-d", to, *sources]))
    return f"{classes}{os.pathsep}{jars}/*"


@functools.cache
def class_path() -> str:
    """Kafka's jars, and the classes of every source below tests/compat/java."""
    require("Apache Kafka", "java", "javac", "mvn")
    return _compiled("", SOURCES / "pom.xml", files("java/**/*.java"))


@functools.cache
def flink_class_path() -> str:
    require("Apache Flink", "java", "javac", "mvn")
    return _compiled("flink-", SOURCES / "flink/pom.xml", files("flink/*.java"))


@functools.cache
def oldest_class_path() -> str:
    require("Apache Kafka", "java", "mvn")
    return f"{_jars('oldest-', SOURCES / 'oldest/pom.xml')}/*"


@functools.cache
def tiered_class_path() -> str:
    return f"{class_path()}{os.pathsep}{_jars('tiered-', SOURCES / 'tiered/pom.xml')}/*"


def java(
    main_class: str, *arguments: str | Path, log_level: str = "warn", path: str = ""
) -> list[str | Path]:
    """The command that runs a class, by default of Kafka's class path. It logs to stderr."""
    logging = [
        f"-Dorg.slf4j.simpleLogger.{setting}"
        for setting in (
            f"defaultLogLevel={log_level}",
            "showDateTime=true",
            "cacheOutputStream=true",
        )
    ]
    return ["java", *JVM_FLAGS, *logging, "-cp", path or class_path(), main_class, *arguments]


@functools.cache
def go_program() -> Path:
    require("a Go client", "go")
    folder = built(
        "go", files("go/*"), lambda to: output(["go", "build", "-o", to, "."], SOURCES / "go")
    )
    return folder / "compat"


def kafkajs_program() -> Command:
    require("kafkajs", "node", "npm")

    def install(folder: Path) -> None:
        for path in files("js/*.*"):
            shutil.copy(path, folder)
        output(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], folder)

    return ["node", built("js", files("js/*.*"), install) / "kafkajs.mjs"]


def _python_program(name: str, *modules: str) -> Command:
    for module in modules:
        if importlib.util.find_spec(module) is None:
            raise Failure(
                f"{name} needs {module} in {sys.executable}; install "
                "tests/requirements.txt there, or name another Python in RIVVEN_PYTHON"
            )
    return [sys.executable, "-B", SOURCES / "python" / name]


def librdkafka_program() -> Command:
    require("librdkafka", "kcat")
    return _python_program("librdkafka.py", "confluent_kafka")


def aiokafka_program() -> Command:
    return _python_program("asyncio_client.py", "aiokafka", "confluent_kafka")
