"""The loads. A scene runs those that share a topic."""

import contextlib
import dataclasses
import itertools
import time
from collections.abc import Callable, Iterator
from typing import Any

from runner.clusters import NODES
from runner.processes import Failure, wait_until

from . import machine
from .brokers import TOPIC_PREFIX, Brokers, Usage
from .drivers import Native, Tools, Transfer, from_native
from .figures import HOT_RATE, SPREAD_RATE, STEADY_RATE, TRANSACTIONS, Metrics

SMALL_BYTES, BULK_BYTES = 128, 1024
# The records that fit into Kafka's default `batch.size` of 16 KiB, and into 256 KiB.
SMALL_BATCH, BULK_BATCH = 118, 253
FEW, MANY, HOT = 6, 300, 1000
# Batches in flight per partition: Kafka's default `max.in.flight.requests.per.connection`.
DEPTH = 5
# Per second of `--seconds`: the most that a native load writes, and what Kafka's tool writes.
MAX_BYTES = 250_000_000
TOOL_SMALL_RECORDS, TOOL_BULK_RECORDS = 200_000, 60_000
SETTLE_SECONDS = 1
REMOVAL_SECONDS = 90
WRITING_BEFORE_KILL_SECONDS = 0.5
ROUND_ROBIN = "partitioner.class=org.apache.kafka.clients.producer.RoundRobinPartitioner"

_serial = itertools.count()


@dataclasses.dataclass(frozen=True)
class Stage:
    """One system in one turn."""

    brokers: Brokers
    native: Native
    tools: Tools
    topic_configs: dict[str, str]
    seconds: float
    wanted: set[str]
    record: Callable[[str, Metrics], None]
    transaction_version: int = 2

    def create(self, partitions: int) -> tuple[str, float]:
        """A new topic's name, and the time that its creation took."""
        topic = f"{TOPIC_PREFIX}{next(_serial)}"
        keys: dict[str, Any] = {"partitions": partitions, **self.topic_configs}
        return topic, self.native.run("create", topic, **keys)["seconds"]

    @contextlib.contextmanager
    def new_topic(self, partitions: int) -> Iterator[tuple[str, float]]:
        """As `create`. Afterwards deletes the topic, and waits until its files are gone."""
        others = self.brokers.stored_logs()
        topic, seconds = self.create(partitions)
        try:
            yield topic, seconds
        except Failure:
            with contextlib.suppress(Failure):
                self.native.run("delete", topic)
            raise
        self.native.run("delete", topic)
        what = f"the files of {topic} are gone"
        wait_until(what, lambda: self.brokers.stored_logs() <= others, REMOVAL_SECONDS)

    @contextlib.contextmanager
    def topic(self, partitions: int, value_bytes: int = SMALL_BYTES) -> Iterator[str]:
        """A topic whose replicas all have their first record."""
        with self.new_topic(partitions) as (topic, _):
            self.native.run("first", topic, value_bytes=value_bytes)
            self.count(topic)
            yield topic

    def count(self, topic: str) -> int:
        """The records in a topic, once all its replicas are in sync."""
        return int(self.native.run("ready", topic)["records"])

    def begin(self) -> Usage:
        self.brokers.settle(SETTLE_SECONDS)
        return self.brokers.usage()

    def cost(self, before: Usage, payload_bytes: int = 0) -> Metrics:
        after = self.brokers.usage()
        cpu = after.cpu_seconds - before.cpu_seconds
        metrics = {
            "cpu_s": cpu,
            "cpu_percent": 100 * cpu / (after.at - before.at) / len(NODES),
            "rss_mb": self.brokers.resident_bytes() / 1e6,
        }
        if payload_bytes:
            metrics["cpu_s_per_gb"] = cpu / (payload_bytes / 1e9)
        if after.compiler_seconds:
            metrics["jit_percent"] = 100 * (after.compiler_seconds - before.compiler_seconds) / cpu
        return metrics

    def metrics(self, before: Usage, transfer: Transfer, value_bytes: int) -> Metrics:
        return {
            "records_per_s": transfer.records / transfer.seconds,
            "mb_per_s": transfer.records * value_bytes / transfer.seconds / 1e6,
            **transfer.latencies_ms,
            **self.cost(before, transfer.records * value_bytes),
        }

    def produce(self, topic: str, value_bytes: int = SMALL_BYTES, **keys: Any) -> Metrics:
        keys |= {"seconds": self.seconds, "value_bytes": value_bytes}
        keys["max_records"] = round(MAX_BYTES * self.seconds / value_bytes)
        before = self.begin()
        tally = self.native.run("produce", topic, **keys)
        return self.metrics(before, from_native(tally), value_bytes)

    def produce_with_tool(
        self, topic: str, per_second: int, size: int, rate: int, *properties: str
    ) -> Metrics:
        records = max(1, round(per_second * self.seconds))
        had, before = self.count(topic), self.begin()
        sent = self.tools.produce(self.brokers.bootstrap, topic, records, size, rate, *properties)
        metrics = self.metrics(before, sent, size)
        expect("acknowledged", sent.records, records)
        expect("stored", self.count(topic) - had, records)
        return metrics

    def measure(self, load: str, run: Callable[[], Metrics]) -> None:
        if load in self.wanted:
            self.record(load, run())


