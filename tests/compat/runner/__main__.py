"""Selects the scenarios, runs them on both clusters and prints a verdict for each."""

import argparse
import dataclasses
import fcntl
import io
import json
import os
import shutil
import signal
import subprocess
import sys
import unittest
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from . import clients, compare, suites
from .clients import CLIENTS, Outcome, Outcomes, Result
from .clusters import Cluster, Kafka, Rivven
from .processes import Failure
from .secured import SecuredKafka, SecuredRivven, is_secured
from .toolchain import ROOT, TARGET

RUN = TARGET / "run"
RECORDED = TARGET / "kafka-results.json"


def test_comparison() -> None:
    tests = unittest.defaultTestLoader.loadTestsFromName(f"{__package__}.test_compare")
    report = io.StringIO()
    if not unittest.TextTestRunner(report).run(tests).wasSuccessful():
        raise Failure(f"the comparison fails its own tests:\n{report.getvalue()}")


def select(words: list[str]) -> list[str]:
    """The scenarios that the words name; all if there are no words. Builds their clients."""
    known = list(suites.discover())
    groups = [*CLIENTS, *sorted({name.split("/")[0] for name in known})]
    wanted = {word.split("/")[0] for word in words} or set(groups)
    if unknown := wanted.difference(groups):
        raise Failure(f"there is no {min(unknown)!r}; choose from {', '.join(groups)}")
    # The word selects the suite of that name, and the scenarios of the clients on a secured broker.
    all_secured = "security" in words
    if all_secured:
        wanted.update(CLIENTS)
    known[:0] = [f"{c}/{name}" for c in CLIENTS if c in wanted for name in CLIENTS[c].scenarios()]
    for word in words:
        if "/" in word and word not in known:
            raise Failure(f"there is no scenario {word!r}; --list names them")
    return [
        name
        for name in known
        if not words or {name, name.split("/")[0]} & set(words) or all_secured and is_secured(name)
    ]


def node_program() -> Path:
    path = Path(os.environ.get("RIVVEN_NODE", ""))
    if not path.is_file() or not os.access(path, os.X_OK):
        raise Failure(f"RIVVEN_NODE is {str(path)!r}, which is no program")
    return path.resolve()


def write_results(side: str, outcomes: Outcomes) -> None:
    RUN.mkdir(parents=True, exist_ok=True)
    with (RUN / f"{side}.txt").open("w") as file:
        for name, outcome in outcomes.items():
            for step, result in outcome.steps.items():
                print(f"{name}: {step}: {compare.show(result)}", file=file)


def run_on(
    side: str,
    selected: list[str],
    plain: Callable[[Path], Cluster],
    secured: Callable[[Path], Cluster],
) -> Outcomes:
    """Runs each scenario on the kind of cluster that it needs, one cluster after the other."""
    outcomes: Outcomes = {}
    for kind, folder in ((plain, side), (secured, f"{side}-secured")):
        if names := [name for name in selected if is_secured(name) == (kind is secured)]:
            with kind(RUN / folder) as cluster:
                # On a busy machine, sarama and librdkafka give up on a Kafka that is still cold.
                if kind is Kafka:
                    cluster.warm_up()
                outcomes |= clients.run(cluster, names)
    return outcomes


def run_on_kafka(selected: list[str], reuse: bool) -> Outcomes:
    """Kafka's results. Those without a mistake are recorded, with their sources' fingerprint."""
    recorded = json.loads(RECORDED.read_text()) if RECORDED.exists() else {}
    sources = {name: CLIENTS[name.split("/")[0]].fingerprint() for name in selected}
    outcomes: Outcomes = {}
    for name in selected:
        if reuse and recorded.get(name, {}).get("sources") == sources[name]:
            steps = {step: Result(**result) for step, result in recorded[name]["steps"].items()}
            outcomes[name] = Outcome(steps, "")
    if outcomes:
        print(f"kafka: reusing the results of {len(outcomes)} scenarios", flush=True)
    if missing := [name for name in selected if name not in outcomes]:
        outcomes |= run_on("kafka", missing, Kafka, SecuredKafka)
        for name in missing:
            recorded.pop(name, None)
            if not compare.mistakes(outcomes[name]):
                recorded[name] = {"sources": sources[name], **dataclasses.asdict(outcomes[name])}
        RECORDED.with_suffix(".new").write_text(json.dumps(recorded))
        RECORDED.with_suffix(".new").replace(RECORDED)
    write_results("kafka", outcomes)
    return outcomes


