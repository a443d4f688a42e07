"""The same faults, if they last, end in a failover with one writer and no acknowledged row lost."""

import time

import pytest
from commands import step, wait_for
from host_cluster import ROUTER, started


@pytest.fixture(scope="module")
def cluster():
    with started(3) as cluster:
        yield cluster


def promotion_has_served(cluster, epoch):
    view = cluster.view()
    return view["epoch"] > epoch and view["phase"] == "serving"


@pytest.mark.parametrize("case", ["sync-crash", "sync-pause", "sync-net", "sync-disk", "sync-agent", "async-net", "async-agent"])
def test_fails_over(cluster, case):
    durability, kind = case.split("-")
    cluster.set_durability(durability)
    old = cluster.wait_healthy()
    epoch, old_server = cluster.view()["epoch"], cluster.servers()[old.number - 1]
    direct, routed = cluster.writer(old), cluster.writer(next(host for host in cluster.hosts if host != old), ROUTER)
    with direct.running(), routed.running():
        with getattr(old, kind)():
            began = time.monotonic()
            wait_for("the router to close its session", lambda: routed.connections > 1, 60, pause=0.02)
            routed.wait_for_progress()
            step(f"{case}: a write succeeded {time.monotonic() - began:.2f} s after the fault began")
            acknowledged = len(direct.answers)
            wait_for("the failover", lambda: promotion_has_served(cluster, epoch), 60)
        new = cluster.wait_healthy()
    assert new != old and cluster.view()["epoch"] == epoch + 1, cluster.ctl("history")
    assert cluster.servers()[old.number - 1] != old_server
    # A paused host can still deliver the reply to one earlier commit. The row check covers it.
    assert len(direct.answers) <= acknowledged + (kind == "pause"), "the old primary acknowledged a write after the failover"
    if durability != "async":
        for writer in (direct, routed):
            writer.check(cluster.client(new).sql)
