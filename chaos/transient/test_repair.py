"""MySQL and MariaDB replicas that cannot apply or read their data are repaired, and known hazards are named."""

import itertools
import json
import os
import re
import shutil
import signal
import time

import pytest
from commands import run, step, wait_for, wait_for_answer
from host_cluster import open_session, started
from machine import ENGINE

# `innodb_strict_mode` is not replicated, so each replica refuses this table.
UNREPLAYABLE = "SET innodb_strict_mode = 0; CREATE TABLE legacy (id int PRIMARY KEY) KEY_BLOCK_SIZE = 3;"
ROWS = "SELECT n FROM written ORDER BY n"
LAST_ROW = (31337).to_bytes(4, "little")


@pytest.fixture
def cluster():
    with started(3) as cluster:
        yield cluster


def contents(files):
    return b"".join(file.read_bytes() for file in files)


def member(cluster, host):
    return cluster.view()["members"][host.number - 1]


def test_replicas_are_recloned_after_an_unforeseen_applier_error(cluster):
    primary = cluster.wait_healthy()
    cluster.admin_sql(primary, UNREPLAYABLE + "INSERT INTO legacy VALUES (7);")
    for host in cluster.hosts:
        wait_for("the new table", lambda host=host: cluster.client(host).sql("SELECT id FROM legacy") == "7", 120)
    assert cluster.wait_healthy() == primary


@pytest.mark.parametrize("restarted", [False, True])
def test_forced_failover_passes_over_what_no_replica_can_apply(cluster, restarted):
    primary = cluster.wait_healthy()
    successor, other = replicas = [host for host in cluster.hosts if host != primary]
    cluster.client(primary).sql("INSERT INTO written VALUES (1)")
    clients = "SHOW STATUS LIKE 'Rpl_semi_sync_%_clients'"
    wait_for("two acknowledging replicas", lambda: cluster.admin_sql(primary, clients).endswith("\t2"))
    # Without their agents, the replicas still acknowledge, and no reclone begins.
    for host in replicas:
        host.kill("agent")
    cluster.admin_sql(primary, UNREPLAYABLE + "INSERT INTO written VALUES (2); INSERT INTO written VALUES (31337);")
    for host in replicas:
        wait_for("the last row", lambda host=host: LAST_ROW in contents((host.volume / "data").glob("relay.0*")), 5, pause=0.05)
    with primary.lost():
        for host in replicas:
            if restarted:
                host.kill_all()
                host.start("supervisor")
            host.start("agent")
        wait_for("a failover without a candidate", lambda: "no member can be promoted" in cluster.ctl("list", hosts=replicas), 60)
        assert re.search(
            rf"(?m)^ {successor.name} .*(ApplierStopped|RecloneNeeded)", listed := cluster.ctl("list", hosts=replicas)
        ), listed
        step(cluster.ctl("failover", "--to", successor.name, "--allow-data-loss", "--yes", hosts=replicas))
        cluster.client(successor).sql("INSERT INTO written VALUES (4)")
        promotion = cluster.view()["history"][-1]
        # A restarted MariaDB server does not know what it has received.
        assert promotion["lost"] >= 3 or (restarted and "the amount of lost data is unknown" in promotion["why"]), promotion
        saved = contents((successor.volume / "data.unapplied-1").iterdir())
        assert b"CREATE TABLE legacy" in saved and LAST_ROW in saved
        wait_for_answer(["1", "4"], lambda: cluster.client(other).lines(ROWS))
    assert cluster.wait_healthy() == successor
    wait_for_answer(["1", "4"], lambda: cluster.client(primary).lines(ROWS))


