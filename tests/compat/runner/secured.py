"""One broker with TLS, SASL and ACLs, for the scenarios whose names start with `security-`."""

import functools
from pathlib import Path

from . import provider
from .clusters import HOST, START_SECONDS, Cluster, Kafka, Rivven, free_port
from .processes import Command, Failure, tail
from .toolchain import built, java, output, require

PREFIX = "security-"
# The super user who logs in.
ADMIN, PASSWORD = "admin", "admin-password"
SESSION_MS = 3000
MAPPING_RULE = "RULE:^CN=([^,]+),O=Compat$/$1/L"
# Besides the plaintext listener, whose address is the argument BOOTSTRAP.
LISTENERS = {
    "SASL_SSL": "SASL_SSL",
    "SASL_PLAINTEXT": "SASL_PLAINTEXT",
    "SSL": "SSL",
    "SHORT_SESSIONS": "SASL_SSL",
    "TOKENS": "SASL_PLAINTEXT",
}
# The issuer, subject and extensions of each. The rule makes the super user `operator` of the third.
CERTIFICATES = {
    "ca": (None, "/CN=Compat CA", []),
    "server": ("ca", "/CN=server", [f"subjectAltName=IP:{HOST}"]),
    "operator": ("ca", "/O=Compat/CN=Operator", []),
    "guest": ("ca", "/O=Other, Inc./OU=Visitors/CN=guest", []),
    # Java shows a certificate only if the broker names its issuer.
    "impostor-ca": (None, "/CN=Compat CA", []),
    "impostor": ("impostor-ca", "/O=Compat/CN=Operator", []),
}


def is_secured(scenario: str) -> bool:
    return scenario.partition("/")[2].startswith(PREFIX)


@functools.cache
def certificates() -> Path:
    """A folder with NAME.pem, NAME.key, and NAME.both for Java, which wants them in one file."""
    require("the security scenarios", "openssl")

    def issue(folder: Path) -> None:
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 3650"
        for name, (issuer, subject, extensions) in CERTIFICATES.items():
            key, certificate = folder / f"{name}.key", folder / f"{name}.pem"
            options = ["-subj", subject, "-keyout", key.name, "-out", certificate.name]
            if issuer:
                options += ["-CA", f"{issuer}.pem", "-CAkey", f"{issuer}.key"]
                for extension in ("basicConstraints=CA:FALSE", *extensions):
                    options += ["-addext", extension]
            output([*request.split(), *options], folder)
            key.chmod(0o600)
            key.with_suffix(".both").write_text(key.read_text() + certificate.read_text())

    return built("certificates", [Path(__file__)], issue)


class Secured(Cluster):
    """Tells the scenario programs of its listeners and certificates through their environment."""

    nodes = (1,)

    @functools.cached_property
    def _listeners(self) -> dict[str, str]:
        return {name: f"{HOST}:{free_port()}" for name in LISTENERS}

    def environment(self) -> dict[str, str]:
        named = self._listeners | {"CERTIFICATES": str(certificates()), "PROVIDER": provider.url()}
        return {f"COMPAT_{name}": value for name, value in named.items()}

    def _prepare(self, command: Command) -> None:
        log = self.folder / "prepare.log"
        if self._processes.start(command, log).wait(START_SECONDS) != 0:
            raise Failure(f"could not prepare the first user; {tail(log)}")


