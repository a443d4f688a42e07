"""What docs/connect/read-replicas.md promises about the proxy's read-only port."""

import threading
import time
from collections import Counter
from contextlib import contextmanager

import pytest
from cluster import Cluster
from commands import step, wait_for_answer
from machine import free_port
from proxy import Proxy, switch_over, wait_for_replicas
from session import ERRORS, LOCK, SERVER_PORT, SET_TENANT, TENANT, Session, background, closed_for

PORT = free_port()


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, backups=False) as cluster:
        Session(cluster.start().primary().ports["database"], "CREATE TABLE log (id serial PRIMARY KEY, n int)").close()
        yield cluster


@pytest.fixture
def proxy(cluster):
    wait_for_replicas(cluster)
    with Proxy(cluster, f"--read-only-listen=127.0.0.1:{PORT}", "--max-lag=3s") as proxy:
        wait_for_answer(2, lambda: proxy.metric("replicas"))
        yield proxy


@pytest.fixture
def sessions(proxy):
    return [Session(PORT, SET_TENANT) for _ in range(6)]


def replicas(cluster):
    primary = cluster.primary()
    return [member for member in cluster.members if member is not primary]


def wait_until_spread(sessions, members):
    expected = {member.ports["database"]: len(sessions) // len(members) for member in members}
    wait_for_answer(expected, lambda: Counter(session.value(SERVER_PORT) for session in sessions), seconds=40)
    assert {session.value(TENANT) for session in sessions} == {"a"}


@contextmanager
def reading(sessions):
    def read(session):
        longest = 0
        while not stopped.wait(0.02):
            began = time.monotonic()
            assert [session.sql(sql) for sql in ("BEGIN", f"SELECT count(*) * 0, {TENANT} FROM log", "COMMIT")][1] == [(0, "a")]
            longest = max(longest, time.monotonic() - began)
        return longest

    stopped = threading.Event()
    readers = [background(read, session) for session in sessions]
    try:
        yield
    finally:
        stopped.set()
    step(f"the longest read transaction took {1000 * max(reader.result(60) for reader in readers):.0f} ms")


def test_sessions_survive_a_rolling_restart_and_spread_again(cluster, proxy, sessions):
    wait_until_spread(sessions, replicas(cluster))
    with pytest.raises(ERRORS, match=r"read.only"):
        sessions[0].sql("INSERT INTO log (n) VALUES (0)")
    with reading(sessions[:4]):
        cluster.ctl("restart", "--yes")
    wait_until_spread(sessions, replicas(cluster))
    assert proxy.metric("closed_sessions_total") == 0


def test_the_primary_stands_in_while_no_replica_is_usable(cluster, proxy, sessions):
    stopped, other = replicas(cluster)
    with reading(sessions[:4]):
        stopped.stop()
        # The former primary admits no clients during its drain period.
        for target in (other, cluster.primary()):
            cluster.ctl("switchover", "--yes", "--to", target.name)
            wait_for_answer(1, lambda: proxy.metric("replicas"))
    wait_until_spread(sessions, [other])
    stopped.start()
    switch_over(cluster)
    wait_until_spread(sessions, replicas(cluster))


def test_sessions_leave_a_lagging_replica_and_return(cluster, proxy, sessions):
    locker = Session(PORT, LOCK.format(1))
    current, lagging = sorted(replicas(cluster), key=lambda member: member.ports["database"] == locker.value(SERVER_PORT))
    blocker = Session(lagging.ports["database"], "BEGIN; SELECT * FROM log")
    cluster.db.sql("ALTER TABLE log ADD added int; INSERT INTO log (n) VALUES (1)")
    wait_for_answer(1, lambda: proxy.metric("closed_sessions_total"), seconds=25)
    wait_until_spread(sessions, [current])
    with closed_for("lock", "its replica lags and it holds a lock "):
        locker.value("1")
    blocker.close()
    wait_until_spread(sessions, [current, lagging])
