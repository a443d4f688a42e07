"""`backup.method: stream`: backups of a busy server without a local copy."""

import itertools
import json
import os
import shutil
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import generate
import pytest
from cluster import Cluster
from commands import Failed, run, wait_for, wait_for_answer
from judge import assert_same, contents, rows
from machine import POSTGRES, directory
from test_isolation import create_outside

pytestmark = pytest.mark.engines("postgres", "mariadb")
NUMBERS = "generate_series(1, 2000) seq" if POSTGRES else "seq_1_to_2000"
OTHER_ENGINES = {} if POSTGRES else {"aria": "Aria", "refilled": "Aria", "myisam": "MyISAM"}


@contextmanager
def streaming(members, **settings):
    """The scratch volume has no room for a copy."""
    cluster, scratch = Cluster(members=members), directory()
    run("mount", "-t", "tmpfs", "-o", "size=1m", "none", scratch)
    try:
        with cluster:
            cluster.config["backup"] |= {"method": "stream", "full_every_days": 7, "scratch": scratch, "drill_at": "off"}
            cluster.database["server_settings"] = settings
            cluster.start()
            wait_for("the first backup", lambda: manifests(cluster))
            ballast = f"SELECT repeat('x', 1500) AS v FROM {NUMBERS}, (SELECT seq FROM {NUMBERS} LIMIT 10) ten"
            cluster.db.sql(f"CREATE DATABASE d; CREATE TABLE ballast AS {ballast}")
            yield cluster
    finally:
        run("umount", "--lazy", scratch)


@pytest.fixture(scope="module")
def cluster():
    with streaming(2) as cluster:
        generate.database(cluster.db, "gen")
        accounts = f"CREATE TABLE account (id int PRIMARY KEY, n int); INSERT INTO account SELECT seq, 0 FROM {NUMBERS}"
        cluster.db.sql(f"{accounts}; CREATE INDEX n ON account (n);" + "CREATE EXTENSION amcheck" * POSTGRES, "d")
        for table, engine in OTHER_ENGINES.items():
            cluster.db.sql(f"CREATE TABLE {table} (n int, KEY (n)) ENGINE = {engine}", "d")
        yield cluster


def manifests(cluster):
    return [json.loads(file.read_text()) for file in sorted(cluster.store.glob("*/*/base2/*/manifest.json"))]


def replica(cluster):
    return next(member for member in cluster.members if member != cluster.primary())


def command(member, *args, **backup):
    """With its own `backup` settings, which the running member does not get."""
    config, file = (json.loads(member.write_config().read_text()), directory() / "regent.yaml")
    file.write_text(json.dumps(config | {"backup": config["backup"] | backup}))
    return [member.cluster.programs / "regent", *args, "--config", file]


@contextmanager
def slow_backup(member, rate=4):
    """Yields a full backup that has stored its first part."""

    def folders():
        return set(member.cluster.store.glob("*/*/base2/*"))

    before = folders()
    with ThreadPoolExecutor() as pool:
        backup = pool.submit(run, *command(member, "backup", max_rate_mb=rate, full_every_days=None))
        wait_for("the first part", lambda: backup.done() or folders() - before, pause=0.05)
        assert not backup.done(), backup.result()
        yield backup


def transfers(client, _):
    move = "BEGIN; UPDATE account SET n = n - 1 WHERE id = {}; UPDATE account SET n = n + 1 WHERE id = {}; COMMIT;"
    return "".join(move.format(row, 2001 - row) for row in range(1 + client, 200, 4))


def schema_changes(_, turn):
    rotate = f"""CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT seq FROM {NUMBERS};
        ALTER TABLE t ADD v int DEFAULT {turn}; DROP TABLE IF EXISTS t_2;
        ALTER TABLE IF EXISTS t_1 RENAME TO t_2; ALTER TABLE t RENAME TO t_1;"""
    others = "".join(f"INSERT INTO {table} SELECT v FROM t_1 LIMIT 100;" for table in OTHER_ENGINES)
    return rotate + ("VACUUM FULL t_1" if POSTGRES else f"TRUNCATE refilled; {others}")


@contextmanager
def busy(db):
    def repeat(client, script):
        for turn in itertools.takewhile(lambda _: not done.is_set(), itertools.count()):
            db.sql(script(client, turn), "d")

    done = threading.Event()
    with ThreadPoolExecutor(4) as pool:
        clients = pool.map(repeat, itertools.count(), [transfers] * 3 + [schema_changes])
        try:
            yield
        finally:
            done.set()
        list(clients)


@contextmanager
def restored_without_log(cluster):
    """As a weekly backup is after its archived log has expired."""
    with Cluster(backups=False) as new:
        shutil.copytree(
            cluster.store, new.store, ignore=shutil.ignore_patterns("log", "index", "epochs", "*#*"), dirs_exist_ok=True
        )
        assert "files: 0" in new.restore_from(new, "--latest")
        yield new.start().db


