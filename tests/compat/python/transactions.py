"""The scenarios of librdkafka with transactions."""

from functools import partial
from typing import Any

import confluent_kafka as ck
from scenario import (
    EPOCH,
    PATIENCE,
    PROTOCOLS,
    SPEC,
    TIMEOUT,
    Run,
    eventually,
    numbered,
    only,
    send,
)

LEVELS = ("read_committed", "read_uncommitted")


class Writer:
    """A transactional producer. Sending begins a transaction."""

    def __init__(self, run: Run, name: str, timeout_ms: int = 600_000) -> None:
        settings = {"transactional.id": name, "transaction.timeout.ms": timeout_ms, "linger.ms": 0}
        self._producer = run.producer(settings)
        self._producer.init_transactions(PATIENCE)
        self._open = False

    def _begin(self) -> None:
        if not self._open:
            self._producer.begin_transaction()
        self._open = True

    def send(self, value: str, *topics: str, second: int = 0) -> list[int]:
        self._begin()
        record = {"partition": 0, "value": value, "timestamp": EPOCH + 1000 * second}
        return [send(self._producer, topic, [record])[0] for topic in topics]

    def send_offset(self, topic: str, offset: int, member: object) -> None:
        self._begin()
        offsets = [ck.TopicPartition(topic, 0, offset)]
        self._producer.send_offsets_to_transaction(offsets, member, TIMEOUT)

    def commit(self) -> str:
        self._producer.commit_transaction(TIMEOUT)
        self._open = False
        return "committed"

    def abort(self) -> str:
        self._producer.abort_transaction(TIMEOUT)
        self._open = False
        return "aborted"


def offset(run: Run, topic: str, level: str, spec: object = None) -> int:
    request = {ck.TopicPartition(topic, 0): spec or SPEC.latest()}
    found = run.admin.list_offsets(request, isolation_level=ck.IsolationLevel[level.upper()])
    return int(only(found).offset)


def read(run: Run, topic: str, level: str) -> object:
    return [(r.offset(), r.value()) for r in run.read(topic, {"isolation.level": level})]


def settled(run: Run, topic: str) -> object:
    """The committed records, once no transaction is open."""
    eventually(1, lambda: len({offset(run, topic, level) for level in LEVELS}))
    return read(run, topic, "read_committed")


def records(run: Run) -> None:
    left, right = run.topic("left", 1), run.topic("right", 1)
    writer = Writer(run, left)
    run.step("commit", lambda: (writer.send("a", left, right), writer.commit()))
    run.step("abort", lambda: (writer.send("b", left, right), writer.abort()))
    run.step("commit after an abort", lambda: (writer.send("c", left, right), writer.commit()))
    run.step("records", lambda: [settled(run, left), settled(run, right)])

    timed = run.topic("timed", 1)
    run.send(timed, numbered(1, 1))
    writer.send("open", left, timed, second=5)
    run.send(left, numbered(1, 1))
    for level in LEVELS:
        run.step(f"{level} while open", partial(read, run, left, level))
        run.step(f"{level} end while open", partial(offset, run, left, level))
        by_time = partial(offset, run, timed, level, SPEC.for_timestamp(EPOCH + 1000))
        run.step(f"{level} offset by time while open", by_time)

    successor = Writer(run, left)
    run.step("fenced commit", writer.commit, refused=True)
    run.step("the successor commits", lambda: (successor.send("d", left), successor.commit()))
    run.step("records after fencing", lambda: settled(run, left))

    # A refused batch leaves a gap in the sequences. The client then needs a new epoch (KIP-360).
    small = run.topic("small", 1, {"max.message.bytes": "1000"})
    successor.send("e", small)
    run.step("too large", lambda: successor.send("e" * 2000, small), refused=True)
    run.step("abort after a refused record", successor.abort)
    run.step("send after the gap", lambda: successor.send("e", small), refused=True)
    run.step("abort after the gap", successor.abort)
    run.step("go on", lambda: (successor.send("f", small), successor.commit(), settled(run, small)))

    run.step("a timeout above 15 minutes", lambda: Writer(run, right, 900_001), refused=True)
    expired = run.topic("expired", 1)
    slow = Writer(run, expired, 10_000)
    slow.send("late", expired)
    run.step("the broker aborts after the timeout", lambda: settled(run, expired))
    run.step("commit after the timeout", slow.commit, refused=True)


def offsets(run: Run) -> None:
    for protocol in PROTOCOLS:
        offsets_of_group(run, protocol)


def offsets_of_group(run: Run, protocol: str) -> None:
    name = run.topic(protocol, 1)
    run.send(name, numbered(1, 5))
    writer = Writer(run, name)
    settings = {"group.protocol": protocol, "enable.auto.commit": False}
    consumer: Any = run.consumer(name, settings)
    heir: Any = run.consumer(name, settings)
    consumer.subscribe([name])
    run.step(f"{protocol} reads", lambda: consumer.poll(PATIENCE).offset())
    member = consumer.consumer_group_metadata()

    def committed(stable: bool) -> object:
        request = [ck.ConsumerGroupTopicPartitions(name, [ck.TopicPartition(name, 0)])]
        found = only(run.admin.list_consumer_group_offsets(request, require_stable=stable))
        return [p.error.name() if p.error else p.offset for p in found.topic_partitions]

    stable = partial(committed, True)
    writer.send_offset(name, 1, member)
    run.step(f"{protocol} commit", lambda: (writer.commit(), eventually([1], stable)))
    writer.send_offset(name, 2, member)
    run.step(f"{protocol} while open", lambda: committed(False))
    run.step(f"{protocol} abort", lambda: (writer.abort(), eventually([1], stable)))

    writer.send_offset(name, 3, member)
    consumer.close()
    heir.subscribe([name])
    eventually(True, lambda: bool(heir.poll(0.2) or heir.assignment()))
    run.step(f"{protocol} the next owner waits", lambda: heir.poll(1) is None)
    writer.commit()
    run.step(f"{protocol} the next owner continues", lambda: heir.poll(PATIENCE).offset())
    stale = partial(writer.send_offset, name, 4, member)
    run.step(f"{protocol} a member that has left", stale, refused=True)
    writer.abort()

    outsider = run.consumer(name, {})
    writer.send_offset(name, 5, outsider.consumer_group_metadata())
    run.step(f"{protocol} no member", lambda: (writer.commit(), eventually([5], stable)))
    outsider.close()
    heir.close()
