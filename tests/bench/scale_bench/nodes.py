"""A large cluster forms, idles, takes writes, and loses the rack of its controller."""

import contextlib
import statistics
import time
from collections.abc import Iterator

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from runner.clusters import NODES
from runner.processes import Failure, wait_until

from .cluster import Line, Nodes, figure, rack
from .wire import Connection

TOPIC = "bench-scale"
MAX_FORMING_SECONDS = 60
MAX_IDLE_PERCENT = 1
MAX_CONTROLLER_PERCENT = 10
SETTLING_SECONDS = 10
CLIENT_SECONDS = 180


def value(partition: int, number: int) -> bytes:
    return f"{partition} {number}".encode().ljust(100)


class Writer:
    """An idempotent producer with acks=all. A round is one record for each partition."""

    def __init__(self, bootstrap: str, partitions: int) -> None:
        self._producer = Producer(
            {"bootstrap.servers": bootstrap, "enable.idempotence": True, "log_level": 0}
        )
        self._partitions = partitions
        self._acknowledged = 0
        self._error: KafkaError | None = None
        self.rounds = 0

    def _delivered(self, error: KafkaError | None, _: Message) -> None:
        self._acknowledged += error is None
        self._error = error or self._error

    def send_round(self) -> None:
        for index in range(self._partitions):
            record = value(index, self.rounds)
            self._producer.produce(TOPIC, record, partition=index, on_delivery=self._delivered)
        self.rounds += 1

    def wait(self, but: int = 0) -> None:
        """Waits until all records, `but` so many, are acknowledged."""
        deadline = time.monotonic() + CLIENT_SECONDS
        while (left := self.rounds * self._partitions - self._acknowledged) > but:
            if self._error or time.monotonic() > deadline:
                raise Failure(f"{left} writes are not acknowledged: {self._error or 'timeout'}")
            self._producer.poll(0.1)


def count_lost(bootstrap: str, partitions: int, rounds: int) -> int:
    """Reads the topic, and counts the records that are not at the offset of their round."""
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": TOPIC,
            "enable.auto.commit": False,
            "log_level": 0,
        }
    )
    missing: set[tuple[object, ...]] = {
        (index, n, value(index, n)) for index in range(partitions) for n in range(rounds)
    }
    with contextlib.closing(consumer):
        consumer.assign([TopicPartition(TOPIC, index, 0) for index in range(partitions)])
        deadline = time.monotonic() + CLIENT_SECONDS
        while missing and time.monotonic() < deadline:
            for record in consumer.consume(10_000, 0.2):
                missing.discard((record.partition(), record.offset(), record.value()))
    return len(missing)


def idle(case: str, cluster: Nodes, seconds: float) -> Iterator[Line]:
    time.sleep(SETTLING_SECONDS)
    print(case)
    used, unit = cluster.percent_of_a_core(seconds), "% of a core"
    controller = used.pop(cluster.controller())
    voter = max(used.pop(node, 0) for node in NODES)
    yield figure(case, "controller_cpu", controller, unit, MAX_CONTROLLER_PERCENT)
    yield figure(case, "max_voter_cpu", voter, unit, MAX_IDLE_PERCENT)
    yield figure(case, "median_learner_cpu", statistics.median(used.values()), unit)
    yield figure(case, "max_learner_cpu", max(used.values()), unit, MAX_IDLE_PERCENT)
    yield figure(case, "max_resident", cluster.resident_bytes() / 2**20, "MiB")


def lose_rack(case: str, cluster: Nodes, writer: Writer, partitions: int) -> Iterator[Line]:
    lost = rack(cluster.controller())
    writer.send_round()
    writer.wait(but=partitions // 2)
    started = time.monotonic()
    cluster.kill_together([node for node in cluster.nodes if rack(node) == lost])

    def is_fenced() -> bool:
        status = cluster.status()
        return (status["active_brokers"], status["offline_partitions"]) == (len(cluster.pids), 0)

    wait_until("the rack is fenced", is_fenced, CLIENT_SECONDS)
    yield figure(case, "new_leaders", time.monotonic() - started, "s")
    writer.send_round()
    writer.wait()
    yield figure(case, "all_written", time.monotonic() - started, "s")
    missing = count_lost(cluster.bootstrap, partitions, writer.rounds)
    yield figure(case, "lost", missing, "records", 0) | {"of": partitions * writer.rounds}
    cluster.check_running()


def measure(cluster: Nodes, partitions: int, seconds: float) -> Iterator[Line]:
    case, started = f"{len(cluster.nodes)} nodes", time.monotonic()
    with cluster:
        yield figure(case, "formed", time.monotonic() - started, "s", MAX_FORMING_SECONDS)
        yield from idle(f"{case}, idle", cluster, seconds)
        started = time.monotonic()
        overview = cluster.admin(cluster.nodes[-1], "/api/overview")
        is_whole = len(overview["nodes"]) == len(cluster.nodes) and not overview["stale"]
        yield figure(case, "learner_overview", time.monotonic() - started, "s") | {"ok": is_whole}

        case, started = f"{case}, {partitions:,} partitions", time.monotonic()
        with contextlib.closing(Connection(cluster.port(1))) as connection:
            connection.create(TOPIC, partitions)
        yield figure(case, "created", time.monotonic() - started, "s")
        writer = Writer(cluster.bootstrap, partitions)
        for metric in ("first_writes", "second_writes"):
            started = time.monotonic()
            writer.send_round()
            writer.wait()
            yield figure(case, metric, time.monotonic() - started, "s")
        yield from idle(f"{case}, idle", cluster, seconds)
        yield figure(case, "fenced", cluster.logged("FenceBroker"), "log lines", 0)
        yield from lose_rack(f"{case}, controller's rack killed", cluster, writer, partitions)
        yield figure(case, "refused_peers", cluster.logged("too many connections"), "log lines", 0)
