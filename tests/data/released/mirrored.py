"""Runs a second cluster, copies it through mirror links, and keeps a record for write.py."""

import copy
import signal
import subprocess
from typing import Any

from confluent_kafka import Producer
from node_processes import TIMEOUT_SECONDS, Cluster, wait_until
from settings import Settings
from workload import CENTURY_MS, CODECS, Workload

# A link stores its source's address, so the test uses the first two ports too.
CLIENT_PORT, CLUSTER_PORT, ADMIN_PORT = 10228, 10229, 10219
ADDRESS = f"127.0.0.1:{CLIENT_PORT}"
CLIENT: dict[str, Any] = {"bootstrap.servers": ADDRESS, "log_level": 0}
FOLDER = "source"
LINK, GROUP = "running", "shipping"
PLAIN, KEYED = "departures", "aircraft"
# The link stops a compacted topic that it has not copied for `delete.retention.ms`.
KEYED_CONFIGS = {"cleanup.policy": "compact", "delete.retention.ms": str(CENTURY_MS)}


class Source:
    """A standalone node, with its data directory beside the nodes of `cluster`."""

    def __init__(self, cluster: Cluster) -> None:
        self.binary = cluster.binary
        self.log = cluster.root / f"{FOLDER}.log"
        self.config = cluster.root / f"{FOLDER}.yaml"
        self.process: subprocess.Popen[bytes] | None = None
        self.config.write_text(f"""cluster:
  node_id: node-1
  mode: standalone
  data_dir: {FOLDER}
  client_addr: {ADDRESS}
  cluster_addr: 127.0.0.1:{CLUSTER_PORT}
  admin_addr: 127.0.0.1:{ADMIN_PORT}
""")

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([self.binary, "--config", self.config], stderr=log)
        command = [self.binary, "status", "--admin", f"127.0.0.1:{ADMIN_PORT}"]
        wait_until(FOLDER, lambda: subprocess.run(command, capture_output=True).returncode == 0)

    def stop(self, how: signal.Signals) -> None:
        if self.process is not None:
            self.process.send_signal(how)
            self.process.wait(TIMEOUT_SECONDS)
            self.process = None


class Links:
    """What the links have copied is recorded in `load` and `stored`."""

    def __init__(self, cluster: Cluster, load: Workload, stored: Settings) -> None:
        self.cluster = cluster
        self.load = load
        self.stored = stored
        self.origin = Workload(CLIENT, 1)
        # No flight is in both clusters.
        self.origin.flights = load.flights
        self.topics: list[str] = []
        self.ended: dict[str, str] = {}

    def contents(self) -> dict[str, Any]:
        """`source` has the running link's topics and groups as the source has them."""
        topics = {name: copy.deepcopy(self.origin.topics[name]) for name in self.topics}
        for topic in topics.values():
            for partition in topic["partitions"]:
                del partition["replicas"]
        source = {"topics": topics, "groups": self.origin.groups}
        return {"running": LINK, "ended": self.ended, "source": source}

    def write_source(self) -> None:
        """Writes to the topics of the running link. A marker leaves a gap in the offsets."""
        producer = Producer({**CLIENT, "transactional.id": "loader"})
        producer.init_transactions(TIMEOUT_SECONDS)
        producer.begin_transaction()
        self.origin.send(producer, PLAIN, 5)
        producer.commit_transaction(TIMEOUT_SECONDS)
        for codec in CODECS:
            self.origin.produce(PLAIN, 5, codec)
        end = self.origin.topics[PLAIN]["partitions"][0]["records"][-1]["offset"]
        self.origin.commit(GROUP, "consumer", PLAIN, end - 5)
        if KEYED in self.topics:
            # Each key is new, so that no cleaning ever removes a record.
            self.origin.produce_keys(KEYED, [(f"key-{end}-{n}", True) for n in range(10)], "none")

    def copied_offsets(self) -> dict[str, int]:
        if all(group["group"] != GROUP for group in self.cluster.run("group list")):
            return {}
        rows = self.cluster.run(f"group describe {GROUP}")[0]["partitions"]
        return {f"{row['topic']}-{row['partition']}": row["committed"] for row in rows}

    def catch_up(self) -> None:
        """Waits until the running link has copied all records and offsets."""
        for name in self.topics:
            self.load.adopt(name, self.origin.topics[name])
        offsets = copy.deepcopy(self.origin.groups[GROUP])
        wanted = {name: offset for name, (offset, _) in offsets.items()}
        wait_until("copied offsets", lambda: self.copied_offsets() == wanted)
        self.load.groups[GROUP] = offsets

    def end_link(self, topic: str, command: str, state: str) -> None:
        """Copies a topic through a link of the same name, ends that link, and writes here."""
        self.origin.create(topic, 1, {})
        self.origin.produce(topic, 10)
        self.cluster.run(f"mirror add {topic} --from {ADDRESS} --topics {topic}")
        self.load.adopt(topic, self.origin.topics[topic])
        self.cluster.run(f"mirror {command} {topic}")
        self.load.produce(topic, 10)
        self.ended[topic] = state

    def write_first(self) -> None:
        """What the Raft snapshots hold."""
        self.origin.create(PLAIN, 2, {"retention.ms": str(CENTURY_MS)})
        self.write_source()
        self.origin.delete_records(PLAIN, 5)
        settings = Settings(self.origin.admin, self.cluster.binary, CLIENT_PORT)
        settings.set_quota("user=mirrored", "--for-user mirrored", 7_000_000, 8_000_000)
        self.stored.quotas |= settings.quotas
        self.topics = [PLAIN]
        self.cluster.run(f"mirror add {LINK} --from {ADDRESS} --topics {PLAIN} --quotas")
        self.catch_up()
        self.end_link("migrated", "promote --timeout 60s", "promoted")

    def write_second(self) -> None:
        """What only the Raft logs hold."""
        self.origin.create(KEYED, 1, dict(KEYED_CONFIGS))
        self.topics = [PLAIN, KEYED]
        self.cluster.run(f"mirror pause {LINK}")
        self.write_source()
        self.cluster.run(f"mirror change {LINK} --topics {PLAIN},{KEYED} --max-rate 50MiB")
        self.cluster.run(f"mirror resume {LINK}")
        self.catch_up()
        self.end_link("rescued", "failover --yes", "failed_over")