class SecuredKafka(Secured, Kafka):
    # The window of quotas allows a burst of one second, as our node does.
    SINGLE_BROKER = """
num.partitions=1
default.replication.factor=1
min.insync.replicas=1
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.min.isr=1
quota.window.num=2
"""

    def _configure(self) -> None:
        controller = f"{HOST}:{self._peer_ports[1]}"
        own = {"CONTROLLER": controller, "INTERNAL": f"{HOST}:{free_port()}"}
        addresses = {"PLAINTEXT": self.address(1)} | self._listeners | own
        protocols = {"PLAINTEXT": "PLAINTEXT"} | LISTENERS | dict.fromkeys(own, "SASL_PLAINTEXT")
        modules = "org.apache.kafka.common.security"
        scram = f"{modules}.scram.ScramLoginModule required;"
        plain = (
            f'{modules}.plain.PlainLoginModule required username="{ADMIN}" password="{PASSWORD}" '
            f'user_{ADMIN}="{PASSWORD}";'
        )
        logins = ""
        for name, protocol in protocols.items():
            mechanisms = {} if name in own else {"SCRAM-SHA-256": scram, "SCRAM-SHA-512": scram}
            if name == "TOKENS":
                bearer = f"{modules}.oauthbearer.OAuthBearerLoginModule required;"
                mechanisms = {"PLAIN": plain, "OAUTHBEARER": bearer}
            if name in own or protocol == "SASL_SSL":
                mechanisms["PLAIN"] = plain
            if protocol.startswith("SASL"):
                key = f"listener.name.{name.lower()}"
                logins += f"{key}.sasl.enabled.mechanisms={','.join(mechanisms)}\n"
                for mechanism, module in mechanisms.items():
                    logins += f"{key}.{mechanism.lower()}.sasl.jaas.config={module}\n"
        self._file(1).write_text(f"""process.roles=broker,controller
node.id=1
controller.quorum.voters=1@{controller}
controller.listener.names=CONTROLLER
inter.broker.listener.name=INTERNAL
listeners={",".join(f"{name}://{address}" for name, address in addresses.items())}
listener.security.protocol.map={",".join(map(":".join, protocols.items()))}
sasl.mechanism.controller.protocol=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
sasl.enabled.mechanisms=PLAIN
{logins}listener.name.short_sessions.connections.max.reauth.ms={SESSION_MS}
listener.name.tokens.connections.max.reauth.ms=86400000
listener.name.tokens.oauthbearer.sasl.server.callback.handler.class=\
{modules}.oauthbearer.OAuthBearerValidatorCallbackHandler
sasl.oauthbearer.jwks.endpoint.url={provider.url()}
sasl.oauthbearer.expected.issuer={provider.ISSUER}
sasl.oauthbearer.expected.audience={provider.AUDIENCE}
sasl.oauthbearer.clock.skew.seconds=2
ssl.keystore.type=PEM
ssl.keystore.location={certificates()}/server.both
ssl.truststore.type=PEM
ssl.truststore.location={certificates()}/ca.pem
listener.name.ssl.ssl.client.auth=required
ssl.principal.mapping.rules={MAPPING_RULE},DEFAULT
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:{ADMIN};User:operator
log.dirs={self.folder}/data-1{self.SETTINGS}{self.SINGLE_BROKER}""")
        options: list[str | Path] = ["--cluster-id", "Y29tcGF0LXNlY3VyaXR5IQ", "-c", self._file(1)]
        for bits in (256, 512):
            options += ["--add-scram", f"SCRAM-SHA-{bits}=[name={ADMIN},password={PASSWORD}]"]
        self._prepare(java("kafka.tools.StorageTool", "format", *options))

    def _command(self, node: int) -> Command:
        program, *arguments = super()._command(node)
        allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={provider.url()}"
        return [program, allowed, *arguments]


class SecuredRivven(Secured, Rivven):
    def _configure(self) -> None:
        password = self.folder / "admin.password"
        password.touch(mode=0o600)
        password.write_text(PASSWORD)
        credentials = self.folder / "admin.credentials"
        options: Command = ["--out", credentials, "--new-password-file", password]
        self._prepare([self.program, "user", "credentials", ADMIN, *options])
        further = {
            "SSL": f", client_ca_file: {certificates()}/ca.pem"
            f', principal_mapping_rules: ["{MAPPING_RULE}", DEFAULT]',
            "SHORT_SESSIONS": f", session_lifetime_ms: {SESSION_MS}",
            "SASL_SSL": ", sasl_mechanisms: [SCRAM-SHA-256, SCRAM-SHA-512, PLAIN]",
            "TOKENS": ", sasl_mechanisms: [PLAIN, OAUTHBEARER], allow_cleartext: true",
        }
        listeners = "".join(
            f'\n    - {{ name: {name.lower()}, addr: "{self._listeners[name]}"'
            f", protocol: {protocol.lower()}{further.get(name, '')} }}"
            for name, protocol in LISTENERS.items()
        )
        self._file(1).write_text(f"""cluster:
  mode: standalone
  node_id: node-1
  data_dir: data-1
  cluster_addr: {HOST}:{self._peer_ports[1]}
  listeners:
    - {{ name: default, addr: "{self.address(1)}", protocol: plaintext }}{listeners}
  tls:
    certificate_file: {certificates()}/server.pem
    key_file: {certificates()}/server.key
  oauth:
    jwks_url: {provider.url()}
    issuer: {provider.ISSUER}
    audience: {provider.AUDIENCE}
    clock_skew_secs: 2
  access: {{ acls: enforce, admin_user_file: {credentials.name}, super_users: ["User:operator"] }}
  topic_defaults: {{ partitions: 1, replication_factor: 1, auto_create: true }}
""")
