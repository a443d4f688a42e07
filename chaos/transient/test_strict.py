"""In `strict` mode, commits return as soon as a replica can have them, whatever was in progress, and never sooner."""

import os
import shutil
import signal
import time
from contextlib import ExitStack

import pytest
from commands import run, step, wait_for
from host_cluster import ROUTER, started


@pytest.fixture
def cluster():
    with started(3) as cluster:
        cluster.set_durability("strict")
        yield cluster


@pytest.mark.parametrize("sessions", [1, 4])
def test_replica_that_is_lost_just_after_a_switchover_stops_no_writes(cluster, sessions):
    former = cluster.wait_healthy()
    successor, third = (host for host in cluster.hosts if host != former)
    writers, epoch = [cluster.writer(successor, ROUTER) for _ in range(sessions)], cluster.view()["epoch"]
    with ExitStack() as running:
        for writer in writers:
            running.enter_context(writer.running())
        cluster.switch_over(successor)
        with third.lost():
            began = time.monotonic()
            wait_for(
                "commits on two members", lambda: all(writer.answers[-1][1] > began + 1 for writer in writers), 30, pause=0.1
            )
            step(f"commits returned after {time.monotonic() - began:.1f} s")
    assert cluster.wait_healthy() == successor and cluster.view()["epoch"] == epoch + 1
    for writer in writers:
        writer.check(cluster.client(successor).sql)


@pytest.mark.parametrize("keeps_directory", [False, True])
def test_replicas_whose_data_are_deleted_under_a_running_agent_are_recloned(cluster, keeps_directory):
    primary = cluster.wait_healthy()
    writer, servers = cluster.writer(primary), cluster.servers()
    with writer.running():
        for host in (host for host in cluster.hosts if host != primary):
            with host.server_stopped():
                run("find", host.volume / "data", "-mindepth", str(int(keeps_directory)), "-delete")
                os.kill(*servers[host.number - 1], signal.SIGKILL)
        wait_for("waiting commits", lambda: time.monotonic() - writer.answers[-1][1] > 1)
        writer.wait_for_progress()
    assert cluster.wait_healthy() == primary
    writer.check(cluster.client(primary).sql)


def test_both_replicas_are_recloned_while_commits_wait(cluster):
    primary = cluster.wait_healthy()
    replicas = [host for host in cluster.hosts if host != primary]
    writers = [cluster.writer(primary) for _ in range(4)]
    with ExitStack() as running:
        for writer in writers:
            running.enter_context(writer.running())
        with replicas[0].all_killed(), replicas[1].all_killed():
            for host in replicas:
                shutil.rmtree(host.volume / "data")
            wait_for("waiting commits", lambda: all(time.monotonic() - writer.answers[-1][1] > 1 for writer in writers))
            acknowledged, began = [len(writer.answers) for writer in writers], time.monotonic()

        def a_replica_runs():
            counts = [len(writer.answers) for writer in writers]
            runs = any(cluster.servers()[host.number - 1] for host in replicas)
            assert runs or counts == acknowledged, "a commit returned without a replica"
            return runs

        wait_for("a recloned replica", a_replica_runs, 120, pause=0.05)
        for writer in writers:
            writer.wait_for_progress()
        step(f"commits returned after {time.monotonic() - began:.1f} s")
    assert cluster.wait_healthy() == primary
    with primary.lost():
        wait_for("a failover", lambda: (view := cluster.view())["phase"] == "serving" and int(view["primary"]) != primary.number)
    for writer in writers:
        writer.check(cluster.client(cluster.wait_healthy()).sql)
