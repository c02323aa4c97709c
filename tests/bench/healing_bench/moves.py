"""Five nodes lose one, and then get a new one."""

import re
import statistics
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from kafka_bench.drivers import Native
from scale_bench.cluster import Line, Nodes, figure

from . import steady

LOST, NEW = 5, 6
# Each size is that of the partitions of one topic.
PARTITION_MIB = (2, 6, 10, 14)
PARTITIONS = 15
DELAYS = ("balancer.repair.delay.ms=10s", "balancer.fill.delay.ms=10s")
MAX_DISK_PERCENT = 10
MAX_MOVED_RATIO = 1.2


class Growing(Nodes):
    """The last node starts later. No node has a rack, so that all disks can be even."""

    HAS_RACKS = False

    def _configure(self) -> None:
        super()._configure()
        self.nodes = self.nodes[:-1]

    def add(self) -> None:
        self.nodes = (*self.nodes, NEW)
        self.start(NEW)

    def log_bytes(self, node: int) -> int:
        segments = (self.folder / f"data-{node}/logs").glob("*-*-*-*-*-*/*.log")
        return sum(segment.stat().st_size for segment in segments)

    def disks(self) -> list[int]:
        return [self.log_bytes(node) for node in self._running]

    def copied_bytes(self) -> float:
        """What the automatic copies have fetched, including those that were cancelled."""
        counter = r'^rivven_isr_throttled_bytes_total{side="follower"} (\S+)'
        texts = (self.admin_text(node, "/metrics") for node in self._running)
        return sum(float(n) for text in texts for n in re.findall(counter, text, re.MULTILINE))

    def is_moving(self) -> bool:
        status = self.admin(1, "/balancer")
        return bool(status["running_count"] + status["planned_count"])


def fill(cluster: Growing, native: Native, throttle: str) -> None:
    configs = [*DELAYS, f"balancer.throttled.rate={throttle}"]
    words = [str(cluster.program), "defaults", "set", *configs, "-yb", cluster.address(1)]
    subprocess.run(words, check=True, stdout=subprocess.DEVNULL)
    for size in PARTITION_MIB:
        topic, records = f"bench-{size}", PARTITIONS * size * 1024
        native.run("create", topic, partitions=PARTITIONS)
        native.run("ready", topic)
        native.run(
            "produce", topic, seconds=300, value_bytes=1024, batch_records=256, max_records=records
        )
    steady.create(native)
    subprocess.run(["sync"], check=True)


def follow(
    case: str, cluster: Growing, native: Native, needed: float, normal_ms: float
) -> Iterator[Line]:
    """Measures from the first planned move until the last one has ended."""
    before = cluster.copied_bytes()
    steady.write_until(native, "a move is planned", cluster.is_moving)
    started = time.monotonic()
    p99_ms = steady.p99_ms(
        steady.write_until(native, "the moves have ended", lambda: not cluster.is_moving())
        or steady.write(native, steady.WINDOW_SECONDS)
    )
    yield figure(case, "duration", time.monotonic() - started, "s")
    yield figure(case, "p99", p99_ms, "ms")
    yield figure(case, "p99_over_normal", p99_ms / normal_ms, "times", steady.MAX_P99_RATIO)
    # A further move would start by now, and the old replicas are deleted.
    steady.write(native, 15)
    steady.write_until(native, "the cluster is at rest", lambda: not cluster.is_moving())
    moved, disks = cluster.copied_bytes() - before, cluster.disks()
    yield figure(case, "moved", moved / 2**20, "MiB")
    yield figure(case, "moved_over_needed", moved / needed, "times", MAX_MOVED_RATIO)
    worst = max(abs(disk / statistics.mean(disks) - 1) for disk in disks)
    line = figure(case, "farthest_disk_from_mean", worst * 100, "%", MAX_DISK_PERCENT)
    yield line | {"disks_mib": [disk >> 20 for disk in disks]}
    yield figure(case, "under_replicated", cluster.status()["under_replicated_partitions"], "", 0)


def measure(
    folder: Path, node: Path, client: Path, seconds: float, throttle: str
) -> Iterator[Line]:
    with Growing(folder, node, NEW) as cluster:
        native = Native(client, cluster.bootstrap)
        fill(cluster, native, throttle)
        steady.write(native, steady.WARM_UP_SECONDS)
        # The client restarts and the status is polled as during the moves.
        end = time.monotonic() + seconds
        normal_ms = steady.p99_ms(
            steady.write_until(
                native, "the time is up", lambda: cluster.is_moving() or time.monotonic() > end
            )
        )
        yield figure("5 nodes", "p99", normal_ms, "ms")
        yield figure("5 nodes", "moved", cluster.copied_bytes() / 2**20, "MiB", 0)

        cluster.kill(LOST)
        while cluster.status()["active_brokers"] > len(cluster.pids):
            time.sleep(0.2)
        yield from follow("lose 1 of 5", cluster, native, cluster.log_bytes(LOST), normal_ms)

        share = sum(cluster.disks()) / (len(cluster.pids) + 1)
        cluster.add()
        cluster.wait_until_ready()
        yield from follow("add a node", cluster, native, share, normal_ms)
