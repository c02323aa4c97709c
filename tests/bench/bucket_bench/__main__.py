"""The command line."""

import argparse
import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from kafka_bench import machine
from kafka_bench.command import claim, exit_on_signals, program
from runner.buckets.nodes import Operator
from runner.buckets.seaweed import Seaweed
from runner.clusters import free_port
from runner.processes import Failure
from runner.suites import Stage
from runner.toolchain import ROOT
from scale_bench.cluster import Line

from . import clients, delay, loads


def lines(options: argparse.Namespace, stack: contextlib.ExitStack) -> Iterator[Line]:
    folder, port = options.dir.resolve(), free_port()
    claim(folder, stack)
    stage = Stage(stack, folder, program("RIVVEN_NODE"))
    store = Seaweed(stage)
    stage.processes.start(
        [sys.executable, delay.__file__, *map(str, (port, store.port, options.delay_ms))],
        folder / "delay.log",
    )
    old = Operator(stage, "old", port)
    old.create(loads.TOPIC, loads.PARTITIONS, {"segment.bytes": str(8 << 20)})
    clients.fill(old, loads.TOPIC, options.mib)
    yield from loads.latency(old, options.seconds)
    old.until("the backup has left the bucket", lambda: not store.objects())
    yield from loads.replacement(old, options.mib)
    old.run("bucket backup")
    for node in old.ours.nodes:
        old.ours.kill(node)
    began, new = time.monotonic(), Operator(stage, "new", port)
    yield from loads.restore(new, began)
    yield from loads.cold_reads(new, store, port)
    setup = {"arguments": sys.argv[1:], "hardware": machine.hardware()}
    yield {"case": "run", "metric": "passed", "value": 1, "unit": "bool", "setup": setup}


def main() -> None:
    parser = argparse.ArgumentParser("cargo xtask bench bucket", allow_abbrev=False)
    parser.add_argument("--mib", type=int, default=1024, help="of the history")
    parser.add_argument("--seconds", type=int, default=12, help="of each turn of the producer")
    parser.add_argument("--delay-ms", type=int, default=30)
    parser.add_argument("--dir", type=Path, default=ROOT / "target/bench-bucket")
    options = parser.parse_args()
    if options.mib < 64 or options.seconds < 1 or options.delay_ms < 0:
        parser.error("it needs at least 64 MiB, 1 second and a delay of 0")
    exit_on_signals("bench bucket")
    try:
        with contextlib.ExitStack() as stack:
            for line in lines(options, stack):
                print(json.dumps(line), flush=True)
    except (Failure, OSError, subprocess.SubprocessError) as failure:
        sys.exit(f"bench bucket: {failure}")


if __name__ == "__main__":
    main()
