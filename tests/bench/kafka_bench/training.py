"""The loads from which `cargo xtask dist` takes its profile. No benchmark has their shapes.

The compiler optimises for size whatever they do not run, so they cover every common use.
"""

import dataclasses
import subprocess
import sys
import time
from pathlib import Path

from confluent_kafka import Consumer, Producer
from runner.processes import Failure
from runner.secured import certificates

from .brokers import RivvenBrokersWithTls
from .command import exit_on_signals, program
from .drivers import Native
from .figures import PEERS, SYSTEMS
from .loads import Retention, Stage, expect
from .security import stage_of

SECONDS = 2
CLIENT_RECORDS, CLIENT_SECONDS = 20_000, 120
# The partitions, the bytes of a record, and the native client's keys.
WRITES: list[tuple[int, int, dict[str, int]]] = [
    (1, 40, {}),
    (4, 70, {"depth": 32, "in_flight": 64}),
    (9, 300, {"batch_records": 30, "depth": 3}),
    (3, 4000, {"batch_records": 100, "depth": 2}),
    (12, 200, {"batch_records": 50, "rate": 7_000}),
    (150, 60, {"batch_records": 50, "rate": 4_000}),
]


class TrainedBrokers(RivvenBrokersWithTls):
    # An instrumented node is slow, and must not be fenced for that.
    SETTINGS = (
        RivvenBrokersWithTls.SETTINGS
        + """\
  swim: { ping_interval_ms: 1000, ping_timeout_ms: 500 }
  raft: { heartbeat_interval_ms: 100, election_timeout_min_ms: 1500, election_timeout_max_ms: 3000 }
  session: { timeout_ms: 9000 }
"""
    )


def with_native_client(stage: Stage) -> None:
    for partitions, size, keys in WRITES:
        with stage.topic(partitions, size) as topic:
            stage.produce(topic, size, **keys)
            # Longer reads of tiny batches would make up half of all counts.
            stage.native.run("consume", topic, seconds=SECONDS / (4 if size > 200 else 40))
            if partitions == 9:
                stage.native.run("share", topic, lambda: None, seconds=SECONDS, members=5)
    stage.sustain("tail", Retention(1, 1), 4, 500, batch_records=20, rate=3_000, groups=2)
    with stage.topic(4) as topic:
        stage.native.run("commit", topic, seconds=SECONDS / 2)
        for version in (1, 2):
            stage.native.run("transact", topic, seconds=SECONDS, producers=6, version=version)


def with_librdkafka(stage: Stage, codec: str) -> None:
    """Adds idempotence, keys, headers, compression and the newer versions of the requests."""
    common = {"bootstrap.servers": stage.brokers.bootstrap}
    with stage.topic(5) as topic:
        own = {"enable.idempotence": "true", "compression.type": codec, "batch.num.messages": "20"}
        producer = Producer({**common, **own})
        for index in range(CLIENT_RECORDS):
            value = b'{"order": %d, "state": "paid"}' % index * (1 + index % 9)
            producer.produce(topic, value, b"%d" % index, headers={"trace": b"%x" % index})
        expect("left unsent", producer.flush(CLIENT_SECONDS), 0)
        own = {
            "group.id": topic,
            "auto.offset.reset": "earliest",
            "fetch.message.max.bytes": "9000",
        }
        consumer, read = Consumer({**common, **own}), 0
        consumer.subscribe([topic])
        deadline = time.monotonic() + CLIENT_SECONDS
        while read < CLIENT_RECORDS and time.monotonic() < deadline:
            read += len(consumer.consume(min(500, CLIENT_RECORDS - read), 1))
        consumer.close()
        expect("consumed", read, CLIENT_RECORDS)


def train(folder: Path) -> None:
    client = program("KAFKA_LOAD")
    with TrainedBrokers(folder, program("RIVVEN_NODE")) as brokers:
        stage = stage_of(brokers, Native(client, brokers.bootstrap), SECONDS)
        for durability in PEERS:
            with_native_client(dataclasses.replace(stage, topic_configs=SYSTEMS[durability]))
        for codec in ("none", "lz4", "zstd", "snappy", "gzip"):
            with_librdkafka(stage, codec)
        bootstrap = ",".join(brokers.tls_addresses.values())
        secure = Native(client, bootstrap, ca_file=certificates() / "ca.pem")
        with stage.topic(4) as topic:
            secure.run("produce", topic, seconds=SECONDS, value_bytes=600, batch_records=60)
            secure.run("consume", topic)
        brokers.stop()


if __name__ == "__main__":
    exit_on_signals("training")
    try:
        train(Path(sys.argv[1]))
    except (Failure, OSError, subprocess.TimeoutExpired) as failure:
        sys.exit(f"training: {failure}")
