"""Tiers topics and takes backups in the cluster's bucket, and keeps a record for write.py."""

from pathlib import Path
from typing import Any

from confluent_kafka import Producer
from node_processes import BUCKET, CLIENT, Cluster, wait_until
from workload import CENTURY_MS, CODECS, Workload

HISTORY, TRIMMED, DROPPED = "history", "trimmed", "dropped"
CONFIGS = {"remote.storage.enable": "true", "local.retention.ms": "1", "segment.ms": "1000"}
# More than 64, so that the last objects index the first ones through a span of level 1.
OBJECTS = 66
# A schedule counts from the newest backup, so this one is not due while the records are kept.
SCHEDULE = {"every_seconds": CENTURY_MS // 1000, "keep": 10}


class Bucket:
    """The tiered topics are recorded in `load`."""

    def __init__(self, cluster: Cluster, load: Workload) -> None:
        self.cluster = cluster
        self.load = load
        self.backups: list[int] = []

    def contents(self) -> dict[str, Any]:
        return {"history": HISTORY, "backups": self.backups, "schedule": SCHEDULE}

    def objects(self) -> list[Path]:
        return list((self.cluster.root / BUCKET).glob("*/topics/*/*/*"))

    def upload(self, producer: Producer, topic: str, count: int) -> None:
        """Writes records, and waits until the bucket has the last one."""
        self.load.send(producer, topic, count)
        last = self.load.topics[topic]["partitions"][-1]["records"][-1]["value"].encode()

        def is_uploaded() -> bool:
            files = (file for file in self.objects() if "#" not in file.name)
            return any(last in file.read_bytes() for file in files)

        wait_until("an upload", is_uploaded, 0.1)

    def extend(self) -> None:
        """Adds to the history, and waits until no node has the first of the new records."""
        producer = Producer({**CLIENT, "enable.idempotence": True})
        self.upload(producer, HISTORY, 5)
        partitions = self.load.topics[HISTORY]["partitions"]
        values = [each["records"][-1]["value"].encode() for each in partitions]
        for codec in CODECS:
            self.load.produce(HISTORY, 10, codec)
        self.upload(producer, HISTORY, 5)
        wait_until("local retention", lambda: not any(map(self.cluster.stored_records, values)))

    def back_up(self) -> None:
        self.backups.append(self.cluster.run("bucket backup")["id"])

    def write_first(self) -> None:
        """What the Raft snapshots hold. The first backup keeps the objects of a deleted topic."""
        self.load.create(HISTORY, 2, dict(CONFIGS))
        producer = Producer({**CLIENT, "enable.idempotence": True})
        for topic in (TRIMMED, DROPPED):
            self.load.create(topic, 1, dict(CONFIGS))
            self.upload(producer, topic, 10)
        for _ in range(OBJECTS):
            self.upload(producer, TRIMMED, 1)
        self.extend()
        self.back_up()
        self.cluster.run(
            "bucket schedule --every {every_seconds}s --keep {keep}".format(**SCHEDULE)
        )
        self.load.delete(DROPPED)

    def write_second(self, unchanged: str) -> None:
        """What only the Raft logs hold. The topic `unchanged` is still as the backup has it."""
        self.extend()
        self.load.delete_records(TRIMMED, 12)
        self.cluster.run(f"bucket restore --topic {unchanged} --as restored")
        self.load.adopt("restored", self.load.topics[unchanged])


def after_restore(contents: dict[str, Any]) -> dict[str, Any]:
    """Reduces the contents of a cluster to what a backup in the bucket brings into a new one."""
    for topic in contents["topics"].values():
        for partition in topic["partitions"]:
            del partition["replicas"]
    contents["transactions"]["open"] = []
    del contents["cluster"], contents["links"], contents["queue"]["counts"]
    return contents
