"""Situations in which a restore could miss its target, fail on one odd object, or keep quiet."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import Cluster
from commands import Failed, wait_for
from judge import assert_same, contents
from machine import ENGINE, POSTGRES

postgres = pytest.mark.engines("postgres")
family = pytest.mark.engines("mysql", "mariadb")


@postgres
def test_the_point_before_a_drop_database_has_the_database(cluster):
    db = cluster.db
    db.sql("CREATE DATABASE d3")
    db.sql("CREATE TABLE t AS SELECT generate_series(1, 1000)", "d3")
    before = contents(db, "d3")
    start = db.sql("CREATE EXTENSION pg_walinspect; SELECT pg_current_wal_flush_lsn(); DROP DATABASE d3")
    cluster.archived()
    records = f"pg_get_wal_records_info('{start}', pg_current_wal_flush_lsn())"
    xid = db.sql(f"SELECT xid FROM {records} WHERE resource_manager = 'Database'")
    cluster.restore(f"--before={xid}", "--only=d3", "--as=d3")
    assert_same(before, contents(db, "d3"))


@postgres
def test_a_materialized_view_is_not_called_missing(cluster):
    cluster.db.sql("CREATE MATERIALIZED VIEW sums AS SELECT 1")
    with pytest.raises(Failed, match="is a view or a materialized view: restore its database"):
        cluster.restore(f"--at={cluster.archived()}", "--only=app.sums")


@postgres
def test_an_invalid_database_and_a_prepared_transaction_block_nothing_and_are_named(cluster, new):
    db = cluster.db
    db.sql("CREATE DATABASE junk; UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'junk'")
    db.sql("CREATE UNLOGGED TABLE cache AS SELECT 1; CREATE TABLE k AS SELECT 7; BEGIN; TRUNCATE k; PREPARE TRANSACTION 'q'")
    cluster.back_up()
    at = f"--at={cluster.archived()}"
    db.sql("COMMIT PREPARED 'q'")
    cluster.restore(at, "--only=app.k")
    assert db.sql("TABLE public_restored.k") == "7"
    assert "Left out: the contents of public_restored.cache" in cluster.restore(at, "--only=app.cache")
    output = new.restore_from(cluster, at)
    assert all(note in output for note in ("junk is invalid", "ROLLBACK PREPARED 'q'", "public.cache is unlogged"))


def test_the_target_is_the_commit_time_whatever_a_session_claims(cluster):
    db, admin = cluster.db, cluster.first.admin()
    claim = {
        "postgres": "",
        "mariadb": "SET timestamp = UNIX_TIMESTAMP() + {};",
        "mysql": "SET original_commit_timestamp = (UNIX_TIMESTAMP() + {}) * 1000000;",
    }[ENGINE].format
    db.sql("CREATE TABLE timed (id int PRIMARY KEY, w text)")
    for seconds in (86400 * 30, 9, 0):
        admin.sql(f"{claim(seconds)} INSERT INTO timed VALUES ({seconds}, 'good')")
    sleeps = (
        "pg_stat_activity WHERE wait_event = 'PgSleep'"
        if POSTGRES
        else "information_schema.PROCESSLIST WHERE STATE = 'User sleep'"
    )
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(admin.sql, f"{claim(-86400)} UPDATE timed SET w = CONCAT('bad', {'pg_' * POSTGRES}sleep(1.5))")
        at = wait_for("the long statement", lambda: admin.sql(f"SELECT 1 FROM {sleeps}") and db.now())
        slow.result()
    cluster.archived()
    cluster.restore(f"--at={at}", "--only=app.timed", "--as=at_target")
    assert db.lines("SELECT w FROM at_target.timed") == ["good"] * 3


@pytest.fixture
def with_memory_table():
    with Cluster() as cluster:
        cluster.database["server_settings"] = {"disabled_storage_engines": "FEDERATED"} if ENGINE == "mysql" else {}
        cluster.start().db.sql(
            "CREATE TABLE mem (id INT PRIMARY KEY, x INT) ENGINE = MEMORY; INSERT INTO mem VALUES (1, 1), (2, 2); "
            "CREATE TABLE t (id serial PRIMARY KEY, x INT)"
        )
        cluster.wait_for_base()
        cluster.back_up()
        yield cluster


@family
def test_a_memory_table_does_not_block_the_replay(with_memory_table):
    cluster, db, inserts = with_memory_table, with_memory_table.db, "INSERT INTO t (x) VALUES (7);" * 200
    db.sql(f"{inserts} UPDATE mem SET x = 3; {inserts} DELETE FROM mem WHERE id = 2; INSERT INTO t (x) SELECT x FROM mem")
    db.sql("ALTER TABLE mem ENGINE = InnoDB; UPDATE mem SET x = 4")
    output = cluster.restore(f"--at={cluster.archived()}", "--only=app.t", "--as=copy")
    assert re.search("MEMORY table app.mem that no backup has.*app.mem was a MEMORY table", output, re.DOTALL)
    assert db.sql("SELECT * FROM copy.t") == db.sql("SELECT * FROM t")


@family
def test_a_memory_table_does_not_hide_a_missing_row_of_another(with_memory_table):
    cluster, admin = with_memory_table, with_memory_table.first.admin()
    at = cluster.archived()
    admin.sql("SET sql_log_bin = 0; INSERT INTO t VALUES (1, 1); SET sql_log_bin = 1; UPDATE t SET x = 2")
    with pytest.raises(Failed, match=r"cannot be replayed.*app.t;"):
        cluster.restore(f"--at={cluster.archived()}", "--only=app.t", "--as=copy")
    with Cluster(backups=False) as new:
        new.database = cluster.database
        assert "app.mem is a MEMORY table" in new.restore_from(cluster, f"--at={at}")


@family
def test_events_keep_their_status_or_are_held_and_prepared_transactions_are_named(cluster, new):
    db, statuses = cluster.db, "SELECT EVENT_NAME, STATUS FROM information_schema.EVENTS ORDER BY 1"
    db.sql("CREATE DATABASE s; CREATE TABLE s.t (n INT)")
    for name, status in (("paused", "DISABLE"), ("purges", "ENABLE")):
        db.sql(f"CREATE EVENT s.{name} ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' {status} DO DELETE FROM s.t")
    db.sql("XA START 'q'; INSERT INTO s.t VALUES (1); XA END 'q'; XA PREPARE 'q'")
    at, before = f"--at={cluster.archived()}", db.sql(statuses)
    db.sql("XA COMMIT 'q'; DROP DATABASE s")
    output = new.restore_from(cluster, at, "--hold-events")
    assert "event s.purges is disabled" in output
    assert new.start().db.lines(statuses) == ["paused\tDISABLED", "purges\tDISABLED"]
    assert new.db.sql(re.search(r"(XA COMMIT .*) or", output)[1] + "; SELECT n FROM s.t") == "1"
    assert "event s.purges is disabled" in cluster.restore(at, "--only=s", "--as=s", "--hold-events")
    assert db.sql(f"{statuses}; DROP DATABASE s") == new.db.sql(statuses)
    assert "event s.purges runs" in cluster.restore(at, "--only=s", "--as=s")
    assert db.sql(statuses) == before


@postgres
def test_a_scheduled_drill_finds_a_damaged_log_and_turns_the_status_red():
    with Cluster() as cluster:
        cluster.config["backup"]["drill_at"] = "* * * * *"
        cluster.start().wait_for_base()
        cluster.archived()
        piece = max(cluster.store.glob("*/*/log/*/*[0-9]"))
        cluster.archived()
        whole = piece.read_bytes()
        piece.write_bytes(whole[:-5])
        name = f"log/{piece.parent.name}/{piece.name}"
        wait_for("the failed drill", lambda: name in cluster.ctl("list").partition("drill failed on m1: ")[2])
        with pytest.raises(Failed, match=name):
            cluster.ctl("backup", "status")
        piece.write_bytes(whole)
        assert " 0 damaged" in cluster.first.regent("repository", "scrub")
        assert "restore drill compared no rows" in wait_for("a good status", lambda: cluster.ctl("backup", "status"))


@postgres
def test_a_server_without_its_settings_file_is_a_standing_warning():
    with Cluster(backups=False) as cluster:
        with (cluster.start().first.data / "postgresql.conf").open("a") as file:
            file.write("no_such_setting = 1\n")
        cluster.restart()
        wait_for("the warning", lambda: "runs without postgresql.conf" in cluster.ctl("list"))


@family
def test_a_disabled_event_stays_disabled_after_a_switchover_and_in_the_backup_of_a_replica():
    def assert_statuses(db):
        statuses = "SELECT EVENT_NAME, STATUS FROM information_schema.EVENTS ORDER BY 1"
        wait_for("the primary to resume its events", lambda: "SIDE_DISABLED" not in db.sql(statuses))
        assert db.lines(statuses) == ["Päu'sed\tDISABLED", "runs\tENABLED"]

    with Cluster(members=2) as cluster, Cluster(backups=False) as new:
        cluster.start().wait_for_base()
        for name in ("Päu'sed", "runs"):
            cluster.db.sql(f"CREATE EVENT `{name}` ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DISABLE DO SELECT 1")
        former = cluster.primary()
        cluster.ctl("switchover", "--yes")
        cluster.wait_healthy()
        former.regent("backup")
        cluster.db.sql("ALTER EVENT runs ENABLE")
        at = cluster.archived()
        assert_statuses(cluster.db)
        new.restore_from(cluster, f"--at={at}")
        assert_statuses(new.start().db)


@family
def test_before_takes_one_transaction_that_the_log_has(cluster):
    db = cluster.db
    db.sql("CREATE TABLE cut (n INT); INSERT INTO cut VALUES (1)")
    if ENGINE == "mysql":
        gtid = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1"
        claim, wrong = f"gtid_next = '{gtid}'", f"{gtid}-2"
    else:
        server = db.sql("SELECT @@server_id")
        gtid, claim, wrong = f"0-{server}-900000", "gtid_seq_no = 900000", f"0-{server}-899999"
    cluster.first.admin().sql(f"SET {claim}; DELETE FROM cut")
    cluster.archived()
    with pytest.raises(Failed, match="or several" if ENGINE == "mysql" else "has no transaction"):
        cluster.restore(f"--before={wrong}", "--only=app.cut")
    cluster.restore(f"--before={gtid}", "--only=app.cut")
    assert db.sql("SELECT n FROM app_restored.cut") == "1"
