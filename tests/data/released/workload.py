"""Writes topics, records and offsets, and keeps a record of them for write.py."""

import copy
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import share_group
from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.cimpl import NewTopic
from node_processes import NODES, TIMEOUT_SECONDS, Cluster, wait_until

CODECS = ("gzip", "snappy", "lz4", "zstd")
FLIGHTS = Path(__file__).parent.parent / "flights-2013-01.csv.zst"
CARRIER_COLUMN = 9
CENTURY_MS = 100 * 365 * 24 * 3600 * 1000
COMPACTED = "compacted"
DIVERGED = "diverged"
# Longer than a leader holds a follower's fetch.
FETCH_WAIT_SECONDS = 1.0


def text(value: str | bytes | None) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)


class Workload:
    """Writes through Kafka clients and keeps a record of everything that was acknowledged."""

    def __init__(self, client: dict[str, Any], replicas: int) -> None:
        self.client = client
        self.replicas = replicas
        rows = subprocess.check_output(["zstd", "-dc", str(FLIGHTS)], text=True)
        self.flights = enumerate(rows.splitlines()[1:])
        self.admin = AdminClient(client)
        self.topics: dict[str, dict[str, Any]] = {}
        self.groups: dict[str, dict[str, list[Any]]] = {}

    def create(self, topic: str, partitions: int, configs: dict[str, str]) -> None:
        request = NewTopic(topic, partitions, self.replicas, config=configs)
        self.admin.create_topics([request])[topic].result(TIMEOUT_SECONDS)
        wait_until(topic, lambda: topic in self.admin.list_topics(timeout=10).topics)
        described = self.admin.list_topics(timeout=10).topics[topic].partitions
        self.topics[topic] = {
            "configs": configs,
            "partitions": [
                {"replicas": described[index].replicas, "start": 0, "records": []}
                for index in range(partitions)
            ],
        }

    def adopt(self, topic: str, original: dict[str, Any]) -> None:
        """Records a topic that the cluster copies from `original`, and waits until it has."""
        wait_until(topic, lambda: topic in self.admin.list_topics(timeout=10).topics)
        described = self.admin.list_topics(timeout=10).topics[topic].partitions
        self.topics[topic] = copy.deepcopy(original)
        for index, partition in enumerate(self.topics[topic]["partitions"]):
            partition["replicas"] = described[index].replicas
            self.read(topic, index, partition["records"][-1]["offset"], 1)

    def read(self, topic: str, index: int, start: int, count: int) -> list[Message]:
        """Waits for `count` records from offset `start` on."""
        options = {"group.id": "unused", "enable.auto.commit": False}
        consumer = Consumer({**self.client, **options, "auto.offset.reset": "earliest"})
        consumer.assign([TopicPartition(topic, index, start)])
        found: list[Message] = []

        def has_all() -> bool:
            polled = (each for each in consumer.consume(1000, 0.1) if each.error() is None)
            found.extend(each for each in polled if (each.offset() or 0) >= start)
            return len(found) >= count

        wait_until(f"records of {topic}", has_all, 0)
        consumer.close()
        return found

    def delete(self, topic: str) -> None:
        self.admin.delete_topics([topic])[topic].result(TIMEOUT_SECONDS)
        del self.topics[topic]

    def alter(self, topic: str, key: str, value: str) -> None:
        entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[entry])
        self.admin.incremental_alter_configs([resource])[resource].result(TIMEOUT_SECONDS)
        self.topics[topic]["configs"][key] = value

    def produce(self, topic: str, count: int, codec: str = "none") -> None:
        """Writes `count` flights to each partition, each with one header."""
        self.produce_keys(topic, [(None, True)] * count, codec)

    def produce_keys(self, topic: str, keys: list[tuple[str | None, bool]], codec: str) -> None:
        """Writes a flight or a tombstone for each key. The default key is the flight's carrier."""
        options = {"enable.idempotence": True, "compression.type": codec, "linger.ms": 200}
        self.send_keys(Producer({**self.client, **options}), topic, keys, codec)

    def send(self, producer: Producer, topic: str, count: int) -> list[list[int]]:
        """Like `produce`, with this producer. Returns the new offsets of each partition."""
        self.send_keys(producer, topic, [(None, True)] * count, "none")
        partitions = self.topics[topic]["partitions"]
        return [[record["offset"] for record in each["records"][-count:]] for each in partitions]

    def send_keys(
        self, producer: Producer, topic: str, keys: list[tuple[str | None, bool]], codec: str
    ) -> None:
        producer.list_topics(topic, timeout=TIMEOUT_SECONDS)
        for index, partition in enumerate(self.topics[topic]["partitions"]):
            for key, has_value in keys:
                row, line = next(self.flights)
                value = line if has_value else None
                record = {
                    "timestamp": time.time_ns() // 1_000_000,
                    "key": key or line.split(",")[CARRIER_COLUMN],
                    "value": value,
                    "header": f"row={row}",
                    "codec": codec,
                }
                producer.produce(
                    topic,
                    value,
                    str(record["key"]),
                    partition=index,
                    timestamp=int(str(record["timestamp"])),
                    headers={"row": str(row)},
                    on_delivery=self.recorder(partition["records"], record),
                )
        if producer.flush(TIMEOUT_SECONDS) != 0:
            sys.exit(f"{topic}: records were not acknowledged")

    @staticmethod
    def recorder(
        records: list[dict[str, Any]], record: dict[str, Any]
    ) -> Callable[[KafkaError | None, Message], None]:
        def delivered(error: KafkaError | None, message: Message) -> None:
            if error is not None:
                raise KafkaException(error)
            records.append({"offset": message.offset(), **record})

        return delivered

    def delete_records(self, topic: str, before: int) -> None:
        def is_deleted() -> bool:
            """Fails while the admin client has not noticed a new leader."""
            self.admin.list_topics(topic, timeout=TIMEOUT_SECONDS)
            futures = self.admin.delete_records([TopicPartition(topic, 0, before)]).values()
            return all(future.exception(TIMEOUT_SECONDS) is None for future in futures)

        wait_until("deleted records", is_deleted)
        partition = self.topics[topic]["partitions"][0]
        partition["start"] = before
        partition["records"] = [r for r in partition["records"] if r["offset"] >= before]

    def commit(self, group: str, protocol: str, topic: str, offset: int) -> None:
        """Joins the group, commits about `offset` on every partition of the topic, and leaves."""
        options = {"group.id": group, "group.protocol": protocol, "enable.auto.commit": False}
        consumer = Consumer({**self.client, **options})
        consumer.subscribe([topic])
        wait_until(group, lambda: consumer.poll(0.1) is None and bool(consumer.assignment()), 0)
        offsets = [
            TopicPartition(topic, index, offset + index, f"note {offset}")
            for index in range(len(self.topics[topic]["partitions"]))
        ]
        consumer.commit(offsets=offsets, asynchronous=False)
        consumer.close()
        for each in offsets:
            committed = self.groups.setdefault(group, {})
            # confluent-kafka sends the metadata with its terminating NUL.
            committed[f"{topic}-{each.partition}"] = [each.offset, f"{each.metadata}\0"]

    def produce_everywhere(self) -> None:
        for topic in ("fsync", "replicated", "configured", "forever"):
            self.produce(topic, 40)
        for codec in CODECS:
            self.produce("compressed", 40, codec)

    def compact(self, cluster: Cluster, first_key: int, keeps_tombstones: bool) -> None:
        """Overwrites and deletes keys, and waits until every replica has been cleaned."""
        self.alter(COMPACTED, "delete.retention.ms", str(CENTURY_MS if keeps_tombstones else 0))
        for step, codec in enumerate(("none", *CODECS)):
            numbers = range(first_key + 5 * step, first_key + 5 * step + 20)
            self.produce_keys(COMPACTED, [(f"key-{n}", n % 4 != step % 4) for n in numbers], codec)
        self.produce_keys(COMPACTED, [("last-key", True)], "none")
        partition = self.topics[COMPACTED]["partitions"][0]
        latest = {record["key"]: record for record in partition["records"]}
        kept = [r for r in latest.values() if keeps_tombstones or r["value"] is not None]
        partition["records"] = sorted(kept, key=lambda record: record["offset"])
        counts = [len(kept)] * len(NODES)
        wait_until("a cleaning", lambda: cluster.stored_records(b"last-key") == counts)

    def fill(self, queue: share_group.Queue) -> None:
        """Has the queue work on new records, and then adds some that it does not deliver."""
        producer = Producer({**self.client, "enable.idempotence": True, "linger.ms": 200})
        queue.add(self.send(producer, share_group.TOPIC, 15)[0])
        queue.work()
        queue.add(self.send(producer, share_group.TOPIC, 5)[0])
        self.record_dead_letters(queue)

    def record_dead_letters(self, queue: share_group.Queue) -> None:
        """Waits until each rejected record has its dead letter."""
        records = []
        origins = []
        for letter in self.read(share_group.DEAD_LETTERS, 0, 0, len(queue.rejected)):
            headers = {key: text(value) for key, value in dict(letter.headers() or []).items()}
            origins.append(int(headers["__dlq.errors.offset"]))
            record = {
                "offset": letter.offset(),
                "timestamp": letter.timestamp()[1],
                "key": text(letter.key()),
                "value": text(letter.value()),
                "header": ",".join(f"{key}={value}" for key, value in headers.items()),
                "codec": "none",
            }
            records.append(record)
        if sorted(origins) != sorted(queue.rejected):
            sys.exit(f"the dead letters are {origins}, and not {queue.rejected}")
        self.topics[share_group.DEAD_LETTERS]["partitions"][0]["records"] = records

    def diverge(self, cluster: Cluster) -> None:
        """Kills a leader that alone has a record, so that it truncates its log when it returns."""
        self.produce(DIVERGED, 10)
        producer = Producer({**self.client, "acks": 1, "retries": 0})
        broker = producer.list_topics(DIVERGED, TIMEOUT_SECONDS).topics[DIVERGED].partitions[0]
        leader = next(n for n in NODES if cluster.status(n)["broker"] == broker.leader)
        self.send(producer, DIVERGED, 1)
        cluster.wait_healthy()
        followers = [cluster.processes[n] for n in NODES if n != leader]
        for follower in followers:
            follower.send_signal(signal.SIGSTOP)
        time.sleep(FETCH_WAIT_SECONDS)
        producer.produce(DIVERGED, b"a lost record", partition=0)
        wait_until("the append", lambda: bool(cluster.stored_records(b"a lost record")), 0.05)
        cluster.stop(leader, signal.SIGKILL)
        for follower in followers:
            follower.send_signal(signal.SIGCONT)
        self.produce(DIVERGED, 10)
        cluster.spawn(leader)
        wait_until("a truncation", lambda: not cluster.stored_records(b"a lost record"))
        cluster.wait_healthy()

    def kill_after_catch_up(self, cluster: Cluster, node: int) -> None:
        """Kills a node that has caught up, and then got records that it has not flushed."""
        cluster.stop(node, signal.SIGTERM)
        self.produce("fsync", 10)
        cluster.spawn(node)
        cluster.wait_healthy()
        self.produce("replicated", 40)
        cluster.stop(node, signal.SIGKILL)
