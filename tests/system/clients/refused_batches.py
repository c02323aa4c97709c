"""librdkafka producers whose batches are refused.

refused_batches.py BROKERS idempotent: writes numbers to the topic "moving" until its input ends,
and prints how many it wrote and its producer epoch.

refused_batches.py BROKERS too-large|re-created: runs transactions, of which the first one fails in
that way, and prints how each has ended.
"""

import json
import sys
import threading

from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

brokers = {"bootstrap.servers": sys.argv[1]}


def idempotent():
    statistics, failures, unconfirmed = [], [], set()

    def delivered(error, message):
        unconfirmed.remove(int(message.value()))
        if error:
            failures.append(error)

    producer = Producer(
        {
            **brokers,
            "enable.idempotence": True,
            # Many small batches are in flight at each change of the leader.
            "batch.num.messages": 1,
            "linger.ms": 0,
            "retry.backoff.ms": 5,
            "retry.backoff.max.ms": 20,
            "statistics.interval.ms": 100,
            "stats_cb": lambda text: statistics.append(json.loads(text)["eos"]),
            "on_delivery": delivered,
        }
    )
    reader = threading.Thread(target=sys.stdin.read)
    reader.start()
    written = 0
    while reader.is_alive():
        # A broker remembers five batches per partition (KIP-98). At a change of leader, librdkafka
        # can let more than five pass one that it retries, which is fatal with any broker.
        if written - min(unconfirmed, default=written) >= 3 * 5:
            producer.poll(0.01)
            continue
        unconfirmed.add(written)
        producer.produce("moving", str(written), partition=written % 3)
        written += 1
    assert producer.flush(60) == 0 and not failures, failures[:3]
    statistics.clear()
    while len(statistics) < 2:
        producer.poll(0.1)
    print(written, statistics[-1]["producer_epoch"], sep="\n")


def transactional(topic):
    admin = AdminClient(brokers)

    def create():
        new = NewTopic(topic, 1, 1, config={"max.message.bytes": "2000"})
        admin.create_topics([new])[topic].result(30)

    def fail():
        if topic == "too-large":
            producer.produce(topic, b"x" * 5000)
            return
        producer.produce(topic, b"lost with its topic")
        assert producer.flush(30) == 0
        admin.delete_topics([topic])[topic].result(30)
        create()
        producer.produce(topic, b"not added")

    create()
    # A stalled transaction times out, and fences the producer.
    producer = Producer({**brokers, "transactional.id": topic, "transaction.timeout.ms": 25000})
    producer.init_transactions(30)
    for write in (fail, *[lambda: producer.produce(topic, b"small")] * 2):
        try:
            producer.begin_transaction()
            write()
            producer.commit_transaction()
            print("committed")
        except KafkaException as refusal:
            print(refusal.args[0].name())
            producer.abort_transaction(30)


idempotent() if sys.argv[2] == "idempotent" else transactional(sys.argv[2])
