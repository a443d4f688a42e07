"""The stock clients of chaos/apps in a pod's network namespace. They require TLS and never retry."""

import itertools
import re
import signal
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from commands import CHAOS, run, step, wait_for
from database import Database
from kubernetes import ENGINE, POSTGRES
from statefulset import Login
from stock_pools import POOLS
from workload import compare_rows

WORKERS = 2
Address = tuple[str, int]


class StockClients:
    def __init__(self, stack: ExitStack, database: Database, pid: int, home: Path) -> None:
        """`pid` is a process of the pod, and `home` has the database CA in cacert.pem."""
        self.stack, self.database, self.home = stack, database, home
        self.enter = ["nsenter", f"--target={pid}", "--net", "env", f"--chdir={home}", "PGSSLMODE=require", "LC_ALL=C"]
        self.writers: dict[str, subprocess.Popen[bytes]] = {}
        self.pgbenches: dict[str, subprocess.Popen[bytes]] = {}
        self._first_ids = itertools.count(step=100_000_000)

    def create_tables(self, address: Address) -> None:
        self.database.sql("CREATE TABLE regent_apps (id bigint PRIMARY KEY)")
        # sysbench reads its TLS files from its working directory, and insists on a client certificate. The proxy asks for none.
        files = ["-out", "client-cert.pem", "-keyout", "client-key.pem"]
        run(*self.enter, "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test", *files)
        run(*self.enter, *_sysbench(address, self.database.login()), "oltp_read_only", "prepare")
        if POSTGRES:
            run(*self.enter, *_pgbench(address, self.database.login()), "--initialize")

    def start_pools(self, route: str, address: Address) -> None:
        installed, login = run(CHAOS / "apps/install.sh", quiet=True).strip(), self.database.login("app")
        target = f"DB_ENGINE={ENGINE} DB_HOST={address[0]} DB_PORT={address[1]} DB_USER={login.user} DB_PASSWORD={login.password}"
        for language, program in POOLS.values():
            name, command = f"{language} by {route}", f"{target} DB_NAME=app DB_TLS=true DB_TIMEOUTS=false {program}"
            self.writers[name] = self._start(name, ["env", f"--chdir={installed}/{language}", *command.split()])

    def start_sysbench(self, route: str, address: Address) -> None:
        name, options = f"sysbench by {route}", [f"--threads={WORKERS}", "--time=100000", "--verbosity=1", "--point-selects=3"]
        command = [*_sysbench(address, self.database.login("app")), *options, str(CHAOS / "apps/sysbench.lua"), "run"]
        self.writers[name] = self._start(name, command)

    def start_pgbench(self, route: str, address: Address) -> None:
        name = f"pgbench by {route}"
        options = f"--protocol=prepared --builtin=simple-update --client={WORKERS} --rate=10 --time=100000 --no-vacuum"
        self.pgbenches[name] = self._start(name, [*_pgbench(address, self.database.login("app")), *options.split()])

    def wait_for_commits(self) -> None:
        """Waits for every worker, because one that hangs reports no error."""
        since_ms = time.time() * 1000

        def all_commit() -> bool:
            for name, process in (self.writers | self.pgbenches).items():
                assert process.poll() is None, f"{name} has aborted: {self._output(name)}"
            active = [{worker for worker, _, at_ms in self._commits(name) if at_ms > since_ms} for name in self.writers]
            return all(len(workers) == WORKERS for workers in active)

        wait_for("a commit of every worker", all_commit, 120, pause=1)

    def check(self) -> None:
        """Asserts that no client had an error, and that the primary has every acknowledged row."""
        commits = {name: self._commits(name) for name in self.writers}
        stored = set(map(int, self.database.sql("SELECT id FROM regent_apps").split()))
        for name, requests in commits.items():
            assert requests, f"{name} has committed nothing: {self._output(name)}"
            lost = compare_rows((row for _, row, _ in requests), stored).lost
            assert not lost, f"{name} has lost the acknowledged rows {lost}"
            gap_ms = max((b - a for a, b in itertools.pairwise(sorted(at_ms for _, _, at_ms in requests))), default=0)
            step(f"{name}: {len(requests)} commits, 0 errors, 0 lost, longest gap {gap_ms} ms")
        if self.pgbenches:
            acknowledged = sum(map(self._stop_pgbench, self.pgbenches))
            assert int(self.database.sql("SELECT count(*) FROM pgbench_history")) == acknowledged
            step(f"pgbench: {acknowledged} commits, 0 errors, 0 lost")

    def _start(self, name: str, command: Sequence[str]) -> subprocess.Popen[bytes]:
        variables = [f"FIRST_ID={next(self._first_ids)}", f"WORKERS={WORKERS}"]
        with (self.home / f"{name}.out").open("w") as out, (self.home / f"{name}.log").open("w") as log:
            process = self.stack.enter_context(subprocess.Popen([*self.enter, *variables, *command], stdout=out, stderr=log))
        self.stack.callback(process.kill)
        return process

    def _output(self, name: str) -> str:
        return "".join((self.home / f"{name}.{stream}").read_text()[-1500:] for stream in ("out", "log"))

    def _commits(self, name: str) -> list[tuple[int, ...]]:
        """The worker, row and time of each request. Any other outcome fails the test."""
        lines = [line for line in (self.home / f"{name}.out").read_text().split("\n")[:-1] if not line.endswith(" started")]
        errors = [line for line in lines if not re.fullmatch(r"(\d+ ){3}committed", line)]
        assert not errors, f"{name} had {len(errors)} errors: {errors[:5]}"
        return [tuple(map(int, line.split()[:3])) for line in lines]

    def _stop_pgbench(self, name: str) -> int:
        # This is the signal of --time. Each client finishes its transaction.
        self.pgbenches[name].send_signal(signal.SIGALRM)
        status, output = self.pgbenches[name].wait(60), self._output(name)
        processed = re.search(r"actually processed: ([1-9]\d*)\nnumber of failed transactions: 0 ", output)
        assert status == 0 and processed, f"{name}: {output}"
        return int(processed[1])


def _pgbench(address: Address, login: Login) -> list[str]:
    target = [f"PGHOST={address[0]}", f"PGPORT={address[1]}", f"PGUSER={login.user}", f"PGPASSWORD={login.password}"]
    return [*target, "PGDATABASE=app", "chroot", run(CHAOS / "rootfs/build.sh", ENGINE, quiet=True).strip(), "pgbench"]


def _sysbench(address: Address, login: Login) -> list[str]:
    driver = "pgsql" if POSTGRES else "mysql"
    options = [f"host={address[0]}", f"port={address[1]}", f"user={login.user}", f"password={login.password}", "db=app"]
    # No error has the number 0. The default list would hide deadlocks and lock timeouts.
    options += [] if POSTGRES else ["ssl=on", "ignore-errors=0"]
    return ["sysbench", f"--db-driver={driver}", *(f"--{driver}-{option}" for option in options)]
