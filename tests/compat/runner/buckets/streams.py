"""A slow backup under a Kafka Streams job that purges its repartition topic meanwhile."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait

from ..frameworks.client import Record, expect_equal, latest
from ..frameworks.streams import REPARTITION, STEP_SECONDS, Application, Workload
from ..mirroring.link import expect
from ..suites import Stage
from .nodes import Operator
from .seaweed import Seaweed

SETTINGS = "processing.guarantee=exactly_once_v2\ncommit.interval.ms=500"
BULK_PARTITIONS = 60


def run(stage: Stage) -> None:
    store = Seaweed(stage)
    old = Operator(stage, "old", store.port, (1,))
    old.ours.configure(1, "  backup_bytes_per_second: 1048576")
    old.ours.kill(1)
    old.restart_with_client()
    # These keep the job's partitions waiting for their turn.
    old.create("bulk", BULK_PARTITIONS)
    old.write(Record("bulk", b"%d" % n, b"%10d" % n * 1000) for n in range(2500))

    workload = Workload(old)
    app = Application(stage, "old", SETTINGS, bootstrap=old.ours.bootstrap)
    workload.write_round()
    workload.surplus(app)
    purges = set()
    with ThreadPoolExecutor() as pool:
        workload.write_round()
        backup = pool.submit(old.run, "bucket backup")
        while not backup.done():
            old.write(record for _ in range(5) for record in workload.event())
            purges.add(sum(old.start_offsets(REPARTITION).values()))
            wait([backup], timeout=0.2)
        backup.result()
    expect("the job has purged during the backup", len(purges) > 2, True)
    app.kill()
    old.ours.kill(1)

    new = Operator(stage, "new", store.port, (1,))
    new.run("bucket restore")
    words: Counter[bytes | None] = Counter(
        word for line in new.read("lines") for word in (line.value or b"").split()
    )
    app = Application(stage, "new", SETTINGS, bootstrap=new.ours.bootstrap)

    def counts() -> dict[bytes | None, int]:
        app.check_running()
        return {key: int(last.value or 0) for key, last in latest(new.read("word-counts")).items()}

    new.wait_until(
        "the job has counted all restored lines",
        lambda: sum(counts().values()) >= words.total(),
        STEP_SECONDS,
    )
    expect_equal("the counts after the restore", counts(), dict(words.items()))
    print(f"  {len(purges) - 1} purges during the backup, {words.total()} words counted once")
