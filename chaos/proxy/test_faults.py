"""The proxy when a switchover is refused, a process dies, or no primary comes."""

import json
import os
import signal
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from cluster import Cluster
from commands import Failed, error_of, wait_for, wait_for_answer
from machine import POSTGRES, VERSIONS, Install
from proxy import Proxy, get, last_promotion, switch_over, wait_for_promotion, wait_for_replicas
from session import (
    ERRORS,
    LOCK,
    SERVER_ID,
    SERVER_PORT,
    SET_TENANT,
    SLEEP,
    TENANT,
    UNLOCK,
    Session,
    begin_drain,
    closed_for,
    outcome_unknown,
)


@pytest.fixture(scope="module")
def members():
    with Cluster(3, backups=False) as cluster:
        cluster.start().db.sql("CREATE TABLE log (n int); GRANT ALL ON log TO app")
        yield cluster


@pytest.fixture
def cluster(members):
    for member in members.members:
        if not member.process:
            member.start()
    members.wait_healthy()
    wait_for("a complete sync set", lambda: all(get(member.ports["api"], "/read-only-sync") for member in members.members))
    return members


@pytest.fixture
def proxy(cluster):
    with Proxy(cluster) as proxy:
        yield proxy


def process_tree(pid):
    """Parents come first."""
    yield pid
    for status in Path("/proc").glob("[0-9]*/status"):
        with suppress(FileNotFoundError, ProcessLookupError):
            if f"\nPPid:\t{pid}\n" in status.read_text():
                yield from process_tree(int(status.parent.name))


def signal_all(pids, number):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


def killer(member):
    """Finds the processes ahead of time, so that the kill falls within a drain."""
    pids = list(process_tree(member.process.pid))

    def kill():
        # A server that noticed the death of its parent would say goodbye to its clients.
        signal_all(pids, signal.SIGSTOP)
        signal_all(pids, signal.SIGKILL)
        member.stop()

    return kill


def replicas(cluster):
    primary = cluster.primary()
    return [member for member in cluster.members if member is not primary]


def crash_primary(cluster):
    primary, survivor = cluster.primary(), replicas(cluster)[0]
    epoch = last_promotion(primary)["epoch"]
    killer(primary)()
    wait_for_promotion(survivor, epoch)


def try_switchover(cluster, *flags):
    return error_of(lambda: cluster.ctl("switchover", "--yes", "--wait=5s", *flags))


def test_a_refused_switchover_cuts_nobody(cluster, proxy):
    setups = (LOCK.format(1), "CREATE TEMPORARY TABLE t (n int)", "BEGIN", "SELECT 1")
    sessions, target = [Session(proxy.port, SET_TENANT, setup) for setup in setups], replicas(cluster)[0]
    port = cluster.primary().ports["database"]
    if POSTGRES:
        # Only the preparation can refuse on PostgreSQL, so there is no drain.
        target.admin().sql("SELECT pg_wal_replay_pause()")
        cluster.db.sql("INSERT INTO log VALUES (0)")
        refusal = try_switchover(cluster, "--to", target.name)
        target.admin().sql("SELECT pg_wal_replay_resume()")
    else:
        blocker = Session(port, "LOCK TABLES log WRITE")
        switching, held = begin_drain(proxy, lambda: try_switchover(cluster, "--force"))
        assert held.result(60) == port
        refusal = switching.result(60)
        blocker.close()
    assert refusal
    for session in sessions:
        assert session.sql(f"SELECT {SERVER_PORT}, {SERVER_ID}, {TENANT}") == [(port, session.first_id, "a")]
    assert sessions[0].sql(UNLOCK.format(1)) == [(1,)]
    assert proxy.metric("closed_sessions_total") == proxy.metric("moved_sessions_total") == 0
    # The member reports the refusal until its next demotion.
    cluster.ctl("switchover", "--yes", "--to", target.name)
    assert sessions[0].sql(f"SELECT {SERVER_PORT}, {TENANT}") == [(target.ports["database"], "a")]


