"""From the measurements of a run to medians, and to ratios with their targets."""

import dataclasses
import math
import statistics
from collections.abc import Iterator, Sequence
from typing import Any

Metrics = dict[str, float]
# The content of results.json.
Results = dict[str, Any]

SYSTEMS = ("kafka", "replicated", "fsync")
DRIVERS = ("native", "tools")
# Records per second of the paced loads.
STEADY_RATE, SPREAD_RATE, HOT_RATE = 20_000, 5_000, 10_000
# A paced load is sustained if this share of its rate is reached.
SUSTAINED = 0.95
# Kafka is warm when the rates of this many rounds are within this share of their median, and the
# JIT compiler took at most this share of the brokers' CPU time in the last round.
STABLE_ROUNDS, STABLE_SHARE, STABLE_JIT_PERCENT = 3, 0.1, 10

# The producers and the partitions of each load with transactions.
TRANSACTIONS = {
    f"txn-{producers}x{partitions}": (producers, partitions)
    for partitions in (1, 16)
    for producers in (1, 16, 256)
}


def counted(count: int, noun: str) -> str:
    return f"{count} {noun}{'s' * (count != 1)}"


# Each load's description, and the metrics of the published table. The first one is plotted.
LOADS: dict[str, tuple[str, tuple[str, ...]]] = {
    "small": ("128 B records, 6 partitions", ("records_per_s", "p99_ms", "cpu_s_per_gb")),
    "bulk": ("1 KiB records, batches of 256 KiB", ("mb_per_s", "p99_ms", "cpu_s_per_gb", "rss_mb")),
    "consume": ("Consuming those", ("mb_per_s", "cpu_s_per_gb")),
    "catch-up": ("Catching up from disk beside a producer", ("mb_per_s", "p99_ms")),
    "steady": (f"{STEADY_RATE:,}/s over 6 partitions", ("p99_ms", "p50_ms")),
    "first": ("First writes to 300 new partitions", ("p50_ms", "p99_ms", "create_ms")),
    "spread": (f"{SPREAD_RATE:,}/s over 300 partitions", ("p99_ms", "p50_ms")),
    "hot-paced": (f"{HOT_RATE:,}/s over 1,000 partitions", ("p99_ms", "p50_ms", "rss_mb")),
    "hot-batched": ("1,000 hot partitions, shared requests", ("records_per_s", "p50_ms")),
    "hot": ("1,000 hot partitions, a request per write", ("records_per_s", "p50_ms")),
    "idle": ("Idle", ("cpu_percent", "rss_mb")),
    "failover": ("kill -9 of a leader", ("gap_ms",)),
    **{
        load: (
            f"{counted(producers, 'producer')}, {counted(partitions, 'partition')}",
            ("transactions_per_s", "visible_p99_ms", "visible_p50_ms"),
        )
        for load, (producers, partitions) in TRANSACTIONS.items()
    },
}
# Each metric's name and unit.
METRICS = {
    "records_per_s": ("rate", "records/s"),
    "mb_per_s": ("throughput", "MB/s"),
    "p50_ms": ("p50", "ms"),
    "p99_ms": ("p99", "ms"),
    "transactions_per_s": ("rate", "transactions/s"),
    "visible_p50_ms": ("p50 to visibility", "ms"),
    "visible_p99_ms": ("p99 to visibility", "ms"),
    "commit_p50_ms": ("p50 of the commit call", "ms"),
    "commit_p99_ms": ("p99 of the commit call", "ms"),
    "retries": ("client's retries", "per transaction"),
    "cpu_ms_per_transaction": ("brokers' CPU", "ms per transaction"),
    "create_ms": ("creating the topic", "ms"),
    "gap_ms": ("pause of writes", "ms"),
    "cpu_s": ("brokers' CPU time", "s"),
    "cpu_s_per_gb": ("brokers' CPU", "s/GB"),
    "cpu_percent": ("CPU per node", "% of a core"),
    "jit_percent": ("JIT compiler", "% of the CPU time"),
    "rss_mb": ("RSS", "MB"),
    "disk_read_mb": ("read from disk", "MB"),
}
RATES = ("records_per_s", "mb_per_s", "transactions_per_s")


@dataclasses.dataclass(frozen=True)
class Target:
    """A lower bound for rates, and otherwise an upper bound."""

    bound: float
    is_ratio: bool = True


# By load, metric and system.
TARGETS = {
    ("small", "records_per_s", "replicated"): Target(3),
    ("bulk", "cpu_s_per_gb", "replicated"): Target(1 / 2),
    ("consume", "cpu_s_per_gb", "replicated"): Target(1 / 2),
    ("steady", "p99_ms", "replicated"): Target(1 / 3),
    **{(load, "records_per_s", "fsync"): Target(1) for load in ("small", "hot", "hot-batched")},
    **{(load, "mb_per_s", "fsync"): Target(1) for load in ("bulk", "consume", "catch-up")},
    **{("first", "p50_ms", system): Target(1 / 2) for system in SYSTEMS[1:]},
    **{(load, "p50_ms", "fsync"): Target(10, is_ratio=False) for load in ("hot", "hot-paced")},
    **{("idle", "cpu_percent", system): Target(1.5, is_ratio=False) for system in SYSTEMS[1:]},
    **{
        (load, metric, system): Target(bound)
        for load in TRANSACTIONS
        for metric, bound in (("transactions_per_s", 2), ("visible_p99_ms", 1 / 2))
        for system in SYSTEMS[1:]
    },
}


