"""The two Kafka requests that this benchmark sends without a client library, to spare the CPU."""

import socket
import struct
from collections.abc import Sequence

from runner.clusters import HOST
from runner.processes import Failure

TIMEOUT_SECONDS = 120
CREATE_TOPICS = (19, 2)
OFFSET_COMMIT = (8, 2)


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def array(items: Sequence[bytes]) -> bytes:
    return struct.pack(">i", len(items)) + b"".join(items)


def frame(api: tuple[int, int], body: bytes) -> bytes:
    return struct.pack(">ihhih", len(body) + 10, *api, 0, -1) + body


class Connection:
    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection((HOST, port), timeout=TIMEOUT_SECONDS)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self._socket.makefile("rb")

    def close(self) -> None:
        self._input.close()
        self._socket.close()

    def _expect(self, body: bytes) -> None:
        response = self._input.read(int.from_bytes(self._input.read(4)))[4:]
        if response != body:
            raise Failure(f"a request failed with the response {response!r}")

    def create(self, topic: str, partitions: int, brokers: Sequence[int] = ()) -> None:
        """Each partition has three replicas, or one on each of `brokers`."""
        layout = struct.pack(">ih", partitions, 3) + array([])
        if brokers:
            replicas = array([broker.to_bytes(4) for broker in brokers])
            assigned = array([index.to_bytes(4) + replicas for index in range(partitions)])
            layout = struct.pack(">ih", -1, -1) + assigned
        body = array([string(topic) + layout + array([])])
        body += struct.pack(">i?", TIMEOUT_SECONDS * 1000, False)
        self._socket.sendall(frame(CREATE_TOPICS, body))
        self._expect(bytes(4) + array([string(topic) + struct.pack(">hh", 0, -1)]))

    def commit(self, groups: Sequence[str], topic: str, partitions: int, offset: int) -> None:
        """Sends one request per group, without a member, and then reads all responses."""
        offsets = array([struct.pack(">iqh", index, offset, 0) for index in range(partitions)])
        rest = struct.pack(">ihq", -1, 0, -1) + array([string(topic) + offsets])
        self._socket.sendall(b"".join(frame(OFFSET_COMMIT, string(g) + rest) for g in groups))
        codes = array([struct.pack(">ih", index, 0) for index in range(partitions)])
        success = array([string(topic) + codes])
        for _ in groups:
            self._expect(success)
