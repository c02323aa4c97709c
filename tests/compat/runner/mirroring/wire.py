"""The requests that librdkafka does not offer, for partition 0 of a topic."""

import struct
import time
from collections.abc import Callable

from ..clusters import ask
from ..processes import Failure

# A batch begins with its offset, its length and its leader epoch.
EPOCH = slice(12, 16)

NOT_LEADER = 6


def _ask(address: str, key: int, version: int, body: bytes) -> bytes:
    return ask(int(address.split(":")[1]), struct.pack(">hhih", key, version, 0, -1) + body)


def _partition(topic: str) -> bytes:
    return struct.pack(f">ih{len(topic)}sii", 1, len(topic), topic.encode(), 1, 0)


def batches(leader: Callable[[], str], topic: str, start: int, end: int) -> dict[int, bytes]:
    """The stored batches by offset, with their leader epochs set to 0."""
    found, retries = {}, 20
    while start < end:
        head = struct.pack(">iiiibii", -1, 100, 1, 1 << 26, 0, 0, -1)
        tail = struct.pack(">iqqii", -1, start, -1, 1 << 26, 0)
        answer = _ask(leader(), 1, 10, head + _partition(topic) + tail)[
            10 + len(_partition(topic)) :
        ]
        code, *_, size = struct.unpack_from(">hqqqii", answer)
        # The preferred leader may have returned.
        if code == NOT_LEADER and (retries := retries - 1):
            time.sleep(0.2)
            continue
        if code or size <= 0:
            raise Failure(f"a fetch of {topic} at {start} has the code {code} and {size} bytes")
        at = len(answer) - size
        while at + 12 <= len(answer):
            base, length = struct.unpack_from(">qi", answer, at)
            batch = bytearray(answer[at : at + 12 + length])
            at += 12 + length
            if at <= len(answer):
                batch[EPOCH] = bytes(4)
                found[base] = bytes(batch)
                start = base + struct.unpack_from(">i", batch, 23)[0] + 1
    return found


def produce(address: str, topic: str, batch: bytes) -> tuple[int, int]:
    """Sends a stored batch again, with its producer and sequence. Returns the code and offset."""
    body = struct.pack(">hhi", -1, -1, 4000) + _partition(topic) + struct.pack(">iq", len(batch), 0)
    code, offset = struct.unpack_from(
        ">hq", _ask(address, 0, 7, body + batch[8:]), len(_partition(topic))
    )
    return code, offset


def move(address: str, topic: str, broker: int) -> None:
    """Makes `broker` the only replica."""
    name = bytes([len(topic) + 1]) + topic.encode()
    _ask(
        address,
        45,
        0,
        struct.pack(">xib", 4000, 2) + name + struct.pack(">bibixxx", 2, 0, 2, broker),
    )


def list_offset(leader: Callable[[], str], topic: str, timestamp: int) -> int:
    """The offset for a timestamp, which may be any of the special ones."""
    name = bytes([len(topic) + 1]) + topic.encode()
    body = (
        struct.pack(">xibb", -1, 0, 2) + name + struct.pack(">biiqxxix", 2, 0, -1, timestamp, 4000)
    )
    for _attempt in range(20):
        code, _, offset = struct.unpack_from(">hqq", _ask(leader(), 2, 11, body), 11 + len(name))
        # The preferred leader may have returned.
        if code != NOT_LEADER:
            break
        time.sleep(0.2)
    if code:
        raise Failure(f"the lookup of {timestamp} in {topic} has the code {code}")
    return int(offset)
