"""Any number of nodes on loopback, in three racks with one voter each."""

import json
import secrets
import shutil
import time
from http.client import HTTPConnection
from pathlib import Path
from types import TracebackType
from typing import Any

from kafka_bench import machine
from kafka_bench.brokers import RivvenBrokers
from runner.clusters import HOST, NODES, START_SECONDS, count_brokers, free_port
from runner.processes import wait_until

Line = dict[str, object]


def figure(case: str, metric: str, value: float, unit: str, at_most: float | None = None) -> Line:
    line: Line = {"case": case, "metric": metric, "value": round(value, 2), "unit": unit}
    return line if at_most is None else line | {"target": at_most, "ok": value <= at_most}


def rack(node: int) -> int:
    return node % len(NODES)


class Nodes(RivvenBrokers):
    HAS_RACKS = True

    def __init__(self, folder: Path, program: Path, count: int, preset: str = "lan") -> None:
        super().__init__(folder, program)
        self.nodes = tuple(range(1, count + 1))
        self._preset = preset
        # Each node fills its journal with zeros at its first write, and all share one disk.
        self._journal_mib = max(1, min(32, 200 // count))
        self._client_ports, self._peer_ports, self._admin_ports = (
            {node: free_port() for node in self.nodes} for _ in range(3)
        )

    def _configure(self) -> None:
        (self.folder / "secret").touch(mode=0o600)
        (self.folder / "secret").write_text(secrets.token_hex(32))
        seeds = json.dumps([f"{HOST}:{self._peer_ports[node]}" for node in NODES])
        for node in self.nodes:
            place = f"\n  rack: rack-{rack(node)}" if self.HAS_RACKS else ""
            self._file(node).write_text(f"""cluster:
  node_id: node-{node}{place}
  preset: {self._preset}
  data_dir: data-{node}
  client_addr: {self.address(node)}
  cluster_addr: {HOST}:{self._peer_ports[node]}
  admin_addr: {HOST}:{self._admin_ports[node]}
  replication: {{ journal_bytes: {self._journal_mib}MiB }}
  seeds: {seeds}{self.SETTINGS}""")

    @property
    def bootstrap(self) -> str:
        return ",".join(self.address(node) for node in NODES if node in self._running)

    def port(self, node: int) -> int:
        return self._client_ports[node]

    def wait_until_ready(self) -> None:
        """Waits until every node has listed all as active. It asks few, to leave them the CPU."""
        waiting = list(self._running)

        def is_ready() -> bool:
            self.check_running()
            while waiting and count_brokers(self.port(waiting[-1])) == len(self._running):
                waiting.pop()
            return not waiting

        wait_until(f"the nodes in {self.folder} are ready", is_ready, START_SECONDS)

    def kill_together(self, nodes: list[int]) -> None:
        for node in nodes:
            self._running[node].kill()
        for node in nodes:
            self.kill(node)

    def admin_text(self, node: int, path: str) -> str:
        connection = HTTPConnection(HOST, self._admin_ports[node], timeout=30)
        try:
            connection.request("GET", path)
            return connection.getresponse().read().decode()
        finally:
            connection.close()

    def admin(self, node: int, path: str) -> Any:
        return json.loads(self.admin_text(node, path))

    def status(self) -> Any:
        return self.admin(min(self._running), "/status")

    def controller(self) -> int:
        return int(self.status()["controller"].removeprefix("node-"))

    def cpu_of(self, node: int) -> float:
        return machine.cpu_seconds(self._running[node].pid)

    def percent_of_a_core(self, seconds: float) -> dict[int, float]:
        """What each node uses during the next `seconds`."""
        before = {node: self.cpu_of(node) for node in self._running}
        time.sleep(seconds)
        self.check_running()
        return {node: (self.cpu_of(node) - at) / seconds * 100 for node, at in before.items()}

    def logged(self, text: str) -> int:
        return sum(self.log(node).read_text().count(text) for node in self.nodes)

    def __exit__(
        self, kind: object, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._processes.kill_all()
        for node in self.nodes:
            shutil.rmtree(self.folder / f"data-{node}", ignore_errors=True)
