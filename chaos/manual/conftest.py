import pytest
from hosts import succeeds
from page import Page


@pytest.fixture
def empty_hosts() -> None:
    if succeeds("db1", "test -d /etc/regent"):
        Page("start/linux-manual").paste("Rollback")
