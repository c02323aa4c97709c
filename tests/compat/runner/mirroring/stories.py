"""Whole migrations, as a team would make them."""

from collections import Counter
from contextlib import suppress
from pathlib import Path

from confluent_kafka import KafkaException

from ..buckets.nodes import TIERED, Operator, wait_until_tiered
from ..buckets.seaweed import Seaweed
from ..frameworks.client import Record, expect_equal
from ..frameworks.streams import STEP_SECONDS, Application, Workload
from ..processes import Failure
from ..suites import Stage
from .link import Link, Side, expect, numbered

# What each application reads and writes. They move in this order.
APPLICATIONS = {
    "reports": (("shop-orders", "shop-invoices"), "shop-reports"),
    "billing": (("shop-orders",), "shop-invoices"),
    "checkout": (("shop-carts",), "shop-orders"),
}
CARTS_PER_TURN = 20
EXACTLY_ONCE = "processing.guarantee=exactly_once_v2\ncommit.interval.ms=500"
TIERED_TOPICS = ("lines", "word-counts")


def one_by_one(link: Link) -> None:
    """Three applications with shared topics move one at a time, while the others go on.

    The second one's move is called off once. Each application must process each record once.
    """
    source, target = link.source, link.target
    for topic in ("carts", "orders", "invoices", "reports"):
        source.create(f"shop-{topic}", 1)
    homes = dict.fromkeys(APPLICATIONS, source)
    carts = 0

    def run(name: str) -> None:
        home = homes[name]
        inputs, output = APPLICATIONS[name]
        if home is target:
            link.catch_up()
        read = [record for topic in inputs for record in home.consume(name, topic, "earliest")]
        home.write(Record(output, record.key, record.topic.encode()) for record in read)

    def turn(front: Side) -> None:
        nonlocal carts
        front.write(numbered("shop-carts", range(carts, carts + CARTS_PER_TURN)))
        carts += CARTS_PER_TURN
        for name in reversed(APPLICATIONS):
            run(name)

    def move(name: str) -> None:
        link.catch_up()
        link.run("promote", "--topics", APPLICATIONS[name][1], "--timeout", "60s", says="promoted")
        homes[name] = target

    link.add()
    turn(source)
    move("reports")
    turn(source)
    move("billing")
    # What it does here is set aside, so it must get Kafka's offset again.
    source.write(numbered("shop-carts", range(carts, carts + CARTS_PER_TURN)))
    carts += CARTS_PER_TURN
    run("checkout")
    run("billing")
    straddler = target.transactional("straddler")
    straddler.begin_transaction()
    straddler.produce("shop-invoices", b"half")
    straddler.flush()
    call_off = ("reopen", "--topics", "shop-invoices", "--yes")
    link.run(*call_off, exits=1, says="these groups have run here: billing, reports")
    link.run(*call_off, "--groups", "billing", says="copying these topics again")
    with suppress(KafkaException):
        straddler.commit_transaction(60)
        raise Failure("a transaction has committed, although its record is set aside")
    link.expect_set_aside(b"half")
    homes["billing"] = source
    turn(source)
    move("billing")
    turn(source)
    move("checkout")
    turn(source)
    link.promote()
    turn(target)

    keys = [b"%d" % number for number in range(carts)]
    for name, (inputs, output) in APPLICATIONS.items():
        found = Counter((record.key, record.value) for record in target.read(output))
        expected: Counter[tuple[bytes | None, bytes | None]] = Counter(
            (key, topic.encode()) for key in keys for topic in inputs
        )
        expect_equal(f"what {name} has processed", found, expected)
    kept = b"".join(map(Path.read_bytes, link.cluster.folder.glob("**/*truncated*/*/*.log")))
    expect("whether the first invoices were copied again", b"\x020\x16shop-orders" in kept, False)


def _tier(side: Operator) -> None:
    for topic in TIERED_TOPICS:
        for key in ("segment.bytes", "remote.storage.enable", "local.retention.ms"):
            side.set_config("topic", topic, key, TIERED[key])


def _await_exact_counts(side: Operator, app: Application) -> int:
    """Each word of the lines that this cluster has must be counted up by one, once."""
    words = Counter(word for line in side.read("lines") for word in (line.value or b"").split())
    expected: Counter[tuple[bytes | None, bytes | None]] = Counter(
        (word, b"%d" % count) for word, total in words.items() for count in range(1, total + 1)
    )

    def has_all() -> bool:
        app.check_running()
        return len(side.read("word-counts")) >= expected.total()

    side.wait_until("the job has counted all lines", has_all, STEP_SECONDS)
    found = Counter((record.key, record.value) for record in side.read("word-counts"))
    expect_equal("the counts", found, expected)
    return expected.total()


def there_and_back(stage: Stage) -> None:
    """An exactly-once job on tiered topics loses its cluster while it works, and later returns."""
    store = Seaweed(stage)
    primary = Operator(stage, "primary", store.port, (1,))
    standby = Operator(stage, "standby", store.port)
    workload = Workload(primary)
    _tier(primary)
    app = Application(stage, "first", EXACTLY_ONCE, bootstrap=primary.ours.bootstrap)
    workload.write_round()
    _await_exact_counts(primary, app)
    standby.run(f"mirror add primary --from {primary.ours.bootstrap}")
    standby.run("mirror status primary --wait")
    _tier(standby)

    # The link falls behind in the middle of a round, and the primary tiers what it then misses.
    def fall_behind() -> None:
        standby.run("mirror pause primary")

    workload.write_round(halfway=fall_behind)
    _await_exact_counts(primary, app)
    wait_until_tiered(primary, "lines")
    app.kill()
    primary.ours.kill(1)
    standby.run("mirror failover primary --whole-transactions --yes", says="failed over")
    app = Application(stage, "second", EXACTLY_ONCE, bootstrap=standby.ours.bootstrap)
    standby.write(record for _ in range(100) for record in workload.event())
    after_failover = _await_exact_counts(standby, app)

    primary.restart_with_client()
    primary.run(f"mirror reverse standby --from {standby.ours.bootstrap} --yes")
    primary.run("mirror status standby --wait")
    primary.run("mirror verify standby", says="no difference")
    standby.write(record for _ in range(100) for record in workload.event())
    app.kill()
    primary.run("mirror promote standby --timeout 90s")
    app = Application(stage, "third", EXACTLY_ONCE, bootstrap=primary.ours.bootstrap)
    primary.write(record for _ in range(100) for record in workload.event())
    at_end = _await_exact_counts(primary, app)
    print(f"  {after_failover} exact counts after the failover, and {at_end} at the end")
