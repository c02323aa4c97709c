"""Our nodes with a bucket, and their operator."""

import json
import re
from collections.abc import Iterable
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from ..clusters import HOST, NODES, Rivven
from ..frameworks.client import Record
from ..mirroring import wire
from ..mirroring.link import Side, command
from ..processes import Failure
from ..suites import Stage
from .seaweed import BUCKET, KEY_ID, SECRET

TIERED = {
    "remote.storage.enable": "true",
    "segment.bytes": str(1 << 20),
    "local.retention.ms": "1000",
    "retention.ms": "-1",
}
EARLIEST_LOCAL = -4
# A cluster that has restarted waits 150 s for a twin before it deletes.
DELETION_SECONDS = 300
FIRST_TIME = 1_700_000_000_000


def large(topic: str, numbers: Iterable[int]) -> list[Record]:
    """Records of 10 kB. Each has its number as its key, and in its timestamp."""
    return [Record(topic, b"%d" % n, b"%10d" % n * 1000, FIRST_TIME + n, 0) for n in numbers]


def look_up(side: Side, topic: str, timestamp: int) -> int:
    return wire.list_offset(lambda: side.cluster.address(side.leader(topic)), topic, timestamp)


def wait_until_tiered(side: Side, topic: str) -> None:
    """Waits until the leader's disk has none of the records."""
    side.until(
        f"{topic} is only in the bucket",
        lambda: look_up(side, topic, EARLIEST_LOCAL) == side.end(topic),
    )


class Nodes(Rivven):
    """`port` is that of the S3 server."""

    def __init__(self, stage: Stage, name: str, port: int, nodes: tuple[int, ...] = NODES) -> None:
        super().__init__(stage.folder / name, stage.node_program)
        self.nodes, self._port = nodes, port

    def _configure(self) -> None:
        super()._configure()
        self.set_secret(SECRET)
        (self.folder / "backup.key").write_text("the same key for all clusters of a scenario")
        for node in self.nodes:
            text = self._file(node).read_text()
            if len(self.nodes) == 1:
                text = re.sub(r"seeds: .*", "mode: standalone", text).replace(
                    "factor: 3", "factor: 1"
                )
            self._file(node).write_text(f"""{text}  bucket:
    url: s3://{BUCKET}/prefix
    endpoint: http://{HOST}:{self._port}
    credentials_file: credentials
    backup_key_file: backup.key
    retry_window_secs: 0
    deleted_topic_grace_secs: 0
""")

    def set_secret(self, secret: str) -> None:
        (self.folder / "credentials").write_text(
            f"[default]\naws_access_key_id={KEY_ID}\naws_secret_access_key={secret}\n"
        )

    def configure(self, node: int, line: str) -> None:
        with self._file(node).open("a") as file:
            file.write(f"  {line}\n")

    def pids(self) -> list[int]:
        return [process.pid for process in self._running.values()]


class Operator(Side):
    def __init__(self, stage: Stage, name: str, port: int, nodes: tuple[int, ...] = NODES) -> None:
        self.ours = stage.start(Nodes(stage, name, port, nodes))
        self.ours.warm_up()
        super().__init__(self.ours)

    def run(self, line: str, says: str = "", exits: Iterable[int] = (0,)) -> str:
        done = command(self.ours, *line.split(), exits=exits)
        if says not in done.stdout + done.stderr:
            raise Failure(f"{line} does not say {says!r}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def add_admin(self, name: str) -> None:
        """Also turns ACLs on. The client stays anonymous, and keeps all rights."""
        self.run(f"user credentials {name} --generate --out {self.ours.folder}/admin")
        access = (
            'access: { admin_user_file: admin, acls: enforce, super_users: ["User:ANONYMOUS"] }'
        )
        for node in self.ours.nodes:
            self.ours.configure(node, access)
            self.ours.configure(node, "admin: { login: false }")
            self.ours.kill(node)
            self.ours.start(node)
        self.recover()

    def restart_with_client(self) -> None:
        """Starts the only node. Until it has registered, it names the address in its data."""
        self.ours.start(1)
        self.until(
            "the node has registered",
            lambda: self.ours.address(1) in self.run("status --json", exits=range(4)),
        )
        super().__init__(self.ours)

    def json(self, line: str) -> Any:
        return json.loads(self.run(f"{line} --json"))

    def api(self, route: str) -> Any:
        with closing(HTTPConnection(self.ours.admin_addresses[1], timeout=10)) as connection:
            connection.request("GET", f"/api/{route}")
            return json.load(connection.getresponse())

    def finds(self, *texts: str) -> None:
        """Waits until `status` has all these texts."""

        def has_all() -> bool:
            shown = self.run("status --json", exits=range(4))
            return all(text in shown for text in texts)

        self.until(f"status shows {texts}", has_all)

    def heals(self) -> None:
        self.until(
            "the bucket has no problem",
            lambda: '"problems":[]' in self.run("bucket status --json", exits=(0, 1)),
        )
