"""The pytest plugin inside a driver's own suite. It selects the tests, and writes each result to outcomes.jsonl."""

import json
from pathlib import Path

import pytest

# These connect to a fixed port, which is not the test's server.
OTHER_PORTS = ("pq/test_pgconn.py::test_ping", "::test_issue_34")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    def uses_server(item: pytest.Function) -> bool:
        has_address = item.nodeid.startswith("pymysql") or "session_dsn" in item.fixturenames
        # The leak tests count the client's Python objects, for seconds each.
        return has_address and "leak" not in item.name and not item.nodeid.endswith(OTHER_PORTS)

    config.hook.pytest_deselected(items=[item for item in items if not uses_server(item)])
    items[:] = filter(uses_server, items)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.when == "call" or not report.passed:
        name = report.nodeid + " (timing)" * ("timing" in report.keywords)
        with Path("outcomes.jsonl").open("a") as file:
            print(json.dumps([name, report.outcome, report.longreprtext[-1500:]]), file=file)
