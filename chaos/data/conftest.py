import shutil

import pytest
from cluster import Cluster
from machine import ENGINE, POSTGRES, SEED, VERSION, WORK


def pytest_report_header():
    return f"{ENGINE} {VERSION}, seed {SEED}, files in {WORK}"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    report = yield
    if report.failed:
        for log in sorted([*WORK.glob("*/log"), *WORK.glob("*/m*/log")], key=lambda log: log.stat().st_mtime)[-2:]:
            report.sections.append((str(log), "\n".join(log.read_text(errors="replace").splitlines()[-30:])))
    return report


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(exitstatus):
    if exitstatus == 0:
        shutil.rmtree(WORK)


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        cluster.database["server_settings"] = {"max_prepared_transactions": "5"} if POSTGRES else {"event_scheduler": "ON"}
        cluster.start().wait_for_base()
        yield cluster


@pytest.fixture
def new(cluster):
    with Cluster(backups=False) as new:
        new.database = cluster.database
        yield new
