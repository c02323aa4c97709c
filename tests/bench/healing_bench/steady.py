"""A producer at a fixed rate. After each run, the client checks that the logs have its records."""

import time
from collections.abc import Callable
from typing import Any

from kafka_bench.drivers import Native
from kafka_bench.figures import percentile
from runner.processes import Failure

TOPIC = "bench-steady"
PARTITIONS = 12
RECORDS_PER_SECOND = 500
WARM_UP_SECONDS = 15
WINDOW_SECONDS = 2
MAX_SECONDS = 600
MAX_P99_RATIO = 2

# Pairs of microseconds and their count.
Latencies = list[list[int]]


def create(native: Native) -> None:
    native.run("create", TOPIC, partitions=PARTITIONS)
    native.run("ready", TOPIC)


def write(native: Native, seconds: float) -> Latencies:
    keys: dict[str, Any] = {"rate": RECORDS_PER_SECOND, "batch_records": 5_000}
    result = native.run("produce", TOPIC, seconds=seconds, leaders_move="true", **keys)
    return list(result["latencies_us"])


def write_until(native: Native, what: str, is_done: Callable[[], object]) -> Latencies:
    latencies: Latencies = []
    deadline = time.monotonic() + MAX_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise Failure(f"waited {MAX_SECONDS} s in vain until {what}")
        latencies += write(native, WINDOW_SECONDS)
    return latencies


def p99_ms(latencies: Latencies) -> float:
    return percentile(latencies, 99) / 1e3