def assert_consistent(db):
    assert db.sql("SELECT COUNT(*), SUM(n) FROM account", "d") == "2000\t0"
    if POSTGRES:
        db.tool("pg_amcheck", "--heapallindexed", "d")
    else:
        checked = db.lines(f"CHECK TABLE {', '.join(db.lines('SHOW TABLES', 'd'))} EXTENDED", "d")
        assert all(line.endswith("status\tOK") for line in checked), checked


@pytest.mark.parametrize("source", [Cluster.primary, replica])
def test_full_and_incremental_backups_under_writes_and_ddl(cluster, source):
    db, member = cluster.db, source(cluster)
    with busy(db):
        run(*command(member, "backup", full_every_days=None))
        run(*command(member, "backup", max_rate_mb=16))
    full, incremental = manifests(cluster)[-2:]
    assert full["streamed"] and "parent" not in full and incremental["parent"]
    then, at = contents(db, "gen", "d"), cluster.archived()
    db.sql(transfers(0, 0), "d")
    cluster.archived()
    with Cluster(backups=False) as new:
        new.restore_from(cluster, f"--at={at}")
        assert_consistent(new.start().db)
        assert_same(rows(then), rows(contents(new.db, "gen", "d")))
    with restored_without_log(cluster) as alone:
        assert_consistent(alone)
        assert_same(rows(contents(db, "gen")), rows(contents(alone, "gen")))


def test_a_copy_would_not_fit_and_a_drill_elsewhere_passes(cluster):
    with pytest.raises(Failed, match="NotEnoughSpace"):
        run(*command(cluster.first, "backup", method="copy"))
    assert "The backup opens" in run(*command(cluster.first, "restore", "--drill", scratch=None))


def test_a_killed_server_fails_the_backup_and_leaves_nothing(cluster):
    def objects():
        return {path for path in cluster.store.glob("*/*/base2/**/*") if path.is_file()}

    member, before = replica(cluster), objects()
    with slow_backup(member) as backup:
        os.kill(int(run("pgrep", "--oldest", "--full", f"^{cluster.install.server} .*{member.data}")), signal.SIGKILL)
    print(backup.exception())
    assert isinstance(backup.exception(), Failed) and objects() == before
    wait_for("the restart", lambda: member.admin().sql("SELECT 1"))
    cluster.wait_healthy()
    member.regent("backup")


@pytest.mark.engines("postgres")
def test_a_promotion_fails_the_backup(cluster):
    with slow_backup(replica(cluster)) as backup:
        cluster.ctl("switchover", "--yes")
    assert "promoted during online backup" in str(backup.exception())
    cluster.wait_healthy()
    replica(cluster).regent("backup")
    with restored_without_log(cluster) as alone:
        assert_consistent(alone)


