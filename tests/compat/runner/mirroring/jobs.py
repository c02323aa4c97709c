"""Exactly-once jobs move from Kafka with unread input, and must give each result once."""

from collections import Counter

from ..clusters import HOST
from ..frameworks.client import Record, expect_equal
from ..frameworks.exactly_once import USERS, Flink, Streams
from ..frameworks.kills import STEP_SECONDS, Results, tally
from ..frameworks.streams import Application, Workload
from ..processes import Failure, Process, tail
from ..suites import Stage
from ..toolchain import flink_class_path, java
from .link import Link, Side

EVENTS = 100


def _await_results(side: Side, job: Process, outputs: tuple[str, ...], expected: Results) -> None:
    def has_all() -> bool:
        if job.poll() is not None:
            raise Failure(f"the job has exited; see {side.cluster.folder.parent}")
        return len(side.read(*outputs)) >= expected.total()

    side.wait_until("the job has all results", has_all, STEP_SECONDS)
    expect_equal("the results", tally(side.read(*outputs)), expected)


def streams(stage: Stage, link: Link) -> None:
    """The job is killed on Kafka while it works. Its stores come from the copied changelogs."""
    workload, outputs = Workload(link.source), Streams.outputs
    settings = "processing.guarantee=exactly_once_v2\ncommit.interval.ms=500\n"
    app = Application(stage, "on-kafka", f"{settings}bootstrap.servers={stage.kafka.bootstrap}")
    link.run("add", "--from", stage.kafka.bootstrap)
    workload.write_round()
    _await_results(link.source, app.process, outputs, Counter(workload.updates()))
    workload.write_round(halfway=app.kill)
    link.promote()
    link.run("verify", says="no difference")
    app = Application(stage, "on-rivven", settings, keeps_state=True)
    link.target.write(record for _ in range(EVENTS) for record in workload.event())
    _await_results(link.target, app.process, outputs, Counter(workload.updates()))


def flink(stage: Stage, link: Link) -> None:
    """The job's source resumes from the offsets in its savepoint. Its group is not copied."""
    results: Results = Counter()

    def write(side: Side, turn: int) -> None:
        numbers = range(turn * EVENTS, (turn + 1) * EVENTS)
        events = {n: b"user-%d event-%d" % (n % USERS, n) for n in numbers}
        side.write(Record("events", event.split()[0], event) for event in events.values())
        values = [b"%s %d" % (event, n // USERS + 1) for n, event in events.items()]
        results.update((topic, value, value) for topic in Flink.outputs for value in values)

    def run(side: Side, *further: str) -> str:
        """Runs the job until it has all results, and returns its savepoint."""
        settings = [
            "execution.checkpointing.interval=2s",
            f"execution.checkpointing.savepoint-dir={(stage.folder / 'savepoints').as_uri()}",
            f"rest.bind-address={HOST}",
            f"jobmanager.bind-host={HOST}",
        ]
        command = java(
            "flink.FlinkApp", side.cluster.bootstrap, *settings, *further, path=flink_class_path()
        )
        log = side.cluster.folder / "flink.log"
        job = stage.processes.start(command, log, pipes=True)
        _await_results(side, job, Flink.outputs, results)
        savepoint = job.communicate("", STEP_SECONDS)[0].strip()
        if not savepoint:
            raise Failure(f"the job has made no savepoint; {tail(log)}")
        expect_equal("the results after the stop", tally(side.read(*Flink.outputs)), results)
        return savepoint

    for topic in ("events", *Flink.outputs):
        link.source.create(topic, 3)
    link.run("add", "--from", link.source.cluster.bootstrap, "--exclude-groups", "flink")
    write(link.source, 0)
    savepoint = run(link.source)
    write(link.source, 1)
    link.promote()
    write(link.target, 2)
    # A sink's state names transactional ids, which are not copied.
    new_sinks = ("sink.uid-suffix=-moved", "execution.state-recovery.ignore-unclaimed-state=true")
    run(link.target, f"execution.state-recovery.path={savepoint}", *new_sinks)
