"""Turns the results of a run into the table and the plots of benchmarks/kafka.md."""

import dataclasses
import re
from collections.abc import Collection
from html import escape
from pathlib import Path

from runner.processes import Failure

from . import machine
from .figures import (
    DRIVERS,
    HEADLINE,
    LOADS,
    METRICS,
    PEERS,
    RATES,
    STABLE_JIT_PERCENT,
    SYSTEMS,
    TRANSACTIONS,
    Figure,
    Figures,
    Results,
    failed,
    show,
    summarise,
)

PAGE = "kafka.md"
CLIENTS = {"native": "native", "tools": "Kafka's tools"}
NAMES = {
    "kafka": "Kafka",
    "kafka-fsync": "Kafka, syncing",
    "replicated": "Rivven, replicated",
    "fsync": "Rivven, fsync",
}
# These differ in colour blindness too.
COLOURS = {
    "kafka": "#b0b0b0",
    "kafka-fsync": "#595959",
    "replicated": "#0072b2",
    "fsync": "#e69f00",
}
# Each plot's file, title and metrics.
PLOTS = [
    ("throughput", "Throughput (more is better)", RATES),
    ("latency", "Latency (less is better)", ("p50_ms", "p99_ms", "visible_p99_ms")),
    ("pauses", "Longest pause (less is better)", ("gap_ms",)),
    ("cost", "CPU and memory (less is better)", ("cpu_s_per_gb", "cpu_percent", "rss_mb")),
]
# In pixels.
WIDTH, BARS_LEFT, BARS_WIDTH, BAR, GAP, TOP = 850, 330, 370, 15, 12, 64

# A driver, a load and a metric.
Row = tuple[str, str, str]


@dataclasses.dataclass(frozen=True)
class Part:
    """A marked part of the page. A run without its loads leaves it as it is."""

    mark: str
    plot_prefix: str
    loads: Collection[str]

    @property
    def begin(self) -> str:
        return f"<!-- begin: {self.mark} -->"

    @property
    def end(self) -> str:
        return f"<!-- end: {self.mark} -->"

    def share_of(self, results: Results) -> Results:
        return results | {
            "measurements": [m for m in results["measurements"] if m["load"] in self.loads],
            "errors": [e for e in results["errors"] if set(e["loads"]) & set(self.loads)],
        }


WIDE_LOADS = ("tls", "links-1", "paced", "hot-paced", "first")
WIDE = Part("bench kafka --publish, wide", "wide", WIDE_LOADS)
PLAIN = Part("bench kafka --publish", "kafka", LOADS.keys() - {*TRANSACTIONS, *WIDE.loads})
TRANSACTIONAL = Part("bench kafka --publish, transactions", "transactions", TRANSACTIONS)


def rows(results: Results) -> list[Row]:
    """Kafka's tools report fewer metrics. A load that failed has at least its first row."""
    ran = {(m["driver"], m["load"], name) for m in results["measurements"] for name in m["metrics"]}
    ran |= {(driver, load, LOADS[load][1][0]) for driver, load, _ in failed(results)}
    return [
        (driver, load, metric)
        for load, (_, metrics) in LOADS.items()
        for driver in DRIVERS
        for metric in metrics
        if (driver, load, metric) in ran
    ]


def label(results: Results, driver: str, load: str) -> str:
    """Says how long a load lasts, if the options decide that."""
    if load == "java":
        return LOADS[load][0]
    if driver == "native" and load in HEADLINE:
        return f"{LOADS[load][0]}, {results['setup']['seconds']:g} s"
    if load in (*HEADLINE, "spread", "hot", "hot-batched"):
        return f"{LOADS[load][0]}, short"
    return LOADS[load][0]


def cell(figure: Figure) -> str:
    text = show(figure.median)
    if len(figure.turns) > 1:
        text += f" ({show(min(figure.turns))} to {show(max(figure.turns))})"
    if figure.ratio is not None:
        text += f", **{show(figure.ratio)}×**"
    return text + " †" * figure.is_cold


