"""Starts on a release, upgrades under load, and ends with a failover and a restore."""

import argparse
import itertools
import random
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from runner.buckets.seaweed import Seaweed
from runner.processes import Failure
from runner.suites import Stage

from . import growth, records
from .applications import Applications
from .events import EVENTS, LINK, World
from .records import INPUT, OUTPUT, PARTITIONS, RETENTION_SECONDS, TOPICS, WORKERS
from .site import PREFIX, USER, Site

ROUND_SECONDS = 120
BACKUP_SECONDS = 120
KEPT_BACKUPS = 3
# By then the first records have left the topics, and then the backups.
WARM_UP_SECONDS = RETENTION_SECONDS + (KEPT_BACKUPS + 4) * BACKUP_SECONDS
# The clusters run this long on the release, so that it tiers records.
RELEASE_SECONDS = 75
STARTED = time.monotonic()


def elapsed() -> float:
    return time.monotonic() - STARTED


def say(text: str) -> None:
    print(f"{elapsed() / 60:6.1f} min  {text}", flush=True)


def set_up(stage: Stage, release: Path, seed: int) -> World:
    """The commands have the names that the release knows."""
    store = Seaweed(stage)
    primary = Site(stage, "primary", 6, release)
    standby = Site(stage, "standby", 3, release)
    for site in (primary, standby):
        site.form(store.port, site.name)
        site.create_user()
        for config in ("auto.offset.reset=earliest", "isolation.level=read_committed"):
            site.run(f"group config {WORKERS} --set share.{config}")
    names = f"--topic {PREFIX} --group {PREFIX} --transactional-id {PREFIX} --prefixed"
    primary.run(f"acl add --principal {USER} --producer --consumer {names}")
    for topic, configs in TOPICS.items():
        primary.run(f"topic create {topic} -p {len(PARTITIONS)} -r 3 {configs}")
    selection = f"--acls --exclude-groups {growth.FILLER}"
    standby.run(f"mirror add {LINK} {selection} --source-config", primary.client_file)
    standby.run(f"mirror status {LINK} --wait")
    standby.run(f"topic alter {OUTPUT} {records.LEAVES_THE_DISKS}")
    for site in (primary, standby):
        site.run(f"bucket schedule --every {BACKUP_SECONDS}s --keep {KEPT_BACKUPS}")
    nothing = [0 for _ in PARTITIONS]
    applications = Applications(primary, nothing, nothing)
    stage.at_end(applications.abandon)
    return World(primary, standby, store, applications, random.Random(seed))


def check_history(world: World, site: Site, ends: list[int]) -> None:
    """The site must have all records that are within their retention, up to `ends`."""
    for topic, partition in itertools.product((INPUT, OUTPUT), PARTITIONS):
        span = records.span(site, topic, partition)
        start = world.applications.sent_until(time.time() - RETENTION_SECONDS)[partition]
        if span.start > start or span.stop < ends[partition]:
            wanted = range(start, ends[partition])
            raise Failure(f"{site.name}: {topic}-{partition} has {span} of {wanted}")


def settle(world: World) -> None:
    world.primary.wait_until_healthy()
    world.applications.catch_up()
    world.standby.wait_until_healthy()
    world.standby.run(f"mirror status {LINK} --wait")
    world.primary.check_nodes()
    world.standby.check_nodes()


def play_rounds(world: World, seconds: float) -> list[growth.Sample]:
    """Returns the samples that were taken after the warm-up."""
    samples = []
    events = itertools.cycle(world.rng.sample(EVENTS, len(EVENTS)))
    while elapsed() < seconds:
        began = elapsed()
        before = list(world.applications.seen)
        event = next(events)
        say(event.__name__.replace("_", " "))
        event(world)
        settle(world)
        check_history(world, world.rng.choice([world.primary, world.standby]), before)
        time.sleep(max(5, began + ROUND_SECONDS - elapsed()))
        sample = growth.sample([world.primary, world.standby], world.store)
        say(", ".join(f"{' '.join(name)} {value}" for name, value in sample.items()))
        if elapsed() > WARM_UP_SECONDS:
            samples.append(sample)
    return samples