@pytest.mark.engines("mariadb")
def test_a_refused_switchover_cuts_nobody_if_no_agent_can_list_the_stored_programs(cluster, proxy):
    session = Session(proxy.port, "SELECT count(*) FROM log")
    with ExitStack() as locks:
        for member in cluster.members:
            locks.enter_context(member.admin().connected())("LOCK TABLES mysql.proc WRITE")
        assert try_switchover(cluster, "--force")
        assert session.sql(f"SELECT {SERVER_ID} FROM (SELECT count(*) FROM log) counted") == [(session.first_id,)]
    assert "Cannot list stored programs" in proxy.log.read_text()


def test_a_crash_fails_open_work_and_replays_nothing(cluster, proxy):
    idle, writer = Session(proxy.port, "INSERT INTO log VALUES (10)"), Session(proxy.port, "BEGIN; INSERT INTO log VALUES (11)")
    in_flight = Session(proxy.port).start_sleeping(idle, "INSERT INTO log SELECT 12 FROM (SELECT {}) AS pause")
    crash_primary(cluster)
    with outcome_unknown():
        in_flight.result(60)
    for session in (idle, writer):
        with pytest.raises(ERRORS):
            session.sql("COMMIT")
    fresh = Session(proxy.port, "INSERT INTO log VALUES (13)")
    assert fresh.sql("SELECT n FROM log WHERE n BETWEEN 10 AND 13 ORDER BY n") == [(10,), (13,)]
    assert proxy.metric("moved_sessions_total") == 0


def test_sessions_on_a_frozen_primary_are_closed(cluster, proxy):
    session, primary, survivor = Session(proxy.port), cluster.primary(), replicas(cluster)[0]
    epoch = last_promotion(primary)["epoch"]
    signal_all(list(process_tree(primary.process.pid)), signal.SIGSTOP)
    try:
        wait_for_promotion(survivor, epoch)
        wait_for_answer(1, lambda: proxy.metric("closed_sessions_total", reason="failover"), seconds=30)
        with closed_for("failover"):
            session.sql("SELECT 1")
    finally:
        killer(primary)()


@pytest.mark.parametrize("change", [switch_over, crash_primary])
def test_a_frozen_proxy_stops_no_change_of_primary(cluster, proxy, change):
    session = Session(proxy.port, SET_TENANT)
    proxy.process.send_signal(signal.SIGSTOP)
    change(cluster)
    primary = cluster.primary()
    Session(primary.ports["database"], "INSERT INTO log VALUES (20)")
    proxy.process.send_signal(signal.SIGCONT)
    with pytest.raises(ERRORS):
        session.sql("SELECT 1")
    wait_for_answer(last_promotion(primary)["epoch"], lambda: proxy.metric("epoch"), seconds=30)
    assert Session(proxy.port).value(SERVER_PORT) == primary.ports["database"]


@pytest.mark.parametrize("role", ["primary", "leader"])
def test_an_agent_that_dies_during_a_drain_leaves_nobody_held(cluster, proxy, role):
    def status():
        view = json.loads(cluster.ctl("list", "-o", "json"))
        return view["leader"] != view["primary"] and view

    victim = cluster.members[wait_for("a Raft leader apart from the primary", status)[role] - 1]
    blocker, epoch, kill_the_rest = Session(proxy.port, "BEGIN"), last_promotion(victim)["epoch"], killer(victim)
    switching, held = begin_drain(proxy, lambda: try_switchover(cluster))
    victim.process.kill()
    try:
        error = held.exception(60)
        if role == "primary":
            # The drain and the lease expire at about the same time, so the session may resume just before its server is fenced.
            assert not error or (isinstance(error, ERRORS) and "no_primary" not in str(error))
            wait_for_promotion(cluster.members[victim.number % 3], epoch)
        else:
            assert not error
        switching.result(120)
        wait_for_answer(0, lambda: proxy.metric("held_sessions"), seconds=20)
        blocker.close()
        Session(proxy.port, "INSERT INTO log VALUES (30)")
    finally:
        kill_the_rest()


