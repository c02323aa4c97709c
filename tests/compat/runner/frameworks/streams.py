"""Runs java/frameworks/StreamsApp.java, and checks its results against ones computed here."""

import random
import re
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator

from ..processes import Failure, tail
from ..suites import Stage
from ..toolchain import java
from .client import Client, Record, expect_equal, latest

APP = "app"
INPUTS = ("lines", "views", "clicks")
COUNTS = ("word-counts", "view-counts")
REPARTITION = f"{APP}-words-repartition"
# The first has cleanup.policy=compact, the second compact,delete.
COMPACTED = (f"{APP}-words-changelog", f"{APP}-windows-changelog")
PARTITIONS = 3
WINDOW_MS = 10_000
EVENTS_PER_ROUND = 200
STEP_SECONDS = 240

# These settings only make commits, purges, rebalances and compaction happen sooner.
SETTINGS = """
commit.interval.ms=2000
repartition.purge.interval.ms=2000
statestore.cache.max.bytes=0
session.timeout.ms=10000
topic.segment.ms=1000
topic.min.cleanable.dirty.ratio=0.01
"""


class Application:
    """One run of the application. By default it starts on our cluster, without local state."""

    def __init__(
        self,
        stage: Stage,
        name: str,
        setting: str = "",
        keeps_state: bool = False,
        bootstrap: str | None = None,
    ) -> None:
        state, file = stage.folder / "state", stage.folder / f"{name}.properties"
        if state.exists() and not keeps_state:
            shutil.rmtree(state)
        state.mkdir(exist_ok=True)
        file.write_text(
            f"application.id={APP}\nbootstrap.servers={bootstrap or stage.rivven.bootstrap}\n"
            f"state.dir={state}{SETTINGS}{setting}\n"
        )
        self.log = stage.folder / f"{name}.log"
        command = java("frameworks.StreamsApp", file, log_level="info")
        # RocksDB unpacks its library into the temporary folder, and SIGKILL leaves it there.
        command.insert(1, f"-Djava.io.tmpdir={state}")
        self.process = stage.processes.start(command, self.log)

    def kill(self) -> None:
        self.check_running()
        self.process.kill()
        self.process.wait()

    def check_running(self) -> None:
        if self.process.poll() is not None:
            raise Failure(f"the application exited; {tail(self.log)}")

    def reports(self, kind: str) -> list[str]:
        return re.findall(rf"^{kind} (.*)$", self.log.read_text(errors="replace"), re.MULTILINE)


