"""An operator who does only what `status` and `explain` print."""

import json
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from ..mirroring.link import STEP_SECONDS, Side, command, expect, numbered
from ..processes import Failure
from ..suites import Stage
from .nodes import Nodes

Scenario = Callable[[Stage], None]
SCENARIOS: dict[str, Scenario] = {}
# The causes that have a scenario.
STAGED: set[str] = set()
# A topic that no remedy may harm.
KEPT = "kept"
ANY_EXIT = range(4)


def remedy(*causes: str) -> Callable[[Scenario], Scenario]:
    def register(scenario: Scenario) -> Scenario:
        SCENARIOS[scenario.__name__.replace("_", "-")] = scenario
        STAGED.update(causes)
        return scenario

    return register


class Operator(Side):
    def __init__(self, stage: Stage, nodes: Nodes) -> None:
        self.ours = stage.start(nodes)
        nodes.warm_up()
        super().__init__(nodes)

    def run(self, line: str, exits: Iterable[int] = (0,)) -> str:
        return command(self.ours, *line.split(), exits=exits).stdout

    def add(self, topic: str, numbers: Iterable[int]) -> None:
        self.write(numbered(topic, numbers))

    def expect_numbers(self, topic: str, numbers: Iterable[int]) -> None:
        self.until(f"{topic} has a leader", lambda: self.leader(topic))
        expect(topic, [int(record.key or -1) for record in self.read(topic)], list(numbers))

    def findings(self) -> dict[str, Any] | None:
        """Findings, their consequences and notices, by cause. None if no node responds."""
        overview = json.loads(self.run("status --json", ANY_EXIT) or "{}")
        if "findings" not in overview:
            return None
        roots = overview["findings"] + overview["notices"]
        return {it["cause"]: it for root in roots for it in (root, *root["consequences"])}

    def finds(self, cause: str, seconds: float = STEP_SECONDS) -> Advice:
        found: dict[str, Any] = {}

        def is_found() -> bool:
            found.update(self.findings() or {})
            return cause in found

        try:
            self.wait_until(f"status finds {cause}", is_found, seconds)
        except Failure as failure:
            raise Failure(
                f"{failure}; it found {[it['message'] for it in found.values()]}"
            ) from None
        return Advice(self, found[cause])

    def wait_until_healthy(self) -> None:
        self.run(f"status --wait --timeout {STEP_SECONDS}s")


class Advice:
    def __init__(self, operator: Operator, finding: Any) -> None:
        self._operator = operator
        self._cause: str = finding["cause"]
        explanation = operator.run(f"explain {self._cause}")
        self._text = " ".join(f"{finding['message']} {finding['action']} {explanation}".split())

    def says(self, words: str) -> None:
        """Call this before a step that is no command."""
        self.names(f"({re.escape(words)})")

    def names(self, pattern: str) -> str:
        if (found := re.search(pattern, self._text)) is None:
            raise Failure(f"{self._cause} does not say {pattern!r}: {self._text}")
        return found[1]

    def follow(
        self, printed: str, more: str = "", exits: Iterable[int] = (0,), **values: object
    ) -> str:
        """Runs a printed command, with `values` for its placeholders and `more` appended."""
        self.says(f"`rivven-node {printed}`")
        words = [str(values.get(word.rstrip("."), word)) for word in printed.split()]
        return self._operator.run(f"{' '.join(words)} {more}", exits)

    def ends(self, seconds: float = STEP_SECONDS) -> None:
        def has_ended() -> bool:
            findings = self._operator.findings()
            return findings is not None and self._cause not in findings

        self._operator.wait_until(f"{self._cause} ends", has_ended, seconds)


@contextmanager
def operating(stage: Stage, nodes: Nodes) -> Iterator[Operator]:
    """In the end the cluster must be healthy, take writes, and have lost nothing of KEPT."""
    operator = Operator(stage, nodes)
    operator.run(f"topic create {KEPT} -p 1")
    operator.until(f"{KEPT} has a leader", lambda: operator.leader(KEPT))
    operator.add(KEPT, range(100))
    yield operator
    operator.wait_until_healthy()
    operator.add(KEPT, range(100, 110))
    operator.expect_numbers(KEPT, range(110))
