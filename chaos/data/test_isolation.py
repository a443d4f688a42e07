"""Temporary servers, and the files that a database has outside its data directory."""

from contextlib import ExitStack
from pathlib import Path

import pytest
from cluster import Cluster
from commands import Failed
from judge import assert_same, contents, rows
from machine import ENGINE, PASSWORD, POSTGRES, WORK, directory

postgres = pytest.mark.engines("postgres")
family = pytest.mark.engines("mysql", "mariadb")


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
