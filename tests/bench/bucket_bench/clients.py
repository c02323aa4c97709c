"""The producers, and a consumer that costs little CPU."""

import random
import socket
import struct
import time
from collections.abc import Callable

from confluent_kafka import KafkaError, Message, Producer
from runner.mirroring.link import Side
from runner.processes import Failure

RECORD_BYTES = 16 << 10
STEADY_RATE = 2_000
STEADY_BYTES = 1_000


def fill(side: Side, topic: str, mebibytes: int) -> None:
    """Random bytes, so that the S3 server cannot compress them."""
    producer, count = (
        Producer({"bootstrap.servers": side.cluster.bootstrap, "linger.ms": 20}),
        len(side.partitions(topic)),
    )
    for number in range((mebibytes << 20) // RECORD_BYTES):
        producer.produce(topic, random.randbytes(RECORD_BYTES), partition=number % count)
        while len(producer) > 2_000:
            producer.poll(0.01)
    producer.flush()


def p99(side: Side, topic: str, is_over: Callable[[float], bool]) -> float:
    """The latency of a steady producer in milliseconds. `is_over` gets the seconds so far."""
    producer = Producer({"bootstrap.servers": side.cluster.bootstrap, "enable.idempotence": True})
    latencies: list[float] = []

    def note(error: KafkaError | None, message: Message) -> None:
        if error:
            raise Failure(f"a record was refused: {error}")
        latencies.append(message.latency() or 0)

    producer.produce(topic, b"connects")
    producer.flush()
    began, sent = time.monotonic(), 0
    while not is_over(seconds := time.monotonic() - began):
        while sent < seconds * STEADY_RATE:
            producer.produce(topic, random.randbytes(STEADY_BYTES), on_delivery=note)
            sent += 1
        producer.poll(0.002)
    producer.flush()
    return 1000 * sorted(latencies)[len(latencies) * 99 // 100]


def read(address: tuple[str, int], topic: str, partition: int, offsets: range) -> int:
    """Fetches with the Java consumer's limits, and parses only batch headers. Returns the bytes."""
    offset, total, buffer = offsets.start, 0, bytearray(4 << 20)
    place = struct.pack(f">ih{len(topic)}sii", 1, len(topic), topic.encode(), 1, partition)
    head = struct.pack(">hhihiiiibii", 1, 10, 0, -1, -1, 500, 1, 50 << 20, 0, 0, -1) + place
    with socket.create_connection(address) as connection:
        while offset < offsets.stop:
            request = head + struct.pack(">iqqii", -1, offset, -1, 1 << 20, 0)
            connection.sendall(struct.pack(">i", len(request)) + request)
            length = connection.recv_into(
                buffer, int.from_bytes(connection.recv(4, socket.MSG_WAITALL)), socket.MSG_WAITALL
            )
            code, *_, size = struct.unpack_from(">hqqqii", buffer, 14 + len(place))
            if code or not length:
                raise Failure(f"a fetch at {offset} has the code {code}")
            at, total = length - size, total + max(size, 0)
            while at < length:
                base, rest, delta = struct.unpack_from(">qi11xi", buffer, at)
                at, offset = at + 12 + rest, base + delta + 1
    return total
