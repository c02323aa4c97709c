"""The two clients: the native `kafka-load`, and Kafka's own performance tools."""

import dataclasses
import json
import re
import signal
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from runner.processes import Failure, Process, Processes, tail

from . import machine
from .brokers import production_java
from .figures import percentile

# The time that a client may take beyond the length of its load.
CLIENT_SECONDS = 300
PERCENTILES = {"p50_ms": 50, "p99_ms": 99, "p999_ms": 99.9}
TOOL_FLAGS = ["-Xms1g", "-Xmx1g", "-XX:+UseParallelGC"]


@dataclasses.dataclass(frozen=True)
class Transfer:
    """Records that a client has written or read."""

    records: int
    seconds: float
    latencies_ms: dict[str, float]


def from_native(tally: dict[str, Any]) -> Transfer:
    latencies = {key: percentile(tally["latencies_us"], p) / 1e3 for key, p in PERCENTILES.items()}
    if gap := tally["longest_gap_seconds"]:
        latencies["gap_ms"] = gap * 1e3
    return Transfer(tally["records"], tally["seconds"], latencies)


def from_producer_tool(output: str) -> Transfer:
    total = r"^(\d+) records sent, ([\d.]+) records/sec .* (\d+) ms 50th, .* (\d+) ms 99th,"
    found = re.search(total, output, re.MULTILINE)
    if not found or not float(found[2]):
        raise Failure(f"ProducerPerformance printed no total: {output!r}")
    latencies = {"p50_ms": float(found[3]), "p99_ms": float(found[4])}
    return Transfer(int(found[1]), int(found[1]) / float(found[2]), latencies)


def from_consumer_tool(output: str) -> Transfer:
    """The time excludes that of joining the group."""
    rows = [line.split(", ") for line in output.splitlines()]
    if len(rows) != 2 or len(rows[0]) != len(rows[1]) or "fetch.time.ms" not in rows[0]:
        raise Failure(f"ConsumerPerformance printed more or less than a total: {output!r}")
    total = dict(zip(*rows, strict=True))
    return Transfer(int(total["data.consumed.in.nMsg"]), int(total["fetch.time.ms"]) / 1e3, {})


class Native:
    def __init__(self, program: Path, bootstrap: str, **keys: object) -> None:
        """Every command gets `keys`."""
        self.program = program
        self._prefix = [str(program), bootstrap]
        self._keys = keys

    def run(
        self, command: str, topic: str, meanwhile: Callable[[], None] | None = None, **keys: object
    ) -> dict[str, Any]:
        """Calls `meanwhile` when the client has printed its first line. Adds `cpu_seconds`."""
        keys |= self._keys
        words = [*self._prefix, command, topic, *(f"{key}={value}" for key, value in keys.items())]
        pipe, cpu = subprocess.PIPE, machine.children_cpu_seconds()
        timeout = CLIENT_SECONDS + float(str(keys.get("seconds", 0)))
        with subprocess.Popen(words, stdout=pipe, stderr=pipe, text=True) as client:
            try:
                if meanwhile and client.stdout and client.stdout.readline():
                    meanwhile()
                output, errors = client.communicate(timeout=timeout)
            finally:
                client.kill()
        if client.returncode != 0:
            raise Failure(f"kafka-load {command}: {errors.strip()}")
        return dict(json.loads(output), cpu_seconds=machine.children_cpu_seconds() - cpu)


class Tools:
    """One JVM for all runs of the tools. It is suspended between them."""

    def __init__(self, processes: Processes, log: Path) -> None:
        self._processes = processes
        self._log = log
        self._jvm: Process | None = None
        log.unlink(missing_ok=True)

    def _run(self, *words: object) -> str:
        if self._jvm is None or self._jvm.poll() is not None:
            command = production_java([*TOOL_FLAGS, "-Duser.language=en"], "bench.ToolLoop")
            self._jvm = self._processes.start(command, self._log, pipes=True)
        jvm, lines = self._jvm, list[str]()
        assert jvm.stdin and jvm.stdout
        watchdog = threading.Timer(CLIENT_SECONDS, jvm.kill)
        watchdog.start()
        try:
            jvm.send_signal(signal.SIGCONT)
            print(*words, sep="\t", file=jvm.stdin, flush=True)
            for line in jvm.stdout:
                if line == "END\n":
                    jvm.send_signal(signal.SIGSTOP)
                    return "".join(lines)
                lines.append(line)
        finally:
            watchdog.cancel()
        raise Failure(f"the tool exited with {jvm.wait()}: {''.join(lines)}{tail(self._log)}")

    def produce(
        self, bootstrap: str, topic: str, records: int, size: int, rate: int, *properties: str
    ) -> Transfer:
        """A rate of -1 is unlimited."""
        output = self._run(
            *("produce", "--bootstrap-server", bootstrap, "--topic", topic),
            *("--num-records", records, "--record-size", size, "--throughput", rate),
            *("--command-property", "acks=all", "enable.idempotence=true", *properties),
        )
        return from_producer_tool(output)

    def consume(self, bootstrap: str, topic: str, records: int) -> Transfer:
        output = self._run(
            *("consume", "--bootstrap-server", bootstrap, "--topic", topic),
            *("--num-records", records, "--group", topic, "--timeout", 60_000),
        )
        return from_consumer_tool(output)
