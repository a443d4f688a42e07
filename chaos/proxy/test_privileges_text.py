"""An ordinary account's definitions and messages stay text in a dump, and take bounded memory."""

import re
import socket
import struct
from contextlib import suppress
from pathlib import Path

import pytest
from cluster import Cluster
from machine import ENGINE
from proxy import Proxy, switch_over, wait_for_sync_set
from session import Session
from standalone import Standalone

# Each body is valid in its SQL mode. A client that reads it differently creates this table, quits or fails.
MARKER = "CREATE TABLE mysql.marker (n int)"
BODIES = [
    ("ANSI_QUOTES", f"""SELECT 1 AS "x\\", '" ;; {MARKER} ;; SELECT "' AS y"""),
    ("NO_BACKSLASH_ESCAPES", f"SELECT 'x\\', ' ;; {MARKER} ;; '"),
    ("", "SELECT /*+ \\q */ 1"),
    *[("MSSQL", f"SELECT 1 AS [x'] -- ' ;; {MARKER} ;; SELECT 1\n, 2 AS [a;;b\\q]")] * (ENGINE == "mariadb"),
]


def peak_mib(pid):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) // 1024


@pytest.mark.engines("mysql", "mariadb")
def test_a_routines_text_stays_text_in_every_sql_mode():
    with Cluster() as cluster, Standalone() as plain:
        cluster.start().wait_for_base()
        session, file = (Session(cluster.db.port), cluster.home / "app.sql")
        for number, (mode, body) in enumerate(BODIES):
            session.sql(f"SET sql_mode = '{mode}'")
            session.sql(f"CREATE PROCEDURE p{number}() {body}")
        cluster.restore(f"--at={cluster.archived()}", "--only=app", f"--into-file={file}")
        plain.db.sql("CREATE USER app; GRANT ALL ON app.* TO app")
        plain.db.sql(file.read_text())
        calls = "".join(f"CALL p{number}();" for number in range(len(BODIES)))
        assert plain.db.sql("SHOW TABLES LIKE 'marker'", "mysql") == ""
        assert plain.db.sql(calls) == cluster.db.sql(calls)


@pytest.mark.engines("mysql", "mariadb")
def test_large_definitions_fit_an_agents_memory():
    with Cluster(3, backups=False) as cluster, Proxy(cluster.start()) as proxy:
        session, agent = (Session(proxy.port), cluster.primary().process.pid)
        session.sql(f"CREATE PROCEDURE commas() SELECT '{',' * 7_000_000}'")
        for number in range(16):
            words = " ".join(f"{number:x}w{word:x}" for word in range(60_000))
            session.sql(f"CREATE PROCEDURE words{number}() SELECT '{words}'")
        wait_for_sync_set(cluster)
        before = peak_mib(agent)
        switch_over(cluster)
        assert peak_mib(agent) - before < 64


@pytest.mark.engines("postgres")
def test_pipelined_messages_fit_the_proxys_memory():
    with Cluster(backups=False) as cluster, Proxy(cluster.start()) as proxy:
        sessions, before = ([Session(proxy.port, tls=False) for _ in range(5)], peak_mib(proxy.process.pid))
        for session in sessions:
            session.send("SELECT pg_sleep(60)")
            with socket.fromfd(session.fileno(), socket.AF_INET, socket.SOCK_STREAM) as same, suppress(TimeoutError):
                same.settimeout(2)
                same.sendall(struct.pack(">cI", b"S", 4) * 4_000_000)
        assert peak_mib(proxy.process.pid) - before < 16


@pytest.mark.engines("postgres")
def test_a_pipeline_beyond_that_bound_gets_all_its_replies():
    with Cluster(backups=False) as cluster, Proxy(cluster.start()) as proxy:
        driver = Session(proxy.port).driver
        with driver.pipeline():
            cursors = [driver.execute("SELECT %s::int", [number]) for number in range(10_000)]
        assert [cursor.fetchone()[0] for cursor in cursors] == list(range(10_000))
