"""A member of a consumer group that reads until it is killed.

Usage: member.py BROKERS TOPIC GROUP CLIENT STRATEGY. CLIENT is "confluent" or "kafka-python"; STRATEGY is
"range", "sticky", "cooperative-sticky" or, with confluent, "consumer" for KIP-848. Prints a line
"PARTITION FIRST LAST" for each run of offsets before it commits them: what is committed was processed.
"""

import sys

SESSION_MS = 6000
BATCH = 500

brokers, topic, group, client, strategy = sys.argv[1:6]


def process(offsets):
    """Prints (partition, offset) pairs as runs."""
    runs = []
    for partition, offset in offsets:
        if runs and runs[-1][0] == partition and runs[-1][2] + 1 == offset:
            runs[-1][2] = offset
        else:
            runs.append([partition, offset, offset])
    print("".join(f"{p} {first} {last}\n" for p, first, last in runs), end="", flush=True)


def confluent():
    from confluent_kafka import Consumer, KafkaException, TopicPartition

    config = {
        "bootstrap.servers": brokers,
        "group.id": group,
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
    }
    if strategy == "consumer":
        config["group.protocol"] = "consumer"
    else:
        config["session.timeout.ms"] = SESSION_MS
        config["heartbeat.interval.ms"] = SESSION_MS // 10
        config["partition.assignment.strategy"] = strategy
    member = Consumer(config)
    member.subscribe([topic])
    while True:
        read = [m for m in member.consume(BATCH, 0.2) if not m.error()]
        if not read:
            continue
        process((m.partition(), m.offset()) for m in read)
        ends = {m.partition(): m.offset() + 1 for m in read}
        offsets = [TopicPartition(topic, partition, end) for partition, end in ends.items()]
        try:
            member.commit(offsets=offsets, asynchronous=True)
        except KafkaException:
            pass  # While the group rebalances; what is not committed is read again.


def kafka_python():
    from kafka import KafkaConsumer
    from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor
    from kafka.coordinator.assignors.range import RangePartitionAssignor
    from kafka.coordinator.assignors.sticky.sticky_assignor import StickyPartitionAssignor
    from kafka.errors import KafkaError, RetriableError

    assignors = {
        "range": RangePartitionAssignor,
        "sticky": StickyPartitionAssignor,
        "cooperative-sticky": CooperativeStickyAssignor,
    }
    member = None
    while member is None:
        try:
            member = KafkaConsumer(
                topic,
                bootstrap_servers=brokers.split(","),
                group_id=group,
                auto_offset_reset="earliest",
                enable_auto_commit=False,
                partition_assignment_strategy=[assignors[strategy]],
                heartbeat_interval_ms=SESSION_MS // 10,
                session_timeout_ms=SESSION_MS,
                max_poll_records=BATCH,
            )
        except KafkaError:
            pass  # It gives up soon where the broker that it asks first is down.
    while True:
        try:
            found = member.poll(timeout_ms=200)
        except RetriableError:
            continue  # Both the coordinator and the broker that it asks for another one are down.
        for at, records in found.items():
            process((at.partition, record.offset) for record in records)
        member.commit_async()


{"confluent": confluent, "kafka-python": kafka_python}[client]()
