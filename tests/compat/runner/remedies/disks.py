"""Full disks, and logs that are damaged, misplaced or cannot be removed."""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from ..buckets.nodes import large
from ..mirroring.link import expect
from ..suites import Stage
from .advice import KEPT, Advice, Operator, operating, remedy
from .nodes import Nodes, file_with, flip_a_bit, replace

OLD = range(4000)
NEW = range(4000, 4010)


@contextmanager
def _full_disk(stage: Stage, size: int = 1) -> Iterator[tuple[Operator, Advice]]:
    """The topic `big` has 40 MB that are years old, and then some new records."""
    nodes = Nodes(stage, size)
    nodes.use_small_disk(1)
    with operating(stage, nodes) as operator:
        operator.run("balancer off")
        operator.run("cluster config set retention.ms=-1")
        operator.create_on("big", [1])
        operator.write(large("big", OLD))
        operator.add("big", NEW)
        nodes.fill_disk(1, 6 << 20)
        advice = operator.finds("disk_full")
        yield operator, advice
        advice.ends()


def _expect_new_records(operator: Operator) -> None:
    expect(
        "the newest records",
        [int(r.key or -1) for r in operator.read("big")][-len(NEW) :],
        list(NEW),
    )


@remedy("disk_full")
def full_disk_delete_topic(stage: Stage) -> None:
    with _full_disk(stage) as (_, advice):
        advice.follow("topic delete TOPIC", "--yes", TOPIC="big")


@remedy("disk_full")
def full_disk_delete_records(stage: Stage) -> None:
    with _full_disk(stage) as (operator, advice):
        advice.follow("topic delete-records TOPIC --older-than 7d", "--yes", TOPIC="big")
    operator.expect_numbers("big", NEW)


@remedy("disk_full")
def full_disk_topic_retention(stage: Stage) -> None:
    with _full_disk(stage) as (operator, advice):
        advice.follow("topic alter TOPIC --set retention.ms=7d", "--yes", TOPIC="big")
    _expect_new_records(operator)


@remedy("disk_full")
def full_disk_cluster_retention(stage: Stage) -> None:
    with _full_disk(stage) as (operator, advice):
        advice.follow("cluster config set retention.ms=7d", "--yes")
    _expect_new_records(operator)


@remedy("disk_full")
def full_disk_reassign(stage: Stage) -> None:
    with _full_disk(stage, 3) as (operator, advice):
        advice.follow("topic reassign TOPIC N NODE...", TOPIC="big", N=0, NODE="node-2")
    operator.expect_numbers("big", [*OLD, *NEW])


@remedy("cleaner_behind")
def cleaner_gets_space(stage: Stage) -> None:
    nodes = Nodes(stage, 1)
    nodes.use_small_disk(1)
    with operating(stage, nodes) as operator:
        operator.create("table", 1, {"retention.ms": "-1"})
        operator.write(large("table", [0, *OLD]))
        filler = nodes.fill_disk(1, 1 << 20)
        operator.set_config("topic", "table", "max.compaction.lag.ms", "1000")
        operator.set_config("topic", "table", "cleanup.policy", "compact")
        advice = operator.finds("cleaner_behind")
        advice.says("If it lacks disk space, free some")
        filler.unlink()
        advice.ends()
        operator.expect_numbers("table", OLD)


@remedy("storage_failed")
def salvage_the_only_replica(stage: Stage) -> None:
    nodes = Nodes(stage, 1)
    with operating(stage, nodes) as operator:
        operator.create("lone", 1)
        for number in (500, 501, 502):
            operator.add("lone", [number])
        nodes.stop(1)
        flip_a_bit(file_with(nodes.data(1), "*.log", b"record-501"), b"record-501")
        nodes.start(1)
        advice = operator.finds("storage_failed")
        nodes.stop(1)
        advice.follow("debug log salvage", f"{nodes.data(1)} lone-0 --yes")
        nodes.start(1)
        advice.ends()
        operator.expect_numbers("lone", [500, 502])


@remedy("storage_failed", "corruption_found")
def start_the_intact_replica(stage: Stage) -> None:
    nodes = Nodes(stage)
    with operating(stage, nodes) as operator:
        operator.create_on("pair", [2, 3], {"min.insync.replicas": "2"})
        operator.add("pair", range(500, 510))
        nodes.stop(3)
        nodes.stop(2)
        flip_a_bit(file_with(nodes.data(2), "*.log", b"record-501"), b"record-501")
        nodes.start(2)
        advice = operator.finds("storage_failed")
        advice.says("Start any other replicas")
        nodes.start(3)
        advice.ends()
        operator.finds("corruption_found").says("After a minute the finding becomes a notice")
    operator.expect_numbers("pair", range(500, 510))


def dumped_numbers(advice: Advice, printed: str, **values: object) -> list[int]:
    lines = advice.follow(printed, "--json", (0,), **values).splitlines()
    return [int(json.loads(line)["key"]) for line in lines]


@contextmanager
def _older_metadata(stage: Stage) -> Iterator[tuple[Operator, Advice]]:
    """The metadata lacks the topic `late`. The right `raft` directory is in `right`."""
    nodes = Nodes(stage, 1)
    with operating(stage, nodes) as operator:
        raft = nodes.data(1) / "raft"
        nodes.stop(1)
        shutil.copytree(raft, stage.folder / "older")
        operator.revive(1)
        operator.create("late", 1)
        operator.add("late", range(10))
        nodes.stop(1)
        shutil.copytree(raft, stage.folder / "right")
        replace(raft, stage.folder / "older")
        nodes.start(1)
        advice = operator.finds("logs_set_aside")
        yield operator, advice
        advice.ends()


@remedy("logs_set_aside")
def put_the_raft_directory_back(stage: Stage) -> None:
    with _older_metadata(stage) as (operator, advice):
        advice.says("stop it, put the right one back, and start it")
        operator.ours.stop(1)
        replace(operator.ours.data(1) / "raft", stage.folder / "right")
        operator.revive(1)
    operator.expect_numbers("late", range(10))


@remedy("logs_set_aside")
def read_and_delete_a_set_aside_log(stage: Stage) -> None:
    with _older_metadata(stage) as (operator, advice):
        [folder] = (operator.ours.data(1) / "logs/set-aside").iterdir()
        expect("the log", dumped_numbers(advice, "debug log dump DIR", DIR=folder), list(range(10)))
        advice.says("Then delete the directory")
        shutil.rmtree(folder)


@remedy("log_removal_failing")
def mend_the_permissions(stage: Stage) -> None:
    nodes = Nodes(stage, 1)
    # In a namespace without mapped users, permissions apply to root too.
    nodes.prefixes[1] = ["unshare", "--user"]
    with operating(stage, nodes) as operator:
        operator.create("gone", 1)
        operator.add("gone", [500])
        logs = nodes.data(1) / "logs"
        logs.chmod(0o500)
        operator.run("topic delete gone --yes")
        advice = operator.finds("log_removal_failing")
        advice.says("Fix the disk or the permissions")
        logs.chmod(0o700)
        advice.ends()
        operator.until(f"only {KEPT} has a log", lambda: len(list(logs.rglob("*.log"))) == 1)
