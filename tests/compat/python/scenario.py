"""What the scenarios in Python share: their clients, and the report of their steps."""

import contextlib
import json
import os
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable
from typing import Any

import confluent_kafka as ck
from confluent_kafka import admin as adm

TIMEOUT = 30
# The wait for a cleaning, a rebalance or a failover.
PATIENCE = 90
# The timestamp from which the scenarios count. It is recent, so that retention spares the records.
EPOCH = int(time.time() * 1000) - 600_000
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
PROTOCOLS = ("classic", "consumer")
# Its methods have no types.
SPEC: Any = adm.OffsetSpec

Call = Callable[[], object]
Record = dict[str, Any]
Settings = dict[str, Any]


def eventually(wanted: object, call: Call) -> object:
    """Repeats a call until it gives the wanted result, and fails with the last one otherwise."""
    deadline, pause = time.monotonic() + PATIENCE, 0.1
    while time.monotonic() < deadline:
        try:
            if call() == wanted:
                return wanted
        except ck.KafkaException:
            pass
        time.sleep(pause)
        pause = min(2 * pause, 2)
    raise TimeoutError(f"still at {call()!r}")


def only(futures: dict[Any, Any]) -> Any:
    [future] = futures.values()
    return future.result(PATIENCE)


def numbered(partitions: int, count: int) -> list[Record]:
    """`count` records for each partition, one second apart."""
    return [
        {
            "partition": partition,
            "key": f"k{i}",
            "value": f"{'v' * 30}{i}",
            "headers": {"h": f"é{i}"},
            "timestamp": EPOCH + 1000 * i,
        }
        for partition in range(partitions)
        for i in range(count)
    ]


def show(records: list[Any]) -> list[object]:
    return [
        (r.offset(), r.key(), r.value(), r.headers(), r.timestamp()[1] - EPOCH) for r in records
    ]


def send(producer: ck.Producer, topic: str, records: list[Record]) -> list[int]:
    """Returns the offsets of the records."""
    reports: list[Any] = []
    for record in records:
        producer.produce(topic, on_delivery=lambda *report: reports.append(report), **record)
    if producer.flush(PATIENCE):
        raise TimeoutError("the records were not delivered")
    for error, _ in reports:
        if error:
            raise ck.KafkaException(error)
    return sorted(message.offset() for _, message in reports)


def exchange(host: str, port: int, request: bytes) -> bytes:
    with socket.create_connection((host, port), TIMEOUT) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        with connection.makefile("rb") as stream:
            return stream.read(struct.unpack(">i", stream.read(4))[0])


