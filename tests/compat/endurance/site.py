"""A cluster from `rivven-node setup`: TLS, logins and ACLs, three racks, and a bucket."""

import json
import subprocess
from collections.abc import Container
from pathlib import Path
from typing import Any

from runner.buckets.seaweed import BUCKET, KEY_ID, SECRET
from runner.clusters import HOST, free_port
from runner.processes import Failure, Process, tail
from runner.suites import Stage

RACKS = ("a", "b", "c")
# The user of all applications. It has rights only for the names that start with PREFIX.
USER = "app"
PREFIX = "app-"
PASSWORD = "the password of the applications"
COMMAND_SECONDS = 600
# Slow heartbeats keep the load light, and long timeouts allow for a busy machine. The small
# journal reaches its final size during the warm-up.
SETTINGS = """
  swim: { ping_interval_ms: 1000, ping_timeout_ms: 500 }
  raft:
    heartbeat_interval_ms: 400
    election_timeout_min_ms: 2000
    election_timeout_max_ms: 4000
  session: { heartbeat_interval_ms: 1000, timeout_ms: 9000 }
  replication: { fetch_interval_ms: 250, journal_bytes: 2097152 }
"""


class Site:
    """The nodes are numbered from 1. They start with `program`, and so do the commands."""

    def __init__(self, stage: Stage, name: str, size: int, program: Path) -> None:
        self._stage = stage
        self.name = name
        self.folder = stage.folder / name
        self.nodes = range(1, size + 1)
        self.program = program
        self.running: dict[int, Process] = {}
        self.client_file = self.folder / "client/client.yaml"

    def form(self, bucket_port: int, prefix: str) -> None:
        setup: list[str | Path] = [self.program, "setup", "--out", self.folder]
        setup += [f"--node=node-{node}={HOST}" for node in self.nodes]
        setup += ["--ports", ",".join(str(free_port()) for _ in range(3 * len(self.nodes)))]
        subprocess.run(setup, check=True, stdout=subprocess.DEVNULL)
        for name, secret in (
            ("s3", SECRET),
            ("backups", "one key for all sites" * 2),
            (USER, PASSWORD),
        ):
            (self.folder / f"{name}.secret").touch(mode=0o600)
            (self.folder / f"{name}.secret").write_text(secret)
        for node in self.nodes:
            with self._file(node).open("a") as file:
                file.write(f"""  rack: {self.rack(node)}{SETTINGS}  bucket:
    url: s3://{BUCKET}/{prefix}
    endpoint: http://{HOST}:{bucket_port}
    access_key_id: {KEY_ID}
    secret_access_key_file: ../s3.secret
    backup_key_file: ../backups.secret
    retry_window_secs: 60
""")
            self.start(node)
        self.wait_until_healthy()

    def rack(self, node: int) -> str:
        return RACKS[(node - 1) % len(RACKS)]

    def _file(self, node: int) -> Path:
        return self.folder / f"node-{node}/node.yaml"

    def _log(self, node: int) -> Path:
        return self.folder / f"node-{node}.log"

    def data(self, node: int) -> Path:
        return self.folder / f"node-{node}/data"

    def start(self, node: int) -> None:
        command: list[str | Path] = [self.program, "--config", self._file(node)]
        self.running[node] = self._stage.processes.start(command, self._log(node))

    def stop(self, node: int) -> None:
        process = self.running.pop(node)
        process.terminate()
        if process.wait(COMMAND_SECONDS) != 0:
            raise Failure(f"a stop ended with {process.returncode}; {tail(self._log(node))}")

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            self.running[node].kill()
        for node in nodes:
            self.running.pop(node).wait()

    def check_nodes(self) -> None:
        for node, process in self.running.items():
            if process.poll() is not None:
                raise Failure(f"a node exited with {process.returncode}; {tail(self._log(node))}")
            if b"panicked at" in self._log(node).read_bytes():
                raise Failure(f"{self._log(node)} has a panic")

    def run(self, line: str, *paths: Path, exits: Container[int] = (0,)) -> str:
        command: list[str | Path] = [self.program, *line.split(), *paths]
        done = subprocess.run(
            [*command, "--client-config", self.client_file],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS,
        )
        if done.returncode not in exits:
            self.check_nodes()
            output = done.stdout + done.stderr
            raise Failure(f"{self.name}: `{line}` exited with {done.returncode}:\n{output}")
        return done.stdout

    def json(self, line: str, exits: Container[int] = (0,)) -> Any:
        return json.loads(self.run(f"{line} --json", exits=exits))

    def wait_until_healthy(self, flags: str = "") -> None:
        names = " ".join(f"--node node-{node}" for node in self.nodes)
        self.run(f"status --wait --timeout 5m {names} {flags}")

    def create_user(self) -> None:
        self.run(f"user create {USER} --new-password-file", self.folder / f"{USER}.secret")

    def upgrade(self, program: Path) -> None:
        """Follows docs/operate/upgrading.md."""
        self.program = program
        for node in self.nodes:
            self.stop(node)
            with self._file(node).open("a") as file:
                file.write("    deleted_topic_grace_secs: 60\n")
            self.start(node)
            self.wait_until_healthy("--only-cluster --ignore version_skew,settings_differ")

    def settings(self) -> dict[str, Any]:
        """For librdkafka, as the applications' user."""
        lines = (self.folder / "client/kcat.conf").read_text().splitlines()
        pairs = dict(line.split("=", 1) for line in lines if not line.startswith("#"))
        return pairs | {
            "sasl.username": USER,
            "sasl.password": PASSWORD,
            "log_level": 0,
            "reconnect.backoff.max.ms": 2000,
        }
