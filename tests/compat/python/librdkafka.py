"""The scenarios of librdkafka, through confluent-kafka and kcat.

Arguments: BOOTSTRAP SCENARIO..., or --list.
"""

import itertools
import logging.handlers
import os
import queue
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

import confluent_kafka as ck
import transactions
from confluent_kafka import admin as adm
from scenario import (
    CODECS,
    EPOCH,
    PATIENCE,
    PROTOCOLS,
    SPEC,
    TIMEOUT,
    Run,
    Settings,
    eventually,
    main,
    numbered,
    only,
    send,
    show,
)

MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN")
# librdkafka has no setting for the version of TLS, but kcat obeys OpenSSL's file.
OPENSSL_FILE = """openssl_conf = init
[init]
ssl_conf = ssl
[ssl]
system_default = versions
[versions]
MinProtocol = {0}
MaxProtocol = {0}
"""


class Member:
    """A group member that polls on a thread of its own, and commits what it reads."""

    def __init__(self, run: Run, group: str, protocol: str, *topics: str) -> None:
        settings = {"group.protocol": protocol, "auto.commit.interval.ms": 500}
        if protocol == "classic":
            settings["heartbeat.interval.ms"] = 500
        self._consumer = run.consumer(group, settings)
        self._consumer.subscribe(list(topics))
        self._read: set[object] = set()
        self._leaving = False
        self.owned = 0
        self._thread = threading.Thread(target=self._poll, daemon=True)
        self._thread.start()

    def _poll(self) -> None:
        while not self._leaving:
            record = self._consumer.poll(0.25)
            if record is not None and not record.error():
                self._read.add((record.partition(), record.offset()))
            self.owned = len(self._consumer.assignment())
        self._consumer.close()

    def count_read(self) -> int:
        return len(self._read)

    def leave(self) -> None:
        self._leaving = True
        self._thread.join()


def round_trip(run: Run, codec: str) -> None:
    topic = run.topic(codec, 1)
    run.step(f"{codec} produce", lambda: run.send(topic, numbered(1, 8), codec))
    run.step(f"{codec} consume", lambda: show(run.read(topic)))
    run.step(f"{codec} stored", lambda: run.stored_codec(topic))
    by_time = SPEC.for_timestamp(EPOCH + 4500)
    run.step(f"{codec} offset by time", lambda: run.offset(topic, by_time))
    run.step(f"{codec} newest", lambda: run.offset(topic, SPEC.max_timestamp()))


def producing(run: Run) -> None:
    for codec in CODECS:
        round_trip(run, codec)
    one = numbered(1, 1)
    configs = {"compression.type": "lz4", "message.timestamp.type": "LogAppendTime"}
    recoded = run.topic("recoded", 1, configs)
    run.send(recoded, one)
    run.step("recompressed", lambda: run.stored_codec(recoded))
    run.step("LogAppendTime", lambda: [(r.value(), r.timestamp()[0]) for r in run.read(recoded)])

    topic = run.topic("t", 1)
    producer = run.producer({"message.max.bytes": 50_000_000})
    for size in (2_000_000, 20_000_000):
        records = [{"value": bytes(size)}]
        run.step(f"{size} bytes", partial(send, producer, topic, records), refused=True)

    # librdkafka may be set to accept no response above fetch.max.bytes + 512.
    wide = run.topic("wide", 1)
    for _ in range(3):
        run.send(wide, [{"value": bytes(90_000)}])
    limits = {"message.max.bytes": 100_000, "fetch.max.bytes": 100_000}
    limits["receive.message.max.bytes"] = 100_512
    run.step("small fetches", lambda: len(run.read(wide, limits)))

    producer = run.producer()
    again = run.topic("again", 1)
    send(producer, again, numbered(1, 3))
    only(run.admin.delete_topics([again]))
    run.topic("again", 1)
    run.step("idempotent after re-creation", lambda: send(producer, again, one))
    run.step("idempotent to another topic", lambda: send(producer, topic, one))


