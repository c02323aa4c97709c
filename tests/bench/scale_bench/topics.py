"""How the cost of creating topics one by one grows with their number."""

import contextlib
import statistics
import time
from collections.abc import Callable, Iterator

from .cluster import Line, Nodes, figure
from .wire import Connection

FEW, MANY = 300, 3_000
PARTITIONS = 3
MAX_RATIO = 11
WARM_UP_SECONDS = 0.5


def cpu_seconds(cluster: Nodes, count: int) -> float:
    # Any other node forwards each request, which costs more.
    with cluster, contextlib.closing(Connection(cluster.port(cluster.controller()))) as connection:
        cluster.warm_up()
        # Opens the connections and fetch sessions, so that the first topic is like any other.
        connection.create("bench-first", 4 * PARTITIONS)
        time.sleep(WARM_UP_SECONDS)
        before = cluster.cpu_seconds()
        for index in range(count):
            connection.create(f"bench-{index}", PARTITIONS)
        return cluster.cpu_seconds() - before


def measure(new_cluster: Callable[[], Nodes], turns: int) -> Iterator[Line]:
    used: dict[int, list[float]] = {FEW: [], MANY: []}
    for count in [FEW, MANY] * turns:
        used[count].append(round(cpu_seconds(new_cluster(), count), 3))
        print(f"{count} topics: {used[count][-1]} CPU-seconds")
    for count, each in used.items():
        line = figure(f"create {count:,} topics", "cpu", statistics.median(each), "s")
        yield line | {"each_turn": each}
    ratio = statistics.median(used[MANY]) / statistics.median(used[FEW])
    yield figure(f"create {MANY:,} topics against {FEW}", "cpu_ratio", ratio, "times", MAX_RATIO)
