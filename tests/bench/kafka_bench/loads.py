"""The loads. A scene runs those that share a topic."""

import contextlib
import dataclasses
import functools
import itertools
import os
import statistics
import time
from collections.abc import Callable, Iterator
from typing import Any

from runner.clusters import NODES
from runner.processes import Failure, wait_until
from runner.secured import certificates

from . import machine
from .brokers import TOPIC_PREFIX, Brokers, Usage
from .drivers import CLIENT_SECONDS, Native, Tools, Transfer, from_native
from .figures import HOT_RATE, LINKS, SPREAD_RATE, STEADY_RATE, TAIL_RATE, TRANSACTIONS, Metrics
from .links import Links

SMALL_BYTES, BULK_BYTES = 128, 1024
# The records that fit into Kafka's default `batch.size` of 16 KiB, and into 256 KiB.
SMALL_BATCH, BULK_BATCH = 118, 253
FEW, MANY, HOT = 6, 300, 1000
# Batches in flight per partition: Kafka's default `max.in.flight.requests.per.connection`.
DEPTH = 5
# Kafka serves one request of a connection at a time, so only many producers fill a slow link.
LINK_PRODUCERS, LINK_DEPTH = 16, 2
# A second fetcher helps Kafka to fill a slow link. On loopback it would only double the fetches.
LINK_FETCHERS = 2
# The longest time for measuring a limit of the machine, right before the load that it limits.
LIMIT_SECONDS = 4
# What `consume` and `catch-up` read: far more than the CPU's caches hold.
STORED_BYTES = 500_000_000
# A load of this length has seen a retention check of either system.
RETENTION_SECONDS = 30
IDLE_SECONDS = 5
# The time for expired timers to fire, and for an election.
RESUME_SECONDS, RESUME_ATTEMPTS = 1.5, 10
# What Kafka's tool writes per second that its load should last.
TOOL_SMALL_RECORDS, TOOL_BULK_RECORDS = 100_000, 60_000
SETTLE_SECONDS = 1
REMOVAL_SECONDS = 90
WRITING_BEFORE_KILL_SECONDS = 0.5
ROUND_ROBIN = "partitioner.class=org.apache.kafka.clients.producer.RoundRobinPartitioner"

_serial = itertools.count()


@dataclasses.dataclass(frozen=True)
class Retention:
    """Per partition. The sizes let the slower system delete segments during a load."""

    segment_mib: int
    retained_mib: int

    @property
    def configs(self) -> dict[str, str]:
        sizes = {"segment.bytes": self.segment_mib, "retention.bytes": self.retained_mib}
        return {key: str(mib << 20) for key, mib in sizes.items()}

    def most_records(self, partitions: int, value_bytes: int) -> int:
        """A topic with more records has a segment to delete."""
        return partitions * ((self.segment_mib + self.retained_mib) << 20) // value_bytes


