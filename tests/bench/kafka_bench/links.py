"""Slow links between running brokers.

The benchmark moves into a network namespace of its own. There, routing rules send the packets of
chosen loopback ports through a TUN device, behind which `delay_line` holds them back.
"""

import contextlib
import ctypes
import fcntl
import os
import shutil
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from runner.clusters import HOST, free_port
from runner.processes import Failure
from runner.toolchain import output

from . import delay_line, machine
from .figures import ROUND_TRIP_MS

# From sched.h and if_tun.h.
CLONE_NEWNET = 0x4000_0000
TUNSETIFF, TUNSETOFFLOAD = 0x4004_54CA, 0x4004_54D0
IFF_TUN, IFF_NO_PI, IFF_VNET_HDR = 0x1, 0x1000, 0x4000
TUN_F_CSUM, TUN_F_TSO4 = 0x1, 0x2

DEVICE, TABLE = "delay", 100
# That of jumbo frames. A larger one would round down small windows. With segmentation offload, the
# delay line still moves up to 64 KiB at a time.
MTU = 9000
SYSCTLS = {
    f"conf/{DEVICE}/route_localnet": 1,
    f"conf/{DEVICE}/accept_local": 1,
    f"conf/{DEVICE}/rp_filter": 0,
    "conf/all/rp_filter": 0,
    # Fast and slow connections have the same address, and must not learn from each other.
    "tcp_no_metrics_save": 1,
}
PING_INTERVAL_SECONDS = 0.1
RAMP_SECONDS, CAPACITY_SECONDS, PROBE_TIMEOUT_SECONDS = 1, 1, 5


def ip(line: str) -> None:
    output(["ip", *line.split()])


class Links:
    def __init__(self, stack: contextlib.ExitStack) -> None:
        """Moves this thread and its later children into the namespace, which has no way out."""
        if not shutil.which("ip") or not shutil.which("ss"):
            raise Failure("`ip` and `ss` of iproute2 are not on the PATH")
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
            why = os.strerror(ctypes.get_errno())
            raise Failure(f"a network namespace needs root, or `unshare --map-root-user`: {why}")
        ip("link set lo up")
        with open("/dev/net/tun", "r+b", buffering=0) as device:
            flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), flags))
            fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
            ip(f"link set {DEVICE} mtu {MTU} txqueuelen {delay_line.MAX_PACKETS} up")
            words = [sys.executable, delay_line.__file__, device.fileno(), ROUND_TRIP_MS / 2e3]
            self._line = stack.enter_context(
                subprocess.Popen(
                    [*map(str, words)], pass_fds=[device.fileno()], start_new_session=True
                )
            )
            stack.callback(self._line.kill)
        for name, value in SYSCTLS.items():
            Path("/proc/sys/net/ipv4", name).write_text(str(value))
        # CUBIC is the default of Linux. BBR would add pauses of its own, to probe the round trip.
        ip(f"route add {HOST} dev {DEVICE} src {HOST} table {TABLE} congctl cubic")
        ip("rule add priority 2 lookup local")
        ip("rule delete priority 0")
        self._probe = (HOST, free_port())
        self._route("add", [self._probe[1]])
        self._check_reset()

    def _route(self, action: str, ports: Collection[int]) -> None:
        for port in ports:
            for side in ("sport", "dport"):
                # A packet that returns from the device does not match `iif lo`.
                ip(f"rule {action} priority 1 iif lo {side} {port} lookup {TABLE}")

    def _reset(self, ports: Collection[int]) -> None:
        chosen = " or ".join(f"dport = :{port}" for port in ports)
        output(["ss", "--kill", "--tcp", "state", "established", f"( {chosen} )"])

    def _connect(self) -> socket.socket:
        return socket.create_connection(self._probe, PROBE_TIMEOUT_SECONDS)

    def _check_reset(self) -> None:
        with socket.create_server(self._probe), self._connect() as connection:
            self._reset([self._probe[1]])
            if not connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise Failure("`ss --kill` has no effect on this kernel")

    @contextlib.contextmanager
    def delayed(self, ports: Collection[int]) -> Iterator[None]:
        """Resets the connections before and after, because TCP's state fits only one path."""
        self._route("add", ports)
        try:
            self._reset(ports)
            yield
        finally:
            self._route("delete", ports)
            self._reset(ports)

    def cpu_seconds(self) -> float:
        """Includes the kernel's work to deliver the packets."""
        return machine.cpu_seconds(self._line.pid)

    @contextlib.contextmanager
    def round_trips_ms(self) -> Iterator[list[float]]:
        """Fills a list while the block runs."""
        found, ended = list[float](), threading.Event()

        def ping() -> None:
            with socket.socket(type=socket.SOCK_DGRAM) as echo:
                echo.bind(self._probe)
                echo.settimeout(PROBE_TIMEOUT_SECONDS)
                while not found or not ended.wait(PING_INTERVAL_SECONDS):
                    started = time.monotonic()
                    for way in (b"there", b"back"):
                        echo.sendto(way, self._probe)
                        echo.recv(len(way))
                    found.append((time.monotonic() - started) * 1e3)

        with ThreadPoolExecutor() as pool:
            pinging = pool.submit(ping)
            try:
                yield found
            finally:
                ended.set()
            pinging.result()

    def mb_per_s(self, connections: int) -> float:
        """What plain TCP connections carry together, with the kernel's default buffers."""
        start = time.monotonic() + RAMP_SECONDS
        end = start + CAPACITY_SECONDS

        def send() -> None:
            block = bytes(1 << 20)
            with self._connect() as connection:
                while time.monotonic() < end:
                    connection.sendall(block)

        def receive() -> int:
            buffer, total = bytearray(1 << 20), 0
            with server.accept()[0] as connection:
                connection.settimeout(PROBE_TIMEOUT_SECONDS)
                while length := connection.recv_into(buffer):
                    total += length * (start <= time.monotonic() < end)
            return total

        with socket.create_server(self._probe) as server:
            server.settimeout(PROBE_TIMEOUT_SECONDS)
            with ThreadPoolExecutor(2 * connections) as pool:
                pairs = [(pool.submit(send), pool.submit(receive)) for _ in range(connections)]
        for sent, _ in pairs:
            sent.result()
        return sum(received.result() for _, received in pairs) / CAPACITY_SECONDS / 1e6
