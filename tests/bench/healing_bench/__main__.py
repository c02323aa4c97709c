"""The command line."""

import argparse
import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from kafka_bench import machine
from kafka_bench.command import claim, exit_on_signals, program, some_of
from runner.processes import Failure
from runner.toolchain import ROOT
from scale_bench.cluster import Line

from . import moves, slow_disk

PARTS = ("moves", "slow-disk")


def lines(options: argparse.Namespace, stack: contextlib.ExitStack) -> Iterator[Line]:
    folder, node, client = options.dir.resolve(), program("RIVVEN_NODE"), program("KAFKA_LOAD")
    claim(folder, stack)
    if "moves" in options.parts:
        yield from moves.measure(folder / "moves", node, client, options.seconds, options.throttle)
    if "slow-disk" in options.parts:
        for system in options.systems:
            yield from slow_disk.measure(folder, system, node, client, options.seconds)
    setup = {"arguments": sys.argv[1:], "hardware": machine.hardware()}
    yield {"case": "run", "metric": "passed", "value": 1, "unit": "bool", "setup": setup}


def main() -> None:
    parser = argparse.ArgumentParser("cargo xtask bench healing", allow_abbrev=False)
    parser.add_argument("--parts", type=some_of(PARTS), default=PARTS)
    parser.add_argument("--systems", type=some_of(slow_disk.SYSTEMS), default=slow_disk.SYSTEMS)
    parser.add_argument("--seconds", type=float, default=20, help="of each baseline")
    # The five nodes share one disk, so each gets a fifth of the default rate.
    parser.add_argument("--throttle", default="10MiB", help="balancer.throttled.rate")
    parser.add_argument("--dir", type=Path, default=ROOT / "target/bench-healing")
    options = parser.parse_args()
    if options.seconds < 1:
        parser.error("--seconds must be at least 1")
    exit_on_signals("bench healing")
    output = sys.stdout
    try:
        with contextlib.ExitStack() as stack:
            for line in lines(options, stack):
                print(json.dumps(line), file=output, flush=True)
    except (Failure, OSError, subprocess.SubprocessError) as failure:
        sys.exit(f"bench healing: {failure}")


if __name__ == "__main__":
    main()