def verdict(name: str, problems: list[str], note: str = "") -> bool:
    """xtask reads the first two words of this line."""
    print(f"{'FAILED' if problems else 'PASSED'} {name} {note}".rstrip())
    print("".join(f"  {problem}\n" for problem in problems), end="", flush=True)
    return not problems


def run_compared(selected: list[str], reuse: bool) -> list[bool]:
    listed = compare.parse_differences((ROOT / compare.PAGE).read_text())
    for scenario in {row.scenario for row in listed}.difference(selected):
        client, _, name = scenario.partition("/")
        is_built = any(other.startswith(f"{client}/") for other in selected)
        if client not in CLIENTS or (is_built and name not in CLIENTS[client].scenarios()):
            raise Failure(f"{compare.PAGE} lists {scenario!r}, which is no scenario")
    program = node_program()
    kafka = run_on_kafka(selected, reuse)
    plain, secured = partial(Rivven, program=program), partial(SecuredRivven, program=program)
    ours = run_on("rivven-node", selected, plain, secured)
    write_results("rivven-node", ours)

    def problems(name: str) -> list[str]:
        rows = [row for row in listed if row.scenario == name]
        return compare.problems(kafka[name], ours[name], rows)

    # A busy Kafka can give an unusual result, which would otherwise be reused from now on.
    if doubted := [name for name in selected if problems(name)]:
        print(f"kafka: repeating {', '.join(doubted)}", flush=True)
        kafka |= run_on_kafka(doubted, reuse=False)
        write_results("kafka", kafka)
    verdicts = []
    for name in selected:
        theirs, mine = kafka[name], ours[name]
        equal = sum(
            step in mine.steps and mine.steps[step].value == result.value
            for step, result in theirs.steps.items()
        )
        note = f"({equal} of {len(theirs.steps)} results are equal)"
        verdicts.append(verdict(name, problems(name), note))
    return verdicts


def run_suite_scenario(name: str) -> bool:
    print(f"running {name}", flush=True)
    folder = RUN / name
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    try:
        with ExitStack() as stack:
            suites.discover()[name](suites.Stage(stack, folder, node_program()))
    except (Failure, subprocess.TimeoutExpired) as failure:
        return verdict(name, [str(failure)])
    return verdict(name, [])


def run(words: list[str], list_only: bool, reuse: bool, kafka_only: bool) -> bool:
    test_comparison()
    selected = select(words)
    if list_only:
        print("\n".join(selected))
        return True
    compared = [name for name in selected if name.split("/")[0] in CLIENTS]
    if kafka_only:
        if not compared:
            raise Failure(f"--kafka-only applies only to {', '.join(CLIENTS)}")
        kafka = run_on_kafka(compared, reuse)
        verdicts = [verdict(name, compare.mistakes(kafka[name])) for name in compared]
    else:
        verdicts = run_compared(compared, reuse) if compared else []
        verdicts += [run_suite_scenario(name) for name in selected if name not in compared]
    print(f"compat: {sum(verdicts)} of {len(verdicts)} scenarios passed; see {RUN}")
    return all(verdicts)


def main() -> int:
    parser = argparse.ArgumentParser("cargo xtask compat", allow_abbrev=False)
    parser.add_argument("scenarios", nargs="*", metavar="CLIENT[/SCENARIO]")
    for flag in ("--list", "--reuse", "--kafka-only"):
        parser.add_argument(flag, action="store_true")
    options = parser.parse_intermixed_args()
    # Leaving by an exception stops the brokers and the clients.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("compat: interrupted"))
    TARGET.mkdir(parents=True, exist_ok=True)
    with (TARGET / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"compat: another run is using {TARGET}")
        try:
            return int(not run(options.scenarios, options.list, options.reuse, options.kafka_only))
        except (Failure, subprocess.TimeoutExpired) as failure:
            sys.exit(f"compat: {failure}")


sys.exit(main())