def percentile(histogram: Sequence[Sequence[int]], percent: int) -> int:
    """By nearest rank, of pairs of a value and its count."""
    rank = math.ceil(sum(count for _, count in histogram) * percent / 100)
    for value, count in sorted(histogram, key=lambda pair: pair[0]):
        rank -= count
        if rank <= 0:
            return value
    raise ValueError("the histogram is empty")


def is_warm(rounds: Sequence[Metrics]) -> bool:
    rates = [metrics["records_per_s"] for metrics in rounds[-STABLE_ROUNDS:]]
    if len(rates) < STABLE_ROUNDS or rounds[-1].get("jit_percent", 0) > STABLE_JIT_PERCENT:
        return False
    median = statistics.median(rates)
    return all(abs(rate - median) <= STABLE_SHARE * median for rate in rates)


def show(value: float) -> str:
    """Three significant digits."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:g}"


@dataclasses.dataclass(frozen=True)
class Figure:
    """One metric of one system over all turns."""

    driver: str
    load: str
    metric: str
    system: str
    turns: list[float]
    ratio: float | None = None
    target: Target | None = None
    # `None` without a target, and if the target does not apply for the reason in `note`.
    ok: bool | None = None
    note: str = ""

    @property
    def median(self) -> float:
        return statistics.median(self.turns)

    def to_json(self) -> dict[str, object]:
        """The format that `cargo xtask bench` collects."""
        bound = "target_ratio" if self.target and self.target.is_ratio else "target"
        members = {
            "case": f"{self.load}, {self.driver}, {self.system}",
            "metric": self.metric,
            "value": round(self.median, 4),
            "unit": METRICS[self.metric][1],
            "min": round(min(self.turns), 4),
            "max": round(max(self.turns), 4),
            "turns": len(self.turns),
            "ratio": self.ratio and round(self.ratio, 4),
            bound: self.target and round(self.target.bound, 4),
            "ok": self.ok,
            "note": self.note or None,
        }
        return {key: value for key, value in members.items() if value is not None}


# By driver, load, metric and system.
Figures = dict[tuple[str, str, str, str], Figure]


def failed(results: Results) -> set[tuple[str, str, str]]:
    """The driver, load and system of each failure."""
    return {(e["driver"], load, e["system"]) for e in results["errors"] for load in e["loads"]}


def summarise(results: Results) -> Figures:
    """A load that failed in any turn has no figures."""
    spoilt = failed(results)
    figures: Figures = {}
    for each in results["measurements"]:
        if (each["driver"], each["load"], each["system"]) not in spoilt:
            for metric, value in each["metrics"].items():
                key = (each["driver"], each["load"], metric, each["system"])
                figures.setdefault(key, Figure(*key, [])).turns.append(value)
    disk = results["setup"].get("disk", {}).get("synced_mb_per_s", math.inf)
    return {key: judge(figure, figures, disk) for key, figure in figures.items()}


def judge(figure: Figure, figures: Figures, disk_mb_per_s: float) -> Figure:
    def median(metric: str, system: str) -> float:
        found = figures.get((figure.driver, figure.load, metric, system))
        return found.median if found else 0

    kafka = median(figure.metric, "kafka")
    ratio = figure.median / kafka if kafka and figure.system != "kafka" else None
    target = TARGETS.get((figure.load, figure.metric, figure.system))
    value = ratio if target and target.is_ratio else figure.median
    if target is None or value is None:
        return dataclasses.replace(figure, ratio=ratio)
    ok: bool | None = value >= target.bound if figure.metric in RATES else value <= target.bound
    note = ""
    if figure.load == "steady":
        if median("records_per_s", figure.system) < SUSTAINED * STEADY_RATE:
            ok, note = False, "the rate was not sustained"
        elif median("records_per_s", "kafka") < SUSTAINED * STEADY_RATE:
            ok, note = None, "Kafka did not sustain the rate"
    is_synced_write = figure.system == "fsync" and figure.load in ("small", "bulk")
    # All three replicas are on the one disk.
    if not ok and is_synced_write and 3 * median("mb_per_s", "kafka") > disk_mb_per_s:
        ok, note = None, "the disk cannot sync Kafka's rate"
    return dataclasses.replace(figure, ratio=ratio, target=target, ok=ok, note=note)


def lines(results: Results) -> Iterator[dict[str, object]]:
    """Everything that the command reports."""
    check = {"metric": "passed", "unit": "bool"}
    done = results["is_complete"]
    yield {"case": "run", **check, "value": int(done), "ok": done, "setup": results["setup"]}
    if warm_up := results.get("warm_up"):
        yield {"case": "Kafka is warm", **check, "value": int(warm_up["is_stable"]), **warm_up}
    for figure in summarise(results).values():
        yield figure.to_json()
    for error in results["errors"]:
        case = (
            f"{' and '.join(error['loads']) or 'cleaning up'}, {error['driver']}, {error['system']}"
        )
        yield {"case": case, **check, "value": 0, "ok": False, "error": error["error"]}
