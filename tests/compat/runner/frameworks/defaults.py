"""Holds the manual's table of different defaults to what both clusters describe.

With UPDATE_GOLDEN=1 it rewrites the table instead.
"""

import os
import re

from confluent_kafka.admin import AdminClient, ConfigEntry, ConfigResource, ConfigSource
from confluent_kafka.cimpl import NewTopic

from ..clusters import Cluster, Kafka, Rivven
from ..processes import Failure, wait_until
from ..suites import Stage
from ..toolchain import ROOT

PAGE = "docs/use/kafka-compatibility.md"
HEAD = "| Config | Here | In Kafka |\n|:--|:--|:--|\n"
TOPIC = "defaults"
SECONDS = 60
NO_LIMIT = {"-1", str(2**31 - 1), str(2**63 - 1)}
UNITS = {
    ".ms": [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s")],
    ".bytes": [(2**30, "GiB"), (2**20, "MiB")],
}
# Their values follow from the machine.
IGNORED = {"max.connections", "max.connections.per.ip", "queued.max.request.bytes"}


class DefaultKafka(Kafka):
    SETTINGS = "\ncontroller.quorum.fetch.timeout.ms=5000\n"


class DefaultRivven(Rivven):
    SETTINGS = re.sub(r"  (topic_defaults|session|raft):.*\n", "", Rivven.SETTINGS)


def describe(cluster: Cluster) -> dict[str, ConfigEntry]:
    """The configs of a new topic and a new group, and those of a broker that do not repeat them."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic(TOPIC, 1, 3)])[TOPIC].result(SECONDS)
    found: dict[str, ConfigEntry] = {}

    def read(resource: ConfigResource) -> bool:
        described = admin.describe_configs([resource])[resource]
        if described.exception(SECONDS):
            return False
        repeated = {synonym for entry in found.values() for synonym in entry.synonyms}
        repeated |= {f"{prefix}.{name}" for name in found for prefix in ("log", "group")}
        for name, entry in described.result().items():
            if name not in repeated:
                found.setdefault(name, entry)
        return True

    wait_until("a topic is described", lambda: read(ConfigResource("topic", TOPIC)))
    wait_until("a group is described", lambda: read(ConfigResource("group", "unused")))
    wait_until("a broker is described", lambda: read(ConfigResource("broker", "1")))
    return found


def show(name: str, value: str) -> str:
    if value in NO_LIMIT:
        return "unlimited"
    for factor, unit in UNITS.get(name[name.rfind(".") :], []):
        if int(value) > 0 and int(value) % factor == 0:
            return f"{int(value) // factor} {unit}"
    return value or "empty"


def table(stage: Stage) -> None:
    with DefaultKafka(stage.folder / "kafka") as kafka:
        theirs = describe(kafka)
    with DefaultRivven(stage.folder / "rivven-node", stage.node_program) as rivven:
        ours = describe(rivven)
    wanted = HEAD
    for name in sorted(theirs.keys() & ours.keys() - IGNORED):
        here = ours[name].value
        there = theirs[name].value
        is_default = ConfigSource(theirs[name].source) == ConfigSource.DEFAULT_CONFIG
        if is_default and here is not None and there is not None and here != there:
            wanted += f"| `{name}` | {show(name, here)} | {show(name, there)} |\n"
    page = (ROOT / PAGE).read_text()
    listed = re.search(re.escape(HEAD) + r"(\|.*\n)*", page)
    if listed and os.environ.get("UPDATE_GOLDEN"):
        (ROOT / PAGE).write_text(page.replace(listed[0], wanted))
    elif not listed or listed[0] != wanted:
        raise Failure(f"{PAGE} needs this table, which UPDATE_GOLDEN=1 writes:\n{wanted}")
