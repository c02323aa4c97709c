"""The steps about records and topics."""

import random
import time

from confluent_kafka.cimpl import NewPartitions

from ..clusters import Kafka, Rivven
from ..frameworks.client import REQUEST_SECONDS, Record, expect_equal, latest
from ..processes import Failure
from . import wire
from .link import Link, Side, expect, numbered
from .oldest import OldestKafka

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
YEAR_2001_MS = 1_000_000_000_000
HIGH_START = 5_000_000_000
POLICY_VIOLATION = 44
EMPTY_BATCH_BYTES = 61


def batches(link: Link) -> None:
    """Offsets and bytes are equal, although both leaders are killed during the copy."""
    source, target, topic = link.source, link.target, link.name
    source.create(topic, 1, {"max.message.bytes": "4194304", "retention.ms": "-1"})
    noise = random.Random(1)
    for codec in CODECS:
        values = [noise.randbytes(2000).hex().encode() for _ in range(1000)]
        source.write((Record(topic, None, value, YEAR_2001_MS) for value in values), codec=codec)
    source.write([Record(topic, None, noise.randbytes(2 << 20), YEAR_2001_MS)])
    link.add("--max-rate", "400KiB")
    target.until("the copy has begun", lambda: target.end(topic))
    leaders = [(side, side.leader(topic)) for side in (source, target)]
    expect("the limited copy is still running", target.end(topic) < source.end(topic), True)
    for side, node in leaders:
        side.cluster.kill(node)
    for side, _ in leaders:
        side.cluster.wait_until_ready()
    link.run("change", "--max-rate", "none")
    link.catch_up()
    copied = target.batches(topic)
    expect_equal("the batches", copied, source.batches(topic))
    expect("the codecs", {batch[22] & 7 for batch in copied.values()}, set(range(len(CODECS))))
    link.run("verify", says="Compared 5001 offsets")
    code, _ = wire.produce(target.cluster.address(target.leader(topic)), topic, copied[0])
    expect("the code for a write to a mirror", code, POLICY_VIOLATION)
    for side, node in leaders:
        side.revive(node)


def high(link: Link) -> None:
    """A log that starts above 2^32 passes from Kafka to us, and from there to a third cluster."""
    source, topic = link.source, link.name
    if not isinstance(source.cluster, Kafka):
        raise Failure("only Kafka's log can be given such a start")
    source.create_on(topic, [3])
    folder = source.cluster.folder / f"data-3/{topic}-0"
    # Kafka writes the topic's id later than the log, and discards a log without it when it starts.
    # The oldest Kafka does not write that file for a new log.
    last_file = "0*.log" if isinstance(source.cluster, OldestKafka) else "partition.metadata"
    source.until(f"the log has {last_file}", lambda: any(folder.glob(last_file)))
    source.kill(3)
    for file in folder.glob("0*"):
        file.unlink()
    (folder / f"{HIGH_START:020}.log").touch()
    source.revive(3)
    source.write(numbered(topic, range(10)))
    expect("the source's start", source.start_offsets(topic), {(topic, 0): HIGH_START})
    with Rivven(link.cluster.folder.with_name("third"), link.cluster.program) as third:
        for hop in (link, Link(topic, link.cluster, third)):
            hop.add()
            hop.catch_up()
            expect("the start", hop.target.start_offsets(topic), {(topic, 0): HIGH_START})
            expect_equal("the batches", hop.target.batches(topic), source.batches(topic))


def transactions(link: Link) -> None:
    """Commits and aborts interleave with a transaction that stays open for a minute."""
    source, target, topic = link.source, link.target, link.name
    source.create(topic, 1)
    link.add()
    slow = source.transactional("slow")

    def open_one(value: bytes) -> None:
        slow.begin_transaction()
        slow.produce(topic, value)
        slow.flush()
        for number, end in enumerate(("commit", "abort", "commit")):
            source.write(numbered(topic, [number], end.encode()), transaction=end)
        target.until("all is copied", lambda: target.end(topic) == source.end(topic))

    open_one(b"late")
    link.run("promote", "--timeout", "60s", exits=1, says="a transaction is open")
    expect("what is readable behind the open transaction", target.log(topic), {})
    slow.commit_transaction()
    source.until("the commit is visible", lambda: len(source.log(topic)) == 3)
    link.catch_up()
    link.expect_copied(topic)
    open_one(b"never")
    link.run("failover", exits=2, says=f"The open transactions in {topic}-0 are aborted")
    link.run("failover", "--yes")
    target.write(numbered(topic, [9], b"new"), transaction="commit")
    expected = [b"late", *[b"commit-0", b"commit-2"] * 2, b"new-9"]
    target.until("no reader blocks", lambda: [r.value for r in target.read(topic)] == expected)
    slow.abort_transaction()


