"""Wrong settings, secrets and certificates."""

import shutil
import socket
import subprocess
from typing import Any

from ..clusters import HOST, free_port
from ..suites import Stage
from .advice import Operator, operating, remedy
from .nodes import Nodes


def _undo(operator: Operator, cause: str, step: str, **wrong: Any) -> None:
    """Restarts the last node with wrong settings, and then with its former ones."""
    nodes = operator.ours
    node = nodes.nodes[-1]
    right = {key: nodes.settings[node].get(key) for key in wrong}
    nodes.restart(node, **wrong)
    advice = operator.finds(cause)
    advice.says(step)
    nodes.restart(node, **right)
    operator.wait_until_healthy()
    advice.ends()


@remedy("settings_differ", "acl_mismatch", "listener_mismatch")
def make_the_nodes_equal(stage: Stage) -> None:
    nodes = Nodes(stage)
    with operating(stage, nodes) as operator:
        _undo(operator, "settings_differ", "Correct the node", topic_defaults={"partitions": 2})
        access = {"acls": "audit", "super_users": ["User:ANONYMOUS"]}
        _undo(operator, "acl_mismatch", "the same `access` section", access=access)
        listeners = [{"name": "other", "addr": nodes.address(3), "protocol": "plaintext"}]
        _undo(
            operator,
            "listener_mismatch",
            "the same `listeners`",
            client_addr=None,
            listeners=listeners,
        )


@remedy("wrong_secret", "wrong_advertised_address")
def correct_a_secret_and_an_address(stage: Stage) -> None:
    with operating(stage, Nodes(stage)) as operator, socket.create_server((HOST, 0)) as stranger:
        operator.ours.write_secret("other")
        security = {"mode": "shared_secret", "secret_file": "other"}
        _undo(operator, "wrong_secret", "Give all nodes the same secret", security=security)
        address = f"{HOST}:{stranger.getsockname()[1]}"
        _undo(
            operator,
            "wrong_advertised_address",
            "Correct `advertised_client_addr`",
            advertised_client_addr=address,
        )


@remedy("restart_would_fail", "job_failing")
def correct_the_files(stage: Stage) -> None:
    nodes = Nodes(stage)
    with operating(stage, nodes) as operator:
        for cause, step, file in (
            ("restart_would_fail", "Correct the files", nodes.file(1)),
            ("job_failing", "correct the file", nodes.folder / "secret"),
        ):
            right = file.read_text()
            file.write_text("x")
            advice = operator.finds(cause)
            advice.says(step)
            file.write_text(right)
            advice.ends()


@remedy("not_joined")
def start_all_initial_members(stage: Stage) -> None:
    nodes = Nodes(stage)
    operator = Operator(stage, nodes)
    for node in nodes.nodes:
        nodes.destroy(node)
    nodes.start(1)
    operator.finds("not_joined").says("start all its initial members")
    nodes.start(2)
    nodes.start(3)
    operator.wait_until_healthy()


def _issue(stage: Stage, folder: str, options: str) -> None:
    line = f"security certs --cluster tests --out {folder} {options}"
    subprocess.run(
        [stage.node_program, *line.split()], cwd=stage.folder, check=True, capture_output=True
    )


def _key_pair(folder: str, node: int) -> dict[str, str]:
    return {
        "certificate_file": f"../{folder}/node-{node}.pem",
        "key_file": f"../{folder}/node-{node}.key",
    }


@remedy("certificate_expiring", "peer_rejected", "gossip_failing")
def mend_the_credentials_of_nodes(stage: Stage) -> None:
    _issue(stage, "certs", "--node node-1 --node node-2")
    _issue(stage, "certs", "--node node-3 --days 5")
    _issue(stage, "foreign", "--node node-3")
    nodes = Nodes(stage)
    shared = {
        "mode": "mutual_tls",
        "ca_file": "../certs/ca.pem",
        "gossip_secret_file": "../certs/gossip.secret",
    }
    for node in nodes.nodes:
        nodes.settings[node]["security"] = shared | _key_pair("certs", node)
    with operating(stage, nodes) as operator:
        advice = operator.finds("certificate_expiring")
        advice.follow("security certs --renew", f"--out {stage.folder}/certs --node node-3")
        advice.ends()
        right = nodes.settings[3]["security"]
        foreign = right | _key_pair("foreign", 3) | {"ca_file": "../foreign/ca.pem"}
        _undo(operator, "peer_rejected", "is not trusted, replace it", security=foreign)
        deaf = right | {"gossip_secret_file": "../foreign/gossip.secret"}
        _undo(operator, "gossip_failing", "the same gossip secret", security=deaf)


@remedy("client_certificate_expiring", "wrong_certificate")
def replace_the_certificate_of_a_listener(stage: Stage) -> None:
    _issue(stage, "certs", f"--node node-2={HOST}")
    _issue(stage, "certs", "--node node-1=elsewhere.invalid --days 5")
    nodes = Nodes(stage, 1, client_addr=None, tls=_key_pair("certs", 1))
    nodes.settings[1]["listeners"] = [
        {"name": "default", "addr": nodes.address(1), "protocol": "plaintext"},
        {"name": "secure", "addr": f"{HOST}:{free_port()}", "protocol": "ssl"},
    ]
    with operating(stage, nodes) as operator:
        found = [operator.finds("client_certificate_expiring"), operator.finds("wrong_certificate")]
        for suffix in ("pem", "key"):
            shutil.copy(
                stage.folder / f"certs/node-2.{suffix}", stage.folder / f"certs/node-1.{suffix}"
            )
        for advice in found:
            advice.says("Replace the certificate")
            advice.ends()
