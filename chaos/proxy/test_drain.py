"""The operator's choices in a switchover, and the pause with SESSIONS sessions."""

import json
import resource
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cluster import SECRET, Cluster
from commands import error_of, run, step, wait_for
from figures import positive
from machine import POSTGRES
from proxy import Proxy, switch_over, wait_for_replicas
from session import LOCK, SERVER_ID, SERVER_PORT, SET_TENANT, SLEEP, TENANT, Session, background, closed_for
from workload import repeating

SESSIONS, BUSY = positive("SESSIONS", 200), 50


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, backups=False) as cluster:
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        cluster.database["server_settings"] = {"max_connections": str(SESSIONS + 100)}
        cluster.config["drain_ms"] = 200
        Session(cluster.start().primary().ports["database"], "CREATE TABLE log (id serial PRIMARY KEY, n int)").close()
        yield cluster


@pytest.fixture
def proxy(cluster):
    wait_for_replicas(cluster)
    with Proxy(cluster, "--name=web") as proxy:
        yield proxy


def test_the_dry_run_predicts_the_count_in_the_result(cluster, proxy):
    sessions = [Session(proxy.port, setup) for setup in (LOCK.format(1), "BEGIN", "CREATE TEMPORARY TABLE t (n int)", SET_TENANT)]
    assert "4 sessions, 3 cannot move" in cluster.ctl("switchover", "--dry-run")
    assert ", 3 closed" in cluster.ctl("switchover", "--yes")
    assert sessions[3].value(TENANT) == "a"
    wait_for_replicas(cluster)
    assert "1 session, 0 closed" in cluster.ctl("switchover", "--yes")


def test_keep_sessions_aborts_unless_forced(cluster, proxy, request):
    locker = Session(proxy.port, LOCK.format(2))
    request.addfinalizer(lambda: cluster.ctl("config", "unset", "switchover"))
    cluster.ctl("config", "set", "switchover.keep_sessions=true")
    assert "would abort" in error_of(lambda: cluster.ctl("switchover", "--dry-run"))
    assert f"session {locker.first_id} because it holds a lock" in error_of(lambda: switch_over(cluster))
    assert locker.value(SERVER_ID) == locker.first_id
    switch_over(cluster, "--force")
    with closed_for("lock"):
        locker.value("1")


def test_keep_sessions_remembers_a_frozen_proxy(cluster, proxy):
    session = Session(proxy.port)
    proxy.process.send_signal(signal.SIGSTOP)
    for _ in range(2):
        assert "does not answer" in error_of(lambda: switch_over(cluster, "--keep-sessions"))
    proxy.process.send_signal(signal.SIGCONT)
    assert session.value(SERVER_ID) == session.first_id
    wait_for("the proxy's answer", lambda: cluster.ctl("switchover", "--dry-run", "--keep-sessions"), seconds=30)


def test_an_obstacle_that_appears_after_the_survey_aborts_the_drain(cluster, proxy):
    slow, other = Session(proxy.port, "BEGIN"), Session(proxy.port)
    switching = background(error_of, lambda: cluster.ctl("switchover", "--yes", "--keep-sessions", "--drain-timeout=20s"))
    # The survey waits for this transaction, and does not ask a newer session.
    slow.value(f"{SLEEP}(3)")
    late = Session(proxy.port, LOCK.format(3))
    slow.sql("COMMIT")
    assert "[SessionsWouldClose]" in switching.result(60)
    assert all(session.value(SERVER_ID) == session.first_id for session in (slow, other, late))


def test_a_long_drain_outlasts_the_leaders_timeout(cluster, proxy):
    session = Session(proxy.port)
    query = background(session.value, f"{SLEEP}(8)")
    switch_over(cluster, "--drain-timeout=15s")
    query.result(60)
    assert session.value(SERVER_PORT) == cluster.primary().ports["database"]


