"""Runs the loads, and prints one figure per line as JSON."""

import argparse
import contextlib
import json
import math
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from kafka_bench import machine
from kafka_bench.command import claim, exit_on_signals, program, some_of
from runner.processes import Failure
from runner.toolchain import ROOT

from . import coordinator, nodes, topics
from .cluster import Line, Nodes, figure

LOADS = ["topics", "coordinator", "nodes"]


def measure(options: argparse.Namespace, stack: contextlib.ExitStack) -> Iterator[Line]:
    client, node = program("KAFKA_LOAD"), program("RIVVEN_NODE")
    folder = options.dir.resolve()
    claim(folder, stack)
    setup = {"arguments": sys.argv[1:], "hardware": machine.hardware()}
    if "topics" in options.loads:
        yield from topics.measure(lambda: Nodes(folder / "topics", node, 3), options.turns)
    if "coordinator" in options.loads:
        cluster = Nodes(folder / "coordinator", node, coordinator.NODE_COUNT)
        yield from coordinator.measure(cluster, client, options.seconds)
    if "nodes" in options.loads:
        cluster = Nodes(folder / "nodes", node, options.nodes, options.preset)
        yield from nodes.measure(cluster, options.partitions, options.seconds)
    yield figure("run", "passed", 1, "bool") | {"setup": setup}


def main() -> None:
    parser = argparse.ArgumentParser("cargo xtask bench scale", allow_abbrev=False)
    parser.add_argument("--loads", type=some_of(LOADS), default=LOADS, help=",".join(LOADS))
    parser.add_argument("--nodes", type=int, default=100)
    parser.add_argument("--partitions", type=int, default=10_000)
    parser.add_argument("--preset", choices=["lan", "wan", "large"], default="large")
    parser.add_argument("--seconds", type=float, default=20, help="of each steady measurement")
    parser.add_argument("--turns", type=int, default=3, help="of the load topics")
    hint = "100 nodes need a very fast disk, or a folder in /dev/shm"
    parser.add_argument("--dir", type=Path, default=ROOT / "target/bench-scale", help=hint)
    options = parser.parse_args()
    for name, least in (("nodes", 4), ("partitions", 1), ("seconds", 1), ("turns", 1)):
        if not least <= (value := getattr(options, name)) < math.inf:
            parser.error(f"--{name} is {value}; the least is {least}")
    exit_on_signals("bench scale")
    figures = sys.stdout
    try:
        with contextlib.ExitStack() as stack:
            for line in measure(options, stack):
                print(json.dumps(line), file=figures, flush=True)
    except (Failure, OSError, subprocess.TimeoutExpired) as failure:
        sys.exit(f"bench scale: {failure}")


if __name__ == "__main__":
    main()