def test_replica_with_a_corrupt_page_is_recloned(cluster):
    cluster.create_big_table()
    primary = cluster.wait_healthy()
    replica = next(host for host in cluster.hosts if host != primary)
    checksum = cluster.client(primary).sql("CHECKSUM TABLE big")
    wait_for_answer(checksum, lambda: cluster.client(replica).sql("CHECKSUM TABLE big"))
    inode = run("stat", "--format=%i", replica.volume / "data")
    with replica.agent(), (replica.volume / "data/app/big.ibd").open("r+b") as file:
        # Crash recovery would rebuild the pages from the redo log.
        os.kill(*cluster.servers()[replica.number - 1], signal.SIGTERM)
        wait_for("a clean shutdown", lambda: not cluster.servers()[replica.number - 1])
        for page in range(1000, 1004):
            os.pwrite(file.fileno(), b"x" * 300, page * 16384 + 2000)
    wait_for("a reclone", lambda: run("stat", "--format=%i", replica.volume / "data") != inode, 300)
    wait_for_answer(checksum, lambda: cluster.client(replica).sql("CHECKSUM TABLE big"))
    assert cluster.wait_healthy() == primary


def test_lag_grows_while_the_applier_is_held_up(cluster):
    primary = cluster.wait_healthy()
    replica = next(host for host in cluster.hosts if host != primary)
    wait_for("the table", lambda: cluster.client(replica).sql("SELECT 1 + count(*) FROM written"))
    with open_session(cluster.client(replica), "LOCK TABLES written READ;\n"):
        wait_for("the lock", lambda: "written" in cluster.admin_sql(replica, "SHOW OPEN TABLES WHERE In_use > 0"))
        cluster.client(primary).sql("INSERT INTO written VALUES (1)")
        wait_for("the lag", lambda: member(cluster, replica)["lag_ms"] > 8000, 15)


def test_large_table_without_a_key_is_named(cluster):
    primary = cluster.wait_healthy()
    cluster.create_big_table()
    cluster.client(primary).sql("CREATE TABLE keyless AS SELECT * FROM big; CREATE TABLE small (n int); ANALYZE TABLE keyless")
    wait_for("the warning", lambda: "by minutes: app.keyless [TablesWithoutKey]" in cluster.ctl("list"), 90)


def test_buffer_pool_size_that_the_server_does_not_take_is_reported():
    # MariaDB cannot grow the pool beyond this limit. MySQL rounds its size up to whole chunks.
    limit = {"innodb_buffer_pool_size_max": "128M"} if ENGINE == "mariadb" else {}
    with started(1, {"innodb_buffer_pool_size": "128M"} | limit) as cluster:
        step(cluster.configure("parameters.innodb_buffer_pool_size=200M", "parameters.innodb_sync_spin_loops=40"))
        drift = json.loads(cluster.ctl("parameters", "-o", "json"))["drift"]
        expected = {
            "mariadb": "pending restart for innodb_buffer_pool_size",
            "mysql": "innodb_buffer_pool_size is set to 200M, but the server runs with 268435456",
        }
        assert [one["message"] for one in drift] == [expected[ENGINE]]


def test_binlogs_are_purged_before_they_fill_the_volume_unless_a_member_needs_them():
    with started(3, volume_size="1g") as cluster:
        cluster.create_big_table()
        primary = cluster.wait_healthy()
        replica, other = (host for host in cluster.hosts if host != primary)

        def write_binlog(until):
            """Each statement writes about 70 MB."""
            for _ in range(40):
                if until():
                    return
                cluster.client(primary).sql("UPDATE big SET w = reverse(w)")
                wait_for("a current replica", lambda: member(cluster, other)["lag_ms"] == 0)
            raise AssertionError("the binlog does not grow as expected")

        def oldest():
            return cluster.admin_sql(primary, "SHOW BINARY LOGS").split()[0]

        first, inode = oldest(), (replica.volume / "data").stat().st_ino
        with replica.all_killed():
            write_binlog(lambda: shutil.disk_usage(primary.volume).free < 200 << 20)
            # Longer than the pause between two purges.
            time.sleep(7)
            assert oldest() == first
        wait_for("a purge", lambda: oldest() != first)
        rounds = itertools.count()
        write_binlog(lambda: next(rounds) == 8)
        assert cluster.wait_healthy() == primary and (replica.volume / "data").stat().st_ino == inode
        wait_for_answer(
            cluster.client(primary).sql("CHECKSUM TABLE big"), lambda: cluster.client(replica).sql("CHECKSUM TABLE big")
        )
