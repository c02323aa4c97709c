"""Failovers with whole transactions."""

from ..frameworks.client import Record
from .link import Link, expect, numbered

INPUTS = 1000
PROCESSED = 500
# About half a minute at the link's rate.
BACKLOG = 300
BACKLOG_BYTES = 10_000


def deleted_input(link: Link) -> None:
    """A job deletes its input while the first cut waits for another topic. No input is lost."""
    source, target = link.source, link.target
    inputs, outputs, slow = names = [f"{link.name}-{end}" for end in ("in", "out", "slow")]
    for name in names:
        source.create(name, 1)
    source.write(numbered(inputs, range(INPUTS)))

    def add_backlog() -> None:
        for _ in range(BACKLOG // 10):
            source.write([Record(slow, None, bytes(BACKLOG_BYTES), partition=0)] * 10)

    def has_cut() -> bool:
        return (link.status().get("cut") or {}).get("age_seconds") is not None

    add_backlog()
    link.add("--max-rate", "100KiB")
    target.until("the input is copied", lambda: target.end(inputs) == INPUTS)
    target.until("the link awaits a cut", lambda: link.status().get("cut"))
    # No cut that has the job's output can be reached soon after the first one.
    add_backlog()
    source.write(numbered(outputs, range(PROCESSED)), transaction="commit")
    source.commit("job", {(inputs, 0): PROCESSED})
    source.delete_records(inputs, PROCESSED)
    source.write(numbered(inputs, [INPUTS]))
    target.until("the copier has seen the deletion", lambda: target.end(inputs) > INPUTS)
    expect("whether the link has a cut already", has_cut(), False)
    expect("the start of the copy", target.start_offsets(inputs), {(inputs, 0): 0})

    target.until("the link has a cut", has_cut)
    link.run("failover", "--whole-transactions", "--yes", says="failed over")
    target.recover()
    position = target.committed("job").get((inputs, 0), 0)
    unread = [record for record in target.read(inputs) if record.offset >= position]
    keys = [record.key for record in target.read(outputs) + unread]
    expect(
        "the job's output and its unread input", keys[:INPUTS], [b"%d" % n for n in range(INPUTS)]
    )