@pytest.mark.engines("postgres")
def test_a_backup_outlasts_a_transaction_with_many_savepoints(cluster):
    db = cluster.db
    db.sql("CREATE TABLE saved (n int)")
    with ThreadPoolExecutor() as pool, subprocess.Popen(db.session(), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as session:
        session.stdin.write(b"BEGIN;" + b"SAVEPOINT s; INSERT INTO saved VALUES (1);" * 70 + b"SELECT 1;\n")
        session.stdin.flush()
        session.stdout.readline()
        backup = pool.submit(cluster.primary().regent, "backup")
        with suppress(TimeoutError):
            backup.result(15)
        assert not backup.done(), "no server would accept connections on this backup"
        session.communicate(b"COMMIT;\n")
    backup.result()
    with restored_without_log(cluster) as alone:
        assert alone.sql("SELECT COUNT(*) FROM saved") == "70"


@pytest.mark.engines("mariadb")
def test_transactions_that_a_replica_has_only_prepared_are_rolled_back(cluster):
    """A row lock holds the first transaction back, so a parallel applier prepares the second and waits."""
    db, member = cluster.db, replica(cluster)
    db.sql("CREATE TABLE queue (id int PRIMARY KEY); INSERT INTO queue VALUES (1), (2)")
    wait_for_answer("2", lambda: member.admin().sql("SELECT COUNT(*) FROM queue"))
    with subprocess.Popen(member.admin().session(), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as session:
        session.stdin.write(b"BEGIN; SELECT id FROM queue WHERE id = 1 LOCK IN SHARE MODE;\n")
        session.stdin.flush()
        session.stdout.readline()
        db.sql("DELETE FROM queue WHERE id = 1; DELETE FROM queue WHERE id = 2")
        wait_for("the appliers", lambda: "prior transaction to commit" in member.admin().sql("SHOW PROCESSLIST"))
        member.regent("backup")
    with restored_without_log(cluster) as alone:
        assert alone.lines("SELECT id FROM queue FOR UPDATE") == ["1", "2"]
    with Cluster(backups=False) as new:
        new.restore_from(cluster, f"--at={cluster.archived()}")
        assert new.start().db.lines("SELECT id FROM queue") == []


def test_databases_that_are_dropped_and_created_during_a_backup(cluster):
    db = cluster.db
    for name in ("gone", "again"):
        db.sql(f"CREATE DATABASE {name}")
        db.sql("CREATE TABLE a AS SELECT 1 AS n; CREATE TABLE b (n int)", name)
    with slow_backup(cluster.primary()) as backup:
        moved = "" if POSTGRES else "RENAME TABLE gone.a TO d.moved;"
        db.sql(f"{moved} DROP DATABASE gone; DROP DATABASE again; CREATE DATABASE again")
        db.sql("CREATE TABLE a AS SELECT 2 AS n", "again")
    backup.result()
    with restored_without_log(cluster) as alone:
        assert alone.databases() == db.databases()
        assert_same(contents(db, "d", "again"), contents(alone, "d", "again"))


@pytest.mark.engines("mariadb")
def test_a_copy_fails_if_mbstream_would_lose_a_recreated_database(cluster):
    member = cluster.primary()
    with ThreadPoolExecutor() as pool:
        backup = pool.submit(run, *command(member, "backup", method="copy", scratch=None, max_rate_mb=8))
        wait_for("the copy", (member.data.parent / "data.base.new/ibdata1").exists, pause=0.05)
        cluster.db.sql("CREATE DATABASE twice; DROP DATABASE twice; CREATE DATABASE twice; CREATE TABLE twice.t (n int)")
    assert "twice was dropped and created again" in str(backup.exception())


@pytest.mark.engines("mariadb")
def test_ddl_on_an_aria_table_and_a_long_lock_fail_the_backup(cluster):
    db = cluster.db
    for ddl in ("CREATE TABLE fresh (n int) ENGINE = Aria", "RENAME TABLE fresh TO renamed"):
        with slow_backup(cluster.primary()) as backup:
            db.sql(ddl)
        assert "safe only with InnoDB" in str(backup.exception())
    db.sql("CREATE TABLE large ENGINE = MyISAM AS SELECT v FROM ballast, seq_1_to_4; DROP TABLE ballast")
    with slow_backup(cluster.primary()) as backup:
        wait_for("the backup", lambda: db.sql("INSERT INTO large VALUES ('')") or backup.done())
    assert "blocked clients" in str(backup.exception())


@pytest.mark.engines("postgres")
def test_a_replica_may_follow_a_new_primary_during_its_backup():
    with streaming(3) as cluster:
        source, successor = (member for member in cluster.members if member != cluster.primary())
        with slow_backup(source, rate=2) as backup:
            cluster.db.sql("UPDATE ballast SET v = 'before'")
            cluster.ctl("switchover", "--yes", f"--to={successor.name}")
            successor.admin().sql("CREATE TABLE later AS TABLE ballast")
            assert not backup.done()
        backup.result()
        with restored_without_log(cluster) as alone:
            assert_same(contents(cluster.db, "app"), contents(alone, "app"))


def test_tablespaces_partial_and_in_place_restores_and_a_damaged_page():
    keys = directory() / "keys"
    keys.write_text(f"1;{'a7' * 32}\n")
    settings = {"plugin_load_add": "file_key_management", "file_key_management_filename": keys, "innodb_encrypt_tables": "ON"}
    settings |= {"innodb_encrypt_log": "ON", "innodb_log_group_home_dir": directory(), "innodb_undo_directory": directory()}
    with streaming(1, **({} if POSTGRES else settings)) as cluster:
        db, member = cluster.db, cluster.first
        place = create_outside(cluster, "earlier")
        with slow_backup(member) as backup:
            create_outside(cluster, "meanwhile")
        backup.result()
        then, at = rows(contents(db, "d")), f"--at={cluster.archived()}"
        db.sql("DELETE FROM earlier WHERE id > 9; DELETE FROM meanwhile", "d")
        now = contents(db, "d")
        run(*command(member, "restore", at, "--only=d", scratch=None))
        assert_same(then, rows(contents(db, "d_restored")))
        cluster.stop()
        member.regent("restore", at, "--in-place")
        assert_same(then, rows(contents(cluster.start().db, "d")))
        cluster.stop()
        member.regent("restore", "--undo")
        assert_same(now, contents(cluster.start().db, "d"))

        cluster.restart()
        # Otherwise the backup's checkpoint could overwrite the damage from the cache.
        db.sql("CHECKPOINT" if POSTGRES else "FLUSH LOCAL TABLES earlier FOR EXPORT", "d")
        table = member.data / db.sql("SELECT pg_relation_filepath('earlier')", "d") if POSTGRES else place / "d/earlier.ibd"
        with table.open("r+b") as file:
            file.seek(5000 if POSTGRES else 3 * 16384 + 5000)
            file.write(b"damage")
        with pytest.raises(Failed, match="wrong checksum" if POSTGRES else "corrupt"):
            member.regent("backup")
