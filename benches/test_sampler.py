"""Measures what `performance: true` costs under pgbench or sysbench. Run it with benches/sampler.sh.

Two one-member clusters, with and without sampling, take the load in turns. A difference of 1% in throughput is often below the
noise, so it also reads the sampler's CPU time from the scheduler. Clients bypass the router, whose threads the sampler runs on.
"""

import os
import re
import statistics
import time
from contextlib import suppress
from pathlib import Path

from client import Client
from cluster import Cluster
from commands import run, wait_for
from machine import ENGINE, PASSWORD, POSTGRES

CLIENTS = int(os.environ.get("CLIENTS", "16"))
ROUNDS = int(os.environ.get("ROUNDS", "5"))


def load(cluster: Cluster, prepare: bool = False) -> str:
    port = cluster.first.ports["database"]
    if POSTGRES:
        # Its --time includes the logins, which take much of a short turn.
        args = ["--initialize"] if prepare else ["--no-vacuum", "--select-only", f"--client={CLIENTS}", "--transactions=2000"]
        return Client(cluster.install, port, "app").tool("pgbench", *args, "dbname=app sslmode=disable")
    login = {"host": "127.0.0.1", "port": port, "user": "app", "password": PASSWORD, "db": "app"}
    args = ["prepare"] if prepare else [f"--threads={CLIENTS}", "--time=4", "run"]
    return run("sysbench", "oltp_read_only", *(f"--mysql-{name}={value}" for name, value in login.items()), *args)


def threads(pid: int) -> list[Path]:
    """Of a process and its descendants."""
    found = []
    for task in Path(f"/proc/{pid}/task").glob("*"):
        found += [task, *(each for child in read(task / "children").split() for each in threads(int(child)))]
    return found


def read(file: Path) -> str:
    with suppress(OSError):
        return file.read_text()
    return ""


def session_thread(cluster: Cluster) -> Path:
    """The server's thread or process that answers the sampler."""
    server, pattern = cluster.first.admin(), "CONCAT('%elapsed', '_ms%')"
    if POSTGRES:
        number = wait_for("a sample", lambda: server.sql(f"SELECT pid FROM pg_stat_activity WHERE query LIKE {pattern}"))
    else:
        lookup = {
            "mysql": "SELECT thread_os_id FROM performance_schema.threads WHERE processlist_id",
            "mariadb": "SELECT tid FROM information_schema.processlist WHERE id",
        }[ENGINE]
        lookup += f" IN (SELECT thread_id FROM mysql.general_log WHERE argument LIKE {pattern})"
        server.sql("SET GLOBAL log_output = 'TABLE', GLOBAL general_log = ON")
        number = wait_for("a sample", lambda: server.sql(lookup))
        server.sql("SET GLOBAL general_log = OFF")
    # The server has its own PID namespace, and comes after the agent in the list.
    return [task for task in threads(cluster.first.process.pid) if re.search(rf"NSpid:.*\t{number}\n", read(task / "status"))][-1]


def turn(cluster: Cluster, session: list[Path]) -> list[float]:
    """Transactions per second, and the CPU milliseconds per second of the agent's traffic threads and of `session`."""
    agent = [task for task in threads(cluster.first.process.pid) if read(task / "comm") == "router\n"]

    def cpu_ms() -> list[float]:
        return [sum(int(read(task / "schedstat").split()[0]) for task in tasks) / 1e6 for tasks in (agent, session)]

    before, started = cpu_ms(), time.monotonic()
    rate = float(re.findall(r"tps = ([\d.]+)" if POSTGRES else r"([\d.]+) per sec", load(cluster))[0])
    return [rate, *((end - start) / (time.monotonic() - started) for start, end in zip(before, cpu_ms(), strict=True))]


def test_overhead() -> None:
    with Cluster(backups=False) as off, Cluster(backups=False) as on:
        on.config["performance"] = True
        for cluster in (off, on):
            load(cluster.start(), prepare=True)
        session, turns = session_thread(on), {off: [], on: []}
        for number in range(ROUNDS):
            for cluster in (off, on) if number % 2 else (on, off):
                turns[cluster].append(turn(cluster, [session] if cluster is on else []))
    (rate_off, agent_off, _), (rate_on, agent_on, server) = (
        map(statistics.mean, zip(*each, strict=True)) for each in turns.values()
    )
    assert server > 0, "the sampler did not run"
    changes = [100 * (sampled[0] / plain[0] - 1) for plain, sampled in zip(turns[off], turns[on], strict=True)]
    agent, cores = agent_on - agent_off, len(os.sched_getaffinity(0))
    print(f"\n{ENGINE}, {CLIENTS} clients, {ROUNDS} rounds")
    print(f"throughput: {rate_off:.0f}/s off, {rate_on:.0f}/s on; per round {min(changes):+.1f}% to {max(changes):+.1f}%")
    print(
        f"sampler CPU: agent {agent:.2f} ms/s + server {server:.2f} ms/s = {(agent + server) / 10 / cores:.3f}% of {cores} cores"
    )
