"""Commits and aborts transactions, leaves some open, and keeps a record of them for write.py."""

from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from node_processes import Cluster, wait_until

TOPIC = "orders"
PARTITIONS = 3
# The group whose offsets the transactions commit, and the topic of those offsets.
GROUP, INPUT = "billing", "fsync"
RECORDS_PER_PARTITION = 5
TIMEOUT_SECONDS = 180
# An open transaction must outlast a restart of all nodes. The test expects it to have timed out.
TRANSACTION_TIMEOUT_MS = 300_000

# Writes that many records to each partition of a topic, and returns their offsets by partition.
Send = Callable[[Producer, str, int], list[list[int]]]


def completed(cluster: Cluster) -> list[str]:
    listed = cluster.run("transaction list --state CompleteCommit")
    return [each["transactional_id"] for each in listed]


class Transactions:
    """One producer for each transactional id. Committed offsets are recorded in `groups`."""

    def __init__(
        self, client: dict[str, Any], send: Send, groups: dict[str, dict[str, list[Any]]]
    ) -> None:
        self.client = client
        self.send = send
        self.groups = groups
        self.producers: dict[str, Producer] = {}
        # The offsets of the records and of the group in each open transaction.
        self.open: dict[str, tuple[list[list[int]], list[TopicPartition]]] = {}
        self.committed: list[list[int]] = [[] for _ in range(PARTITIONS)]
        self.deleted: list[str] = []

    def contents(self) -> dict[str, Any]:
        committed = [sorted(offsets) for offsets in self.committed]
        ids = {"ids": sorted(self.producers), "open": sorted(self.open), "deleted": self.deleted}
        return {"topic": TOPIC, "committed": committed, **ids}

    def producer(self, name: str) -> Producer:
        if name not in self.producers:
            options = {
                "transactional.id": name,
                "transaction.timeout.ms": TRANSACTION_TIMEOUT_MS,
                "linger.ms": 200,
                # librdkafka can otherwise hang after all brokers were down.
                "metadata.recovery.strategy": "none",
            }
            self.producers[name] = Producer({**self.client, **options})
            self.producers[name].init_transactions(TIMEOUT_SECONDS)
        return self.producers[name]

    def begin(self, name: str, offset: int, inputs: tuple[int, ...] = (0, 1, 2)) -> None:
        """Opens a transaction with records in every partition, and offsets of about `offset`."""
        producer = self.producer(name)
        producer.begin_transaction()
        records = self.send(producer, TOPIC, RECORDS_PER_PARTITION)
        offsets = [TopicPartition(INPUT, n, offset + n, f"{name} {offset}") for n in inputs]
        consumer = Consumer({**self.client, "group.id": GROUP})
        group = consumer.consumer_group_metadata()
        consumer.close()
        producer.send_offsets_to_transaction(offsets, group, TIMEOUT_SECONDS)
        self.open[name] = (records, offsets)

    def commit(self, name: str) -> None:
        self.producers[name].commit_transaction(TIMEOUT_SECONDS)
        records, offsets = self.open.pop(name)
        for committed, new in zip(self.committed, records, strict=True):
            committed.extend(new)
        stored = self.groups.setdefault(GROUP, {})
        for each in offsets:
            # confluent-kafka sends the metadata with its terminating NUL.
            stored[f"{each.topic}-{each.partition}"] = [each.offset, f"{each.metadata}\0"]

    def abort(self, name: str) -> None:
        self.producers[name].abort_transaction(TIMEOUT_SECONDS)
        del self.open[name]

    def delete(self, name: str, cluster: Cluster) -> None:
        """Commits once with a new id, and deletes that id."""
        self.begin(name, 1)
        self.commit(name)
        del self.producers[name]
        wait_until("the markers", lambda: name in completed(cluster))
        cluster.run(f"transaction delete {name} --yes")
        self.deleted.append(name)

    def interleave(self, offset: int) -> None:
        """Two producers overlap, and each commits once and aborts once.

        They leave out the last input partition, so that they do not overwrite every offset of a
        transaction that is open meanwhile.
        """
        for step, (winner, loser) in enumerate((("first", "second"), ("second", "first"))):
            self.begin(winner, offset + 2 * step, (0, 1))
            self.begin(loser, offset + 2 * step + 1, (0, 1))
            self.commit(winner)
            self.abort(loser)