def producers(link: Link) -> None:
    """A new producer with a copied producer's id and sequence numbers is a new one."""
    source, target, topic = link.source, link.target, link.name
    source.create(topic, 1)
    # Each record fills a batch of its own.
    source.write(Record(topic, None, bytes([n]) * 600_000) for n in range(3))
    link.add()
    link.promote()
    old = list(source.batches(topic).values())
    expect("the number of batches", len(old), 3)

    def send(index: int) -> None:
        def is_stored() -> bool:
            leader = target.leader(topic)
            code, offset = (
                wire.produce(target.cluster.address(leader), topic, old[index])
                if leader
                else (5, 0)
            )
            # Only the codes of an election are repeated.
            if code not in (5, 6, 7, 19, 20):
                expect(f"the answer to batch {index}", (code, offset), (0, len(old) + index))
            return code == 0

        target.until("the batch is stored", is_stored)

    send(0)
    leader = target.leader(topic)
    target.kill(leader)
    for index in (0, 1):
        send(index)
    link.remove()
    for node in target.cluster.nodes:
        target.cluster.kill(node)
    for node in target.cluster.nodes[1:]:
        target.cluster.start(node)
    target.revive(1)
    for index in (1, 2):
        send(index)


def _values(side: Side, topic: str) -> dict[bytes | None, bytes]:
    return {key: r.value for key, r in latest(side.read(topic)).items() if r.value is not None}


def compaction(link: Link) -> None:
    """Holes and tombstones arrive. A copy that has missed a tombstone stops until its resync."""
    source, target, topic = link.source, link.target, link.name
    prompt = {
        "segment.ms": "1000",
        "min.cleanable.dirty.ratio": "0.00001",
        "delete.retention.ms": "5000",
    }
    source.create(topic, 1, {"cleanup.policy": "compact", "segment.bytes": "1048576"} | prompt)

    def delete(key: bytes) -> None:
        """Returns when the source has dropped the tombstone too."""
        source.write([Record(topic, key, None)])
        # Kafka 2.8 keeps a tombstone for as long as its segment is merged with newer ones.
        source.write(Record(topic, key + end, bytes(600_000)) for end in (b"-a", b"-b"))

        def is_gone() -> bool:
            source.write([Record(topic, b"clock", b"%f" % time.time())])
            return key not in latest(source.read(topic))

        source.until(f"{key!r} is compacted away", is_gone)

    source.write(numbered(topic, range(50), b"first"), codec="zstd")
    source.write(numbered(topic, range(0, 50, 2), b"second"), "commit")
    source.write(numbered(topic, range(50), b"aborted"), "abort")
    delete(b"1")
    source.write([Record(topic, b"2", None)])
    link.add()
    link.catch_up()
    expect_equal("the latest values", _values(target, topic), _values(source, topic))
    link.run("verify", says="no difference")
    link.run("pause")
    delete(b"3")
    link.run("resume")
    link.reports("may have missed deletions")
    link.run("verify", exits=1, says="differs at offset 3")
    link.run("resync", "--yes", says="from offset 0")
    link.catch_up()
    expect_equal("the values after the resync", _values(target, topic), _values(source, topic))
    expect("the number of keys", len(_values(target, topic)), 52)
    link.run("verify")


