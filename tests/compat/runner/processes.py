"""Child processes that end with the run, and waits with a deadline."""

import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType

Command = Sequence[str | Path]
Process = subprocess.Popen[str]


class Failure(Exception):
    """Why the run or a scenario cannot go on."""


def tail(log: Path) -> str:
    lines = log.read_text(errors="replace").splitlines()[-15:]
    return "\n".join([f"the end of {log}:", *lines])


def wait_until(what: str, condition: Callable[[], object], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"waited {seconds:g} s in vain until {what}")
        time.sleep(0.2)


class Processes:
    """Starts processes, and kills those that remain when its `with` block ends."""

    def __init__(self) -> None:
        self._started: list[Process] = []

    def start(self, command: Command, log: Path, pipes: bool = False) -> Process:
        """Appends the output to `log`. With `pipes`, only the standard error goes there."""
        log.parent.mkdir(parents=True, exist_ok=True)
        with log.open("a") as output:
            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE if pipes else subprocess.DEVNULL,
                stdout=subprocess.PIPE if pipes else output,
                stderr=output,
                encoding="utf-8",
                errors="replace",
                # Linux shares the CPU by session, so busy clients cannot starve a broker.
                start_new_session=True,
            )
        self._started.append(process)
        return process

    def __enter__(self) -> Processes:
        return self

    def __exit__(
        self, kind: object, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill_all()

    def kill_all(self) -> None:
        for process in self._started:
            process.kill()
        for process in self._started:
            process.wait()
        self._started.clear()
