"""Runs transactions with librdkafka on the topic `out`, and prints what consumers see.

It prints `open` in the middle of a transaction, and goes on when its input ends.
"""

import sys

from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)

TOPIC = "out"
PARTITIONS = range(3)
LIMIT = 60
BROKERS = sys.argv[1]


def start_producer() -> Producer:
    producer = Producer({"bootstrap.servers": BROKERS, "transactional.id": "tx"})
    producer.list_topics(TOPIC, LIMIT)
    producer.init_transactions(LIMIT)
    return producer


def start_consumer(isolation: str) -> Consumer:
    return Consumer(
        {
            "bootstrap.servers": BROKERS,
            "group.id": "g",
            "enable.auto.commit": False,
            "isolation.level": isolation,
        }
    )


def begin(producer: Producer, group: Consumer, value: str, offset: int) -> None:
    """Opens a transaction with one record in each partition, and an offset."""
    producer.begin_transaction()
    for partition in PARTITIONS:
        producer.produce(TOPIC, value.encode(), partition=partition)
    assert producer.flush(LIMIT) == 0
    producer.send_offsets_to_transaction(
        [TopicPartition(TOPIC, 0, offset)], group.consumer_group_metadata(), LIMIT
    )


def read(isolation: str, last: str) -> str:
    """Returns the values up to `last`, which must be the same in all partitions."""
    consumer = start_consumer(isolation)
    consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in PARTITIONS])
    values: dict[int | None, list[str]] = {partition: [] for partition in PARTITIONS}
    while not all(last in seen for seen in values.values()):
        message = consumer.poll(LIMIT)
        assert message is not None, values
        assert message.error() is None, message.error()
        values[message.partition()].append((message.value() or b"").decode())
    consumer.close()
    assert all(seen == values[0] for seen in values.values()), values
    return " ".join(values[0])


def print_offset() -> None:
    consumer = start_consumer("read_committed")
    print("offset", consumer.committed([TopicPartition(TOPIC, 0)], LIMIT)[0].offset)
    consumer.close()


def main() -> None:
    group = start_consumer("read_committed")
    zombie = start_producer()
    begin(zombie, group, "committed", 1)
    zombie.commit_transaction(LIMIT)
    begin(zombie, group, "aborted", 2)
    zombie.abort_transaction(LIMIT)
    begin(zombie, group, "fenced", 3)
    producer = start_producer()
    try:
        zombie.commit_transaction(LIMIT)
    except KafkaException as error:
        print("fenced" if error.args[0].code() == KafkaError._FENCED else error)
    print_offset()

    begin(producer, group, "survived", 4)
    group.close()
    print("open", flush=True)
    sys.stdin.read()
    producer.commit_transaction(LIMIT)
    print_offset()
    print(read("read_committed", "survived"))
    print(read("read_uncommitted", "survived"))


if __name__ == "__main__":
    main()
