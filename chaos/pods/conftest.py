import os
import random
from contextlib import suppress

import pytest
from commands import Failed
from kubernetes import SYSTEM, TENANTS, remove_tenants


def pytest_itemcollected(item):
    item.add_marker("rerun_on_timeout")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    report = yield
    for namespace in (SYSTEM, *TENANTS) if report.failed else ():
        with suppress(Failed):
            report.sections.append((namespace.name, namespace.diagnostics()))
    return report


@pytest.fixture(autouse=True)
def empty_cluster():
    """Cleans up before a test, so that a cluster kept with --keep still shows the last failure."""
    random.seed(os.environ.get("SEED", "1"))
    remove_tenants()
