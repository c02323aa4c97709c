"""What Linux tells about processes, files and the hardware."""

import contextlib
import fcntl
import mmap
import os
import platform
import re
import resource
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

DISK_PROBE_SECONDS = 0.75
DISK_WRITERS, DISK_BLOCK_BYTES, DISK_FILE_BYTES = 6, 4 << 20, 1 << 30
# This share of the sustained probe does not count, because a disk may allow a burst.
DISK_BURST_SHARE = 0.25
WATCH_PAUSE_SECONDS = 0.02
COMPILER_NICENESS = -6


def field(text: str, name: str) -> str:
    """The value of a line `name: value`, as in many files of /proc."""
    found = re.search(rf"^{re.escape(name)}\s*:\s*(.*)$", text, re.MULTILINE)
    return found[1] if found else ""


def number(path: str, name: str) -> int:
    return int((field(Path(path).read_text(), name) or "0").split()[0])


def cpu_seconds(pid: int) -> float:
    """Of all threads, also those that have ended, in nanosecond steps."""
    # The clock that clock_getcpuclockid(3) returns, which Python does not offer.
    return time.clock_gettime((~pid << 3) | 2)


def children_cpu_seconds() -> float:
    """Of the child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def compiler_threads(pid: int) -> Iterator[Path]:
    """The JIT compiler's threads, if the process is a JVM."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if "CompilerThre" in (thread / "comm").read_text():
                yield thread


def compiler_seconds(pid: int) -> float:
    threads = compiler_threads(pid)
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9


@contextlib.contextmanager
def favoured_compilers(pids: list[int]) -> Iterator[None]:
    """Raises the JIT compiler's priority, if permitted. On few cores, the load would starve it."""
    threads = [int(thread.name) for pid in pids for thread in compiler_threads(pid)]

    def set_niceness(change: int) -> None:
        for thread in threads:
            with contextlib.suppress(PermissionError, ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, thread, os.nice(0) + change)

    set_niceness(COMPILER_NICENESS)
    try:
        yield
    finally:
        set_niceness(0)


def resident_bytes(pid: int) -> int:
    return number(f"/proc/{pid}/status", "VmRSS") * 1024


def disk_read_bytes(pid: int) -> int:
    return number(f"/proc/{pid}/io", "read_bytes")


def files(folder: Path) -> Iterator[str]:
    for parent, _, names in os.walk(folder):
        yield from (os.path.join(parent, name) for name in names)


def write_back(folder: Path, evict: bool) -> None:
    """Syncs all files, and with `evict` drops them from the page cache."""
    for path in files(folder):
        with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
            os.fdatasync(file)
            if evict:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def synced_appends_per_second(folder: Path, size: int) -> float:
    path, block = folder / "disk-probe", os.urandom(size)
    try:
        with path.open("wb", buffering=0) as file:
            started, count = time.monotonic(), 0
            while (elapsed := time.monotonic() - started) < DISK_PROBE_SECONDS:
                file.write(block)
                os.fdatasync(file)
                count += 1
        return count / elapsed
    finally:
        path.unlink(missing_ok=True)


def sustained_mb_per_s(folder: Path, seconds: float) -> float:
    """Of parallel writers that sync each block. They bypass the page cache where they can."""
    # A mapping has the alignment that O_DIRECT needs.
    block = mmap.mmap(-1, DISK_BLOCK_BYTES)
    block.write(os.urandom(DISK_BLOCK_BYTES))
    end = time.monotonic() + seconds
    start = end - seconds * (1 - DISK_BURST_SHARE)

    def write(_: int) -> int:
        position = counted = 0
        with tempfile.TemporaryFile(dir=folder) as file:
            with contextlib.suppress(OSError):
                fcntl.fcntl(file, fcntl.F_SETFL, os.O_DIRECT)
            while time.monotonic() < end:
                written = os.pwrite(file.fileno(), block, position % DISK_FILE_BYTES)
                os.fdatasync(file)
                position += written
                counted += written * (start <= time.monotonic() < end)
        return counted

    with block, ThreadPoolExecutor(DISK_WRITERS) as pool:
        return sum(pool.map(write, range(DISK_WRITERS))) / (end - start) / 1e6


@contextlib.contextmanager
def watched_syncs(folder: Path) -> Iterator[list[float]]:
    """Meanwhile overwrites and syncs one block at intervals, and lists the milliseconds of each."""
    times, has_ended, block = list[float](), threading.Event(), os.urandom(4096)

    def watch() -> None:
        with tempfile.TemporaryFile(dir=folder) as file:
            while not times or not has_ended.wait(WATCH_PAUSE_SECONDS):
                started = time.monotonic()
                os.pwrite(file.fileno(), block, 0)
                os.fdatasync(file)
                times.append(1e3 * (time.monotonic() - started))

    with ThreadPoolExecutor(1) as pool:
        watcher = pool.submit(watch)
        try:
            yield times
        finally:
            has_ended.set()
        watcher.result()


def disk(folder: Path, seconds: float) -> dict[str, float]:
    os.sync()
    return {
        "synced_4_kib_appends_per_s": round(synced_appends_per_second(folder, 4096)),
        "sustained_mb_per_s": round(sustained_mb_per_s(folder, seconds)),
        "seconds": seconds,
    }


def hardware() -> dict[str, object]:
    return {
        "cpu": field(Path("/proc/cpuinfo").read_text(), "model name") or platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_gib": round(number("/proc/meminfo", "MemTotal") / 2**20),
        "kernel": f"Linux {platform.release()}",
        "load_average_at_start": round(os.getloadavg()[0], 2),
    }
