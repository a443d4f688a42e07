"""What a logical copy could change, lose, or do to its original."""

import re
from pathlib import Path

import generate
import pytest
from cluster import Cluster
from commands import Failed, run
from judge import assert_same, contents
from machine import ENGINE, POSTGRES, WORK

postgres = pytest.mark.engines("postgres")
family = pytest.mark.engines("mysql", "mariadb")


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


@family
def test_a_copy_does_not_touch_or_name_the_original(cluster):
    db = cluster.db
    db.sql("CREATE DATABASE g; CREATE TABLE g.t (id INT PRIMARY KEY, x INT); CREATE PROCEDURE g.purge_all() DELETE FROM g.t")
    with db.creating_functions():
        db.sql("CREATE TRIGGER g.bad BEFORE INSERT ON g.t FOR EACH ROW SET NEW.x = 0")
    at = f"--at={cluster.archived()}"
    with db.creating_functions():
        db.sql("DROP TRIGGER g.bad; CREATE DATABASE other")
    assert "Left out: procedure g.purge_all" in cluster.restore(at, "--only=g")
    cluster.restore(at, "--only=g.t", "--into-file", WORK / "t.sql")
    with db.creating_functions():
        db.sql((WORK / "t.sql").read_text(), "other")
    stored = [db.sql("INSERT INTO t VALUES (1, 42); SELECT x FROM t", name) for name in ("g", "g_restored", "other")]
    assert stored == ["42", "42", "0"]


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
        (pid,) = run("pgrep", "--full", f"^[^ ]*mysqld .*--datadir={cluster.first.data} ").split()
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
