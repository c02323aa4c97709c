"""One run: starts the clusters, warms Kafka, and gives each system its turns."""

import argparse
import dataclasses
import datetime
import itertools
import json
import re
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from runner.processes import Failure, Processes
from runner.toolchain import ROOT, TARGET, class_path, output

from . import loads, machine
from .brokers import SERVER_FLAGS, Brokers, KafkaBrokers, RivvenBrokersWithTls
from .drivers import Native, Tools
from .figures import LINKS, PEERS, SYSTEMS, TRANSACTIONS, Metrics, Results, is_warm, show
from .links import Links
from .loads import FAILOVER, RESUME_SECONDS, SCENES, TRANSACT, Scene, Stage

# The length of each load of the warm-up.
WARM_LOAD_SECONDS = 3
# The loads of a round of the warm-up. The round's last load shows whether Kafka is stable.
WARM_TRANSACTIONS, WARM_PLAIN = ["txn-256x1", "txn-16x16"], ["steady", "small"]
# One of these begins each round.
WARM_IN_TURN = (loads.tail, loads.tls, loads.stored, loads.small_with_tools)
MAX_DISK_SECONDS = 12
# This turn does not count. A suspension and slow links take Kafka down new paths, so that its JIT
# compiler discards some of its work.
REHEARSAL = 0


