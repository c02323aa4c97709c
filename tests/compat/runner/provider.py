"""An identity provider on loopback: a key set, and tokens for the client credentials grant.

The client id becomes the token's subject. A scope from `FAULTS`, or the name of a key, varies it.
"""

import base64
import functools
import json
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl

from .clusters import HOST
from .toolchain import built, output

ISSUER, AUDIENCE = "compat-provider", "compat-brokers"
# The provider does not publish the last.
KEYS = {"RS256": "RSA", "ES256": "EC -pkeyopt ec_paramgen_curve:P-256", "foreign": "RSA"}
FAULTS: dict[str, dict[str, object]] = {
    "expired": {"iat": 1, "exp": 2},
    "early": {"nbf": 4_000_000_000},
    "other-issuer": {"iss": "other"},
    "other-audience": {"aud": "other"},
}
SHORT_SECONDS = 6


def _base64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


@functools.cache
def _folder() -> Path:
    def generate(folder: Path) -> None:
        for name, kind in KEYS.items():
            output(f"openssl genpkey -out {name} -algorithm {kind}".split(), folder)

    return built("provider", [Path(__file__)], generate)


def _openssl(arguments: str, data: str = "") -> bytes:
    command = ["openssl", *arguments.split()]
    return subprocess.check_output(command, input=data.encode(), cwd=_folder())


@functools.cache
def _key_set() -> object:
    modulus = bytes.fromhex(_openssl("rsa -in RS256 -noout -modulus").decode().split("=")[1])
    point = _openssl("pkey -in ES256 -pubout -outform DER")
    x, y = _base64(point[-64:-32]), _base64(point[-32:])
    rsa = {"kid": "RS256", "kty": "RSA", "n": _base64(modulus), "e": "AQAB"}
    return {"keys": [rsa, {"kid": "ES256", "kty": "EC", "crv": "P-256", "x": x, "y": y}]}


def _token(subject: str, scope: str) -> str:
    now, key = int(time.time()), "ES256" if scope == "ES256" else "RS256"
    expires = now + (SHORT_SECONDS if scope == "short" else 3600)
    claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": subject, "iat": now, "exp": expires}
    header = {"alg": "none" if scope == "unsigned" else key, "kid": key}
    parts = (header, claims | FAULTS.get(scope, {}))
    message = ".".join(_base64(json.dumps(part).encode()) for part in parts)
    signature = _openssl(f"dgst -sha256 -sign {scope if scope in KEYS else key}", message)
    if key == "ES256":
        # From two integers in DER to two of 32 bytes.
        end = 4 + signature[3]
        numbers = (signature[4:end], signature[end + 2 :])
        signature = b"".join(int.from_bytes(number).to_bytes(32) for number in numbers)
    return f"{message}.{'' if scope == 'unsigned' else _base64(signature)}"


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self._respond(_key_set())

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        if login := self.headers["Authorization"]:
            form["client_id"] = base64.b64decode(login.split()[1]).decode().split(":")[0]
        self._respond({"access_token": _token(form["client_id"], form.get("scope", ""))})

    def _respond(self, value: object) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def log_message(self, format: str, *args: object) -> None:
        """The clients report what fails."""


@functools.cache
def url() -> str:
    """Starts the provider. A GET returns its keys, and a POST a token."""
    _key_set()
    server = ThreadingHTTPServer((HOST, 0), _Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://{HOST}:{server.server_port}/oauth"
