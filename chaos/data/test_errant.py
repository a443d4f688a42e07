"""Maintenance statements on a MySQL or MariaDB replica cost no reclone. A write there still does."""

import json

import pytest
from cluster import Cluster
from commands import error_of, wait_for, wait_for_answer
from machine import ENGINE
from operating import kill_server, logged, replicas, view, wait_in_sync

MAINTENANCE = "FLUSH PRIVILEGES; ANALYZE TABLE t; OPTIMIZE TABLE t; /* a tool */ FLUSH TABLES; FLUSH LOGS; FLUSH STATUS;"
POSITION = "SELECT @@GLOBAL.gtid_executed" if ENGINE == "mysql" else "SELECT @@GLOBAL.gtid_binlog_pos"
INSERT = "INSERT INTO t VALUES ();"


@pytest.fixture(scope="module")
def shop():
    with Cluster(3) as shop:
        # The default, which leaves time for a switchover between two uploads.
        del shop.config["backup"]["interval_s"]
        shop.start().db.sql("CREATE TABLE t (id int AUTO_INCREMENT PRIMARY KEY)")
        converge(shop)
        shop.wait_for_base()
        yield shop


@pytest.fixture
def no_reclone(shop):
    before = clones(shop)
    yield
    converge(shop)
    assert clones(shop) == before


def clones(shop):
    return [logged(member, "Recloning the database") for member in shop.members]


def maintain(*members):
    for member in members:
        # Which of them a read-only server refuses depends on its version.
        member.admin().sql(MAINTENANCE, force=True)


def wait_equal(shop):
    wait_for_answer(1, lambda: len({one.admin().sql(f"{POSITION}; CHECKSUM TABLE t") for one in shop.members}), 60)


def converge(shop):
    wait_in_sync(shop)
    shop.db.sql(INSERT)
    wait_equal(shop)


def test_an_idle_replica_is_repaired(shop, no_reclone):
    # More events than one page of the binlog reader.
    shop.db.sql(f"BEGIN; {INSERT * 3000} COMMIT")
    wait_equal(shop)
    maintain(*replicas(shop))
    wait_equal(shop)
    assert any(logged(member, "changed no data") for member in shop.members)


def test_replication_continues_under_writes(shop, no_reclone):
    for number in range(5):
        maintain(*replicas(shop))
        shop.db.sql(f"CREATE TABLE u{number} (id int PRIMARY KEY); {INSERT * 20}")
        # A statement that MariaDB logs in the middle of a replicated DDL needs a reclone, as the manual says.
        wait_equal(shop)


@pytest.mark.parametrize("target", [0, 1], ids=["to it", "to the other"])
def test_a_switchover_follows_at_once(shop, no_reclone, target):
    members = replicas(shop)
    # The archive lacks this commit, and a repair on MariaDB takes it out of the replica's binlog.
    shop.db.sql(INSERT)
    maintain(members[0])
    shop.ctl("switchover", "--to", members[target].name, "--yes")
    assert shop.primary() is members[target]
    shop.archived()
    assert json.loads(shop.ctl("backup", "status", "-o", "json"))["gaps"] == 0


def test_the_archive_stays_restorable(shop):
    at, rows = shop.archived(), shop.db.sql("CHECKSUM TABLE t")
    with Cluster(backups=False) as copy:
        copy.restore_from(shop, f"--at={at}")
        assert copy.start().db.sql("CHECKSUM TABLE t") == rows


@pytest.mark.parametrize("last_write", ["", INSERT], ids=["idle", "after a write"])
def test_a_failover_follows_at_once(shop, last_write):
    primary, others, epoch, before = shop.primary(), replicas(shop), view(shop)["epoch"], clones(shop)
    maintain(*others)
    rows = shop.db.sql(f"{last_write} SELECT COUNT(*) FROM t")
    kill_server(primary)
    wait_for("a new epoch", lambda: view(shop)["epoch"] > epoch)
    wait_for_answer(rows, lambda: shop.db.sql("SELECT COUNT(*) FROM t"), 60)
    converge(shop)
    assert shop.primary() in others
    assert clones(shop) == before


def test_a_write_among_them_is_recloned_away(shop):
    replica, other = replicas(shop)
    before = clones(shop)[replica.number - 1]
    write = "INSERT INTO t VALUES (-1)"
    if ENGINE == "mysql":
        write = f"SET GLOBAL super_read_only = OFF; {write}; SET GLOBAL super_read_only = ON"
    replica.admin().sql(f"FLUSH PRIVILEGES; {write}; FLUSH PRIVILEGES")
    shop.db.sql(INSERT)
    if ENGINE == "mysql":
        shop.ctl("switchover", "--to", other.name, "--yes")
    wait_for("a reclone", lambda: clones(shop)[replica.number - 1] > before, 60)
    converge(shop)
    assert replica.admin().sql("SELECT COUNT(*) FROM t WHERE id < 0") == "0"


@pytest.mark.engines("mysql")
def test_an_allowed_memory_table_costs_neither_a_reclone_nor_the_backups():
    with Cluster(2) as shop:
        shop.database["server_settings"]["disabled_storage_engines"] = "FEDERATED"
        shop.start().db.sql("CREATE TABLE t (id serial PRIMARY KEY); CREATE TABLE mem (id int PRIMARY KEY) ENGINE=MEMORY")
        converge(shop)
        before, (replica,) = clones(shop), replicas(shop)
        kill_server(replica)
        wait_for_answer("", lambda: error_of(lambda: replica.admin().sql("TABLE mem")))
        shop.db.sql("INSERT INTO mem VALUES (700)")
        converge(shop)
        shop.back_up()
        assert clones(shop) == before