def compaction(run: Run) -> None:
    """Leaves a batch without records, a thinned batch and a tombstone, as in the Java scenario."""
    configs = {"cleanup.policy": "compact", "segment.ms": "60000", "min.cleanable.dirty.ratio": "0"}
    keys = numbered(1, 4)
    end = keys[0] | {"key": "end", "timestamp": EPOCH + 540_000}
    topics = {codec: run.topic(codec, 1, configs) for codec in ("none", "zstd")}
    for codec, topic in topics.items():
        for batch in (keys, keys, [keys[0] | {"value": None}, keys[2]], [end]):
            run.send(topic, batch, codec)

    def read(codec: str, topic: str) -> None:
        run.step(f"{codec} is cleaned", lambda: eventually(5, lambda: len(run.read(topic))))
        run.step(f"{codec} records", lambda: show(run.read(topic)))
        tiny = {"max.partition.fetch.bytes": 1}
        run.step(f"{codec} one batch per fetch", lambda: show(run.read(topic, tiny)))
        run.step(f"{codec} kcat", lambda: kcat(run, "-C", "-t", topic, "-eZ", "-f", "%o:%k=%s "))

    for codec, topic in topics.items():
        read(codec, topic)


def kcat(run: Run, *arguments: str, text: str = "") -> str:
    command = ["kcat", "-q", "-b", run.bootstrap, *arguments]
    return subprocess.check_output(command, input=text, text=True, timeout=TIMEOUT)


def old_library(run: Run) -> None:
    """Before 2.11.1, librdkafka compresses only if the broker advertises Produce from version 0."""

    def stored(codec: str) -> object:
        topic = run.topic(codec, 1)
        kcat(run, "-P", "-t", topic, "-z", codec, text="v" * 200)
        return run.stored_codec(topic), len(kcat(run, "-C", "-t", topic, "-e"))

    for codec in CODECS:
        run.step(codec, partial(stored, codec))


def group(run: Run, protocol: str) -> None:
    topic, name = run.topic("t", 4), run.name("g")
    run.send(topic, numbered(4, 3))
    first = Member(run, name, protocol, topic)
    run.step("reads", lambda: eventually(12, first.count_read))
    run.step("commits", lambda: eventually([3] * 4, lambda: run.committed(name)))
    second = Member(run, name, protocol, topic)
    run.step("two members", lambda: eventually((2, 2), lambda: (first.owned, second.owned)))
    run.step("state", lambda: eventually((True, protocol, "STABLE", 2), lambda: run.state(name)))
    run.send(topic, numbered(4, 1))
    run.step("the second continues", lambda: eventually(2, second.count_read))
    delete = partial(run.admin.delete_consumer_groups, [name])
    run.step("delete while active", lambda: only(delete()), refused=True)
    second.leave()
    run.step("the second leaves", lambda: eventually(4, lambda: first.owned))
    first.leave()
    run.step("empty", lambda: eventually((True, protocol, "EMPTY", 0), lambda: run.state(name)))
    run.step("delete", lambda: only(delete()))
    if protocol == "consumer":
        tolerant = Member(run, run.name("illegal"), protocol, topic, "not a topic!")
        run.step("an illegal topic name", lambda: eventually(16, tolerant.count_read))
        tolerant.leave()


def mixed_group(run: Run) -> None:
    topic, name = run.topic("t", 4), run.name("g")
    old = Member(run, name, "classic", topic)
    run.step("classic alone", lambda: eventually(4, lambda: old.owned))
    young = Member(run, name, "consumer", topic)
    run.step("both own", lambda: eventually((2, 2), lambda: (old.owned, young.owned)))
    run.send(topic, numbered(4, 1))
    run.step("both read", lambda: [eventually(2, m.count_read) for m in (old, young)])
    run.step("both commit", lambda: eventually([1] * 4, lambda: run.committed(name)))
    young.leave()
    run.step("classic again", lambda: eventually(4, lambda: old.owned))
    old.leave()


