"""Kafka Streams, Flink and Kafka Connect in their exactly-once modes."""

import json
import shutil
from collections import Counter
from collections.abc import Iterable

from ..clusters import HOST
from ..processes import Failure
from ..suites import Stage
from ..toolchain import flink_class_path, java
from .client import Record
from .kills import Job, Results, Trial
from .mirror_maker import FILES, Worker
from .streams import COUNTS, PARTITIONS, Application, Workload

USERS = 12


class Streams(Job):
    """Each run has a new transactional id, so only the timeout ends what a kill has left open."""

    outputs = (*COUNTS, "pairs")

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        self._workload = Workload(self.client)

    def start(self, run: int) -> None:
        settings = "processing.guarantee=exactly_once_v2\ncommit.interval.ms=500"
        app = Application(self.stage, f"run-{run}", settings)
        self.process, self.log = app.process, app.log

    def event(self, number: int) -> Iterable[Record]:
        return self._workload.event()

    def expected(self) -> Results:
        return Counter(self._workload.updates())


class Events(Job):
    """A job that reads the topic `events`, in which the users take turns."""

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        self.events: list[Record] = []
        for topic in ("events", *self.outputs):
            self.client.create(topic, PARTITIONS)

    def event(self, number: int) -> Iterable[Record]:
        user = b"user-%d" % (number % USERS)
        self.events.append(Record("events", user, b"%s event-%d" % (user, number)))
        return self.events[-1:]


class Flink(Events):
    """Its timeout outlasts each wait, so Flink itself must end what a kill has left open."""

    outputs = ("incrementing", "pooling")

    def start(self, run: int) -> None:
        checkpoints, scratch = self.stage.folder / "checkpoints", self.stage.folder / "scratch"
        # Flink unpacks jars into the temporary folder, and SIGKILL leaves them there.
        shutil.rmtree(scratch, ignore_errors=True)
        scratch.mkdir()
        settings = [
            "execution.checkpointing.interval=2s",
            f"execution.checkpointing.dir={checkpoints.as_uri()}",
            "execution.checkpointing.externalized-checkpoint-retention=RETAIN_ON_CANCELLATION",
            f"rest.bind-address={HOST}",
            f"jobmanager.bind-host={HOST}",
        ]
        if run > 0:
            complete = [file.parent for file in checkpoints.glob("*/chk-*/_metadata")]
            if not complete:
                raise Failure(f"Flink left no checkpoint in {checkpoints}")
            newest = max(complete, key=lambda folder: int(folder.name.removeprefix("chk-")))
            settings.append(f"execution.state-recovery.path={newest.as_uri()}")
        arguments = (self.stage.rivven.bootstrap, *settings)
        command = java("flink.FlinkApp", *arguments, log_level="info", path=flink_class_path())
        command.insert(1, f"-Djava.io.tmpdir={scratch}")
        self.log = self.stage.folder / f"run-{run}.log"
        self.process = self.stage.processes.start(command, self.log)

    def expected(self) -> Results:
        values = [b"%s %d" % (e.value, i // USERS + 1) for i, e in enumerate(self.events)]
        return Counter((topic, value, value) for topic in self.outputs for value in values)


class Connect(Events):
    """The migration's connector as an exactly-once source (KIP-618), within one cluster."""

    outputs = ("kafka.events",)
    _worker: Worker

    def start(self, run: int) -> None:
        file = self.stage.folder / "worker.properties"
        file.write_text((FILES / file.name).read_text() + "exactly.once.source.support=enabled\n")
        self._worker = Worker(self.stage, self.stage.rivven, file)
        self.process, self.log = self._worker.process, self._worker.log
        if run == 0:
            config = json.loads((FILES / "records.json").read_text()) | {
                "topics": "events",
                "exactly.once.support": "required",
                "transaction.boundary": "interval",
                "transaction.boundary.interval.ms": "1000",
            }
            # The default policy puts the source's alias before the name of the copy.
            del config["replication.policy.class"]
            self._worker.request("GET", "/health")
            self._worker.request("PUT", "/connectors/records/config", json.dumps(config).encode())

    def check_running(self) -> None:
        self._worker.check_tasks()

    def expected(self) -> Results:
        return Counter((self.outputs[0], event.key, event.value) for event in self.events)


def streams(stage: Stage) -> None:
    Trial(Streams(stage)).run()


def flink(stage: Stage) -> None:
    Trial(Flink(stage)).run()


def connect(stage: Stage) -> None:
    Trial(Connect(stage)).run()
