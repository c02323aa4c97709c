"""The topics, and what they must hold.

A record of the input has its offset as its number, and its content follows from that. The job
copies it to the same partition of the output, and to the table. So no check needs a history.
"""

import hashlib
import time
from collections.abc import Iterator
from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, TopicPartition
from runner.processes import Failure

from .site import PREFIX, Site

INPUT = f"{PREFIX}input"
OUTPUT = f"{PREFIX}output"
TABLE = f"{PREFIX}table"
JOB = f"{PREFIX}job"
WORKERS = f"{PREFIX}workers"
PARTITIONS = range(2)
KEYS = 100
RETENTION_SECONDS = 600
LIMIT_SECONDS = 300
LEAVES_THE_DISKS = "--set remote.storage.enable=true --set local.retention.ms=30s"
TIERED = f"{LEAVES_THE_DISKS} --set segment.ms=30s --set retention.ms={RETENTION_SECONDS}s"
COMPACTED = "--set cleanup.policy=compact --set segment.ms=30s --set max.compaction.lag.ms=60s"
# Compaction keeps the markers of transactions this long. With the default of a day, the table and
# its backups would grow throughout the run.
MARKERS_EXPIRE = f"--set delete.retention.ms={RETENTION_SECONDS}s"
TOPICS = {INPUT: TIERED, OUTPUT: TIERED, TABLE: f"{COMPACTED} {MARKERS_EXPIRE}"}


def key(number: int) -> bytes:
    return b"%d" % (number % KEYS)


def value(partition: int, number: int) -> bytes:
    return b"%d " % number + hashlib.shake_128(b"%d %d" % (partition, number)).digest(1000)


def identify(message: Message) -> tuple[int, int]:
    """Checks a record's content, and returns its partition and its number."""
    partition = message.partition() or 0
    content = message.value() or b"-1"
    number = int(content.split(b" ")[0])
    is_misplaced = message.topic() == INPUT and message.offset() != number
    if is_misplaced or content != value(partition, number) or message.key() != key(number):
        raise Failure(f"{message.topic()}-{partition} has a wrong record at {message.offset()}")
    return partition, number


def consumer(site: Site, group: str, **settings: object) -> Consumer:
    own = {name.replace("_", "."): setting for name, setting in settings.items()}
    return Consumer(site.settings() | {"group.id": group, "enable.auto.commit": False} | own)


def committed(site: Site) -> list[int]:
    """How many records of each partition the job has processed."""
    with closing(consumer(site, JOB)) as client:
        found = client.committed([TopicPartition(INPUT, p) for p in PARTITIONS], LIMIT_SECONDS)
    if any(offset.error for offset in found):
        raise Failure(f"{site.name} does not give the job's offsets: {found}")
    return [max(offset.offset, 0) for offset in found]


def _numbers(site: Site, topic: str, partition: int) -> Iterator[int | None]:
    """Reads the committed records. None means that retention has overtaken the reader."""
    start = [TopicPartition(topic, partition, OFFSET_BEGINNING)]
    deadline = time.monotonic() + LIMIT_SECONDS
    client = consumer(site, f"{PREFIX}audit", enable_partition_eof=True, auto_offset_reset="error")
    with closing(client):
        client.assign(start)
        while time.monotonic() < deadline:
            if (message := client.poll(1)) is None:
                continue
            if (error := message.error()) is None:
                yield identify(message)[1]
            elif error.code() == KafkaError._PARTITION_EOF:
                return
            elif error.code() == KafkaError._AUTO_OFFSET_RESET:
                client.assign(start)
                yield None
    raise Failure(f"{site.name}: {topic}-{partition} cannot be read to its end")


def read(site: Site, topic: str, partition: int) -> list[int]:
    numbers: list[int] = []
    for number in _numbers(site, topic, partition):
        if number is None:
            numbers.clear()
        else:
            numbers.append(number)
    return numbers


def span(site: Site, topic: str, partition: int) -> range:
    """The numbers in the input or the output, which must have each once and in order."""
    numbers = read(site, topic, partition)
    if not numbers:
        raise Failure(f"{site.name}: {topic}-{partition} is empty")
    for expected, number in enumerate(numbers, numbers[0]):
        if number != expected:
            raise Failure(f"{site.name}: {topic}-{partition} has {number} instead of {expected}")
    return range(numbers[0], numbers[-1] + 1)


def check_at_rest(site: Site) -> list[int]:
    """The output and the table must end exactly at the job's offsets. Returns the input's ends."""
    ends = []
    for partition, done in enumerate(committed(site)):
        ends.append(span(site, INPUT, partition).stop)
        output = span(site, OUTPUT, partition)
        if output.stop != done or ends[-1] < done:
            raise Failure(f"{site.name}: the job is at {done} of {ends[-1]}, and wrote {output}")
        table = {key(number): number for number in read(site, TABLE, partition)}
        if table != {key(number): number for number in range(max(0, done - KEYS), done)}:
            raise Failure(f"{site.name}: the job is at {done}, and its table is {table}")
    return ends