def administration(run: Run) -> None:
    admin, topic = run.admin, run.topic("t", 1, {"retention.ms": "86400000"})
    run.send(topic, numbered(1, 10))
    offsets = ck.ConsumerGroupTopicPartitions(run.name("g"), [ck.TopicPartition(topic, 0, 5)])

    def commit() -> object:
        only(admin.alter_consumer_group_offsets([offsets]))
        return run.committed(run.name("g"))

    run.step("alter offsets", lambda: eventually([5], commit))
    asked = {"include_authorized_operations": True, "request_timeout": TIMEOUT}

    def operations(description: Any) -> list[str]:
        return sorted(operation.name for operation in description.authorized_operations or ())

    def overrides() -> list[str]:
        entries = only(admin.describe_configs([adm.ConfigResource("topic", topic)])).values()
        source = adm.ConfigSource.DYNAMIC_TOPIC_CONFIG.value
        return sorted(f"{e.name}={e.value}" for e in entries if e.source == source)

    def create_without_waiting() -> object:
        names = [run.name(f"hasty{i}") for i in range(10)]
        futures = admin.create_topics([adm.NewTopic(n, 1, 3) for n in names], operation_timeout=0)
        reported = sum(future.exception(PATIENCE) is None for future in futures.values())
        # A broker that knows this later topic knows the others too.
        later = run.topic("later", 1)
        listed: set[str] = set()

        def lists_later() -> bool:
            listed.update(admin.list_topics(None, TIMEOUT).topics)
            return later in listed

        eventually(True, lists_later)
        return reported, len(listed.intersection(names))

    topics, groups = ck.TopicCollection([topic]), [run.name("g")]
    run.step("brokers", run.count_brokers)
    run.step("cluster operations", lambda: operations(admin.describe_cluster(**asked).result()))
    run.step("topic operations", lambda: operations(only(admin.describe_topics(topics, **asked))))
    describe_group = partial(admin.describe_consumer_groups, groups, **asked)
    run.step("group operations", lambda: operations(only(describe_group())))
    run.step("create with a timeout of 0", create_without_waiting)
    nowhere = [adm.NewTopic(run.name("nowhere"), 1, replica_assignment=[[99]])]
    validate = partial(admin.create_topics, nowhere, validate_only=True)
    run.step("validate an unknown broker", lambda: only(validate()), refused=True)
    entry = adm.ConfigEntry("segment.ms", "5000", incremental_operation=adm.AlterConfigOpType.SET)
    change = [adm.ConfigResource("topic", topic, incremental_configs=[entry])]
    run.step("alter configs", lambda: only(admin.incremental_alter_configs(change)))
    wanted = ["retention.ms=86400000", "segment.ms=5000"]
    run.step("describe configs", lambda: eventually(wanted, overrides))
    before = [ck.TopicPartition(topic, 0, 4)]
    run.step("delete records", lambda: only(admin.delete_records(before)).low_watermark)
    more = [adm.NewPartitions(topic, 2)]
    run.step("create partitions", lambda: only(admin.create_partitions(more)))
    run.step("delete", lambda: only(admin.delete_topics([topic])))


def one_down(run: Run) -> None:
    topic, producer = run.topic("t", 3), run.producer()
    send(producer, topic, numbered(3, 2))
    members = {protocol: Member(run, run.name(protocol), protocol, topic) for protocol in PROTOCOLS}
    run.step("read", lambda: [eventually(6, member.count_read) for member in members.values()])
    run.report(kill=True)
    sys.stdin.readline()
    run.step("produce", lambda: send(producer, topic, numbered(3, 1)))
    run.step("brokers", lambda: eventually(2, run.count_brokers))
    for protocol, member in members.items():
        name, stable = run.name(protocol), (True, protocol, "STABLE", 1)
        run.step(f"{protocol} reads on", partial(eventually, 9, member.count_read))
        run.step(f"{protocol} commits", partial(eventually, [3] * 3, partial(run.committed, name)))
        run.step(f"{protocol} state", partial(eventually, stable, partial(run.state, name)))
    run.step("create and produce", lambda: send(producer, run.topic("new", 3), numbered(3, 1)))


def listener(name: str, protocol: str, certificate: str = "") -> Settings:
    folder = os.environ["COMPAT_CERTIFICATES"]
    settings = {
        "bootstrap.servers": os.environ[f"COMPAT_{name}"],
        "security.protocol": protocol,
        "ssl.ca.location": f"{folder}/ca.pem",
    }
    if certificate:
        settings["ssl.certificate.location"] = f"{folder}/{certificate}.pem"
        settings["ssl.key.location"] = f"{folder}/{certificate}.key"
    return settings


def login(mechanism: str, user: str = "admin", password: str = "admin-password") -> Settings:
    sasl = {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}
    return listener("SASL_SSL", "SASL_SSL") | sasl


def token(scope: str) -> Settings:
    return listener("TOKENS", "SASL_PLAINTEXT") | {
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.method": "oidc",
        "sasl.oauthbearer.token.endpoint.url": os.environ["COMPAT_PROVIDER"],
        "sasl.oauthbearer.client.id": "admin",
        "sasl.oauthbearer.client.secret": "secret",
        "sasl.oauthbearer.scope": scope,
    }


