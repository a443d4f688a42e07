"""Background load through the engines' own clients, and the check that no acknowledged row is lost."""

import itertools
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from commands import Failed, step, wait_for

Command = Sequence[str | Path]


class Discrepancies(NamedTuple):
    lost: set[int]
    duplicated: set[int]


def compare_rows(acknowledged: Iterable[int], stored: Iterable[int]) -> Discrepancies:
    """Other rows may exist once: these clients cannot tell whether a failed write was committed."""
    copies = Counter(stored)
    return Discrepancies(set(acknowledged) - copies.keys(), {row for row, count in copies.items() if count > 1})


@contextmanager
def repeating(action: Callable[[], object], pause: Callable[[], float]) -> Iterator[None]:
    """Repeats `action` in the background, after each pause. An exception in it fails the block."""
    stop = threading.Event()

    def repeat() -> None:
        while not stop.wait(pause()):
            action()

    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
            outcome.result()


class Session:
    """Sends statements to a client process, and starts another client when one ends."""

    def __init__(self, client: Callable[[], Command], statements: Iterator[str], pause: float) -> None:
        self.client, self.statements, self.pause = client, statements, pause
        self.answers: list[tuple[str, float]] = []
        self.connections = 0
        self._stop = threading.Event()
        self._process: subprocess.Popen[bytes] | None = None

    @contextmanager
    def running(self) -> Iterator[None]:
        with repeating(self._connect, lambda: 0.05):
            try:
                self.wait_for_progress()
                yield
            finally:
                self._stop.set()
                self.disconnect()

    def disconnect(self) -> None:
        """Ends the current client. It has no timeout of its own, and a powered-off server resets no connection."""
        if self._process:
            self._process.kill()

    def wait_for_progress(self) -> None:
        before = len(self.answers)
        wait_for("an answer to the background session", lambda: len(self.answers) > before, 180, pause=0.05)

    def _connect(self) -> None:
        """Each statement must print one line, and the client must end at the first error."""
        pipe = subprocess.PIPE
        with (
            suppress(Failed, BrokenPipeError),
            subprocess.Popen(self.client(), stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, bufsize=0) as process,
        ):
            self._process = process
            self.connections += 1
            assert process.stdin and process.stdout
            while not self._stop.wait(self.pause):
                process.stdin.write(f"{next(self.statements)}\n".encode())
                line = process.stdout.readline()
                if not line.endswith(b"\n"):
                    break
                self.answers.append((line.decode().strip(), time.monotonic()))
            process.kill()


class Writer(Session):
    """Inserts consecutive numbers into the table `written`, up to 50 rows a second."""

    TABLE = "CREATE TABLE written (n int PRIMARY KEY)"

    def __init__(self, client: Callable[[], Command], first: int = 1) -> None:
        super().__init__(client, (f"INSERT INTO written (n) VALUES ({n}); SELECT {n};" for n in itertools.count(first)), 0.02)
        self._reported = 0

    def report_gap(self, done: str) -> None:
        """Waits for one more row, and prints the longest time without an acknowledgement since the last report."""
        self.wait_for_progress()
        times = [at for _, at in self.answers[self._reported :]]
        self._reported += len(times) - 1
        step(f"{done}: longest write gap {max(b - a for a, b in itertools.pairwise(times)):.2f} s")

    def check(self, sql: Callable[[str], str]) -> None:
        acknowledged = {int(row) for row, _ in self.answers}
        assert acknowledged, "no write was acknowledged, so nothing can be checked"
        lost = compare_rows(acknowledged, map(int, sql("SELECT n FROM written").split())).lost
        assert not lost, f"{len(lost)} of {len(acknowledged)} acknowledged rows are lost"
        step(f"{len(acknowledged)} rows acknowledged, none lost")


@contextmanager
def writing(client: Callable[[], Command], sql: Callable[[str], str]) -> Iterator[Writer]:
    """Runs a writer, and checks its rows however the block ends, so that a timeout cannot hide a loss."""
    writer = Writer(client)
    try:
        with writer.running():
            yield writer
    finally:
        writer.check(sql)