class Run:
    def __init__(self, options: argparse.Namespace, stack: ExitStack) -> None:
        self._options = options
        self._stack = stack
        self._has_kafka = any(system not in PEERS for system in options.systems)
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
        self._links = self._prepare_links()

    def _prepare_links(self) -> Links | None:
        """Skips the loads over slow links if this machine cannot run them."""
        options = self._options
        if all(scene.run is not loads.slow_links for scene in self._scenes):
            return None
        if self._has_kafka or any(scene.driver == "tools" for scene in self._scenes):
            # Maven needs the network, which the namespace lacks.
            class_path()
        try:
            links = Links(self._stack)
            if self._has_kafka:
                self.results["setup"]["links"] = capacity = {
                    "one_connection_mb_per_s": round(links.mb_per_s(1)),
                    "six_connections_mb_per_s": round(links.mb_per_s(6)),
                }
                self._say(f"links: {capacity}")
        except (Failure, OSError) as why:
            self._scenes = [scene for scene in self._scenes if scene.run is not loads.slow_links]
            self.results["skipped"] = {load: str(why) for load in LINKS if load in options.loads}
            self._say(f"SKIPPED the loads over slow links: {why}")
            return None
        return links

    def _setup(self) -> dict[str, object]:
        options = self._options
        setup: dict[str, object] = {
            "date": datetime.date.today().isoformat(),
            "arguments": sys.argv[1:],
            "turns": options.turns,
            "seconds": options.seconds,
            "short_seconds": options.short_seconds,
            "transaction_turns": options.transaction_turns,
            "hardware": machine.hardware(),
        }
        versions = {}
        if options.node:
            versions["rivven"] = output([options.node, "--version"]).splitlines()[0]
        if (ROOT / ".git").exists():
            versions["commit"] = output(["git", "describe", "--always", "--dirty"]).strip()
        if self._has_kafka:
            disk = machine.disk(self._folder, min(options.seconds, MAX_DISK_SECONDS))
            self._say(f"disk: {disk}")
            setup |= {"disk": disk, "kafka_jvm_flags": SERVER_FLAGS}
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
            brokers = self._stack.enter_context(RivvenBrokersWithTls(folder, self._options.node))
        self._say(f"started {brokers.folder.name}: pids {','.join(map(str, brokers.pids))}")
        return brokers

    def _enter(self, system: str) -> Stage:
        """Suspends the other cluster, and waits until that of `system` is whole."""
        is_kafka = system not in PEERS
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
            SYSTEMS[system],
            self._options.seconds,
            set(self._options.loads),
            lambda load, metrics: None,
            self._options.transaction_version,
            self._options.short_seconds,
            self._links,
        )
        stage.wait_until_whole()
        return stage

    def _warm_up(self) -> None:
        """Warms the tools' JVM and Kafka. Our nodes have nothing to warm."""
        system = "kafka" if self._has_kafka else self._options.systems[0]
        scenes = [
            scene
            for scene in self._scenes
            if scene.run not in (loads.hot, loads.slow_links, loads.failover)
            and (system == "kafka" or scene.driver == "tools")
        ]
        if not self._scenes or (not scenes and system != "kafka"):
            return
        stage = dataclasses.replace(
            self._enter(system), seconds=WARM_LOAD_SECONDS, short_seconds=WARM_LOAD_SECONDS
        )
        started, rounds = time.monotonic(), list[Metrics]()
        repeated = WARM_TRANSACTIONS * bool(stage.wanted & TRANSACTIONS.keys())
        repeated += WARM_PLAIN * bool(stage.wanted - TRANSACTIONS.keys())

        others = itertools.cycle([scene for scene in scenes if scene.run in WARM_IN_TURN])
        jit_percent: dict[str, float] = {}

        def one_round(stage: Stage) -> None:
            if other := next(others, None):
                other.run(dataclasses.replace(stage, wanted={other.loads[0]}))
            loads.transactions(stage)
            if "small" in stage.wanted:
                if "kafka-fsync" in self._options.systems:
                    loads.steady(dataclasses.replace(stage, topic_configs=SYSTEMS["kafka-fsync"]))
                loads.steady(stage)
                loads.small(stage)

        def warm(run: Callable[[Stage], None], stage: Stage) -> bool:
            """Returns whether there was time left."""
            if time.monotonic() - started >= self._options.warm_seconds:
                return False
            try:
                run(stage)
            except Exception as failure:
                self._say(f"warm-up: {failure}")
            return True

        def record(load: str, metrics: Metrics) -> None:
            if load in repeated:
                jit_percent[load] = round(metrics.get("jit_percent", 0))
            if load == repeated[-1]:
                rounds.append(metrics | {"jit_percent": max(jit_percent.values())})
                rate = show(metrics["records_per_s"])
                self._say(f"warm-up: {rate} records/s, % of the CPU time in the JIT: {jit_percent}")

        # The compiler sees each code path first, so that it need not discard its work later.
        for scene in scenes:
            warm(scene.run, dataclasses.replace(stage, wanted=stage.wanted - {"idle", "catch-up"}))
        if system == "kafka":
            stage = dataclasses.replace(stage, wanted=set(repeated), record=record)
            with machine.favoured_compilers(stage.brokers.pids):
                while not is_warm(rounds) and warm(one_round, stage):
                    pass
            self.results["warm_up"] = {
                "is_stable": is_warm(rounds),
                "seconds": round(time.monotonic() - started),
                "records_per_s": [round(each["records_per_s"]) for each in rounds],
                "jit_percent": [round(each.get("jit_percent", 0)) for each in rounds],
            }
            self._say(f"Kafka is {'' if is_warm(rounds) else 'NOT '}warm")

    def _play(self, scene: Scene, stage: Stage, system: str, turn: int) -> bool:
        """Returns whether all went well. No error ends the run."""
        place = {"driver": scene.driver, "system": system, "turn": turn}
        missing = [load for load in scene.loads if load in stage.wanted]

        def record(load: str, metrics: Metrics) -> None:
            missing.remove(load)
            if turn != REHEARSAL:
                self.results["measurements"].append({**place, "load": load, "metrics": metrics})
            self._save()
            values = " ".join(f"{name}={show(value)}" for name, value in metrics.items())
            self._say(f"turn {turn}, {system}, {scene.driver}, {load}: {values}")

        try:
            scene.run(dataclasses.replace(stage, record=record))
        except Exception as failure:
            self._fail(scene, system, turn, missing, failure)
            return False
        return True

    def _fail(self, scene: Scene, system: str, turn: int, lost: list[str], why: Exception) -> None:
        place = {"driver": scene.driver, "system": system, "turn": turn}
        self.results["errors"].append({**place, "loads": lost, "error": str(why)})
        self._save()
        what = " and ".join(lost) or "afterwards"
        self._say(f"turn {turn}, {system}, {scene.driver}: FAILED {what}: {why}")

    def _take_turn(self, scenes: list[Scene], system: str, turn: int) -> None:
        try:
            stage = self._enter(system)
        except Exception as failure:
            if (system not in PEERS) not in self._clusters:
                raise
            for scene in scenes:
                lost = [load for load in scene.loads if load in self._options.loads]
                self._fail(scene, system, turn, lost, failure)
            return
        for played, scene in enumerate(scenes, 1):
            if not self._play(scene, stage, system, turn) and scenes[played:]:
                # Entering again restarts a broker that has crashed.
                return self._take_turn(scenes[played:], system, turn)

    def measure(self) -> None:
        self._save()
        self._warm_up()
        for phase, turns in (
            ([scene for scene in SCENES if scene not in (TRANSACT, FAILOVER)], self._options.turns),
            ([TRANSACT], self._options.transaction_turns),
            ([FAILOVER], self._options.turns),
        ):
            if not (scenes := [scene for scene in phase if scene in self._scenes]):
                continue
            is_warming = self._has_kafka and self._options.warm_seconds > 0
            rehearses = is_warming and scenes[0] not in (TRANSACT, FAILOVER)
            for turn in range(REHEARSAL if rehearses else 1, turns + 1):
                for system in self._options.systems:
                    self._take_turn(scenes, system, turn)
        self.results["is_complete"] = True
        self._save()
