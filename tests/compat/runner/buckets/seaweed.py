"""An S3 server on free ports of loopback."""

import json
import re
import shutil
import subprocess
from pathlib import Path

from ..clusters import HOST, free_port
from ..processes import Failure, wait_until
from ..suites import Stage
from ..toolchain import require

BUCKET, KEY_ID, SECRET = "records", "test", "test-secret"
CURL = (
    "curl",
    "--silent",
    "--fail",
    "--noproxy",
    "*",
    "--aws-sigv4",
    "aws:amz:us-east-1:s3",
    "--user",
    f"{KEY_ID}:{SECRET}",
    "--header",
    "x-amz-content-sha256: UNSIGNED-PAYLOAD",
)


class Seaweed:
    def __init__(self, stage: Stage) -> None:
        require("a bucket", "weed", "curl")
        self._stage, self._data, self.port = stage, stage.folder / "seaweed", free_port()
        self._data.mkdir()
        identity = {
            "name": KEY_ID,
            "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}],
            "actions": ["Admin"],
        }
        (stage.folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        ports = {
            f"{part}.port{kind}": free_port()
            for part in ("master", "volume", "filer", "s3")
            for kind in ("", ".grpc")
        }
        self._flags: dict[str, str | int | Path] = {
            **ports,
            "dir": self._data,
            "ip": HOST,
            "ip.bind": HOST,
            "master.telemetry": "false",
            "master.peers": "none",
            "master.volumeSizeLimitMB": 256,
            "volume.max": 64,
            "s3": "true",
            "s3.config": stage.folder / "s3.json",
            "s3.port": self.port,
            "s3.port.iceberg": 0,
        }
        stage.at_end(self._remove)
        self.start()

    def start(self) -> None:
        command = ["weed", "server", *(f"-{flag}={value}" for flag, value in self._flags.items())]
        self.process = self._stage.processes.start(command, self._stage.folder / "seaweed.log")

        def takes_objects() -> bool:
            self._request("PUT", "")
            return self._request("PUT", "/probe", b"probe" * 1000) is not None

        wait_until("SeaweedFS takes objects", takes_objects, 120)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def _remove(self) -> None:
        self.kill()
        shutil.rmtree(self._data)

    def _request(self, method: str, path: str, body: bytes = b"") -> bytes | None:
        upload = (
            ["--data-binary", "@-", "--header", "Content-Type: application/octet-stream"]
            if body
            else []
        )
        url = f"http://{HOST}:{self.port}/{BUCKET}{path}"
        done = subprocess.run(
            [*CURL, "--max-time", "20", "--request", method, *upload, url],
            input=body,
            capture_output=True,
        )
        return None if done.returncode else done.stdout

    def request(self, method: str, path: str, body: bytes = b"") -> bytes:
        if (response := self._request(method, path, body)) is None:
            raise Failure(f"SeaweedFS refuses {method} {path}")
        return response

    def objects(self, part: str = "/topics/") -> dict[str, int]:
        """The sizes of the objects that have `part` in their paths."""
        listing = self.request("GET", "?max-keys=10000").decode()
        if "<IsTruncated>true" in listing:
            raise Failure("the bucket has too many objects for one listing")
        found = re.findall(r"<Key>(.*?)</Key>.*?<Size>(\d+)</Size>", listing)
        return {f"/{name}": int(size) for name, size in found if part in name and int(size)}
