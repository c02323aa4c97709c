"""What is measured. Each part needs the data that the ones before it have left."""

import os
import shutil
import statistics
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from kafka_bench import machine
from runner.buckets.nodes import Operator
from runner.buckets.seaweed import BUCKET, CURL, Seaweed
from runner.clusters import HOST
from runner.processes import wait_until
from scale_bench.cluster import Line, figure

from . import clients

TOPIC, PARTITIONS = "history", 3
TURNS = 3
LIMITED_RATE = 6 << 20
COLD_READERS = 100


def _back_up(operator: Operator) -> tuple[float, float]:
    """Returns the producer's p99 during a full backup, and the backup's rate."""
    os.sync()
    with ThreadPoolExecutor() as pool:
        began, backup = time.monotonic(), pool.submit(operator.json, "bucket backup --full")
        p99 = clients.p99(operator, "plain", lambda passed: passed > 1 and backup.done())
    return p99, backup.result()["added_bytes"] / 1e6 / (time.monotonic() - began)


def _limit_backups(operator: Operator) -> None:
    for node in operator.ours.nodes:
        operator.ours.configure(node, f"  backup_bytes_per_second: {LIMITED_RATE}")
        operator.kill(node)
        operator.revive(node)
    operator.run("elect-preferred")


def latency(operator: Operator, seconds: int) -> Iterator[Line]:
    """The untiered history is what the backup uploads."""
    operator.create("plain", 1)
    operator.create("tiered", 1, {"remote.storage.enable": "true"})
    turns: dict[str, list[float]] = {"plain": [], "tiered": []}
    os.sync()
    for _ in range(TURNS):
        for topic in ("plain", "tiered"):
            turns[topic].append(clients.p99(operator, topic, lambda passed: passed >= seconds))
    for case in ("backup", "limited backup"):
        if case != "backup":
            _limit_backups(operator)
        p99, rate = _back_up(operator)
        turns[case] = [p99]
        yield figure(case, "rate", rate, "MB/s")
    for case, values in turns.items():
        median = statistics.median(values)
        yield figure(f"producer, {case}", "p99", median, "ms") | {
            "turns": [round(value, 1) for value in values]
        }
        if case != "plain":
            yield figure(
                f"producer, {case}",
                "p99_ratio",
                median / statistics.median(turns["plain"]),
                "x",
                1.2,
            )
    for line in ("topic delete plain", "topic delete tiered", "bucket prune --keep 0"):
        operator.run(f"{line} --yes")


def _local_bytes(operator: Operator) -> int:
    return sum(int(topic["size_bytes"]) for topic in operator.api("topics")["items"])


def _replace(operator: Operator) -> float:
    """The seconds from the start of an empty node until it is in sync."""
    operator.kill(3)
    shutil.rmtree(operator.ours.folder / "data-3")
    operator.until(
        "node-3 is removed",
        lambda: operator.run("cluster remove-node node-3 --yes", exits=range(3)),
    )
    began = time.monotonic()
    operator.ours.start(3)
    wait_until("the new node is in sync", operator.is_in_sync, 600)
    return time.monotonic() - began


def replacement(operator: Operator, mebibytes: int) -> Iterator[Line]:
    untiered, whole = _replace(operator), mebibytes << 20
    operator.run(
        f"topic alter {TOPIC} --set remote.storage.enable=true "
        f"--set local.retention.bytes={whole // 11 // PARTITIONS}"
    )
    wait_until(
        "nine tenths are tiered",
        lambda: _local_bytes(operator) < whole / 11 + PARTITIONS * (8 << 20),
        600,
    )
    yield figure("replace a node", "local_share", 100 * _local_bytes(operator) / whole, "%")
    tiered = _replace(operator)
    yield figure("replace a node, untiered", "time", untiered, "s")
    yield figure("replace a node, tiered", "time", tiered, "s")
    yield figure("replace a node", "ratio", tiered / untiered, "x", 0.2)


def _read(operator: Operator, ranges: list[tuple[int, range]]) -> tuple[int, float]:
    """Reads the offsets of each partition at once. Returns the bytes and the seconds."""
    known = operator.admin.list_topics(TOPIC)
    leaders = {
        index: known.brokers[partition.leader].port
        for index, partition in known.topics[TOPIC].partitions.items()
    }
    began = time.monotonic()
    with ThreadPoolExecutor(len(ranges)) as pool:
        total = sum(
            pool.map(lambda one: clients.read((HOST, leaders[one[0]]), TOPIC, *one), ranges)
        )
    return total, time.monotonic() - began


def cold_reads(operator: Operator, store: Seaweed, port: int) -> Iterator[Line]:
    """Run it on a restored cluster, whose caches are empty."""
    end, pids = min(operator.end_offsets(TOPIC).values()), operator.ours.pids()
    idle = max(map(machine.resident_bytes, pids))
    firsts = [
        _read(operator, [(index, range(end // 3, end // 3 + 1))])[1] for index in range(PARTITIONS)
    ]
    yield figure("first cold record", "slowest", 1000 * max(firsts), "ms", 250)
    objects, plain, cold = store.objects(), [], []
    for _ in range(TURNS):
        began = time.monotonic()
        urls = [f"http://{HOST}:{port}/{BUCKET}{name}" for name in objects]
        subprocess.run(
            [*CURL, "--parallel", "--parallel-immediate", "--parallel-max", "16", *urls],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            check=True,
        )
        plain.append(sum(objects.values()) / 1e6 / (time.monotonic() - began))
        total, seconds = _read(operator, [(index, range(end)) for index in range(PARTITIONS)])
        cold.append(total / 1e6 / seconds)
    for case, rates in (("plain download", plain), ("cold read", cold)):
        yield figure(case, "rate", statistics.median(rates), "MB/s") | {
            "turns": list(map(round, rates))
        }
    ratio = statistics.median(cold) / statistics.median(plain)
    yield figure("cold read", "ratio", ratio, "x") | {"target": 0.8, "ok": ratio >= 0.8}
    step = end // (COLD_READERS + 2)
    total, seconds = _read(
        operator, [(0, range(n * step, (n + 2) * step)) for n in range(COLD_READERS)]
    )
    peak = max(machine.number(f"/proc/{pid}/status", "VmHWM") for pid in pids) << 10
    yield figure("100 cold readers on one node", "rate", total / 1e6 / seconds, "MB/s")
    yield figure("100 cold readers on one node", "added_memory", (peak - idle) / 2**20, "MiB", 128)


def restore(new: Operator, began: float) -> Iterator[Line]:
    new.run("bucket restore")
    new.end_offsets(TOPIC)
    yield figure("restore", "until_served", time.monotonic() - began, "s", 30)
