"""Works on a topic as a share group, and keeps a record of what is left for write.py."""

import time
from typing import Any

from confluent_kafka import AcknowledgeType, ShareConsumer

TOPIC, GROUP = "jobs", "workers"
DEAD_LETTERS = "dead-jobs"
# No record reaches half of the delivery limit, from which on fetches get smaller.
CONFIGS = {
    "share.auto.offset.reset": "earliest",
    "share.delivery.count.limit": "20",
    "errors.deadletterqueue.topic.name": DEAD_LETTERS,
}
TIMEOUT_SECONDS = 180
ACCEPT, RELEASE, REJECT = AcknowledgeType.ACCEPT, AcknowledgeType.RELEASE, AcknowledgeType.REJECT
# By offset plus delivery count. Finished records thus lie between those released once and twice.
VERDICTS = (ACCEPT, ACCEPT, REJECT, RELEASE, RELEASE)


def after_reset(group: str, start: int, end: int) -> dict[str, Any]:
    """The contents of a group that was reset to `start`, and has had no member."""
    return {"topic": TOPIC, "group": group, "due": [[offset, 1] for offset in range(start, end)]}


class Queue:
    """A share group on a topic of one partition."""

    def __init__(self, client: dict[str, Any]) -> None:
        self.client = client
        # The number of deliveries so far, for each offset that is neither accepted nor rejected.
        self.unfinished: dict[int, int] = {}
        self.rejected: list[int] = []

    def contents(self) -> dict[str, Any]:
        """`due` has each unfinished offset with the count of its next delivery."""
        due = [[offset, count + 1] for offset, count in sorted(self.unfinished.items())]
        counts = {"rejected": len(self.rejected), "dead_lettered": len(self.rejected)}
        return {"topic": TOPIC, "group": GROUP, "due": due, "counts": counts}

    def add(self, offsets: list[int]) -> None:
        self.unfinished.update(dict.fromkeys(offsets, 0))

    def join(self, topic: str) -> ShareConsumer:
        options = {"group.id": GROUP, "share.acknowledgement.mode": "explicit"}
        consumer = ShareConsumer({**self.client, **options})
        consumer.subscribe([topic])
        return consumer

    def work(self) -> None:
        """Joins, acknowledges every unfinished record at least once, and leaves."""
        waiting = set(self.unfinished)
        deadline = time.monotonic() + TIMEOUT_SECONDS
        with self.join(TOPIC) as consumer:
            while waiting:
                if time.monotonic() > deadline:
                    raise TimeoutError(f"not delivered: {sorted(waiting)}")
                for message in consumer.poll(1.0):
                    offset, count = message.offset(), message.delivery_count()
                    if offset is None or count != self.unfinished.pop(offset) + 1:
                        raise RuntimeError(f"delivery {count} of {offset}: {message.error()}")
                    verdict = VERDICTS[(offset + count) % len(VERDICTS)]
                    consumer.acknowledge(message, verdict)
                    if verdict == RELEASE:
                        self.unfinished[offset] = count
                    if verdict == REJECT:
                        self.rejected.append(offset)
                    waiting.discard(offset)
                for error in consumer.commit_sync(float(TIMEOUT_SECONDS)).values():
                    if error is not None:
                        raise error
