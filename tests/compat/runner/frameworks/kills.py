"""Kills brokers and an exactly-once application while input arrives, and checks its output."""

import abc
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from ..clusters import NODES
from ..processes import Failure, Process, tail
from ..suites import Stage
from .client import Client, Record, expect_equal

STEP_SECONDS = 240
EVENT_SECONDS = 0.2
MAX_EVENTS = 5000
MAX_ATTEMPTS = 5
# The brokers that each round kills, and whether it kills the application with them.
ROUNDS = (
    ("no broker", True),
    ("the coordinator", False),
    ("another broker", False),
    ("the coordinator", True),
    ("all brokers", False),
)

# How often each topic, key and value occurs.
Results = Counter[tuple[str, bytes | None, bytes | None]]


def tally(records: Iterable[Record]) -> Results:
    return Counter((record.topic, record.key, record.value) for record in records)


class Job(abc.ABC):
    """An application, its input and its true results."""

    outputs: tuple[str, ...]
    # Those of the current run.
    process: Process
    log: Path

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.client = Client(stage.rivven)

    @abc.abstractmethod
    def start(self, run: int) -> None:
        """Starts the application. Runs count from 0."""

    @abc.abstractmethod
    def event(self, number: int) -> Iterable[Record]:
        """The next input."""

    @abc.abstractmethod
    def expected(self) -> Results:
        """The output for all events so far. Later events only add to it."""

    def check_running(self) -> None:
        if self.process.poll() is not None:
            raise Failure(f"the application exited; {tail(self.log)}")


class Trial:
    def __init__(self, job: Job) -> None:
        self._job, self._client, self._cluster = job, job.client, job.stage.rivven
        # Guards the job's events and expected results.
        self._lock = threading.Lock()
        self._ending = threading.Event()
        self._seen: Results = Counter()
        self._runs = 0

    def _input(self) -> Iterator[Record]:
        for number in range(MAX_EVENTS):
            with self._lock:
                records = list(self._job.event(number))
            yield from records
            if self._ending.wait(EVENT_SECONDS):
                return
        raise Failure(f"the rounds took longer than {MAX_EVENTS} events")

    def _expected(self) -> Results:
        with self._lock:
            return self._job.expected()

    def _start(self) -> None:
        self._job.start(self._runs)
        self._runs += 1

    def _catch_up(self, writing: Future[None]) -> None:
        """Waits for the results of all input so far. No read on the way may show a wrong one."""
        time.sleep(2 * EVENT_SECONDS)
        wanted = self._expected()

        def is_complete() -> bool:
            self._job.check_running()
            if writing.done():
                writing.result()
            self._seen = tally(self._client.read(*self._job.outputs))
            expect_equal("repeated or invented results", self._seen - self._expected(), {})
            return wanted <= self._seen

        try:
            self._client.wait_until("all results are committed", is_complete, STEP_SECONDS)
        except Failure as failure:
            missing = list(wanted - self._seen)
            raise Failure(
                f"{failure}\n  {len(missing)} are missing: {missing[:3]}; see {self._job.log}"
            ) from None

    def _has_open_transaction(self) -> bool:
        outputs = self._job.outputs
        ends, stable = self._client.end_offsets(*outputs), self._client.stable_offsets(*outputs)
        return any(stable.get(partition, end) < end for partition, end in ends.items())

    def _freeze_in_transaction(self) -> bool:
        """Leaves the application stopped if it has records in an open transaction."""
        self._job.check_running()
        self._job.process.send_signal(signal.SIGSTOP)
        is_open = False
        try:
            # A commit that is on its way still arrives.
            time.sleep(1)
            is_open = self._has_open_transaction()
        finally:
            if not is_open:
                self._job.process.send_signal(signal.SIGCONT)
        return is_open

    def _round(self, brokers: str, application: bool, writing: Future[None]) -> None:
        coordinator = self._cluster.transaction_coordinator()
        victims = {
            "no broker": (),
            "the coordinator": (coordinator,),
            "another broker": (min(set(NODES) - {coordinator}),),
            "all brokers": NODES,
        }[brokers]
        self._client.wait_until("a transaction is open", self._freeze_in_transaction, STEP_SECONDS)
        self._job.process.send_signal(signal.SIGKILL if application else signal.SIGCONT)
        for node in victims:
            self._cluster.kill(node)
        killed = time.monotonic()
        if application:
            self._job.process.wait()
            self._start()
        if victims == NODES:
            self._restart(victims)
        self._catch_up(writing)
        what = f"{brokers}{' and the application' * application}"
        print(f"  killed {what}: caught up in {time.monotonic() - killed:.0f} s", flush=True)
        if victims != NODES:
            self._restart(victims)

    def _count_aborted(self) -> int:
        """The results that the application had to write again."""
        written = tally(self._client.read(*self._job.outputs, committed=False))
        return (written - self._expected()).total()

    def _interrupt_transaction(self, brokers: str, writing: Future[None]) -> None:
        """Kills the application again if its transaction was already certain to commit."""
        before = self._count_aborted()
        for _ in range(MAX_ATTEMPTS):
            self._round(brokers, application=True, writing=writing)
            if self._count_aborted() > before:
                return
        raise Failure(f"none of {MAX_ATTEMPTS} kills left an aborted record")

    def _restart(self, nodes: tuple[int, ...]) -> None:
        for node in nodes:
            self._cluster.start(node)
        self._cluster.wait_until_ready()
        self._client.wait_until("all replicas are in sync", self._client.is_in_sync, STEP_SECONDS)

    def run(self) -> None:
        self._start()
        with ThreadPoolExecutor() as pool:
            writing = pool.submit(self._client.write, self._input())
            try:
                self._catch_up(writing)
                for brokers, application in ROUNDS:
                    if application:
                        self._interrupt_transaction(brokers, writing)
                    else:
                        self._round(brokers, application, writing)
            finally:
                self._ending.set()
        self._catch_up(writing)
        self._client.wait_until(
            "no transaction is open", lambda: not self._has_open_transaction(), STEP_SECONDS
        )
        results = self._client.read(*self._job.outputs)
        expect_equal("the results", tally(results), self._expected())
        print(
            f"  {len(results)} results are exact; {self._count_aborted()} more records were aborted"
        )
