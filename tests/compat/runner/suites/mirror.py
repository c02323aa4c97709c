"""`rivven-node mirror` with real sources and clients. See the package `mirroring`."""

from .frameworks import scenario

NAMES = (
    "from-kafka",
    "from-oldest-kafka",
    "from-rivven",
    "secured-kafka",
    "secured-rivven",
    "streams",
    "flink",
    "one-by-one",
    "there-and-back",
)
SCENARIOS = {name: scenario("scenarios", name.replace("-", "_"), "mirroring") for name in NAMES}
