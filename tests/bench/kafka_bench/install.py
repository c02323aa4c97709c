"""`cargo xtask bench install`: what `cargo install` costs, and how fast the installed node is."""

import argparse
import collections
import contextlib
import dataclasses
import json
import os
import resource
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from runner.processes import Failure
from runner.toolchain import ROOT

from . import loads, machine
from .brokers import RivvenBrokers
from .command import claim, exit_on_signals, program
from .drivers import Native
from .figures import show
from .security import Line, stage_of

BASELINE = "f6558830"
MAX_CPU_RATIO = 0.95
MAX_STEP_SHARE = 1 / 8
MIN_SPEED_RATIO = 0.9
# The bytes of a record, the records of a batch, and the requests in flight per partition.
LOADS = {
    "single records": (loads.SMALL_BYTES, 1, 64),
    "small": (loads.SMALL_BYTES, loads.SMALL_BATCH, loads.DEPTH),
    "bulk": (loads.BULK_BYTES, loads.BULK_BATCH, loads.DEPTH),
}
# Runs a compiler, and appends its CPU time, its package and its name to a file.
TIMED = """#!/usr/bin/env bash
TIMEFORMAT="%U %S ${CARGO_PKG_NAME:-cargo} ${1##*/}"
{ time "$@" 2>&3; } 3>&2 2>>"$RIVVEN_STEPS"
"""


@dataclasses.dataclass(frozen=True)
class Installation:
    node: Path
    cpu_seconds: float
    wall_seconds: float
    # The CPU time of each package's Rust code, and of its C code.
    steps: dict[str, float]


def cpu_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run(words: list[str], folder: Path, env: dict[str, str] | None = None) -> None:
    if subprocess.run(words, cwd=folder, env=env, stdout=sys.stderr).returncode != 0:
        raise Failure(f"{' '.join(words)} failed")


def steps_in(log: str) -> dict[str, float]:
    steps: dict[str, float] = collections.defaultdict(float)
    for line in log.splitlines():
        user, system, package, compiler = line.replace(",", ".").split()
        steps[f"{package} ({compiler})"] += float(user) + float(system)
    return steps


