"""A program that returns each packet to the TUN device that it came from, a fixed time later.

Its arguments are the descriptor of the device and the delay in seconds. It ends with its parent.
"""

import collections
import contextlib
import os
import select
import sys
import time

# A packet with segmentation offload, and its virtio header.
PACKET_BYTES = (64 << 10) + 64
# Beyond these, packets wait in the device's queue, which drops them when it is full.
MAX_PACKETS = 16_384
# While packets are under way, the line wakes this often, and not for each packet. So a delay can
# be off by one tick.
TICK_SECONDS = 0.001


def tick() -> int:
    return int(time.monotonic() / TICK_SECONDS)


def carry(device: int, delay: float) -> None:
    under_way = collections.deque[tuple[int, memoryview, int]]()
    spare: list[memoryview] = []
    parent, ticks = os.getppid(), round(delay / TICK_SECONDS)
    os.set_blocking(device, False)
    while os.getppid() == parent:
        while under_way and under_way[0][0] <= tick():
            _, buffer, length = under_way.popleft()
            os.write(device, buffer[:length])
            spare.append(buffer)
        with contextlib.suppress(BlockingIOError):
            while len(under_way) < MAX_PACKETS:
                if not spare:
                    spare.append(memoryview(bytearray(PACKET_BYTES)))
                length = os.readv(device, spare[-1:])
                under_way.append((tick() + ticks, spare.pop(), length))
        if under_way:
            time.sleep(TICK_SECONDS - time.monotonic() % TICK_SECONDS)
        else:
            select.select([device], [], [], 1)


if __name__ == "__main__":
    # Busy brokers would otherwise lengthen the delay. The results have the actual round trip.
    with contextlib.suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    carry(int(sys.argv[1]), float(sys.argv[2]))
