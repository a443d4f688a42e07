"""A transaction that no applier can replay: the gap, the notification, the new base backup, and the ways around it."""

import json
import re
import shutil

import pytest
from backups import dry_run, restore, start_with_one_backup, wait_archived, wait_for_status, write
from commands import error_of, wait_for
from fixtures import AuditedCluster
from machine import ENGINE
from operating import replicas

pytestmark = pytest.mark.engines("mysql", "mariadb")

TABLES = """CREATE TABLE o (id INT PRIMARY KEY);
    CREATE TABLE l (id INT PRIMARY KEY, o INT, FOREIGN KEY (o) REFERENCES o (id) ON DELETE CASCADE);
    INSERT INTO o VALUES (1); INSERT INTO l VALUES (1, 1)"""
# MySQL logs the cascaded row too (bug 102586). MariaDB does not replicate this session variable.
UNREPLAYABLE = {
    "mysql": "DELETE o, l FROM o JOIN l ON l.o = o.id WHERE o.id = 1",
    "mariadb": "SET innodb_strict_mode = 0; CREATE TABLE legacy (id INT PRIMARY KEY) ROW_FORMAT = FIXED",
}


@pytest.fixture
def shop(receiver):
    with AuditedCluster(receiver) as cluster:
        start_with_one_backup(cluster)
        cluster.db.sql(TABLES)
        yield cluster


def last_gtid(cluster):
    if ENGINE == "mariadb":
        return cluster.db.sql("SELECT @@gtid_binlog_pos")
    uuid, executed = cluster.db.sql("SELECT @@server_uuid, REPLACE(@@gtid_executed, '\n', '')").split("\t")
    return uuid + ":" + re.search(rf"{uuid}:(?:\d+-)?(\d+)", executed)[1]


def records(cluster):
    return [json.loads(file.read_text()) for file in cluster.store.glob("*/*/outcomes/unreplayable/*")]


def wait_for_repair(cluster):
    return wait_for_status(cluster, "a base backup after the gap", lambda seen: seen["green"] and seen["gaps"] == 1)


def test_the_span_is_a_gap_and_a_restore_stops_before_the_transaction_or_skips_it(shop, receiver):
    before = write(shop)
    wait_archived(shop)
    # One upload is likely to have both, so only its contents tell the time from the transaction.
    just_before = shop.db.now()
    shop.db.sql(f"DO SLEEP(0.3); {UNREPLAYABLE[ENGINE]}")
    gtid, after, at, at_s = last_gtid(shop), write(shop), shop.db.now(), float(shop.db.sql("SELECT UNIX_TIMESTAMP(NOW(6))"))
    assert gtid in receiver.wait_for("alert.firing", condition="backup_failing")["data"]["summary"]
    (_, gap_from), (gap_to, _) = wait_for_repair(shop)["window"]
    assert gap_from < at_s * 1000 < gap_to

    for refusal in (error_of(lambda: dry_run(shop, f"--at={at}")), error_of(lambda: shop.ctl("restore", f"--at={at}", "--yes"))):
        assert refusal.count(gtid) == 1 and "--before" in refusal and "--skip-transaction" in refusal
    assert gtid in shop.ctl("restore", f"--at={at}", f"--skip-transaction={gtid}", "--dry-run")
    assert gtid not in dry_run(shop, f"--at={just_before}")
    restore(shop, before, f"--before={gtid}")
    restore(shop, after, "--latest")
    skipped = [line for line in before if ".orders" not in line] + [line for line in after if ".orders" in line]
    assert f"{gtid} is skipped" in restore(shop, skipped, f"--at={at}", f"--skip-transaction={gtid.upper()}")

    # As if no replica had met it.
    shop.stop()
    shutil.rmtree(*shop.store.glob("*/*/outcomes/unreplayable"))
    failure = error_of(lambda: restore(shop, after, f"--at={at}"))
    assert failure.count(gtid) == 1 and "--skip-transaction" in failure
    assert [record["transaction"] for record in records(shop)] == [gtid]


def test_a_transaction_that_only_a_damaged_replica_failed_on_is_not_skipped(shop):
    damaged = replicas(shop)[0].admin()
    wait_for("the row on the replica", lambda: damaged.sql("SELECT id FROM l"))
    writable = "SET GLOBAL super_read_only = OFF; " * (ENGINE == "mysql")
    damaged.sql(f"{writable}SET sql_log_bin = 0; DELETE FROM l")
    shop.db.sql("UPDATE l SET id = 2")
    gtid, expected, at = last_gtid(shop), write(shop), shop.db.now()
    # Without a later write, the archive may end just before that time for a minute.
    write(shop)
    wait_for("the record", lambda: records(shop))
    wait_archived(shop)
    assert "is skipped" not in restore(shop, expected, f"--at={at}", f"--skip-transaction={gtid}")
    assert records(shop) == []