def install(tree: Path, folder: Path) -> Installation:
    """Runs the README's command without any earlier build. The download is not timed."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    timed, log = folder / "timed", folder / "steps"
    timed.write_text(TIMED)
    timed.chmod(0o755)
    env = {key: value for key, value in os.environ.items() if not key.startswith("CARGO_PKG_")}
    env |= {"RIVVEN_STEPS": str(log), "RUSTC_WRAPPER": str(timed)}
    env |= {"CC": f"{timed} cc", "CC_KNOWN_WRAPPER_CUSTOM": timed.name}
    run(["cargo", "fetch", "--locked"], tree)
    words = ["cargo", "install", "--locked", "--quiet", "--path", "crates/node"]
    cpu, started = cpu_of_children(), time.monotonic()
    run([*words, "--root", str(folder), "--target-dir", str(folder / "target")], tree, env)
    cpu, wall = cpu_of_children() - cpu, time.monotonic() - started
    shutil.rmtree(folder / "target")
    return Installation(folder / "bin/rivven-node", cpu, wall, steps_in(log.read_text()))


def unpack_baseline(folder: Path) -> Path:
    folder.mkdir(exist_ok=True)
    run(["git", "archive", "--output", str(folder / "tree.tar"), BASELINE], ROOT)
    run(["tar", "-xf", "tree.tar"], folder)
    return folder


def figure(case: str, metric: str, unit: str, value: float, baseline: float) -> Line:
    line: Line = {"case": case, "metric": metric, "unit": unit, "value": round(value, 1)}
    return line | {"baseline": round(baseline, 1), "ratio": round(value / baseline, 3)}


def build_lines(new: Installation, old: Installation) -> Iterator[Line]:
    case = f"cargo install against {BASELINE}"
    is_cheap = new.cpu_seconds <= MAX_CPU_RATIO * old.cpu_seconds
    verdict = {"target_ratio": round(MAX_CPU_RATIO, 3), "ok": is_cheap}
    yield figure(case, "cpu_time", "s", new.cpu_seconds, old.cpu_seconds) | verdict
    yield figure(case, "wall_time", "s", new.wall_seconds, old.wall_seconds)
    sizes = [each.node.stat().st_size / 1e6 for each in (new, old)]
    yield figure(case, "binary", "MB", *sizes)
    shares = [max(each.steps.values()) / each.cpu_seconds for each in (new, old)]
    longest = max(new.steps, key=lambda step: new.steps[step])
    verdict = {"target": 100 * MAX_STEP_SHARE, "ok": shares[0] <= MAX_STEP_SHARE}
    percents = [100 * share for share in shares]
    yield figure(case, "longest_step", "%", *percents) | {"step": longest} | verdict


def speed_lines(nodes: dict[str, Path], options: argparse.Namespace) -> Iterator[Line]:
    """Compares the node `installed` with each other one. Only one cluster runs at a time."""
    rates: dict[tuple[str, str], list[float]] = collections.defaultdict(list)
    client, names = program("KAFKA_LOAD"), list(nodes)
    for turn in range(options.turns):
        first = turn % len(names)
        for name in names[first:] + names[:first]:
            with RivvenBrokers(options.dir / "cluster", nodes[name]) as brokers:
                stage = stage_of(brokers, Native(client, brokers.bootstrap), options.seconds)
                for load, (size, batch, depth) in LOADS.items():
                    with stage.topic(loads.FEW, size) as topic:
                        metrics = stage.produce(topic, size, batch_records=batch, depth=depth)
                    rates[load, name].append(metrics["records_per_s"])
                    rate, cost = show(metrics["records_per_s"]), show(metrics["cpu_s_per_gb"])
                    print(f"turn {turn + 1}, {name}, {load}: {rate} records/s, {cost} CPU s/GB")
    for (load, name), theirs in rates.items():
        if name != "installed":
            ours = rates[load, "installed"]
            value, baseline = statistics.median(ours), statistics.median(theirs)
            each = [round(a / b, 2) for a, b in zip(ours, theirs, strict=True)]
            yield figure(f"{load}, against {name}", "rate", "records/s", value, baseline) | {
                "ratio_of_each_turn": each,
                "target_ratio": MIN_SPEED_RATIO,
                "ok": value >= MIN_SPEED_RATIO * baseline,
            }


def measure(options: argparse.Namespace) -> Iterator[Line]:
    nodes = {name: options.dir / name / "bin/rivven-node" for name in ("installed", BASELINE)}
    if options.only != "speed":
        new = install(ROOT, options.dir / "installed")
        old = install(unpack_baseline(options.dir / "baseline-tree"), options.dir / BASELINE)
        yield from build_lines(new, old)
    if options.only != "build":
        if not all(node.is_file() for node in nodes.values()):
            raise Failure(f"{options.dir} has no installed nodes; run `--only build` first")
        yield from speed_lines(nodes | {"dist": program("RIVVEN_NODE")}, options)
    setup = {"arguments": sys.argv[1:], "hardware": machine.hardware()}
    yield {"case": "run", "metric": "passed", "value": 1, "unit": "bool", "setup": setup}


def main() -> None:
    parser = argparse.ArgumentParser("cargo xtask bench install", allow_abbrev=False)
    parser.add_argument("--only", choices=["build", "speed"], help="speed uses the last build")
    parser.add_argument("--turns", type=int, default=6)
    parser.add_argument("--seconds", type=float, default=2, help="of each load")
    parser.add_argument("--dir", type=Path, default=ROOT / "target/bench-install")
    options = parser.parse_args()
    if options.turns < 1 or not options.seconds > 0:
        parser.error("--turns and --seconds must be positive")
    options.dir = options.dir.resolve()
    exit_on_signals("bench install")
    figures = sys.stdout
    try:
        with contextlib.ExitStack() as stack:
            claim(options.dir, stack)
            for line in measure(options):
                print(json.dumps(line), file=figures, flush=True)
    except (Failure, OSError, subprocess.TimeoutExpired) as failure:
        sys.exit(f"bench install: {failure}")


if __name__ == "__main__":
    main()
