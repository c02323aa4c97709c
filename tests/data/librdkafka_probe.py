"""Writes one record for each line of its input and says "ok" when it is acknowledged: librdkafka with its
defaults, idempotent and with acks=all.

Usage: librdkafka_probe.py BROKERS TOPIC
"""

import sys

from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": sys.argv[1], "enable.idempotence": True, "log_level": 0})
for line in sys.stdin:
    producer.produce(sys.argv[2], line, on_delivery=lambda error, _: print(error or "ok", flush=True))
    producer.flush()
