"""Writes the data directories of a three-node cluster, and what they hold, into one archive.

Usage: write.py NODE SNAPSHOT ARCHIVE

NODE is the rivven-node binary of a release, and SNAPSHOT is snapshot.rs built against that
release. README.md in this folder has the commands.
"""

import copy
import json
import signal
import struct
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import settings
import share_group
import transactional
from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.cimpl import NewTopic

NODES = (1, 2, 3)
# Raft membership stores the cluster addresses, so the test uses these ports too.
CLUSTER_PORT, CLIENT_PORT, ADMIN_PORT, SASL_PORT = 10214, 10210, 10220, 10230
CLIENT: dict[str, Any] = {
    "bootstrap.servers": ",".join(f"127.0.0.1:{CLIENT_PORT + n}" for n in NODES),
    "log_level": 0,
}
CODECS = ("gzip", "snappy", "lz4", "zstd")
TIMEOUT_SECONDS = 180
FLIGHTS = Path(__file__).parent.parent / "flights-2013-01.csv.zst"
CARRIER_COLUMN = 9
CENTURY_MS = 100 * 365 * 24 * 3600 * 1000
COMPACTED = "compacted"
DIVERGED = "diverged"
# Longer than a leader holds a follower's fetch.
FETCH_WAIT_SECONDS = 1.0
MAX_CATCH_UPS = 5


def wait_until(what: str, holds: Callable[[], bool], pause: float = 0.5) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not holds():
        if time.monotonic() > deadline:
            sys.exit(f"timed out: {what}")
        time.sleep(pause)


class Cluster:
    """Three node processes with their files below one directory."""

    def __init__(self, binary: str, root: Path) -> None:
        self.binary = binary
        self.root = root
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        (root / "secret").write_text("a secret for tests on loopback")

    def configure(self, has_logins: bool) -> None:
        seeds = json.dumps([f"127.0.0.1:{CLUSTER_PORT + n}" for n in NODES])
        for n in NODES:
            logins = f"""listeners:
    - {{ name: default, addr: "127.0.0.1:{CLIENT_PORT + n}", protocol: plaintext }}
    - {{ name: sasl, addr: "127.0.0.1:{SASL_PORT + n}", protocol: sasl_plaintext }}
  access: {{ acls: enforce, super_users: ["User:ANONYMOUS"] }}
  admin: {{ login: false }}"""
            self.config(n).write_text(f"""cluster:
  node_id: node-{n}
  rack: node-{n}
  data_dir: node-{n}/data
  {logins if has_logins else f"client_addr: 127.0.0.1:{CLIENT_PORT + n}"}
  cluster_addr: 127.0.0.1:{CLUSTER_PORT + n}
  admin_addr: 127.0.0.1:{ADMIN_PORT + n}
  seeds: {seeds}
  security: {{ mode: shared_secret, secret_file: secret }}
  raft:
    heartbeat_interval_ms: 300
    election_timeout_min_ms: 2000
    election_timeout_max_ms: 4000
  swim: {{ ping_interval_ms: 500, ping_timeout_ms: 250, suspicion_multiplier: 10 }}
""")

    def config(self, node: int) -> Path:
        return self.root / f"node-{node}.yaml"

    def status(self, node: int) -> dict[str, Any]:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://127.0.0.1:{ADMIN_PORT + node}/status", timeout=5) as response:
                return dict(json.load(response))
        except OSError:
            return {}

    def start(self) -> None:
        self.configure(has_logins=True)
        for n in NODES:
            self.spawn(n)
        self.wait_healthy()

    def spawn(self, node: int) -> None:
        with (self.root / f"node-{node}.log").open("ab") as log:
            command = [self.binary, "--config", str(self.config(node))]
            self.processes[node] = subprocess.Popen(command, stderr=log)

    def has_written(self, node: int, name: str) -> bool:
        """Whether this file of the data directory exists and is not empty."""
        file = self.root / f"node-{node}/data" / name
        return file.exists() and file.stat().st_size > 0

    def check_open(self, ids: list[str]) -> None:
        """Exits unless the coordinator has just these transactions open."""
        command = f"transaction list --state Ongoing --json --bootstrap 127.0.0.1:{CLIENT_PORT + 1}"
        listed = json.loads(subprocess.check_output([self.binary, *command.split()]))
        if sorted(each["transactional_id"] for each in listed) != ids:
            sys.exit(f"{ids} should be open: {listed}")

    def wait_healthy(self) -> None:
        wait_until("health", lambda: all(self.status(n).get("health") == "healthy" for n in NODES))

    def stop(self, node: int, how: signal.Signals) -> None:
        process = self.processes.pop(node)
        process.send_signal(how)
        if process.wait(TIMEOUT_SECONDS) != 0 and how == signal.SIGTERM:
            sys.exit(f"node-{node} did not stop cleanly")

    def stop_all(self, how: signal.Signals) -> None:
        for node in list(self.processes):
            self.stop(node, how)

    def snapshot(self, program: str) -> None:
        """Has every stopped node snapshot both Raft groups."""
        self.configure(has_logins=False)  # An embedded node has no listeners.
        files = [(n, f"{group}-*.snap") for n in NODES for group in (0, 1)]
        command = [program, *(str(self.config(n)) for n in NODES)]
        with subprocess.Popen(command, stdin=subprocess.PIPE) as process:
            wait_until(
                "snapshots",
                lambda: all(any((self.root / f"node-{n}").rglob(name)) for n, name in files),
            )
        if process.returncode != 0:
            sys.exit("the snapshot program failed")

    def back_up(self) -> None:
        """Backs every stopped node up."""
        for n in NODES:
            command = ["backup", "create", f"backups/node-{n}", "--config", str(self.config(n))]
            subprocess.run([self.binary, *command], cwd=self.root, check=True)

    def stored_records(self, marker: bytes) -> list[int]:
        """The number of records in each replica whose segments contain `marker`."""
        counts = []
        for folder in self.root.glob("node-*/data/logs/*/"):
            try:
                log = b"".join(file.read_bytes() for file in sorted(folder.glob("*.log")))
            except FileNotFoundError:  # The cleaner has just replaced a segment.
                continue
            if marker in log:
                counts.append(count_records(log))
        return counts


