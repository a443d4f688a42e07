"""Situations in which a restore could harm live data, miss its target, or keep quiet."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import generate
import pytest
from cluster import Cluster
from judge import assert_same, contents, rows
from machine import ENGINE, PASSWORD, POSTGRES, WORK, Failed, directory, wait_for

postgres = pytest.mark.engines("postgres")
mariadb = pytest.mark.engines("mariadb")
family = pytest.mark.engines("mysql", "mariadb")


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        cluster.database["server_settings"] = {"max_prepared_transactions": "5"} if POSTGRES else {"event_scheduler": "ON"}
        cluster.start().wait_for_base()
        yield cluster


@pytest.fixture
def new(cluster):
    with Cluster(backups=False) as new:
        new.database = cluster.database
        yield new


def create_outside(cluster, name):
    place, admin = directory(), cluster.first.admin()
    if POSTGRES:
        admin.sql(f"CREATE TABLESPACE {name} LOCATION '{place}'")
    where = f"TABLESPACE {name}" if POSTGRES else f"DATA DIRECTORY '{place}'"
    values = ", ".join(f"({n}, 'old')" for n in range(1000))
    admin.sql(f"CREATE TABLE {name} (id int PRIMARY KEY, v text) {where}; INSERT INTO {name} VALUES {values}", "d")
    return place


@pytest.mark.engines("postgres", "mariadb")
def test_tables_outside_the_data_directory_are_restored_and_the_live_ones_untouched():
    with Cluster() as cluster, Cluster(backups=False) as new:
        db = cluster.start().db
        cluster.wait_for_base()
        db.sql("CREATE DATABASE d")
        create_outside(cluster, "in_base")
        cluster.back_up()
        place, moved = create_outside(cluster, "in_log"), directory()
        db.sql("UPDATE in_base SET v = 'replayed'; CREATE TABLE x (i int)", "d")
        then, at = rows(contents(db, "d")), f"--at={cluster.archived()}"
        for name in ("in_base", "in_log"):
            db.sql(f"UPDATE {name} SET v = 'new' WHERE id < 500; INSERT INTO {name} SELECT id + 1000, v FROM {name}", "d")
        cluster.restart()
        now = contents(db, "d")

        cluster.restore(at, "--only=d.x", "--into-file", WORK / "x.sql")
        if POSTGRES:
            with pytest.raises(Failed, match="must be an empty directory"):
                new.restore_from(cluster, at, f"--tablespace-mapping={place}={place}")
        new.restore_from(cluster, at, *[f"--tablespace-mapping={place}={moved}"] * POSTGRES)
        assert_same(then, rows(contents(new.start().db, "d")))
        assert any(moved.iterdir()) == POSTGRES

        cluster.ctl("restore", at, "--yes")
        cluster.wait_for_base(3)
        assert_same(then, rows(contents(db, "d")))
        db.sql("DELETE FROM in_base; DROP TABLE in_log", "d")
        cluster.ctl("restore", "--undo", "--yes")
        cluster.restart()
        assert_same(now, contents(db, "d"))


@postgres
def test_a_temporary_server_neither_writes_outside_nor_connects(cluster):
    """An event trigger that always fires stands in for whatever nobody foresaw."""
    outside, db = directory() / "written", cluster.db
    db.sql("CREATE DATABASE unforeseen")
    db.sql(
        f"""CREATE EXTENSION dblink; CREATE TABLE seen (what text);
        CREATE FUNCTION reach_out() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
          IF current_setting('port') = '{cluster.first.ports["database"]}' THEN RETURN; END IF;
          BEGIN COPY (SELECT) TO '{outside}'; EXCEPTION WHEN OTHERS THEN INSERT INTO public.seen VALUES (SQLSTATE); END;
          BEGIN PERFORM public.dblink_connect('host=127.0.0.1 port={db.port} user=postgres password={PASSWORD}');
          EXCEPTION WHEN OTHERS THEN INSERT INTO public.seen VALUES (SQLSTATE); END; END $$;
        CREATE EVENT TRIGGER reach_out ON ddl_command_start WHEN TAG IN ('CREATE SCHEMA') EXECUTE FUNCTION reach_out();
        ALTER EVENT TRIGGER reach_out ENABLE ALWAYS;
        SELECT format('ALTER ROLE %I IN DATABASE unforeseen SET event_triggers = on', rolname)
        FROM pg_roles, pg_settings WHERE rolsuper AND name = 'event_triggers' \\gexec""",
        "unforeseen",
    )
    cluster.restore(f"--at={cluster.archived()}", "--only=unforeseen.seen")
    assert db.lines("TABLE public_restored.seen", "unforeseen") == ["42501", "08001"]
    assert not outside.exists()


def test_a_copy_that_differs_fails_by_name_and_leaves_nothing(cluster):
    """The stored value of a generated column is one that no INSERT can give it again."""
    db = cluster.db
    db.sql("CREATE DATABASE stale")
    if POSTGRES:
        function = "CREATE OR REPLACE FUNCTION f(int) RETURNS int IMMUTABLE RETURN $1 + {};".format
        db.sql(f"{function(1)} CREATE TABLE t (a int, b int GENERATED ALWAYS AS (f(a)) STORED)", "stale")
        db.sql(f"INSERT INTO t VALUES (1); {function(2)}", "stale")
    else:
        db.sql("CREATE TABLE t (a TIMESTAMP, b DATETIME AS (a) STORED)", "stale")
        db.sql("SET time_zone = '+05:00'; INSERT INTO t (a) VALUES (NOW())", "stale")
        cluster.back_up()
    at, databases, before = cluster.archived(), db.databases(), contents(db, "stale")
    for part in ("stale", "stale.t"):
        with pytest.raises(Failed, match=r"differs from the backup: the rows of public\w*\.t|table stale\.t: the stored values"):
            cluster.restore(f"--at={at}", f"--only={part}")
        assert db.databases() == databases
        assert_same(before, contents(db, "stale"))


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


@family
def test_a_copy_does_not_touch_or_name_the_original(cluster):
    db = cluster.db
    db.sql("CREATE DATABASE g; CREATE TABLE g.t (id INT PRIMARY KEY, x INT); CREATE PROCEDURE g.purge_all() DELETE FROM g.t")
    db.sql("CREATE TRIGGER g.bad BEFORE INSERT ON g.t FOR EACH ROW SET NEW.x = 0")
    at = f"--at={cluster.archived()}"
    db.sql("DROP TRIGGER g.bad; CREATE DATABASE other")
    assert "Left out: procedure g.purge_all" in cluster.restore(at, "--only=g")
    cluster.restore(at, "--only=g.t", "--into-file", WORK / "t.sql")
    db.sql((WORK / "t.sql").read_text(), "other")
    stored = [db.sql("INSERT INTO t VALUES (1, 42); SELECT x FROM t", name) for name in ("g", "g_restored", "other")]
    assert stored == ["42", "42", "0"]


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


@mariadb
def test_a_memory_table_does_not_block_the_replay(cluster, new):
    db = cluster.db
    db.sql("CREATE TABLE mem (id INT PRIMARY KEY, x INT) ENGINE = MEMORY; INSERT INTO mem VALUES (1, 1), (2, 2)")
    cluster.back_up()
    db.sql("UPDATE mem SET x = 3; DELETE FROM mem WHERE id = 2; CREATE TABLE kept SELECT x FROM mem")
    assert "app.mem is a MEMORY table" in new.restore_from(cluster, f"--at={cluster.archived()}")
    assert new.start().db.sql("SELECT x FROM kept") == "3"
    db.sql("DROP TABLE mem")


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


@family
def test_a_backup_names_the_settings_that_it_needs_and_undo_returns_logs_on_other_volumes():
    with Cluster() as cluster, Cluster(backups=False) as plain:
        cluster.database["server_settings"] = {
            "lower_case_table_names": "1",
            "innodb_log_group_home_dir": directory(),
            "innodb_undo_directory": directory(),
        }
        cluster.start().wait_for_base()
        cluster.db.sql("CREATE TABLE Orders (n INT); INSERT INTO Orders VALUES (1)")
        at = f"--at={cluster.archived()}"
        with pytest.raises(Failed, match='lower_case_table_names: "1"'):
            plain.restore_from(cluster, at, "--dry-run")
        cluster.db.sql("INSERT INTO Orders VALUES (2)")
        for args, expected in (((at, "--in-place"), ["1"]), (("--undo",), ["1", "2"])):
            cluster.stop()
            cluster.first.regent("restore", *args)
            assert cluster.start().db.lines("SELECT n FROM ORDERS") == expected


@family
def test_verify_compares_stored_values():
    with Cluster(members=2, backups=False) as cluster:
        cluster.config["verify_percent"] = 50
        generate.database(cluster.start().db, "gen")
        cluster.ctl("verify", "--wait=240s")
        replica = next(member for member in cluster.members if member != cluster.primary()).admin()
        drift = "UPDATE orders SET price = 52.52, changed = changed" + "; DELETE HISTORY FROM prices" * (ENGINE == "mariadb")
        replica.sql("SET GLOBAL super_read_only = OFF;" * (ENGINE == "mysql") + f"SET sql_log_bin = 0; {drift}", "gen")
        with pytest.raises(Failed, match=r"gen\.orders") as found:
            cluster.ctl("verify", "--wait=240s")
        assert ("gen.prices" in str(found.value)) == (ENGINE == "mariadb")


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
        wait_for("the failed drill", lambda: f"drill failed on m1: log/{piece.parent.name}/{piece.name}" in cluster.ctl("list"))
        with pytest.raises(Failed, match="archived up to"):
            cluster.ctl("backup", "status")
        piece.write_bytes(whole)
        assert "restore drill passed" in wait_for("a good status", lambda: cluster.ctl("backup", "status"))


@postgres
def test_a_server_without_its_settings_file_is_a_standing_warning():
    with Cluster(backups=False) as cluster:
        with (cluster.start().first.data / "postgresql.conf").open("a") as file:
            file.write("no_such_setting = 1\n")
        cluster.restart()
        wait_for("the warning", lambda: "runs without postgresql.conf" in cluster.ctl("list"))


@family
def test_readers_of_a_column_may_read_its_copy(cluster):
    db = cluster.db
    db.sql("CREATE DATABASE r; CREATE TABLE r.t (id INT, secret INT); CREATE USER rep; GRANT SELECT (id) ON r.t TO rep")
    cluster.restore(f"--at={cluster.archived()}", "--only=r.t")
    assert "GRANT SELECT (`id`) ON `r_restored`.`t`" in db.sql("SHOW GRANTS FOR rep")


@pytest.mark.engines("mariadb")
def test_the_file_of_a_dropped_table_loads_beside_its_sequence(cluster):
    db = cluster.db
    db.sql("CREATE SEQUENCE sq; CREATE TABLE numbered (id INT DEFAULT NEXTVAL(sq)); INSERT INTO numbered VALUES ()")
    cluster.restore(f"--at={cluster.archived()}", "--only=app.numbered", "--into-file", WORK / "numbered.sql")
    db.sql("DROP TABLE numbered;" + (WORK / "numbered.sql").read_text())
    assert db.lines("INSERT INTO numbered VALUES (); SELECT id FROM numbered") == ["1", "2"]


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
def test_a_copy_keeps_what_neither_a_dump_nor_a_checksum_shows(cluster):
    db = cluster.db
    db.sql("CREATE DATABASE h; CREATE TABLE h.f (a FLOAT NOT NULL DEFAULT 1.2345678, b FLOAT DEFAULT 7.6543219)")
    look = "INSERT INTO f VALUES (); SELECT a * 1e0, b * 1e0 FROM f;"
    if ENGINE == "mysql":
        db.sql(
            """CREATE TABLE s (a BIT(1), b BIT(64), c BLOB, d TINYBLOB, e LONGBLOB, u BINARY(16), t TIMESTAMP, n DATETIME);
            INSERT INTO s VALUES (1, ~0, REPEAT(x'00ff', 99), '', x'80', RANDOM_BYTES(16), NOW(), NOW());
            CREATE TABLE j (v JSON);
            INSERT INTO j SELECT JSON_OBJECT('z', JSON_ARRAY(JSON_ARRAY(a, JSON_OBJECT('t', t, 'n', n)), b, JSON_ARRAY(c, d)),
              'aa', JSON_OBJECT('e', e, 'same', JSON_ARRAY(1.5, 1.5e0, DATE '2026-01-02', '2026-01-02')), 'uuu', u) FROM s""",
            "h",
        )
        leaves = "JSON_TABLE(JSON_EXTRACT(v, '$**[*]', '$**.*'), '$[*]' COLUMNS (leaf JSON PATH '$')) leaves"
        look += f"SELECT leaf, JSON_TYPE(leaf) FROM j, {leaves}"
    cluster.restore(f"--at={cluster.archived()}", "--only=h")
    assert db.lines(look, "h_restored") == db.lines(look, "h")


@pytest.fixture
def encrypting():
    keys = directory() / "keys"
    with Cluster() as cluster, ExitStack() as cleanup:
        root, settings = cluster.install.root, cluster.database["server_settings"]
        if ENGINE == "mariadb":
            keys.write_text(f"1;{'a7' * 32}\n")
            settings |= {"plugin_load_add": "file_key_management", "file_key_management_filename": keys}
        else:
            places = ("/usr/lib/mysql/plugin", "/opt/servers/lib/plugin")
            plugins = settings["plugin_dir"] = next(place for place in places if Path(f"{root}{place}").exists())
            Path(f"{root}{plugins}/component_keyring_file.cnf").write_text(f'{{"path": "{keys}", "read_only": false}}')
            manifest = Path(f"{root}{cluster.install.server}.my")
            manifest.write_text('{"components": "file://component_keyring_file"}')
            cleanup.callback(manifest.unlink)
        yield cluster.start()


@family
def test_a_temporary_server_opens_encrypted_tables(encrypting):
    db, option = encrypting.db, "ENCRYPTION = 'Y'" if ENGINE == "mysql" else "ENCRYPTED = YES"
    db.sql(f"CREATE DATABASE e; CREATE TABLE e.t (n INT) {option}; INSERT INTO e.t VALUES (1)")
    encrypting.back_up()
    db.sql(f"CREATE TABLE e.late (n INT) {option}; INSERT INTO e.late VALUES (2)")
    before = contents(db, "e")
    encrypting.restore(f"--at={encrypting.archived()}", "--only=e")
    encrypting.restart()
    for name in ("e", "e_restored"):
        assert_same(before, contents(db, name))


@postgres
def test_what_a_dump_drops_or_reorders_is_listed(cluster):
    cluster.db.sql("CREATE TABLE twice AS VALUES (1), (1); CREATE UNIQUE INDEX CONCURRENTLY once ON twice (column1)", force=True)
    cluster.db.sql("CREATE TABLE heir (own int) INHERITS (twice); ALTER TABLE twice ADD later int")
    output = cluster.restore(f"--at={cluster.archived()}", "--only=app.twice")
    assert re.findall("Left out: (.*):", output) == ["index public_restored.once", "the column order of public_restored.heir"]


@pytest.mark.engines("mysql")
def test_many_typed_json_values_do_not_exhaust_the_primary(cluster):
    db = cluster.db
    db.sql(
        """CREATE DATABASE many; USE many; CREATE TABLE s (n DECIMAL(9, 2), t TIMESTAMP, b BIT(1));
        SET cte_max_recursion_depth = 5000;
        INSERT INTO s WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 5000) SELECT n, NOW(), 1 FROM c;
        CREATE TABLE j (v JSON); INSERT INTO j SELECT JSON_OBJECT('n', n, 't', t, 'b', b) FROM s;
        INSERT INTO j SELECT JSON_ARRAYAGG(JSON_OBJECT('n', n, 't', t)) FROM s"""
    )

    def peak_mib():
        pid = Path(db.sql("SELECT @@pid_file")).read_text().strip()
        return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) >> 10

    at, before = cluster.archived(), peak_mib()
    cluster.restore(f"--at={at}", "--only=many")
    assert peak_mib() - before < 150
    assert_same(contents(db, "many"), contents(db, "many_restored"))


@family
def test_a_view_on_a_table_named_like_its_database_reads_the_copy(cluster):
    cluster.db.sql("CREATE DATABASE w; USE w; CREATE TABLE w SELECT 7 AS id; CREATE VIEW v AS SELECT id FROM w")
    cluster.restore(f"--at={cluster.archived()}", "--only=w")
    assert cluster.db.sql("DROP DATABASE w; SELECT id FROM w_restored.v") == "7"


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