def expect(what: str, records: int, wanted: int) -> None:
    if records != wanted:
        raise Failure(f"{records} records were {what}, not {wanted}")


def small(stage: Stage) -> None:
    def idle() -> Metrics:
        before = stage.begin()
        time.sleep(stage.seconds)
        return stage.cost(before)

    with stage.topic(FEW) as topic:
        stage.measure("idle", idle)
        batch = SMALL_BATCH
        stage.measure("steady", lambda: stage.produce(topic, batch_records=batch, rate=STEADY_RATE))
        stage.measure("small", lambda: stage.produce(topic, batch_records=batch, depth=DEPTH))


def bulk(stage: Stage) -> None:
    def consume() -> Metrics:
        before = stage.begin()
        tally = stage.native.run("consume", topic, seconds=stage.seconds)
        return stage.metrics(before, from_native(tally), BULK_BYTES)

    with stage.topic(FEW, BULK_BYTES) as topic:
        written = stage.produce(topic, BULK_BYTES, batch_records=BULK_BATCH, depth=DEPTH)
        stage.measure("bulk", lambda: written)
        stage.measure("consume", consume)
        stage.measure("catch-up", lambda: catch_up(stage, topic))


def catch_up(stage: Stage, topic: str) -> Metrics:
    """The rate is the consumer's, and the latencies are the producer's."""
    records = stage.count(topic)
    with stage.topic(FEW) as beside:
        for folder in stage.brokers.data_folders:
            machine.write_back(folder, evict=True)
        before = stage.begin()
        keys: dict[str, Any] = {"beside": beside, "batch_records": SMALL_BATCH, "rate": STEADY_RATE}
        tallies = stage.native.run("catch-up", topic, **keys)
        consumed, produced = from_native(tallies["consumed"]), from_native(tallies["produced"])
        metrics = stage.metrics(before, consumed, BULK_BYTES) | produced.latencies_ms
        read = stage.brokers.usage().disk_read_bytes - before.disk_read_bytes
    expect("consumed", consumed.records, records)
    if read < 0.9 * records * BULK_BYTES:
        raise Failure(f"only {read} of {records * BULK_BYTES} bytes came from the disk")
    return metrics | {"disk_read_mb": read / 1e6}


def many(stage: Stage) -> None:
    before = stage.begin()
    with stage.new_topic(MANY) as (topic, seconds):
        first = from_native(stage.native.run("first", topic))
        metrics = first.latencies_ms | {"create_ms": seconds * 1e3} | stage.cost(before)
        stage.measure("first", lambda: metrics)
        stage.count(topic)
        batch = SMALL_BATCH
        stage.measure("spread", lambda: stage.produce(topic, batch_records=batch, rate=SPREAD_RATE))


def hot(stage: Stage) -> None:
    with stage.topic(HOT) as topic:
        batch = SMALL_BATCH
        stage.measure("hot-paced", lambda: stage.produce(topic, batch_records=batch, rate=HOT_RATE))
        stage.measure("hot-batched", lambda: stage.produce(topic))
        stage.measure("hot", lambda: stage.produce(topic, batches_per_request=1, in_flight=HOT))