class Workload:
    """Writes the input, and knows the results that it must have."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._random = random.Random(1)
        # All rounds share these five minutes, so that new events meet the state of earlier ones.
        start = int(time.time() * 1000) - 600_000
        self._times = iter(self._random.sample(range(start, start + 300_000), 10_000))
        self._events: dict[str, list[Record]] = {"views": [], "clicks": []}
        # The user and the value of each joined view and click.
        self._pairs: list[tuple[bytes, bytes]] = []
        self._counts: Counter[bytes | None] = Counter()
        for topic in (*INPUTS, *COUNTS, "pairs"):
            client.create(topic, PARTITIONS)

    def event(self) -> Iterator[Record]:
        # The word that occurs once shows a lost line, even if duplicates inflate the other counts.
        words = [b"word-%d" % self._random.randrange(40) for _ in range(5)]
        words.append(b"once-%d" % len(self._events["views"]))
        self._counts.update(words)
        yield Record("lines", words[-1], b" ".join(words))
        for topic, events in self._events.items():
            user, at = b"user-%d" % self._random.randrange(12), next(self._times)
            events.append(Record(topic, user, f"{topic}-{len(events)}".encode(), at))
            if topic == "views":
                self._counts[b"%s@%d" % (user, at - at % WINDOW_MS)] += 1
            for other in self._events["clicks" if topic == "views" else "views"]:
                if other.key == user and abs(other.timestamp - at) <= WINDOW_MS:
                    view, click = (events[-1], other) if topic == "views" else (other, events[-1])
                    self._pairs.append((user, b"%s+%s" % (view.value, click.value)))
            yield events[-1]

    def write_round(self, halfway: Callable[[], None] | None = None) -> None:
        """With `halfway`, writes slowly, so that the call finds records in flight."""

        def records() -> Iterator[Record]:
            for event in range(EVENTS_PER_ROUND):
                yield from self.event()
                if halfway:
                    time.sleep(0.02)
                    if event == EVENTS_PER_ROUND // 2:
                        halfway()

        self._client.write(records())

    def updates(self) -> Iterator[tuple[str, bytes | None, bytes | None]]:
        """The topic, key and value of each result. Without a cache, every count is written."""
        for key, total in self._counts.items():
            topic = "view-counts" if b"@" in (key or b"") else "word-counts"
            yield from ((topic, key, b"%d" % count) for count in range(1, total + 1))
        yield from (("pairs", user, pair) for user, pair in self._pairs)

    def surplus(self, app: Application) -> Counter[bytes | None]:
        """Waits for the results. Returns by how much counts and joined pairs exceed the true ones.

        Fails if a result is missing, is too low, or has no cause in the input.
        """

        def has_committed(*topics: str) -> bool:
            app.check_running()
            ends = self._client.end_offsets(*topics)
            return bool(ends) and ends.items() <= self._client.committed(APP).items()

        # Streams commits an offset only after the results of its record are acknowledged.
        self._client.wait_until(
            f"the application has committed all input; see {app.log}",
            lambda: has_committed(*INPUTS) and has_committed(REPARTITION),
            STEP_SECONDS,
        )
        found = Counter(record.value for record in self._client.read("pairs"))
        found.update({k: int(r.value or 0) for k, r in latest(self._client.read(*COUNTS)).items()})
        true = self._counts + Counter(pair for _, pair in self._pairs)
        capped = {key: min(count, true.get(key, count)) for key, count in found.items()}
        expect_equal("results are lost or invented", capped, true)
        return found - true


def wait_for_compaction(client: Client) -> Counter[tuple[str, int]]:
    """Returns the number of records that remain in each partition of the compacted changelogs."""
    remaining: Counter[tuple[str, int]] = Counter()

    def is_compacted() -> bool:
        records = client.read(*COMPACTED)
        remaining.clear()
        remaining.update((record.topic, record.partition) for record in records)
        return len(records) == len(latest(records))

    client.wait_until("the changelogs have one record per key", is_compacted, STEP_SECONDS)
    ends = client.end_offsets(*COMPACTED)
    if len(ends) != len(COMPACTED) * PARTITIONS or not all(
        0 < remaining[partition] < end for partition, end in ends.items()
    ):
        raise Failure(f"compaction left {dict(remaining)} of {ends} records")
    return remaining


def survives_kills(stage: Stage) -> None:
    cluster = stage.rivven
    client = Client(cluster)
    workload = Workload(client)

    app = Application(stage, "first")
    workload.write_round()
    expect_equal("duplicates without a failure", workload.surplus(app), {})
    client.wait_until(
        "Streams has purged its repartition topic",
        lambda: all(client.start_offsets(REPARTITION).values()),
        STEP_SECONDS,
    )

    # All input is committed, so this kill must leave the results exact.
    remaining = wait_for_compaction(client)
    app.kill()
    app = Application(stage, "after-idle-kill")
    workload.write_round()
    expect_equal("duplicates after a restoration", workload.surplus(app), {})
    restored = {
        (topic, int(partition)): int(count)
        for topic, partition, count in map(str.split, app.reports("restored"))
        if topic in COMPACTED
    }
    expect_equal("records restored from compacted changelogs", restored, remaining)

    victim = client.coordinator(APP)
    workload.write_round(halfway=lambda: cluster.kill(victim))
    after_broker = workload.surplus(app)

    # The broker is still down, so some changelogs are restored from former followers.
    wait_for_compaction(client)
    workload.write_round(halfway=app.kill)
    app = Application(stage, "after-busy-kill")
    after_application = workload.surplus(app)

    cluster.start(victim)
    cluster.wait_until_ready()
    workload.write_round()
    # A replayed view or click is stored twice, so each later match repeats too. Counts do not.
    counts = [
        {key: extra for key, extra in surplus.items() if b"+" not in (key or b"")}
        for surplus in (workload.surplus(app), after_application)
    ]
    expect_equal("new duplicates after the recovery", *counts)
    print(
        f"  restored {remaining.total()} compacted records; duplicates: {after_broker.total()} "
        f"after the broker's kill, {after_application.total()} after the application's"
    )


def refuses_its_own_protocol(stage: Stage) -> None:
    client = Client(stage.rivven)
    Workload(client).write_round()
    setting = "group.protocol=streams"
    app = Application(stage, "streams-protocol", setting)
    try:
        app.process.wait(STEP_SECONDS)
    except subprocess.TimeoutExpired:
        raise Failure(f"{setting} was not refused; {tail(app.log)}") from None
    if "TimeoutException" in app.log.read_text(errors="replace"):
        raise Failure(f"{setting} was retried until a timeout; {tail(app.log)}")
    cause = "".join(app.reports("fatal")[-1:])
    if not re.search(r"(?i)(?=.*not support).*STREAMS group protocol", cause):
        raise Failure(f"{setting} failed without a clear reason; {tail(app.log)}")
    if client.read(*COUNTS, "pairs"):
        raise Failure(f"{setting} wrote results before it failed")
    print(f"  {setting}: {cause}")
