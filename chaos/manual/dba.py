"""A DBA's and an application's view of the cluster that test_operations.py keeps running."""

import json
import os
import shlex
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

import commands
from commands import CHAOS, step, wait_for
from page import execute, init_pid, run

ENGINE = os.environ["ENGINE"]
IS_POSTGRES = ENGINE == "postgres"
HOSTS = ("db1", "db2", "db3")
# The proxy runs here, so this host is the one that is never lost.
HOME = "db2"


def ctl(arguments: str) -> Any:  # noqa: ANN401 (a JSON object or list)
    result = execute(HOME, f"regentctl --output json {arguments} 2>errors || {{ cat errors; false; }}")
    if result.returncode != 0:
        raise commands.Failed(result.stdout)
    return json.loads(result.stdout)


def sql(query: str, member: str = "", database: str = "app") -> str:
    target, flags = f"--member {member}" if member else "", "-Atq" if IS_POSTGRES else "-NB"
    result = execute(HOME, f"regentctl sql {target} -c {shlex.quote(query)} -- {flags} {database}")
    assert result.returncode == 0, result.stdout
    return result.stdout.strip()


def app_client() -> str:
    """Takes a query, and runs it through the router."""
    if IS_POSTGRES:
        return "PGPASSWORD=$(cat /etc/regent/app) psql -h 10.0.0.2 -p 6001 -U app -Atqc"
    return f"MYSQL_PWD=$(cat /etc/regent/app) {ENGINE} -h 10.0.0.2 -P 6001 -u app app 2>>sql-errors -Ne"


def running_values(name: str) -> set[str]:
    """As each server reports it to its own client."""
    query = f"SHOW {name}" if IS_POSTGRES else f"SELECT @@GLOBAL.{name}"
    return {sql(query, member["name"]) for member in ctl("list")["members"]}


def primary_host() -> str:
    view = ctl("list")
    address = next(member["api_address"] for member in view["members"] if member["id"] == view["primary"])
    return f"db{address.split(':')[0][-1]}"


def wait_until_redundant() -> None:
    def is_redundant() -> bool:
        view = ctl("list")
        replicas = [each for each in view["members"] if each["role"] == "replica" and each["in_sync_set"] and not each["why_not"]]
        return bool(view["serving"]["ok"]) and view["sync"]["mode"] == "sync" and len(replicas) == 2

    wait_for("a primary with two synchronous replicas", is_redundant, 240)


def make_primary(member: str) -> None:
    wait_until_redundant()
    if f"m{ctl('list')['primary']}" != member:
        run(HOME, f"regentctl switchover --to {member} --yes")
        wait_until_redundant()


def refused(command: str, message: str, host: str = HOME) -> None:
    before = ctl("config history")
    result = execute(host, command)
    print(result.stdout)
    assert result.returncode != 0 and message in result.stdout
    assert ctl("config history") == before


def power_off(*hosts: str) -> None:
    processes = [Path(f"/proc/{init_pid(host)}/ns/net") for host in hosts]
    for host in hosts:
        execute(host, "systemctl poweroff --no-block")
    wait_for("the shutdown", lambda: not any(process.exists() for process in processes), 180)


def boot(*hosts: str) -> None:
    for host in hosts:
        script = f'. "$0"; ip link delete v{host[-1]} 2>/dev/null || true; boot {host[-1]} {host}'
        commands.run("bash", "-ec", script, CHAOS / "manual/machines.sh")


@contextmanager
def pool(task: str, *, may_fail: bool = False) -> Iterator[None]:
    """Go's database/sql writes through the proxy, and never retries. No committed row may be missing afterwards."""
    password = execute(HOME, "cat /etc/regent/app").stdout.strip()
    login = f"DB_ENGINE={ENGINE} DB_HOST=127.0.0.1 DB_PORT=6000 DB_USER=app DB_PASSWORD={password} DB_NAME=app DB_TLS=true"
    command = f"nsenter --target {init_pid(HOME)} --net env {login} WORKERS=3 FIRST_ID={time.time_ns() // 1000}".split()
    with tempfile.NamedTemporaryFile() as log, subprocess.Popen([*command, os.environ["STOCK_POOL"]], stdout=log) as process:

        def requests() -> list[list[str]]:
            return [line.split(maxsplit=3) for line in Path(log.name).read_text().split("\n")[:-1]]

        def wait_for_commits() -> None:
            seen = len(requests())
            wait_for("a commit of each worker", lambda: len({r[0] for r in requests()[seen:] if r[3] == "committed"}) == 3, 120)

        try:
            wait_for_commits()
            yield
            wait_for_commits()
        finally:
            process.kill()
        ended = requests()
    committed, errors = [r for r in ended if r[3] == "committed"], [r[3] for r in ended if r[3] != "committed"]
    gap = max(int(later[2]) - int(earlier[2]) for earlier, later in pairwise(committed))
    step(f"{task}: {len(committed)} commits, {len(errors)} errors, longest gap {gap / 1000:.1f} s")
    assert {r[1] for r in committed} <= set(sql("SELECT id FROM regent_apps").split())
    assert may_fail or not errors, errors
