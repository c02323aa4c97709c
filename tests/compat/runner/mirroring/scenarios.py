"""Which steps run with which source."""

from collections.abc import Callable

from ..clusters import Cluster, Rivven
from ..secured import SecuredKafka, SecuredRivven
from ..suites import Stage
from . import access, cuts, fail_back, groups, jobs, records, stories
from .link import Link
from .oldest import OldestKafka

Step = Callable[[Link], None]
ANY_VERSION: tuple[Step, ...] = (
    records.batches,
    groups.offsets,
    records.topics,
    records.compaction,
    records.starts,
    records.transactions,
    records.producers,
    records.unclean,
    groups.lagging,
)
CURRENT_VERSIONS = (*ANY_VERSION, records.dropped_abort, groups.epochs, groups.queue)


def _run(stage: Stage, source: Cluster, *steps: Step) -> None:
    source.warm_up()
    for step in steps:
        print(f"  {step.__name__}: {step.__doc__}", flush=True)
        link = Link(step.__name__, source, stage.rivven)
        step(link)
        if link.name in link.command("mirror", "status").stdout:
            link.remove()


def from_kafka(stage: Stage) -> None:
    _run(stage, stage.kafka, records.high, *CURRENT_VERSIONS)


def from_oldest_kafka(stage: Stage) -> None:
    _run(stage, stage.start(OldestKafka(stage.folder / "source")), records.high, *ANY_VERSION)


def from_rivven(stage: Stage) -> None:
    source = stage.start(Rivven(stage.folder / "source", stage.node_program))
    _run(stage, source, *CURRENT_VERSIONS, cuts.held_compaction, cuts.deleted_input, fail_back.back)


def _audited(stage: Stage) -> Rivven:
    return stage.start(access.Audited(stage.folder / "rivven-node", stage.node_program))


def secured_kafka(stage: Stage) -> None:
    access.secured(stage.start(SecuredKafka(stage.folder / "source")), _audited(stage))


def secured_rivven(stage: Stage) -> None:
    source = SecuredRivven(stage.folder / "source", stage.node_program)
    access.secured(stage.start(source), _audited(stage))


def streams(stage: Stage) -> None:
    jobs.streams(stage, Link("streams", stage.kafka, stage.rivven))


def flink(stage: Stage) -> None:
    jobs.flink(stage, Link("flink", stage.kafka, stage.rivven))


def one_by_one(stage: Stage) -> None:
    stage.kafka.warm_up()
    stories.one_by_one(Link("shop", stage.kafka, stage.rivven))


def there_and_back(stage: Stage) -> None:
    stories.there_and_back(stage)