def first_error(settings: Settings) -> None:
    """Raises the first error that a client reports while it connects."""
    errors: list[ck.KafkaError] = []
    producer = ck.Producer(settings | {"error_cb": errors.append, "log_level": 0})
    eventually(True, lambda: producer.poll(0) >= 0 and bool(errors))
    raise ck.KafkaException(errors[0])


def across_sessions(topic: str, settings: Settings) -> object:
    """Sends until the client has logged in again twice, which only its log shows."""
    lines: queue.SimpleQueue[logging.LogRecord] = queue.SimpleQueue()
    logger = logging.Logger("librdkafka")
    logger.addHandler(logging.handlers.QueueHandler(lines))
    producer = ck.Producer(settings | {"debug": "broker", "logger": logger})
    logins = 0

    def has_logged_in_twice() -> bool:
        nonlocal logins
        send(producer, topic, numbered(1, 1))
        while not lines.empty():
            logins += "UP -> REAUTH" in lines.get().getMessage()
        # The last of them may not have ended yet.
        return logins > 2

    return eventually(True, has_logged_in_twice)


def logins(run: Run) -> None:
    operator = listener("SSL", "SSL", "operator")
    admin = adm.AdminClient(operator)
    numbers = itertools.count()

    def create() -> str:
        topic = run.name(str(next(numbers)))
        only(admin.create_topics([adm.NewTopic(topic)]))
        eventually(True, lambda: topic in admin.list_topics(None, TIMEOUT).topics)
        return topic

    def exchange_with(settings: Settings) -> object:
        topic = create()
        send(ck.Producer(settings), topic, numbered(1, 2))
        return show(run.read(topic, settings))

    def with_kcat(settings: Settings, version: str) -> object:
        with tempfile.NamedTemporaryFile("w") as file:
            print(OPENSSL_FILE.format(version), file=file, flush=True)
            command = ["env", f"OPENSSL_CONF={file.name}", "kcat", "-q", "-t", create()]
            command += [f"-X{key}={value}" for key, value in settings.items()]
            subprocess.run([*command, "-P"], input=b"v", check=True, timeout=TIMEOUT)
            return subprocess.check_output([*command, "-C", "-e"], timeout=TIMEOUT)

    ways = {mechanism: login(mechanism) for mechanism in MECHANISMS} | {"certificate": operator}
    for name, settings in ways.items():
        run.step(name, partial(exchange_with, settings))
        for version in ("TLSv1.2", "TLSv1.3"):
            # Before 2.6.1, librdkafka repeats its nonce in SCRAM, which Kafka 4 refuses.
            call = partial(with_kcat, settings, version)
            run.step(f"kcat {name} {version}", call, refused=name.startswith("SCRAM"))
    clear = login(MECHANISMS[1]) | listener("SASL_PLAINTEXT", "SASL_PLAINTEXT")
    run.step("without TLS", partial(exchange_with, clear))
    guest = listener("SSL", "SSL", "guest")
    run.step("certificate without rights", partial(exchange_with, guest), refused=True)
    for mechanism in MECHANISMS:
        for name, user in (("wrong password", "admin"), ("unknown user", "nobody")):
            refusal = partial(first_error, login(mechanism, user, "wrong"))
            run.step(f"{mechanism} {name}", refusal, refused=True)
    short = login(MECHANISMS[0]) | listener("SHORT_SESSIONS", "SASL_SSL")
    run.step("across sessions", lambda: across_sessions(create(), short))
    plain = login("PLAIN") | listener("TOKENS", "SASL_PLAINTEXT")
    run.step("PLAIN where clear text is allowed", partial(exchange_with, plain))
    for scope in ("RS256", "ES256"):
        run.step(f"token {scope}", partial(exchange_with, token(scope)))
    for scope in ("foreign", "other-audience"):
        run.step(f"token {scope}", partial(first_error, token(scope)), refused=True)
    run.step("across tokens", lambda: across_sessions(create(), token("short")))


SCENARIOS: dict[str, Callable[[Run], None]] = {
    "admin": administration,
    "classic-group": partial(group, protocol="classic"),
    "compaction": compaction,
    "consumer-group": partial(group, protocol="consumer"),
    "kcat": old_library,
    "mixed-group": mixed_group,
    "one-down": one_down,
    "producer": producing,
    "security-logins": logins,
    "transaction-offsets": transactions.offsets,
    "transactions": transactions.records,
}


if __name__ == "__main__":
    main(SCENARIOS, Run, *sys.argv[1:])
