"""The way to a second cluster of ours, and back."""

import json

from ..clusters import Rivven
from ..frameworks.client import expect_equal, latest
from ..processes import Failure
from .link import Link, expect, numbered


def _kill_controller(link: Link) -> None:
    """Kills the target's controller, and starts it again without waiting."""
    named: list[str | None] = []

    def is_known() -> str | None:
        shown = link.command("status", "--json", exits=range(4)).stdout
        named.append(json.loads(shown or "{}").get("controller"))
        return named[-1]

    link.target.until("there is a controller", is_known)
    node = int(str(named[-1]).removeprefix("node-"))
    link.cluster.kill(node)
    link.cluster.start(node)


def back(link: Link) -> None:
    """Both sides take writes after a failover. A controller is killed after each command."""
    first, second = link.source, link.target
    if not isinstance(first.cluster, Rivven):
        raise Failure("only a cluster of ours can become a mirror")
    log, table, calm, new = names = [
        f"{link.name}-{end}" for end in ("log", "table", "calm", "new")
    ]
    for name in (log, table, calm):
        first.create(name, 2, {"cleanup.policy": "compact" if name == table else "delete"})
        first.write(numbered(name, range(10), b"shared-" + name.encode()))
    link.add()
    _kill_controller(link)
    link.catch_up()
    link.run("failover", "--yes")
    _kill_controller(link)
    first.write(numbered(log, range(10, 30), b"stray") + numbered(table, range(5), b"wrong"))
    first.commit("reader", {(log, 0): 30})
    second.recover()
    second.create(new, 1)
    second.write(record for name in names for record in numbered(name, range(10, 15), b"second"))
    second.commit("reader", {(log, 0): 12})

    reverse = Link(link.name, link.cluster, first.cluster)
    options = ("--from", link.cluster.bootstrap, "--topics", f"{link.name}*")
    reverse.run("reverse", *options, exits=2, says="sets aside 25 records")
    reverse.run("reverse", *options, "--yes")
    _kill_controller(reverse)
    reverse.catch_up()
    reverse.promote()
    _kill_controller(reverse)
    first.recover()
    for name in (log, calm, new):
        expect_equal(f"the batches of {name}", first.batches(name), second.batches(name))
    expect_equal("the table", latest(first.read(table)), latest(second.read(table)))
    expect("the group", first.committed("reader"), {(log, 0): 12})
    for value in (b"stray-29", b"wrong-4"):
        reverse.expect_set_aside(value)
    kept = b"".join(
        file.read_bytes() for file in first.cluster.folder.glob("**/*truncated*/*/*.log")
    )
    expect(
        "the logs that were copied again",
        [name for name in names if b"shared-" + name.encode() in kept],
        [table],
    )
    first.write(numbered(log, [15]))
    reverse.run("verify", says="no difference")
    reverse.remove()
    reverse.run("reverse", *options, "--yes", exits=1, says="last promoted in this cluster")
