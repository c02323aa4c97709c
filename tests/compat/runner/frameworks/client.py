"""Writes, reads and inspects the topics and groups of one cluster."""

import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import Any

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    IsolationLevel,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, ConfigResource, ConfigSource, OffsetSpec
from confluent_kafka.cimpl import NewTopic

from ..clusters import NODES, Cluster
from ..processes import Failure, wait_until

REQUEST_SECONDS = 60
# By topic and partition.
Offsets = dict[tuple[str, int], int]


@dataclass(frozen=True)
class Record:
    """Two records are equal if one is a faithful copy of the other, whatever their offsets."""

    topic: str
    key: bytes | None
    value: bytes | None
    # 0 stands for the time of the write, and -1 for the partition of the key.
    timestamp: int = 0
    partition: int = -1
    headers: tuple[tuple[str, str | bytes | None], ...] = ()
    offset: int = field(default=-1, compare=False)


def expect_equal[Key](
    what: str, found: Mapping[Key, object], expected: Mapping[Key, object]
) -> None:
    wrong = [
        f"{key!r:.200}: {found.get(key, 'nothing')!r:.200} "
        f"instead of {expected.get(key, 'nothing')!r:.200}"
        for key in {**expected, **found}
        if key not in found or key not in expected or found[key] != expected[key]
    ]
    if wrong:
        raise Failure("\n    ".join([f"{what}: {len(wrong)} differences", *wrong[:5]]))


def latest(records: Iterable[Record]) -> dict[bytes | None, Record]:
    """What compaction must keep."""
    return {record.key: record for record in records}


