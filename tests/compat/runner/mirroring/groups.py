"""The steps about the offsets of groups."""

from contextlib import closing

from confluent_kafka import Consumer

from ..processes import wait_until
from ..toolchain import java, output
from . import wire
from .link import Link, Side, expect, numbered

ELECTIONS = 20


def read_with_java(side: Side, tool: str, name: str, count: int) -> list[str]:
    """Reads the topic `name` in the group of that name."""
    options = f"--topic {name} --group {name} --max-messages {count} --timeout-ms 90000".split()
    main = f"org.apache.kafka.tools.consumer.{tool}"
    return output(java(main, "--bootstrap-server", side.cluster.bootstrap, *options)).split()


def _values(first: int, end: int) -> list[str]:
    return [f"record-{n}" for n in range(first, end)]


def offsets(link: Link) -> None:
    """Each group resumes exactly where it has stopped."""
    source, target, topic, emptied = link.source, link.target, link.name, f"{link.name}-emptied"
    for name in (topic, emptied):
        source.create(name, 1)
        source.write(numbered(name, range(100)))
    source.delete_records(emptied, 100)
    stops = {"half": (topic, 50), "behind": (topic, 1), "done": (emptied, 100)}
    source.commit("half", {(topic, 0): 90})
    link.add()
    link.catch_up()
    for group, (name, offset) in stops.items():
        source.commit(group, {(name, 0): offset})
    settings = {"group.id": "new", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    with closing(Consumer({"bootstrap.servers": source.cluster.bootstrap} | settings)) as member:
        member.subscribe([topic])
        wait_until("a member reads", lambda: member.poll(1) is not None)
        link.run("promote", "--timeout", "3s", exits=1, says="the group new has members")
    link.promote()
    target.write(numbered(topic, [100]) + numbered(emptied, [100]))
    for group, (name, offset) in stops.items():
        read = [(r.offset, r.key) for r in target.consume(group, name, "error")]
        expect(f"what {group} reads", read, [(n, b"%d" % n) for n in range(offset, 101)])


def epochs(link: Link) -> None:
    """A Java consumer resumes, although its commit has a leader epoch that the copy lacks."""
    source, topic = link.source, link.name
    source.create_on(topic, [1])
    link.add()

    def elect(node: int) -> None:
        wire.move(source.cluster.address(1), topic, source.broker(node))
        wait_until("the partition has moved", lambda: source.leader(topic) == node)

    for number in range(ELECTIONS):
        elect(2 + number % 2)
        source.write(numbered(topic, range(5 * number, 5 * number + 5)))
    source.commit(topic, {(topic, 0): 0})
    expect("the first part", read_with_java(source, "ConsoleConsumer", topic, 95), _values(0, 95))
    link.promote()
    expect("the rest", read_with_java(link.target, "ConsoleConsumer", topic, 5), _values(95, 100))


def queue(link: Link) -> None:
    """The pending jobs of a share group are delivered after the move, and no others."""
    source, name = link.source, link.name
    source.create(name, 1)
    source.set_config("group", name, "share.auto.offset.reset", "earliest")
    source.write(numbered(name, range(5)))
    expect("the first jobs", read_with_java(source, "ConsoleShareConsumer", name, 5), _values(0, 5))
    source.write(numbered(name, range(5, 10)))
    link.add()
    link.promote()
    expect(
        "the pending jobs",
        read_with_java(link.target, "ConsoleShareConsumer", name, 5),
        _values(5, 10),
    )
    expect(
        "the group has its config", "earliest" in link.command("group", "config", name).stdout, True
    )


def lagging(link: Link) -> None:
    """While the broker with a job's output is down, the job's offset waits, also for a failover."""
    source, target, job = link.source, link.target, link.name
    inputs, outputs = f"{job}-in", f"{job}-out"
    source.create(inputs, 1)
    source.create_on(outputs, [3])
    link.add()
    link.catch_up()

    def work_and_fail(done: int) -> None:
        link.run("pause")
        source.write(
            numbered(inputs, range(done - 50, done)) + numbered(outputs, range(done - 50, done))
        )
        source.commit(job, {(inputs, 0): done})
        source.kill(3)
        link.run("resume")
        target.until("the input is copied", lambda: target.end(inputs) == done)
        link.reports(f"{outputs}-0: it has no leader at the source")

    work_and_fail(50)
    link.finds("mirror_stalled")
    expect("the offsets without their output", target.committed(job), {})
    source.revive(3)
    target.until("the offsets are copied again", lambda: target.committed(job) == {(inputs, 0): 50})
    work_and_fail(100)
    link.run("failover", "--yes", says="may be lost")
    expect(
        "the offset and the output",
        (target.committed(job), target.end(outputs)),
        ({(inputs, 0): 50}, 50),
    )
    source.revive(3)
    link.reports(f"{outputs}-0 has 50 offsets at the source beyond the cut-over")
