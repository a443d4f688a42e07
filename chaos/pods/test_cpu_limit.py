"""A Database with default timings under a CPU limit, and without a quorum. The load lasts LOAD_SECONDS (default 600)."""

import os
import subprocess
import time
from contextlib import contextmanager

from commands import CHAOS, error_of, run, step, wait_for, wait_for_answer
from database import Database
from kubernetes import ENGINE, POSTGRES, PROD, install_regent
from statefulset import CREATE_ORDERS, SERVER_PORT

LIMIT = "200m"
QUERIES = 40
# Each would need days, and needs neither memory nor disk. With JIT, 40 PostgreSQL backends exceed the pod's memory limit.
HEAVY = (
    "SET jit = off; SELECT max(md5(n::text)) FROM (SELECT generate_series(1, 1000000000000) AS n) AS heavy;"
    if POSTGRES
    else "SELECT BENCHMARK(1000000000000, SHA2(RAND(), 512)) AS heavy;"
)
RUNNING = (
    "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT max%heavy%'"
    if POSTGRES
    else "SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'SELECT BENCHMARK%'"
)


def create(cpu_limit=None):
    install_regent(databases={"enabled": True})
    PROD.create()
    if cpu_limit:
        # The agent has a limit of its own, so this default applies to the database container.
        PROD.apply("v1", "LimitRange", "cpu", spec={"limits": [{"type": "Container", "default": {"cpu": cpu_limit}}]})
    shop = Database().create(members=3, backup={"store": "none"})
    shop.wait_for_condition("Redundant", 900)
    shop.wait_until_ready()
    return shop


def client(shop):
    """Runs outside the pod, so that it takes nothing of the CPU limit."""
    root = run(CHAOS / "rootfs/build.sh", ENGINE, quiet=True).strip()
    command = shop.login("app").client(SERVER_PORT, PROD.field("service/shop-primary", ".spec.clusterIP"))
    # A login is slow on a throttled server.
    return ["chroot", root, *(arg.replace("TIMEOUT=5", "TIMEOUT=120").replace("timeout=5", "timeout=120") for arg in command)]


@contextmanager
def sessions(command, count):
    """Logs in all of them before the load begins."""
    opened = []
    try:
        for _ in range(count):
            opened.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0))
            os.set_blocking(opened[-1].stdout.fileno(), False)
            assert ask(opened[-1], "SELECT 1") == "1"
        yield opened
    finally:
        for session in opened:
            session.kill()
            session.wait(30)


def ask(session, statement):
    def answer():
        assert session.poll() is None, "the session has ended"
        return session.stdout.read(4096)

    session.stdin.write(f"{statement};\n".encode())
    return wait_for(f"the answer to {statement}", answer, pause=0.05).decode().strip()


def test_heavy_queries_under_a_cpu_limit_keep_the_primary():
    shop = create(LIMIT)
    pod = shop.status()["serving"]
    assert PROD.field(f"pod/{pod}", '.spec.containers[?(@.name=="database")].resources.limits.cpu') == LIMIT
    shop.sql(CREATE_ORDERS)
    before = shop.ctl_json("list")
    with sessions(client(shop), QUERIES + 1) as (observer, *heavy):
        for session in heavy:
            session.stdin.write(f"{HEAVY}\n".encode())
        wait_for_answer(str(QUERIES), lambda: ask(observer, RUNNING))
        step(f"{QUERIES} queries run on {pod}")
        seconds = int(os.environ.get("LOAD_SECONDS", "600"))
        end = time.monotonic() + seconds

        def has_lasted():
            view = shop.ctl_json("list")
            assert (view["primary"], view["epoch"]) == (before["primary"], before["epoch"]), view["history"][-1]
            assert all(session.poll() is None for session in heavy), "a heavy query lost its session"
            return time.monotonic() >= end

        wait_for("the end of the load", has_lasted, seconds + 120, pause=5)
        # The clients never reconnect, so this is still the same server process.
        assert ask(observer, RUNNING) == str(QUERIES)
        assert ask(observer, "INSERT INTO orders VALUES (1); SELECT count(*) FROM orders") == "1"


def test_quorum_loss_is_not_serving():
    def serving():
        condition = next(one for one in shop.status()["conditions"] if one["type"] == "Serving")
        return condition["status"], all(text in condition.get("message", "") for text in ("quorum is lost", "regentctl recover"))

    shop = create()
    replicas = {pod["metadata"]["name"] for pod in shop.pods()} - {shop.status()["serving"]}
    nodes = PROD.kubectl("get", "nodes", "--output=name").split()
    # Stopping the replicas' nodes could stop the controller too.
    PROD.kubectl("cordon", *nodes)
    try:
        for pod in replicas:
            PROD.kill_pod(pod)
        wait_for_answer(("False", True), serving)
        assert shop.status()["serving"] == "none"
        assert "[QuorumLost]" in error_of(lambda: shop.ctl("list", "--serving"))
    finally:
        PROD.kubectl("uncordon", *nodes)
    shop.wait_until_ready()
    shop.sql(CREATE_ORDERS)
