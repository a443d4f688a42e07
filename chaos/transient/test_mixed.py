"""Operations one after another on one cluster, each with a fault in its middle. SEED chooses them, and STEPS says how many.

The repository is down for some runs of steps. Every tenth step is followed by a restore, which is judged by its contents.
"""

import json
import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from datetime import datetime

import commands
from host_cluster import ROUTER, ClusterWithBackups, started
from hosts import Host
from machine import ENGINE
from mixed_operations import NEED_REPOSITORY, OPERATIONS, Step, cancelled_restore
from test_interrupted import now

CONTENTS = "SELECT count(*), sum(n) FROM written UNION ALL SELECT count(*), sum(digest % 1000003 + balance) FROM balances"
RESTORE_INTERVAL = 10


def killed_server(cluster, host):
    for pid in cluster.servers()[host.number - 1]:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return nullcontext()


@contextmanager
def killed_archiver(_, host):
    host.kill("archiver")
    yield
    host.start("archiver")


def on_host(fault):
    return lambda _, host: fault(host)


FAULTS = {
    "killed server": killed_server,
    "killed archiver": killed_archiver,
    "killed agent": on_host(Host.agent),
    "lost host": on_host(Host.lost),
    "paused host": on_host(Host.pause),
    "partition": on_host(Host.net),
}


def wait_until_idle(cluster):
    commands.wait_for("the end of all operations", lambda: all(found["status"] != "running" for found in cluster.operations()))
    return cluster.wait_healthy()


def run_step(cluster, number, rng, writers):
    primary = wait_until_idle(cluster)
    target, other = rng.sample([host for host in cluster.hosts if host != primary], 2)
    step = Step(cluster, number, primary, target, max((found["id"] for found in cluster.operations()), default=0))
    operation, fault = rng.choice(list(OPERATIONS)), rng.choice(list(FAULTS))
    place, victim = rng.choice([("primary", primary), ("target", target), ("target", target), ("other", other)])
    delay, seconds = rng.uniform(0, OPERATIONS[operation]), rng.uniform(1, 12)
    is_down = rng.random() < (0.8 if step.is_repository_down else 0.3) and operation not in NEED_REPOSITORY
    cluster.bucket.mode = "Unavailable" if is_down else "Healthy"
    name = operation.__name__ + (" without the repository" if is_down else "")
    commands.step(f"{number}: {name}, and after {delay:.1f} s a {fault} ({place}) for {seconds:.0f} s")
    # Writes between a restore and its undo would be lost, as the manual says.
    routers = [] if operation is cancelled_restore else cluster.hosts
    new = [cluster.writer(host, ROUTER) for host in routers]
    with ExitStack() as running, ThreadPoolExecutor(1) as pool:
        for writer in new:
            running.enter_context(writer.running())
        check = pool.submit(operation, step)
        time.sleep(delay)
        with FAULTS[fault](cluster, victim):
            time.sleep(seconds)
        check.result()
        wait_until_idle(cluster)
        check.result()()
        for writer in new:
            writer.disconnect()
            writer.wait_for_progress()
    writers.extend(new)
    for writer in writers[-6:]:
        writer.check(cluster.client(wait_until_idle(cluster)).sql)


def restore_and_undo(cluster, moments):
    """Restores the last moment of each restorable period. Reclones during an outage may have left gaps."""

    def milliseconds(at):
        return datetime.fromisoformat(at).timestamp() * 1000

    def window():
        found = json.loads(cluster.ctl("backup", "status", "-o", "json"))["window"]
        return found if found and found[-1][1] > milliseconds(moments[-1][0]) else None

    cluster.bucket.mode = "Healthy"
    cluster.set_durability("sync")
    for start, end in commands.wait_for("a window up to the present", window, 600):
        for at, contents in [moment for moment in moments if start <= milliseconds(moment[0]) <= end][-1:]:
            commands.wait_for("the restore", lambda at=at: cluster.ctl("restore", "--at", at, "--yes"))
            assert cluster.client(cluster.wait_healthy()).sql(CONTENTS) == contents, at
            commands.step(f"the restore to {at} has the contents of that time")
            for option in ("--undo", "--done"):
                cluster.ctl("restore", option, "--yes")
                wait_until_idle(cluster)


def test_operations_with_faults():
    rng, writers, moments = random.Random(f"{os.environ['SEED']} {ENGINE}"), [], []
    with started(3, product=ClusterWithBackups) as cluster:
        for number in range(1, int(os.environ.get("STEPS", "30")) + 1):
            run_step(cluster, number, rng, writers)
            moments.append((now(), cluster.client(cluster.wait_healthy()).sql(CONTENTS)))
            if number % RESTORE_INTERVAL == 0:
                restore_and_undo(cluster, moments[-RESTORE_INTERVAL:])
        expected = cluster.client(cluster.wait_healthy()).sql(CONTENTS)
        for host in cluster.hosts:
            commands.wait_for_answer(expected, lambda host=host: cluster.client(host).sql(CONTENTS))
            for writer in writers:
                writer.check(cluster.client(host).sql)
        assert not any("panicked" in (host.home / "log").read_text(errors="replace") for host in cluster.hosts)
