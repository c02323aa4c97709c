"""`cargo xtask bench queues`: share groups on one partition, in Kafka and in rivven-node."""

import argparse
import contextlib
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from runner.processes import Failure
from runner.toolchain import ROOT

from . import machine
from .brokers import Brokers, KafkaBrokers, RivvenBrokers
from .command import claim, exit_on_signals, program, some_of
from .drivers import Native, from_native

# A figure by its load and its metric.
Figures = dict[tuple[str, str], float]

SYSTEMS = ("kafka", "rivven")
QUEUE, OTHER = "bench-queue", "bench-other"
BACKLOG_RECORDS = 6_000_000
BATCH_RECORDS = 100
LOADS: dict[str, dict[str, Any]] = {
    "1 member": {"members": 1},
    "16 members": {"members": 16},
    "200 members": {"members": 200},
    "200 members, strict": {"members": 200, "max_records": 10, "strict": "true"},
}
# What runs beside offset commits and transactions.
NEIGHBOURS: dict[str, dict[str, Any]] = {
    "beside a paced queue": {"members": 16, "rate": 20_000},
    "beside a full queue": {"members": 16},
}
# How much longer such a queue runs than the load beside it.
MARGIN_SECONDS = 1


def share(brokers: Brokers, native: Native, load: str, seconds: float) -> Figures:
    before = brokers.usage()
    result = native.run("share", QUEUE, lambda: None, seconds=seconds, **LOADS[load])
    after, accepted = brokers.usage(), from_native(result["accepted"])
    compiling = after.compiler_seconds - before.compiler_seconds
    return {
        (load, "accepted_per_s"): accepted.records / accepted.seconds,
        (load, "acknowledge_p50_ms"): accepted.latencies_ms["p50_ms"],
        (load, "acknowledge_p99_ms"): accepted.latencies_ms["p99_ms"],
        (load, "least_share"): result["fewest"] * LOADS[load]["members"] / accepted.records,
        (load, "bytes_per_record"): result["bytes"] / accepted.records,
        (load, "jit_share"): compiling / (after.cpu_seconds - before.cpu_seconds),
    }


def others(native: Native, load: str, seconds: float) -> Figures:
    """Offset commits and transactions, at the same time."""
    with ThreadPoolExecutor() as pool:
        commits = pool.submit(lambda: native.run("commit", OTHER, seconds=seconds))
        transactions = native.run("transact", OTHER, seconds=seconds)["committed"]
    return {
        (load, "offset_commit_p99_ms"): from_native(commits.result()).latencies_ms["p99_ms"],
        (load, "transaction_p99_ms"): from_native(transactions).latencies_ms["p99_ms"],
    }


def beside(native: Native, load: str, seconds: float) -> Figures:
    figures: Figures = {}

    def meanwhile() -> None:
        figures.update(others(native, load, seconds))

    result = native.run(
        "share", QUEUE, meanwhile, seconds=seconds + MARGIN_SECONDS, **NEIGHBOURS[load]
    )
    accepted = from_native(result["accepted"])
    if accepted.seconds < seconds:
        raise Failure("the backlog ended before the load beside it; lower --seconds")
    return figures | {(load, "accepted_per_s"): accepted.records / accepted.seconds}


def turn(brokers: Brokers, native: Native, seconds: float) -> Figures:
    figures = others(native, "alone", seconds)
    for load in NEIGHBOURS:
        figures |= beside(native, load, seconds)
    for load in LOADS:
        figures |= share(brokers, native, load, seconds)
    return figures


def measure(brokers: Brokers, options: argparse.Namespace, warm_up: float) -> Figures:
    """The median of each figure."""
    native = Native(program("KAFKA_LOAD"), brokers.bootstrap)
    for topic in (QUEUE, OTHER):
        native.run("create", topic)
        native.run("ready", topic)
    backlog: dict[str, Any] = {"max_records": BACKLOG_RECORDS, "batch_records": BATCH_RECORDS}
    native.run("produce", QUEUE, seconds=300, depth=5, **backlog)
    subprocess.run(["sync"], check=True)
    until = time.monotonic() + warm_up
    while time.monotonic() < until:
        turn(brokers, native, options.seconds)
    brokers.settle(options.seconds)
    turns = [turn(brokers, native, options.seconds) for _ in range(options.turns)]
    return {key: statistics.median(each[key] for each in turns) for key in turns[0]}


def lines(options: argparse.Namespace, stack: contextlib.ExitStack) -> Iterator[dict[str, object]]:
    folder, node = options.dir.resolve(), program("RIVVEN_NODE")
    claim(folder, stack)
    for system in options.systems:
        is_kafka = system == "kafka"
        brokers = (
            KafkaBrokers(folder / system) if is_kafka else RivvenBrokers(folder / system, node)
        )
        with brokers:
            figures = measure(brokers, options, options.warm_up if is_kafka else 0)
        for (load, metric), value in figures.items():
            unit = {"ms": "ms", "s": "1/s", "record": "bytes"}.get(metric.split("_")[-1], "ratio")
            yield {"case": f"{system}, {load}", "metric": metric, "value": value, "unit": unit}
    setup = {"arguments": sys.argv[1:], "hardware": machine.hardware()}
    yield {"case": "run", "metric": "passed", "value": 1, "unit": "bool", "setup": setup}


def main() -> None:
    parser = argparse.ArgumentParser("cargo xtask bench queues", allow_abbrev=False)
    parser.add_argument("--systems", type=some_of(SYSTEMS), default=SYSTEMS)
    parser.add_argument("--turns", type=int, default=2)
    parser.add_argument("--seconds", type=float, default=5, help="of each load")
    parser.add_argument("--warm-up", type=float, default=120, help="of Kafka, in seconds")
    parser.add_argument("--dir", type=Path, default=ROOT / "target/bench-queues")
    options = parser.parse_args()
    if options.turns < 1 or not 1 <= options.seconds <= 25:
        parser.error("--turns must be at least 1, and --seconds from 1 to 25")
    exit_on_signals("bench queues")
    output = sys.stdout
    try:
        with contextlib.ExitStack() as stack:
            for line in lines(options, stack):
                print(json.dumps(line), file=output, flush=True)
    except (Failure, OSError, subprocess.SubprocessError) as failure:
        sys.exit(f"bench queues: {failure}")


if __name__ == "__main__":
    main()
