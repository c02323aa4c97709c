"""Writes the data directories of a three-node cluster, and what they hold, into one archive.

Usage: write.py NODE SNAPSHOT ARCHIVE

NODE is the rivven-node binary of a release, and SNAPSHOT is snapshot.rs built against that
release. README.md in this folder has the commands.
"""

import copy
import json
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import mirrored
import settings
import share_group
import tiered
import transactional
from node_processes import BACKUP_KEY, BUCKET, CLIENT, CLIENT_PORT, NODES, Cluster, wait_until
from workload import CENTURY_MS, COMPACTED, DIVERGED, Workload

# The share groups that are reset before and after the Raft snapshots, and their start offsets.
RESETS = {"auditors": 7, "latecomers": 23}


def has_top_level(status: dict[str, Any]) -> bool:
    return bool(status.get("levels") and status["metadata_level"] == status["levels"][1])


def write(cluster: Cluster, source: mirrored.Source, snapshot_program: str) -> dict[str, Any]:
    # What the Raft snapshots hold.
    cluster.start()
    source.start()
    load = Workload(CLIENT, len(NODES))
    stored = settings.Settings(load.admin, cluster.binary, CLIENT_PORT + 1)
    ledger = transactional.Transactions(CLIENT, load.send, load.groups)
    queue = share_group.Queue(CLIENT)
    bucket = tiered.Bucket(cluster, load)
    links = mirrored.Links(cluster, load, stored)
    wait_until("the highest level", lambda: all(has_top_level(cluster.status(n)) for n in NODES))

    def contents() -> dict[str, Any]:
        clients: dict[str, Any] = {
            "topics": load.topics,
            "groups": load.groups,
            **stored.contents(),
        }
        clients |= {"transactions": ledger.contents(), "queue": queue.contents()}
        clients |= {"bucket": bucket.contents(), "links": links.contents(), "balancer": "auto"}
        end = len(load.topics[share_group.TOPIC]["partitions"][0]["records"])
        clients["reset_queues"] = [share_group.after_reset(*each, end) for each in RESETS.items()]
        cluster.check_open(sorted(ledger.open))
        return copy.deepcopy({"cluster": cluster.status(1)["cluster"], **clients})

    def reset(group: str) -> None:
        position = f"--topic {share_group.TOPIC} --to-offset {RESETS[group]}"
        cluster.run(f"group reset {group} --share {position} --execute")

    load.create("fsync", 3, {"durability": "fsync"})
    load.create("replicated", 3, {"durability": "replicated"})
    load.create("compressed", 1, {})
    load.create("empty", 2, {"balancer.pinned": "true"})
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
    load.create(share_group.DEAD_LETTERS, 1, {})
    load.create(DIVERGED, 1, {})
    stored.write_first(CENTURY_MS)
    for key, value in share_group.CONFIGS.items():
        stored.set_config(settings.GROUP_RESOURCE, share_group.GROUP, key, value)
    load.compact(cluster, 0, keeps_tombstones=False)
    load.produce_everywhere()
    load.produce("deleted", 10)
    load.commit("classic", "classic", "fsync", 10)
    load.commit("in-snapshot", "consumer", "replicated", 20)
    links.write_first()
    bucket.write_first()
    ledger.delete("deleted-in-snapshot", cluster)
    with queue.join("empty") as member:
        # The snapshots hold this member. It is closed only after the restart.
        member.poll(1.0)
        load.fill(queue)
        reset("auditors")
        ledger.interleave(10)
        ledger.begin("in-snapshot", 15)
        cluster.stop_all(signal.SIGTERM)
        cluster.snapshot(snapshot_program)
        # The source's partitions get a new leader epoch.
        source.stop(signal.SIGTERM)
        source.start()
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
    reset("latecomers")
    ledger.delete("deleted-in-log", cluster)
    links.write_second()
    bucket.write_second("compressed")
    # Records of other transactions follow the open one, beyond the last stable offset.
    ledger.begin("in-backup", 20)
    ledger.interleave(25)
    cluster.wait_healthy()
    bucket.back_up()
    backup = contents()
    cluster.stop_all(signal.SIGTERM)
    cluster.back_up()

    # What the backups lack.
    cluster.start()
    ledger.commit("in-backup")
    stored.write_second()
    bucket.extend()
    links.write_source()
    links.catch_up()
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

    # What the running link has yet to copy.
    links.write_source()
    source.stop(signal.SIGTERM)
    restored = tiered.after_restore(copy.deepcopy(backup))
    return {**final, "links": links.contents(), "backup": backup, "bucket_backup": restored}


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    binary, snapshot_program, archive = sys.argv[1:]
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(binary, Path(directory))
        source = mirrored.Source(cluster)
        try:
            contents = write(cluster, source, snapshot_program)
        finally:
            source.stop(signal.SIGKILL)
            cluster.stop_all(signal.SIGKILL)
        Path(directory, "contents.json").write_text(json.dumps(contents))
        tar = ["tar", "--sparse", "--hole-detection=raw", "--sort=name"]
        tar += ["--owner=0", "--group=0", "--numeric-owner"]
        output = ["--use-compress-program=zstd -19", "-cf", str(Path(archive).resolve())]
        members = ["contents.json", "backups", *(f"node-{n}" for n in NODES)]
        members += [BUCKET, BACKUP_KEY, mirrored.FOLDER]
        subprocess.run([*tar, *output, "-C", directory, *members], check=True)


if __name__ == "__main__":
    main()
