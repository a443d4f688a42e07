"""MySQL and MariaDB replicas that cannot apply or read their data are repaired, and known hazards are named."""

import json
import os
import re
import signal
import time
from contextlib import contextmanager

import pytest
from commands import error_of, identity, step, wait_for, wait_for_answer
from host_cluster import ClusterWithBackups, open_session, started
from machine import ENGINE

# `innodb_strict_mode` is not replicated, so each replica refuses this table.
UNREPLAYABLE = "SET innodb_strict_mode = 0; CREATE TABLE legacy (id int PRIMARY KEY) KEY_BLOCK_SIZE = 3;"
LATER_ROWS = "INSERT INTO written VALUES (2); INSERT INTO written VALUES (31337);"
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


def test_replicas_are_recloned_after_unforeseen_applier_errors_and_remember_them(cluster):
    primary = cluster.wait_healthy()
    # The name of the last table must not pass for a reason code.
    for table in ("legacy", "older", "`[MemberUnreachable]`"):
        cluster.admin_sql(primary, UNREPLAYABLE.replace("legacy", table) + f"INSERT INTO {table} VALUES (7);")
        for host in cluster.hosts:
            wait_for_answer("7", lambda host=host, table=table: cluster.client(host).sql(f"SELECT id FROM {table}"))
        assert cluster.wait_healthy() == primary
    name = next(host.name for host in cluster.hosts if host != primary)
    wait_for(
        "the count", lambda: f"{name}: the data were recloned 3 times in 60 minutes [RecloneRepeated]" in cluster.ctl("list")
    )
    alerts = "Replica unhealthy|All replicas are healthy again"
    # Longer than it takes to resolve an alert.
    time.sleep(3)
    wait_for("a lasting alert", lambda: re.findall(alerts, cluster.ctl("audit"))[-1] == "Replica unhealthy", 60)
    events = cluster.ctl("audit")
    assert f"On {name}, the applier stopped: " in events and f"On {name}, the data were recloned: " in events, events
    assert "[MemberUnreachable]" not in events, events
    replica = next(host for host in cluster.hosts if host.name == name)
    before = identity(replica.volume / "data")
    cluster.ctl("reclone", name, "--force", "--yes")
    wait_for("the clone", lambda: identity(replica.volume / "data") != before)
    cluster.wait_healthy()
    assert json.loads((replica.agent_directory / "incidents.json").read_text()) == []


def test_oom_kills_count_as_crashes(cluster):
    primary = cluster.wait_healthy()
    replica = next(host for host in cluster.hosts if host != primary)
    for kills in (1, 2, 3):
        wait_for("a running server", lambda: cluster.client(replica).sql("SELECT 1"))
        with replica.server_without_memory():
            wait_for("the kill", lambda: error_of(lambda: cluster.client(replica).sql("SELECT length(repeat(uuid(), 400000))")))
            wait_for("its report", lambda kills=kills: cluster.ctl("audit").count("probably for lack of memory") == kills)
    wait_for("the count", lambda: "the server crashed 3 times in 10 minutes [ServerCrashing]" in cluster.ctl("list"), 30)


def test_table_is_checked_soon_after_ddl_has_rebuilt_it(cluster):
    primary = cluster.wait_healthy()
    utf8 = "SET NAMES utf8mb4; "
    cluster.client(primary).sql(utf8 + "CREATE TABLE `ü-1` (id int PRIMARY KEY); INSERT INTO `ü-1` VALUES (1), (2)")
    replicas = [host for host in cluster.hosts if host != primary]
    for host in replicas:
        cluster.ctl("verify", host.name, "--wait", "60s")
    # MySQL refuses such a default, so there the rows differ beforehand.
    column = "char(36) NOT NULL DEFAULT (UUID())" if ENGINE == "mariadb" else "int NOT NULL DEFAULT 0"
    if ENGINE == "mysql":
        for host in replicas:
            unlogged = "SET GLOBAL super_read_only = OFF; SET sql_log_bin = 0; INSERT INTO `ü-1` VALUES (@@server_id + 10);"
            cluster.admin_sql(host, utf8 + unlogged + "SET GLOBAL super_read_only = ON")
    cluster.client(primary).sql(f"{utf8}ALTER TABLE `ü-1` ADD token {column}, ALGORITHM = COPY")
    wait_for("the difference", lambda: "app.ü-1 differs from the primary's" in cluster.ctl("list"), 60)