def verdict(figure: Figure) -> str:
    if figure.target is None:
        return ""
    sense = "at least" if figure.metric in RATES else "at most"
    unit = "×" if figure.target.of else f" {METRICS[figure.metric][1]}"
    if figure.target.of not in (None, PEERS[figure.system]):
        unit += " of Kafka without syncs"
    words = [f"`{figure.system}` {sense} {show(figure.target.bound)}{unit}"]
    words += ["missed"] * (figure.ok is False) + [figure.note] * bool(figure.note)
    return ", ".join(words)


def table(results: Results, figures: Figures) -> list[str]:
    lines = [
        "| Load | Client | Measure | Kafka | Kafka, syncing | `replicated` | `fsync` | Target |",
        "|:--|:--|:--|--:|--:|--:|--:|:--|",
    ]
    spoilt, previous = failed(results), None
    for driver, load, metric in rows(results):
        cells = (
            ["", ""]
            if previous == (driver, load)
            else [label(results, driver, load), CLIENTS[driver]]
        )
        previous = (driver, load)
        cells.append(", ".join(METRICS[metric]))
        found = [figures.get((driver, load, metric, system)) for system in SYSTEMS]
        for system, figure in zip(SYSTEMS, found, strict=True):
            cells.append(cell(figure) if figure else "failed" * ((driver, load, system) in spoilt))
        cells.append("; ".join(verdict(figure) for figure in found if figure and figure.target))
        lines.append(f"| {' | '.join(cells)} |")
    return lines


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(content)}</text>'


def box(x: float, y: float, width: float, height: float, colour: str) -> str:
    return f'<rect x="{x:.1f}" y="{y}" width="{width:.1f}" height="{height}" fill="{colour}"/>'


def plot(title: str, groups: list[list[Figure]]) -> str:
    """Bars at the medians, with a line over the range. Each group has its own scale from zero."""
    parts = [text(12, 24, title, 'font-size="16" font-weight="bold"')]
    for index, system in enumerate(SYSTEMS):
        x = BARS_LEFT + 130 * index
        parts += [box(x, 36, 12, 12, COLOURS[system]), text(x + 17, 46, NAMES[system])]
    y = TOP
    for group in groups:
        first = group[0]
        measure = f"{', '.join(METRICS[first.metric])}; client: {CLIENTS[first.driver]}"
        parts += [text(12, y + 12, LOADS[first.load][0]), text(12, y + 27, measure, 'fill="#666"')]
        scale = BARS_WIDTH / (max(max(figure.turns) for figure in group) or 1)
        for figure in group:
            low, high = (BARS_LEFT + scale * pick(figure.turns) for pick in (min, max))
            ratio = "" if figure.ratio is None else f" ({show(figure.ratio)}×)"
            ratio += " †" * figure.is_cold
            parts += [
                box(BARS_LEFT, y, max(1, scale * figure.median), BAR - 2, COLOURS[figure.system]),
                box(low, y + BAR // 2 - 1, high - low, 1, "#000"),
                text(high + 6, y + 11, show(figure.median) + ratio),
            ]
            y += BAR
        y += GAP + BAR * (len(SYSTEMS) - len(group))
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y}" '
        f'viewBox="0 0 {WIDTH} {y}" font-family="sans-serif" font-size="12" fill="#222">'
    )
    background = box(0, 0, WIDTH, y, "#fff")
    return "\n".join([head, f"<title>{escape(title)}</title>", background, *parts, "</svg>\n"])


def plotted(results: Results, figures: Figures, metrics: tuple[str, ...]) -> list[list[Figure]]:
    """For each load and driver, the first of `metrics` in its rows that the plot is meant for."""
    groups: dict[tuple[str, str], list[Figure]] = {}
    for driver, load, metric in rows(results):
        is_latency_of_a_rate = metric in ("p50_ms", "p99_ms") and LOADS[load][1][0] in RATES
        keys = [(driver, load, metric, system) for system in SYSTEMS]
        if metric in metrics and not is_latency_of_a_rate:
            groups.setdefault((driver, load), [figures[key] for key in keys if key in figures])
    return [group for group in groups.values() if group]


