"""Links that lag, stall, diverge or miss records."""

from collections.abc import Iterator
from contextlib import contextmanager

from ..suites import Stage
from .advice import Advice, Operator, operating, remedy
from .nodes import Nodes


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