BULK_RETENTION, SMALL_RETENTION = Retention(128, 64), Retention(32, 32)
TAIL_RETENTION = Retention(8, 8)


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
    short_seconds: float = 2
    links: Links | None = None

    @property
    def short(self) -> Stage:
        return dataclasses.replace(self, seconds=self.short_seconds)

    def wait_until_whole(self) -> None:
        """Waits until every broker leads, and follows."""
        why = ""
        for _ in range(RESUME_ATTEMPTS):
            self.brokers.wait_until_ready()
            try:
                with self.topic(len(NODES)) as topic:
                    leaders = self.native.run("ready", topic)["leaders"]
                if len(set(leaders)) == len(NODES):
                    return
                why = f"the leaders are {leaders}"
            except Failure as failure:
                why = str(failure)
            time.sleep(RESUME_SECONDS)
        raise Failure(f"not all brokers lead partitions: {why}")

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
        except Exception:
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

    def drive(self, command: str, topic: str, value_bytes: int, **keys: Any) -> Metrics:
        """Runs the native client, once the disk has finished the work of earlier loads."""
        os.sync()
        before = self.begin()
        if command == "produce":
            # The balancer may demote a node with slow syncs. The figures then include that pause.
            keys.setdefault("leaders_move", "true")
        done = self.native.run(
            command, topic, seconds=self.seconds, value_bytes=value_bytes, **keys
        )
        transfer = from_native(done.get("produced", done))
        metrics = self.metrics(before, transfer, value_bytes) | {
            "client_cpu_s_per_gb": done["cpu_seconds"] / (transfer.records * value_bytes / 1e9),
            "client_cpu_percent": 100 * done["cpu_seconds"] / transfer.seconds,
            "seconds": transfer.seconds,
        }
        if "consumed" in done:
            visible = from_native(done["consumed"])
            expect("consumed", visible.records, keys["groups"] * transfer.records)
            metrics |= {f"visible_{name}": value for name, value in visible.latencies_ms.items()}
        return metrics

    def produce(self, topic: str, value_bytes: int = SMALL_BYTES, **keys: Any) -> Metrics:
        return self.drive("produce", topic, value_bytes, **keys)

    def sustain(
        self, command: str, retention: Retention, partitions: int, value_bytes: int, **keys: Any
    ) -> Metrics:
        """Writes to a new topic whose old segments are deleted meanwhile."""
        if self.seconds >= RETENTION_SECONDS:
            keys["retained_records"] = retention.most_records(partitions, value_bytes)
        limited = dataclasses.replace(self, topic_configs=self.topic_configs | retention.configs)
        with limited.topic(partitions, value_bytes) as topic:
            metrics = self.drive(command, topic, value_bytes, **keys)
            deleted = self.native.run("deleted", topic)["records"]
            return metrics | {"deleted_percent": 100 * deleted / self.count(topic)}

    def produce_with_tool(
        self, topic: str, per_second: int, size: int, rate: int, *properties: str
    ) -> Metrics:
        records = max(1, round(per_second * self.short_seconds))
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


def steady(stage: Stage) -> None:
    def idle() -> Metrics:
        before = stage.begin()
        time.sleep(min(stage.seconds, IDLE_SECONDS))
        return stage.cost(before)

    def paced() -> Metrics:
        os.sync()
        with machine.watched_syncs(stage.brokers.folder) as syncs:
            metrics = stage.produce(topic, batch_records=SMALL_BATCH, rate=STEADY_RATE)
        return metrics | {"slowest_sync_ms": max(syncs)}

    with stage.topic(FEW) as topic:
        stage.measure("idle", idle)
        stage.measure("steady", paced)


def small(stage: Stage) -> None:
    keys = {"batch_records": SMALL_BATCH, "depth": DEPTH}
    stage.record("small", stage.sustain("produce", SMALL_RETENTION, FEW, SMALL_BYTES, **keys))


def write_bulk(stage: Stage) -> Metrics:
    keys = {"batch_records": BULK_BATCH, "depth": DEPTH}
    return stage.sustain("produce", BULK_RETENTION, FEW, BULK_BYTES, **keys)


def against_limit(metrics: Metrics, mb_per_s: float) -> Metrics:
    if not mb_per_s:
        raise Failure("the load is too short to measure the machine's limit")
    percent = 100 * metrics["mb_per_s"] / mb_per_s
    return metrics | {"limit_mb_per_s": mb_per_s, "limit_percent": percent}


def bulk(stage: Stage) -> None:
    os.sync()
    disk = machine.sustained_mb_per_s(stage.brokers.folder, min(stage.seconds, LIMIT_SECONDS))
    # All replicas are on the one disk.
    stage.record("bulk", against_limit(write_bulk(stage), disk / len(NODES)))


def tls(stage: Stage) -> None:
    bootstrap = ",".join(stage.brokers.tls_addresses.values())
    native = Native(stage.native.program, bootstrap, ca_file=certificates() / "ca.pem")
    stage.record("tls", write_bulk(dataclasses.replace(stage, native=native)))


def tail(stage: Stage) -> None:
    keys = {"batch_records": BULK_BATCH, "rate": TAIL_RATE, "groups": 3}
    stage.record("tail", stage.sustain("tail", TAIL_RETENTION, FEW, BULK_BYTES, **keys))


