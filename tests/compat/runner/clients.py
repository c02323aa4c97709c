"""Runs the scenario programs of the clients against one cluster and collects their results."""

import json
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from . import toolchain
from .clusters import NODES, Cluster
from .processes import Command, Processes, wait_until

ALL_UP = "all up"
# Scenarios with these names run after the others, in this order. Each waits for a broker's death.
LATER_PHASES = ("one-down", "decommission")
PHASE_SECONDS = 900


@dataclass(frozen=True)
class Client:
    command: Callable[[], Command]
    # The files that decide its results, relative to tests/compat.
    sources: tuple[str, ...]

    def scenarios(self) -> list[str]:
        return toolchain.output([*self.command(), "--list"]).split()

    def fingerprint(self) -> str:
        common = ("pom.xml", "runner/clusters.py", "runner/secured.py", "runner/provider.py")
        return toolchain.fingerprint(toolchain.files(*self.sources, *common))


CLIENTS = {
    "java": Client(lambda: toolchain.java("clients.Main"), ("java/clients/*.java",)),
    "franz-go": Client(lambda: [toolchain.go_program(), "franz-go"], ("go/*",)),
    "sarama": Client(lambda: [toolchain.go_program(), "sarama"], ("go/*",)),
    "kafka-go": Client(lambda: [toolchain.go_program(), "kafka-go"], ("go/*",)),
    "aiokafka": Client(toolchain.aiokafka_program, ("python/*.py", "../requirements.txt")),
    "kafkajs": Client(toolchain.kafkajs_program, ("js/*.*",)),
    "librdkafka": Client(toolchain.librdkafka_program, ("python/*.py", "../requirements.txt")),
}


@dataclass(frozen=True)
class Result:
    # What is compared. It starts with "error " if the call failed.
    value: str
    # The error's message, which is shown but not compared.
    detail: str = ""
    # Whether the scenario expects Kafka to refuse the call.
    refused: bool = False


@dataclass
class Outcome:
    """What one scenario reported on one cluster."""

    steps: dict[str, Result] = field(default_factory=dict)
    # Why the scenario did not reach its end; empty if it did.
    unfinished: str = "its program ended or ran out of time first"


# By CLIENT/SCENARIO.
Outcomes = dict[str, Outcome]


class Program:
    """One running scenario program."""

    def __init__(self, processes: Processes, cluster: Cluster, client: str, names: list[str]):
        variables = map("=".join, cluster.environment().items())
        command = ["env", *variables, *CLIENTS[client].command(), cluster.bootstrap, *names]
        self._process = processes.start(command, cluster.folder / f"{client}.log", pipes=True)
        self._client = client
        self._awaits_kill = False
        self.outcomes = {f"{client}/{name}": Outcome() for name in names}
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        for line in self._process.stdout or ():
            if not line.startswith("{"):
                continue
            event = json.loads(line)
            outcome = self.outcomes[f"{self._client}/{event['scenario']}"]
            if "kill" in event:
                self._awaits_kill = True
            elif "end" in event:
                outcome.unfinished = event["end"]
            elif event["step"] in outcome.steps:
                raise ValueError(f"two steps have the same name: {line}")
            else:
                result = Result(event["value"], event["detail"], event["refused"])
                outcome.steps[event["step"]] = result

    def has_ended(self) -> bool:
        return not self._reader.is_alive()

    def is_ready_for_kill(self) -> bool:
        return self._awaits_kill or self.has_ended()

    def tell(self, line: str) -> None:
        if self._process.stdin and self._process.poll() is None:
            print(line, file=self._process.stdin, flush=True)


def run(cluster: Cluster, selected: list[str]) -> Outcomes:
    """Runs the clients side by side: first with all brokers up, then across the loss of one."""
    outcomes: Outcomes = {}
    for phase in (ALL_UP, *LATER_PHASES):
        by_client: dict[str, list[str]] = {}
        for client, name in (scenario.split("/") for scenario in selected):
            if phase == (name if name in LATER_PHASES else ALL_UP):
                by_client.setdefault(client, []).append(name)
        if by_client:
            print(f"{cluster.folder.name}, {phase}: {', '.join(by_client)}", flush=True)
            outcomes |= _run_phase(cluster, by_client, phase != ALL_UP)
    return outcomes


def _run_phase(cluster: Cluster, by_client: dict[str, list[str]], one_down: bool) -> Outcomes:
    with Processes() as processes:
        programs = [Program(processes, cluster, *entry) for entry in by_client.items()]

        def wait_for_all(what: str, condition: Callable[[Program], bool]) -> None:
            def holds() -> bool:
                cluster.check_running()
                return all(map(condition, programs))

            wait_until(f"the clients {what}", holds, PHASE_SECONDS)

        if one_down:
            wait_for_all("are ready to lose a broker", Program.is_ready_for_kill)
            cluster.kill(NODES[0])
            for program in programs:
                program.tell(cluster.address(NODES[0]))
        wait_for_all("have ended", Program.has_ended)
    return {name: outcome for p in programs for name, outcome in p.outcomes.items()}
