"""Nodes that are down, lost or misplaced."""

import shutil
import signal

from ..mirroring.link import expect
from ..processes import Failure
from ..suites import Stage
from .advice import KEPT, Advice, Operator, operating, remedy
from .disks import dumped_numbers
from .nodes import Nodes, replace


def _remove(operator: Operator, advice: Advice, name: str) -> None:
    def is_removed() -> bool:
        try:
            return bool(advice.follow("node remove NAME", "--yes", NAME=name))
        except Failure as failure:
            if "repeat this once its session has timed out" not in str(failure):
                raise
            return False

    operator.until(f"{name} is removed", is_removed)


@remedy("node_down", "partition_offline", "under_min_isr", "quorum_lost")
def start_the_nodes(stage: Stage) -> None:
    nodes = Nodes(stage)
    with operating(stage, nodes) as operator:
        operator.create_on("lone", [3])
        operator.create_on("pair", [1, 3], {"min.insync.replicas": "2"})
        operator.add("lone", range(10))
        nodes.kill(3)
        found = [
            operator.finds(cause) for cause in ("node_down", "partition_offline", "under_min_isr")
        ]
        nodes.kill(2)
        found.append(operator.finds("quorum_lost"))
        steps = ("Start the node", "Start the nodes that hold", "Bring back", "start them")
        for advice, step in zip(found, steps, strict=True):
            advice.says(step)
        nodes.start(2)
        nodes.start(3)
    operator.expect_numbers("lone", range(10))


@remedy("node_down")
def replace_a_lost_disk(stage: Stage) -> None:
    nodes = Nodes(stage)
    with operating(stage, nodes) as operator:
        nodes.destroy(3)
        advice = operator.finds("node_down")
        _remove(operator, advice, "node-3")
        advice.says("start a node with the same name and an empty data directory")
        operator.revive(3)


@remedy("under_replicated")
def replace_the_replicas_of_a_removed_node(stage: Stage) -> None:
    nodes = Nodes(stage, 4)
    with operating(stage, nodes) as operator:
        operator.run("balancer off")
        operator.create_on("wide", [4, 1, 2])
        operator.add("wide", range(10))
        nodes.destroy(4)
        _remove(operator, operator.finds("node_down"), "node-4")
        operator.finds("under_replicated").follow("balancer run")
    operator.expect_numbers("wide", range(10))


@remedy("partition_offline", "records_truncated")
def elect_uncleanly_and_read_the_lost_records(stage: Stage) -> None:
    nodes = Nodes(stage)
    with operating(stage, nodes) as operator:
        operator.create_on("pair", [3, 2])
        operator.add("pair", range(10))
        nodes.stop(2)
        operator.add("pair", range(10, 20))
        nodes.stop(3)
        nodes.start(2)
        nodes.wait_until_ready()
        advice = operator.finds("partition_offline")
        advice.follow("topic elect-unclean TOPIC", "--yes", TOPIC="pair")
        advice.ends()
        operator.expect_numbers("pair", range(10))

        nodes.start(3)
        advice = operator.finds("records_truncated")
        [copy] = (nodes.data(3) / "logs/truncated").iterdir()
        expect(
            "the copy",
            dumped_numbers(advice, "debug log dump DIR --committed", DIR=copy),
            list(range(10, 20)),
        )
        advice.says("You may then delete the copy")
        shutil.rmtree(copy)
        advice.ends()


@remedy("quorum_lost", "bucket_shared")
def recover_the_quorum(stage: Stage) -> None:
    (stage.folder / "bucket").mkdir()
    nodes = Nodes(stage, bucket={"directory": "../bucket"})
    with operating(stage, nodes) as operator:
        operator.commit("readers", {(KEPT, 0): 40})
        operator.run("backup create")
        nodes.destroy(2)
        nodes.destroy(3)
        advice = operator.finds("quorum_lost")
        nodes.stop(1)
        advice.follow("cluster recover-quorum", f"--config {nodes.file(1)} --yes")
        nodes.start(1)
        nodes.wait_until_ready()
        advice.ends()
        for node in (2, 3):
            operator.run(f"node remove node-{node} --yes")
        for node in (2, 3):
            nodes.start(node)
        advice = operator.finds("bucket_shared")
        advice.follow("bucket forget NAME", "--yes", NAME=advice.names(r"\b([0-9a-f]{16,})\b"))
    expect("the offsets", operator.committed("readers"), {(KEPT, 0): 40})
    operator.run("backup verify")


@remedy("history_differs")
def replace_a_node_with_another_history(stage: Stage) -> None:
    """The voters go back to older copies, and go on without the learner."""
    nodes = Nodes(stage, 4)
    voters = (1, 2, 3)
    with operating(stage, nodes) as operator:
        nodes.stop(*voters)
        for node in voters:
            shutil.copytree(nodes.data(node), stage.folder / str(node))
            nodes.start(node)
        operator.recover()
        operator.create_on("forgotten", [1])
        nodes.stop(*nodes.nodes)
        for node in voters:
            replace(nodes.data(node), stage.folder / str(node))
            nodes.start(node)
        nodes.wait_until_ready()
        for number in range(30):
            operator.create_on(f"other-{number}", [1])
        nodes.run_until_exit(4)
        _remove(operator, operator.finds("history_differs"), "node-4")
        nodes.destroy(4)
        operator.revive(4)


@remedy("node_paused", "node_in_maintenance")
def resume_a_node_and_end_its_maintenance(stage: Stage) -> None:
    nodes = Nodes(stage)
    with operating(stage, nodes) as operator:
        nodes.send(3, signal.SIGSTOP)
        operator.finds("node_paused").says("Resume or restart the node")
        nodes.send(3, signal.SIGCONT)
        operator.wait_until_healthy()
        operator.run("node maintenance node-3")
        advice = operator.finds("node_in_maintenance")
        advice.follow("node maintenance node-3 --stop")
        advice.ends()


@remedy("move_stuck")
def give_up_a_drain_and_a_move(stage: Stage) -> None:
    nodes = Nodes(stage)
    with operating(stage, nodes) as operator:
        operator.run("node drain node-3")
        advice = operator.finds("move_stuck")
        advice.follow("node drain NODE --stop", NODE="node-3")
        advice.ends()

        operator.create_on("lone", [1])
        operator.add("lone", range(10))
        nodes.kill(3)
        operator.run("topic reassign lone 0 node-3")
        advice = operator.finds("move_stuck")
        advice.follow("topic reassign TOPIC PARTITION --cancel", TOPIC="lone", PARTITION=0)
        advice.ends()
        operator.expect_numbers("lone", range(10))
        nodes.start(3)


@remedy("rack_critical", "balancer_advice")
def spread_replicas_over_racks(stage: Stage) -> None:
    nodes = Nodes(stage, 4)
    for node, rack in zip(nodes.nodes, "abca", strict=True):
        nodes.settings[node]["rack"] = rack
    with operating(stage, nodes) as operator:
        operator.run("balancer advise")
        operator.run("cluster config set balancer.fill.delay.ms=1s")
        for cause, step in (
            ("rack_critical", "balancer run"),
            ("balancer_advice", "balancer auto"),
        ):
            operator.create_on(cause, [1, 4, 2], {"min.insync.replicas": "2"})
            operator.add(cause, range(10))
            advice = operator.finds(cause)
            advice.follow(step)
            advice.ends()
            operator.wait_until_healthy()
            operator.expect_numbers(cause, range(10))
