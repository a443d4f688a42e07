"""The clients' own record of their changes, and the values that follow from it.

The clients decide the order of the changes to each row, so no expected value comes from a server. A database only tells which
changes it has of those that were in flight, or whose outcome is unknown.

A database must have every change acknowledged before the recovery target, none sent after it, and exactly the values that
follow. MariaDB may end 250 ms late, or at the next whole second if the restore warns of that. No restore may have a hole.
"""

import itertools
import math
import random
import threading
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

HOT_ROWS = 10
MODULUS = 1_000_000_007


class Row(NamedTuple):
    """`digest` depends on every update and on their order."""

    digest: int = 0
    balance: int = 0


Rows = dict[int, Row]


class Insert(NamedTuple):
    row: int

    def sql(self, record: int) -> str:
        return f"INSERT INTO balances VALUES ({record}, {self.row}, 0, 0)"

    def apply(self, rows: Rows) -> None:
        rows[self.row] = Row()


class Update(NamedTuple):
    row: int
    salt: int
    amount: int = 0

    def sql(self, record: int) -> str:
        values = f"digest = (digest * 31 + {self.salt}) % {MODULUS}, balance = balance + {self.amount}"
        return f"UPDATE balances SET {values} WHERE record = {record} AND id = {self.row}"

    def apply(self, rows: Rows) -> None:
        if old := rows.get(self.row):
            rows[self.row] = Row((old.digest * 31 + self.salt) % MODULUS, old.balance + self.amount)


class Delete(NamedTuple):
    row: int

    def sql(self, record: int) -> str:
        return f"DELETE FROM balances WHERE record = {record} AND id = {self.row}"

    def apply(self, rows: Rows) -> None:
        rows.pop(self.row, None)


Edit = Insert | Update | Delete


class Table(NamedTuple):
    columns: tuple[str, ...]
    values: tuple[int, ...] = ()


@dataclass(kw_only=True)
class Change:
    """It commits between `sent` and `acknowledged`, in Unix time. Without an acknowledgement, its outcome is unknown."""

    sql: str
    sent: float = field(default_factory=time.time)
    acknowledged: float = math.inf


@dataclass(kw_only=True)
class Transaction(Change):
    """Also inserts `number` into the table `written`, which shows whether a database has the transaction."""

    number: int
    edits: Sequence[Edit]


@dataclass(kw_only=True)
class SchemaChange(Change):
    result: Table | None


def table_life(name: str, value: int) -> list[tuple[str, Table | None]]:
    """Statements that each depend on the previous one, with the table that each leaves."""
    return [
        (f"CREATE TABLE {name} (id int PRIMARY KEY, a int)", Table(("id", "a"))),
        (f"INSERT INTO {name} VALUES (1, {value})", Table(("id", "a"), (1, value))),
        (f"ALTER TABLE {name} ADD COLUMN b int DEFAULT 7", Table(("id", "a", "b"), (1, value, 7))),
        (f"UPDATE {name} SET b = a * 2 + b", Table(("id", "a", "b"), (1, value, value * 2 + 7))),
        (f"ALTER TABLE {name} DROP COLUMN a", Table(("id", "b"), (1, value * 2 + 7))),
        (f"DROP TABLE {name}", None),
    ]


