"""Go's database/sql writes through the virtual IP. Two more pools write to each server directly, to find a second writer."""

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import groupby, pairwise

from commands import wait_for
from dba import ENGINE, IS_POSTGRES
from page import execute
from rack import HOSTS, WORK

VIRTUAL_IP = "10.0.0.100"
SERVER_PORT = 5432 if IS_POSTGRES else 3306
# Address, port and number of workers.
POOLS = {VIRTUAL_IP: (VIRTUAL_IP, 6001, 3), "db1": ("10.0.0.1", SERVER_PORT, 1), "db2": ("10.0.0.2", SERVER_PORT, 1)}


@contextmanager
def running() -> Iterator[None]:
    password = execute("db1", "cat /etc/regent/app").stdout.strip()
    login = {
        "DB_ENGINE": ENGINE,
        "DB_USER": "app",
        "DB_PASSWORD": password,
        "DB_NAME": "app",
        "DB_TLS": "true",
        "DB_TIMEOUTS": "true",
    }
    with ExitStack() as stack:
        for number, (name, (address, port, workers)) in enumerate(POOLS.items(), 1):
            env = login | {"DB_HOST": address, "DB_PORT": str(port), "WORKERS": str(workers), "FIRST_ID": str(number * 10**9)}
            log = stack.enter_context((WORK / f"pool-{name}").open("w"))
            process = subprocess.Popen(os.environ["STOCK_POOL"], env=env, stdout=log, stderr=subprocess.DEVNULL)
            stack.callback(stack.enter_context(process).kill)
        yield


def commits(pool: str, since: float = 0) -> list[tuple[float, str]]:
    """The time and ID of each acknowledged row."""
    requests = (line.split() for line in (WORK / f"pool-{pool}").read_text().split("\n")[:-1] if line.endswith(" committed"))
    return [(int(ms) / 1000, row) for _, row, ms, _ in requests if int(ms) / 1000 > since]


def acknowledged(since: float = 0) -> set[str]:
    return {row for pool in POOLS for _, row in commits(pool, since)}


def wait_for_commits() -> None:
    now = time.time()
    wait_for("commits through the virtual IP", lambda: len(commits(VIRTUAL_IP, now)) > 5, 120, pause=1)


def longest_gap(since: float) -> tuple[float, float]:
    """When the longest time without a commit through the virtual IP began and ended."""
    return max(pairwise([since, *(at for at, _ in commits(VIRTUAL_IP, since))]), key=lambda gap: gap[1] - gap[0])


def acknowledging_hosts(since: float) -> list[str]:
    """The hosts that acknowledged direct writes, in order. Two writers would alternate."""
    return [
        host for host, _ in groupby(host for _, host in sorted((at, host) for host in HOSTS for at, _ in commits(host, since)))
    ]
