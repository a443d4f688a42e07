"""`regent restore --only`. After each test the live databases must be as before, also after a restart."""

import signal
import subprocess
from types import SimpleNamespace

import generate
import pytest
from client import quoted
from cluster import Cluster
from commands import Failed, error_of, wait_for
from judge import assert_same, contents, rows
from machine import POSTGRES, WORK

COPY = "public_restored" if POSTGRES else "gen_restored"
HOME = "--as=public" if POSTGRES else "--as=gen"
DROP_COPY = f"DROP SCHEMA {COPY}" + " CASCADE" * POSTGRES


@pytest.fixture(scope="module")
def scene():
    with Cluster() as cluster:
        names = generate.databases(cluster.start().db)
        cluster.back_up()
        then, at = contents(cluster.db, *names), f"--at={cluster.archived()}"
        yield SimpleNamespace(
            cluster=cluster, names=names, then=then, at=at, only=lambda *args: cluster.restore(at, "--only", *args)
        )


@pytest.fixture
def db(scene):
    db = scene.cluster.db
    databases, files = db.databases(), set(scene.cluster.first.data.parent.iterdir())
    yield db
    assert db.databases() == databases
    assert set(scene.cluster.first.data.parent.iterdir()) <= files
    scene.cluster.restart()
    assert_same(scene.then, contents(db, *scene.names))


def test_a_database_beside_the_original(scene, db):
    for name in scene.names:
        output = scene.only(name)
        copy, original = contents(db, f"{name}_restored"), contents(db, name)
        assert_same(*((original, copy) if POSTGRES else (rows(original), rows(copy))))
        if name == "gen":
            assert ("Left out: publication feed" if POSTGRES else "Left out: trigger gen.z_first") in output
            db.sql("DELETE FROM orders; /*M! INSERT INTO numbered () VALUES () */", "gen_restored")
        db.sql(f"DROP DATABASE {name}_restored")


def test_a_dropped_database(scene, db):
    for name in scene.names:
        db.sql(f"DROP DATABASE {name}")
        scene.only(name, f"--as={name}")
    if not POSTGRES:
        # mysqldump prints none of these exactly.
        defaults = "INSERT INTO orders (id) VALUES (9); SELECT DISTINCT price * 1e0, mood, sign, HEX(octets) FROM orders"
        assert db.sql(f"BEGIN; {defaults}; ROLLBACK", "gen") == "52.5200080871582\t👎\t😀?\tFF27"
        assert db.sql("SELECT DISTINCT face FROM b_faces", "gen") == "😀"


def test_a_database_into_a_file(scene, db):
    scene.only("gen", "--into-file", WORK / "gen.sql")
    db.sql("DROP DATABASE gen" + "; CREATE DATABASE gen COLLATE utf8mb4_unicode_520_ci" * (not POSTGRES))
    with db.creating_functions():
        db.sql((WORK / "gen.sql").read_bytes().decode(), "app" if POSTGRES else "gen")


@pytest.mark.engines("postgres")
def test_the_file_of_a_table_names_the_extension_that_it_needs(scene, db):
    assert "does not contain: extension hstore" in scene.only("gen.orders", "--into-file", WORK / "orders.sql")


@pytest.mark.engines("postgres")
def test_the_large_objects_of_a_table_are_named_as_left_out(scene):
    scene.cluster.db.sql("CREATE TABLE scans AS SELECT lo_from_bytea(0, 'page') AS image")
    at = f"--at={scene.cluster.archived()}"
    output = scene.cluster.restore(at, "--only", "app.scans", "--into-file", WORK / "scans.sql")
    assert "Left out: the large objects that public.scans.image may refer to" in output


def test_two_tables_beside_the_originals(scene, db):
    assert "Left out: trigger" in scene.only("gen.orders")
    schema, table = (quoted('odd "schema') + ".", quoted("a.b")) if POSTGRES else ("", quoted('a.b `c"'))
    scene.only(f"gen.{schema}{table}", f"--as={COPY}")
    for copy, original in (("orders", "orders"), (table, schema + table)):
        assert db.sql(f"SELECT * FROM {COPY}.{copy} ORDER BY 1", "gen") == db.sql(f"SELECT * FROM {original} ORDER BY 1", "gen")
    db.sql(f"INSERT INTO {COPY}.orders (id, customer) VALUES ({'DEFAULT' if POSTGRES else 7}, 99)", "gen")
    db.sql(f"UPDATE {COPY}.orders SET customer = 98; DELETE FROM {COPY}.orders; {DROP_COPY}", "gen")


def test_a_dropped_table_with_what_it_depends_on(scene, db):
    db.sql("DROP TABLE orders", "gen")
    if POSTGRES:
        db.sql("DROP TYPE pair, mood, positive, span CASCADE", "gen")
        db.sql("DROP SEQUENCE shared; DROP FUNCTION twice, audited; DROP EXTENSION hstore", "gen")
    output = scene.only("gen.orders", HOME)
    if POSTGRES:
        assert "Also restored: type public.mood" in output
        db.sql("CREATE TABLE typed OF pair (PRIMARY KEY (m)); CREATE CAST (mood AS bytea) WITH INOUT", "gen")


@pytest.mark.engines("mariadb")
def test_a_table_with_its_sequence(scene, db):
    scene.only("gen.numbered")
    assert db.sql("INSERT INTO numbered () VALUES () RETURNING id", COPY) == "11"
    db.sql(f"{DROP_COPY}; DROP TABLE numbered", "gen")
    scene.only("gen.numbered", HOME)


