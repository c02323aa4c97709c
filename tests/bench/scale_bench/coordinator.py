"""What the one group coordinator serves when offset commits and transactions compete.

The partitions are on learners, so the coordinator's process does nothing else.
"""

import contextlib
import math
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kafka_bench.drivers import Native
from kafka_bench.figures import percentile
from runner.clusters import NODES

from .cluster import Line, Nodes, figure
from .wire import Connection

NODE_COUNT = 6
CONSUMED, WRITTEN = "bench-consumed", "bench-written"
OFFSETS_PER_COMMIT = 10
CONNECTIONS = 20
GROUPS_PER_CONNECTION = 50
PRODUCERS = 64
# The assumed load of one broker's clients, per second: 1,000 consumers that commit every 5 s, and
# 10 producers that commit every 100 ms.
COMMITS_PER_BROKER = 200
TRANSACTIONS_PER_BROKER = 100


def commit(port: int, index: int, rate: float, seconds: float) -> float:
    """Sends this connection's share of `rate` requests per second. Returns its actual rate."""
    groups = [f"bench-{index}-{n}" for n in range(GROUPS_PER_CONNECTION)]
    interval = CONNECTIONS * len(groups) / rate
    time.sleep(interval * index / CONNECTIONS)
    with contextlib.closing(Connection(port)) as connection:
        started, rounds = time.monotonic(), 0
        while (elapsed := time.monotonic() - started) < seconds:
            connection.commit(groups, CONSUMED, OFFSETS_PER_COMMIT, rounds)
            rounds += 1
            time.sleep(max(0, started + rounds * interval - time.monotonic()))
    return rounds * len(groups) / elapsed


def load(cluster: Nodes, native: Native | None, rate: float, seconds: float) -> dict[str, float]:
    """Commits offsets at `rate`, while `native` runs transactions back to back."""
    node, result = cluster.transaction_coordinator(), {}
    started, before = time.monotonic(), cluster.cpu_of(node)
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        indexes = range(CONNECTIONS if rate else 0)
        rates = [pool.submit(commit, cluster.port(node), n, rate, seconds) for n in indexes]
        if native:
            done = native.run("transact", WRITTEN, seconds=seconds, producers=PRODUCERS)
            result["transactions"] = done["transactions"] / done["committed"]["seconds"]
            result["end_txn_p99"] = percentile(done["committed"]["latencies_us"], 99) / 1e3
        if rates:
            result["commits"] = sum(each.result() for each in rates)
    return result | {"cpu": (cluster.cpu_of(node) - before) / (time.monotonic() - started)}


def measure(cluster: Nodes, client: Path, seconds: float) -> Iterator[Line]:
    with cluster, contextlib.closing(Connection(cluster.port(1))) as connection:
        cluster.warm_up()
        learners = [cluster.admin(n, "/status")["broker"] for n in cluster.nodes if n not in NODES]
        connection.create(CONSUMED, OFFSETS_PER_COMMIT, learners)
        connection.create(WRITTEN, 1, learners)
        native = Native(client, cluster.bootstrap)
        transactions = load(cluster, native, 0, seconds)
        rate = transactions["transactions"] / TRANSACTIONS_PER_BROKER * COMMITS_PER_BROKER
        both = load(cluster, native, rate, seconds)
        commits = load(cluster, None, math.inf, seconds)
    units = {"commits": "requests/s", "transactions": "1/s", "end_txn_p99": "ms", "cpu": "cores"}
    for name, result in (("commits", commits), ("transactions", transactions), ("both", both)):
        for metric, value in result.items():
            yield figure(f"coordinator, {name}", metric, value, units[metric])
    served = min(
        both["commits"] / COMMITS_PER_BROKER, both["transactions"] / TRANSACTIONS_PER_BROKER
    )
    yield figure("coordinator, both", "served", served, "brokers")
    yield figure("coordinator, both", "extrapolated_to_one_core", served / both["cpu"], "brokers")
