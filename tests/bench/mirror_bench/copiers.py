"""The two systems. Each copies into a cluster of ours that it has to itself."""

import abc
import json
from pathlib import Path

from kafka_bench import machine
from kafka_bench.brokers import RivvenBrokers, production_java
from runner.clusters import Cluster
from runner.frameworks.mirror_maker import FILES, Worker
from runner.mirroring.link import Link, Side
from runner.processes import Command
from runner.suites import Stage


def _peak_bytes(pid: int) -> int:
    return machine.number(f"/proc/{pid}/status", "VmHWM") * 1024


class Copier(abc.ABC):
    name: str

    def __init__(self, stage: Stage, source: Cluster) -> None:
        self.source = source
        self.brokers = stage.start(RivvenBrokers(stage.folder / self.name, stage.node_program))
        self.target = Side(self.brokers)
        self._idle_bytes = sum(map(machine.resident_bytes, self.brokers.pids))

    @abc.abstractmethod
    def start(self, topic: str, codec: str) -> str:
        """Returns the name of the copy."""

    @abc.abstractmethod
    def stop(self, copy: str) -> None:
        """Deletes the copy too."""

    def pids(self) -> list[int]:
        return self.brokers.pids

    def added_bytes(self) -> int:
        """The peaks of all processes, without what the idle nodes had."""
        return sum(map(_peak_bytes, self.pids())) - self._idle_bytes


class Mirror(Copier):
    name = "link"

    def start(self, topic: str, codec: str) -> str:
        self.link = Link(topic, self.source, self.brokers)
        self.link.add()
        return topic

    def stop(self, copy: str) -> None:
        self.link.remove()


class _ProductionWorker(Worker):
    def _java(self, main: str, properties: Path) -> Command:
        # The heap and the collector that Kafka's start script gives it.
        flags = ["-Xms256m", "-Xmx2g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"]
        return production_java(flags, main, properties)


class MirrorMaker(Copier):
    """The setup of the manual, with larger batches and socket buffers."""

    name = "mirror-maker"

    def __init__(self, stage: Stage, source: Cluster) -> None:
        super().__init__(stage, source)
        self._worker = _ProductionWorker(stage, source, FILES / "worker.properties", self.brokers)
        self._copies = 0

    def pids(self) -> list[int]:
        return [*super().pids(), self._worker.process.pid]

    def start(self, topic: str, codec: str) -> str:
        # A new name has no stored offsets.
        self._copies += 1
        alias = f"copy{self._copies}"
        config = json.loads((FILES / "records.json").read_text())
        del config["replication.policy.class"]
        config |= {
            "source.cluster.alias": alias,
            "topics": topic,
            "offset.lag.max": "10000",
            "source.consumer.max.poll.records": "5000",
            "source.consumer.receive.buffer.bytes": "-1",
            "producer.override.send.buffer.bytes": "-1",
            "producer.override.batch.size": "262144",
            "producer.override.compression.type": codec,
        }
        self._worker.request("PUT", f"/connectors/{alias}/config", json.dumps(config).encode())
        return f"{alias}.{topic}"

    def stop(self, copy: str) -> None:
        self._worker.check_tasks()
        self._worker.request("DELETE", f"/connectors/{copy.partition('.')[0]}")
        self.target.admin.delete_topics([copy])[copy].result()
