"""The same steps on Kafka with `LocalTieredStorage` and on our nodes must give the same results."""

from collections.abc import Callable
from functools import partial

from confluent_kafka import KafkaException
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource

from ..clusters import Kafka
from ..frameworks.client import expect_equal
from ..mirroring.groups import read_with_java
from ..mirroring.link import Side, expect, numbered
from ..processes import Command
from ..suites import Stage
from ..toolchain import java, tiered_class_path
from .nodes import FIRST_TIME, TIERED, Operator, large, look_up, wait_until_tiered
from .seaweed import Seaweed


class TieredKafka(Kafka):
    def _configure(self) -> None:
        (self.folder / "remote").mkdir()
        self.SETTINGS += f"""remote.log.storage.system.enable=true
remote.log.storage.manager.class.name=org.apache.kafka.server.log.remote.storage.LocalTieredStorage
remote.log.metadata.manager.listener.name=PLAINTEXT
remote.log.manager.task.interval.ms=500
rsm.config.dir={self.folder}/remote
rlmm.config.remote.log.metadata.topic.num.partitions=1
log.retention.check.interval.ms=500
log.initial.task.delay.ms=500
"""
        super()._configure()

    def _command(self, node: int) -> Command:
        # The jar with the plugin makes log4j create a folder in the working directory.
        kafka = java("kafka.Kafka", self._file(node), path=tiered_class_path())
        return ["env", "-C", self.folder, *kafka]


def _outcome(request: Callable[[], object]) -> str:
    try:
        request()
    except KafkaException as error:
        return str(error.args[0].name())
    return "accepted"


def _alter(side: Side, topic: str, settings: str) -> None:
    pairs = (setting.partition("=") for setting in settings.split())
    changes = [
        ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
        for key, _, value in pairs
    ]
    resource = ConfigResource("topic", topic, incremental_configs=changes)
    side.admin.incremental_alter_configs([resource])[resource].result()


def _observe(side: Side) -> dict[str, object]:
    found: dict[str, object] = {}

    def note(when: str) -> None:
        for timestamp in (-1, -2, -4, -5, -6, 0, FIRST_TIME + 250):
            found[f"{when}: the offset of {timestamp}"] = look_up(side, "history", timestamp)
        for committed in (True, False):
            records = side.read("history", committed=committed)
            found[f"{when}: the records, {committed=}"] = [(r.offset, hash(r)) for r in records]

    side.create("history", 1, TIERED)
    side.write(large("history", range(200)), "commit")
    side.write(large("history", range(200, 400)), "abort")
    side.write(large("history", range(400, 600)), "commit", "lz4")
    side.until("the last marker is written", lambda: side.end("history") == 603)
    wait_until_tiered(side, "history")
    note("tiered")
    side.delete_records("history", 230)
    note("after DeleteRecords")
    for settings in (
        "cleanup.policy=compact",
        "retention.ms=500",
        "retention.bytes=5000000000 local.retention.bytes=-1",
        "remote.log.copy.disable=true",
        "remote.storage.enable=false",
        "remote.log.copy.disable=true local.retention.ms=-2",
    ):
        found[settings] = _outcome(partial(_alter, side, "history", settings))
    side.write(large("history", range(600, 610)))
    found["across the boundary"] = [record.offset for record in side.read("history")]
    _alter(side, "history", "remote.storage.enable=false remote.log.delete.on.disable=true")
    side.until("the history is deleted", lambda: look_up(side, "history", -2) == 603)

    side.create("expiring", 1, TIERED)
    side.write(large("expiring", range(300)))
    wait_until_tiered(side, "expiring")
    side.set_config("topic", "expiring", "retention.ms", "1000")
    side.until("the history has expired", lambda: look_up(side, "expiring", -2) == 300)

    side.create("jobs", 1, TIERED)
    side.set_config("group", "jobs", "share.auto.offset.reset", "earliest")
    side.write(numbered("jobs", range(5)))
    wait_until_tiered(side, "jobs")
    found["a lagging queue"] = read_with_java(side, "ConsoleShareConsumer", "jobs", 5)
    return found


def run(stage: Stage) -> None:
    store = Seaweed(stage)
    operator = Operator(stage, "rivven-node", store.port)
    ours = _observe(operator)
    expect("the jobs", "record-4" in str(ours["a lagging queue"]), True)
    operator.run("topic delete jobs --yes")
    operator.until("the bucket has no records", lambda: not store.objects())
    kafka = stage.start(TieredKafka(stage.folder / "kafka"))
    kafka.warm_up()
    expect_equal("compared with Kafka", ours, _observe(Side(kafka)))
