"""Members that stay slow keep their primary and its sessions, and still replace a primary whose host is lost.

SLOWNESS names other degrees, as in SLOWNESS='round_trip:800 blocking_flush:100'. SLOW_SECONDS is how long each lasts.
"""

import itertools
import os
import threading
import time
from contextlib import ExitStack

import pytest
from commands import error_of, step, wait_for
from host_cluster import ROUTER, SERVER, started
from slow_hosts import SlowHost
from test_transient import idle_transaction
from workload import Session, compare_rows

CASES = os.environ.get("SLOWNESS", "round_trip:400 frozen:400 neighbours:2 flush:300").split()
SECONDS = float(os.environ.get("SLOW_SECONDS", "120"))
COMMIT_GAP_MAX, REPLACEMENT_MAX = 5, 20


@pytest.fixture
def cluster():
    with started(3, host=SlowHost) as cluster:
        cluster.client(cluster.wait_healthy()).sql("CREATE TABLE routed (n int PRIMARY KEY)")
        yield cluster


def routed_writer(cluster, host):
    """One statement per commit, because each crosses the slow link."""
    numbers = itertools.count(host.number * 1_000_000)
    return Session(cluster.client(host, ROUTER).session, (f"INSERT INTO routed VALUES ({n}); SELECT {n};" for n in numbers), 0.05)


def longest_gap(sessions, began, ended):
    times = [began, *sorted(at for session in sessions for _, at in session.answers if began < at < ended), ended]
    return max(b - a for a, b in itertools.pairwise(times))


def seconds_to_replace(primary, writers):
    sessions = [writer.connections for writer in writers]
    with primary.lost():
        began = time.monotonic()

        def first_new_commit():
            """A router may still deliver a reply of the lost host, so only a new session counts."""
            new = [writer for writer, before in zip(writers, sessions, strict=True) if writer.connections > before]
            return any(writer.answers[-1][1] > writer.connected_at for writer in new)

        wait_for("a commit on a new primary", first_new_commit, 90, pause=0.05)
        return time.monotonic() - began


@pytest.mark.parametrize("case", CASES)
def test_slow_is_not_dead(cluster, case):
    kind, degree = case.split(":")
    primary = cluster.wait_healthy()
    servers, epoch, has_ended = cluster.servers(), cluster.view()["epoch"], threading.Event()
    direct, routed = cluster.writer(primary), {host: routed_writer(cluster, host) for host in cluster.hosts}
    sessions = [direct, *routed.values(), Session(cluster.client(primary).session, idle_transaction(has_ended), 0.5)]
    with ExitStack() as running:
        for session in sessions:
            running.enter_context(session.running())
        running.callback(has_ended.set)
        for host in cluster.hosts:
            running.enter_context(getattr(host, kind)(float(degree)))
        began = time.monotonic()
        time.sleep(SECONDS)
        writers, ended = [direct, *routed.values()], time.monotonic()
        gap, slowest = longest_gap(writers, began, ended), max(longest_gap([writer], began, ended) for writer in writers)
        step(f"{case}: longest gap between commits {gap:.1f} s, and {slowest:.1f} s in one session")
        assert slowest <= COMMIT_GAP_MAX
        has_ended.set()
        for session in sessions:
            session.wait_for_progress()
        assert cluster.servers() == servers, "a server was restarted"
        assert [session.connections for session in sessions] == [1] * len(sessions), "a session was lost"
        seconds = seconds_to_replace(primary, [writer for host, writer in routed.items() if host != primary])
        step(f"{case}: the lost primary was replaced after {seconds:.1f} s")
    successor = cluster.wait_healthy()
    assert successor != primary and cluster.view()["epoch"] == epoch + 1, cluster.ctl("history")
    assert seconds <= REPLACEMENT_MAX
    direct.check(cluster.client(successor).sql)
    acknowledged = [int(row) for writer in routed.values() for row, _ in writer.answers]
    assert not compare_rows(acknowledged, map(int, cluster.client(successor).lines("SELECT n FROM routed"))).lost


def test_async_switchover_of_a_slow_cluster_loses_nothing(cluster):
    cluster.set_durability("async")
    primary = cluster.wait_healthy()
    successor = next(host for host in cluster.hosts if host != primary)
    writer = cluster.writer(primary)
    with writer.running(), primary.flush(300), successor.round_trip(400):
        writer.wait_for_progress()
        if refusal := error_of(lambda: cluster.switch_over(successor)):
            step(refusal)
            assert "checkpoint has not finished" in refusal and writer.connections == 1
            # A second checkpoint starts when the first has ended.
            wait_for("a switchover", lambda: not error_of(lambda: cluster.switch_over(successor)))
    assert cluster.wait_healthy() == successor, cluster.ctl("history")
    writer.check(cluster.client(successor).sql)


def test_async_failover_waits_for_a_slow_replica_that_is_ahead(cluster):
    cluster.set_durability("async")
    primary = cluster.wait_healthy()
    behind, ahead = sorted(
        (host for host in cluster.hosts if host != primary), key=lambda host: host.number != int(cluster.view()["leader"])
    )
    writer = cluster.writer(primary)
    with behind.no_connections_to(SERVER):
        with writer.running():
            wait_for("100 rows", lambda: len(writer.answers) >= 100)
        last = f"SELECT count(*) FROM written WHERE n = {writer.answers[-1][0]}"
        wait_for("the last row on one replica", lambda: cluster.client(ahead).sql(last) == "1")
        with ahead.flush(700), primary.lost():
            wait_for("a failover", lambda: int(cluster.view()["primary"]) != primary.number)
    assert cluster.wait_healthy() == ahead, cluster.ctl("history")
    writer.check(cluster.client(ahead).sql)
