"""Follows docs/use/mirror-maker.md, with the files in docs/migration, from Kafka to rivven-node."""

import json
import random
import time
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.cimpl import NewPartitions

from ..clusters import HOST, Cluster, free_port
from ..processes import Command, Failure, tail
from ..suites import Stage
from ..toolchain import ROOT, java
from .client import REQUEST_SECONDS, Client, Offsets, Record, expect_equal, latest

FILES = ROOT / "docs/migration"
CONNECTORS = ("records", "groups")
STEP_SECONDS = 240
HOUR_MS = 3_600_000
RECORDS_PER_ROUND = 300
# How many records of each partition the group `behind` has left to read.
BACKLOG = 50

# The partitions and the configs of each topic in Kafka.
TOPICS = {
    "orders": (4, {"retention.ms": "2592000000", "min.insync.replicas": "1"}),
    "prices": (
        2,
        {"cleanup.policy": "compact", "segment.ms": "60000", "min.cleanable.dirty.ratio": "0.01"},
    ),
    "images": (1, {"max.message.bytes": "4194304", "max.decompressed.message.bytes": "8388608"}),
    "audit": (1, {"message.timestamp.type": "LogAppendTime", "compression.type": "gzip"}),
    "payments": (1, {"segment.index.bytes": "1048576"}),
}
NOT_COPIED = {"min.insync.replicas", "max.decompressed.message.bytes", "message.timestamp.type"}
WORKER_TOPICS = {
    *(f"migration-worker-{name}" for name in ("configs", "offsets", "status")),
    "mm2-offset-syncs.kafka.internal",
    "kafka.checkpoints.internal",
}
UNCOMPACTED = [topic for topic in TOPICS if topic != "prices"]


class Worker:
    """A Connect worker in distributed mode."""

    def __init__(
        self, stage: Stage, source: Cluster, properties: Path, target: Cluster | None = None
    ) -> None:
        self._stage, self._source, self._properties = stage, source, properties
        self._target = target or stage.rivven
        self._port = free_port()
        self.log = stage.folder / "worker.log"
        # Without the proxies of the environment.
        self._http = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        self.start()

    def start(self) -> None:
        variables = [
            f"MIGRATION_SOURCE={self._source.bootstrap}",
            f"MIGRATION_TARGET={self._target.bootstrap}",
            f"MIGRATION_PORT={self._port}",
        ]
        main = "org.apache.kafka.connect.cli.ConnectDistributed"
        command = self._java(main, self._properties)
        self.process = self._stage.processes.start(["env", *variables, *command], self.log)

    def _java(self, main: str, properties: Path) -> Command:
        return java(main, properties, log_level="info")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def request(self, method: str, path: str, body: bytes | None = None) -> Any:
        """Repeats the request while the worker starts or rebalances."""
        url = f"http://{HOST}:{self._port}{path}"
        request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
        request.method = method
        deadline = time.monotonic() + STEP_SECONDS
        while self.process.poll() is None:
            try:
                with self._http.open(request, timeout=2 * REQUEST_SECONDS) as response:
                    return json.loads(response.read() or "null")
            except urllib.error.HTTPError as error:
                problem = f"{error}: {error.read().decode()}"
                if error.code not in (404, 409, 503):
                    raise Failure(f"{method} {path}: {problem}") from error
            except OSError as error:
                problem = str(error)
            if time.monotonic() > deadline:
                raise Failure(f"{method} {path}: {problem}; {tail(self.log)}")
            time.sleep(1)
        raise Failure(f"the worker exited; {tail(self.log)}")

    def check_tasks(self) -> None:
        for name, connector in self.request("GET", "/connectors?expand=status").items():
            for part in (connector["status"]["connector"], *connector["status"]["tasks"]):
                if part["state"] == "FAILED":
                    raise Failure(f"the connector {name} failed: {part['trace']}")

    def copied(self) -> Offsets:
        """The offset in Kafka of the last record that is copied, as stored in our cluster."""
        entries = self.request("GET", "/connectors/records/offsets")["offsets"]
        return {
            (entry["partition"]["topic"], entry["partition"]["partition"]): entry["offset"][
                "offset"
            ]
            for entry in entries
        }


def records(kafka: Client, number: int) -> Iterator[Record]:
    """One round of input. Rounds are an hour apart, so each closes a segment of `prices`."""
    start = int(time.time() * 1000) - (48 - number) * HOUR_MS
    for topic, partition in kafka.partitions("orders"):
        for i in range(RECORDS_PER_ROUND):
            key = (None, b"", b"\xff\0%d" % i)[i % 3]
            value = b"order %d %d %d" % (number, partition, i)
            headers = (("trace", b"\0\xfe%d" % i), ("trace", b""), ("none", None))[: i % 4]
            yield Record(topic, key, value, start + i * 7919 % 1000, partition, headers)
    for i in range(RECORDS_PER_ROUND):
        price = None if i % 7 == number else b"%d.%d" % (number, i)
        yield Record("prices", b"item-%d" % (i % (40 - 5 * number)), price, start + i)
    yield Record("images", b"large", random_bytes(number), start)
    yield Record("audit", None, b"round %d" % number)


def random_bytes(seed: int) -> bytes:
    """More than the default limits of brokers and producers allow, even when compressed."""
    return random.Random(seed).randbytes(2 << 20)


def write_round(kafka: Client, number: int) -> None:
    kafka.write(records(kafka, number))
    for end in ("abort", "commit"):
        kafka.write([Record("payments", None, f"{end} {number}".encode())], transaction=end)


