"""A bucket that is away or damaged. It is a directory here."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..buckets.nodes import DELETION_SECONDS, TIERED, large, wait_until_tiered
from ..mirroring.link import expect
from ..suites import Stage
from .advice import KEPT, Advice, Operator, operating, remedy
from .nodes import Nodes, file_with, flip_a_bit

NUMBERS = range(500)
# A part of the record in the middle.
MIDDLE = b"%10d" % 250 * 3


def _node(stage: Stage, name: str = "nodes") -> Nodes:
    (stage.folder / "bucket").mkdir(exist_ok=True)
    return Nodes(stage, 1, name, bucket={"directory": "../bucket", "retry_window_secs": 0})


def _damage(stage: Stage) -> tuple[Path, bytes]:
    """Returns the object, and its intact content."""
    file = file_with(stage.folder / "bucket", "*", MIDDLE)
    intact = file.read_bytes()
    flip_a_bit(file, MIDDLE)
    return file, intact


def _tier(operator: Operator) -> None:
    operator.create("history", 1, TIERED)
    for part in (NUMBERS[:200], NUMBERS[200:300], NUMBERS[300:]):
        operator.write(large("history", part))
        wait_until_tiered(operator, "history")


@remedy("disk_full")
def full_disk_local_retention(stage: Stage) -> None:
    numbers = range(4000)
    nodes = _node(stage)
    nodes.use_small_disk(1)
    with operating(stage, nodes) as operator:
        operator.create("history", 1, {"remote.storage.enable": "true", "retention.ms": "-1"})
        operator.write(large("history", numbers))
        nodes.fill_disk(1, 6 << 20)
        advice = operator.finds("disk_full")
        advice.follow("topic alter TOPIC --set local.retention.ms=1h", TOPIC="history")
        advice.ends()
        operator.expect_numbers("history", numbers)


def _meet_the_damage(stage: Stage, operator: Operator) -> Advice:
    reader = f"topic consume history --from-beginning --until-end -b {operator.ours.bootstrap}"
    stage.processes.start([stage.node_program, *reader.split()], stage.folder / "reader.log")
    return operator.finds("bucket_damaged")


@remedy("bucket_damaged")
def put_an_object_back(stage: Stage) -> None:
    with operating(stage, _node(stage)) as operator:
        _tier(operator)
        file, intact = _damage(stage)
        _meet_the_damage(stage, operator).says("Put the object back")
        stage.processes.kill_all()
        file.write_bytes(intact)
    operator.expect_numbers("history", NUMBERS)


@remedy("bucket_damaged")
def skip_an_object(stage: Stage) -> None:
    with operating(stage, _node(stage)) as operator:
        _tier(operator)
        _damage(stage)
        advice = _meet_the_damage(stage, operator)
        first = int(advice.names(r"from offset (\d+)"))
        end = int(advice.names(r"before offset (\d+)"))
        step = "bucket skip TOPIC -p PARTITION --offset OFFSET"
        advice.follow(step, "--yes", TOPIC="history", PARTITION=0, OFFSET=first)
    operator.expect_numbers("history", [n for n in NUMBERS if not first <= n < end])


def _wait_until_unnamed(operator: Operator, name: str) -> None:
    operator.until(f"no finding names {name}", lambda: name not in str(operator.findings()))


@remedy("bucket_damaged")
def give_up_the_history_of_a_lost_bucket(stage: Stage) -> None:
    """More partitions lose their history than the list of damage has room for."""
    topics = [f"history{number}" for number in range(27)]
    with operating(stage, _node(stage)) as operator:
        for topic in topics:
            operator.create(topic, 1, TIERED)
            operator.add(topic, range(3))
        for topic in topics:
            wait_until_tiered(operator, topic)
        shutil.rmtree(stage.folder / "bucket")
        operator.run("bucket accept --yes")
        for _ in topics:
            advice = operator.finds("bucket_damaged")
            topic = advice.names(r"(history\d+)-0")
            step = "bucket skip TOPIC -p PARTITION --offset OFFSET"
            advice.follow(step, "--yes", TOPIC=topic, PARTITION=0, OFFSET=0)
            _wait_until_unnamed(operator, f"{topic}-0")
        operator.run("backup create", (0, 3))
        operator.run("backup verify")
    operator.add(topics[-1], [3])
    operator.expect_numbers(topics[-1], [3])


def _take_a_damaged_backup(stage: Stage, operator: Operator) -> None:
    operator.create("plain", 1, {"retention.ms": "-1"})
    for part in (NUMBERS[:200], NUMBERS[200:300], NUMBERS[300:]):
        operator.write(large("plain", part))
        operator.run("backup create")
    _damage(stage)


@remedy("bucket_damaged")
def replace_a_damaged_backup(stage: Stage) -> None:
    with operating(stage, _node(stage)) as operator:
        _take_a_damaged_backup(stage, operator)
        operator.run("backup verify", [3])
        advice = operator.finds("bucket_damaged")
        advice.says("take a new backup, and prune the damaged one")
        operator.run("backup create")
        operator.run("backup prune --keep 1 --yes")
        advice.ends(DELETION_SECONDS)
        operator.run("backup restore --topic plain --as again")
        operator.expect_numbers("again", NUMBERS)


@contextmanager
def _stalled_restore(stage: Stage) -> Iterator[tuple[Operator, Advice]]:
    with operating(stage, _node(stage)) as old:
        _take_a_damaged_backup(stage, old)
    old.ours.kill(1)
    new = Operator(stage, _node(stage, "new"))
    restore = ["backup", "restore", "--admin", new.ours.admin_addresses[1]]
    stage.processes.start([stage.node_program, *restore], stage.folder / "restore.log")
    yield new, new.finds("restore_stalled")
    new.wait_until_healthy()
    new.expect_numbers(KEPT, range(100))


@remedy("restore_stalled")
def restore_without_the_damaged_records(stage: Stage) -> None:
    with _stalled_restore(stage) as (operator, advice):
        said = advice.follow("backup restore --accept-loss", exits=[3])
    expect(f"the lost offsets are in {said!r}", "200 to 299" in said, True)
    operator.expect_numbers("plain", [*NUMBERS[:200], *NUMBERS[300:]])


@remedy("restore_stalled")
def restore_another_backup(stage: Stage) -> None:
    with _stalled_restore(stage) as (operator, advice):
        advice.follow("backup cancel-restore", "--yes")
        advice.ends()
        advice.says("delete the topics that it has left")
        for topic in operator.topics():
            operator.run(f"topic delete {topic} --yes")
        oldest = operator.run("backup list").splitlines()[1].split()[0]
        operator.run(f"backup restore --id {oldest}")
    operator.expect_numbers("plain", NUMBERS[:200])


@remedy("bucket_failing", "backup_failed", "backup_too_old")
def mend_the_bucket(stage: Stage) -> None:
    with operating(stage, _node(stage)) as operator:
        operator.run("backup create")
        operator.run("backup schedule --every 1m --keep 3")
        away = (stage.folder / "bucket").rename(stage.folder / "away")
        (stage.folder / "bucket").touch()
        failing = operator.finds("bucket_failing")
        failing.follow("bucket status")
        operator.finds("backup_too_old", 180).follow("bucket status")
        failed = operator.finds("backup_failed", DELETION_SECONDS)
        failing.says("Mend the bucket")
        (stage.folder / "bucket").unlink()
        away.rename(stage.folder / "bucket")
        failing.ends()
        failed.follow("backup create")
    operator.run("backup verify")


@remedy("bucket_failing")
def do_without_the_bucket(stage: Stage) -> None:
    with operating(stage, _node(stage)) as operator:
        operator.run("backup create")
        operator.run("backup schedule --every 1h --keep 3")
        operator.ours.restart(1, bucket=None)
        operator.finds("bucket_failing").follow("bucket give-up", "--yes")