def slow_links(stage: Stage) -> None:
    links = stage.links
    assert links
    keys = {"batch_records": BULK_BATCH, "producers": LINK_PRODUCERS, "depth": LINK_DEPTH}

    def replicate(partitions: int) -> Metrics:
        cpu, started = links.cpu_seconds(), time.monotonic()
        with links.round_trips_ms() as round_trips:
            metrics = stage.sustain("produce", SMALL_RETENTION, partitions, BULK_BYTES, **keys)
        return metrics | {
            "round_trip_ms": statistics.median(round_trips),
            "link_cpu_percent": 100 * (links.cpu_seconds() - cpu) / (time.monotonic() - started),
        }

    stage.brokers.set_fetchers(LINK_FETCHERS)
    try:
        with links.delayed(stage.brokers.inter_broker_ports):
            stage.wait_until_whole()
            for load, partitions in LINKS.items():
                stage.measure(load, functools.partial(replicate, partitions))
    finally:
        stage.wait_until_whole()
        stage.brokers.set_fetchers(1)


def stored(stage: Stage) -> None:
    with stage.topic(FEW, BULK_BYTES) as topic:
        records = STORED_BYTES // BULK_BYTES
        untimed = dataclasses.replace(stage, seconds=CLIENT_SECONDS)
        untimed.produce(
            topic, BULK_BYTES, batch_records=BULK_BATCH, depth=DEPTH, max_records=records
        )
        # Brings into the page cache what the writes have not left there.
        stage.native.run("consume", topic)
        stage.measure("consume", lambda: consume_cached(stage, topic))
        stage.measure("catch-up", lambda: catch_up(stage, topic))


def consume_cached(stage: Stage, topic: str) -> Metrics:
    os.sync()
    bare = stage.native.run(
        "sendfile",
        topic,
        dir=stage.brokers.folder,
        partitions=FEW,
        max_records=STORED_BYTES // BULK_BYTES,
        value_bytes=BULK_BYTES,
        batch_records=BULK_BATCH,
        seconds=min(stage.seconds, LIMIT_SECONDS),
    )
    limit = bare["records"] * BULK_BYTES / bare["seconds"] / 1e6
    return against_limit(stage.drive("consume", topic, BULK_BYTES), limit)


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
    stage = stage.short
    before = stage.begin()
    with stage.new_topic(MANY) as (topic, seconds):
        first = from_native(stage.native.run("first", topic))
        metrics = first.latencies_ms | {"create_ms": seconds * 1e3} | stage.cost(before)
        stage.count(topic)
        second = stage.native.run("produce", topic, depth=1, max_records=MANY, seconds=1)
        metrics["second_p50_ms"] = from_native(second).latencies_ms["p50_ms"]
        stage.measure("first", lambda: metrics)
        batch = SMALL_BATCH
        stage.measure("spread", lambda: stage.produce(topic, batch_records=batch, rate=SPREAD_RATE))


def paced(stage: Stage) -> None:
    """The rate of `hot-paced` on few partitions, which shows what the many cost."""
    with stage.topic(FEW) as topic:
        stage.record("paced", stage.produce(topic, batch_records=SMALL_BATCH, rate=HOT_RATE))


def hot(stage: Stage) -> None:
    with stage.topic(HOT) as topic:
        batch = SMALL_BATCH
        stage.measure("hot-paced", lambda: stage.produce(topic, batch_records=batch, rate=HOT_RATE))
        stage.measure("hot-batched", lambda: stage.short.produce(topic))
        stage.measure(
            "hot", lambda: stage.short.produce(topic, batches_per_request=1, in_flight=HOT)
        )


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
    done = stage.native.run("transact", topic, seconds=stage.short_seconds, **keys)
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
    stage = dataclasses.replace(stage, short_seconds=stage.seconds)
    with stage.topic(FEW) as topic:
        stage.record("java", stage.produce_with_tool(topic, TOOL_SMALL_RECORDS, SMALL_BYTES, -1))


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
TRANSACT = Scene("native", tuple(TRANSACTIONS), transactions)
SCENES = [
    Scene("native", ("idle", "steady"), steady),
    Scene("native", ("small",), small),
    Scene("native", ("tail",), tail),
    Scene("native", ("bulk",), bulk),
    Scene("native", ("tls",), tls),
    Scene("native", ("consume", "catch-up"), stored),
    Scene("native", tuple(LINKS), slow_links),
    Scene("tools", ("java",), small_with_tools),
    Scene("tools", ("bulk", "consume"), bulk_with_tools),
    Scene("native", ("first", "spread"), many),
    Scene("tools", ("first", "spread"), many_with_tools),
    Scene("native", ("paced",), paced),
    Scene("native", ("hot-paced", "hot-batched", "hot"), hot),
    TRANSACT,
    FAILOVER,
]
