"""A producer, an exactly-once job, a reader of its output, and the worker of a queue."""

import bisect
import threading
import time
from collections.abc import Callable
from contextlib import closing

from confluent_kafka import (
    AcknowledgeType,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    ShareConsumer,
    TopicPartition,
)
from runner.processes import Failure, wait_until

from . import records
from .records import INPUT, JOB, LIMIT_SECONDS, OUTPUT, PARTITIONS, TABLE, WORKERS
from .site import PREFIX, Site

RECORDS_PER_SECOND = 20
ABORT_EVERY = 7
RELEASE_EVERY = 50


class Applications:
    """Each runs in a thread. The lists have a number of records for each partition."""

    def __init__(self, site: Site, ends: list[int], worked: list[int]) -> None:
        self._site = site
        self.acked = list(ends)
        self.seen = records.committed(site)
        # The worker has had all of these, and those in `_ahead`.
        self.worked = list(worked)
        self._ahead: set[tuple[int, int]] = set()
        self._accepted: set[tuple[int, int]] = set()
        self.job_starts = 0
        # Each second, and the numbers that the producer had used until then.
        self._times = [time.time()]
        self._sent = [list(ends)]
        self._failures: list[str] = []
        self._input_ends = threading.Event()
        self._stopped = threading.Event()
        self._producer = self._spawn(self._produce)
        for application in (self._run_job, self._read, self._work):
            self._spawn(application)

    def _spawn(self, application: Callable[[], None]) -> threading.Thread:
        def guarded() -> None:
            try:
                application()
            except Exception as error:
                self._failures.append(f"{application.__name__}: {error!r}")

        thread = threading.Thread(target=guarded, daemon=True)
        thread.start()
        return thread

    def check(self) -> None:
        if self._failures:
            raise Failure(f"{self._site.name}: {self._failures[0]}")

    def sent_until(self, moment: float) -> list[int]:
        """All records from these numbers on are younger than `moment`."""
        return self._sent[min(bisect.bisect_left(self._times, moment), len(self._times) - 1)]

    def catch_up(self) -> None:
        """Waits until all applications have the records that are sent by now."""
        wanted = self._sent[-1]

        def is_reached() -> bool:
            self.check()
            counts = (self.acked, self.seen, self.worked)
            return all(count[p] >= wanted[p] for count in counts for p in PARTITIONS)

        try:
            wait_until(f"the applications reach {wanted}", is_reached, LIMIT_SECONDS)
        except Failure as failure:
            raise Failure(f"{failure}; {self.acked=}, {self.seen=}, {self.worked=}") from None

    def finish(self) -> None:
        self._input_ends.set()
        self._producer.join()
        self.catch_up()
        self.abandon()

    def abandon(self) -> None:
        self._input_ends.set()
        self._stopped.set()

    def _produce(self) -> None:
        def note(error: KafkaError | None, message: Message) -> None:
            if error:
                raise Failure(f"a write failed: {error}")
            partition, number = records.identify(message)
            self.acked[partition] = number + 1

        producer = Producer(self._site.settings() | {"enable.idempotence": True})
        while not self._input_ends.wait(1):
            for partition, first in enumerate(self._sent[-1]):
                for number in range(first, first + RECORDS_PER_SECOND):
                    content = records.value(partition, number)
                    producer.produce(INPUT, content, records.key(number), partition, note)
            self._sent.append([first + RECORDS_PER_SECOND for first in self._sent[-1]])
            self._times.append(time.time())
            producer.poll(0)
        while not self._stopped.is_set() and producer.flush(1):
            pass

    def _run_job(self) -> None:
        """Starts the job again after each error, as its supervisor would."""
        while not self._stopped.wait(1):
            self.job_starts += 1
            try:
                self._process()
            except KafkaException as error:
                if not self._stopped.is_set():
                    print(f"the job restarts: {error}", flush=True)

    def _process(self) -> None:
        producer = Producer(self._site.settings() | {"transactional.id": JOB})
        producer.init_transactions(60)
        with closing(records.consumer(self._site, JOB, auto_offset_reset="earliest")) as consumer:
            consumer.assign([TopicPartition(INPUT, partition) for partition in PARTITIONS])
            count = 0
            while not self._stopped.is_set():
                batch = [records.identify(m) for m in consumer.consume(500, 1) if not m.error()]
                if not batch:
                    continue
                count += 1
                if count % ABORT_EVERY == 0:
                    _copy(producer, batch, consumer.consumer_group_metadata())
                    producer.flush(60)
                    producer.abort_transaction(60)
                _copy(producer, batch, consumer.consumer_group_metadata())
                producer.commit_transaction(60)

    def _read(self) -> None:
        """Reads from the replicas in one rack."""
        first = list(self.seen)
        consumer = records.consumer(
            self._site, f"{PREFIX}reader", client_rack="b", auto_offset_reset="earliest"
        )
        with closing(consumer):
            consumer.assign([TopicPartition(OUTPUT, partition) for partition in PARTITIONS])
            while not self._stopped.is_set():
                for message in consumer.consume(500, 1):
                    if message.error():
                        continue
                    partition, number = records.identify(message)
                    expected = self.seen[partition]
                    if number == expected:
                        self.seen[partition] += 1
                    elif number > expected or expected > first[partition]:
                        raise Failure(f"{OUTPUT}-{partition} gave {number} instead of {expected}")

    def _work(self) -> None:
        settings = {"group.id": WORKERS, "share.acknowledgement.mode": "explicit"}
        with ShareConsumer(self._site.settings() | settings) as worker:
            worker.subscribe([OUTPUT])
            while not self._stopped.is_set():
                try:
                    self._take_jobs(worker)
                except KafkaException as error:
                    if error.args[0].fatal():
                        raise

    def _take_jobs(self, worker: ShareConsumer) -> None:
        done = []
        for message in worker.poll(1):
            job = records.identify(message)
            if job in self._accepted:
                raise Failure(f"the queue delivered {job} after its confirmed acknowledgement")
            if job[1] % RELEASE_EVERY == 0 and message.delivery_count() == 1:
                worker.acknowledge(message, AcknowledgeType.RELEASE)
            else:
                worker.acknowledge(message, AcknowledgeType.ACCEPT)
                done.append(job)
        self._ahead.update(done)
        for partition in PARTITIONS:
            while (partition, self.worked[partition]) in self._ahead:
                self._ahead.remove((partition, self.worked[partition]))
                self.worked[partition] += 1
        results = worker.commit_sync(30)
        confirmed = {place.partition for place, error in results.items() if error is None}
        self._accepted.update(job for job in done if job[0] in confirmed)


def _copy(producer: Producer, batch: list[tuple[int, int]], group: object) -> None:
    producer.begin_transaction()
    for partition, number in batch:
        for topic in (OUTPUT, TABLE):
            producer.produce(
                topic, records.value(partition, number), records.key(number), partition
            )
    offsets = [TopicPartition(INPUT, p, last + 1) for p, last in dict(batch).items()]
    producer.send_offsets_to_transaction(offsets, group, 60)
