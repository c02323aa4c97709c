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
from runner.mirroring.link import Side
from runner.processes import Failure
from runner.suites import Stage
from runner.toolchain import ROOT
from scale_bench.cluster import Line, figure

from . import loads, standby
from .copiers import Mirror, MirrorMaker

PARTS = ("backlog", "lag", "promote", "idle", "cuts")


def lines(options: argparse.Namespace, stack: contextlib.ExitStack) -> Iterator[Line]:
    folder = options.dir.resolve()
    claim(folder, stack)
    stage = Stage(stack, folder, program("RIVVEN_NODE"))
    # These brokers have no optimising compiler, which would take half of a small machine.
    kafka = stage.kafka
    kafka.warm_up()
    source, mirror = Side(kafka), Mirror(stage, kafka)
    copiers = [mirror, MirrorMaker(stage, kafka)]
    if "backlog" in options.parts:
        for codec in ("none", "lz4"):
            yield from loads.backlog(source, copiers, codec, options.records, options.turns)
        added = [copier.added_bytes() / 2**20 for copier in copiers]
        for copier, mebibytes in zip(copiers, added, strict=True):
            yield figure(f"memory {copier.name}", "added", mebibytes, "MiB")
        yield figure("memory", "ratio", added[0] / added[1], "x", 0.1)
    if "lag" in options.parts:
        for copier in reversed(copiers):
            yield from loads.lag(source, copier, options.seconds)
    if "promote" in options.parts:
        yield from loads.promotion(source, mirror)
    if "idle" in options.parts:
        yield from standby.idle(source, mirror, options.seconds)
    if "cuts" in options.parts:
        yield from standby.cuts(stage, mirror, options.seconds, options.turns)
    setup = {"arguments": sys.argv[1:], "hardware": machine.hardware()}
    yield {"case": "run", "metric": "passed", "value": 1, "unit": "bool", "setup": setup}


def main() -> None:
    parser = argparse.ArgumentParser("cargo xtask bench mirror", allow_abbrev=False)
    parser.add_argument("--parts", type=some_of(PARTS), default=PARTS)
    parser.add_argument("--records", type=int, default=3_000_000, help="of each backlog")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=30, help="of the steady load")
    parser.add_argument("--dir", type=Path, default=ROOT / "target/bench-mirror")
    options = parser.parse_args()
    if min(options.records, options.turns, options.seconds) < 1:
        parser.error("each number must be at least 1")
    exit_on_signals("bench mirror")
    try:
        with contextlib.ExitStack() as stack:
            for line in lines(options, stack):
                print(json.dumps(line), flush=True)
    except (Failure, OSError, subprocess.SubprocessError) as failure:
        sys.exit(f"bench mirror: {failure}")


if __name__ == "__main__":
    main()