def dropped_abort(link: Link) -> None:
    """The source drops the abort of a transaction that is open in the copy. It stays aborted."""
    source, target, topic = link.source, link.target, link.name
    usual = {
        "segment.ms": "604800000",
        "min.cleanable.dirty.ratio": "0.5",
        "delete.retention.ms": "86400000",
    }
    prompt = {
        "segment.ms": "1000",
        "min.cleanable.dirty.ratio": "0.00001",
        "delete.retention.ms": "1000",
    }
    source.create(topic, 1, {"cleanup.policy": "compact"} | usual)
    producer = source.transactional(topic)

    def send(text: bytes) -> None:
        producer.begin_transaction()
        for record in numbered(topic, range(10), text):
            producer.produce(topic, record.value, record.key)
        expect("the number of unsent records", producer.flush(REQUEST_SECONDS), 0)

    def is_abort_gone() -> bool:
        source.write([Record(topic, b"clock", b"%f" % time.time())])
        return len(source.batches(topic).get(10, b"")) <= EMPTY_BATCH_BYTES

    send(b"aborted")
    link.add()
    target.until("the open transaction is copied", lambda: target.end(topic) == 10)
    link.run("pause")
    producer.abort_transaction(REQUEST_SECONDS)
    send(b"committed")
    producer.commit_transaction(REQUEST_SECONDS)
    # The link never sees these values.
    for key, value in prompt.items():
        source.set_config("topic", topic, key, value)
    source.until("the abort is compacted away", is_abort_gone)
    for key, value in usual.items():
        source.set_config("topic", topic, key, value)
    link.run("resume")
    link.catch_up()
    aborted = [r for r in target.read(topic) if (r.value or b"").startswith(b"aborted")]
    expect("the aborted records that the copy returns", aborted, [])
    expect_equal("the latest values", _values(target, topic), _values(source, topic))
    link.run("verify", says="no difference")


def starts(link: Link) -> None:
    """The log start follows that of an idle source. What a pause has missed is reported."""
    source, target, topic = link.source, link.target, link.name
    source.create(topic, 1)
    source.write(numbered(topic, range(100)))
    link.add()
    link.catch_up()
    leader = target.leader(topic)
    source.delete_records(topic, 40)
    target.kill(leader)
    target.until("the start is 40", lambda: target.start_offsets(topic) == {(topic, 0): 40})
    link.run("pause")
    for first in (100, 200):
        source.write(numbered(topic, range(first, first + 100)))
    source.delete_records(topic, 250)
    link.run("resume")
    link.reports("deleted the offsets from 100 up to 250")
    target.revive(leader)
    link.promote()
    link.expect_copied(topic)
    source.write(numbered(topic, [300]))
    link.finds("mirror_left_behind")


def unclean(link: Link) -> None:
    """The source loses records. Their copy stays, and the other topic goes on."""
    source, target, topic, other = link.source, link.target, link.name, f"{link.name}-other"
    source.create_on(topic, [1, 2], {"unclean.leader.election.enable": "true"})
    source.create(other, 1)
    source.write(numbered(topic, range(10)))
    link.add()
    source.kill(2)
    source.write(numbered(topic, range(10, 20), b"lost"))
    target.until("they are copied", lambda: target.end(topic) == 20)
    before = target.log(topic)
    link.run("pause")
    source.cluster.kill(1)
    source.cluster.start(2)
    source.until("the short replica leads", lambda: source.leader(topic) == 2)
    source.revive(1)
    source.write(numbered(topic, range(10, 30), b"rewritten") + numbered(other, range(5)))
    link.run("resume")
    link.finds("mirror_needs_resync")
    target.until("the other topic goes on", lambda: target.end(other) == 5)
    expect_equal("the stopped copy", target.log(topic), before)
    link.run("promote", "--timeout", "3s", exits=1, says="lost or rewritten")
    link.run("verify", exits=1, says="differs at offset 10")
    link.run("resync", "--yes", says="from offset 10")
    link.catch_up()
    link.expect_copied(topic, other)
    link.expect_set_aside(b"lost-15")


def topics(link: Link) -> None:
    """New topics, partitions and configs arrive. A re-created topic never continues a copy."""
    source, target, topic, later = link.source, link.target, link.name, f"{link.name}-later"
    source.create(topic, 1)
    source.write(numbered(topic, range(10)))
    link.add()
    link.catch_up()
    before = target.log(topic)
    source.create(later, 1)
    target.until("the new topic arrives", lambda: target.partitions(later))
    source.admin.create_partitions([NewPartitions(later, 3)])[later].result()
    source.set_config("topic", later, "retention.bytes", "123456789")
    source.admin.delete_topics([topic])[topic].result()
    link.reports("deleted, re-created or hidden")
    source.create(topic, 1)
    source.write([*numbered(topic, range(30), b"other"), Record(later, None, b"x", partition=2)])
    link.run("promote", "--timeout", "3s", exits=1, says="another topic has that name")
    expect_equal("the old copy", target.log(topic), before)
    target.admin.delete_topics([topic])[topic].result()
    link.promote()
    link.expect_copied(topic, later)
    configs, days = (
        target.overrides(later),
        "604800000" if isinstance(source.cluster, Kafka) else "-1",
    )
    expect(
        "the retention", (configs["retention.bytes"], configs["retention.ms"]), ("123456789", days)
    )
