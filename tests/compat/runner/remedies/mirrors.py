"""Links that lag, stall, diverge or miss records."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from subprocess import CompletedProcess

from ..buckets.nodes import large
from ..frameworks.client import Record, latest
from ..mirroring.link import command, expect
from ..suites import Stage
from .advice import ANY_EXIT, Advice, Operator, operating, remedy
from .nodes import Nodes

PROMPT_CLEANING = {
    "segment.ms": "1000",
    "min.cleanable.dirty.ratio": "0.00001",
    "delete.retention.ms": "500",
}


@contextmanager
def _linked(stage: Stage, size: int = 1) -> Iterator[tuple[Operator, Operator]]:
    """Yields the source and the target. The link `old` has copied ten records of `orders`."""
    source = Operator(stage, Nodes(stage, size, "source"))
    source.create_on("orders", list(source.ours.nodes[:2]))
    source.add("orders", range(10))
    with operating(stage, Nodes(stage, 1)) as target:
        target.run(f"mirror add old --from {source.ours.bootstrap}")
        target.run("mirror status old --wait")
        yield source, target


@remedy("mirror_behind", "mirror_left_behind")
def resume_and_remove_a_link(stage: Stage) -> None:
    with _linked(stage) as (source, target):
        target.run("mirror pause old")
        source.add("orders", range(10, 20))
        advice = target.finds("mirror_behind")
        advice.follow("mirror resume LINK", LINK="old")
        advice.ends()
        target.run("mirror promote old")
        source.add("orders", [20])
        target.finds("mirror_left_behind").follow("mirror remove LINK", "--yes", LINK="old")
    target.expect_numbers("orders", range(20))


@remedy("mirror_stalled")
def exclude_a_topic_mend_the_source_and_fail_over(stage: Stage) -> None:
    with _linked(stage) as (source, target):
        target.create("both", 1)
        target.add("both", [1])
        source.create("both", 1)
        advice = target.finds("mirror_stalled")
        advice.follow("mirror change", "old --exclude-topics both")
        advice.ends()

        source.ours.kill(1)
        target.finds("mirror_stalled").says("The link then goes on by itself")
        source.revive(1)
        source.add("orders", range(10, 20))
        advice.ends()
        target.run("mirror status old --wait")

        source.ours.kill(1)
        target.finds("mirror_stalled").follow("mirror failover LINK", "--yes", LINK="old")
    target.add("orders", [20])
    target.expect_numbers("orders", range(21))
    target.expect_numbers("both", [1])


@remedy("disk_full")
def full_disk_retention_at_the_source(stage: Stage) -> None:
    source = Operator(stage, Nodes(stage, 1, "source"))
    source.create("big", 1, {"retention.ms": "-1", "segment.bytes": str(1 << 20)})
    source.write(large("big", range(4000)))
    source.add("big", [4000])
    nodes = Nodes(stage, 1)
    nodes.use_small_disk(1)
    with operating(stage, nodes) as target:
        target.run(f"mirror add old --from {source.ours.bootstrap}")
        target.run("mirror status old --wait")
        nodes.fill_disk(1, 6 << 20)
        advice = target.finds("disk_full")
        source.add("big", [4001])
        advice.says("A mirror topic follows its source, so shorten the retention there")
        source.run("topic alter big --set retention.ms=7d --yes")
        advice.ends()
        target.run("mirror status old --wait")
        expect("the copy", target.log("big"), source.log("big"))
        expect("the newest record", target.read("big")[-1].key, b"4001")


@remedy("disk_full")
def full_disk_loses_the_cut(stage: Stage) -> None:
    """The deletion frees too little, so the link gets no cut that has the job's output."""
    source = Operator(stage, Nodes(stage, 1, "source"))
    for topic in ("in", "out"):
        source.create(topic, 1)
    source.add("in", range(10))
    nodes = Nodes(stage, 1, bucket={"directory": str(stage.folder / "bucket")})
    (stage.folder / "bucket").mkdir()
    nodes.use_small_disk(1)
    with operating(stage, nodes) as target:
        target.run(f"mirror add old --from {source.ours.bootstrap}")
        target.run("mirror status old --wait")
        target.until("a backup succeeds", lambda: _run(target, "backup create").returncode == 0)
        filler = nodes.fill_disk(1, 6 << 20)
        advice = target.finds("disk_full")
        source.add("out", range(5))
        source.delete_records("in", 5)
        target.until("the copy has followed", lambda: target.start_offsets("in")["in", 0] == 5)
        source.ours.kill(1)
        filler.unlink()
        advice.ends()
        for line in ("backup create", "mirror failover old --whole-transactions --yes"):
            refusal = _run(target, line)
            is_explained = "in-0 has deleted records" in refusal.stderr
            expect(f"{line}: {refusal.stderr}", (refusal.returncode, is_explained), (1, True))
        target.run("mirror failover old --yes")
        target.finds("backup_failed").follow("backup create")
    target.expect_numbers("in", range(5, 10))


