"""The files of `rivven-node setup`, as Kafka's tools and kcat read them."""

from ..clusters import NODES, START_SECONDS, free_port
from ..processes import Failure, wait_until
from ..toolchain import java, output, require
from . import Stage


def setup(stage: Stage) -> None:
    require("this scenario", "kcat")
    out, ports = stage.folder / "cluster", [str(free_port()) for _ in range(3 * len(NODES))]
    output([stage.node_program, "setup", "--out", out, "--ports", ",".join(ports)])
    for node in NODES:
        command = (stage.node_program, "--config", out / f"node-{node}/node.yaml")
        stage.processes.start(command, stage.folder / f"node-{node}.log")
    kcat = ("kcat", "-F", out / "client/kcat.conf", "-L", "-m", "30")

    def is_ready() -> bool:
        try:
            return f" {len(NODES)} brokers:" in output(kcat)
        except Failure:
            return False

    wait_until("kcat sees all brokers", is_ready, START_SECONDS)
    login = ("--command-config", out / "client/java.properties")
    topic = ("--bootstrap-server", f"127.0.0.1:{ports[0]}", "--topic", "t", *login)
    output(java("org.apache.kafka.tools.TopicCommand", "--create", "--partitions", "3", *topic))
    load = ("--num-records", "100", "--record-size", "10000", "--throughput", "-1")
    output(java("org.apache.kafka.tools.ProducerPerformance", *load, *topic))
    read = output((*kcat[:3], "-C", "-e", "-t", "t", "-f", "x"))
    if len(read) != 100:
        raise Failure(f"Java wrote 100 records, but kcat read {len(read)}")


SCENARIOS = {"setup": setup}
