"""`regentctl changes` finds the damage, and `regentctl` repairs it through any member."""

import json
import re
import subprocess

import pytest
from backups import start_with_one_backup, wait_archived
from cluster import SECRET, Cluster
from commands import error_of, wait_for
from machine import ENGINE, POSTGRES
from operating import crash_the_primary, wait_in_sync

HOST_ACCESS = f"--admin-password-file={SECRET}"
TABLE = "app.public." if POSTGRES else "app."
# One column of each type that has its own length in a row event.
COLUMNS = {
    "tinyint": "1",
    "smallint": "1",
    "mediumint": "1",
    "bigint": "1",
    "float": "1.5",
    "double": "1.5",
    "decimal(30, 7)": "1.5",
    "bit(11)": "5",
    "year": "2026",
    "date": "'2026-01-02'",
    "time(3)": "'1:02:03'",
    "datetime(6)": "NOW()",
    "timestamp(1) NULL": "NOW()",
    "char(3)": "'a'",
    "char(200)": "'secret'",
    "varchar(10)": "NULL",
    "varchar(999)": "'ü'",
    "enum('a', 'b')": "'b'",
    "set('a', 'b')": "'b'",
    "tinyblob": "'a'",
    "mediumtext": "REPEAT('x', 700)",
    "point": "POINT(1, 2)",
    "json": '\'{"a": [1, 2], "b": "text"}\'',
}
COMPRESSION = {
    "mysql": "SET binlog_transaction_compression = ON, binlog_row_value_options = PARTIAL_JSON;",
    "mariadb": "SET GLOBAL log_bin_compress = ON, GLOBAL log_bin_compress_min_len = 10;",
}


@pytest.fixture(scope="module")
def cluster():
    with Cluster(members=3) as cluster:
        cluster.database["server_settings"] = {"max_prepared_transactions": "5"} if POSTGRES else {}
        start_with_one_backup(cluster)
        yield cluster


def create(cluster, name, rows):
    values = ", ".join(f"({number}, 'secret')" for number in range(rows))
    cluster.db.sql(f"CREATE TABLE {name} (id int PRIMARY KEY, note text); INSERT INTO {name} VALUES {values}")


def search(cluster, *options):
    wait_archived(cluster)
    return json.loads(output(cluster, "changes", "-o", "json", *options))


def output(cluster, *args):
    """Standard output alone."""
    address = f"--address=127.0.0.1:{cluster.first.ports['api']}"
    return subprocess.check_output([cluster.programs / "regentctl", address, f"--token-file={SECRET}", *args], timeout=300)


def summary(found):
    return [(each["kind"], each["table"], each["rows"]) for each in found["changes"] if each["kind"] != "ddl"]


def test_damage_is_found_across_a_failover_and_repaired(cluster):
    create(cluster, "orders", 3000)
    cluster.db.sql("UPDATE orders SET note = 'oops' WHERE id >= 100; UPDATE orders SET note = 'small' WHERE id < 3")
    crash_the_primary(cluster)
    wait_in_sync(cluster)
    cluster.db.sql("BEGIN; DELETE FROM orders; ROLLBACK")
    cluster.db.sql("BEGIN; SAVEPOINT s; DELETE FROM orders WHERE id < 20; SAVEPOINT t; DELETE FROM orders WHERE id < 50; COMMIT")

    found = search(cluster, "--table=app.orders")
    assert summary(found) == [("update", f"{TABLE}orders", 2900), ("delete", f"{TABLE}orders", 50)]
    assert (found["omitted"], found["gaps"]) == (1, []) and "secret" not in json.dumps(found)
    assert summary(search(cluster, "--table=orders", "--kind=insert")) == [("insert", f"{TABLE}orders", 3000)]
    assert summary(search(cluster, "--table=orders", "--limit=1")) == [("update", f"{TABLE}orders", 2900)]

    restore = ["restore", "--only=app.orders", "--before", next(each["before"] for each in found["changes"] if each["rows"])]
    assert "HostAccessNeeded" in error_of(lambda: cluster.ctl(*restore))
    cluster.ctl(*restore, HOST_ACCESS)
    copy = "public_restored" if POSTGRES else "app_restored"
    assert cluster.db.sql(f"SELECT note, count(*), sum(id) FROM {copy}.orders GROUP BY note") == "secret\t3000\t4498500"

    file = cluster.home / "orders.sql"
    cluster.ctl(*restore, HOST_ACCESS, f"--into-file={file}")
    cluster.db.sql("DROP TABLE orders")
    cluster.db.sql(file.read_text())
    assert cluster.db.sql("SELECT note, count(*), sum(id) FROM orders GROUP BY note") == "secret\t3000\t4498500"
    assert "already exists" in error_of(lambda: cluster.ctl(*restore, HOST_ACCESS, f"--into-file={file}"))


