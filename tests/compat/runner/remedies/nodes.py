"""Nodes whose settings, files and processes a scenario can change."""

import json
import os
import secrets
import shutil
import signal
from pathlib import Path
from typing import Any

from ..clusters import HOST, NODES, Rivven, free_port
from ..processes import Command, Failure
from ..suites import Stage

SMALL_DISK_BYTES = 200 << 20
# The arguments are the data directory and the node's command.
MOUNT = f'mkdir -p "$0" && mount -t tmpfs -o size={SMALL_DISK_BYTES} disk "$0" && exec "$@"'


class Nodes(Rivven):
    """A single node is standalone. Of several, the first three are the seeds."""

    def __init__(self, stage: Stage, size: int = 3, name: str = "nodes", **settings: Any) -> None:
        super().__init__(stage.folder / name, stage.node_program)
        self.nodes = tuple(range(1, size + 1))
        self._client_ports = {node: free_port() for node in self.nodes}
        self._peer_ports = {node: free_port() for node in self.nodes}
        self.admin_addresses = {node: f"{HOST}:{free_port()}" for node in self.nodes}
        self.settings = {node: self._defaults(node) | settings for node in self.nodes}
        # What a node's command begins with.
        self.prefixes: dict[int, Command] = {}

    def _defaults(self, node: int) -> dict[str, Any]:
        settings = {
            "node_id": f"node-{node}",
            "data_dir": self.data(node).name,
            "client_addr": self.address(node),
            "cluster_addr": f"{HOST}:{self._peer_ports[node]}",
            "admin_addr": self.admin_addresses[node],
            "security": {"mode": "shared_secret", "secret_file": "secret"},
            "replication": {"journal_bytes": 1 << 20},
        }
        if len(self.nodes) == 1:
            return settings | {"mode": "standalone"}
        # The preset's timeouts allow for a busy machine.
        seeds = [f"{HOST}:{self._peer_ports[seed]}" for seed in NODES]
        return settings | {"seeds": seeds, "preset": "wan"}

    def _configure(self) -> None:
        self.write_secret("secret")

    def write_secret(self, name: str) -> None:
        (self.folder / name).touch(mode=0o600)
        (self.folder / name).write_text(secrets.token_hex(32))

    def _command(self, node: int) -> Command:
        settings = {key: value for key, value in self.settings[node].items() if value is not None}
        self.file(node).write_text(json.dumps({"cluster": settings}))
        return [*self.prefixes.get(node, ()), *super()._command(node)]

    def file(self, node: int) -> Path:
        return self._file(node)

    def data(self, node: int) -> Path:
        return self.folder / f"data-{node}"

    def send(self, node: int, number: signal.Signals) -> None:
        self._running[node].send_signal(number)

    def stop(self, *nodes: int) -> None:
        for node in nodes:
            self.send(node, signal.SIGTERM)
        for node in nodes:
            self._running.pop(node).wait(120)

    def run_until_exit(self, node: int) -> None:
        self.start(node)
        self._running.pop(node).wait(120)

    def restart(self, node: int, **settings: Any) -> None:
        """A setting of None is left out."""
        self.stop(node)
        self.settings[node] |= settings
        self.start(node)

    def destroy(self, node: int) -> None:
        self.kill(node)
        shutil.rmtree(self.data(node))

    def use_small_disk(self, node: int) -> None:
        """The disk ends with the node's process."""
        self.prefixes[node] = [
            "unshare",
            "--map-root-user",
            "--mount",
            "sh",
            "-c",
            MOUNT,
            self.data(node),
        ]

    def fill_disk(self, node: int, free_bytes: int) -> Path:
        """Returns the file that takes the space."""
        data = Path(f"/proc/{self._running[node].pid}/root{self.data(node)}")
        usage = shutil.disk_usage(data)
        if usage.total != SMALL_DISK_BYTES:
            raise Failure(f"node-{node} has no small disk")
        with (data / "filler").open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, usage.free - free_bytes)
        return data / "filler"


def flip_a_bit(file: Path, text: bytes) -> None:
    """Damages the first occurrence of `text`."""
    content = bytearray(file.read_bytes())
    content[content.index(text)] ^= 1
    file.write_bytes(content)


def file_with(folder: Path, pattern: str, text: bytes) -> Path:
    return next(
        path for path in folder.rglob(pattern) if path.is_file() and text in path.read_bytes()
    )


def replace(folder: Path, copy: Path) -> None:
    shutil.rmtree(folder)
    shutil.copytree(copy, folder)