def write_until(stopped, session):
    """Returns the duration of each request."""
    waits, cursor = [], session.driver.cursor()
    while not stopped.wait(0.2):
        began = time.monotonic()
        cursor.execute("INSERT INTO log (n) VALUES (1)")
        waits.append(time.monotonic() - began)
    return waits


def all_have_moved(cluster, proxy):
    assert proxy.metric("closed_sessions_total") == 0
    sessions = "pg_stat_activity WHERE usename" if POSTGRES else "information_schema.processlist WHERE user"
    return int(cluster.db.sql(f"SELECT count(*) FROM {sessions} = 'app'")) >= proxy.metric("sessions")


@pytest.mark.parametrize("count", [BUSY, SESSIONS])
def test_idle_sessions_survive_beside_busy_ones(cluster, proxy, count):
    sessions, longest_ms = [Session(proxy.port, SET_TENANT) for _ in range(count)], []
    for _ in range(positive("ROUNDS", 1)):
        stopped = threading.Event()
        cluster.db.sql("DELETE FROM log")
        with ThreadPoolExecutor(BUSY) as pool:
            writers = [pool.submit(write_until, stopped, session) for session in sessions[:BUSY]]
            try:
                wait_for("the writers", lambda: int(cluster.db.sql("SELECT count(*) FROM log")) > 5 * BUSY)
                began = time.monotonic()
                phases = switch_over(cluster)["phases_ms"]
                step(
                    f"the switchover took {time.monotonic() - began:.1f} s: { {name: round(ms) for name, ms in phases.items()} }"
                )
                wait_for("the idle sessions", lambda: all_have_moved(cluster, proxy), seconds=60 + count / 2)
            finally:
                stopped.set()
        waits = [wait for writer in writers for wait in writer.result()]
        assert cluster.db.sql("SELECT count(*) FROM log") == str(len(waits))
        longest_ms.append(round(1000 * max(waits)))
    step(f"{count} sessions, {BUSY} of them busy: the longest request of each switchover took {longest_ms} ms")
    assert {session.value(TENANT) for session in sessions} == {"a"}


@pytest.mark.engines("postgres")
@pytest.mark.parametrize(
    "reader",
    [
        "POLICY own ON docs USING (tenant = {})",
        "VIEW own AS SELECT * FROM docs WHERE tenant = {}",
        "TRIGGER own BEFORE UPDATE ON docs FOR EACH ROW WHEN (new.tenant = {})"
        " EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    ],
    ids=["policy", "view", "trigger"],
)
def test_a_locked_table_does_not_close_other_sessions(cluster, proxy, reader):
    table = "DROP TABLE IF EXISTS docs CASCADE; CREATE TABLE docs (tenant text)"
    # Only this object tells the proxy the setting's name.
    locker = Session(proxy.port, table, "CREATE " + reader.format("current_setting('hidden.tenant')"), "BEGIN; LOCK TABLE docs")
    idle = Session(proxy.port, "DO $$BEGIN EXECUTE reverse('a = tnanet.neddih TES'); END$$")
    switch_over(cluster)
    assert idle.value("current_setting('hidden.tenant')") == "a"
    locker.close()


# Last, because the agents remember this proxy as silent, which would abort a later switchover that keeps sessions.
def test_a_proxy_that_never_reports_only_delays_a_switchover(cluster):
    urls = [f"https://127.0.0.1:{member.ports['api']}/proxy/watch" for member in cluster.members]
    body = json.dumps({"proxy": 1, "name": "mute", "seen": None, "maintenance": True})
    watch = ("curl", "-fsSk", "--noproxy", "*", "--oauth2-bearer", Path(SECRET).read_text().strip(), "-d", body, *urls)
    with repeating(lambda: run(*watch), lambda: 0.2):
        wait_for("the registration", lambda: "mute" in cluster.ctl("switchover", "--dry-run", "--drain-timeout=1s"))
        switch_over(cluster, "--force")
