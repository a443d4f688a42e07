"""A primary and its replicas under sysbench's `oltp_write_only`."""

import itertools
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass

from client import Client
from commands import run, wait_for
from host_cluster import SERVER
from hosts import Host
from machine import PASSWORD, POSTGRES, Install

CLIENTS, ROWS = 64, 100_000
# New sessions are slow, and at a fixed rate their queue would be the whole 99th percentile.
WARM_UP_SECONDS = 5
_markers = itertools.count(1)


@dataclass
class Run:
    commits_per_s: float
    # Until both replicas had applied the last commit.
    applied_per_s: float
    # At a fixed rate, this includes the time that a transaction waited for a free client.
    p99_ms: float
    # The primary's, then the replicas', in percent of a core.
    cpu: list[float]


class Side:
    def __init__(self, install: Install, primary: Host, replicas: Sequence[Host]) -> None:
        self.hosts = [primary, *replicas]
        self.db, *self.replicas = (Client(install, SERVER, "app", host.address) for host in self.hosts)
        self.db.sql("CREATE TABLE marker (n int PRIMARY KEY)")
        self._sysbench("prepare")
        self._await_replicas()

    def run(self, seconds: int, rate: int = 0) -> Run:
        """Without a `rate`, the clients commit as fast as they can."""
        began, before = time.monotonic(), [host.cpu_seconds() for host in self.hosts]
        times = (f"--time={WARM_UP_SECONDS + seconds}", f"--report-checkpoints={WARM_UP_SECONDS}")
        output = self._sysbench(f"--threads={CLIENTS}", *times, f"--rate={rate}", "--percentile=99", "run")
        elapsed, after = time.monotonic() - began, [host.cpu_seconds() for host in self.hosts]
        # The first report is that of the warm-up.
        (early, _), (commits, per_second) = re.findall(r"transactions: +(\d+) +\(([\d.]+)", output)
        _, p99 = re.findall(r"99th percentile: +([\d.]+)", output)
        applied = (int(early) + int(commits)) / (WARM_UP_SECONDS + int(commits) / float(per_second) + self._await_replicas())
        cpu = [round(100 * (end - start) / elapsed, 1) for start, end in zip(before, after, strict=True)]
        return Run(float(per_second), round(applied, 1), float(p99), cpu)

    def _await_replicas(self) -> float:
        """Returns how much longer that took than it does when they are idle."""
        return max(0, self._replicate_marker() - self._replicate_marker())

    def _replicate_marker(self) -> float:
        began, marker = time.monotonic(), next(_markers)
        self.db.sql(f"INSERT INTO marker VALUES ({marker})")
        has_marker = f"SELECT n FROM marker WHERE n = {marker}"
        wait_for("the replicas", lambda: all(replica.sql(has_marker) for replica in self.replicas), pause=0.2)
        return time.monotonic() - began

    def _sysbench(self, *args: str) -> str:
        driver = "pgsql" if POSTGRES else "mysql"
        login = (f"host={self.db.host}", f"port={SERVER}", "user=app", f"password={PASSWORD}", "db=app")
        options = [f"--db-driver={driver}", *(f"--{driver}-{each}" for each in login), f"--table-size={ROWS}"]
        # Only Regent's server has a certificate, and the clients' TLS is not its cost.
        return run("sysbench", *options, "--rand-type=uniform", "oltp_write_only", *args, env={"PGSSLMODE": "disable"})
