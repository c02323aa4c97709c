"""Runs the example of the manual's page on single sign-on with a real Keycloak."""

import json
import re
import shutil
import subprocess
import tarfile
import urllib.parse
import urllib.request
from pathlib import Path

from ..clusters import HOST, Rivven, free_port
from ..processes import Failure, tail, wait_until
from ..toolchain import ROOT, built, output, require
from . import Stage

PAGE = ROOT / "docs/operate/single-sign-on.md"
EXAMPLE_URL = "https://sso.example.com"
ARTIFACT = "org.keycloak:keycloak-quarkus-dist:26.7.3:tar.gz"
COPY = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy"
SECRET = "client-secret"
START_SECONDS = 300


def _block(language: str) -> str:
    found = re.search(f"```{language}\n(.*?)```", PAGE.read_text(), re.DOTALL)
    if not found:
        raise Failure(f"{PAGE} has no {language} block")
    return found[1]


def _archive() -> Path:
    require("Keycloak", "java", "mvn")
    maven = ["mvn", "--batch-mode", "--quiet", COPY, f"-Dartifact={ARTIFACT}"]
    folder = built(
        "keycloak", [Path(__file__)], lambda to: output([*maven, f"-DoutputDirectory={to}"], to)
    )
    return next(folder.glob("*.tar.gz"))


def _token(url: str, client: str) -> str | None:
    form = {"grant_type": "client_credentials", "client_id": client, "client_secret": SECRET}
    endpoint = f"{url}/realms/main/protocol/openid-connect/token"
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with direct.open(endpoint, urllib.parse.urlencode(form).encode(), 10) as response:
            return str(json.load(response)["access_token"])
    except OSError:
        return None


def _start_keycloak(stage: Stage, home: Path) -> str:
    """Its realm has the manual's client, and the client `bare`, which lacks the mapper."""
    with tarfile.open(_archive()) as archive:
        archive.extractall(home, filter="tar")
    home = next(home.iterdir())
    shop = json.loads(_block("json")) | {"secret": SECRET}
    bare = shop | {"clientId": "bare", "protocolMappers": []}
    realm = {"realm": "main", "enabled": True, "clients": [shop, bare]}
    (home / "data/import").mkdir(parents=True)
    (home / "data/import/main-realm.json").write_text(json.dumps(realm))
    port, log = free_port(), stage.folder / "keycloak.log"
    options = ["--import-realm", f"--http-host={HOST}", f"--http-port={port}"]
    process = stage.processes.start([home / "bin/kc.sh", "start-dev", *options], log)
    url = f"http://{HOST}:{port}"

    def is_ready() -> bool:
        if process.poll() is not None:
            raise Failure(f"Keycloak has exited; {tail(log)}")
        return _token(url, "shop") is not None

    wait_until("Keycloak issues a token", is_ready, START_SECONDS)
    return url


class _Node(Rivven):
    """Only `User:shop` may do anything."""

    nodes = (1,)

    def __init__(self, folder: Path, program: Path, provider: str) -> None:
        super().__init__(folder, program)
        self._provider = provider

    def _configure(self) -> None:
        self.tokens = f"{HOST}:{free_port()}"
        self._file(1).write_text(f"""{_block("yaml").replace(EXAMPLE_URL, self._provider)}
  mode: standalone
  node_id: node-1
  data_dir: data-1
  cluster_addr: {HOST}:{self._peer_ports[1]}
  listeners:
    - {{ name: default, addr: "{self.address(1)}", protocol: plaintext }}
    - name: sso
      addr: "{self.tokens}"
      protocol: sasl_plaintext
      sasl_mechanisms: [OAUTHBEARER]
      allow_cleartext: true
  access: {{ acls: enforce, super_users: ["User:shop"] }}
""")


def _produce_with_librdkafka(node: _Node, url: str) -> None:
    from confluent_kafka import Producer

    errors: list[object] = []
    producer = Producer(
        {
            "bootstrap.servers": node.tokens,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "OAUTHBEARER",
            "sasl.oauthbearer.token.endpoint.url": (
                f"{url}/realms/main/protocol/openid-connect/token"
            ),
            "sasl.oauthbearer.method": "oidc",
            "sasl.oauthbearer.client.id": "shop",
            "sasl.oauthbearer.client.secret": SECRET,
        }
    )
    producer.produce("orders", b"sold", on_delivery=lambda error, _: errors.append(error))
    producer.flush(60)
    if errors != [None]:
        raise Failure(f"librdkafka could not write: {errors}; {tail(node.log(1))}")


def example(stage: Stage) -> None:
    home = stage.folder / "keycloak"
    try:
        url = _start_keycloak(stage, home)
        with _Node(stage.folder / "rivven-node", stage.node_program, url) as node:

            def run(client: str, arguments: str) -> subprocess.CompletedProcess[str]:
                command = [str(node.program), *arguments.split(), "--bootstrap", node.tokens]
                return subprocess.run(
                    [*command, "--allow-cleartext"],
                    env={"RIVVEN_TOKEN": _token(url, client) or ""},
                    capture_output=True,
                    text=True,
                    timeout=60,
                )

            if (created := run("shop", "topic create orders")).returncode != 0:
                raise Failure(f"the example's client is refused: {created.stderr}")
            _produce_with_librdkafka(node, url)
            if (read := run("shop", "topic consume orders --until-end")).stdout != "sold\n":
                raise Failure(f"read {read.stdout!r}: {read.stderr}")
            refused = run("bare", "topic list")
            if refused.returncode == 0 or "audience" not in refused.stderr:
                raise Failure(f"a token without the audience got: {refused.stderr}")
    finally:
        stage.processes.kill_all()
        shutil.rmtree(home, ignore_errors=True)


SCENARIOS = {"example": example}
