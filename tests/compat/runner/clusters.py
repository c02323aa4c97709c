"""Three brokers on loopback: Apache Kafka in KRaft mode, or rivven-node."""

import abc
import base64
import random
import secrets
import shutil
import socket
import struct
from pathlib import Path
from types import TracebackType
from typing import Self

from .processes import Command, Failure, Process, Processes, tail, wait_until
from .toolchain import java

HOST = "127.0.0.1"
NODES = (1, 2, 3)
START_SECONDS = 300
# Below the ephemeral range, so that no outgoing connection takes the port of a stopped broker.
# The archives of released data need their stored ports, which lie below 10,300.
PORTS = range(10_300, 30_000)
_given_out: set[int] = set()


def free_port() -> int:
    """A port that is free for TCP and UDP."""
    for port in random.sample(PORTS, 1000):
        try:
            with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
                tcp.bind((HOST, port))
                udp.bind((HOST, port))
        except OSError:
            continue
        if port not in _given_out:
            _given_out.add(port)
            return port
    raise Failure(f"found no free port from {PORTS.start} to {PORTS.stop}")


def ask(port: int, request: bytes) -> bytes:
    """The response to one request, after its correlation id."""
    with socket.create_connection((HOST, port), timeout=5) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        with connection.makefile("rb") as response:
            return response.read(struct.unpack(">i", response.read(4))[0])[4:]


def count_brokers(port: int) -> int:
    """The number of brokers in the Metadata of the broker at `port`; 0 if it does not answer."""
    # Version 1, with a null client id and no topics.
    request = struct.pack(">hhihi", 3, 1, 0, -1, 0)
    try:
        return int(struct.unpack_from(">i", ask(port, request))[0])
    except OSError, struct.error:
        return 0


class Cluster(abc.ABC):
    """Nodes 1 to 3 run during a `with` block. Their logs stay in `folder`; their data does not."""

    nodes: tuple[int, ...] = NODES

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._client_ports = {node: free_port() for node in NODES}
        self._peer_ports = {node: free_port() for node in NODES}
        self._processes = Processes()
        self._running: dict[int, Process] = {}

    @abc.abstractmethod
    def _configure(self) -> None: ...

    @abc.abstractmethod
    def _command(self, node: int) -> Command: ...

    def address(self, node: int) -> str:
        return f"{HOST}:{self._client_ports[node]}"

    @property
    def bootstrap(self) -> str:
        return ",".join(map(self.address, self.nodes))

    def environment(self) -> dict[str, str]:
        """Further variables for the scenario programs."""
        return {}

    def log(self, node: int) -> Path:
        return self.folder / f"node-{node}.log"

    def start(self, node: int) -> None:
        """Starts a node, without waiting for it."""
        self._running[node] = self._processes.start(self._command(node), self.log(node))

    def kill(self, node: int) -> None:
        """Sends SIGKILL, if the node is running."""
        if process := self._running.pop(node, None):
            process.kill()
            process.wait()

    def check_running(self) -> None:
        """Fails if a node has ended by itself."""
        for node, process in self._running.items():
            if process.poll() is not None:
                raise Failure(f"a broker exited with {process.returncode}; {tail(self.log(node))}")

    def wait_until_ready(self) -> None:
        """Waits until the Metadata of each running node lists as many brokers as are running."""

        def is_ready() -> bool:
            self.check_running()
            ports = [self._client_ports[node] for node in self._running]
            return all(count_brokers(port) == len(ports) for port in ports)

        wait_until(f"the brokers in {self.folder} are ready", is_ready, START_SECONDS)

    def transaction_coordinator(self) -> int:
        """The node that all running nodes name. In both clusters, one serves every id."""
        # FindCoordinator of version 1. Its response ends with the port.
        request = struct.pack(">hhihh2sb", 10, 1, 0, -1, 2, b"id", 1)
        nodes = {port: node for node, port in self._client_ports.items()}
        named: set[int] = set()

        def agree() -> bool:
            named.clear()
            try:
                for node in self._running:
                    named.add(int.from_bytes(ask(self._client_ports[node], request)[-4:]))
            except TimeoutError:
                return False
            return len(named) == 1 and named <= nodes.keys()

        wait_until("the brokers name one coordinator", agree)
        return nodes[named.pop()]

    def warm_up(self) -> None:
        """Waits for the coordinators and producer ids, which Kafka sets up on their first use."""
        # Each request, and where its response has the error code.
        find_group_coordinator = struct.pack(">hhihh1s", 10, 0, 0, -1, 1, b"g"), 0
        init_producer_id = struct.pack(">hhihhi", 22, 0, 0, -1, -1, 1000), 4
        list_groups = struct.pack(">hhih", 16, 0, 0, -1), 0

        def all_succeed() -> bool:
            try:
                return {
                    ask(self._client_ports[node], request)[at : at + 2]
                    for request, at in (find_group_coordinator, init_producer_id, list_groups)
                    for node in self._running
                } == {b"\0\0"}
            except TimeoutError:
                return False

        wait_until("the brokers serve groups and producers", all_succeed, START_SECONDS)
        self.transaction_coordinator()

    def __enter__(self) -> Self:
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir(parents=True)
        try:
            self._configure()
            for node in self.nodes:
                self.start(node)
            self.wait_until_ready()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: object, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._processes.kill_all()
        for node in NODES:
            shutil.rmtree(self.folder / f"data-{node}", ignore_errors=True)


