"""A source with TLS, logins and ACLs."""

import json
import urllib.request

from .. import provider
from ..clusters import Rivven
from ..secured import ADMIN, PASSWORD, Secured, certificates
from .link import Link, expect, numbered

FIRST, SECOND = "first-secret-of-the-link", "second-secret-of-the-link"
# The rights that the manual names.
RIGHTS = (
    "--operation read --operation describe-configs --topic *",
    "--operation describe --operation describe-configs --group *",
    "--operation describe --operation describe-configs --cluster",
)


class Audited(Rivven):
    """It stores ACLs, and denies nothing."""

    SETTINGS = Rivven.SETTINGS + '  access: { acls: audit, super_users: ["User:ANONYMOUS"] }\n'


def _token() -> str:
    # Without the proxies of the environment.
    http = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with http.open(provider.url(), b"client_id=mirror") as response:
        return str(json.load(response)["access_token"])


def secured(source: Secured, target: Rivven) -> None:
    """Every kind of login works. A lost password or right stalls the link, and removes nothing."""
    listener = {name.removeprefix("COMPAT_"): value for name, value in source.environment().items()}
    login = {
        "security.protocol": "sasl_plaintext",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": ADMIN,
        "sasl.password": PASSWORD,
    }
    link = Link(
        "secured", source, target, login | {"bootstrap.servers": listener["SASL_PLAINTEXT"]}
    )
    folder, topic, token = target.folder.parent, link.name, _token()
    file, ca = folder / "source.yaml", f"ca_file: {certificates()}/ca.pem"
    for name, secret in {
        "admin": PASSWORD,
        "first": FIRST,
        "second": SECOND,
        "current": FIRST,
        "token": token,
    }.items():
        (folder / name).write_text(secret)

    def at_source(words: str) -> None:
        link.command(
            *words.split(),
            "-b",
            listener["SASL_PLAINTEXT"],
            "--user",
            ADMIN,
            "--password-file",
            str(folder / "admin"),
        )

    def check(port: str, *lines: str, says: str = "1 consumer group", exits: int = 0) -> None:
        file.write_text("\n".join([f"bootstrap: {listener[port]}", *lines]))
        link.run("add", "--source-config", str(file), "--dry-run", says=says, exits=exits)

    link.source.create(topic, 1)
    link.source.write(numbered(topic, range(10)))
    link.source.commit("billing", {(topic, 0): 4})
    at_source(f"user create mirror --new-password-file {folder / 'first'}")
    at_source(
        f"acl add --principal mirror --operation describe --operation describe-configs "
        f"--topic {topic}"
    )
    scram = ("user: mirror", "password_file: current")
    check("SASL_SSL", ca, *scram, says="needs Read on the topic", exits=1)
    check("SASL_SSL", ca, says="requires a login", exits=1)
    check("SASL_SSL", "tls: true", *scram, says="not signed by a trusted CA", exits=1)
    for right in RIGHTS:
        at_source(f"acl add --principal mirror {right}")
    at_source(f"acl add --deny --principal eve --operation read --topic {topic}")
    at_source("quota set --for-client slow --produce 12345")
    check(
        "SSL",
        ca,
        f"certificate_file: {certificates()}/operator.pem",
        f"key_file: {certificates()}/operator.key",
    )
    check("SASL_SSL", ca, f"user: {ADMIN}", "password_file: admin", "mechanism: PLAIN")
    check("TOKENS", "token_file: token", "allow_cleartext: true")
    check("SASL_PLAINTEXT", *scram, "mechanism: SCRAM-SHA-256")
    check("SHORT_SESSIONS", ca, *scram, says="user create`: admin, mirror")

    def acls() -> str:
        return link.command("acl", "list").stdout

    link.command(*"acl add --principal local --operation read --topic own".split())
    link.run("add", "--source-config", str(file), "--acls", "--quotas")
    link.catch_up()
    before = acls()
    expect("the principals", [name in before for name in ("eve", "mirror", "local")], [True] * 3)
    expect("the quota is copied", "12345" in link.command("quota", "list", "--json").stdout, True)

    at_source(f"user set-password mirror --new-password-file {folder / 'second'}")
    link.reports("refuses the login of mirror")
    link.finds("mirror_stalled")
    link.source.write(numbered(topic, range(10, 20)))
    link.source.commit("billing", {(topic, 0): 15})
    at_source(f"acl remove --yes --principal mirror {RIGHTS[2]}")
    (folder / "current").write_text(SECOND)
    link.reports("cannot copy the ACLs and quotas: the source denies it")
    link.target.until(
        "offsets are copied again", lambda: link.target.committed("billing") == {(topic, 0): 15}
    )
    expect("the ACLs after a failed listing", acls(), before)
    at_source(f"acl add --principal mirror {RIGHTS[2]}")
    at_source("acl remove --yes --deny --principal eve")
    link.promote()
    expect("the principals", [name in acls() for name in ("eve", "local")], [False, True])
    link.expect_copied(topic)
    for path in target.folder.rglob("*"):
        content = path.read_bytes() if path.is_file() else b""
        expect(
            f"the secrets in {path}",
            [s for s in (FIRST, SECOND, PASSWORD, token) if s.encode() in content],
            [],
        )