def describe(results: Results) -> list[str]:
    setup, warm_up = results["setup"], results["warm_up"]
    hardware, versions, disk = setup["hardware"], setup["versions"], setup["disk"]
    command = " ".join(["cargo xtask bench kafka", *setup["arguments"]])
    command = re.sub(r" --dir[ =].*?(?= --|$)", "", command)
    stable = "became" if warm_up["is_stable"] else "did not become"
    has_transactions = any(load in TRANSACTIONS for _, load, _ in rows(results))
    turns = setup["transaction_turns" if has_transactions else "turns"]
    return [
        f"Measured with `{command}`, against Kafka {versions['kafka']} on",
        f"{versions['java']}. The machine has {hardware['cores']} cores ({hardware['cpu']}) and "
        f"{hardware['memory_gib']} GiB of memory.",
        f"Its disk does {show(disk['synced_4_kib_appends_per_s'])} synced 4 KiB appends per "
        f"second, and {show(disk['sustained_mb_per_s'])} MB/s for {disk['seconds']:g} s "
        f"with {machine.DISK_WRITERS} writers.",
        f"Kafka {stable} stable in a warm-up of {warm_up['seconds']} s.",
        f"A † marks a load in which its JIT compiler took over {STABLE_JIT_PERCENT} % of its CPU.",
        *([] if has_transactions else conditions(results)),
        "A cell has the figure of a single turn."
        if turns == 1
        else f"A cell has the median of {turns} turns and their range.",
        "The bold ratios compare `replicated` with Kafka, and `fsync` with the syncing Kafka.",
    ]


def conditions(results: Results) -> list[str]:
    """What the slow links carry, and where retention or a load did not take place."""
    lines = []
    if links := results["setup"].get("links"):
        lines.append(
            f"The slow links carry {show(links['one_connection_mb_per_s'])} MB/s on one plain TCP "
            f"connection, and {show(links['six_connections_mb_per_s'])} MB/s on six."
        )
    kept = [
        f"`{figure.load}` with `{figure.system}`"
        for figure in summarise(results).values()
        if figure.metric == "deleted_percent" and min(figure.turns) == 0
    ]
    if len(kept) > len(SYSTEMS):
        lines.append("Many loads ended before retention had deleted anything.")
    elif kept:
        lines.append(f"Retention deleted nothing in {', '.join(kept)}.")
    return lines + [f"`{load}` was skipped." for load in results.get("skipped", {})]


def publish(results: Results, docs: Path) -> list[Path]:
    """Replaces the marked parts of the page, and returns the files that it wrote."""
    if not results["is_complete"] or "warm_up" not in results:
        raise Failure("only a run that included Kafka and came to its end can be published")
    page, files = (docs / PAGE).read_text(), {}
    for part in (PLAIN, WIDE, TRANSACTIONAL):
        if not rows(share := part.share_of(results)):
            continue
        before, begin, rest = page.partition(part.begin)
        _, end, after = rest.partition(part.end)
        if not begin or not end:
            raise Failure(f"{docs / PAGE} lacks the lines {part.begin} and {part.end}")
        figures = summarise(share)
        lines = [*describe(share), "", *table(share, figures)]
        for name, title, metrics in PLOTS:
            path = f"{part.plot_prefix}-{name}.svg"
            if groups := plotted(share, figures, metrics):
                files[docs / path] = plot(title, groups)
                lines += ["", f"![{title}]({path})"]
        page = "\n".join([before + begin, "", *lines, "", end + after])
    files[docs / PAGE] = page
    for file, content in files.items():
        file.parent.mkdir(exist_ok=True)
        file.write_text(content)
    return list(files)
