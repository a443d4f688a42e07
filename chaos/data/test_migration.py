"""Adoption, online migration and major upgrade."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import generate
import pytest
from client import Client
from cluster import Cluster
from commands import Failed, wait_for
from judge import assert_same, contents, rows
from machine import ENGINE, PASSWORD, POSTGRES, VERSION, VERSIONS, Install
from standalone import Standalone

OLDER, NEWER = VERSIONS[0], VERSIONS[-1]
if ENGINE == "mysql":
    # It moves only into the next series with long-term support.
    OLDER, NEWER = (OLDER, "8.4") if VERSION == OLDER else ("8.4", NEWER)
# The only types that pg_upgrade does not take.
NOT_UPGRADED = "aclitem regcollation regconfig regdictionary regnamespace regoper regoperator regproc regprocedure"


@contextmanager
def writer(db):
    """Keeps changing app.busy."""
    db.sql("CREATE TABLE busy (id int PRIMARY KEY, n int); INSERT INTO busy VALUES (1, 0)")
    step, stop = f"UPDATE busy SET n = n + 1; SELECT {'pg_' * POSTGRES}sleep(0.005);", threading.Event()
    with ThreadPoolExecutor() as pool:
        batches = pool.submit(lambda: [db.sql(step * 100) for _ in iter(stop.is_set, True)])
        try:
            yield
        finally:
            stop.set()
        assert len(batches.result()) * 100 == int(db.sql("SELECT n FROM busy"))


def follow(cluster, source):
    cluster.first.regent("move-in")
    with writer(source.db):
        cluster.first.start()
        wait_for("the copy", lambda: cluster.ctl("take-over", "--dry-run"), pause=2)


def cut_over(cluster):
    wait_for("the last changes", lambda: cluster.ctl("take-over", "--dry-run"))
    cluster.ctl("take-over", "--yes")
    cluster.wait_healthy()
    if POSTGRES:
        left = "SELECT count(*) FROM pg_shdescription WHERE classoid = 'pg_authid'::regclass AND description ~ 'taken|tidying'"
        wait_for("the end of the migration", lambda: cluster.db.sql(left) == "0")
    cluster.restart()


def rows_in_any_version(db, names):
    """MariaDB 11 gives other checksums for generated columns, and ends a current row in 2106. Those tables are read instead."""
    found = rows(contents(db, *names))
    if ENGINE == "mysql":
        return found
    read = {
        "computed": "* FROM computed",
        "prices": "id, row_start, price, LEAST(row_end, TIMESTAMP '2038-01-01 00:00:00') FROM prices FOR SYSTEM_TIME ALL",
        "dated": "id, s, a, z, LEAST(e, TIMESTAMP '2038-01-01 00:00:00') FROM dated FOR SYSTEM_TIME ALL",
    }
    found = [line for line in found if not line.startswith(tuple(f"rows of .{table}\t" for table in read))]
    return found + [line for query in read.values() for line in sorted(db.lines(f"SELECT {query}", "gen"))]


def adopt(cluster, source):
    cluster.database["server_settings_file"] = cluster.home / "server-settings.yaml"
    cluster.first.regent(*source.adoption(), "--stop")
    cluster.start()


def test_adoption_and_undo():
    with Standalone() as source, Cluster(backups=False) as cluster:
        names = generate.databases(source.db)
        before = contents(source.db, *names)
        if POSTGRES:
            cluster.database["client_rules_file"] = cluster.home / "client-rules.conf"
            source.db.sql("CREATE UNLOGGED SEQUENCE us; SELECT setval('us', 5000)")
            with pytest.raises(Failed, match=r"unlogged.*\bus\b"):
                adopt(cluster, source)
            source.db.sql("DROP SEQUENCE us")
        adopt(cluster, source)
        assert_same(before, contents(cluster.db, *names))
        cluster.stop()
        cluster.first.regent("adopt", "--undo", "--only-primary")
        source.start()
        assert_same(before, contents(source.db, *names))


def test_migration_into_the_same_version():
    with Standalone() as source, Cluster(backups=False) as cluster:
        names = generate.databases(source.db)
        before = contents(source.db, *names)
        cluster.config["move_in"] = source.migration()
        follow(cluster, source)
        assert_same(before, contents(source.db, *names))
        before += contents(source.db, "app")
        cut_over(cluster)
        assert_same(before, contents(cluster.db, *names, "app"))


@pytest.mark.engines("mysql", "mariadb")
def test_migration_into_a_later_version():
    with Standalone(Install(OLDER)) as source, Cluster(install=Install(NEWER), backups=False) as cluster:
        names = [*generate.databases(source.db), "app"]
        cluster.config["move_in"] = source.migration()
        follow(cluster, source)
        before = rows_in_any_version(source.db, names)
        cut_over(cluster)
        assert_same(before, rows_in_any_version(cluster.db, names))


@pytest.mark.engines("postgres")
def test_migration_by_logical_replication():
    with Standalone() as source, Cluster(install=Install(NEWER), backups=False) as cluster:
        names = [*generate.databases(source.db), "app"]
        cluster.config["move_in"] = source.migration() | {"logical": True}
        cluster.database["server_settings"] = {"max_logical_replication_workers": "6"}
        source.db.sql("CREATE TABLE j (a int, b json[]); ALTER TABLE j REPLICA IDENTITY FULL")
        with pytest.raises(Failed, match=r"(?s)equality.*public\.j\.b.*large objects"):
            cluster.first.regent("move-in")
        source.db.sql("ALTER TABLE j ADD PRIMARY KEY (a)")
        source.db.sql("SELECT lo_unlink(20000)", "gen")
        follow(cluster, source)

        tamper = "SET default_transaction_read_only = off; SET session_replication_role = replica; UPDATE type_float4 SET v = -v"
        cluster.first.admin().sql(tamper, "gen")
        cluster.restart()
        wait_for(
            "the difference", lambda: "differs from the source server in the rows of public.type_float4" in cluster.ctl("list")
        )
        with pytest.raises(Failed):
            cluster.ctl("take-over", "--yes")
        cluster.first.admin().sql(tamper, "gen")

        before = contents(Client(cluster.install, source.port), *names)
        cut_over(cluster)
        assert_same(before, contents(cluster.db, *names))


@pytest.mark.engines("postgres")
def test_major_upgrade_and_undo():
    old, new = (Install(version, beside=(NEWER, OLDER)) for version in (OLDER, NEWER))
    upgrade = ("upgrade", f"--to={new.server.removesuffix('/postgres')}")
    with (
        Standalone(old, "work_mem = 7MB\nvacuum_defer_cleanup_age = 10") as source,
        Cluster(install=old, backups=False) as cluster,
    ):
        adopt(cluster, source)
        db, names = Client(new, cluster.db.port), generate.databases(cluster.db)
        refused = [f"type_{name}" for name in NOT_UPGRADED.split()]
        with pytest.raises(Failed) as refusal:
            cluster.first.regent(*upgrade, "--rehearse")
        assert all(table in str(refusal.value) for table in refused)
        db.sql(f"DROP TABLE {', '.join(refused)}", "gen")
        before = contents(db, *names)

        with pytest.raises(Failed, match="vacuum_defer_cleanup_age"):
            cluster.first.regent(*upgrade, "--rehearse")
        settings = cluster.first.data / "postgresql.conf"
        settings.write_text(settings.read_text().replace("vacuum_defer", "#"))
        cluster.stop()
        cluster.first.regent(*upgrade)
        cluster.install = new
        cluster.start()
        assert_same(before, contents(db, *names))
        assert db.sql("SHOW work_mem") == "7MB"

        db.sql("DELETE FROM orders", "gen")
        cluster.stop()
        cluster.first.regent("upgrade", "--undo")
        cluster.install = old
        cluster.start()
        assert_same(before, contents(db, *names))


@pytest.mark.engines("postgres")
def test_a_subscription_loses_no_row_to_an_upgrade_or_its_undo():
    old, new = (Install(version, beside=(NEWER, OLDER)) for version in (OLDER, NEWER))
    with Standalone(old) as publisher, Cluster(install=old, backups=False) as cluster:

        def assert_all_arrive():
            last = publisher.db.sql("INSERT INTO t DEFAULT VALUES RETURNING id")
            wait_for("the last row", lambda: cluster.db.sql("SELECT max(id) FROM t") == last, 60)
            assert cluster.db.sql("SELECT count(*) FROM t") == last

        publisher.db.sql("CREATE TABLE t (id serial); CREATE PUBLICATION p FOR TABLE t")
        source = f"host=127.0.0.1 port={publisher.port} user=postgres password={PASSWORD} dbname=app"
        cluster.start().db.sql(f"CREATE TABLE t (id int); CREATE SUBSCRIPTION s CONNECTION '{source}' PUBLICATION p")
        wait_for("the table to be ready", lambda: cluster.db.sql("SELECT srsubstate FROM pg_subscription_rel") == "r")
        assert_all_arrive()
        for kept in (old, new):
            cluster.stop()
            publisher.db.sql("INSERT INTO t SELECT FROM generate_series(1, 100)")
            cluster.first.regent("upgrade", f"--to={new.server.removesuffix('/postgres')}")
            cluster.first.regent("upgrade", "--undo" if kept is old else "--done")
            cluster.install = kept
            cluster.start()
            assert_all_arrive()
