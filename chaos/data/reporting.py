"""pytest hooks that name the server, show logs after a failure, and clean up after a success."""

import shutil
from collections.abc import Generator

import pytest
from machine import ENGINE, SEED, VERSION, WORK


def pytest_report_header() -> str:
    return f"{ENGINE} {VERSION}, seed {SEED}, files in {WORK}"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        for log in sorted([*WORK.glob("*/log"), *WORK.glob("*/m*/log")], key=lambda log: log.stat().st_mtime)[-2:]:
            report.sections.append((str(log), "\n".join(log.read_text(errors="replace").splitlines()[-30:])))
    return report


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(exitstatus: int) -> None:
    if exitstatus == 0:
        shutil.rmtree(WORK)
