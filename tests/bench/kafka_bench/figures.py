"""From the measurements of a run to medians, and to ratios with their targets."""

import dataclasses
import math
import statistics
from collections.abc import Iterator, Sequence
from typing import Any

Metrics = dict[str, float]
# The content of results.json.
Results = dict[str, Any]

# The topic configs of each system.
SYSTEMS = {
    "kafka": {},
    "kafka-fsync": {"flush.messages": "1"},
    "replicated": {"durability": "replicated"},
    "fsync": {"durability": "fsync"},
}
# Each of our durabilities, and the Kafka that it is compared with.
PEERS = {"replicated": "kafka", "fsync": "kafka-fsync"}
DRIVERS = ("native", "tools")
# Records per second of the paced loads.
STEADY_RATE, SPREAD_RATE, HOT_RATE, TAIL_RATE = 20_000, 5_000, 10_000, 10_000
OFFERED = {"steady": STEADY_RATE, "paced": HOT_RATE, "hot-paced": HOT_RATE, "tail": TAIL_RATE}
# A paced load is sustained if this share of its rate is reached.
SUSTAINED = 0.95
ROUND_TRIP_MS = 20
# The partitions of each load over slow links.
LINKS = {"links": 6, "links-1": 1}
# These loads last for `--seconds`, with the first client that drives them.
HEADLINE = ("small", "java", "bulk", "tls", *LINKS, "consume", *OFFERED)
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


WORST = ("p999_ms", "gap_ms")
# Each load's description, and the metrics of the published table. The first one is plotted.
LOADS: dict[str, tuple[str, tuple[str, ...]]] = {
    "small": ("128 B records, 6 partitions", ("records_per_s", "p99_ms", *WORST, "cpu_s_per_gb")),
    "java": ("128 B records with idempotence", ("records_per_s", "p99_ms", "cpu_s_per_gb")),
    "bulk": (
        "1 KiB records, batches of 256 KiB",
        ("mb_per_s", "limit_percent", "p99_ms", *WORST, "cpu_s_per_gb", "rss_mb"),
    ),
    "tls": ("1 KiB records with TLS", ("mb_per_s", *WORST, "cpu_s_per_gb")),
    **{
        load: (
            f"Links of {ROUND_TRIP_MS} ms, {counted(partitions, 'partition')}",
            ("mb_per_s", *WORST, "round_trip_ms"),
        )
        for load, partitions in LINKS.items()
    },
    "consume": (
        "Consuming from the page cache",
        ("mb_per_s", "limit_percent", *WORST, "cpu_s_per_gb"),
    ),
    "steady": (
        f"{STEADY_RATE:,}/s over 6 partitions",
        ("p99_ms", "p50_ms", *WORST, "slowest_sync_ms", "cpu_percent"),
    ),
    "tail": (
        f"{TAIL_RATE:,}/s of 1 KiB, three tailing groups",
        ("visible_p99_ms", "visible_p50_ms", "visible_p999_ms", "gap_ms", "cpu_percent"),
    ),
    "paced": (f"{HOT_RATE:,}/s over 6 partitions", ("p99_ms", "p50_ms", *WORST, "cpu_percent")),
    "hot-paced": (
        f"{HOT_RATE:,}/s over 1,000 partitions",
        ("p99_ms", "p50_ms", *WORST, "cpu_percent", "rss_mb"),
    ),
    "catch-up": ("Catching up from disk beside a producer", ("mb_per_s", "p99_ms")),
    "first": ("First writes to 300 new partitions", ("p50_ms", "second_p50_ms", "create_ms")),
    "spread": (f"{SPREAD_RATE:,}/s over 300 partitions", ("p99_ms", "p50_ms")),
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
    "p999_ms": ("p99.9", "ms"),
    "transactions_per_s": ("rate", "transactions/s"),
    "visible_p50_ms": ("p50 to visibility", "ms"),
    "visible_p99_ms": ("p99 to visibility", "ms"),
    "visible_p999_ms": ("p99.9 to visibility", "ms"),
    "visible_gap_ms": ("longest pause of a group", "ms"),
    "commit_p50_ms": ("p50 of the commit call", "ms"),
    "commit_p99_ms": ("p99 of the commit call", "ms"),
    "commit_p999_ms": ("p99.9 of the commit call", "ms"),
    "retries": ("client's retries", "per transaction"),
    "cpu_ms_per_transaction": ("brokers' CPU", "ms per transaction"),
    "second_p50_ms": ("p50 of the second writes", "ms"),
    "create_ms": ("creating the topic", "ms"),
    "gap_ms": ("longest pause", "ms"),
    "limit_mb_per_s": ("the machine's limit", "MB/s"),
    "limit_percent": ("share of the machine's limit", "%"),
    "slowest_sync_ms": ("slowest sync of another program", "ms"),
    "seconds": ("length", "s"),
    "deleted_percent": ("deleted by retention", "% of the records"),
    "round_trip_ms": ("measured round trip", "ms"),
    "link_cpu_percent": ("delay line's CPU", "% of a core"),
    "client_cpu_s_per_gb": ("client's CPU", "s/GB"),
    "client_cpu_percent": ("client's CPU", "% of a core"),
    "cpu_s": ("brokers' CPU time", "s"),
    "cpu_s_per_gb": ("brokers' CPU", "s/GB"),
    "cpu_percent": ("CPU per node", "% of a core"),
    "jit_percent": ("JIT compiler", "% of the CPU time"),
    "rss_mb": ("RSS", "MB"),
    "disk_read_mb": ("read from disk", "MB"),
}
RATES = ("records_per_s", "mb_per_s", "transactions_per_s", "limit_percent")


