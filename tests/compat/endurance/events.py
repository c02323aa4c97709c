"""What happens to the clusters, one event in each round. None stops the first node of a cluster."""

import random
import time
from dataclasses import dataclass

from runner.buckets.seaweed import Seaweed
from runner.processes import wait_until

from .applications import Applications
from .growth import WITNESS
from .records import LIMIT_SECONDS, TOPICS
from .site import RACKS, Site

LINK = "primary"
OUTAGE_SECONDS = 20


@dataclass
class World:
    primary: Site
    standby: Site
    store: Seaweed
    applications: Applications
    rng: random.Random

    def victim(self, site: Site) -> int:
        return self.rng.choice([node for node in site.nodes if node != WITNESS])


def restart_a_node(world: World) -> None:
    node = world.victim(world.primary)
    world.primary.run(f"node maintenance node-{node}")
    world.primary.stop(node)
    world.primary.start(node)
    world.primary.wait_until_healthy("--only-cluster")
    world.primary.run(f"node maintenance node-{node} --stop")


def kill_a_rack(world: World) -> None:
    primary = world.primary
    rack = world.rng.choice([rack for rack in RACKS if rack != primary.rack(WITNESS)])
    nodes = [node for node in primary.nodes if primary.rack(node) == rack]
    primary.kill(*nodes)
    time.sleep(OUTAGE_SECONDS)
    world.applications.catch_up()
    for node in nodes:
        primary.start(node)


def lose_the_quorum(world: World) -> None:
    nodes = [node for node in world.primary.nodes if node != WITNESS]
    world.primary.kill(*nodes)
    world.rng.shuffle(nodes)
    for node in nodes:
        time.sleep(world.rng.uniform(0, 3))
        world.primary.start(node)


def lose_a_node_until_it_is_repaired(world: World) -> None:
    primary = world.primary

    def holders() -> list[int]:
        shown = "".join(primary.run(f"topic describe {topic}") for topic in TOPICS)
        return [node for node in primary.nodes if f"node-{node}" in shown]

    def is_repaired() -> bool:
        time.sleep(OUTAGE_SECONDS)
        return node not in holders()

    node = world.rng.choice([node for node in holders() if node != WITNESS])
    primary.kill(node)
    wait_until(f"node-{node} has no replicas", is_repaired, LIMIT_SECONDS)
    primary.start(node)
    primary.wait_until_healthy()
    primary.run("balancer run --wait")


def kill_the_bucket_and_a_node(world: World) -> None:
    node = world.victim(world.primary)
    world.store.kill()
    world.primary.kill(node)
    time.sleep(OUTAGE_SECONDS)
    world.primary.start(node)
    world.applications.catch_up()
    world.store.start()


def kill_a_node_of_each_cluster(world: World) -> None:
    victims = [(site, world.victim(site)) for site in (world.primary, world.standby)]
    for site, node in victims:
        site.kill(node)
    time.sleep(world.rng.uniform(0, OUTAGE_SECONDS))
    for site, node in victims:
        site.start(node)


def pause_the_link(world: World) -> None:
    """The standby must then fetch records that have left the primary's disks."""
    world.standby.run(f"mirror pause {LINK}")
    time.sleep(4 * OUTAGE_SECONDS)
    world.standby.run(f"mirror resume {LINK}")


EVENTS = [
    restart_a_node,
    kill_a_rack,
    lose_the_quorum,
    lose_a_node_until_it_is_repaired,
    kill_the_bucket_and_a_node,
    kill_a_node_of_each_cluster,
    pause_the_link,
]
