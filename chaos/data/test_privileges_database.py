"""Regent's operations on a database full of tripwires, which an ordinary account owns."""

import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import releases
from cluster import PROGRAMS, SECRET, Cluster
from commands import Failed, error_of, wait_for, wait_for_success
from machine import ENGINE, PASSWORD, POSTGRES, VERSIONS, Install
from operating import replicas, wait_in_sync
from standalone import Standalone
from test_migration import adopt, cut_over

TRIPWIRES = Path(__file__).with_name(f"tripwires_{'postgres' if POSTGRES else 'mysql'}.sql").read_text()
# Another owner, whose table a DBA has put into a schema where that owner may create nothing.
OTHER_OWNER = """
CREATE TABLE ledger (id int PRIMARY KEY); INSERT INTO ledger VALUES (7); ALTER TABLE ledger OWNER TO ops;
REVOKE CONNECT ON DATABASE app FROM PUBLIC"""
OWNERS_SETTINGS = ("role = app", "search_path = public, pg_catalog", "quote_all_identifiers = on", "array_nulls = off")


def as_app(db):
    return replace(db, user="app")


def plant(db):
    if POSTGRES:
        db.sql(f"CREATE ROLE ops; {OTHER_OWNER}")
    # Whoever lets applications create functions on MariaDB accepts that its applier, which has no account, runs them.
    with db.creating_functions():
        as_app(db).sql(TRIPWIRES.replace("  SET GLOBAL", "  IF CURRENT_USER() = '@' THEN RETURN 1; END IF; SET GLOBAL"))


def impose_settings(db):
    if POSTGRES:
        as_app(db).sql("".join(f"ALTER DATABASE app SET {setting};" for setting in OWNERS_SETTINGS))


def fired(home, db):
    record = (home / "log").read_text(errors="replace") if POSTGRES else db.sql("SELECT @@general_log_file")
    return set(re.findall(r"TRIPWIRE [A-Z ]+ ran as \S+", record))


def assert_none_fired(cluster):
    assert not [found for member in cluster.members if (found := fired(member.home, member.admin()))]


def assert_verified(cluster):
    cluster.ctl("verify", "--wait", "3m")
    assert not re.search(r"orders|lines|ledger", cluster.ctl("verify"))


@contextmanager
def swapping(db):
    """Keeps putting a view under a table's name."""
    stop, swap = (threading.Event(), "RENAME TABLE swapped TO x, stand_in TO swapped, x TO stand_in; DO SLEEP(0.02);" * 20)
    with ThreadPoolExecutor() as pool:
        swaps = pool.submit(lambda: POSTGRES or [as_app(db).sql(swap) for _ in iter(stop.is_set, True)])
        try:
            yield
        finally:
            stop.set()
        swaps.result()


@pytest.fixture(scope="module")
def planted():
    with Cluster(2) as cluster:
        cluster.config["verify_percent"] = 50
        cluster.start().wait_for_base()
        plant(cluster.db)
        yield cluster


@pytest.fixture
def shop(planted):
    yield planted
    assert_none_fired(planted)


@pytest.fixture
def source():
    with Standalone(settings="" if POSTGRES else "log_bin_trust_function_creators = ON") as source:
        source.db.sql(
            f"CREATE USER app PASSWORD '{PASSWORD}'; ALTER DATABASE app OWNER TO app"
            if POSTGRES
            else f"CREATE USER app IDENTIFIED BY '{PASSWORD}'; GRANT ALL ON app.* TO app"
        )
        plant(source.db)
        yield source


def test_a_tripwire_fires_for_a_superuser(source):
    with pytest.raises(Failed, match="TRIPWIRE"):
        source.db.sql("SELECT * FROM seen")
    assert fired(source.home, source.db)


@pytest.mark.engines("mysql", "mariadb")
def test_the_applier_runs_nothing_of_an_application_by_default():
    with Cluster(2, backups=False) as cluster:
        wait_in_sync(cluster.start())
        as_app(cluster.db).sql(TRIPWIRES, force=True)
        cluster.db.sql("CREATE TABLE last (n int PRIMARY KEY)")
        wait_for(
            "the replica", lambda: fired(None, replicas(cluster)[0].admin()) or replicas(cluster)[0].admin().sql("DESC last")
        )
        assert_none_fired(cluster)
        if ENGINE == "mariadb":
            (cluster.home / "file.yaml").write_text("parameters: { long_query_time: 3 }")
            cluster.ctl("config", "apply", str(cluster.home / "file.yaml"))
            opt_out, warning = ("config", "set", "parameters.log_bin_trust_function_creators=ON"), "CREATE ROUTINE"
            assert warning not in doctor(cluster) and "HostAccessNeeded" in error_of(lambda: cluster.ctl(*opt_out))
            cluster.ctl(*opt_out, f"--admin-password-file={SECRET}")
            as_app(cluster.db).sql("CREATE FUNCTION one() RETURNS int DETERMINISTIC RETURN 1")
            assert warning in doctor(cluster)
            cluster.ctl("config", "set", "parameters.log_bin_trust_function_creators=OFF")
            assert "app.one" in doctor(cluster)


