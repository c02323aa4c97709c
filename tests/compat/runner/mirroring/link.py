"""The two clusters of a scenario, and the commands for one link between them."""

import json
import subprocess
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.cimpl import NewTopic

from ..clusters import Cluster, Rivven
from ..frameworks.client import REQUEST_SECONDS, Client, Record, expect_equal
from ..processes import Failure
from . import wire

STEP_SECONDS = 120


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failure(f"{what}: {found!r:.600} instead of {expected!r:.600}")


def numbered(topic: str, numbers: Iterable[int], text: bytes = b"record") -> list[Record]:
    return [Record(topic, b"%d" % n, b"%s-%d" % (text, n), partition=0) for n in numbers]


def command(
    cluster: Rivven, *words: str, exits: Iterable[int] = (0,)
) -> subprocess.CompletedProcess[str]:
    admin = ",".join(cluster.admin_addresses.values())
    variables = {"RIVVEN_ADMIN": admin, "RIVVEN_BOOTSTRAP": cluster.bootstrap}
    done = subprocess.run(
        [cluster.program, *words],
        env=variables,
        input="",
        capture_output=True,
        text=True,
        timeout=2 * STEP_SECONDS,
    )
    shown = f"$ {' '.join(words)}\n{done.stdout}{done.stderr}"
    with (cluster.folder / "commands.log").open("a") as log:
        log.write(shown)
    if done.returncode not in exits:
        raise Failure(f"a command exits with {done.returncode}:\n{shown}")
    return done


class Side(Client):
    """A cluster with its client."""

    def __init__(self, cluster: Cluster, settings: Mapping[str, str] | None = None) -> None:
        super().__init__(cluster, settings)
        self.cluster = cluster

    def until(self, what: str, condition: Callable[[], object]) -> None:
        self.wait_until(what, condition, STEP_SECONDS)

    def nodes(self) -> dict[int, int]:
        """The node of each broker id."""
        brokers = self.admin.list_topics(timeout=REQUEST_SECONDS).brokers.values()
        nodes = {self.cluster.address(node): node for node in self.cluster.nodes}
        return {broker.id: nodes[f"{broker.host}:{broker.port}"] for broker in brokers}

    def broker(self, node: int) -> int:
        return next(broker for broker, its in self.nodes().items() if its == node)

    def leader(self, topic: str) -> int:
        """The node that leads partition 0, or 0 if none does."""
        known = self.admin.list_topics(timeout=REQUEST_SECONDS).topics.get(topic)
        return self.nodes().get(known.partitions[0].leader, 0) if known and known.partitions else 0

    def create_on(
        self, topic: str, nodes: list[int], configs: Mapping[str, str] | None = None
    ) -> None:
        replicas = [[self.broker(node) for node in nodes]]
        config = {"min.insync.replicas": "1", **(configs or {})}
        new = NewTopic(topic, 1, replica_assignment=replicas, config=config)
        self.admin.create_topics([new])[topic].result()
        self.until(f"{topic} has a leader", lambda: self.leader(topic))

    def set_config(self, kind: str, name: str, key: str, value: str) -> None:
        change = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(kind, name, incremental_configs=[change])
        self.admin.incremental_alter_configs([resource])[resource].result()

    def delete_records(self, topic: str, before: int) -> None:
        for deletion in self.admin.delete_records([TopicPartition(topic, 0, before)]).values():
            deletion.result()

    def end(self, topic: str) -> int:
        return self.end_offsets(topic).get((topic, 0), 0)

    def batches(self, topic: str) -> dict[int, bytes]:
        start = self.start_offsets(topic)[topic, 0]
        return wire.batches(
            lambda: self.cluster.address(self.leader(topic)), topic, start, self.end(topic)
        )

    def log(self, *topics: str) -> dict[tuple[str, int, int], Record]:
        """What `read_committed` returns, by topic, partition and offset."""
        return {(r.topic, r.partition, r.offset): r for r in self.read(*topics)}

    def kill(self, node: int) -> None:
        self.cluster.kill(node)
        self.cluster.wait_until_ready()

    def revive(self, node: int) -> None:
        self.cluster.start(node)
        self.recover()

    def recover(self) -> None:
        self.cluster.wait_until_ready()
        self.until("all replicas are in sync", self.is_in_sync)


class Link:
    """It selects the topics whose names begin with its own."""

    def __init__(
        self, name: str, source: Cluster, target: Rivven, login: Mapping[str, str] | None = None
    ) -> None:
        self.name, self.cluster = name, target
        self.source, self.target = Side(source, login), Side(target)

    def command(self, *words: str, exits: Iterable[int] = (0,)) -> subprocess.CompletedProcess[str]:
        """Runs any command against the target."""
        return command(self.cluster, *words, exits=exits)

    def run(self, action: str, *options: str, says: str = "", exits: int = 0) -> None:
        done = self.command("mirror", action, self.name, *options, exits=[exits])
        if says not in done.stdout + done.stderr:
            raise Failure(f"mirror {action} does not say {says!r}:\n{done.stdout}{done.stderr}")

    def add(self, *options: str) -> None:
        self.run(
            "add", "--from", self.source.cluster.bootstrap, "--topics", f"{self.name}*", *options
        )

    def catch_up(self) -> None:
        self.run("status", "--wait")

    def promote(self) -> None:
        self.run("promote", "--timeout", "60s", says="promoted")

    def status(self) -> Any:
        return json.loads(self.command("mirror", "status", self.name, "--json").stdout)

    def reports(self, text: str) -> None:
        """Waits until `mirror status` has this text."""
        self.target.until(
            f"the link reports {text!r}",
            lambda: text in self.command("mirror", "status", self.name, exits=[0, 1]).stdout,
        )

    def finds(self, cause: str) -> None:
        """Waits until `status` has this finding."""
        self.target.until(
            f"status finds {cause}",
            lambda: cause in self.command("status", "--json", exits=range(4)).stdout,
        )

    def expect_copied(self, *topics: str) -> None:
        expect_equal("the records", self.target.log(*topics), self.source.log(*topics))
        expect_equal("the ends", self.target.end_offsets(*topics), self.source.end_offsets(*topics))

    def expect_set_aside(self, value: bytes) -> None:
        """Waits until every replica has kept the value."""

        def is_kept(node: int) -> bool:
            files = (self.cluster.folder / f"data-{node}").glob("**/*truncated*/*/*.log")
            return any(value in file.read_bytes() for file in files)

        self.target.until(f"{value!r} is set aside", lambda: all(map(is_kept, self.cluster.nodes)))

    def remove(self) -> None:
        has_ended = self.status()["state"] in ("promoted", "failed_over")
        self.run("remove", *([] if has_ended else ["--delete-topics", "--yes"]))
