"""Suites whose scenarios control the clusters themselves, and pass or fail on their own.

Each module here is a suite with the module's name. It defines `SCENARIOS`, a dict from names to
functions that take a `Stage` and raise `Failure` if something is wrong.
"""

import functools
import importlib
import pkgutil
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import TypeVar

from ..clusters import Cluster, Kafka, Rivven
from ..processes import Processes

Some = TypeVar("Some", bound=Cluster)


class Stage:
    """What one scenario runs on. A cluster starts on first use; everything ends with `stack`."""

    def __init__(self, stack: ExitStack, folder: Path, node_program: Path) -> None:
        self._stack = stack
        self.node_program = node_program
        # An empty folder for the scenario's files and logs.
        self.folder = folder
        self.processes = stack.enter_context(Processes())

    def at_end(self, clean_up: Callable[[], None]) -> None:
        self._stack.callback(clean_up)

    def start(self, cluster: Some) -> Some:
        """Runs a further cluster until the scenario ends."""
        self._stack.enter_context(cluster)
        return cluster

    @functools.cached_property
    def kafka(self) -> Kafka:
        return self._stack.enter_context(Kafka(self.folder / "kafka"))

    @functools.cached_property
    def rivven(self) -> Rivven:
        return self._stack.enter_context(Rivven(self.folder / "rivven-node", self.node_program))


def discover() -> dict[str, Callable[[Stage], None]]:
    """The scenarios by SUITE/SCENARIO."""
    found: dict[str, Callable[[Stage], None]] = {}
    for module in pkgutil.iter_modules(__path__):
        scenarios = getattr(importlib.import_module(f"{__name__}.{module.name}"), "SCENARIOS", {})
        found |= {f"{module.name}/{name}": scenario for name, scenario in scenarios.items()}
    return found
