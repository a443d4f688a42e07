"""The pytest plugin that selects tests by engine, and exits with the statuses of chaos/src/verdict.rs."""

import os

import pytest
from commands import Timeout

_only_timed_out: list[bool] = []


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = [item for item in items if all(os.environ["ENGINE"] in mark.args for mark in item.iter_markers("engines"))]


def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    if call.excinfo:
        _only_timed_out.append(bool(item.get_closest_marker("rerun_on_timeout")) and _is_timeout(call.excinfo.value))


def _is_timeout(error: BaseException) -> bool:
    """A timeout during the cleanup after a failure is still that failure."""
    return isinstance(error, Timeout) and (error.__context__ is None or _is_timeout(error.__context__))


def pytest_sessionfinish(session: pytest.Session) -> None:
    # A skip raises an exception too, and so counts as a failure.
    if _only_timed_out:
        session.exitstatus = os.EX_TEMPFAIL if all(_only_timed_out) else pytest.ExitCode.TESTS_FAILED
