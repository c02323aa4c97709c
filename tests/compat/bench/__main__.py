"""Reads the options, runs or publishes, and prints one JSON object per figure."""

import argparse
import contextlib
import fcntl
import json
import math
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Collection
from pathlib import Path

from runner.processes import Failure
from runner.toolchain import ROOT

from .figures import DRIVERS, LOADS, SYSTEMS, Results, lines
from .publish import publish
from .run import Run


def some_of(known: Collection[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        if unknown := [name for name in text.split(",") if name not in known]:
            raise argparse.ArgumentTypeError(f"no {unknown[0]!r} among {','.join(known)}")
        return [name for name in known if name in text.split(",")]

    return parse


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("cargo xtask bench kafka", allow_abbrev=False)
    for name, known in (("--loads", LOADS), ("--systems", SYSTEMS), ("--drivers", DRIVERS)):
        parser.add_argument(name, type=some_of(known), default=list(known), help=",".join(known))
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="of each load")
    parser.add_argument("--warm-seconds", type=float, default=120, help="bounds the warm-up")
    parser.add_argument("--dir", type=Path, default=ROOT / "target/bench-kafka")
    parser.add_argument("--publish", action="store_true", help="the results in --dir")
    options = parser.parse_args()
    for name, least in (("turns", 1), ("seconds", 0.1), ("warm_seconds", 0)):
        if not least <= (value := getattr(options, name)) < math.inf:
            parser.error(f"--{name.replace('_', '-')} is {value}; the least is {least}")
    options.dir = options.dir.resolve()
    return options


def program(variable: str) -> Path:
    path = Path(os.environ.get(variable, ""))
    if not path.is_file() or not os.access(path, os.X_OK):
        raise Failure(f"{variable} is {os.environ.get(variable, '')!r}, which is no program")
    return path.resolve()


def measure(options: argparse.Namespace) -> Results:
    options.client = program("KAFKA_LOAD")
    options.node = None if options.systems == ["kafka"] else program("RIVVEN_NODE")
    options.dir.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        lock = stack.enter_context((options.dir / "lock").open("w"))
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failure(f"another run is using {options.dir}") from None
        # The standard output is for figures only.
        stack.enter_context(contextlib.redirect_stdout(sys.stderr))
        run = Run(options, stack)
        run.measure()
        return run.results


def main() -> int:
    options = parse_options()
    # Leaving by an exception stops the brokers and the clients.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("bench kafka: interrupted"))
    try:
        if options.publish:
            results = json.loads((options.dir / "results.json").read_text())
            for path in publish(results, ROOT / "docs"):
                print(f"wrote {path.relative_to(ROOT)}", file=sys.stderr)
            return 0
        results = measure(options)
    except (Failure, OSError, subprocess.TimeoutExpired, json.JSONDecodeError) as failure:
        sys.exit(f"bench kafka: {failure}")
    for line in lines(results):
        print(json.dumps(line))
    return int(bool(results["errors"]))


sys.exit(main())
