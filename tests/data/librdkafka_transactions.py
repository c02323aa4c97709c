"""The exactly-once application of the chaos run, and its reader. Both run until they are killed.

Usage: librdkafka_transactions.py BROKERS process NAME IDENTITY TIMEOUT_MS GROUP INPUT OUTPUT...
       librdkafka_transactions.py BROKERS read TOPIC RACK

`process` writes "TRANSACTION PARTITION OFFSET" to each OUTPUT for each record of INPUT. IDENTITY
is its transactional id and its group instance id. Each event is a line on standard output:

  committing TRANSACTION RECORDS      the commit call comes next
  committed TRANSACTION               that call succeeded
  aborted TRANSACTION                 the abort call succeeded
  fenced                              the transaction timed out, and the program ends
  read TOPIC PARTITION OFFSET VALUE   a record was consumed with read_committed
"""

import contextlib
import itertools
import os
import sys
import time
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

PARTITIONS = 3
MAX_RECORDS = 200
ABORT_EVERY = 5
# A transaction stays open this long after its offsets, so that most kills and faults hit one.
OPEN_SECONDS = 0.1
CALL_SECONDS = 10
FENCED = (KafkaError._FENCED, KafkaError.PRODUCER_FENCED, KafkaError.INVALID_PRODUCER_EPOCH)

Config = dict[str, Any]


def say(*words: object) -> None:
    """One write, so that a kill cannot tear the line."""
    os.write(sys.stdout.fileno(), f"{' '.join(map(str, words))}\n".encode())


def insist(call: Callable[..., object], *arguments: object) -> None:
    """Repeats a transactional call while librdkafka allows that. The chaos run has the deadline."""
    while True:
        try:
            call(*arguments, CALL_SECONDS)
            return
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def new_consumer(config: Config) -> Consumer:
    committed = {"isolation.level": "read_committed", "enable.auto.commit": False}
    return Consumer(config | committed | {"fetch.error.backoff.ms": 50})


class Processor:
    def __init__(
        self, common: Config, identity: str, timeout_ms: str, group: str, source: str, *outputs: str
    ) -> None:
        self._source, self._outputs = source, outputs
        # The partition and offset of each record that awaits its transaction.
        self._batch: list[tuple[int, int]] = []
        self._membership: object = None
        transactional = {"transactional.id": identity, "transaction.timeout.ms": timeout_ms}
        # After a rebootstrap, librdkafka 2.16 sends offsets through a handle that it has closed.
        transactional["metadata.recovery.strategy"] = "none"
        self._producer = Producer(common | transactional)
        insist(self._producer.init_transactions)
        member = {
            "group.id": group,
            "group.instance.id": identity,
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 500,
            "auto.offset.reset": "earliest",
        }
        self._consumer = new_consumer(common | member)
        self._consumer.subscribe([source], on_assign=self._rebalance, on_revoke=self._rebalance)

    def _rebalance(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        """Offsets are sent with the generation in which their records were read (KIP-447)."""
        self._batch.clear()
        self._membership = consumer.consumer_group_metadata()

    def _fill(self) -> None:
        self._batch.clear()
        while len(self._batch) < MAX_RECORDS:
            message = self._consumer.poll(0 if self._batch else 1)
            if message is None and self._batch:
                return
            if message is not None and not message.error():
                partition, offset = message.partition(), message.offset()
                assert partition is not None and offset is not None
                self._batch.append((partition, offset))

    def _ends(self) -> list[TopicPartition]:
        return [TopicPartition(self._source, p, last + 1) for p, last in dict(self._batch).items()]

    def _write(self, transaction: str) -> None:
        for (partition, offset), topic in itertools.product(self._batch, self._outputs):
            value = f"{transaction} {partition} {offset}"
            self._producer.produce(topic, value, partition=offset % PARTITIONS)
        insist(self._producer.send_offsets_to_transaction, self._ends(), self._membership)
        time.sleep(OPEN_SECONDS)

    def _rewind(self) -> None:
        """Goes back to the group's offsets, so that an aborted offset among them loses records."""
        while True:
            with contextlib.suppress(KafkaException):
                committed = self._consumer.committed(self._ends(), CALL_SECONDS)
                if not any(each.error for each in committed):
                    break
            time.sleep(OPEN_SECONDS)
        for each in committed:
            self._consumer.seek(TopicPartition(each.topic, each.partition, max(each.offset, 0)))

    def transact(self, transaction: str, commits: bool) -> None:
        self._fill()
        self._producer.begin_transaction()
        try:
            self._write(transaction)
            if commits:
                say("committing", transaction, len(self._batch) * len(self._outputs))
                insist(self._producer.commit_transaction)
                say("committed", transaction)
                return
        except KafkaException as error:
            # After an error in the background `produce` gives these, and the abort tells which.
            is_earlier = error.args[0].code() in (KafkaError._STATE, KafkaError._FATAL)
            if not error.args[0].txn_requires_abort() and not is_earlier:
                raise
        insist(self._producer.abort_transaction)
        say("aborted", transaction)
        self._rewind()


def process(common: Config, name: str, *arguments: str) -> None:
    try:
        processor = Processor(common, *arguments)
        for number in itertools.count(1):
            # The second one aborts, so that a short life has both outcomes.
            processor.transact(f"{name}.{number}", commits=number % ABORT_EVERY != 2)
    except KafkaException as error:
        say("fenced" if error.args[0].code() in FENCED else error)


def read(common: Config, topic: str, rack: str) -> None:
    own = {"group.id": "unused", "auto.offset.reset": "error", "client.rack": rack}
    consumer = new_consumer(common | own)
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
    while True:
        if (message := consumer.poll(1)) is None:
            continue
        if message.error():
            print(f"reader of {topic}: {message.error()}", file=sys.stderr)
        else:
            value = (message.value() or b"").decode()
            say("read", topic, message.partition(), message.offset(), value)


def main(brokers: str, role: str, *arguments: str) -> None:
    common = {"bootstrap.servers": brokers, "reconnect.backoff.max.ms": 500}
    if role == "process":
        process(common, *arguments)
    else:
        read(common, *arguments)


if __name__ == "__main__":
    main(*sys.argv[1:])