def change_topics(kafka: Client) -> None:
    kafka.admin.create_partitions([NewPartitions("orders", 5)])["orders"].result()
    change = ConfigEntry(
        "retention.bytes", "1073741824", incremental_operation=AlterConfigOpType.SET
    )
    resource = ConfigResource(ConfigResource.Type.TOPIC, "orders", incremental_configs=[change])
    kafka.admin.incremental_alter_configs([resource])[resource].result()
    kafka.wait_until("orders has grown", lambda: len(kafka.partitions("orders")) == 5, STEP_SECONDS)


def by_position(log: list[Record]) -> dict[tuple[str, int, int], Record]:
    """The records by topic, partition and rank, because a copy has other offsets."""
    ranks: Counter[tuple[str, int]] = Counter()
    result = {}
    for record in log:
        ranks[record.topic, record.partition] += 1
        result[record.topic, record.partition, ranks[record.topic, record.partition]] = record
    return result


class Migration:
    def __init__(self, stage: Stage) -> None:
        self.kafka, self.ours = Client(stage.kafka), Client(stage.rivven)
        self.worker = Worker(stage, stage.kafka, FILES / "worker.properties")

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        def holds() -> object:
            self.worker.check_tasks()
            return condition()

        self.ours.wait_until(what, holds, STEP_SECONDS)

    def check_copy(self) -> None:
        source = self.kafka.read(*TOPICS)
        last = {(record.topic, record.partition): record.offset for record in source}
        self.wait_until("all records are copied", lambda: self.worker.copied() == last)
        expect_equal(
            "the copied records",
            by_position(self.ours.read(*UNCOMPACTED)),
            by_position([record for record in source if record.topic in UNCOMPACTED]),
        )
        prices = latest(record for record in source if record.topic == "prices")
        expect_equal("the compacted topic", latest(self.ours.read("prices")), prices)
        if self.ours.partitions(*TOPICS) != self.kafka.partitions(*TOPICS):
            raise Failure(f"the copy has the partitions {self.ours.partitions(*TOPICS)}")
        for topic in TOPICS:
            configs = {k: v for k, v in self.kafka.overrides(topic).items() if k not in NOT_COPIED}
            expect_equal(f"the configs of {topic}", self.ours.overrides(topic), configs)

    def cut_over(self) -> None:
        """Moves a group that has read everything, and one that has not."""
        ends = self.ours.end_offsets("orders")
        seen: dict[str, Offsets] = {}

        def are_translated() -> bool:
            seen.update({group: self.ours.committed(group) for group in ("current", "behind")})
            return seen["current"] == ends and seen["behind"].keys() == ends.keys()

        try:
            self.wait_until("the offsets of both groups are translated", are_translated)
        except Failure as failure:
            raise Failure(f"{failure}; the logs end at {ends}, and the groups at {seen}") from None
        for name in CONNECTORS:
            self.worker.request("DELETE", f"/connectors/{name}")
        self.wait_until(
            "no connector is left", lambda: not self.worker.request("GET", "/connectors")
        )
        self.worker.kill()

        now = int(time.time() * 1000)
        new = [Record(topic, None, b"new", now, partition) for topic, partition in ends]
        self.ours.write(new)
        # With auto.offset.reset=error, a missing offset cannot go unnoticed.
        resumed = self.ours.consume("current", "orders", "error")
        expect_equal("what `current` reads after the cut-over", Counter(resumed), Counter(new))

        source, committed = self.kafka.read("orders"), self.kafka.committed("behind")
        unread = [r for r in source if r.offset >= committed[r.topic, r.partition]]
        resumed = self.ours.consume("behind", "orders", "error")
        expect_equal("what `behind` skips", Counter(unread + new) - Counter(resumed), {})
        repeated = len(resumed) - len(unread + new)
        if len(unread) != BACKLOG * len(ends) or repeated > len(source) // 2:
            raise Failure(f"`behind` had {len(unread)} records left, and read {len(resumed)}")
        print(f"  the group with {len(unread)} unread records read {repeated} others again")


def migrates(stage: Stage) -> None:
    migration = Migration(stage)
    kafka, ours, worker = migration.kafka, migration.ours, migration.worker
    for topic, (partitions, configs) in TOPICS.items():
        kafka.create(topic, partitions, configs)
    for number in (0, 1):
        write_round(kafka, number)
    kafka.wait_until(
        "Kafka has compacted `prices`",
        lambda: len(kafka.read("prices")) < 2 * RECORDS_PER_ROUND,
        STEP_SECONDS,
    )
    # Kafka's offsets then differ from those of the copy, so they have to be translated.
    starts = [TopicPartition(*partition, 200) for partition in kafka.partitions("orders")]
    for deletion in kafka.admin.delete_records(starts).values():
        deletion.result()
    kafka.consume("current", "orders", "earliest")

    worker.request("GET", "/health")
    for name in CONNECTORS:
        worker.request("PUT", f"/connectors/{name}/config", (FILES / f"{name}.json").read_bytes())
    migration.check_copy()

    # The new worker finds the connectors and their offsets in our cluster, so it repeats nothing.
    worker.kill()
    change_topics(kafka)
    write_round(kafka, 2)
    kafka.consume("current", "orders", "earliest")
    kafka.consume("behind", "orders", "earliest", leave=BACKLOG)
    worker.start()
    migration.check_copy()

    migration.cut_over()
    if kafka.topics() != set(TOPICS) or ours.topics() != WORKER_TOPICS.union(TOPICS):
        raise Failure(f"Kafka has the topics {kafka.topics()}, and rivven-node {ours.topics()}")
    prices = latest(kafka.read("prices"))
    ours.wait_until(
        "the copy of `prices` is compacted",
        lambda: Counter(ours.read("prices")) == Counter(prices.values()),
        STEP_SECONDS,
    )
