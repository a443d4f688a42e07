"""Negative controls: each checker gets wrong data and must fail."""

import subprocess
import sys

import pytest
from commands import CHAOS, Failed, Timeout, run, wait_for_answer
from page import matches
from workload import Writer, compare_rows, writing


def acknowledges_everything():
    return ["sed", "-uE", r"s/.*SELECT ([0-9]+);/\1/"]


def rows_from(first):
    return lambda _: " ".join(map(str, range(first, 10_000)))


def test_lost_and_duplicated_rows_are_found():
    assert compare_rows([1, 2, 3], [2, 3, 3, 4, 5, 5]) == ({1}, {3, 5})


def test_the_writer_catches_a_lost_row():
    with writing(acknowledges_everything, rows_from(1)) as writer:
        writer.report_gap("nothing happened")
    with pytest.raises(AssertionError, match=r"1 of \d+ acknowledged rows are lost"):
        writer.check(rows_from(2))


def test_the_writer_fails_if_it_has_nothing_to_compare():
    with pytest.raises(AssertionError, match="no write was acknowledged"):
        Writer(acknowledges_everything).check(rows_from(1))
    with pytest.raises(Failed), writing(acknowledges_everything, lambda _: run("false")):
        pass


@pytest.mark.parametrize(("first", "error"), [(1, Timeout), (2, AssertionError)])
def test_a_timeout_does_not_hide_a_lost_row(first, error):
    with pytest.raises(error), writing(acknowledges_everything, rows_from(first)):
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
