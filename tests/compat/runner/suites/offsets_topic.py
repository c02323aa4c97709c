"""A reader of `__consumer_offsets` keeps a true table while the group coordinator changes."""

import struct
from typing import Any

from ..processes import Failure, wait_until
from . import Stage


def failover(stage: Stage) -> None:
    import confluent_kafka as ck
    from confluent_kafka import admin as adm

    cluster = stage.rivven
    settings: dict[str, Any] = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}

    def administer(method: str, item: object) -> None:
        client = adm.AdminClient(settings)
        for future in getattr(client, method)([item]).values():
            future.result(60)

    def commit(group: str, offset: int) -> None:
        request = ck.ConsumerGroupTopicPartitions(group, [ck.TopicPartition("t", 0, offset)])
        administer("alter_consumer_group_offsets", request)

    cluster.warm_up()
    administer("create_topics", adm.NewTopic("t"))
    reader = ck.Consumer(settings | {"group.id": "monitor", "enable.auto.commit": False})
    partitions = [ck.TopicPartition("__consumer_offsets", 0, ck.OFFSET_BEGINNING)]
    reader.assign(partitions)
    table: dict[str, int] = {}
    position = -1

    def expect(**wanted: int) -> None:
        def holds() -> bool:
            nonlocal position
            for record in reader.consume(100, 0.2):
                key, offset = record.key() or b"", record.offset() or 0
                if record.error() or offset <= position:
                    raise Failure(f"offset {offset} follows {position}: {record.error()}")
                position, (kind, length) = offset, struct.unpack_from(">hh", key)
                group = key[4 : 4 + length].decode()
                if kind == 1 and (value := record.value()):
                    table[group] = struct.unpack_from(">hq", value)[1]
                elif kind == 1:
                    table.pop(group, None)
            return table == wanted

        wait_until(f"the reader has {wanted}", holds)

    for turn in range(2):
        commit("kept", turn)
        commit("gone", turn)
        expect(kept=turn, gone=turn)
        # The reader learns of this deletion only from the next coordinator.
        reader.pause(partitions)
        administer("delete_consumer_groups", "gone")
        coordinator = cluster.transaction_coordinator()
        cluster.kill(coordinator)
        cluster.wait_until_ready()
        commit("kept", 100)
        reader.resume(partitions)
        expect(kept=100)
        cluster.start(coordinator)
        cluster.wait_until_ready()
    reader.close()


SCENARIOS = {"failover": failover}