@dataclasses.dataclass(frozen=True)
class Target:
    """A lower bound for rates, and otherwise an upper bound."""

    bound: float
    # The system whose figure the bound is a multiple of. Without one, the bound is absolute.
    of: str | None = "kafka"


# By load, metric and system. They apply to the native client.
TARGETS = {
    ("small", "records_per_s", "replicated"): Target(4),
    ("small", "records_per_s", "fsync"): Target(4, of="kafka-fsync"),
    ("hot-paced", "p50_ms", "fsync"): Target(10, of=None),
    **{("catch-up", "p99_ms", system): Target(1, of=peer) for system, peer in PEERS.items()},
    **{
        (load, metric, system): target
        for loads, metric, target in (
            ([load for load in HEADLINE if load != "java"], "gap_ms", Target(250, of=None)),
            (["bulk", "consume"], "limit_percent", Target(90, of=None)),
            (["steady"], "cpu_percent", Target(1 / 2)),
            (["steady"], "p99_ms", Target(1)),
            (["idle"], "cpu_percent", Target(1)),
            (["catch-up"], "mb_per_s", Target(1)),
            (["links"], "mb_per_s", Target(2)),
            (["links-1"], "mb_per_s", Target(1.5)),
            (list(TRANSACTIONS), "transactions_per_s", Target(2)),
            (list(TRANSACTIONS), "visible_p99_ms", Target(1 / 2)),
        )
        for load in loads
        for system in PEERS
    },
}


def percentile(histogram: Sequence[Sequence[int]], percent: float) -> int:
    """By nearest rank, of pairs of a value and its count."""
    rank = math.ceil(round(sum(count for _, count in histogram) * percent / 100, 6))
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
    # To the system's peer.
    ratio: float | None = None
    target: Target | None = None
    # `None` without a target, and if the target does not apply for the reason in `note`.
    ok: bool | None = None
    note: str = ""
    # Whether Kafka, be it this system or its peer, was still compiling during the load.
    is_cold: bool = False

    @property
    def median(self) -> float:
        return statistics.median(self.turns)

    def to_json(self) -> dict[str, object]:
        """The format that `cargo xtask bench` collects."""
        bound = "target_ratio" if self.target and self.target.of else "target"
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
            "target_of": self.target and self.target.of,
            "kafka_is_cold": self.is_cold or None,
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
    return {key: judge(figure, figures) for key, figure in figures.items()}


def judge(figure: Figure, figures: Figures) -> Figure:
    def median(metric: str, system: str) -> float:
        found = figures.get((figure.driver, figure.load, metric, system))
        return found.median if found else 0

    def ratio_to(system: str) -> float | None:
        return figure.median / theirs if (theirs := median(figure.metric, system)) else None

    peer = PEERS.get(figure.system)
    is_cold = median("jit_percent", peer or figure.system) > STABLE_JIT_PERCENT
    figure = dataclasses.replace(figure, ratio=ratio_to(peer) if peer else None, is_cold=is_cold)
    target = TARGETS.get((figure.load, figure.metric, figure.system))
    value = ratio_to(target.of) if target and target.of else figure.median
    if target is None or value is None or figure.driver != "native":
        return figure
    ok: bool | None = value >= target.bound if figure.metric in RATES else value <= target.bound
    note = "" if target.of in (None, peer) else f"at {show(value)}×"
    if offered := OFFERED.get(figure.load):
        if median("records_per_s", figure.system) < SUSTAINED * offered:
            ok, note = False, "the rate was not sustained"
        elif target.of and median("records_per_s", target.of) < SUSTAINED * offered:
            ok, note = None, "Kafka did not sustain the rate"
    return dataclasses.replace(figure, target=target, ok=ok, note=note)


def lines(results: Results) -> Iterator[dict[str, object]]:
    """Everything that the command reports."""
    check = {"metric": "passed", "unit": "bool"}
    done = results["is_complete"]
    yield {"case": "run", **check, "value": int(done), "ok": done, "setup": results["setup"]}
    if warm_up := results.get("warm_up"):
        yield {"case": "Kafka is warm", **check, "value": int(warm_up["is_stable"]), **warm_up}
    for figure in summarise(results).values():
        yield figure.to_json()
    for load, why in results.get("skipped", {}).items():
        yield {"case": load, "metric": "skipped", "unit": "bool", "value": 1, "note": why}
    for error in results["errors"]:
        case = (
            f"{' and '.join(error['loads']) or 'cleaning up'}, {error['driver']}, {error['system']}"
        )
        yield {"case": case, **check, "value": 0, "ok": False, "error": error["error"]}