def _run(operator: Operator, line: str) -> CompletedProcess[str]:
    return command(operator.ours, *line.split(), exits=ANY_EXIT)


def _diverge(source: Operator, target: Operator) -> Advice:
    """The source loses the records 10 to 19, and gets the record 500 instead."""
    source.ours.stop(2)
    source.add("orders", range(10, 20))
    target.until("the records are copied", lambda: target.end("orders") == 20)
    source.ours.kill(1)
    source.ours.start(2)
    source.ours.wait_until_ready()
    source.finds("partition_offline").follow("topic elect-unclean TOPIC", "--yes", TOPIC="orders")
    source.add("orders", [500])
    return target.finds("mirror_needs_resync")


@remedy("mirror_needs_resync")
def resync_a_link(stage: Stage) -> None:
    with _linked(stage, 3) as (source, target):
        advice = _diverge(source, target)
        advice.follow("mirror resync old", "--yes")
        advice.ends()
        target.run("mirror status old --wait")
    target.expect_numbers("orders", [*range(10), 500])


@remedy("mirror_needs_resync")
def keep_what_the_source_has_lost(stage: Stage) -> None:
    with _linked(stage, 3) as (source, target):
        _diverge(source, target).follow("mirror failover LINK", "--yes", LINK="old")
    target.expect_numbers("orders", range(20))


@remedy("mirror_needs_resync")
def repeat_a_missed_deletion_and_fail_back(stage: Stage) -> None:
    deletion = [Record("table", b"deleted", None)]
    with _linked(stage) as (source, target):
        source.create("table", 1, {"cleanup.policy": "compact"} | PROMPT_CLEANING)
        source.write(Record("table", key, b"value") for key in (b"deleted", b"kept"))
        target.until("the values are copied", lambda: _live_keys(target) >= {b"deleted", b"kept"})
        target.ours.stop(1)
        source.write(deletion)

        def has_dropped_the_tombstone() -> bool:
            source.write([Record("table", b"clock", b"%f" % time.time())])
            return b"deleted" not in latest(source.read("table"))

        source.until("the tombstone is dropped", has_dropped_the_tombstone)
        source.run("topic alter table --set delete.retention.ms=1d --yes")
        target.revive(1)
        target.finds("mirror_needs_resync")
        warning = _run(target, "mirror failover old --yes").stderr
        expect(warning, "Repeat the missed deletions here before you reverse" in warning, True)
        expect("the key before that", b"deleted" in _live_keys(target), True)
        target.write(deletion)

        source.run(f"mirror reverse back --from {target.ours.bootstrap} --yes")
        source.run("mirror promote back")
        for side in (source, target):
            expect("the keys", _live_keys(side), {b"clock", b"kept"})
        target.run("mirror remove old --yes")


def _live_keys(operator: Operator) -> set[bytes | None]:
    records = latest(operator.read("table"))
    return {key for key, record in records.items() if record.value is not None}
