"""Measures what the clusters use, and finds what keeps growing."""

import contextlib
import os
import re
import statistics
from pathlib import Path

from confluent_kafka import TopicPartition
from runner.buckets.seaweed import Seaweed

from . import records
from .site import PREFIX, Site

# The node of each cluster that no event stops.
WITNESS = 1
MIN_SAMPLES = 12
# A rise is noise up to this amount, or up to SLACK_SHARE of the first value if that is more.
SLACK = {
    "memory KiB": 8 << 10,
    "descriptors": 12,
    "threads": 3,
    "files": 40,
    "logs KiB": 4 << 10,
    "Raft KiB": 4 << 10,
    "objects": 30,
    "KiB": 8 << 10,
}
SLACK_SHARE = 0.1
# A Raft log keeps 100,000 entries behind a snapshot, and takes one every 10,000.
RAFT_ENTRIES = 120_000
FILLER = f"{PREFIX}filler"

# By cluster and measure.
Sample = dict[tuple[str, str], int]


def fill_raft_log(site: Site) -> None:
    """Commits offsets until the groups' Raft log and its caches have their full size.

    The applications alone would need the whole run for that, and the rise would hide a leak.
    """
    with contextlib.closing(records.consumer(site, FILLER)) as client:
        for number in range(RAFT_ENTRIES):
            offset = TopicPartition(records.INPUT, 0, number % 2)
            client.commit(offsets=[offset], asynchronous=False)
    site.run(f"group delete {FILLER} --yes")


def _disk_use(folder: Path) -> tuple[int, int]:
    """The number of files, and their allocated KiB."""
    sizes = []
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                sizes.append(Path(parent, name).stat().st_blocks // 2)
    return len(sizes), sum(sizes)


def sample(sites: list[Site], store: Seaweed) -> Sample:
    objects = store.objects("/")
    found = {("bucket", "objects"): len(objects), ("bucket", "KiB"): sum(objects.values()) >> 10}
    for site in sites:
        process = Path(f"/proc/{site.running[WITNESS].pid}")
        status = dict(re.findall(r"(\w+):\s+(\d+)", (process / "status").read_text()))
        folders = [site.data(node) for node in site.nodes]
        found |= {
            (site.name, "memory KiB"): int(status["RssAnon"]) + int(status["VmSwap"]),
            (site.name, "descriptors"): len(os.listdir(process / "fd")),
            (site.name, "threads"): int(status["Threads"]),
            (site.name, "files"): sum(_disk_use(data)[0] for data in folders),
            (site.name, "logs KiB"): sum(_disk_use(data / "logs")[1] for data in folders),
            (site.name, "Raft KiB"): max(_disk_use(data / "raft")[1] for data in folders),
        }
    return found


def thirds(values: list[int]) -> list[int]:
    """The median of each third."""
    size = len(values) // 3
    parts = (values[:size], values[size:-size], values[-size:])
    return [statistics.median_high(part) for part in parts]


def keeps_growing(measure: str, values: list[int]) -> bool:
    """The median must rise twice, so a single step, a sawtooth and outliers pass."""
    first, middle, last = thirds(values)
    allowed = max(SLACK[measure], first * SLACK_SHARE)
    return last - first > allowed and min(middle - first, last - middle) >= allowed / 4
