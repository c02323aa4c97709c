"""Three brokers of the oldest Kafka that has topic ids, with ZooKeeper."""

from ..clusters import HOST, NODES, Kafka, free_port
from ..processes import Command
from ..toolchain import java, oldest_class_path


class OldestKafka(Kafka):
    def _configure(self) -> None:
        port, file = free_port(), self.folder / "zookeeper.properties"
        file.write_text(
            f"dataDir={self.folder}/zookeeper\nclientPortAddress={HOST}\nclientPort={port}\n"
            "admin.enableServer=false\npreAllocSize=1024\n"
        )
        main = "org.apache.zookeeper.server.ZooKeeperServerMain"
        self._processes.start(
            java(main, file, path=oldest_class_path()), self.folder / "zookeeper.log"
        )
        for node in NODES:
            self._file(node).write_text(f"""broker.id={node}
zookeeper.connect={HOST}:{port}
zookeeper.session.timeout.ms=9000
zookeeper.connection.timeout.ms=120000
listeners=PLAINTEXT://{self.address(node)}
log.dirs={self.folder}/data-{node}{self.SETTINGS}""")

    def _command(self, node: int) -> Command:
        return java("kafka.Kafka", self._file(node), path=oldest_class_path())
