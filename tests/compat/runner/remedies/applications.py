"""Groups, queues, transactions and clients in trouble."""

import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

from confluent_kafka import AcknowledgeType, ShareConsumer

from ..buckets.nodes import large
from ..mirroring.link import expect
from ..processes import Failure
from ..suites import Stage
from .advice import KEPT, Operator, operating, remedy
from .nodes import Nodes


@contextmanager
def _repeating(step: Callable[[], object]) -> Iterator[None]:
    stop = threading.Event()

    def repeat() -> None:
        while not stop.wait(0.5):
            step()

    with ThreadPoolExecutor() as pool:
        task = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        task.result()


@remedy("offset_out_of_range")
def reset_a_group(stage: Stage) -> None:
    with operating(stage, Nodes(stage, 1)) as operator:
        operator.create("orders", 1)
        operator.add("orders", range(20))
        operator.commit("billing", {("orders", 0): 5, (KEPT, 0): 7})
        operator.delete_records("orders", 10)
        advice = operator.finds("offset_out_of_range")
        advice.follow("group reset", "billing --topic orders --to-earliest --execute")
        advice.ends()
    expect("the offsets", operator.committed("billing"), {("orders", 0): 10, (KEPT, 0): 7})


@remedy("consumer_lag_growing")
def delete_an_unused_group(stage: Stage) -> None:
    with operating(stage, Nodes(stage, 1)) as operator:
        operator.create("orders", 1)
        operator.commit("billing", {("orders", 0): 0})
        with _repeating(lambda: operator.add("orders", range(100))):
            advice = operator.finds("consumer_lag_growing")
            advice.follow("group describe GROUP", GROUP="billing")
            advice.says("Delete the group if it is no longer used")
            operator.run("group delete billing --yes")
            advice.ends()


def _work(operator: Operator, count: int, outcome: AcknowledgeType) -> list[int]:
    numbers: list[int] = []
    settings = {
        "bootstrap.servers": operator.ours.bootstrap,
        "group.id": "workers",
        "share.acknowledgement.mode": "explicit",
    }
    with ShareConsumer(settings) as worker:
        worker.subscribe(["jobs"])

        def has_all() -> bool:
            for job in worker.poll(1):
                numbers.append(int(job.key() or -1))
                worker.acknowledge(job, outcome)
            worker.commit_sync()
            return len(numbers) >= count

        operator.until(f"the worker has {count} jobs", has_all)
    return sorted(numbers)


@remedy("records_archived")
def redrive_dead_letters(stage: Stage) -> None:
    """The notice lasts for a day, so this checks only that the records return."""
    with operating(stage, Nodes(stage, 1)) as operator:
        operator.create("jobs", 1)
        operator.create("dlq.jobs", 1, {"errors.deadletterqueue.group.enable": "true"})
        operator.set_config("group", "workers", "share.auto.offset.reset", "earliest")
        operator.set_config("group", "workers", "errors.deadletterqueue.topic.name", "dlq.jobs")
        operator.add("jobs", range(5))
        _work(operator, 5, AcknowledgeType.REJECT)
        operator.finds("records_archived").follow("group redrive GROUP", "--yes", GROUP="workers")
        expect("the jobs", _work(operator, 5, AcknowledgeType.ACCEPT), list(range(5)))


@remedy("transaction_blocking")
def abort_a_transaction(stage: Stage) -> None:
    with operating(stage, Nodes(stage, 1)) as operator:
        producer = operator.transactional("gone")
        producer.begin_transaction()
        producer.produce(KEPT, b"undecided", b"500")
        producer.flush()
        advice = operator.finds("transaction_blocking", 240)
        advice.follow(advice.names("`rivven-node (transaction abort .*?)`"), "--yes")


@remedy("transaction_markers_stuck")
def give_a_marker_its_leader(stage: Stage) -> None:
    nodes = Nodes(stage)
    with operating(stage, nodes) as operator:
        node = nodes.transaction_coordinator() % 3 + 1
        operator.create_on("lone", [node])
        producer = operator.transactional("job")
        producer.begin_transaction()
        producer.produce("lone", b"decided", b"500")
        producer.flush()
        nodes.kill(node)
        producer.commit_transaction(60)
        operator.finds("transaction_markers_stuck").says("Give the partition a leader")
        nodes.start(node)
    operator.expect_numbers("lone", [500])


@remedy("budget_nearly_full")
def free_a_budget_and_raise_it(stage: Stage) -> None:
    with operating(stage, Nodes(stage, 1, limits={"max_partitions": 20})) as operator:
        operator.create("unused", 18)
        advice = operator.finds("budget_nearly_full")
        advice.says("Delete what is no longer used, or raise the limit")
        operator.run("topic delete unused --yes")
        advice.ends()
        operator.create("used", 18)
        operator.finds("budget_nearly_full")
        operator.ours.restart(1, limits=None)


@remedy("requests_refused")
def raise_the_limit_on_connections(stage: Stage) -> None:
    nodes = Nodes(stage, 1, clients={"max_connections": 20})
    host, port = nodes.address(1).split(":")

    def connect_many() -> None:
        with suppress(ConnectionError), ExitStack() as stack:
            for _ in range(30):
                stack.enter_context(socket.create_connection((host, int(port))))
            threading.Event().wait(0.5)

    with operating(stage, nodes) as operator, _repeating(connect_many):
        operator.finds("requests_refused").says("raise the limit")
        nodes.restart(1, clients=None)
        operator.wait_until_healthy()


@remedy("client_errors")
def give_a_client_what_it_lacks(stage: Stage) -> None:
    with operating(stage, Nodes(stage, 1)) as operator:
        operator.create("small", 1, {"max.message.bytes": "2000"})

        def write() -> None:
            with suppress(Failure):
                operator.write(large("small", [0]))

        with _repeating(write):
            advice = operator.finds("client_errors")
            advice.says("give it what it lacks")
            operator.set_config("topic", "small", "max.message.bytes", "20000")
            advice.ends()
