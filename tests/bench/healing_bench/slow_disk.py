"""Each sync of one node of three takes 2 s. That node leads a third of the partitions."""

import contextlib
import struct
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kafka_bench.brokers import Brokers, KafkaBrokers
from kafka_bench.drivers import Native
from runner.processes import Command, wait_until
from runner.toolchain import ROOT
from scale_bench.cluster import Line, Nodes, figure

from . import steady

SYSTEMS = ("rivven", "kafka-fsync", "kafka")
SLOW = 3
SYNC_MS = 2_000
# A slow node must be out of the way by then.
REACTION_SECONDS = 10


class Disk:
    """Delays the syncs of a process through the preloaded `tests/data/faults.c`."""

    def __init__(self, folder: Path) -> None:
        self._library, self._control = folder / "faults.so", folder / "faults"
        source = ROOT / "tests/data/faults.c"
        subprocess.run(["cc", "-shared", "-fPIC", source, "-o", self._library, "-ldl"], check=True)
        self._control.write_bytes(bytes(6 * 8))

    def under(self, node: int, command: Command) -> Command:
        preload = ["env", f"LD_PRELOAD={self._library}", f"RIVVEN_FAULTS={self._control}"]
        return [*preload, *command] if node == SLOW else command

    def delay(self, millis: int) -> None:
        with self._control.open("r+b") as control:
            control.write(struct.pack("<qq", 0, millis))


class SlowRivven(Nodes):
    disk: Disk

    def _command(self, node: int) -> Command:
        return self.disk.under(node, super()._command(node))

    def is_demoted(self) -> bool:
        return any(slow["is_demoted"] for slow in self.admin(1, "/balancer")["slow"])


class SlowKafka(KafkaBrokers):
    disk: Disk

    def _command(self, node: int) -> Command:
        return self.disk.under(node, super()._command(node))


class SyncingKafka(SlowKafka):
    """Syncs each write before it acknowledges it, as rivven-node does by default."""

    SETTINGS = f"{KafkaBrokers.SETTINGS}log.flush.interval.messages=1\n"


def seconds_until_demoted(brokers: Brokers) -> float | None:
    if not isinstance(brokers, SlowRivven):
        return None
    started = time.monotonic()

    def is_demoted() -> bool:
        # The route fails while a slow controller hands over.
        with contextlib.suppress(KeyError, ValueError):
            return brokers.is_demoted()
        return False

    wait_until("the slow node is demoted", is_demoted)
    return time.monotonic() - started


def measure(folder: Path, system: str, node: Path, client: Path, seconds: float) -> Iterator[Line]:
    case, kafka = f"slow disk, {system}", SlowKafka if system == "kafka" else SyncingKafka
    brokers = SlowRivven(folder / system, node, 3) if system == "rivven" else kafka(folder / system)
    brokers.disk = Disk(folder)
    with brokers, ThreadPoolExecutor() as pool:
        native = Native(client, brokers.bootstrap)
        steady.create(native)
        steady.write(native, steady.WARM_UP_SECONDS)
        normal_ms = steady.p99_ms(steady.write(native, seconds))
        yield figure(case, "normal_p99", normal_ms, "ms")
        brokers.disk.delay(SYNC_MS)
        demotion = pool.submit(seconds_until_demoted, brokers)
        first_ms = steady.p99_ms(steady.write(native, REACTION_SECONDS))
        yield figure(case, f"first_{REACTION_SECONDS}_s_p99", first_ms, "ms")
        later_ms = steady.p99_ms(steady.write(native, seconds))
        yield figure(case, "later_p99", later_ms, "ms")
        target = steady.MAX_P99_RATIO if system == "rivven" else None
        yield figure(case, "later_p99_over_normal", later_ms / normal_ms, "times", target)
        if (demoted := demotion.result()) is not None:
            yield figure(case, "demoted_after", demoted, "s", REACTION_SECONDS)