def find_growth(samples: list[growth.Sample]) -> list[str]:
    if len(samples) < growth.MIN_SAMPLES:
        print("SKIPPED growth: the run is too short for a trend")
        return []
    growing = []
    for owner, measure in samples[0]:
        values = [sample[owner, measure] for sample in samples]
        say(f"{owner} {measure}, by thirds: {growth.thirds(values)}")
        if growth.keeps_growing(measure, values):
            growing.append(f"{owner} {measure}")
    return growing


def take_over(world: World, site: Site, promised: list[int]) -> None:
    """Checks what the site has. The applications must then go on there, with exact results."""
    site.wait_until_healthy("--only-cluster")
    check_history(world, site, promised)
    ends = records.check_at_rest(site)
    # The queue may skip only the jobs that the first worker has had, and that the site still has.
    worked = list(map(min, world.applications.worked, records.committed(site), strict=True))
    applications = Applications(site, ends, worked)
    time.sleep(10)
    applications.finish()
    if records.check_at_rest(site) != applications.acked:
        raise Failure(f"{site.name}: the input does not end at {applications.acked}")
    site.check_nodes()
    say(f"{site.name} had {ends} of {world.applications.acked} records, and has taken over")


def lose_the_primary(stage: Stage, world: World) -> None:
    promised = list(world.applications.seen)
    world.primary.run("backup create")
    world.primary.run("backup verify")
    world.standby.run(f"mirror verify {LINK}")
    # A link asks for a cut every 3 s.
    time.sleep(15)
    world.applications.check()
    world.primary.kill(*world.primary.nodes)
    world.applications.abandon()

    world.standby.run(f"mirror failover {LINK} --whole-transactions --yes")
    take_over(world, world.standby, promised)
    world.standby.kill(*world.standby.nodes)

    restored = Site(stage, "restored", 3, stage.node_program)
    restored.form(world.store.port, world.primary.name)
    restored.run("backup restore")
    take_over(world, restored, promised)


def run(stage: Stage, options: argparse.Namespace) -> None:
    world = set_up(stage, options.release.resolve(), options.seed)
    time.sleep(RELEASE_SECONDS)
    world.applications.catch_up()
    for site in world.rng.sample([world.primary, world.standby], 2):
        say(f"{site.name} is upgraded")
        site.upgrade(stage.node_program)
    settle(world)
    for site in (world.primary, world.standby):
        site.run("backup create --full")
    world.primary.run("cluster config set balancer.repair.delay.ms=60s")
    if options.minutes * 60 > WARM_UP_SECONDS:
        say("fill the Raft log")
        growth.fill_raft_log(world.primary)
    growing = find_growth(play_rounds(world, options.minutes * 60))
    lose_the_primary(stage, world)
    if growing:
        raise Failure(f"these keep growing: {', '.join(growing)}")


def main() -> None:
    parser = argparse.ArgumentParser("endurance", description=__doc__)
    parser.add_argument("--node", type=Path, required=True, help="the program under test")
    parser.add_argument("--release", type=Path, required=True, help="the program to start on")
    parser.add_argument("--minutes", type=float, default=120, help="no round starts after this")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    # The nodes have sessions of their own, so they end only if the stack below unwinds.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix="rivven-endurance-"))
    say(f"seed {options.seed}; the nodes are in {folder}")
    try:
        with ExitStack() as stack:
            # A build may replace the program meanwhile.
            run(Stage(stack, folder, Path(shutil.copy(options.node, folder))), options)
    except Failure as failure:
        sys.exit(f"FAILED: {failure}\nThe logs and the data stay in {folder}")
    shutil.rmtree(folder)
    say("passed")


main()