@contextmanager
def primary_lost_after(cluster, statements, restarted):
    """Both replicas have received `statements`, and have stopped at the first."""
    primary = cluster.wait_healthy()
    replicas = [host for host in cluster.hosts if host != primary]
    cluster.client(primary).sql("INSERT INTO written VALUES (1)")
    clients = "SHOW STATUS LIKE 'Rpl_semi_sync_%_clients'"
    wait_for("two acknowledging replicas", lambda: cluster.admin_sql(primary, clients).endswith("\t2"))
    # Without their agents, the replicas still acknowledge, and no reclone begins.
    for host in replicas:
        host.kill("agent")
    cluster.admin_sql(primary, statements)
    last = LAST_ROW if "31337" in statements else b"legacy"
    for host in replicas:
        wait_for("the last event", lambda host=host: last in contents((host.volume / "data").glob("relay.0*")), 5, pause=0.05)
    with primary.lost():
        for host in replicas:
            if restarted:
                host.kill_all()
                host.start("supervisor")
            host.start("agent")
        wait_for("a failover without a candidate", lambda: "no member can be promoted" in cluster.ctl("list", hosts=replicas), 60)
        yield replicas


@pytest.mark.parametrize(
    ("restarted", "later"), [(False, True), (True, True), (False, False)], ids=["running", "restarted", "last"]
)
def test_operator_skips_the_transactions_that_no_replica_can_apply(cluster, restarted, later):
    expected = ["1", "2", "4", "31337"] if later else ["1", "4"]
    statements = UNREPLAYABLE + ("INSERT INTO legacy VALUES (7);" + LATER_ROWS if later else "")
    with primary_lost_after(cluster, statements, restarted) as replicas:
        successor, skipped = replicas[0], []

        def ctl(*args):
            return cluster.ctl(*args, hosts=replicas)

        def advised():
            return [gtid for gtid in re.findall(rf"skip-transaction {successor.name} (\S+)`", ctl("list")) if gtid not in skipped]

        for _ in range(1 + later):
            gtid = wait_for("the advice", advised, 30)[0]
            assert f"stopped at {gtid}, not at 0-9-9" in error_of(
                lambda: ctl("skip-transaction", successor.name, "0-9-9", "--yes")
            )
            step(ctl("skip-transaction", successor.name, gtid, "--yes"))
            skipped.append(gtid)
        step(ctl("failover", "--to", successor.name, "--allow-data-loss", "--yes"))
        cluster.client(successor).sql("INSERT INTO written VALUES (4)")
        assert cluster.client(successor).lines(ROWS) == expected
        assert b"CREATE TABLE legacy" in contents((successor.volume / "data.unapplied-1").iterdir())
        assert f"has skipped {', '.join(skipped)} [TransactionSkipped]" in cluster.view()["history"][-1]["why"]
    # The former primary has the skipped table.
    for host in cluster.hosts:
        wait_for_answer(expected, lambda host=host: cluster.client(host).lines("SHOW TABLES LIKE 'legacy';" + ROWS))
    assert cluster.wait_healthy() == successor


def test_skip_of_what_no_replica_can_apply_is_remembered_by_the_next_agent(cluster):
    with primary_lost_after(cluster, UNREPLAYABLE + LATER_ROWS, restarted=False) as replicas:
        skipping = replicas[0]
        advice = rf"skip-transaction {skipping.name} (\S+)`"
        gtid = wait_for("the advice", lambda: re.findall(advice, cluster.ctl("list", hosts=replicas)), 30)[0]
        cluster.ctl("skip-transaction", skipping.name, gtid, "--yes", hosts=replicas)
        wait_for_answer(["1", "2", "31337"], lambda: cluster.admin_sql(skipping, "SELECT n FROM app.written ORDER BY n").split())
        skipping.kill("agent")
        skipping.start("agent")
        line = rf"(?m)^ {skipping.name} .*RecloneNeeded"
        wait_for("the need for a reclone", lambda: re.search(line, cluster.ctl("list", hosts=[skipping])), 30)
    # The primary is back, so nothing is lost.
    for host in cluster.hosts:
        wait_for_answer(
            ["legacy", "1", "2", "31337"], lambda host=host: cluster.client(host).lines("SHOW TABLES LIKE 'legacy';" + ROWS)
        )


