"""Kafka Streams, Kafka Connect, MirrorMaker 2 and Flink. See the package `frameworks`."""

import importlib
import importlib.util
import sys
from collections.abc import Callable

from ..processes import Failure
from . import Stage


def scenario(module: str, function: str, package: str = "frameworks") -> Callable[[Stage], None]:
    """Imports the scenario only when it runs, so that the others need no confluent-kafka."""

    def run(stage: Stage) -> None:
        if importlib.util.find_spec("confluent_kafka") is None:
            raise Failure(
                f"this scenario needs confluent-kafka in {sys.executable}; install "
                "tests/requirements.txt there, or name another Python in RIVVEN_PYTHON"
            )
        from confluent_kafka import KafkaException

        try:
            getattr(importlib.import_module(f"..{package}.{module}", __package__), function)(stage)
        except (KafkaException, OSError) as error:
            raise Failure(f"a request of the scenario failed: {error}") from error

    return run


SCENARIOS = {
    "streams": scenario("streams", "survives_kills"),
    "streams-refusals": scenario("streams", "refuses_its_own_protocol"),
    "mirror-maker": scenario("mirror_maker", "migrates"),
    "streams-exactly-once": scenario("exactly_once", "streams"),
    "flink-exactly-once": scenario("exactly_once", "flink"),
    "connect-exactly-once": scenario("exactly_once", "connect"),
}