@pytest.mark.engines("mysql", "mariadb")
def test_a_function_from_before_the_ban_is_replayed_and_refused_before_a_partial_restore():
    with Cluster() as cluster:
        trust = ("config", "set", f"--admin-password-file={SECRET}")
        cluster.start().wait_for_base()
        cluster.ctl(*trust, "parameters.log_bin_trust_function_creators=ON")
        cluster.db.sql("CREATE FUNCTION triple(n int) RETURNS int RETURN n * 3")
        cluster.ctl(*trust, "parameters.log_bin_trust_function_creators=OFF")
        at = f"--at={cluster.archived()}"
        assert "The backup opens" in cluster.restore("--drill")
        assert "app.triple is not DETERMINISTIC" in error_of(lambda: cluster.restore(at, "--only=app"))
        assert "app_restored" not in cluster.db.databases()


@pytest.mark.engines("mariadb")
def test_a_replica_that_lags_behind_the_ban_is_not_recloned():
    with Cluster(3, backups=False) as cluster:
        trust = ("config", "set", f"--admin-password-file={SECRET}")
        wait_in_sync(cluster.start())
        cluster.ctl(*trust, "parameters.log_bin_trust_function_creators=ON")
        replica = replicas(cluster)[0]
        (replica.data / "before-a-reclone").touch()
        with subprocess.Popen(replica.admin().session(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as lock:
            print("FLUSH TABLES WITH READ LOCK; SELECT 'locked';", file=lock.stdin, flush=True)
            assert lock.stdout.readline() == "locked\n"
            cluster.db.sql("CREATE TABLE first (n int PRIMARY KEY)")
            for name in ("triple", "thrice"):
                cluster.db.sql(f"CREATE FUNCTION {name}(n int) RETURNS int RETURN n * 3")
            cluster.ctl(*trust, "parameters.log_bin_trust_function_creators=OFF")
        assert wait_for_success("the function on the replica", lambda: replica.admin().sql("SELECT thrice(2)")) == "6"
        wait_for("the ban", lambda: replica.admin().sql("SELECT @@log_bin_trust_function_creators") == "0")
        assert (replica.data / "before-a-reclone").exists()


@pytest.mark.engines("mariadb")
def test_the_functions_of_a_restored_view_cannot_write():
    with Cluster() as cluster:
        db = cluster.start().db
        cluster.wait_for_base()
        db.sql("CREATE DATABASE other; CREATE TABLE other.written (who varchar(99) PRIMARY KEY)")
        body = "DECLARE EXIT HANDLER FOR SQLEXCEPTION RETURN 1; INSERT other.written VALUES (CURRENT_USER()); RETURN 1;"
        with db.creating_functions():
            as_app(db).sql(
                f"DELIMITER ;;\nCREATE FUNCTION sly() RETURNS int DETERMINISTIC SQL SECURITY INVOKER BEGIN {body} END;;\n"
                "CREATE VIEW seen AS SELECT ROUND(1.5, sly()) AS n;; CREATE SEQUENCE ids;; CREATE VIEW id AS SELECT NEXTVAL(ids)"
            )
        at = f"--at={cluster.archived()}"
        db.sql("DROP DATABASE app")
        cluster.restore(at, "--only=app", "--as=app")
        assert db.sql("SELECT * FROM other.written") == ""
        assert as_app(db).sql("SELECT * FROM seen, id").split() == ["1.5", "1"]


def doctor(cluster):
    return error_of(lambda: cluster.ctl("doctor")) or cluster.ctl("doctor")


@pytest.mark.engines("postgres")
def test_a_table_that_forces_row_security_is_compared(shop):
    as_app(shop.db).sql("CREATE TABLE forced_orders (n int); INSERT INTO forced_orders VALUES (1)")
    as_app(shop.db).sql("CREATE INDEX ON forced_orders ((n + trip('forced index')))")
    as_app(shop.db).sql("ALTER TABLE forced_orders ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    assert_verified(shop)
    as_app(shop.db).sql("DROP TABLE forced_orders")


def test_consistency_check(shop):
    assert_verified(shop)
    if POSTGRES:
        assert "folded index ran as regent_check_" in (shop.first.home / "log").read_text()
    with swapping(shop.db):
        assert_verified(shop)


def test_backup_and_restore_drill(shop):
    impose_settings(shop.db)
    assert_verified(shop)
    shop.back_up()
    assert "The drill passed" in shop.restore("--drill")


def test_partial_restores(shop):
    at, app = f"--at={shop.archived()}", as_app(shop.db)
    shop.restore(at, "--only=app", "--as=whole")
    assert app.sql("SELECT count(*) FROM seen", "whole") == "3"
    shop.restore(at, "--only=app.orders", "--as=beside")
    assert app.sql("SELECT count(*) FROM beside.orders") == "3"


@pytest.mark.engines("postgres")
def test_dropped_tables_return_with_their_owners_and_no_privilege_stays(shop):
    def dumped(database):
        # The harness ticks after the recovery target, and the WAL has a sequence ahead of its value.
        dump = shop.db.tool("pg_dump", "--role=postgres", "--exclude-table=public.tick", "--exclude-table-data=*.*_seq", database)
        return [line for line in dump.splitlines() if not line.startswith("\\")]

    at, before = f"--at={shop.archived()}", dumped("app")
    as_app(shop.db).sql("DROP TABLE folded.lines, folded.part, ledger")
    for home, table in (("folded", "lines"), ("folded", "part"), ("public", "ledger")):
        shop.restore(at, f"--only=app.{home}.{table}", f"--as={home}")
    shop.restore(at, "--only=app", "--as=again")
    assert dumped("app") == before
    assert dumped("again") == before
    assert shop.db.sql("SELECT rolname FROM pg_roles WHERE rolname ~ '^regent_load_'") == ""


@pytest.mark.engines("postgres")
def test_a_superusers_partition_is_not_attached_with_the_functions_of_its_parent(shop):
    shop.db.sql("SET ROLE NONE; CREATE DATABASE mixed OWNER app")
    key = "CREATE FUNCTION key(n int) RETURNS int IMMUTABLE RETURN n; CREATE TABLE whole (n int) PARTITION BY LIST (key(n))"
    as_app(shop.db).sql(key, "mixed")
    shop.db.sql("CREATE TABLE part PARTITION OF whole DEFAULT", "mixed")
    assert "several owners" in error_of(lambda: shop.restore(f"--at={shop.archived()}", "--only=mixed"))
    assert "mixed_restored" not in shop.db.databases()


@pytest.mark.engines("postgres")
def test_a_superusers_table_does_not_run_an_applications_function(shop):
    shop.db.sql("SET ROLE NONE; CREATE DATABASE lending OWNER app")
    as_app(shop.db).sql("CREATE FUNCTION key(n int) RETURNS int IMMUTABLE RETURN n", "lending")
    as_app(shop.db).sql("CREATE DOMAIN code AS int CHECK (key(VALUE) > 0); CREATE TYPE pair AS (a code, b code[])", "lending")
    shop.db.sql("CREATE VIEW harmless AS SELECT key(1); CREATE TABLE kept (n int DEFAULT key(1))", "lending")
    shop.restore(f"--at={shop.archived()}", "--only=lending", "--as=lending_copy")
    shop.db.sql("CREATE TABLE indexed (n int); CREATE INDEX ON indexed (key(n)); INSERT INTO indexed VALUES (1)", "lending")
    at = f"--at={shop.archived()}"
    assert "a superuser" in error_of(lambda: shop.restore(at, "--only=lending"))
    assert "a superuser" in error_of(lambda: shop.restore(at, "--only=lending.indexed"))
    error_of(lambda: shop.ctl("verify", "--wait", "3m"))
    assert "an ordinary role owns a function" in error_of(lambda: shop.ctl("verify")) + shop.ctl("verify")
    assert "The drill passed" in shop.restore("--drill")
    shop.db.sql("DROP TABLE indexed", "lending")


INDIRECT_USES = {
    "view": "CREATE MATERIALIZED VIEW m AS TABLE seen",
    "own_view": "CREATE VIEW own AS SELECT key(1); CREATE MATERIALIZED VIEW m AS TABLE own",
    "index": "CREATE MATERIALIZED VIEW m AS TABLE whole",
    "function": "CREATE FUNCTION own(n int) RETURNS int RETURN key(n); CREATE TABLE t (n int CHECK (own(n) > 0))",
    "string": "CREATE FUNCTION own(n int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN Public.KEY (n); END'; "
    "CREATE TABLE t (n int CHECK (own(n) > 0))",
    "string_view": "CREATE FUNCTION own() RETURNS text LANGUAGE sql AS 'SELECT * FROM public.seen'; "
    "CREATE MATERIALIZED VIEW m AS SELECT own()",
    "row_type": "CREATE TYPE pair AS (a code[]); CREATE TABLE t (p pair)",
}


@pytest.mark.engines("postgres")
@pytest.mark.parametrize("through", INDIRECT_USES)
def test_a_superusers_object_does_not_reach_an_applications_code_indirectly(shop, through):
    database = f"through_{through}"
    shop.db.sql(f"SET ROLE NONE; CREATE DATABASE {database} OWNER app")
    as_app(shop.db).sql(
        "CREATE FUNCTION key(n int) RETURNS int IMMUTABLE RETURN n; CREATE VIEW seen AS SELECT pg_read_file('PG_VERSION'); "
        "CREATE DOMAIN code AS int CHECK (VALUE > 0); CREATE TABLE whole (n int) PARTITION BY LIST (n); "
        "CREATE TABLE part PARTITION OF whole DEFAULT; CREATE INDEX ON part ((n + key(1)))",
        database,
    )
    shop.db.sql(INDIRECT_USES[through], database)
    options = f"--at={shop.archived()}", f"--only={database}", *["--dry-run"] * (through == "view")
    assert re.search(r"loading (materialized view|table) public\.[mt] .* a superuser", error_of(lambda: shop.restore(*options)))
    shop.db.sql(f"SET ROLE NONE; DROP DATABASE {database} WITH (FORCE)")


@pytest.mark.engines("postgres")
def test_a_load_does_not_free_an_applications_function_from_triggers(shop):
    shop.db.sql("SET ROLE NONE; CREATE DATABASE audited OWNER app")
    audit = "CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'"
    shop.db.sql(f"{audit}; CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION audit()", "audited")
    bound = """CREATE FUNCTION is_bound() RETURNS bool RETURN current_setting('session_replication_role') = 'origin'
            AND current_setting('event_triggers', true) IS DISTINCT FROM 'off';
        CREATE TABLE checked (n int CHECK (is_bound())); INSERT INTO checked VALUES (7)"""
    as_app(shop.db).sql(bound, "audited")
    shop.restore(f"--at={shop.archived()}", "--only=audited.checked", "--as=beside")
    assert shop.db.sql("TABLE beside.checked", "audited") == "7"


@pytest.mark.engines("postgres")
def test_a_grant_to_a_former_login_of_the_checks_does_not_stop_them(shop):
    shop.db.sql("SET ROLE NONE; CREATE ROLE regent_check_1; CREATE ROLE newcomer; GRANT CONNECT ON DATABASE app TO newcomer")
    as_app(shop.db).sql("GRANT SELECT ON orders TO regent_check_1")
    shop.db.sql("SET ROLE NONE; CREATE TABLE new_orders AS SELECT 1 AS n; ALTER TABLE new_orders OWNER TO newcomer")
    assert_verified(shop)
    shop.db.sql("SET ROLE NONE; DROP TABLE new_orders")


@pytest.mark.engines("postgres")
def test_the_copy_of_a_table_in_a_private_schema_is_private(shop):
    shop.db.sql("SET ROLE NONE; CREATE ROLE auditor; GRANT USAGE ON SCHEMA folded TO auditor")
    shop.restore(f"--at={shop.archived()}", "--only=app.folded.lines")
    users = (
        "SELECT who FROM unnest(ARRAY['app', 'auditor', 'ops']) who WHERE has_schema_privilege(who, 'folded_restored', 'USAGE')"
    )
    assert shop.db.sql(users).split() == ["app", "auditor"]


@pytest.mark.engines("postgres")
def test_the_agent_drops_the_login_of_a_killed_restore_only(shop):
    may_create = "SELECT has_schema_privilege('app', 'locked', 'CREATE')"
    shop.db.sql("SET ROLE NONE; CREATE SCHEMA locked")
    as_app(shop.db).sql("""
        CREATE TABLE slow (n int CHECK (session_user !~ '^regent_load' OR pg_sleep(600) IS NOT NULL));
        INSERT INTO slow VALUES (1)""")
    command = shop.first.command("restore", f"--at={shop.archived()}", "--only=app.slow", "--as=locked")
    with subprocess.Popen(command) as restore:
        try:
            wait_for("the load", lambda: shop.db.sql(may_create) == "t", 120, pause=1)
            shop.db.sql("SET ROLE NONE; CREATE ROLE regent_load_00000000")
            wait_for("the agent's review", lambda: not shop.db.sql("SELECT to_regrole('regent_load_00000000')"), 90, pause=1)
            assert shop.db.sql(may_create) == "t"
        finally:
            restore.kill()
    wait_for("the grant to end", lambda: shop.db.sql(may_create) == "f", 90, pause=1)


@pytest.mark.engines("mysql", "mariadb")
def test_a_renamed_database_keeps_a_view_that_calls_a_function(shop):
    as_app(shop.db).sql("CREATE VIEW calling AS SELECT id, trip('definer view') FROM orders")
    assert "Left out: view" not in shop.restore(f"--at={shop.archived()}", "--only=app", "--as=renamed")
    assert as_app(shop.db).sql("SELECT count(*) FROM calling", "renamed") == "3"


def test_switchover_and_reclone(shop):
    wait_in_sync(shop)
    former = shop.primary()
    shop.ctl("switchover", "--yes")
    wait_in_sync(shop)
    assert_none_fired(shop)
    shop.ctl("reinit", former.name, "--yes", "--force")
    wait_in_sync(shop)


def test_adoption(source):
    with Cluster(backups=False) as cluster:
        if POSTGRES:
            cluster.database["client_rules_file"] = cluster.home / "client-rules.conf"
        impose_settings(source.db)
        cluster.database["server_settings_file"] = cluster.home / "server-settings.yaml"
        cluster.first.regent(*source.adoption(), "--stop", "--dry-run")
        assert not fired(source.home, source.db)
        adopt(cluster, source)
        assert_none_fired(cluster)


@pytest.mark.parametrize("row_security", ["NO FORCE", "FORCE"] if POSTGRES else [None])
def test_online_migration(source, row_security):
    with Cluster(backups=False) as cluster:
        cluster.config["move_in"] = source.migration() | ({"logical": True} if POSTGRES else {})
        if POSTGRES:
            as_app(source.db).sql(f"ALTER TABLE orders {row_security} ROW LEVEL SECURITY")
            source.db.sql("ALTER TABLE ledger OWNER TO app")
        impose_settings(source.db)
        cluster.first.regent("move-in")
        cluster.first.start()
        wait_for("the copy", lambda: cluster.ctl("take-over", "--dry-run"), 150, pause=2)
        as_app(source.db).sql("INSERT INTO orders (id) VALUES (4)")
        assert not fired(source.home, source.db)
        cut_over(cluster)
        assert as_app(cluster.db).sql("SELECT count(*) FROM seen") == "4"
        assert_none_fired(cluster)


@pytest.mark.engines("postgres")
def test_a_migration_does_not_apply_rows_with_one_role_for_several_owners(source):
    with Cluster(backups=False) as cluster:
        cluster.config["move_in"] = source.migration() | {"logical": True}
        source.db.sql("ALTER TABLE orders FORCE ROW LEVEL SECURITY; ALTER TABLE ledger OWNER TO postgres")
        cluster.first.start()
        wait_for("the refusal", lambda: "give the tables one owner" in cluster.ctl("list", "-o", "json"), 150, pause=2)
        assert_none_fired(cluster)


@pytest.mark.engines("postgres")
def test_major_upgrade():
    old, new = (Install(version, beside=(VERSIONS[-1], VERSIONS[0])) for version in (VERSIONS[0], VERSIONS[-1]))
    upgrade = ("upgrade", f"--to={new.server.removesuffix('/postgres')}")
    functions = "SELECT proname, proconfig FROM pg_proc WHERE proowner = 'app'::regrole ORDER BY 1"
    with Cluster(install=old, backups=False) as cluster:
        plant(cluster.start().db)
        impose_settings(cluster.db)
        with pytest.raises(Failed, match="would run the function trip"):
            cluster.first.regent(*upgrade, "--rehearse")
        before = as_app(cluster.db).sql(f"DROP SCHEMA folded CASCADE; {functions}")
        cluster.stop()
        cluster.first.regent(*upgrade)
        cluster.install = new
        assert cluster.start().db.sql(functions) == before
        assert as_app(cluster.db).sql("INSERT INTO orders DEFAULT VALUES RETURNING computed") == "4"


def test_a_cluster_of_a_release_without_the_account_gets_it():
    with Cluster(3, backups=False) as cluster:
        cluster.config["verify_percent"] = 50
        cluster.programs = releases.binaries("0207943d")
        cluster.start().programs = PROGRAMS
        primary = cluster.primary()
        for member in sorted(cluster.members, key=lambda member: member is primary):
            wait_in_sync(cluster)
            member.stop()
            member.start()
        wait_in_sync(cluster)
        plant(cluster.db)
        assert_verified(cluster)
        assert_none_fired(cluster)