@pytest.mark.parametrize("restarted", [False, True])
def test_forced_failover_passes_over_what_no_replica_can_apply(cluster, restarted):
    primary = cluster.wait_healthy()
    with primary_lost_after(cluster, UNREPLAYABLE + LATER_ROWS, restarted) as replicas:
        successor, other = replicas
        listed = cluster.ctl("list", hosts=replicas)
        assert re.search(rf"(?m)^ {successor.name} .*(ApplierStopped|RecloneNeeded)", listed), listed
        assert "estimated failover time" not in listed, listed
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
    before = identity(replica.volume / "data")
    with replica.agent(), (replica.volume / "data/app/big.ibd").open("r+b") as file:
        # Crash recovery would rebuild the pages from the redo log.
        os.kill(*cluster.servers()[replica.number - 1], signal.SIGTERM)
        wait_for("a clean shutdown", lambda: not cluster.servers()[replica.number - 1])
        for page in range(1000, 1004):
            os.pwrite(file.fileno(), b"x" * 300, page * 16384 + 2000)
    wait_for("a reclone", lambda: identity(replica.volume / "data") != before, 300)
    wait_for_answer(checksum, lambda: cluster.client(replica).sql("CHECKSUM TABLE big"))
    assert cluster.wait_healthy() == primary


def test_replicas_trust_a_primary_that_has_just_been_recloned(cluster):
    """MySQL generates a new certificate in each clone."""
    for _ in range(2):
        primary = cluster.wait_healthy()
        replica = next(host for host in cluster.hosts if host != primary)
        data = replica.volume / "data"
        before = identity(data)
        cluster.ctl("reclone", replica.name, "--force", "--yes")
        wait_for("the clone", lambda data=data, before=before: identity(data) != before)
        cluster.wait_healthy()
        cluster.switch_over(replica)
        assert cluster.wait_healthy() == replica
        lines = (line for host in cluster.hosts for line in (host.home / "log").read_text().splitlines())
        assert [line for line in lines if "SSL connection error" in line][:1] == []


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


def test_binlog_expiry_that_the_archiver_overrides_is_reported():
    with started(1, product=ClusterWithBackups) as cluster:
        wait_for("an archive", lambda: cluster.ctl("backup", "status"), 90)
        printed = cluster.configure("parameters.binlog_expire_logs_seconds=60")
        running = cluster.admin_sql(cluster.hosts[0], "SELECT @@binlog_expire_logs_seconds")
        assert f"adjusted binlog_expire_logs_seconds to {running}" in printed and "applied" not in printed, printed


def test_buffer_pool_size_that_the_server_does_not_take_is_reported():
    # MariaDB cannot grow the pool beyond this limit. MySQL rounds its size up to whole chunks.
    limit = {"innodb_buffer_pool_size_max": "128M"} if ENGINE == "mariadb" else {}
    with started(1, {"innodb_buffer_pool_size": "128M"} | limit) as cluster:
        printed = cluster.configure("parameters.innodb_buffer_pool_size=200M", "parameters.innodb_sync_spin_loops=40")
        assert ("pending restart" if ENGINE == "mariadb" else "adjusted innodb_buffer_pool_size to 268435456") in printed
        drift = json.loads(cluster.ctl("parameters", "-o", "json"))["drift"]
        expected = {
            "mariadb": "pending restart for innodb_buffer_pool_size",
            "mysql": "innodb_buffer_pool_size is set to 200M, but the server runs with 268435456",
        }
        assert [one["message"] for one in drift] == [expected[ENGINE]]