class Client:
    def __init__(self, cluster: Cluster, settings: Mapping[str, str] | None = None) -> None:
        self._cluster = cluster
        # librdkafka would report each refused connection to a killed broker on the terminal.
        logger = logging.Logger("librdkafka")
        logger.addHandler(logging.FileHandler(cluster.folder / "librdkafka.log"))
        self._settings: dict[str, Any] = {"bootstrap.servers": cluster.bootstrap, "logger": logger}
        self._settings |= settings or {}
        self.admin = AdminClient(self._settings)

    def create(self, topic: str, partitions: int, configs: Mapping[str, str] | None = None) -> None:
        new = NewTopic(topic, partitions, len(self._cluster.nodes), config=dict(configs or {}))
        self.admin.create_topics([new])[topic].result()
        wait_until(f"{topic} exists", lambda: len(self.partitions(topic)) == partitions)

    def topics(self) -> set[str]:
        """Without the brokers' internal topics."""
        known = self.admin.list_topics(timeout=REQUEST_SECONDS).topics
        return {topic for topic in known if not topic.startswith("__")}

    def partitions(self, *topics: str) -> list[tuple[str, int]]:
        """Asks for all topics, because a request for a missing one would create it."""
        known = self.admin.list_topics(timeout=REQUEST_SECONDS).topics
        return [(t, p) for t in topics if t in known for p in sorted(known[t].partitions)]

    def is_in_sync(self) -> bool:
        topics = self.admin.list_topics(timeout=REQUEST_SECONDS).topics.values()
        return all(len(p.isrs) == len(p.replicas) for t in topics for p in t.partitions.values())

    def overrides(self, topic: str) -> dict[str, str]:
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
        entries = self.admin.describe_configs([resource])[resource].result().values()
        override = ConfigSource.DYNAMIC_TOPIC_CONFIG
        return {e.name: e.value for e in entries if ConfigSource(e.source) == override}

    def start_offsets(self, *topics: str) -> Offsets:
        return self._list_offsets(topics, earliest=True)

    def end_offsets(self, *topics: str) -> Offsets:
        return self._list_offsets(topics, earliest=False)

    def stable_offsets(self, *topics: str) -> Offsets:
        return self._list_offsets(topics, earliest=False, level=IsolationLevel.READ_COMMITTED)

    def _list_offsets(
        self,
        topics: Iterable[str],
        earliest: bool,
        level: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
    ) -> Offsets:
        spec = OffsetSpec.earliest() if earliest else OffsetSpec.latest()  # type: ignore[no-untyped-call]
        request = {TopicPartition(*partition): spec for partition in self.partitions(*topics)}
        results = self.admin.list_offsets(request, isolation_level=level).items() if request else ()
        return {(p.topic, p.partition): result.result().offset for p, result in results}

    def _group_admin(self) -> AdminClient:
        """A new client, because librdkafka's keeps asking a coordinator that has been replaced."""
        return AdminClient(self._settings)

    def committed(self, group: str) -> Offsets:
        admin = self._group_admin()
        request = [ConsumerGroupTopicPartitions(group)]
        found = admin.list_consumer_group_offsets(request)[group].result().topic_partitions
        return {(p.topic, p.partition): p.offset for p in found if p.offset >= 0}

    def commit(self, group: str, offsets: Offsets) -> None:
        with self._consumer(group, "error") as consumer:
            positions = [
                TopicPartition(*partition, offset) for partition, offset in offsets.items()
            ]
            consumer.commit(offsets=positions, asynchronous=False)

    def transactional(self, name: str) -> Producer:
        """A producer whose transactions may stay open for minutes."""
        settings = {"transactional.id": name, "transaction.timeout.ms": 600_000}
        producer = Producer(self._settings | settings)
        producer.init_transactions(REQUEST_SECONDS)
        return producer

    def coordinator(self, group: str) -> int:
        admin = self._group_admin()
        node = admin.describe_consumer_groups([group])[group].result().coordinator
        return next(n for n in NODES if self._cluster.address(n) == f"{node.host}:{node.port}")

    def wait_until(self, what: str, condition: Callable[[], object], seconds: float) -> None:
        """Polls once a second. A failed request, as during a failover, is repeated."""
        deadline = time.monotonic() + seconds
        while True:
            self._cluster.check_running()
            try:
                if condition():
                    return
                last_error = ""
            except KafkaException as error:
                last_error = f": {error}"
            if time.monotonic() > deadline:
                raise Failure(f"waited {seconds:g} s in vain until {what}{last_error}")
            time.sleep(1)

    def write(
        self, records: Iterable[Record], transaction: str | None = None, codec: str = "none"
    ) -> None:
        """Returns when all records are acknowledged. `transaction` is "commit" or "abort"."""
        settings = {"enable.idempotence": True, "message.max.bytes": 8 << 20, "linger.ms": 20}
        identity = {"transactional.id": "writer"} if transaction else {}
        producer = Producer(self._settings | settings | identity | {"compression.type": codec})
        if transaction:
            producer.init_transactions(REQUEST_SECONDS)
            producer.begin_transaction()
        results: list[KafkaError | None] = []
        for record in records:
            producer.produce(
                record.topic,
                record.value,
                record.key,
                partition=record.partition,
                timestamp=record.timestamp,
                headers=list(record.headers),
                on_delivery=lambda error, _: results.append(error),
            )
        if unsent := producer.flush(2 * REQUEST_SECONDS):
            raise Failure(f"{unsent} records were not acknowledged")
        if errors := [error for error in results if error is not None]:
            raise Failure(f"{len(errors)} records were refused: {errors[0]}")
        if transaction == "commit":
            producer.commit_transaction(REQUEST_SECONDS)
        elif transaction:
            producer.abort_transaction(REQUEST_SECONDS)

    @contextmanager
    def _consumer(self, group: str, reset: str, committed: bool = True) -> Iterator[Consumer]:
        settings = {
            "group.id": group,
            "auto.offset.reset": reset,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "isolation.level": "read_committed" if committed else "read_uncommitted",
            "check.crcs": True,
            "fetch.wait.max.ms": 100,
        }
        with closing(Consumer(self._settings | settings)) as consumer:
            yield consumer

    def read(self, *topics: str, committed: bool = True) -> list[Record]:
        """The committed records or all, ordered by topic, partition and offset."""
        partitions = self.partitions(*topics)
        with self._consumer("reader", "earliest", committed) as consumer:
            consumer.assign([TopicPartition(*p, OFFSET_BEGINNING) for p in partitions])
            return _read_to_end(consumer, set(partitions))

    def consume(self, group: str, topic: str, reset: str, leave: int = 0) -> list[Record]:
        """Reads as a member of `group`, and commits all but `leave` records of each partition."""
        with self._consumer(group, reset) as consumer:
            consumer.subscribe([topic])
            records = _read_to_end(consumer, set(self.partitions(topic)))
            ends = self.end_offsets(topic)
            offsets = [TopicPartition(*p, max(end - leave, 0)) for p, end in ends.items()]
            consumer.commit(offsets=offsets, asynchronous=False)
            return records


def _read_to_end(consumer: Consumer, unfinished: set[tuple[str, int]]) -> list[Record]:
    records = []
    deadline = time.monotonic() + 2 * REQUEST_SECONDS
    while unfinished:
        if time.monotonic() > deadline:
            raise Failure(f"a consumer did not reach the end of {sorted(unfinished)}")
        message: Any = consumer.poll(1)
        if message is None:
            continue
        topic, partition, error = message.topic(), message.partition(), message.error()
        if error is None:
            content = message.key(), message.value(), message.timestamp()[1]
            headers = tuple(message.headers() or ())
            records.append(Record(topic, *content, partition, headers, message.offset()))
        elif error.code() == KafkaError._PARTITION_EOF:
            unfinished.discard((topic, partition))
        else:
            raise KafkaException(error)
    return sorted(records, key=lambda record: (record.topic, record.partition, record.offset))
