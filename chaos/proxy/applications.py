"""The clients of the maintenance demo. Each request inserts one row with its own ID into regent_apps, and is never retried."""

import itertools
import signal
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from commands import CHAOS, run, wait_for
from machine import ENGINE, PASSWORD, directory
from stock_pools import POOLS
from tls_cluster import Command, TlsCluster, running

WORKERS = 3
_ID_RANGES = itertools.pairwise(itertools.count(step=100_000_000))


def now_ms() -> int:
    return time.time_ns() // 1_000_000


@dataclass
class Request:
    worker: int
    row: int
    started_ms: int
    ended_ms: int
    outcome: str

    @property
    def ms(self) -> int:
        return self.ended_ms - self.started_ms


class Application:
    """A client that prints the lines of chaos/apps/README.md."""

    def __init__(self, name: str) -> None:
        self.name, self.home, self.ids = name, directory(), range(*next(_ID_RANGES))

    def start(self, stack: ExitStack, command: Command) -> None:
        self.process = stack.enter_context(running(["env", f"FIRST_ID={self.ids.start}", *command], self.home))

    def last_output(self) -> str:
        return "".join((self.home / name).read_text()[-1500:] for name in ("out", "log"))

    def assert_running(self) -> None:
        assert self.process.poll() is None, f"{self.name} has aborted:\n{self.last_output()}"

    def requests(self) -> list[Request]:
        """The requests that have ended."""
        started, ended = {}, []
        for line in (self.home / "out").read_text().split("\n")[:-1]:
            assert line[:1].isdigit(), f"{self.name}: {line}"
            worker, row, at_ms, event = line.split(maxsplit=3)
            if event == "started":
                started[row] = int(at_ms)
            else:
                ended.append(Request(int(worker), int(row), started[row], int(at_ms), event))
        return ended

    def stop(self) -> None:
        """Waits for one more request of each worker, because a worker that hangs reports no error."""
        since = now_ms()

        def all_work() -> bool:
            self.assert_running()
            return len({request.worker for request in self.requests() if request.started_ms > since}) == WORKERS

        wait_for(f"every worker of {self.name}", all_work, seconds=60, pause=0.2)
        self.process.kill()
        self.process.wait(30)


class Pool(Application):
    def __init__(self, stack: ExitStack, kind: str, port: int, via: str = "") -> None:
        super().__init__(kind + via)
        language, program = POOLS[kind]
        installed = Path(run(CHAOS / "apps/install.sh", language, quiet=True).strip()) / language
        login = f"DB_ENGINE={ENGINE} DB_HOST=127.0.0.1 DB_PORT={port} DB_USER=app DB_PASSWORD={PASSWORD} DB_NAME=app"
        options = f"DB_TLS=true DB_TIMEOUTS=false PRINT_STARTS=true WORKERS={WORKERS}"
        self.start(stack, ["env", f"--chdir={installed}", *f"{login} {options} {program}".split()])


class Sysbench(Application):
    def __init__(self, stack: ExitStack, cluster: TlsCluster, port: int) -> None:
        super().__init__("sysbench")
        options = f"--threads={WORKERS} --time=1000000 --verbosity=1 --point-selects=3"
        self.start(stack, cluster.sysbench(port, CHAOS / "apps/sysbench.lua", *options.split(), "run"))


class Pgbench(Application):
    """Runs the built-in TPC-B transaction with the extra row. Its log is complete only after `stop`."""

    def __init__(self, stack: ExitStack, cluster: TlsCluster, port: int, protocol: str, via: str = "") -> None:
        super().__init__(f"pgbench -M {protocol}{via}")
        before, after = run(*cluster.pgbench(port, "--show-script=tpcb-like")).split("BEGIN;")
        next_id = f"\\set n :n + 1\n\\set id {self.ids.start} + :n * {WORKERS} + :client_id\n"
        (self.home / "script").write_text(f"{next_id}{before}BEGIN;\nINSERT INTO regent_apps (id) VALUES (:id);{after}")
        options = f"--protocol={protocol} --client={WORKERS} --jobs={WORKERS} --rate=14 --time=1000000 --no-vacuum --define=n=0"
        files = [f"--file={self.home}/script", "--log", f"--log-prefix={self.home}/requests"]
        self.start(stack, cluster.pgbench(port, *options.split(), *files))

    def assert_running(self) -> None:
        super().assert_running()
        # pgbench goes on while it has one client left.
        assert not (self.home / "log").read_text(), f"{self.name}:\n{self.last_output()}"

    def requests(self) -> list[Request]:
        ended = []
        for log in self.home.glob("requests.*"):
            for line in log.read_text().splitlines():
                worker, number, latency_us, _, seconds, microseconds, lag_us = map(int, line.split())
                ended_us = seconds * 1_000_000 + microseconds
                # The latency counts from the scheduled start, and the lag is how late the request was sent.
                started_us, row = ended_us - latency_us + lag_us, self.ids.start + number * WORKERS + worker
                ended.append(Request(worker, row, started_us // 1000, ended_us // 1000, "committed"))
        return ended

    def stop(self) -> None:
        # This is the signal of --time. Each client finishes its transaction.
        self.process.send_signal(signal.SIGALRM)
        assert self.process.wait(60) == 0, f"{self.name} has aborted:\n{self.last_output()}"
        assert "number of failed transactions: 0 " in self.last_output()