@pytest.mark.engines("postgres")
def test_a_partition_and_child_tables(scene, db):
    scene.only("gen.payment_low")
    assert db.sql(f"INSERT INTO {COPY}.payment_low DEFAULT VALUES; SELECT count(*) FROM {COPY}.payment_low", "gen") == "6"
    db.sql(f"{DROP_COPY}; DROP TABLE payment_low, parent CASCADE", "gen")
    scene.only("gen.payment_low", HOME)
    scene.only("gen.parent", HOME)


@pytest.mark.engines("postgres")
def test_what_a_cascade_took_along_is_listed(scene, db):
    db.sql("DROP TABLE customer CASCADE", "gen")
    output = scene.only("gen.customer", HOME)
    for lost in ("view public.names", "materialized view public.counted", "table constraint orders_customer_fkey"):
        assert f"Left out: {lost}" in output
    db.sql("DROP SCHEMA public CASCADE", "gen")
    assert "Also restored: type public_restored.mood" in scene.only("gen.orders")
    assert "Left out: table constraint payment_customer_fkey" in scene.only("gen.payment", HOME)
    db.sql("DROP DATABASE gen")
    scene.only("gen", "--as=gen")


def test_a_dry_run_fails_where_the_real_run_would(scene, db):
    with pytest.raises(Failed, match=r"there was no table gen.*ordres"):
        scene.only("gen.ordres", "--dry-run")
    db.sql("ALTER TABLE orders RENAME TO orders_old", "gen")
    with pytest.raises(Failed, match="already"):
        scene.only("gen.orders", HOME, "--dry-run")
    db.sql("DROP TABLE orders_old", "gen")
    scene.only("gen.orders", HOME, "--dry-run")
    scene.only("gen.orders", HOME)


def test_an_interrupted_run_leaves_nothing(scene, db):
    with subprocess.Popen(scene.cluster.first.command("restore", scene.at, "--only=gen")) as restore:
        wait_for("the load to begin", lambda: "regent_restore" in db.databases(), pause=0.02)
        restore.terminate()
        assert restore.wait(120) != 0


@pytest.mark.engines("postgres")
def test_a_backup_that_contains_an_earlier_copy(scene, db):
    db.sql(f"CREATE SCHEMA {COPY}")
    for schema in ("public", COPY):
        db.sql(f"CREATE TYPE {schema}.stage AS ENUM ('{schema}'); CREATE FUNCTION {schema}.one() RETURNS int RETURN 1")
        db.sql(f"CREATE TABLE {schema}.tickets (id serial CHECK (id >= {schema}.one()), stage {schema}.stage)")
    db.sql("INSERT INTO tickets (stage) VALUES ('public')")
    at = f"--at={scene.cluster.archived()}"
    db.sql(f"{DROP_COPY}; DROP TABLE tickets; DROP TYPE stage; DROP FUNCTION one")
    scene.cluster.restore(at, "--only", "app.tickets")
    assert db.sql(f"SELECT id || ' ' || stage FROM {COPY}.tickets") == "1 public"
    db.sql(DROP_COPY)


@pytest.mark.engines("postgres")
def test_a_table_and_its_grants_are_one_transaction(scene, db):
    db.sql("CREATE TABLE granted AS SELECT 1 AS id; GRANT SELECT ON granted TO PUBLIC")
    scene.cluster.restore(f"--at={scene.cluster.archived()}", "--only", "app.granted")
    same = f"SELECT relacl FROM pg_class c, {COPY}.granted t WHERE c.oid = t.tableoid AND c.xmin = t.xmin"
    assert db.sql(same) == db.sql("SELECT relacl FROM pg_class WHERE oid = 'granted'::regclass")
    db.sql(f"{DROP_COPY}; DROP TABLE granted")


@pytest.mark.engines("postgres")
def test_grants_that_the_owner_cannot_load_are_restored(scene, db):
    db.sql("CREATE ROLE keeper; CREATE ROLE deputy; CREATE TABLE locked AS SELECT 1 AS id; CREATE TABLE lent AS TABLE locked")
    db.sql("ALTER TABLE locked OWNER TO keeper; ALTER TABLE lent OWNER TO keeper; REVOKE ALL ON locked FROM keeper")
    db.sql("GRANT SELECT ON lent TO deputy WITH GRANT OPTION; SET ROLE deputy; GRANT SELECT ON lent TO PUBLIC")
    at = f"--at={scene.cluster.archived()}"
    for table in ("locked", "lent"):
        scene.cluster.restore(at, "--only", f"app.{table}")
        copy, original = db.lines(f"SELECT relacl FROM pg_class WHERE relname = '{table}'")
        assert copy == original
    db.sql(f"{DROP_COPY}; DROP TABLE locked, lent; DROP ROLE keeper, deputy")


@pytest.mark.engines("mysql", "mariadb")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_run_that_is_interrupted_after_the_rename_still_gets_its_views(scene, db, number):
    db.sql("CREATE DATABASE late; CREATE TABLE late.t (id INT PRIMARY KEY)")
    db.sql("".join(f"CREATE VIEW v{n} AS SELECT id FROM t;" for n in range(300)), "late")
    at = f"--at={scene.cluster.archived()}"
    db.sql("DROP DATABASE late")
    count = "SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'late'"
    command = scene.cluster.first.command("restore", at, "--only=late", "--as=late")
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as restore:
        wait_for("the rename", lambda: db.sql(count) != "0", pause=0.02)
        restore.send_signal(number)
        assert number == signal.SIGKILL or "too late to cancel" in restore.communicate()[1]
    if number == signal.SIGKILL:
        assert "late as late was interrupted" in error_of(lambda: scene.only("gen"))
        assert "kept and completed" in scene.cluster.restore(at, "--only=late", "--as=late")
    assert db.sql(f"{count}; DROP DATABASE late") == "301"