def transactions(stage: Stage) -> None:
    for partitions in sorted({partitions for _, partitions in TRANSACTIONS.values()}):
        wanted = {
            load: producers
            for load, (producers, width) in TRANSACTIONS.items()
            if width == partitions and load in stage.wanted
        }
        if wanted:
            with stage.topic(partitions) as topic:
                for load, producers in wanted.items():
                    stage.record(load, transact(stage, topic, producers))


def transact(stage: Stage, topic: str, producers: int) -> Metrics:
    """The time ends when the consumer has the last transaction."""
    keys: dict[str, Any] = {"producers": producers, "version": stage.transaction_version}
    before = stage.begin()
    done = stage.native.run("transact", topic, seconds=stage.seconds, **keys)
    cost, count = stage.cost(before), done["transactions"]
    visible, committed = from_native(done["visible"]), from_native(done["committed"])
    return {
        "transactions_per_s": count / visible.seconds,
        "records_per_s": visible.records / visible.seconds,
        **{f"visible_{name}": value for name, value in visible.latencies_ms.items()},
        **{f"commit_{name}": value for name, value in committed.latencies_ms.items()},
        "retries": done["retries"] / count,
        # The CPU time includes the first transaction of each producer, which `count` does not.
        "cpu_ms_per_transaction": 1e3 * cost["cpu_s"] / (count + producers),
        **cost,
    }


def failover(stage: Stage) -> None:
    """Leaves the leader dead, and so the topic in place."""
    topic, _ = stage.create(1)
    stage.native.run("first", topic)
    (leader,) = stage.native.run("ready", topic)["leaders"]

    def kill() -> None:
        time.sleep(WRITING_BEFORE_KILL_SECONDS)
        stage.brokers.kill(next(node for node in NODES if stage.brokers.address(node) == leader))

    stage.begin()
    tally = stage.native.run("failover", topic, kill, batch_records=SMALL_BATCH, rate=1000)
    stage.record("failover", {"gap_ms": tally["longest_gap_seconds"] * 1e3})


def small_with_tools(stage: Stage) -> None:
    with stage.topic(FEW) as topic:
        stage.record("small", stage.produce_with_tool(topic, TOOL_SMALL_RECORDS, SMALL_BYTES, -1))


def bulk_with_tools(stage: Stage) -> None:
    def consume() -> Metrics:
        records, before = stage.count(topic), stage.begin()
        consumed = stage.tools.consume(stage.brokers.bootstrap, topic, records)
        expect("consumed", consumed.records, records)
        return stage.metrics(before, consumed, BULK_BYTES)

    with stage.topic(FEW, BULK_BYTES) as topic:
        batches = f"batch.size={256 << 10}"
        written = stage.produce_with_tool(topic, TOOL_BULK_RECORDS, BULK_BYTES, -1, batches)
        stage.measure("bulk", lambda: written)
        stage.measure("consume", consume)


def many_with_tools(stage: Stage) -> None:
    at_once = (ROUND_ROBIN, "linger.ms=0")

    def spread() -> Metrics:
        return stage.produce_with_tool(topic, SPREAD_RATE, SMALL_BYTES, SPREAD_RATE, *at_once)

    before = stage.begin()
    with stage.new_topic(MANY) as (topic, seconds):
        first = stage.tools.produce(stage.brokers.bootstrap, topic, MANY, SMALL_BYTES, -1, *at_once)
        metrics = first.latencies_ms | {"create_ms": seconds * 1e3} | stage.cost(before)
        expect("acknowledged", first.records, MANY)
        expect("stored", stage.count(topic), MANY)
        stage.measure("first", lambda: metrics)
        stage.measure("spread", spread)


@dataclasses.dataclass(frozen=True)
class Scene:
    driver: str
    loads: tuple[str, ...]
    run: Callable[[Stage], None]


# A restarted JVM is cold, so this scene has turns of its own after all others.
FAILOVER = Scene("native", ("failover",), failover)
SCENES = [
    Scene("native", ("idle", "steady", "small"), small),
    Scene("native", ("bulk", "consume", "catch-up"), bulk),
    Scene("tools", ("small",), small_with_tools),
    Scene("tools", ("bulk", "consume"), bulk_with_tools),
    Scene("native", ("first", "spread"), many),
    Scene("tools", ("first", "spread"), many_with_tools),
    Scene("native", ("hot-paced", "hot-batched", "hot"), hot),
    Scene("native", tuple(TRANSACTIONS), transactions),
    FAILOVER,
]