class Record:
    """Each record has its own rows in the table `balances`."""

    _ids = itertools.count(1)

    def __init__(self, seed: int = 0) -> None:
        self.id = next(self._ids)
        self.transactions: list[Transaction] = []
        self.tables: dict[str, list[SchemaChange]] = {}
        self.has_hot_rows = False
        self._random = random.Random(seed)
        self._in_use: dict[int, list[int]] = {}
        self._lock = threading.Lock()

    def create_hot_rows(self) -> str:
        """It can be repeated after an unknown outcome."""
        rows = ", ".join(f"({self.id}, {-row}, 0, 0)" for row in range(1, HOT_ROWS + 1))
        return f"DELETE FROM balances WHERE record = {self.id}; INSERT INTO balances VALUES {rows};"

    def begin(self, first: int, number: int) -> Transaction:
        """The next transaction of the writer whose numbers start at `first`. Its previous one must have ended.

        No two writers use a hot row at once. A transaction whose client died keeps its place too: it either holds its row
        locks already, or never gets its COMMIT.
        """
        with self._lock:
            self._in_use[first] = []
            taken = set(itertools.chain(*self._in_use.values()))
            free = [-row for row in range(1, HOT_ROWS + 1) if -row not in taken]
            payer, payee = self._in_use[first] = self._random.sample(free, 2)
            amount = self._random.randint(1, 100)
            edits = [Update(payer, number, -amount), Update(payee, number, amount), _short_lived_edit(first, number)]
            statements = ["BEGIN", f"INSERT INTO written (n) VALUES ({number})", *(edit.sql(self.id) for edit in edits), "COMMIT"]
            self.transactions.append(Transaction(sql="; ".join(statements), number=number, edits=edits))
            return self.transactions[-1]

    def check(
        self, numbers: Collection[int], rows: Rows, tables: Mapping[str, Table], earliest: float, latest: float = math.inf
    ) -> None:
        """Requires the state of one point in time between `earliest` and `latest`. `numbers` are the rows of `written`."""
        transactions = list(self.transactions)
        committed = [transaction for transaction in transactions if transaction.number in numbers]
        present, absent = self._split_schema_changes(tables, latest)
        present += committed
        absent += [transaction for transaction in transactions if transaction.number not in numbers]
        late = [change for change in present if change.sent > latest]
        assert not late, f"{len(late)} changes are from after the target: {_first(late, latest)}"
        # A database that has a change also has all that were acknowledged before that one was sent.
        reached = max([earliest, *(change.sent for change in present)])
        lost = [change for change in absent if change.acknowledged < reached]
        assert not lost, f"{len(lost)} acknowledged changes are lost: {_first(lost, earliest)}"
        expected = _rows_after(committed)
        wrong = [row for row in sorted(expected.keys() | rows.keys()) if expected.get(row) != rows.get(row)]
        examples = "; ".join(f"row {row} is {rows.get(row)}, not {expected.get(row)}" for row in wrong[:3])
        assert not wrong, f"{len(wrong)} of {len(expected)} rows have wrong values: {examples}"

    def _split_schema_changes(self, tables: Mapping[str, Table], latest: float) -> tuple[list[Change], list[Change]]:
        """Returns the changes that `tables` show, and those that they lack."""
        assert tables.keys() <= self.tables.keys(), f"no client created {tables.keys() - self.tables.keys()}"
        present: list[Change] = []
        absent: list[Change] = []
        for name, changes in list(self.tables.items()):
            results = [change.result for change in changes]
            if name in tables:
                assert tables[name] in results, f"{name} has wrong values or columns: it never was {tables[name]}"
                count = results.index(tables[name]) + 1
                present += changes[:count]
                absent += changes[count:]
            elif not any(change.result is None and change.sent <= latest for change in changes):
                absent += changes
        return present, absent


def _short_lived_edit(first: int, number: int) -> Edit:
    """Inserts a row, updates it in the next transactions, and deletes every other such row.

    A replayed row image hides all earlier damage to a hot row. These rows are soon left alone, and keep the evidence.
    """
    age = (number - first) % 4
    if age == 0:
        return Insert(number)
    return Delete(number - age) if (number - first) % 8 == 7 else Update(number - age, number)


def _rows_after(transactions: Iterable[Transaction]) -> Rows:
    rows = {-row: Row() for row in range(1, HOT_ROWS + 1)}
    for transaction in transactions:
        for edit in transaction.edits:
            edit.apply(rows)
    return rows


def _first(changes: Iterable[Change], target: float) -> str:
    change = min(changes, key=lambda change: change.sent)
    return f"sent at {change.sent - target:+.3f} s, acknowledged at {change.acknowledged - target:+.3f} s: {change.sql[:60]}"
