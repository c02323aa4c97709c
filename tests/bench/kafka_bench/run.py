"""One run: starts the clusters, warms Kafka, and gives each system its turns."""

import argparse
import dataclasses
import datetime
import json
import re
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from runner.processes import Failure, Processes
from runner.toolchain import ROOT, TARGET, output

from . import loads, machine
from .brokers import SERVER_FLAGS, Brokers, KafkaBrokers, RivvenBrokers
from .drivers import Native, Tools
from .figures import TRANSACTIONS, Metrics, Results, is_warm, show
from .loads import FAILOVER, SCENES, Scene, Stage

# The length of each load of the warm-up.
WARM_LOAD_SECONDS = 1.5
# The loads of a round of the warm-up. The round's last load shows whether Kafka is stable.
WARM_TRANSACTIONS, WARM_PLAIN = ["txn-256x1", "txn-16x16"], ["steady", "small"]
# The time for the timers that expired during a suspension to fire, and for an election.
RESUME_SECONDS = 1.5
RESUME_ATTEMPTS = 10


class Run:
    def __init__(self, options: argparse.Namespace, stack: ExitStack) -> None:
        self._options = options
        self._stack = stack
        self._folder: Path = options.dir
        self._started = time.monotonic()
        self._tools = Tools(stack.enter_context(Processes()), self._folder / "tools.log")
        self._clusters: dict[bool, Brokers] = {}
        self._active: Brokers | None = None
        self._scenes = [
            scene
            for scene in SCENES
            if scene.driver in options.drivers and set(scene.loads) & set(options.loads)
        ]
        if not self._scenes:
            raise Failure(f"Kafka's tools drive none of {', '.join(options.loads)}")
        self.results: Results = {
            "setup": self._setup(),
            "is_complete": False,
            "measurements": [],
            "errors": [],
        }

    def _setup(self) -> dict[str, object]:
        options = self._options
        setup: dict[str, object] = {
            "date": datetime.date.today().isoformat(),
            "arguments": sys.argv[1:],
            "turns": options.turns,
            "seconds": options.seconds,
            "hardware": machine.hardware(),
        }
        versions = {}
        if options.node:
            versions["rivven"] = output([options.node, "--version"]).splitlines()[0]
        if (ROOT / ".git").exists():
            versions["commit"] = output(["git", "describe", "--always", "--dirty"]).strip()
        if "kafka" in options.systems:
            setup |= {"disk": machine.disk(self._folder), "kafka_jvm_flags": SERVER_FLAGS}
        return setup | {"versions": versions}

    def _say(self, text: str) -> None:
        print(f"{time.monotonic() - self._started:4.0f} s  {text}", file=sys.stderr, flush=True)

    def _save(self) -> None:
        self.results["setup"]["elapsed_seconds"] = round(time.monotonic() - self._started)
        draft = self._folder / "results.new"
        draft.write_text(json.dumps(self.results, indent=1))
        draft.replace(self._folder / "results.json")

    def _start(self, is_kafka: bool) -> Brokers:
        brokers: Brokers
        if is_kafka:
            brokers = self._stack.enter_context(KafkaBrokers(self._folder / "kafka"))
            (jar,) = TARGET.glob("jars/kafka-server-[0-9]*.jar")
            self.results["setup"]["versions"] |= {
                "kafka": re.sub(r"^\D+", "", jar.stem),
                "java": output(["java", "--version"]).splitlines()[0],
            }
        else:
            folder = self._folder / "rivven"
            brokers = self._stack.enter_context(RivvenBrokers(folder, self._options.node))
        self._say(f"started {brokers.folder.name}: pids {','.join(map(str, brokers.pids))}")
        return brokers

    def _enter(self, system: str) -> Stage:
        """Suspends the other cluster, and waits until that of `system` is whole."""
        is_kafka = system == "kafka"
        was_suspended = self._clusters.get(is_kafka) not in (None, self._active)
        if self._active and self._active is not self._clusters.get(is_kafka):
            self._active.suspend()
        if is_kafka not in self._clusters:
            self._clusters[is_kafka] = self._start(is_kafka)
        brokers = self._active = self._clusters[is_kafka]
        brokers.resume()
        if was_suspended:
            time.sleep(RESUME_SECONDS)
        stage = Stage(
            brokers,
            Native(self._options.client, brokers.bootstrap),
            self._tools,
            {} if is_kafka else {"durability": system},
            self._options.seconds,
            set(self._options.loads),
            lambda load, metrics: None,
            self._options.transaction_version,
        )
        for _ in range(RESUME_ATTEMPTS):
            brokers.wait_until_ready()
            try:
                # Every broker must lead, and follow.
                with stage.topic(3) as topic:
                    leaders = stage.native.run("ready", topic)["leaders"]
                if len(set(leaders)) == 3:
                    return stage
            except Failure as failure:
                self._say(f"{system} is not ready: {failure}")
            time.sleep(RESUME_SECONDS)
        raise Failure(f"not all brokers of {system} lead partitions")

    def _warm_up(self) -> None:
        """Warms the tools' JVM and Kafka. Our nodes have nothing to warm."""
        system = "kafka" if "kafka" in self._options.systems else self._options.systems[0]
        scenes = [
            scene
            for scene in self._scenes
            if scene.run not in (loads.hot, loads.failover)
            and (system == "kafka" or scene.driver == "tools")
        ]
        if not scenes and system != "kafka":
            return
        stage = dataclasses.replace(self._enter(system), seconds=WARM_LOAD_SECONDS)
        started, rounds = time.monotonic(), list[Metrics]()
        repeated = WARM_TRANSACTIONS * bool(stage.wanted & TRANSACTIONS.keys())
        repeated += WARM_PLAIN * bool(stage.wanted - TRANSACTIONS.keys())

        def one_round(stage: Stage) -> None:
            loads.transactions(stage)
            if "small" in stage.wanted:
                loads.small(stage)

        def warm(run: Callable[[Stage], None], stage: Stage) -> bool:
            """Returns whether there was time left."""
            if time.monotonic() - started >= self._options.warm_seconds:
                return False
            try:
                run(stage)
            except Failure as failure:
                self._say(f"warm-up: {failure}")
            return True

        def record(load: str, metrics: Metrics) -> None:
            if load == repeated[-1]:
                rounds.append(metrics)
                rate, jit = show(metrics["records_per_s"]), show(metrics.get("jit_percent", 0))
                self._say(f"warm-up: {rate} records/s, JIT compiler {jit} % of the CPU time")

        # The compiler sees each code path first, so that it need not discard its work later.
        for scene in scenes:
            warm(scene.run, dataclasses.replace(stage, wanted=stage.wanted - {"idle", "catch-up"}))
        if system == "kafka":
            stage = dataclasses.replace(stage, wanted=set(repeated), record=record)
            while not is_warm(rounds) and warm(one_round, stage):
                pass
            self.results["warm_up"] = {
                "is_stable": is_warm(rounds),
                "seconds": round(time.monotonic() - started),
                "records_per_s": [round(each["records_per_s"]) for each in rounds],
                "jit_percent": [round(each.get("jit_percent", 0)) for each in rounds],
            }
            self._say(f"Kafka is {'' if is_warm(rounds) else 'NOT '}warm")

    def _play(self, scene: Scene, stage: Stage, system: str, turn: int) -> None:
        place = {"driver": scene.driver, "system": system, "turn": turn}
        missing = [load for load in scene.loads if load in stage.wanted]

        def record(load: str, metrics: Metrics) -> None:
            missing.remove(load)
            self.results["measurements"].append({**place, "load": load, "metrics": metrics})
            self._save()
            values = " ".join(f"{name}={show(value)}" for name, value in metrics.items())
            self._say(f"turn {turn}, {system}, {scene.driver}, {load}: {values}")

        try:
            scene.run(dataclasses.replace(stage, record=record))
        except (Failure, subprocess.TimeoutExpired) as failure:
            self._fail(scene, system, turn, missing, failure)

    def _fail(self, scene: Scene, system: str, turn: int, lost: list[str], why: Exception) -> None:
        place = {"driver": scene.driver, "system": system, "turn": turn}
        self.results["errors"].append({**place, "loads": lost, "error": str(why)})
        self._save()
        what = " and ".join(lost) or "afterwards"
        self._say(f"turn {turn}, {system}, {scene.driver}: FAILED {what}: {why}")

    def _take_turn(self, scenes: list[Scene], system: str, turn: int) -> None:
        try:
            stage = self._enter(system)
        except (Failure, subprocess.TimeoutExpired) as failure:
            if (system == "kafka") not in self._clusters:
                raise
            for scene in scenes:
                lost = [load for load in scene.loads if load in self._options.loads]
                self._fail(scene, system, turn, lost, failure)
            return
        for scene in scenes:
            self._play(scene, stage, system, turn)

    def measure(self) -> None:
        self._save()
        self._warm_up()
        first = [scene for scene in self._scenes if scene is not FAILOVER]
        last = [scene for scene in self._scenes if scene is FAILOVER]
        for scenes in filter(None, (first, last)):
            for turn in range(1, self._options.turns + 1):
                for system in self._options.systems:
                    self._take_turn(scenes, system, turn)
        self.results["is_complete"] = True
        self._save()
