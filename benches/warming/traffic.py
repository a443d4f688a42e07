"""sysbench on direct connections to whichever host is the primary."""

import subprocess
import threading
import urllib.request
from bisect import bisect_left
from pathlib import Path
from typing import Self

from host_cluster import SERVER
from hosts import Host
from machine import PASSWORD, POSTGRES

THREADS, QUERIES_PER_LINE = 16, 10
_HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def has_role(host: Host, role: str) -> bool:
    try:
        with _HTTP.open(f"http://{host.address}:8008/{role}", timeout=1):
            return True
    except OSError:
        return False


class Traffic:
    def __init__(self, hosts: list[Host], hot: range) -> None:
        self.hosts, self.hot, self.stopped = hosts, hot, threading.Event()
        self.times: dict[str, list[float]] = {host.name: [] for host in hosts}
        self.thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.thread.join(60)

    def _run(self) -> None:
        while not self.stopped.wait(0.05):
            for host in self.hosts:
                if has_role(host, "primary"):
                    self._run_until_error(host)

    def _run_until_error(self, host: Host) -> None:
        driver = "pgsql" if POSTGRES else "mysql"
        login = (f"host={host.address}", f"port={SERVER}", "user=app", f"password={PASSWORD}", "db=app")
        options = (
            f"--db-driver={driver} --threads={THREADS} --time=86400 --verbosity=1 --first={self.hot[0]} --last={self.hot[-1]}"
        )
        script = str(Path(__file__).with_name("hot_rows.lua"))
        command = ["sysbench", *(f"--{driver}-{each}" for each in login), *options.split(), script, "run"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
            for line in process.stdout or []:
                if self.stopped.is_set() or not line[0].isdigit():
                    break
                self.times[host.name].append(float(line))
            process.kill()

    def first_answer_without(self, old: Host) -> float:
        """0 until another host has answered."""
        return min((times[0] for name, times in self.times.items() if times and name != old.name), default=0)

    def figures(self, old: Host, requested: float) -> tuple[dict[str, object], dict[int, int]]:
        """A summary, and the percentage of the earlier rate by second. Time 0 is the old primary's last answer."""
        times, zero = sorted(time for times in self.times.values() for time in times), self.times[old.name][-1]

        def rate(start: float, seconds: int) -> float:
            return (bisect_left(times, start + seconds) - bisect_left(times, start)) * QUERIES_PER_LINE / seconds

        before, end = rate(requested - 10, 10), int(times[-1] - zero)
        starts = (tenth / 10 for tenth in range(10 * end))
        summary: dict[str, object] = {
            "queries_per_s": round(before),
            "preparation_s": round(max(zero - requested, 0), 1),
            "gap_s": round(self.first_answer_without(old) - zero, 1),
            "90_%_after_s": next((s for s in starts if min(rate(zero + s, 1), rate(zero + s, 5)) >= 0.9 * before), f">{end - 5}"),
        }
        return summary, {second: round(100 * rate(zero + second, 1) / before) for second in range(-10, end)}
