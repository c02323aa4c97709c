"""Tiered topics while the bucket, the nodes or the operator fail."""

import shutil
import signal
import time

from ..mirroring.link import Link, expect
from ..suites import Stage
from .nodes import (
    DELETION_SECONDS,
    EARLIEST_LOCAL,
    TIERED,
    Operator,
    large,
    look_up,
    wait_until_tiered,
)
from .seaweed import SECRET, Seaweed

TOPIC = "history"


def _fill(operator: Operator) -> None:
    operator.create(TOPIC, 1, TIERED | {"min.insync.replicas": "1"})
    operator.write(large(TOPIC, range(300)))
    wait_until_tiered(operator, TOPIC)


def outage(stage: Stage) -> None:
    """`kill -9` on both sides during uploads, a key that expires, and a damaged object."""
    store = Seaweed(stage)
    operator = Operator(stage, "rivven-node", store.port)
    _fill(operator)
    operator.commit("tail", {(TOPIC, 0): 300})
    store.process.send_signal(signal.SIGSTOP)
    operator.write(large(TOPIC, range(300, 3000)))
    expect("the tail", operator.consume("tail", TOPIC, "error"), large(TOPIC, range(300, 3000)))
    store.kill()
    operator.finds("bucket_failing", "the first disk is full in")
    expect("the local start", look_up(operator, TOPIC, EARLIEST_LOCAL), 300)
    operator.run("bucket backup", "bucket", exits=[1])

    operator.ours.set_secret("expired")
    store.start()
    operator.finds("bucket_failing", "SignatureDoesNotMatch")
    before, leader = len(store.objects()), operator.leader(TOPIC)
    operator.ours.set_secret(SECRET)
    deadline = time.monotonic() + 60
    while len(store.objects()) == before and time.monotonic() < deadline:
        time.sleep(0.01)
    operator.kill(leader)
    operator.revive(leader)
    operator.run("elect-preferred")
    wait_until_tiered(operator, TOPIC)
    operator.heals()
    operator.until(
        "the bucket has each record once", lambda: sum(store.objects().values()) < 30_200_000
    )

    name = min(store.objects())
    whole = store.request("GET", name)
    store.request("PUT", name, whole[:5000] + b"?" + whole[5001:])
    served = operator.run(
        f"topic consume {TOPIC} --from-beginning --count 1 --timeout 3s", exits=range(4)
    )
    expect("what a damaged object serves", served, "")
    operator.finds("bucket_damaged", name.removeprefix("/prefix/"))
    store.request("PUT", name, whole)
    operator.heals()
    expect("all records", operator.read(TOPIC) == large(TOPIC, range(3000)), True)


def unclean(stage: Stage) -> None:
    """A leader that lacks tiered records goes on behind them."""
    operator = Operator(stage, "rivven-node", Seaweed(stage).port)
    operator.create_on(TOPIC, [1, 2], TIERED)
    operator.write(large(TOPIC, range(10)))
    operator.kill(2)
    operator.write(large(TOPIC, range(10, 300)))
    wait_until_tiered(operator, TOPIC)
    operator.ours.kill(1)
    operator.ours.start(2)
    operator.ours.wait_until_ready()
    operator.until("the partition is offline", lambda: not operator.leader(TOPIC))
    operator.run(f"topic elect-unclean {TOPIC} --yes")
    operator.write(large(TOPIC, range(300, 310)))
    operator.revive(1)
    expect(
        "the records",
        [(r.offset, r.key) for r in operator.read(TOPIC)],
        [(n, b"%d" % n) for n in range(310)],
    )


def twin(stage: Stage) -> None:
    """A copy of a cluster deletes nothing, and stops the original from deleting."""
    store = Seaweed(stage)
    original, copy = (Operator(stage, name, store.port, (1,)) for name in ("original", "copy"))
    _fill(original)
    for operator in (original, copy):
        operator.ours.kill(1)
    shutil.rmtree(copy.ours.folder / "data-1")
    original.run(f"backup create {stage.folder}/files --data-dir {original.ours.folder}/data-1")
    copy.run(f"backup restore {stage.folder}/files --data-dir {copy.ours.folder}/data-1")
    for operator, first in ((original, 1000), (copy, 2000)):
        operator.restart_with_client()
        operator.write(large(TOPIC, range(first, first + 200)))
        wait_until_tiered(operator, TOPIC)
    expect(
        "the copy's records",
        copy.read(TOPIC) == large(TOPIC, [*range(300), *range(2000, 2200)]),
        True,
    )
    objects = store.objects()
    copy.run(f"topic delete {TOPIC} --yes")
    original.delete_records(TOPIC, 200)
    for operator in (copy, original):
        operator.finds("bucket_shared")
    time.sleep(6)
    expect("the objects", store.objects(), objects)
    copy.ours.kill(1)
    # The copy may have replaced its token since the original's last look.
    tokens = store.objects("/owners/")

    def current_twins() -> list[str]:
        twins: list[str] = original.json("bucket status")["twins"]
        return [twin for twin in twins if any(name.endswith(twin) for name in tokens)]

    original.until("the status has the copy's last token", current_twins)
    original.run(f"bucket forget --yes {' '.join(current_twins())}")
    original.wait_until(
        "objects are deleted", lambda: len(store.objects()) < len(objects), DELETION_SECONDS
    )
    expect(
        "the original's records",
        original.read(TOPIC) == large(TOPIC, [*range(200, 300), *range(1000, 1200)]),
        True,
    )


