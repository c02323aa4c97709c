"""The scenarios of aiokafka. librdkafka creates their topics.

Arguments: BOOTSTRAP SCENARIO..., or --list.
"""

import asyncio
import sys
from collections.abc import Callable, Coroutine
from typing import Any

import aiokafka  # type: ignore[import-untyped]
from scenario import EPOCH, PATIENCE, Run, eventually, main


class AsyncRun(Run):
    def name(self, suffix: str) -> str:
        return f"aiokafka-{self.scenario}-{suffix}"


def wait(work: Coroutine[Any, Any, Any]) -> Any:
    return asyncio.run(asyncio.wait_for(work, PATIENCE))


def producer(run: Run, **settings: object) -> Any:
    brokers = run.bootstrap.split(",")
    return aiokafka.AIOKafkaProducer(bootstrap_servers=brokers, enable_idempotence=True, **settings)


def consumer(run: Run, topic: str, **settings: object) -> Any:
    settings |= {"auto_offset_reset": "earliest", "enable_auto_commit": False}
    return aiokafka.AIOKafkaConsumer(topic, bootstrap_servers=run.bootstrap.split(","), **settings)


async def send(client: Any, topic: str, keys: str) -> list[int]:
    """Sends each key in a batch of its own. The key `z` is late enough to close a segment."""
    offsets = []
    for key in keys:
        at = EPOCH + 540_000 * (key == "z")
        sent = await client.send_and_wait(topic, b"v" * 50, key.encode(), 0, at, [("h", b"1")])
        offsets.append(sent.offset)
    return offsets


async def receive(client: Any) -> list[object]:
    """Reads up to the key `z`."""
    records = [await client.getone()]
    while records[-1].key != b"z":
        records.append(await client.getone())
    return [(r.offset, r.key, len(r.value), r.headers, r.timestamp - EPOCH) for r in records]


async def write(run: Run, topic: str, keys: str, **settings: object) -> list[int]:
    async with producer(run, **settings) as client:
        return await send(client, topic, keys)


async def read(run: Run, topic: str, **settings: object) -> list[object]:
    async with consumer(run, topic, **settings) as client:
        records = await receive(client)
        if "group_id" in settings:
            await client.commit()
        return records


def groups(run: Run) -> None:
    topic = run.topic("t", 1)
    run.step("produce", lambda: wait(write(run, topic, "abz")))
    run.step("consume", lambda: wait(read(run, topic, group_id=topic)))
    run.step("produce with gzip", lambda: wait(write(run, topic, "cz", compression_type="gzip")))
    run.step("the next member continues", lambda: wait(read(run, topic, group_id=topic)))
    run.step("committed", lambda: run.committed(topic))


def compaction(run: Run) -> None:
    configs = {"cleanup.policy": "compact", "segment.ms": "60000", "min.cleanable.dirty.ratio": "0"}
    topic = run.topic("t", 1, configs)
    wait(write(run, topic, "kaaaaaz"))
    run.step("is cleaned", lambda: eventually(3, lambda: len(wait(read(run, topic)))))
    run.step("records", lambda: wait(read(run, topic)))
    run.step("one batch per fetch", lambda: wait(read(run, topic, max_partition_fetch_bytes=1)))


def transactions(run: Run) -> None:
    topic = run.topic("t", 1)

    async def abort_and_commit() -> None:
        async with producer(run, transactional_id=topic) as client:
            await client.begin_transaction()
            await send(client, topic, "a")
            await client.abort_transaction()
            async with client.transaction():
                await send(client, topic, "bz")
                offsets = {aiokafka.TopicPartition(topic, 0): 3}
                await client.send_offsets_to_transaction(offsets, topic)

    wait(abort_and_commit())
    run.step("read_committed", lambda: wait(read(run, topic, isolation_level="read_committed")))
    run.step("read_uncommitted", lambda: wait(read(run, topic)))
    run.step("offsets", lambda: eventually([3], lambda: run.committed(topic)))


def one_down(run: Run) -> None:
    topic = run.topic("t", 1)

    async def across_the_kill() -> list[object]:
        async with producer(run) as writer, consumer(run, topic) as reader:
            await send(writer, topic, "az")
            before = await receive(reader)
            run.report(kill=True)
            await asyncio.to_thread(sys.stdin.readline)
            await asyncio.wait_for(send(writer, topic, "bz"), PATIENCE)
            return before + await asyncio.wait_for(receive(reader), PATIENCE)

    run.step("records", lambda: asyncio.run(across_the_kill()))


SCENARIOS: dict[str, Callable[[Run], None]] = {
    "compaction": compaction,
    "groups": groups,
    "one-down": one_down,
    "transactions": transactions,
}

if __name__ == "__main__":
    main(SCENARIOS, AsyncRun, *sys.argv[1:])