def count_records(log: bytes) -> int:
    """Adds up the record counts in the headers of record batches."""
    header = struct.Struct(">8xi45xi")
    position = total = 0
    while position + header.size <= len(log):
        length, count = header.unpack_from(log, position)
        position += 12 + length
        total += count
    return total


class Workload:
    """Writes through Kafka clients and keeps a record of everything that was acknowledged."""

    def __init__(self) -> None:
        text = subprocess.check_output(["zstd", "-dc", str(FLIGHTS)], text=True)
        self.flights = enumerate(text.splitlines()[1:])
        self.admin = AdminClient(CLIENT)
        self.topics: dict[str, dict[str, Any]] = {}
        self.groups: dict[str, dict[str, list[Any]]] = {}

    def create(self, topic: str, partitions: int, configs: dict[str, str]) -> None:
        request = NewTopic(topic, partitions, len(NODES), config=configs)
        self.admin.create_topics([request])[topic].result(TIMEOUT_SECONDS)
        wait_until(topic, lambda: topic in self.admin.list_topics(timeout=10).topics)
        described = self.admin.list_topics(timeout=10).topics[topic].partitions
        self.topics[topic] = {
            "configs": configs,
            "partitions": [
                {"replicas": described[index].replicas, "start": 0, "records": []}
                for index in range(partitions)
            ],
        }

    def delete(self, topic: str) -> None:
        self.admin.delete_topics([topic])[topic].result(TIMEOUT_SECONDS)
        del self.topics[topic]

    def alter(self, topic: str, key: str, value: str) -> None:
        entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[entry])
        self.admin.incremental_alter_configs([resource])[resource].result(TIMEOUT_SECONDS)
        self.topics[topic]["configs"][key] = value

    def produce(self, topic: str, count: int, codec: str = "none") -> None:
        """Writes `count` flights to each partition, each with one header."""
        self.produce_keys(topic, [(None, True)] * count, codec)

    def produce_keys(self, topic: str, keys: list[tuple[str | None, bool]], codec: str) -> None:
        """Writes a flight or a tombstone for each key. The default key is the flight's carrier."""
        options = {"enable.idempotence": True, "compression.type": codec, "linger.ms": 200}
        self.send_keys(Producer({**CLIENT, **options}), topic, keys, codec)

    def send(self, producer: Producer, topic: str, count: int) -> list[list[int]]:
        """Like `produce`, with this producer. Returns the new offsets of each partition."""
        self.send_keys(producer, topic, [(None, True)] * count, "none")
        partitions = self.topics[topic]["partitions"]
        return [[record["offset"] for record in each["records"][-count:]] for each in partitions]

    def send_keys(
        self, producer: Producer, topic: str, keys: list[tuple[str | None, bool]], codec: str
    ) -> None:
        producer.list_topics(topic, timeout=TIMEOUT_SECONDS)
        for index, partition in enumerate(self.topics[topic]["partitions"]):
            for key, has_value in keys:
                row, line = next(self.flights)
                value = line if has_value else None
                record = {
                    "timestamp": time.time_ns() // 1_000_000,
                    "key": key or line.split(",")[CARRIER_COLUMN],
                    "value": value,
                    "header": f"row={row}",
                    "codec": codec,
                }
                producer.produce(
                    topic,
                    value,
                    str(record["key"]),
                    partition=index,
                    timestamp=int(str(record["timestamp"])),
                    headers={"row": str(row)},
                    on_delivery=self.recorder(partition["records"], record),
                )
        if producer.flush(TIMEOUT_SECONDS) != 0:
            sys.exit(f"{topic}: records were not acknowledged")

    @staticmethod
    def recorder(
        records: list[dict[str, Any]], record: dict[str, Any]
    ) -> Callable[[KafkaError | None, Message], None]:
        def delivered(error: KafkaError | None, message: Message) -> None:
            if error is not None:
                raise KafkaException(error)
            records.append({"offset": message.offset(), **record})

        return delivered

    def delete_records(self, topic: str, before: int) -> None:
        def is_deleted() -> bool:
            """Fails while the admin client has not noticed a new leader."""
            self.admin.list_topics(topic, timeout=TIMEOUT_SECONDS)
            futures = self.admin.delete_records([TopicPartition(topic, 0, before)]).values()
            return all(future.exception(TIMEOUT_SECONDS) is None for future in futures)

        wait_until("deleted records", is_deleted)
        partition = self.topics[topic]["partitions"][0]
        partition["start"] = before
        partition["records"] = [r for r in partition["records"] if r["offset"] >= before]

    def commit(self, group: str, protocol: str, topic: str, offset: int) -> None:
        """Joins the group, commits about `offset` on every partition of the topic, and leaves."""
        options = {"group.id": group, "group.protocol": protocol, "enable.auto.commit": False}
        consumer = Consumer({**CLIENT, **options})
        consumer.subscribe([topic])
        wait_until(group, lambda: consumer.poll(0.1) is None and bool(consumer.assignment()))
        offsets = [
            TopicPartition(topic, index, offset + index, f"note {offset}")
            for index in range(len(self.topics[topic]["partitions"]))
        ]
        consumer.commit(offsets=offsets, asynchronous=False)
        consumer.close()
        for each in offsets:
            committed = self.groups.setdefault(group, {})
            # confluent-kafka sends the metadata with its terminating NUL.
            committed[f"{topic}-{each.partition}"] = [each.offset, f"{each.metadata}\0"]

    def produce_everywhere(self) -> None:
        for topic in ("fsync", "replicated", "configured", "forever"):
            self.produce(topic, 40)
        for codec in CODECS:
            self.produce("compressed", 40, codec)

    def compact(self, cluster: Cluster, first_key: int, keeps_tombstones: bool) -> None:
        """Overwrites and deletes keys, and waits until every replica has been cleaned."""
        self.alter(COMPACTED, "delete.retention.ms", str(CENTURY_MS if keeps_tombstones else 0))
        for step, codec in enumerate(("none", *CODECS)):
            numbers = range(first_key + 5 * step, first_key + 5 * step + 20)
            self.produce_keys(COMPACTED, [(f"key-{n}", n % 4 != step % 4) for n in numbers], codec)
        self.produce_keys(COMPACTED, [("last-key", True)], "none")
        partition = self.topics[COMPACTED]["partitions"][0]
        latest = {record["key"]: record for record in partition["records"]}
        kept = [r for r in latest.values() if keeps_tombstones or r["value"] is not None]
        partition["records"] = sorted(kept, key=lambda record: record["offset"])
        counts = [len(kept)] * len(NODES)
        wait_until("a cleaning", lambda: cluster.stored_records(b"last-key") == counts)

    def fill(self, queue: share_group.Queue) -> None:
        """Has the queue work on new records, and then adds some that it does not deliver."""
        producer = Producer({**CLIENT, "enable.idempotence": True, "linger.ms": 200})
        queue.add(self.send(producer, share_group.TOPIC, 15)[0])
        queue.work()
        queue.add(self.send(producer, share_group.TOPIC, 5)[0])

    def diverge(self, cluster: Cluster) -> None:
        """Kills a leader that alone has a record, so that it truncates its log when it returns."""
        self.produce(DIVERGED, 10)
        producer = Producer({**CLIENT, "acks": 1, "retries": 0})
        broker = producer.list_topics(DIVERGED, TIMEOUT_SECONDS).topics[DIVERGED].partitions[0]
        leader = next(n for n in NODES if cluster.status(n)["broker"] == broker.leader)
        self.send(producer, DIVERGED, 1)
        cluster.wait_healthy()
        followers = [cluster.processes[n] for n in NODES if n != leader]
        for follower in followers:
            follower.send_signal(signal.SIGSTOP)
        time.sleep(FETCH_WAIT_SECONDS)
        producer.produce(DIVERGED, b"a lost record", partition=0)
        wait_until("the append", lambda: bool(cluster.stored_records(b"a lost record")), 0.05)
        cluster.stop(leader, signal.SIGKILL)
        for follower in followers:
            follower.send_signal(signal.SIGCONT)
        self.produce(DIVERGED, 10)
        cluster.spawn(leader)
        wait_until("a truncation", lambda: cluster.has_written(leader, "TRUNCATIONS"))
        cluster.wait_healthy()

    def kill_after_catch_up(self, cluster: Cluster, node: int) -> None:
        """Kills a node with unflushed records, before a checkpoint has emptied its `CATCH-UPS`."""
        for _ in range(MAX_CATCH_UPS):
            cluster.stop(node, signal.SIGTERM)
            self.produce("fsync", 10)
            cluster.spawn(node)
            wait_until("a catch-up", lambda: cluster.has_written(node, "CATCH-UPS"), 0.05)
            self.produce("replicated", 40)
            cluster.stop(node, signal.SIGKILL)
            if cluster.has_written(node, "CATCH-UPS"):
                return
            cluster.spawn(node)
            cluster.wait_healthy()
        sys.exit("a checkpoint followed each catch-up")


