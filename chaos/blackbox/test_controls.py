"""Negative controls: each checker gets wrong data and must fail."""

import subprocess
import sys

import pytest
from commands import CHAOS, Failed, Timeout, run, wait_for_answer
from page import matches
from workload import Writer, compare_rows, writing

SQLITE_CLIENT = """
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.execute("PRAGMA synchronous = OFF")
for line in sys.stdin:
    rows = [row for statement in line.split(";") for row in database.execute(statement)]
    print(*(value for row in rows for value in row), flush=True)
"""


@pytest.fixture
def client(tmp_path):
    return lambda: [sys.executable, "-c", SQLITE_CLIENT, tmp_path / "database"]


@pytest.fixture
def sql(client):
    run(*client(), stdin=Writer.TABLE)
    return lambda text: run(*client(), stdin=text)


def test_lost_and_duplicated_rows_are_found():
    assert compare_rows([1, 2, 3], [2, 3, 3, 4, 5, 5]) == ({1}, {3, 5})


@pytest.mark.parametrize(
    ("damage", "complaint"),
    [
        ("DELETE FROM written WHERE n = 1", r"1 of \d+ acknowledged rows are lost"),
        ("UPDATE balances SET balance = balance + 1 WHERE id = -1", r"1 of \d+ rows have wrong values"),
    ],
)
def test_the_writer_catches_a_lost_row_and_a_wrong_value(client, sql, damage, complaint):
    with writing(client, sql) as writer:
        writer.report_gap("nothing happened")
    sql(damage)
    with pytest.raises(AssertionError, match=complaint):
        writer.check(sql)


def test_the_writer_fails_if_it_has_nothing_to_compare(client, sql):
    with pytest.raises(AssertionError, match="no write was acknowledged"):
        Writer(client).check(sql)
    with pytest.raises(Failed), writing(client, lambda _: run("false")):
        pass


@pytest.mark.parametrize(("lost", "error"), [(0, Timeout), (1, AssertionError)])
def test_a_timeout_does_not_hide_a_lost_row(client, sql, lost, error):
    with pytest.raises(error), writing(client, sql):
        sql(f"DELETE FROM written WHERE n = {lost}")
        raise Timeout


def test_no_answer_is_a_timeout_and_a_wrong_answer_is_a_failure():
    wait_for_answer(4, lambda: 4, 0)
    with pytest.raises(Timeout):
        wait_for_answer(4, lambda: run("false"), 0)
    once = [3]
    with pytest.raises(AssertionError, match="expected 4, got 3"):
        wait_for_answer(4, lambda: once.pop() if once else run("false"), 0.5)


@pytest.mark.parametrize(
    ("tests", "status"),
    [
        ("@rerun\ndef test_a(): pass", 0),
        ("@rerun\ndef test_a(): raise Timeout", 75),
        ("def test_a(): raise Timeout", 1),
        ("@rerun\ndef test_a(): pytest.skip()", 1),
        ("@rerun\ndef test_a(): raise Timeout\n@rerun\ndef test_b(): assert 0", 1),
        ("@rerun\ndef test_a():\n try: assert 0\n finally: raise Timeout", 1),
    ],
)
def test_only_a_timeout_allows_a_rerun(tmp_path, tests, status):
    file = tmp_path / "test_sample.py"
    file.write_text(f"import pytest\nfrom commands import Timeout\nrerun = pytest.mark.rerun_on_timeout\n{tests}\n")
    command = [sys.executable, "-Bm", "pytest", "-c", CHAOS / "pytest.ini", "--confcutdir", tmp_path, file]
    assert subprocess.run(command, timeout=120).returncode == status


def test_wrong_output_of_a_page_is_rejected():
    assert matches("m1 … 17\nm2", "header\nm1   primary  17\nm2")
    for wrong in ("m1 primary 18\nm2", "m1 primary 170\nm2", "m2\nm1 primary 17", "m1 primary 17", ""):
        assert not matches("m1 … 17\nm2", wrong)