class Run:
    """One running scenario."""

    def __init__(self, bootstrap: str, scenario: str) -> None:
        self.bootstrap, self.scenario = bootstrap, scenario
        self.config: Settings = {"bootstrap.servers": bootstrap, "log_level": 3}
        self.admin: Any = adm.AdminClient(self.config)

    def report(self, **event: object) -> None:
        os.write(1, json.dumps({"scenario": self.scenario, **event}).encode() + b"\n")

    def step(self, step: str, call: Call, refused: bool = False) -> None:
        """Reports the result of a call. `refused` says that Kafka refuses it."""
        try:
            value, detail = repr(call()), ""
        except ck.KafkaException as failure:
            error = failure.args[0]
            value, detail = f"error {error.name()}{', fatal' * error.fatal()}", error.str()
        except (OSError, subprocess.SubprocessError) as failure:
            value, detail = f"error {type(failure).__name__}", str(failure)
        self.report(step=step, value=value, detail=detail, refused=refused)

    def name(self, suffix: str) -> str:
        return f"librdkafka-{self.scenario}-{suffix}"

    def topic(self, suffix: str, partitions: int, configs: Settings | None = None) -> str:
        """Creates a topic, and waits until its first leader answers and every broker knows it."""
        topic = self.name(suffix)
        only(self.admin.create_topics([adm.NewTopic(topic, partitions, 3, config=configs or {})]))
        # The client would remember a broker's answer that the topic is unknown.
        eventually(True, lambda: self._all_brokers_know(topic))
        eventually(0, lambda: self.offset(topic, SPEC.latest()))
        return topic

    def _all_brokers_know(self, topic: str) -> bool:
        name = topic.encode()
        # Metadata of version 4, without automatic creation.
        request = struct.pack(">hhihih", 3, 4, 0, -1, 1, len(name)) + name + b"\0"
        for address in self.bootstrap.split(","):
            host, port = address.split(":")
            with contextlib.suppress(ConnectionRefusedError):
                response = exchange(host, int(port), request)
                if response[: response.rindex(name) - 2][-2:] != b"\0\0":
                    return False
        return True

    def offset(self, topic: str, spec: object) -> int:
        return int(only(self.admin.list_offsets({ck.TopicPartition(topic, 0): spec})).offset)

    def producer(self, settings: Settings | None = None) -> ck.Producer:
        defaults = {"enable.idempotence": True, "linger.ms": 200}
        return ck.Producer(self.config | defaults | (settings or {}))

    def send(self, topic: str, records: list[Record], codec: str = "none") -> list[int]:
        """Sends with a new producer."""
        producer = self.producer({"compression.type": codec})
        producer.list_topics(topic, TIMEOUT)
        return send(producer, topic, records)

    def consumer(self, group: str, settings: Settings) -> ck.Consumer:
        defaults = {"group.id": group, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 200}
        return ck.Consumer(self.config | defaults | settings)

    def read(self, topic: str, settings: Settings | None = None) -> list[Any]:
        """Reads partition 0 until the client reports its end."""
        own = {"enable.partition.eof": True, "enable.auto.commit": False, "check.crcs": True}
        consumer = self.consumer(self.name("reader"), own | (settings or {}))
        consumer.assign([ck.TopicPartition(topic, 0, ck.OFFSET_BEGINNING)])
        records = []
        try:
            while (record := consumer.poll(TIMEOUT)) is not None:
                if (error := record.error()) is None:
                    records.append(record)
                elif error.name() == "_PARTITION_EOF":
                    return records
                else:
                    raise ck.KafkaException(error)
            raise TimeoutError(f"stuck after {len(records)} records")
        finally:
            consumer.close()

    def stored_codec(self, topic: str) -> str:
        """The codec of the first batch, from a Fetch of version 4."""
        metadata = self.admin.list_topics(topic, TIMEOUT)
        leader = metadata.brokers[metadata.topics[topic].partitions[0].leader]
        name = topic.encode()
        request = struct.pack(">hhihiiiibih", 1, 4, 0, -1, -1, 0, 0, 1 << 20, 0, 1, len(name))
        request += name + struct.pack(">iiqi", 1, 0, 0, 1 << 20)
        batch = exchange(leader.host, leader.port, request)[48 + len(name) :]
        return CODECS[batch[22] & 7]

    def committed(self, group: str) -> list[int]:
        request = [ck.ConsumerGroupTopicPartitions(group)]
        found = only(self.admin.list_consumer_group_offsets(request))
        return [partition.offset for partition in found.topic_partitions]

    def state(self, group: str) -> object:
        listed = self.admin.list_consumer_groups(request_timeout=TIMEOUT).result()
        is_listed = not listed.errors and group in [found.group_id for found in listed.valid]
        found = only(self.admin.describe_consumer_groups([group]))
        return is_listed, found.type.name.lower(), found.state.name, len(found.members)

    def count_brokers(self) -> int:
        return len(self.admin.list_topics(None, TIMEOUT).brokers)


def main(scenarios: dict[str, Callable[[Run], None]], kind: type[Run], *arguments: str) -> None:
    bootstrap, *names = arguments
    if bootstrap == "--list":
        print("\n".join(scenarios))
        return

    def play(name: str) -> None:
        run = kind(bootstrap, name)
        try:
            scenarios[name](run)
            run.report(end="")
        except Exception as error:
            run.report(end=repr(error))

    threads = [threading.Thread(target=play, args=(name,)) for name in names]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    # Destroying clients that still wait for a dead broker would take long.
    os._exit(0)
