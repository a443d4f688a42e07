"""Background load through the engines' own clients, and the check of a database against what they were told.

Inserts alone cannot reveal a wrong replay order. `Workload` therefore runs four `Writer`
clients, which also delete rows and make order-dependent updates to ten shared hot rows. A fifth client creates, alters and
drops tables.
"""

import itertools
import math
import re
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from commands import Failed, step, wait_for
from record import Change, Record, Row, Rows, SchemaChange, Table, table_life

Command = Sequence[str | Path]
Sql = Callable[[str], str]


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
        self.connected_at = 0.0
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
            self.connected_at = time.monotonic()
            self.connections += 1
            assert process.stdin and process.stdout
            while not self._stop.wait(self.pause):
                process.stdin.write(f"{next(self.statements)}\n".encode())
                line = process.stdout.readline()
                if not line.endswith(b"\n"):
                    break
                self._answered(line.decode().strip())
            process.kill()

    def _answered(self, line: str) -> None:
        self.answers.append((line, time.monotonic()))


# How many numbers a writer may have used beyond its last acknowledged one.
_UNSEEN_ROWS_MAX = 500_000


class Writer(Session):
    """Commits up to 50 transactions a second. Each inserts the next number into `written`, and changes rows of `balances`."""

    BALANCES = "CREATE TABLE IF NOT EXISTS balances (record int, id bigint, digest bigint, balance int, PRIMARY KEY (record, id))"
    TABLE = f"{BALANCES}; CREATE TABLE written (n int PRIMARY KEY)"

    def __init__(self, client: Callable[[], Command], first: int = 1, record: Record | None = None, pause: float = 0.02) -> None:
        """Writers that share a record also share its hot rows. Start them one after another."""
        super().__init__(client, self._transactions(first), pause)
        self.record = record or Record()
        # With a record of its own, it need not read the rows of the hundreds of writers in a long run.
        self._first = None if record else first
        self._pending: Change | None = None
        self._reported = 0

    def _transactions(self, first: int) -> Iterator[str]:
        while not self.record.has_hot_rows:
            yield f"{self.record.create_hot_rows()} SELECT 0;"
        for number in itertools.count(first):
            self._pending = self.record.begin(first, number)
            yield f"{self._pending.sql}; SELECT {number};"

    def _answered(self, line: str) -> None:
        if self._pending:
            self._pending.acknowledged = time.time()
            super()._answered(line)
        else:
            self.record.has_hot_rows = True

    def report_gap(self, done: str) -> None:
        """Waits for one more row, and prints the longest time without an acknowledgement since the last report."""
        self.wait_for_progress()
        times = [at for _, at in self.answers[self._reported :]]
        self._reported += len(times) - 1
        step(f"{done}: longest write gap {max(b - a for a, b in itertools.pairwise(times)):.2f} s")

    def check(self, sql: Sql) -> None:
        """Requires every row that was acknowledged so far, and the values that follow from the record."""
        acknowledged, now = {int(row) for row, _ in self.answers}, time.time()
        assert acknowledged, "no write was acknowledged, so nothing can be checked"
        is_own = f"n BETWEEN {self._first} AND {max(acknowledged) + _UNSEEN_ROWS_MAX}" if self._first else "true"
        numbers, rows = _read_rows(sql, self.record, is_own)
        lost = compare_rows(acknowledged, numbers).lost
        assert not lost, f"{len(lost)} of {len(acknowledged)} acknowledged rows are lost"
        self.record.check(numbers, rows, {}, now)
        step(f"{len(acknowledged)} rows acknowledged, none lost, and {len(rows)} rows have the recorded values")


class SchemaChanger(Session):
    """Creates, fills, alters and drops one table after another."""

    def __init__(self, client: Callable[[], Command], record: Record) -> None:
        super().__init__(client, self._changes(record), 0.2)
        self._pending = Change(sql="")

    def _changes(self, record: Record) -> Iterator[str]:
        for number in itertools.count(1):
            changes = record.tables[f"altered_{number}"] = []
            for statement, result in table_life(f"altered_{number}", number):
                self._pending = change = SchemaChange(sql=statement, result=result)
                changes.append(change)
                yield f"{statement}; SELECT 1;"
                # After an unknown outcome, no statement is known to fit the table.
                if change.acknowledged == math.inf:
                    break

    def _answered(self, line: str) -> None:
        self._pending.acknowledged = time.time()
        super()._answered(line)


class Workload:
    """Four writers on the same hot rows, and schema changes. It needs a database of its own, with `Writer.TABLE`."""

    def __init__(self, client: Callable[[], Command], seed: int) -> None:
        self.record = Record(seed)
        self.writers = [Writer(client, number * 10**8 + 1, self.record, pause=0.04) for number in range(4)]
        self.sessions = [*self.writers, SchemaChanger(client, self.record)]

    @contextmanager
    def running(self) -> Iterator[None]:
        with ExitStack() as sessions:
            for session in self.sessions:
                sessions.enter_context(session.running())
            yield

    def wait_for_commits(self, count: int) -> None:
        """Waits for that many more transactions, and for an answer to each session."""
        goal = count + sum(len(writer.answers) for writer in self.writers)
        for session in self.sessions:
            session.wait_for_progress()
        wait_for(f"{count} commits", lambda: sum(len(writer.answers) for writer in self.writers) >= goal, pause=0.05)

    def check(self, sql: Sql, database: str, earliest: float, latest: float = math.inf) -> set[int]:
        """Compares all tables of an idle database with the record. Returns the numbers of the transactions that it has."""
        numbers, rows = _read_rows(sql, self.record)
        invented = numbers - {transaction.number for transaction in self.record.transactions}
        assert not invented, f"no client wrote {sorted(invented)[:10]}"
        self.record.check(numbers, rows, _read_other_tables(sql, database), earliest, latest)
        return numbers


def _integers(output: str) -> list[int]:
    """The clients separate columns in different ways."""
    return [int(value) for value in re.split(r"[\s|]+", output) if value]


def _read_rows(sql: Sql, record: Record, condition: str = "true") -> tuple[set[int], Rows]:
    """One statement reads both tables at one point in time, even while writers run."""
    balances = f"SELECT 1, id, digest, balance FROM balances WHERE record = {record.id}"
    values = _integers(sql(f"SELECT 0, n, 0, 0 FROM written WHERE {condition} UNION ALL {balances}"))
    found = [values[start : start + 4] for start in range(0, len(values), 4)]
    numbers = {key for is_balance, key, *_ in found if not is_balance}
    return numbers, {key: Row(*row) for is_balance, key, *row in found if is_balance}


def _read_other_tables(sql: Sql, database: str) -> dict[str, Table]:
    listed = sql(f"""SELECT concat(table_name, ' ', column_name) FROM information_schema.columns
        WHERE table_schema IN ('public', '{database}') AND table_name NOT IN ('written', 'balances') ORDER BY ordinal_position""")
    columns: dict[str, list[str]] = {}
    for table, column in map(str.split, listed.splitlines()):
        columns.setdefault(table, []).append(column)
    return {table: Table(tuple(names), tuple(_integers(sql(f"SELECT * FROM {table}")))) for table, names in columns.items()}


@contextmanager
def writing(client: Callable[[], Command], sql: Sql) -> Iterator[Writer]:
    """Runs a writer, and checks its rows however the block ends, so that a timeout cannot hide a loss."""
    writer = Writer(client)
    try:
        with writer.running():
            yield writer
    finally:
        writer.check(sql)
