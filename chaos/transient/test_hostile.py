"""No statement or login of an application's account gets a server killed or recloned."""

import os
import socket
import struct
import time
from contextlib import ExitStack, contextmanager
from resource import RLIMIT_NOFILE, getrlimit, setrlimit

import pytest
from client import Client
from commands import error_of, identity, step, wait_for
from host_cluster import SERVER, open_session, started
from hosts import CLIENT
from machine import ENGINE, POSTGRES

# An unhealthy replica is killed after 26 s, and connections are counted every 30 s.
HOLD_SECONDS = 35
FORGED = (
    "could not find the database system global/pg_control"
    if POSTGRES
    else "prepared transactions! --tc-heuristic-recover Cannot boot server version"
)


def temporary_tables(rows, count):
    return "".join(f"CREATE TEMPORARY TABLE t{rows}_{n} AS {rows_of(rows)};\n" for n in range(count))


def rows_of(count):
    if POSTGRES:
        return f"SELECT repeat('x', 1000) FROM generate_series(1, {count})"
    digits = "(SELECT 1 a FROM information_schema.collations LIMIT 100)"
    return f"SELECT repeat('x', 1000) x FROM {digits} a, {digits} b, {digits} c LIMIT {count}"


FILL_VOLUME = temporary_tables(100_000, 12) + temporary_tables(10_000, 12) + temporary_tables(500, 30) + temporary_tables(5, 100)
# The statements of one session, and the resource that Regent must name if its probes miss it.
HOARDS = (
    {
        "locks": ("".join(f"SELECT pg_advisory_lock({n});\n" for n in range(30_000)), "lock table"),
        "temporary-space": (FILL_VOLUME, None),
    }
    if POSTGRES
    else {
        "prepared-statements": ("".join(f"PREPARE s{n} FROM 'SELECT 1';\n" for n in range(17_000)), "prepared statements"),
        "locks": ("".join(f"DO GET_LOCK('l{n}', 0);\n" for n in range(30_000)), None),
        "temporary-space": (FILL_VOLUME, None),
    }
)


@pytest.fixture(scope="module")
def cluster():
    # As under systemd. A server raises this to what it needs.
    setrlimit(RLIMIT_NOFILE, (1024, getrlimit(RLIMIT_NOFILE)[1]))
    with started(3, volume_size="1g") as cluster:
        yield cluster


def data_directories(cluster):
    """A reclone puts another directory in place."""
    return [identity(host.volume / "data") for host in cluster.hosts]


@contextmanager
def unharmed(cluster):
    primary = cluster.wait_healthy()
    before = cluster.servers(), data_directories(cluster), cluster.view()["epoch"]
    writer = cluster.writer(primary)
    with writer.running():
        yield primary
        writer.wait_for_progress()
    assert cluster.wait_healthy() == primary
    assert (cluster.servers(), data_directories(cluster), cluster.view()["epoch"]) == before
    writer.check(cluster.client(primary).sql)


def hold_and_expect(cluster, resource):
    time.sleep(HOLD_SECONDS)
    listed = cluster.ctl("list")
    step("; ".join(line.strip() for line in listed.splitlines() if "used up" in line))
    assert not resource or (f"used up the server's {resource}" in listed and f"@{CLIENT}" in listed), listed


@pytest.mark.parametrize("hoard", HOARDS)
def test_one_session_uses_up_a_resource(cluster, hoard):
    statements, resource = HOARDS[hoard]
    with unharmed(cluster), ExitStack() as sessions:
        for host in cluster.hosts:
            sessions.enter_context(open_session(cluster.client(host), statements))
        hold_and_expect(cluster, resource)


if ENGINE == "mariadb":

    def test_temporary_tables_use_up_the_open_files(cluster):
        """Only its temporary tables have files of their own. Further sessions take the last descriptors."""
        with unharmed(cluster) as primary, ExitStack() as sessions:
            client, (server,) = cluster.client(primary), cluster.servers()[primary.number - 1]
            limit = int(client.sql("SELECT @@open_files_limit"))
            tables = "".join(f"CREATE TEMPORARY TABLE t{n} (a int) ENGINE=MyISAM;\n" for n in range(limit // 2))
            sessions.enter_context(open_session(client, tables))
            wait_for("the limit", lambda: len(os.listdir(f"/proc/{server}/fd")) > limit - 10)
            for _ in range(20):
                sessions.enter_context(open_session(client))
            hold_and_expect(cluster, "open files")
            assert cluster.view()["sync"]["mode"] == "sync"


def test_sessions_use_up_the_connections(cluster):
    with unharmed(cluster) as primary, ExitStack() as sessions:
        client = cluster.client(primary)
        for _ in range(int(client.sql("SHOW max_connections" if POSTGRES else "SELECT @@max_connections"))):
            sessions.enter_context(open_session(client))
        wait_for("a refused connection", lambda: error_of(lambda: client.sql("SELECT 1")))
        hold_and_expect(cluster, "connection slots")


def write_into_the_log(cluster, host):
    """Needs no account."""
    if POSTGRES:
        fields = f"user\0app\0replication\0{FORGED}\n[1] FATAL:  {FORGED}\0\0".encode()
        with socket.create_connection((host.address, SERVER), timeout=10) as connection:
            connection.sendall(struct.pack("!II", len(fields) + 8, 3 << 16) + fields)
            connection.recv(1000)
    else:
        assert error_of(lambda: Client(cluster.install, SERVER, FORGED, host.address).sql("SELECT 1"))


def test_text_in_the_log_of_a_killed_server_is_no_verdict_on_its_data(cluster):
    primary, before = cluster.wait_healthy(), data_directories(cluster)
    replica = next(host for host in cluster.hosts if host != primary)
    (server,) = cluster.servers()[replica.number - 1]
    for _ in range(30):
        write_into_the_log(cluster, replica)
    with replica.server_stopped():
        wait_for("the hung server to be replaced", lambda: cluster.servers()[replica.number - 1] - {server})
    cluster.wait_healthy()
    assert data_directories(cluster) == before


if POSTGRES:

    @pytest.mark.parametrize(
        "attack", ["RAISE SQLSTATE 'XX001'", "PERFORM set_config('row_security', 'on', false); RETURN 1 / 0"]
    )
    def test_function_that_fails_on_one_member_is_no_verdict_on_its_data(cluster, attack):
        with unharmed(cluster) as primary:
            replica = next(host for host in cluster.hosts if host != primary)
            is_there = f"pg_is_in_recovery() AND current_setting('listen_addresses') LIKE '%{replica.address}%'"
            cluster.client(primary).sql(f"""DROP TABLE IF EXISTS u; CREATE TABLE u AS SELECT generate_series(1, 100) id;
                CREATE OR REPLACE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
                    AS $$ BEGIN IF {is_there} THEN {attack}; END IF; RETURN 1; END $$;
                CREATE INDEX ON u ((id + f(1)))""")
            error_of(lambda: cluster.ctl("verify", "--wait", "60s"))
            assert "DataMismatch" not in cluster.ctl("verify") + cluster.ctl("list")


@pytest.mark.parametrize("assignment", ["lease_ms=15000000", f"lease_ms={2**64 - 1}", "failover.serving_timeout_ms=999999999"])
def test_timing_that_would_prevent_its_own_correction_is_refused(cluster, assignment):
    with unharmed(cluster):
        before = cluster.ctl("config", "show")
        assert "is too long" in error_of(lambda: cluster.ctl("config", "set", assignment))
        assert cluster.ctl("config", "show") == before