def test_ddl_is_named_after_its_table_is_gone(cluster):
    create(cluster, "emptied", 5)
    create(cluster, "doomed", 5)
    if POSTGRES:
        wait_for("a record of the name", lambda: recorded_since(cluster), 90)
    start = cluster.db.now()
    cluster.db.sql("ALTER TABLE doomed ADD extra varchar(9) DEFAULT 'secret'; TRUNCATE emptied; DROP TABLE doomed")
    statements = [each["statement"] for each in search(cluster, f"--from={start}", "--kind=ddl")["changes"]]
    expected = [("DDL" if POSTGRES else "ALTER", "doomed"), ("TRUNCATE", "emptied"), ("DROP", "doomed")]
    assert [re.match("(\\w+).*(doomed|emptied)", text).groups() for text in statements[-3:]] == expected
    assert "secret" not in str(statements)


def recorded_since(cluster):
    files = list(cluster.store.glob("*/*/relations/*"))
    return any(b"doomed" in subprocess.check_output(["zstd", "-dc", file]) for file in files)


@pytest.mark.parametrize("is_compressed", [False, True])
def test_rows_are_counted_in_every_format(cluster, is_compressed):
    name = f"typed_{int(is_compressed)}"
    if POSTGRES:
        rows = "".join(f"{number}\t{'x' * 3000 * is_compressed}\n" for number in range(700))
        cluster.db.sql(f"CREATE TABLE {name} (id int, note text); CHECKPOINT; COPY {name} FROM STDIN;\n{rows}\\.\n")
        change = f"CHECKPOINT; UPDATE {name} SET id = -id"
    else:
        columns = ", ".join(f"c{index} {kind}" for index, kind in enumerate(COLUMNS))
        values = ", ".join(f"({number}, {', '.join(COLUMNS.values())})" for number in range(700))
        index = ", INDEX ((CAST(c22->'$.a' AS UNSIGNED ARRAY)))" if ENGINE == "mysql" else ""
        cluster.db.sql(f"CREATE TABLE {name} (id int PRIMARY KEY, {columns}{index}); INSERT INTO {name} VALUES {values}")
        change = f"{COMPRESSION[ENGINE] * is_compressed} UPDATE {name} SET c22 = JSON_SET(c22, '$.b', 'new')"
    cluster.primary().admin().sql(f"{change}; DELETE FROM {name}")
    found = search(cluster, f"--table={name}", "--kind=insert,update,delete")
    assert summary(found) == [(kind, TABLE + name, 700) for kind in ("insert", "update", "delete")]


def test_prepared_transaction_is_a_recovery_target(cluster):
    create(cluster, "ledger", 40)
    if POSTGRES:
        target = cluster.db.sql("BEGIN; DELETE FROM ledger; SELECT txid_current(); PREPARE TRANSACTION 'x'")
        cluster.db.sql("COMMIT PREPARED 'x'")
    else:
        cluster.db.sql("XA START 'x'; DELETE FROM ledger; XA END 'x'; XA PREPARE 'x'; XA COMMIT 'x'")
    found = search(cluster, "--table=ledger", "--kind=delete")
    assert summary(found) == [("delete", f"{TABLE}ledger", 40)]
    target = target if POSTGRES else found["changes"][0]["before"]
    script = output(cluster, "restore", "--only=app.ledger", f"--before={target}", "--into-file=-", HOST_ACCESS)
    cluster.db.sql(f"DROP TABLE ledger;\n{script.decode()}")
    assert cluster.db.sql("SELECT count(*), sum(id) FROM ledger") == "40\t780"


def test_export_is_read_by_the_engines_tool(cluster):
    create(cluster, "exported", 30)
    wait_archived(cluster)
    file = cluster.home / "exported.binlog"
    assert "HostAccessNeeded" in error_of(lambda: cluster.ctl("changes", f"--export={file}"))
    if POSTGRES:
        assert "--into-file" in error_of(lambda: cluster.ctl("changes", f"--export={file}", HOST_ACCESS)) and not file.exists()
        return
    cluster.ctl("changes", f"--export={file}", HOST_ACCESS)
    tool = cluster.install.command(
        "mysqlbinlog" if ENGINE == "mysql" else "mariadb-binlog", "--verbose", "--verify-binlog-checksum", "-"
    )
    text = subprocess.check_output(tool, input=file.read_bytes()).decode(errors="replace")
    assert re.findall(r"### INSERT INTO `app`.`exported`\n### SET\n###   @1=(\d+)", text) == [str(number) for number in range(30)]


def test_bad_input_is_refused_by_name(cluster):
    for options, message in [
        (["--from=2026-11-21 10:00"], "time zone"),
        (["--from=1h", "--to=2h"], "--from is later"),
        (["--from=2020-01-01T00:00Z", "--to=2020-01-02T00:00Z"], "does not cover"),
        (["--table=a.b.c.d"], "--table"),
        (["--backup-history=other"], "no backup history"),
    ]:
        assert message in error_of(lambda options=options: cluster.ctl("changes", *options))
