"""Gives a cluster users, ACLs, quotas and configs, and keeps a record of them for write.py."""

import socket
import struct
import subprocess
from typing import Any

from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

TIMEOUT_SECONDS = 60
SHA_256, SHA_512 = ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512
TOPIC, GROUP = ResourceType.TOPIC, ResourceType.GROUP
LITERAL, PREFIXED = ResourcePatternType.LITERAL, ResourcePatternType.PREFIXED
ALLOW, DENY = AclPermissionType.ALLOW, AclPermissionType.DENY
READ, WRITE, ALL = AclOperation.READ, AclOperation.WRITE, AclOperation.ALL
# The resource types of IncrementalAlterConfigs.
BROKER_RESOURCE, GROUP_RESOURCE = 4, 32
INCREMENTAL_ALTER_CONFIGS = 44
# The quotas of metadata level 9, by their flag.
RATE_KEYS = {
    "--request-time": "request_percentage",
    "--mutations": "controller_mutation_rate",
    "--connections": "connection_creation_rate",
}

Acl = tuple[ResourceType, str, ResourcePatternType, str, str, AclOperation, AclPermissionType]


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


class Settings:
    """Writes through an admin client, the node's commands, and the Kafka port at `port`."""

    def __init__(self, admin: AdminClient, binary: str, port: int) -> None:
        self.admin = admin
        self.binary = binary
        self.port = port
        self.users: dict[str, dict[str, int]] = {}
        self.acls: list[Acl] = []
        self.quotas: dict[str, dict[str, float]] = {}
        self.configs: list[dict[str, Any]] = []
        # Each login with the topics that it may describe, or None if it must be refused.
        self.logins: list[dict[str, Any]] = []

    def contents(self) -> dict[str, Any]:
        acls = [[part if isinstance(part, str) else part.value for part in a] for a in self.acls]
        lists = {"acls": acls, "configs": self.configs, "logins": self.logins}
        return {"users": self.users, "quotas": self.quotas, **lists}

    def set_password(self, user: str, password: str, kind: ScramMechanism, rounds: int) -> None:
        info = ScramCredentialInfo(kind, rounds)
        change = UserScramCredentialUpsertion(user, info, password.encode())
        self.admin.alter_user_scram_credentials([change])[user].result(TIMEOUT_SECONDS)
        self.users.setdefault(user, {})[str(kind.value)] = rounds

    def delete_user(self, user: str) -> None:
        for kind in self.users.pop(user):
            change = UserScramCredentialDeletion(user, ScramMechanism(int(kind)))
            self.admin.alter_user_scram_credentials([change])[user].result(TIMEOUT_SECONDS)

    def add_acl(self, acl: Acl) -> None:
        for future in self.admin.create_acls([AclBinding(*acl)]).values():
            future.result(TIMEOUT_SECONDS)
        self.acls.append(acl)

    def remove_acl(self, acl: Acl) -> None:
        for future in self.admin.delete_acls([AclBindingFilter(*acl)]).values():
            future.result(TIMEOUT_SECONDS)
        self.acls.remove(acl)

    def set_quota(self, entity: str, flags: str, produce: int, fetch: int) -> None:
        command = f"quota set {flags} --produce {produce} --fetch {fetch}".split()
        subprocess.run([self.binary, *command, "--bootstrap", f"127.0.0.1:{self.port}"], check=True)
        self.quotas[entity] = {"producer_byte_rate": produce, "consumer_byte_rate": fetch}

    def set_rate(self, entity: str, flags: str, flag: str, rate: float) -> None:
        command = f"quota set {flags} {flag} {rate}".split()
        subprocess.run([self.binary, *command, "--bootstrap", f"127.0.0.1:{self.port}"], check=True)
        self.quotas.setdefault(entity, {})[RATE_KEYS[flag]] = rate

    def set_config(self, kind: int, name: str, key: str, value: str) -> None:
        """Sends the request itself, because librdkafka cannot name the default broker."""
        request = struct.pack(">hhi", INCREMENTAL_ALTER_CONFIGS, 0, 1) + string("fixture")
        request += struct.pack(">ib", 1, kind) + string(name)
        request += struct.pack(">i", 1) + string(key) + b"\0" + string(value) + b"\0"
        with socket.create_connection(("127.0.0.1", self.port), TIMEOUT_SECONDS) as connection:
            connection.sendall(struct.pack(">i", len(request)) + request)
            with connection.makefile("rb") as stream:
                response = stream.read(int.from_bytes(stream.read(4), "big"))
        if struct.unpack_from(">12xh", response) != (0,):
            raise RuntimeError(f"{key}: {response!r}")
        self.configs.append({"type": kind, "name": name, "configs": {key: value}})

    def expect(self, user: str, password: str, bits: int, topics: list[str] | None) -> None:
        login = {"user": user, "password": password, "mechanism": f"SCRAM-SHA-{bits}"}
        self.logins.append({**login, "topics": topics})

    def write_first(self, retention_ms: int) -> None:
        """What the Raft snapshots and the backup hold."""
        self.set_password("shop", "first password", SHA_256, 4096)
        self.set_password("shop", "first password", SHA_512, 4096)
        self.set_password("audit", "audit password", SHA_512, 5000)
        self.set_password("gone", "gone password", SHA_256, 4096)
        self.add_acl((TOPIC, "fsync", LITERAL, "User:shop", "*", WRITE, ALLOW))
        self.add_acl((TOPIC, "empty", LITERAL, "User:shop", "*", READ, ALLOW))
        self.add_acl((TOPIC, "forever", LITERAL, "User:shop", "192.0.2.7", READ, ALLOW))
        self.add_acl((TOPIC, "co", PREFIXED, "User:audit", "*", READ, ALLOW))
        self.add_acl((TOPIC, "compressed", LITERAL, "User:*", "*", ALL, DENY))
        self.add_acl((GROUP, "*", LITERAL, "User:audit", "*", READ, ALLOW))
        self.set_quota("user=shop", "--for-user shop", 1_000_000, 2_000_000)
        self.set_quota("user=<default>", "--default-user", 50_000_000, 60_000_000)
        self.set_rate("user=<default>", "--default-user", "--request-time", 400.5)
        self.set_rate("user=audit", "--for-user audit", "--mutations", 0.25)
        self.set_rate("ip=192.0.2.7", "--for-ip 192.0.2.7", "--connections", 20)
        self.set_config(BROKER_RESOURCE, "", "log.retention.ms", str(retention_ms))
        self.set_config(BROKER_RESOURCE, "", "group.share.record.lock.duration.ms", "45000")
        # No node of the test counts as slow.
        self.set_config(BROKER_RESOURCE, "", "balancer.slow.latency.ms", "600000")
        self.set_config(GROUP_RESOURCE, "consumer", "consumer.session.timeout.ms", "50000")
        self.expect("shop", "first password", 256, ["empty", "fsync"])
        self.expect("shop", "first password", 512, ["empty", "fsync"])
        self.expect("audit", "audit password", 512, ["compacted", "configured"])
        self.expect("gone", "gone password", 256, [])
        self.expect("late", "late password", 256, None)

    def write_second(self) -> None:
        """What only the Raft logs hold."""
        self.set_password("shop", "second password", SHA_256, 4096)
        self.set_password("shop", "second password", SHA_512, 4096)
        self.set_password("late", "late password", SHA_256, 8192)
        self.delete_user("gone")
        self.remove_acl((TOPIC, "empty", LITERAL, "User:shop", "*", READ, ALLOW))
        self.add_acl((TOPIC, "replicated", LITERAL, "User:late", "127.0.0.1", READ, ALLOW))
        self.set_quota("user=shop", "--for-user shop", 3_000_000, 4_000_000)
        flags = "--for-user audit --for-client backfill"
        self.set_quota("client-id=backfill,user=audit", flags, 5_000_000, 6_000_000)
        self.set_rate("user=shop", "--for-user shop", "--request-time", 50)
        self.set_rate("user=audit", "--for-user audit", "--mutations", 1.5)
        self.set_rate("ip=<default>", "--default-ip", "--connections", 100_000)
        self.set_config(BROKER_RESOURCE, "", "message.max.bytes", "2000000")
        self.set_config(BROKER_RESOURCE, "", "balancer.repair.delay.ms", "1800000")
        self.logins = []
        self.expect("shop", "second password", 256, ["fsync"])
        self.expect("shop", "second password", 512, ["fsync"])
        self.expect("shop", "first password", 512, None)
        self.expect("audit", "audit password", 512, ["compacted", "configured"])
        self.expect("late", "late password", 256, ["replicated"])
        self.expect("gone", "gone password", 256, None)
