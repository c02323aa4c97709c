"""Failovers with whole transactions."""

import time

from ..frameworks.client import Record
from .link import Link, expect, numbered

INPUTS = 1000
PROCESSED = 500
# About half a minute at 100 KiB a second.
BACKLOG = 300
BACKLOG_BYTES = 10_000
KEYS = 10
# A cleaner that is not held back has run by then.
CLEANER_SECONDS = 20


def _add_backlog(link: Link, topic: str) -> None:
    for _ in range(BACKLOG // 10):
        link.source.write([Record(topic, None, bytes(BACKLOG_BYTES), partition=0)] * 10)


def _has_cut(link: Link) -> bool:
    return (link.status().get("cut") or {}).get("age_seconds") is not None


def held_compaction(link: Link) -> None:
    """A copy compacts nothing until it has reached its first cut."""
    source, target = link.source, link.target
    table, slow = f"{link.name}-table", f"{link.name}-slow"
    source.create(table, 1, {"cleanup.policy": "compact"})
    source.create(slow, 1)
    for text in (b"old", b"new"):
        source.write(numbered(table, range(KEYS), text))
    _add_backlog(link, slow)
    link.add("--max-rate", "20KiB")
    target.until("the table is copied", lambda: target.end(table) == 2 * KEYS)
    source.set_config("topic", table, "max.compaction.lag.ms", "1000")
    target.until("the config is copied", lambda: "max.compaction.lag.ms" in target.overrides(table))
    source.until("the source has compacted", lambda: len(source.read(table)) == KEYS)
    time.sleep(CLEANER_SECONDS)
    expect("whether the link has a cut already", _has_cut(link), False)
    expect("the number of copied values", len(target.read(table)), 2 * KEYS)
    link.run("change", "--max-rate", "10MiB")
    target.until("the copy has compacted", lambda: len(target.read(table)) == KEYS)


def deleted_input(link: Link) -> None:
    """A job deletes its input while the first cut waits for another topic. No input is lost."""
    source, target = link.source, link.target
    inputs, outputs, slow = names = [f"{link.name}-{end}" for end in ("in", "out", "slow")]
    for name in names:
        source.create(name, 1)
    source.write(numbered(inputs, range(INPUTS)))

    _add_backlog(link, slow)
    link.add("--max-rate", "100KiB")
    target.until("the input is copied", lambda: target.end(inputs) == INPUTS)
    target.until("the link awaits a cut", lambda: link.status().get("cut"))
    # No cut that has the job's output can be reached soon after the first one.
    _add_backlog(link, slow)
    source.write(numbered(outputs, range(PROCESSED)), transaction="commit")
    source.commit("job", {(inputs, 0): PROCESSED})
    source.delete_records(inputs, PROCESSED)
    source.write(numbered(inputs, [INPUTS]))
    target.until("the copier has seen the deletion", lambda: target.end(inputs) > INPUTS)
    expect("whether the link has a cut already", _has_cut(link), False)
    expect("the start of the copy", target.start_offsets(inputs), {(inputs, 0): 0})

    target.until("the link has a cut", lambda: _has_cut(link))
    link.run("failover", "--whole-transactions", "--yes", says="failed over")
    target.recover()
    position = target.committed("job").get((inputs, 0), 0)
    unread = [record for record in target.read(inputs) if record.offset >= position]
    keys = [record.key for record in target.read(outputs) + unread]
    expect(
        "the job's output and its unread input", keys[:INPUTS], [b"%d" % n for n in range(INPUTS)]
    )
