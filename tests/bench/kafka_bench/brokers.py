"""The clusters of `cargo xtask compat`, set up as for production, and what they consume."""

import dataclasses
import functools
import signal
import struct
import time
from pathlib import Path

from runner.clusters import HOST, NODES, START_SECONDS, Cluster, Kafka, Rivven, ask, free_port
from runner.processes import Command, Failure
from runner.secured import certificates
from runner.toolchain import JVM_FLAGS, java

from . import machine

# Tiered compilation up to C2, and G1 with short pauses. The regions are large so that a request of
# 1 MiB is no humongous object.
SERVER_FLAGS = [
    "-Xms2g",
    "-Xmx2g",
    # No load pays for the first use of the heap.
    "-XX:+AlwaysPreTouch",
    "-XX:+UseTransparentHugePages",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:G1HeapRegionSize=16m",
    "-XX:+ExplicitGCInvokesConcurrent",
    # Keeps the compiler's threads alive, so that their CPU time can be read.
    "-XX:-UseDynamicNumberOfCompilerThreads",
]
# Brokers are quiet if together they use less than this share of a core during one step.
QUIET_SHARE = 0.3
QUIET_STEP_SECONDS = 0.1
TOPIC_PREFIX = "bench-"


def production_java(flags: list[str], main_class: str, *arguments: str | Path) -> Command:
    """A JVM with `flags` instead of those for a quick start."""
    program, *rest = (word for word in java(main_class, *arguments) if word not in JVM_FLAGS)
    return [program, *flags, *rest]


@dataclasses.dataclass(frozen=True)
class Usage:
    """Totals of the running brokers."""

    at: float
    cpu_seconds: float
    compiler_seconds: float
    disk_read_bytes: int


class Brokers(Cluster):
    # Patterns below a data folder.
    LOGS: tuple[str, ...]

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self._running.values()]

    @property
    def data_folders(self) -> list[Path]:
        return [self.folder / f"data-{node}" for node in NODES]

    @functools.cached_property
    def tls_addresses(self) -> dict[int, str]:
        """For the clusters that have a listener with TLS."""
        return {node: f"{HOST}:{free_port()}" for node in NODES}

    @property
    def inter_broker_ports(self) -> list[int]:
        return list(self._peer_ports.values())

    def set_fetchers(self, count: int) -> None:
        """Sets a follower's fetchers for each leader. Our nodes choose that themselves."""

    def suspend(self) -> None:
        for process in self._running.values():
            process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Continues the suspended nodes, and starts those that have ended."""
        for node in NODES:
            if node in self._running and self._running[node].poll() is None:
                self._running[node].send_signal(signal.SIGCONT)
            else:
                self.start(node)

    def stop(self) -> None:
        """Shuts the nodes down, so that they run their exit handlers."""
        for process in self._running.values():
            process.terminate()
        for node, process in self._running.items():
            if process.wait(START_SECONDS) != 0:
                raise Failure(f"a broker exited with {process.returncode}; see {self.log(node)}")

    def cpu_seconds(self) -> float:
        self.check_running()
        return sum(map(machine.cpu_seconds, self.pids))

    def usage(self) -> Usage:
        self.check_running()
        return Usage(
            compiler_seconds=sum(map(machine.compiler_seconds, self.pids)),
            disk_read_bytes=sum(map(machine.disk_read_bytes, self.pids)),
            cpu_seconds=self.cpu_seconds(),
            at=time.monotonic(),
        )

    def resident_bytes(self) -> int:
        """Of the largest broker."""
        return max(map(machine.resident_bytes, self.pids))

    def stored_logs(self) -> set[Path]:
        """The folders of the benchmark's partitions, and what is left of deleted ones."""
        folders = self.data_folders
        return {path for folder in folders for name in self.LOGS for path in folder.glob(name)}

    def settle(self, seconds: float) -> None:
        """Waits, for at most `seconds`, until the work that an earlier load left is done."""
        for _ in range(round(seconds / QUIET_STEP_SECONDS)):
            before = self.cpu_seconds()
            time.sleep(QUIET_STEP_SECONDS)
            if self.cpu_seconds() - before < QUIET_SHARE * QUIET_STEP_SECONDS:
                return


class KafkaBrokers(Brokers, Kafka):
    LOGS = (f"{TOPIC_PREFIX}*",)
    # With -1, the kernel sizes a socket's buffers for its link, as it does for our nodes. The last
    # two settings remove a deleted topic's files before the next load.
    SETTINGS = """
socket.send.buffer.bytes=-1
socket.receive.buffer.bytes=-1
replica.socket.receive.buffer.bytes=-1
replica.fetch.max.bytes=4194304
add.partitions.to.txn.retry.backoff.ms=1
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=3
group.initial.rebalance.delay.ms=0
auto.create.topics.enable=false
log.retention.check.interval.ms=5000
log.segment.delete.delay.ms=250
log.initial.task.delay.ms=1000
"""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self._replication_ports = {node: free_port() for node in NODES}

    @property
    def inter_broker_ports(self) -> list[int]:
        return [*super().inter_broker_ports, *self._replication_ports.values()]

    def set_fetchers(self, count: int) -> None:
        # IncrementalAlterConfigs of version 0, which sets one default for all brokers.
        key, value = b"num.replica.fetchers", str(count).encode()
        request = struct.pack(">hhihibhih", 44, 0, 0, -1, 1, 4, 0, 1, len(key)) + key
        request += struct.pack(">bh", 0, len(value)) + value + b"\0"
        if (response := ask(self._client_ports[1], request))[8:10] != b"\0\0":
            raise Failure(f"Kafka refused {count} fetchers: {response!r}")

    def _configure(self) -> None:
        """Adds a listener with TLS, and one for replication, which can then be delayed alone."""
        super()._configure()
        for node, port in self._replication_ports.items():
            added = f"SSL://{self.tls_addresses[node]},REPLICATION://{HOST}:{port}"
            text = self._file(node).read_text().replace(",CONTROLLER:", f",{added},CONTROLLER:")
            self._file(node).write_text(f"""{text}inter.broker.listener.name=REPLICATION
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,REPLICATION:PLAINTEXT,CONTROLLER:PLAINTEXT
ssl.keystore.type=PEM
ssl.keystore.location={certificates()}/server.both
""")

    def _command(self, node: int) -> Command:
        return production_java(SERVER_FLAGS, "kafka.Kafka", self._file(node))


class RivvenBrokers(Brokers, Rivven):
    LOGS = ("logs/*-*-*-*-*-*", "logs/deleted-*")
    SETTINGS = """
  security: { mode: shared_secret, secret_file: secret }
  groups: { initial_rebalance_delay_ms: 0 }
"""


class RivvenBrokersWithTls(RivvenBrokers):
    def _configure(self) -> None:
        super()._configure()
        for node in NODES:
            listeners = f"""listeners:
    - {{ name: default, protocol: plaintext, addr: "{self.address(node)}" }}
    - {{ name: tls, protocol: ssl, addr: "{self.tls_addresses[node]}" }}
  tls:
    certificate_file: {certificates()}/server.pem
    key_file: {certificates()}/server.key"""
            text = self._file(node).read_text()
            text = text.replace(f"client_addr: {self.address(node)}", listeners)
            self._file(node).write_text(text)
