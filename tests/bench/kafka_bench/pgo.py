"""`cargo xtask bench pgo`: the CPU time per record with and without the profile of `dist`."""

import argparse
import collections
import contextlib
import dataclasses
import json
import statistics
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from runner.processes import Failure
from runner.toolchain import ROOT

from . import loads
from .brokers import RivvenBrokers
from .command import claim, exit_on_signals, program
from .drivers import Native
from .figures import Metrics
from .install import figure
from .security import Line, stage_of

MAX_CPU_RATIO = 0.85
SCENES = {
    "steady": loads.steady,
    "small": loads.small,
    "tail": loads.tail,
    "hot-batched": loads.hot,
}


def take_turn(node: Path, options: argparse.Namespace) -> dict[str, Metrics]:
    results: dict[str, Metrics] = {}
    with RivvenBrokers(options.dir / "cluster", node) as brokers:
        stage = dataclasses.replace(
            stage_of(brokers, Native(program("KAFKA_LOAD"), brokers.bootstrap), options.seconds),
            short_seconds=options.seconds,
            wanted=set(SCENES),
            record=results.__setitem__,
        )
        for scene in SCENES.values():
            scene(stage)
    return results


def measure(options: argparse.Namespace) -> Iterator[Line]:
    nodes = list(enumerate(map(program, ("RIVVEN_NODE", "RIVVEN_BASELINE"))))
    costs: dict[tuple[str, int], list[float]] = collections.defaultdict(list)
    for _ in range(options.turns):
        for index, node in nodes:
            for load, metrics in take_turn(node, options).items():
                costs[load, index].append(metrics["cpu_s_per_gb"])
        nodes.reverse()
    for load in SCENES:
        ours, theirs = costs[load, 0], costs[load, 1]
        value, baseline = statistics.median(ours), statistics.median(theirs)
        yield figure(load, "cpu_s_per_gb", "s/GB", value, baseline) | {
            "ratio_of_each_turn": [round(a / b, 2) for a, b in zip(ours, theirs, strict=True)],
            "target_ratio": MAX_CPU_RATIO,
            "ok": value <= MAX_CPU_RATIO * baseline,
        }


def main() -> None:
    parser = argparse.ArgumentParser("cargo xtask bench pgo", allow_abbrev=False)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=5, help="of each load")
    parser.add_argument("--dir", type=Path, default=ROOT / "target/bench-pgo")
    options = parser.parse_args()
    if options.turns < 1 or not options.seconds > 0:
        parser.error("--turns and --seconds must be positive")
    options.dir = options.dir.resolve()
    exit_on_signals("bench pgo")
    figures = sys.stdout
    try:
        with contextlib.ExitStack() as stack:
            claim(options.dir, stack)
            for line in measure(options):
                print(json.dumps(line), file=figures, flush=True)
    except (Failure, OSError, subprocess.TimeoutExpired) as failure:
        sys.exit(f"bench pgo: {failure}")


if __name__ == "__main__":
    main()