def test_no_session_survives_a_possible_loss_of_commits(cluster, proxy):
    cluster.ctl("config", "set", "durability=async")
    try:
        blocker = Session(proxy.port, "BEGIN")
        kill = killer(cluster.primary())
        switching, held = begin_drain(proxy, lambda: try_switchover(cluster))
        kill()
        with closed_for("data_loss"):
            held.result(60)
        switching.result(120)
        blocker.close()
        assert proxy.metric("closed_sessions_total", reason="data_loss") == 1
    finally:
        cluster.ctl("config", "set", "durability=sync")


def test_a_dead_client_loses_its_lock_and_a_slow_reader_keeps_its_session(proxy):
    slow, dead, other = Session(proxy.port), Session(proxy.port, LOCK.format(7)), Session(proxy.port)
    if not POSTGRES:
        # The server's own limit for a slow reader is as long as the proxy's for a dead client.
        slow.sql("SET SESSION net_write_timeout = 600")
    slow.send("SELECT repeat('x', 15000000)")
    # Keepalive does not apply while a reply is unacknowledged. This one comes late, so the slow reader would time out first.
    dead.send(f"SELECT {SLEEP}(4)")
    dead.drop_incoming_packets()
    wait_for("the dead client's lock", lambda: other.value(LOCK.format(7).removeprefix("SELECT")), seconds=120, pause=0.5)
    assert len(slow.receive()) == 15_000_000


def test_sigterm_lets_an_open_transaction_commit(cluster, proxy):
    idle, writer = Session(proxy.port), Session(proxy.port, "BEGIN; INSERT INTO log VALUES (40)")
    proxy.process.terminate()
    wait_for_answer(1, lambda: proxy.metric("closed_sessions_total", reason="shutdown"), seconds=20)
    with closed_for("shutdown"):
        idle.sql("SELECT 1")
    with pytest.raises(Failed, match="503"):
        get(proxy.status_port, "/readyz")
    with pytest.raises(ERRORS, match="refused"):
        Session(proxy.port)
    writer.sql("INSERT INTO log VALUES (40)")
    writer.sql("COMMIT")
    assert proxy.process.wait(60) == 0
    assert cluster.db.sql("SELECT count(*) FROM log WHERE n = 40") == "2"


def test_sigterm_waits_no_longer_than_the_drain_timeout(cluster):
    with Proxy(cluster, "--drain-timeout=1s") as proxy:
        writer = Session(proxy.port, "BEGIN; INSERT INTO log VALUES (41)")
        proxy.process.terminate()
        assert proxy.process.wait(25) == 0
        with pytest.raises(ERRORS):
            writer.sql("COMMIT")
    assert cluster.db.sql("SELECT count(*) FROM log WHERE n = 41") == "0"


def test_a_hold_expires_if_no_primary_comes(cluster):
    with Proxy(cluster, "--hold-timeout=3s") as proxy:
        blocker = Session(proxy.port, "BEGIN")
        kills = [killer(member) for member in cluster.members]
        _, held = begin_drain(proxy, lambda: try_switchover(cluster))
        for kill in kills:
            kill()
        with closed_for("no_primary"):
            held.result(25)
        with pytest.raises(ERRORS, match=r"\[no_primary\]"):
            Session(proxy.port)
        blocker.close()
        wait_for_answer(2, lambda: proxy.metric("closed_sessions_total", reason="no_primary"), seconds=10)
        assert proxy.metric("held_sessions") == 0 and proxy.is_ready()


@pytest.mark.engines("mariadb")
def test_no_session_moves_to_another_major_version():
    with Cluster(3, Install(VERSIONS[0]), backups=False) as cluster, Proxy(cluster.start()) as proxy:
        cluster.install = Install(VERSIONS[-1])
        for member in replicas(cluster):
            member.stop()
            member.start()
            wait_for_replicas(cluster)
        session = Session(proxy.port)
        switch_over(cluster)
        with closed_for("major_version"):
            session.sql("SELECT 1")
        assert Session(proxy.port).value("VERSION()").startswith(VERSIONS[-1])
