"""Reads the options, runs or publishes, and prints one JSON object per figure."""

import argparse
import contextlib
import json
import math
import subprocess
import sys
from pathlib import Path

from runner.processes import Failure
from runner.toolchain import ROOT

from .command import claim, exit_on_signals, program, some_of
from .figures import DRIVERS, HEADLINE, LOADS, PEERS, SYSTEMS, TRANSACTIONS, Results, lines
from .publish import publish
from .run import Run


def some_loads(text: str) -> list[str]:
    text = text.replace("headline", ",".join(HEADLINE))
    return some_of(LOADS)(text.replace("transactions", ",".join(TRANSACTIONS)))


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("cargo xtask bench kafka", allow_abbrev=False)
    parser.add_argument("--loads", type=some_loads, default=list(LOADS), help=",".join(LOADS))
    for name, known in (("--systems", SYSTEMS), ("--drivers", DRIVERS)):
        parser.add_argument(name, type=some_of(known), default=list(known), help=",".join(known))
    parser.add_argument("--transaction-version", type=int, choices=(1, 2), default=2)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--transaction-turns", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=30, help="of each headline load")
    parser.add_argument("--short-seconds", type=float, default=2, help="of each other load")
    parser.add_argument("--warm-seconds", type=float, default=900, help="bounds the warm-up")
    parser.add_argument("--dir", type=Path, default=ROOT / "target/bench-kafka")
    parser.add_argument("--publish", action="store_true", help="the results in --dir")
    options = parser.parse_args()
    for name, least in (
        ("turns", 1),
        ("transaction_turns", 1),
        ("seconds", 0.1),
        ("short_seconds", 0.1),
        ("warm_seconds", 0),
    ):
        if not least <= (value := getattr(options, name)) < math.inf:
            parser.error(f"--{name.replace('_', '-')} is {value}; the least is {least}")
    options.dir = options.dir.resolve()
    return options


def measure(options: argparse.Namespace) -> Results:
    options.client = program("KAFKA_LOAD")
    options.node = program("RIVVEN_NODE") if PEERS.keys() & options.systems else None
    with contextlib.ExitStack() as stack:
        claim(options.dir, stack)
        run = Run(options, stack)
        run.measure()
        return run.results


def main() -> int:
    options = parse_options()
    exit_on_signals("bench kafka")
    try:
        if options.publish:
            results = json.loads((options.dir / "results.json").read_text())
            for path in publish(results, ROOT / "docs/internals/benchmarks"):
                print(f"wrote {path.relative_to(ROOT)}", file=sys.stderr)
            return 0
        results = measure(options)
    except (Failure, OSError, subprocess.TimeoutExpired, json.JSONDecodeError) as failure:
        sys.exit(f"bench kafka: {failure}")
    for line in lines(results):
        print(json.dumps(line))
    return int(bool(results["errors"]))


sys.exit(main())
