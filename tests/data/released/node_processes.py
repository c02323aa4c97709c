"""Runs the nodes of a release for write.py."""

import json
import signal
import struct
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

NODES = (1, 2, 3)
# Raft membership stores the cluster addresses, so the test uses these ports too.
CLUSTER_PORT, CLIENT_PORT, ADMIN_PORT, SASL_PORT = 10224, 10210, 10220, 10230
CLIENT: dict[str, Any] = {
    "bootstrap.servers": ",".join(f"127.0.0.1:{CLIENT_PORT + n}" for n in NODES),
    "log_level": 0,
}
TIMEOUT_SECONDS = 180
BUCKET, BACKUP_KEY = "bucket", "backup.key"


def wait_until(what: str, holds: Callable[[], bool], pause: float = 0.5) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not holds():
        if time.monotonic() > deadline:
            sys.exit(f"timed out: {what}")
        time.sleep(pause)


class Cluster:
    """Three node processes with their files below one directory."""

    def __init__(self, binary: str, root: Path) -> None:
        self.binary = binary
        self.root = root
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        (root / "secret").write_text("a secret for tests on loopback")
        (root / BACKUP_KEY).write_text("the key of the backups in a test fixture")

    def configure(self, has_logins: bool) -> None:
        seeds = json.dumps([f"127.0.0.1:{CLUSTER_PORT + n}" for n in NODES])
        for n in NODES:
            logins = f"""listeners:
    - {{ name: default, addr: "127.0.0.1:{CLIENT_PORT + n}", protocol: plaintext }}
    - {{ name: sasl, addr: "127.0.0.1:{SASL_PORT + n}", protocol: sasl_plaintext }}
  access: {{ acls: enforce, super_users: ["User:ANONYMOUS"] }}
  admin: {{ login: false }}
  bucket: {{ directory: {BUCKET}, backup_key_file: {BACKUP_KEY}, retry_window_secs: 0 }}"""
            self.config(n).write_text(f"""cluster:
  node_id: node-{n}
  rack: node-{n}
  data_dir: node-{n}/data
  {logins if has_logins else f"client_addr: 127.0.0.1:{CLIENT_PORT + n}"}
  cluster_addr: 127.0.0.1:{CLUSTER_PORT + n}
  admin_addr: 127.0.0.1:{ADMIN_PORT + n}
  seeds: {seeds}
  security: {{ mode: shared_secret, secret_file: secret }}
  raft:
    heartbeat_interval_ms: 300
    election_timeout_min_ms: 2000
    election_timeout_max_ms: 4000
  swim: {{ ping_interval_ms: 500, ping_timeout_ms: 250, suspicion_multiplier: 10 }}
""")

    def config(self, node: int) -> Path:
        return self.root / f"node-{node}.yaml"

    def status(self, node: int) -> dict[str, Any]:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://127.0.0.1:{ADMIN_PORT + node}/status", timeout=5) as response:
                return dict(json.load(response))
        except OSError:
            return {}

    def start(self) -> None:
        self.configure(has_logins=True)
        for n in NODES:
            self.spawn(n)
        self.wait_healthy()

    def spawn(self, node: int) -> None:
        with (self.root / f"node-{node}.log").open("ab") as log:
            command = [self.binary, "--config", str(self.config(node))]
            self.processes[node] = subprocess.Popen(command, stderr=log)

    def run(self, words: str) -> Any:
        """Runs a command against node-1, and returns its JSON output."""
        addresses = {
            "RIVVEN_ADMIN": f"127.0.0.1:{ADMIN_PORT + 1}",
            "RIVVEN_BOOTSTRAP": f"127.0.0.1:{CLIENT_PORT + 1}",
        }
        command = [self.binary, *words.split(), "--json"]
        return json.loads(subprocess.check_output(command, env=addresses))

    def check_open(self, ids: list[str]) -> None:
        """Exits unless the coordinator has just these transactions open."""
        listed = self.run("transaction list --state Ongoing")
        if sorted(each["transactional_id"] for each in listed) != ids:
            sys.exit(f"{ids} should be open: {listed}")

    def wait_healthy(self) -> None:
        wait_until("health", lambda: all(self.status(n).get("health") == "healthy" for n in NODES))

    def stop(self, node: int, how: signal.Signals) -> None:
        process = self.processes.pop(node)
        process.send_signal(how)
        if process.wait(TIMEOUT_SECONDS) != 0 and how == signal.SIGTERM:
            sys.exit(f"node-{node} did not stop cleanly")

    def stop_all(self, how: signal.Signals) -> None:
        for node in list(self.processes):
            self.stop(node, how)

    def snapshot(self, program: str) -> None:
        """Has every stopped node snapshot both Raft groups."""
        self.configure(has_logins=False)  # An embedded node has no listeners and no bucket.
        files = [(n, f"{group}-*.snap") for n in NODES for group in (0, 1)]
        command = [program, *(str(self.config(n)) for n in NODES)]
        with subprocess.Popen(command, stdin=subprocess.PIPE) as process:
            wait_until(
                "snapshots",
                lambda: all(any((self.root / f"node-{n}").rglob(name)) for n, name in files),
            )
        if process.returncode != 0:
            sys.exit("the snapshot program failed")

    def back_up(self) -> None:
        """Backs every stopped node up."""
        for n in NODES:
            command = ["backup", "create", f"backups/node-{n}", "--config", str(self.config(n))]
            subprocess.run([self.binary, *command], cwd=self.root, check=True)

    def stored_records(self, marker: bytes) -> list[int]:
        """The number of records in each replica whose segments contain `marker`."""
        counts = []
        for folder in self.root.glob("node-*/data/logs/*/"):
            try:
                log = b"".join(file.read_bytes() for file in sorted(folder.glob("*.log")))
            except FileNotFoundError:  # The cleaner has just replaced a segment.
                continue
            if marker in log:
                counts.append(count_records(log))
        return counts


def count_records(log: bytes) -> int:
    """Adds up the record counts in the headers of record batches."""
    header = struct.Struct(">8xi45xi")
    position = total = 0
    while position + header.size <= len(log):
        length, count = header.unpack_from(log, position)
        position += 12 + length
        total += count
    return total