def has_top_level(status: dict[str, Any]) -> bool:
    return bool(status.get("levels") and status["metadata_level"] == status["levels"][1])


def write(cluster: Cluster, snapshot_program: str) -> dict[str, Any]:
    # What the Raft snapshots hold.
    cluster.start()
    load = Workload()
    stored = settings.Settings(load.admin, cluster.binary, CLIENT_PORT + 1)
    ledger = transactional.Transactions(CLIENT, load.send, load.groups)
    queue = share_group.Queue(CLIENT)
    wait_until("the highest level", lambda: all(has_top_level(cluster.status(n)) for n in NODES))

    def contents() -> dict[str, Any]:
        clients = {"topics": load.topics, "groups": load.groups, **stored.contents()}
        clients |= {"transactions": ledger.contents(), "queue": queue.contents()}
        cluster.check_open(sorted(ledger.open))
        return copy.deepcopy({"cluster": cluster.status(1)["cluster"], **clients})

    load.create("fsync", 3, {"durability": "fsync"})
    load.create("replicated", 3, {"durability": "replicated"})
    load.create("compressed", 1, {})
    load.create("empty", 2, {})
    load.create("deleted", 1, {})
    configs = {
        "min.insync.replicas": "1",
        "retention.ms": str(CENTURY_MS),
        "retention.bytes": "1073741824",
        "segment.bytes": "1048576",
        "segment.ms": "1000",
    }
    load.create("configured", 1, configs)
    load.create("forever", 1, {"retention.ms": "-1", "retention.bytes": "-1"})
    configs = {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0"}
    load.create(COMPACTED, 1, configs)
    load.create(transactional.TOPIC, transactional.PARTITIONS, {"durability": "replicated"})
    load.create(share_group.TOPIC, 1, {})
    load.create(DIVERGED, 1, {})
    stored.write_first(CENTURY_MS)
    for key, value in share_group.CONFIGS.items():
        stored.set_config(settings.GROUP_RESOURCE, share_group.GROUP, key, value)
    load.compact(cluster, 0, keeps_tombstones=False)
    load.produce_everywhere()
    load.produce("deleted", 10)
    load.commit("classic", "classic", "fsync", 10)
    load.commit("in-snapshot", "consumer", "replicated", 20)
    with queue.join("empty") as member:
        # The snapshots hold this member. It is closed only after the restart.
        member.poll(1.0)
        load.fill(queue)
        ledger.interleave(10)
        ledger.begin("in-snapshot", 15)
        cluster.stop_all(signal.SIGTERM)
        cluster.snapshot(snapshot_program)
        cluster.start()

    # What only the Raft logs hold.
    ledger.commit("in-snapshot")
    load.delete("deleted")
    load.create("after-snapshot", 1, {"min.insync.replicas": "2"})
    load.alter("configured", "retention.bytes", "2147483648")
    load.produce("after-snapshot", 40)
    load.compact(cluster, 30, keeps_tombstones=True)
    load.diverge(cluster)
    load.fill(queue)
    # Records of other transactions follow the open one, beyond the last stable offset.
    ledger.begin("in-backup", 20)
    ledger.interleave(25)
    cluster.wait_healthy()
    backup = contents()
    cluster.stop_all(signal.SIGTERM)
    cluster.back_up()

    # What the backup lacks.
    cluster.start()
    ledger.commit("in-backup")
    stored.write_second()
    load.produce_everywhere()
    # `segment.ms` has closed the first segment of "configured" by now.
    load.produce("configured", 40)
    load.delete_records("configured", 50)
    load.commit("classic", "classic", "fsync", 50)
    load.commit("consumer", "consumer", "compressed", 60)
    cluster.wait_healthy()

    # node-3 is killed with unflushed records, and misses the last writes.
    load.kill_after_catch_up(cluster, 3)
    load.fill(queue)
    ledger.begin("unfinished", 30)
    ledger.interleave(35)
    load.produce("fsync", 40)
    load.produce("replicated", 40)
    load.commit("consumer", "consumer", "compressed", 70)
    final = contents()
    cluster.stop_all(signal.SIGTERM)
    return {**final, "backup": backup}


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    binary, snapshot_program, archive = sys.argv[1:]
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(binary, Path(directory))
        try:
            contents = write(cluster, snapshot_program)
        finally:
            cluster.stop_all(signal.SIGKILL)
        Path(directory, "contents.json").write_text(json.dumps(contents))
        tar = ["tar", "--sparse", "--hole-detection=raw", "--sort=name"]
        tar += ["--owner=0", "--group=0", "--numeric-owner"]
        output = ["--use-compress-program=zstd -19", "-cf", str(Path(archive).resolve())]
        members = ["contents.json", "backups", *(f"node-{n}" for n in NODES)]
        subprocess.run([*tar, *output, "-C", directory, *members], check=True)


if __name__ == "__main__":
    main()
