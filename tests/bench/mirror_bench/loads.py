"""What is measured."""

import contextlib
import itertools
import json
import random
import statistics
import time
from collections.abc import Iterator

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.cimpl import NewTopic
from kafka_bench import machine
from runner.frameworks.client import Record
from runner.mirroring.link import STEP_SECONDS, Side, expect
from runner.processes import Failure
from scale_bench.cluster import Line, figure

from .copiers import Copier, Mirror

PARTITIONS = 6
STEADY_RATE = 10_000
POLL_SECONDS = 0.05


def _events() -> Iterator[bytes]:
    """JSON of about 200 bytes. None repeats within a batch."""
    rng = random.Random(1)

    def event(number: int) -> bytes:
        fields = {
            "order": rng.randbytes(8).hex(),
            "customer": rng.randrange(100_000),
            "time": 1_700_000_000_000 + number,
            "state": rng.choice(("created", "paid", "shipped", "returned")),
            "items": [
                {"article": rng.randrange(5000), "count": rng.randrange(9)} for _ in range(3)
            ],
        }
        return json.dumps(fields).encode()

    return itertools.cycle([event(number) for number in range(50_000)])


def _create(source: Side, topic: str, partitions: int = PARTITIONS) -> None:
    """With one replica, which leaves more of the machine to the copy."""
    source.admin.create_topics([NewTopic(topic, partitions, 1)])[topic].result()
    source.until(f"{topic} exists", lambda: source.partitions(topic))


def _count(side: Side, topic: str) -> int:
    try:
        return sum(side.end_offsets(topic).values())
    except KafkaException:
        # The topic is being created.
        return 0


def _copy(copier: Copier, topic: str, codec: str, records: int) -> tuple[float, float]:
    """The records per second from the first one on, and the CPU microseconds of each."""

    def cpu() -> float:
        return sum(map(machine.cpu_seconds, copier.pids()))

    began, used = time.monotonic(), cpu()
    copy, copied = copier.start(topic, codec), 0
    deadline = began + 2 * STEP_SECONDS
    while (count := _count(copier.target, copy)) < records:
        copied = max(copied, count)
        if copied == 0:
            began, used = time.monotonic(), cpu()
        if time.monotonic() > deadline:
            raise Failure(f"{copier.name} has copied only {copied} records")
        time.sleep(POLL_SECONDS)
    result = records / (time.monotonic() - began), (cpu() - used) / records * 1e6
    expect("the copied records", count, records)
    copier.stop(copy)
    copier.brokers.settle(10)
    return result


def backlog(
    source: Side, copiers: list[Copier], codec: str, records: int, turns: int
) -> Iterator[Line]:
    """The systems take turns at copying a full topic. The first turn only warms them up."""
    topic = f"backlog-{codec}"
    _create(source, topic)
    producer = Producer(
        {
            "bootstrap.servers": source.cluster.bootstrap,
            "compression.type": codec,
            "batch.size": 65536,
            "linger.ms": 100,
        }
    )
    for number, value in enumerate(itertools.islice(_events(), records)):
        producer.produce(topic, value, partition=number % PARTITIONS)
        if number % 50_000 == 0:
            producer.flush()
    producer.flush()
    machine.write_back(source.cluster.folder, evict=False)
    results = [
        [_copy(copier, topic, codec, records) for copier in copiers] for _ in range(1 + turns)
    ][1:]
    medians = []
    for index, copier in enumerate(copiers):
        rates, costs = zip(*(turn[index] for turn in results), strict=True)
        medians.append(statistics.median(rates))
        yield figure(f"{topic} {copier.name}", "rate", medians[-1], "records/s") | {
            "turns": list(map(round, rates))
        }
        yield figure(f"{topic} {copier.name}", "cpu", statistics.median(costs), "us/record")
    ratio = medians[0] / medians[1]
    yield figure(topic, "rate_ratio", ratio, "x") | {"target": 3, "ok": ratio >= 3}


def lag(source: Side, copier: Copier, seconds: int) -> Iterator[Line]:
    """From the time at which a record was due at the source until a consumer has its copy.

    An equally long warm-up comes first.
    """
    topic = f"steady-{copier.name}"
    _create(source, topic)
    source.write(Record(topic, None, b"", partition=p) for p in range(PARTITIONS))
    copy = copier.start(topic, "none")
    copier.target.until("the copy runs", lambda: _count(copier.target, copy) == PARTITIONS)
    # By default, librdkafka queues small requests at a busy broker instead of filling its batches.
    producer = Producer(
        {"bootstrap.servers": source.cluster.bootstrap, "max.in.flight": 2, "linger.ms": 10}
    )
    settings = {
        "bootstrap.servers": copier.brokers.bootstrap,
        "group.id": topic,
        "enable.auto.commit": "false",
    }
    events, total, sent = _events(), 2 * seconds * STEADY_RATE, 0
    lags: list[float] = []
    with contextlib.closing(Consumer(dict(settings))) as consumer:
        consumer.assign([TopicPartition(copy, p, 1) for p in range(PARTITIONS)])
        began = time.time()
        while len(lags) < total:
            if time.time() > began + 2 * seconds + STEP_SECONDS:
                raise Failure(f"{copier.name} has delivered {len(lags)} of {total} records")
            due = min(total, int((time.time() - began) * STEADY_RATE))
            for number in range(sent, due):
                at = int((began + number / STEADY_RATE) * 1000)
                producer.produce(topic, next(events), partition=number % PARTITIONS, timestamp=at)
            sent = due
            producer.poll(0)
            messages = consumer.consume(STEADY_RATE, 0.003)
            now = time.time() * 1000
            lags.extend(now - message.timestamp()[1] for message in messages if not message.error())
    copier.stop(copy)
    percentiles = statistics.quantiles(lags[total // 2 :], n=100)
    yield figure(f"lag {copier.name}", "p50", percentiles[49], "ms")
    yield figure(
        f"lag {copier.name}",
        "p99",
        percentiles[98],
        "ms",
        200 if isinstance(copier, Mirror) else None,
    )


def promotion(source: Side, mirror: Mirror) -> Iterator[Line]:
    """The time of the command. Each of 1,000 partitions has a record and a group's offset."""
    topic, partitions = "wide", range(1000)
    _create(source, topic, len(partitions))
    source.write(Record(topic, None, b"old", partition=p) for p in partitions)
    offsets = {(topic, p): 1 for p in partitions}
    source.commit(topic, offsets)
    mirror.start(topic, "none")
    mirror.link.catch_up()
    began = time.monotonic()
    mirror.link.promote()
    yield figure("promote", "time", time.monotonic() - began, "s", 5)
    expect("the cut-over", mirror.link.status()["topics"][0]["cut_over"], [1] * len(partitions))
    expect("the offsets", mirror.target.committed(topic), offsets)
