"""Commands and waits, each with a deadline."""

import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

CHAOS = Path(__file__).resolve().parent.parent
_STARTED = time.monotonic()


class Failed(Exception):
    """A command ended with an error. The message is its output."""


class Timeout(Exception):
    """A wait reached its deadline without ever getting a wrong answer."""


def run(*command: str | Path, stdin: str = "", env: dict[str, str] | None = None, quiet: bool = False) -> str:
    """Returns the output, which `quiet` limits to stdout."""
    data = stdin.encode(errors="surrogateescape")
    done = subprocess.run(command, input=data, capture_output=True, timeout=1800, env=os.environ | (env or {}))
    out, err = (text.decode(errors="surrogateescape") for text in (done.stdout, done.stderr))
    if done.returncode != 0:
        raise Failed(out[-3000:] + err[-3000:])
    return out if quiet else out + err


def error_of(attempt: Callable[[], object]) -> str:
    """The output of an attempt that fails, or the empty string if it succeeds."""
    try:
        attempt()
    except Failed as failure:
        return str(failure) or "no output"
    return ""


def wait_for(what: str, attempt: Callable[[], T], seconds: float = 240, pause: float = 0.5) -> T:
    """Repeats `attempt` until it returns something true."""
    deadline, last = time.monotonic() + seconds, ""
    while True:
        try:
            if result := attempt():
                return result
        except Failed as failure:
            last = str(failure)
        if time.monotonic() >= deadline:
            raise Timeout(f"waited {seconds} s for {what}: {last}")
        time.sleep(pause)


def wait_for_success(what: str, attempt: Callable[[], T], seconds: float = 240) -> T:
    """Repeats `attempt` until it does not fail."""
    return wait_for(what, lambda: (attempt(),), seconds, pause=1)[0]


def wait_for_answer(expected: T, query: Callable[[], T], seconds: float = 240) -> None:
    """Repeats `query` until it returns `expected`. After a wrong answer, the deadline is a failure and not a timeout."""
    answers: list[T] = []

    def is_right() -> bool:
        answers.append(query())
        return answers[-1] == expected

    try:
        wait_for(f"the answer {expected!r}", is_right, seconds, pause=1)
    except Timeout:
        assert not answers, f"expected {expected!r}, got {answers[-1]!r}"
        raise


def step(done: str) -> None:
    print(f"{time.monotonic() - _STARTED:6.0f} s  {done}", flush=True)


def identity(path: Path) -> str:
    """Tells a file from its replacement. The inode alone cannot, because a second replacement may reuse it."""
    return run("stat", "--dereference", "--format=%i %w", path)