class Kafka(Cluster):
    # The first three match the file of our nodes. The others only save time and memory.
    SETTINGS = """
num.partitions=3
default.replication.factor=3
min.insync.replicas=2
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=1
transaction.abort.timed.out.transaction.cleanup.interval.ms=1000
share.coordinator.state.topic.num.partitions=1
group.share.heartbeat.interval.ms=1000
group.share.min.heartbeat.interval.ms=100
group.share.min.record.lock.duration.ms=1000
group.initial.rebalance.delay.ms=300
group.consumer.heartbeat.interval.ms=1000
group.consumer.min.heartbeat.interval.ms=100
log.cleaner.backoff.ms=1000
log.cleaner.dedupe.buffer.size=8388608
num.network.threads=2
num.io.threads=4
replica.fetch.backoff.ms=200
controller.quorum.fetch.timeout.ms=5000
"""

    def _file(self, node: int) -> Path:
        return self.folder / f"node-{node}.properties"

    def _configure(self) -> None:
        voters = ",".join(f"{node}@{HOST}:{port}" for node, port in self._peer_ports.items())
        for node in NODES:
            self._file(node).write_text(f"""process.roles=broker,controller
node.id={node}
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://{self.address(node)},CONTROLLER://{HOST}:{self._peer_ports[node]}
log.dirs={self.folder}/data-{node}{self.SETTINGS}""")
        cluster_id = base64.urlsafe_b64encode(b"\0" + secrets.token_bytes(15)).decode()[:22]
        log = self.folder / "format.log"
        command = java("clients.FormatStorage", cluster_id, *map(self._file, NODES))
        if self._processes.start(command, log).wait(START_SECONDS) != 0:
            raise Failure(f"Kafka's storage tool failed; {tail(log)}")

    def _command(self, node: int) -> Command:
        return java("kafka.Kafka", self._file(node))


class Rivven(Cluster):
    # The timeouts are longer than the defaults, because the clients keep the machine busy.
    SETTINGS = """
  security: { mode: shared_secret, secret_file: secret }
  topic_defaults: { partitions: 3, replication_factor: 3, auto_create: true }
  swim: { ping_interval_ms: 1000, ping_timeout_ms: 500 }
  raft: { heartbeat_interval_ms: 200, election_timeout_min_ms: 1500, election_timeout_max_ms: 3000 }
  session: { timeout_ms: 9000 }
"""

    def __init__(self, folder: Path, program: Path) -> None:
        super().__init__(folder)
        self.program = program
        self.admin_addresses = {node: f"{HOST}:{free_port()}" for node in NODES}

    def _file(self, node: int) -> Path:
        return self.folder / f"node-{node}.yaml"

    def _configure(self) -> None:
        (self.folder / "secret").touch(mode=0o600)
        (self.folder / "secret").write_text(secrets.token_hex(32))
        seeds = ", ".join(f'"{HOST}:{port}"' for port in self._peer_ports.values())
        for node in NODES:
            self._file(node).write_text(f"""cluster:
  node_id: node-{node}
  data_dir: data-{node}
  client_addr: {self.address(node)}
  cluster_addr: {HOST}:{self._peer_ports[node]}
  admin_addr: {self.admin_addresses[node]}
  seeds: [{seeds}]{self.SETTINGS}""")

    def _command(self, node: int) -> Command:
        return [self.program, "--config", self._file(node)]
