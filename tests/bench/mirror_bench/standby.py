"""What a standby costs its source."""

import re
import statistics
import subprocess
import threading
import time
from collections.abc import Iterator

from confluent_kafka.cimpl import NewTopic
from kafka_bench.brokers import RivvenBrokers
from runner.mirroring.link import Link, Side
from runner.processes import wait_until
from runner.suites import Stage
from scale_bench.cluster import Line, figure

from .copiers import Mirror

IDLE_TOPICS = 300
# A tenth of what release 0.1.7 read from Kafka.
IDLE_TARGET = 21.4
TRANSACTION_PAUSE = 0.01


def _exchanged_bytes(pids: list[int], source: Side) -> int:
    """The bytes in both directions of these processes' connections to the source."""
    addresses = source.cluster.bootstrap.split(",")
    listing = subprocess.run(["ss", "-tinpOH"], capture_output=True, text=True, check=True).stdout
    return sum(
        int(count)
        for line in listing.splitlines()
        if line.split()[4] in addresses and any(f"pid={pid}," in line for pid in pids)
        for count in re.findall(r"bytes_(?:sent|received):(\d+)", line)
    )


def idle(source: Side, mirror: Mirror, seconds: int) -> Iterator[Line]:
    topics = [NewTopic(f"idle-{number}", 1, 1) for number in range(IDLE_TOPICS)]
    for created in source.admin.create_topics(topics).values():
        created.result()
    wait_until("the topics exist", lambda: source.topics() >= {topic.topic for topic in topics})
    mirror.start("idle", "none")
    mirror.link.catch_up()
    exchanged = 0
    last = _exchanged_bytes(mirror.pids(), source)
    for _ in range(seconds):
        time.sleep(1)
        now = _exchanged_bytes(mirror.pids(), source)
        # The sum falls when a connection is closed.
        exchanged += max(now - last, 0)
        last = now
    yield figure("idle link", "traffic", exchanged / seconds / 1000, "kB/s", IDLE_TARGET)
    mirror.stop("idle")


def _commit_times(source: Side, seconds: int) -> list[float]:
    producer = source.transactional("cuts")
    times = []
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        producer.begin_transaction()
        for partition in range(3):
            producer.produce("cuts", b"x" * 200, partition=partition)
        producer.commit_transaction(60)
        times.append(time.monotonic() - began)
        time.sleep(TRANSACTION_PAUSE)
    return times


def cuts(stage: Stage, mirror: Mirror, seconds: int, turns: int) -> Iterator[Line]:
    """The baseline is the same link while it is paused, so the figure includes its fetches."""
    brokers = stage.start(RivvenBrokers(stage.folder / "primary", stage.node_program))
    link = Link("cuts", brokers, mirror.brokers)
    link.source.create("cuts", 3)
    link.add()
    times: dict[str, list[float]] = {"pause": [], "resume": []}
    ages: list[int] = []
    stop = threading.Event()

    def watch() -> None:
        while not stop.wait(2):
            status = link.status()
            if is_measured and status["state"] == "caught_up":
                ages.append(status["cut"]["age_seconds"])

    is_measured = False
    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        for action in ("pause", "resume") * turns:
            link.run(action)
            _commit_times(link.source, 5)
            is_measured = True
            times[action] += _commit_times(link.source, seconds)
            is_measured = False
    finally:
        stop.set()
        watcher.join()
    alone, linked = (statistics.quantiles(each, n=100)[-1] * 1000 for each in times.values())
    yield figure("transactions without a link", "p99", alone, "ms")
    yield figure("transactions with a link", "p99", linked, "ms")
    yield figure("transactions", "ratio", linked / alone, "x", 1.1)
    yield figure("cut", "greatest age", max(ages), "s", 10)
    link.remove()