def mirror(stage: Stage) -> None:
    """A link reads a tiered source, and its tiered copy follows the source's deletions."""
    store = Seaweed(stage)
    source, target = (Operator(stage, name, store.port, (1,)) for name in ("source", "target"))
    _fill(source)
    link = Link(TOPIC, source.ours, target.ours)
    link.add()
    link.catch_up()
    target.run(
        f"topic alter {TOPIC} --set remote.storage.enable=true --set local.retention.ms=1000"
    )
    wait_until_tiered(target, TOPIC)
    source.delete_records(TOPIC, 150)
    target.until("the copy starts later", lambda: look_up(target, TOPIC, -2) == 150)
    link.run("verify", says="150")
    link.promote()
    link.expect_copied(TOPIC)


def skipped_history(stage: Stage) -> None:
    """A standby keeps what its source has skipped, and the advice of `reverse` brings it back."""
    store = Seaweed(stage)
    source, target = (Operator(stage, name, store.port, (1,)) for name in ("source", "target"))
    _fill(source)
    source.write(large(TOPIC, range(300, 400)))
    wait_until_tiered(source, TOPIC)
    link = Link(TOPIC, source.ours, target.ours)
    link.add()
    link.catch_up()
    store.request("DELETE", min(store.objects(), key=lambda name: int(name.rsplit("-", 2)[1])))
    source.run(f"bucket skip {TOPIC} -p 0 --offset 0 --yes")
    source.write(large(TOPIC, range(400, 410)))
    wait_until_tiered(source, TOPIC)
    link.run("remove", "--delete-topics", exits=2, says="bucket skip")
    link.promote()

    reverse = Link(TOPIC, target.ours, source.ours)
    options = ("--from", target.ours.bootstrap, "--yes")
    reverse.run("reverse", *options, says="`mirror status` then says how to fill it")
    reverse.reports("delete the copy, so that it is copied again")
    source.run(f"topic delete {TOPIC} --yes")
    source.until("the topic is back", lambda: source.leader(TOPIC))
    reverse.catch_up()
    expect("the offsets", [record.offset for record in source.read(TOPIC)], list(range(410)))


def skipped_marker(stage: Stage) -> None:
    """A skipped object had a commit marker. A restore keeps its outcome, and a mirror stops."""
    store = Seaweed(stage)
    source, target = (Operator(stage, name, store.port, (1,)) for name in ("source", "target"))
    source.create(TOPIC, 1, TIERED)
    producer = source.transactional("job")
    producer.begin_transaction()
    producer.produce(TOPIC, b"committed", b"first")
    producer.flush()
    source.write(large(TOPIC, range(300)))
    marker = source.end(TOPIC)
    producer.commit_transaction()
    source.write(large(TOPIC, range(300, 600)))
    wait_until_tiered(source, TOPIC)
    ends = {int(name.rsplit("-", 2)[1]): name for name in store.objects()}
    end = min(end for end in ends if end > marker)
    store.request("DELETE", ends[end])
    source.run(f"bucket skip {TOPIC} -p 0 --offset {marker} --yes")

    source.run("bucket backup")
    source.run(f"bucket restore --topic {TOPIC} --as again --set remote.storage.enable=false")
    served, restored = (
        [(record.offset, record.key) for record in source.read(topic)] for topic in (TOPIC, "again")
    )
    expect("the first record", served[0], (0, b"first"))
    expect("the restored records", restored, served)

    link = Link(TOPIC, source.ours, target.ours)
    link.add()
    link.reports("topic delete-records")
    source.delete_records(TOPIC, end)
    target.until("the copy goes on", lambda: target.end(TOPIC) == source.end(TOPIC))
    expect("the copied records", target.read(TOPIC) == source.read(TOPIC), True)
