"""Backups under a transactional job, and their restore onto a smaller cluster."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from confluent_kafka import Consumer, TopicPartition

from ..frameworks.client import latest
from ..mirroring.groups import read_with_java
from ..mirroring.link import expect, numbered
from ..suites import Stage
from .nodes import DELETION_SECONDS, TIERED, Operator, large, wait_until_tiered
from .seaweed import Seaweed

OUTPUTS = {
    "tiered": TIERED,
    "plain": {},
    "table": {"cleanup.policy": "compact", "segment.ms": "1000"},
}


def _job(operator: Operator, stop: threading.Event) -> None:
    """The n-th transaction writes n to each output, and commits the offset n + 1."""
    producer, number = operator.transactional("job"), 0
    with closing(Consumer({"group.id": "job", "log_level": 0})) as consumer:
        group = consumer.consumer_group_metadata()
    while not stop.is_set():
        producer.begin_transaction()
        for topic in OUTPUTS:
            producer.produce(topic, b"%d" % number, b"key")
        producer.send_offsets_to_transaction([TopicPartition("history", 0, number + 1)], group, 60)
        producer.commit_transaction(60)
        number += 1


def run(stage: Stage) -> None:
    store = Seaweed(stage)
    old = Operator(stage, "old", store.port)
    old.add_admin("secret-name")
    for topic, configs in (OUTPUTS | {"history": TIERED, "jobs": {}, "bulk": {}}).items():
        old.create(topic, 1, configs)
    old.write(
        [*large("history", range(1000)), *large("bulk", range(2000)), *numbered("jobs", range(5))]
    )
    old.delete_records("bulk", 7)
    old.set_config("group", "jobs", "share.auto.offset.reset", "earliest")
    read_with_java(old, "ConsoleShareConsumer", "jobs", 5)
    old.write(numbered("jobs", range(5, 10)))
    old.run("acl add --principal reader --consumer --topic history --group job")
    wait_until_tiered(old, "history")
    expect(
        "the MB that the first backup adds", old.json("bucket backup")["added_bytes"] // 10**6, 20
    )

    stop, undecided = threading.Event(), old.transactional("undecided")
    with ThreadPoolExecutor() as pool:
        job = pool.submit(_job, old, stop)
        try:
            old.until("the job runs", lambda: old.end("plain") > 20)
            undecided.begin_transaction()
            undecided.produce("tiered", b"undecided")
            undecided.flush()
            backup = old.json("bucket backup")
            undecided.commit_transaction()
        finally:
            stop.set()
        job.result()
    expect("the MB that the second one adds", backup["added_bytes"] // 10**6, 0)
    for name in store.objects("/backups/"):
        expect("a manifest shows a user", b"secret-name" in store.request("GET", name), False)

    old.run("topic delete bulk --yes")
    old.run("bucket prune --keep 1 --yes", "Pruned 1 backup")
    old.run("bucket restore", "without topics", exits=[2])
    old.run("bucket restore --topic bulk --as again")
    expect("the restored topic", old.read("again") == large("again", range(7, 2000)), True)
    old.run("bucket verify", "intact")

    new = Operator(stage, "new", store.port, (1,))
    new.run("bucket restore", "fewer replicas")
    # The source lives on, and gives up all that it has.
    for topic in old.topics():
        old.run(f"topic delete {topic} --yes")
    old.run("bucket prune --keep 0 --yes")
    old.wait_until(
        "only the borrowed history is left",
        lambda: sum(store.objects().values()) < 11 * 10**6,
        DELETION_SECONDS,
    )
    for node in old.ours.nodes:
        old.ours.kill(node)
    new.add_admin("another")
    _check(new)


def _check(new: Operator) -> None:
    values = [b"%d" % n for n in range(new.committed("job")["history", 0])]
    for topic in ("tiered", "plain"):
        expect(topic, [record.value for record in new.read(topic)], values)
    expect("the table", latest(new.read("table"))[b"key"].value, values[-1])
    expect(
        "the pending jobs",
        "record-9" in str(read_with_java(new, "ConsoleShareConsumer", "jobs", 5)),
        True,
    )
    new.run("user list", "secret-name")
    new.run("acl list", "User:reader")
    new.write(large("history", range(1000, 1200)), "commit")
    wait_until_tiered(new, "history")
    expect("the history", new.read("history") == large("history", range(1200)), True)
    new.run("bucket backup")
    new.run("bucket verify", "intact")
