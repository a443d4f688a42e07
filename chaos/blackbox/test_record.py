"""Negative controls of the record: SQLite replays the clients' statements, in the right order or in a wrong one."""

import math
import sqlite3
from contextlib import closing

import pytest
from record import Record, Row, SchemaChange, Table, table_life
from workload import Writer

ALL = list(range(1, 21))


@pytest.fixture
def record():
    """Transaction n is sent at the time n, and acknowledged half a second later."""
    record = Record()
    for number in ALL:
        transaction = record.begin(1, number)
        transaction.sent, transaction.acknowledged = number, number + 0.5
    return record


def replay(record, order):
    """Returns `written` and `balances`. Their keys are not enforced, so that a transaction can be applied twice."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
        database.executescript(f"{Writer.BALANCES}; CREATE TABLE written (n int); {record.create_hot_rows()}")
        for number in order:
            database.executescript(record.transactions[number - 1].sql)
        rows = {key: Row(*row) for key, *row in database.execute("SELECT id, digest, balance FROM balances")}
        return {number for (number,) in database.execute("SELECT n FROM written")}, rows


def test_only_the_transaction_in_flight_may_be_present_or_absent(record):
    for count in (9, 10):
        record.check(*replay(record, ALL[:count]), {}, 10.2, 10.2)
    with pytest.raises(AssertionError, match="1 acknowledged changes are lost"):
        record.check(*replay(record, ALL[:8]), {}, 10.2, 10.2)
    with pytest.raises(AssertionError, match="1 changes are from after the target"):
        record.check(*replay(record, ALL[:11]), {}, 10.2, 10.2)


def test_wide_bounds_allow_no_hole(record):
    with pytest.raises(AssertionError, match="1 acknowledged changes are lost"):
        record.check(*replay(record, [*ALL[:8], 10]), {}, 5, 15)


@pytest.mark.parametrize(
    "order",
    [[1, 3, 2, *ALL[3:]], [2, 1, *ALL[2:]], [*ALL[:4], 8, 5, 6, 7, *ALL[8:]], [1, 2, *ALL[1:]]],
    ids=["two updates swapped", "update before insert", "delete before insert", "doubled"],
)
def test_a_reordered_or_doubled_transaction_is_rejected(record, order):
    with pytest.raises(AssertionError, match="wrong values"):
        record.check(*replay(record, order), {}, 30)


def test_an_unknown_outcome_is_all_or_nothing(record):
    record.transactions[9].acknowledged = math.inf
    states = replay(record, ALL), replay(record, [number for number in ALL if number != 10])
    for numbers, rows in states:
        record.check(numbers, rows, {}, 30)
    for (numbers, _), (_, rows) in (states, states[::-1]):
        with pytest.raises(AssertionError, match="wrong values"):
            record.check(numbers, rows, {}, 30)


@pytest.mark.parametrize(
    ("target", "tables", "complaint"),
    [
        (3.7, {}, "lost"),
        (3.7, {"t": Table(("id", "a"), (1, 5))}, "lost"),
        (3.7, {"t": Table(("id", "a", "b"), (1, 5, 17))}, "after the target"),
        (3.7, {"t": Table(("id", "a", "b"), (1, 5, 8))}, "never was"),
        (3.7, {"other": Table(("id",))}, "no client created"),
        (6.7, {"t": Table(("id", "b"), (1, 17))}, "lost"),
    ],
)
def test_a_wrong_schema_is_rejected(record, target, tables, complaint):
    life = enumerate(table_life("t", 5), 1)
    record.tables["t"] = [SchemaChange(sql=sql, result=result, sent=at, acknowledged=at + 0.5) for at, (sql, result) in life]
    state, right = replay(record, ALL[: int(target)]), record.tables["t"][int(target) - 1].result
    record.check(*state, {"t": right} if right else {}, target, target)
    with pytest.raises(AssertionError, match=complaint):
        record.check(*state, tables, target, target)
