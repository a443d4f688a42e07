"""Binlogs and WAL that nobody needs are purged before they fill the volume, and also afterwards."""

import shutil
import subprocess
import time
from contextlib import ExitStack, contextmanager

import pytest
from commands import identity, run, wait_for, wait_for_answer
from host_cluster import SERVER, ClusterWithBackups, started
from machine import ENGINE, PASSWORD, POSTGRES, directory

ROWS = "SELECT id, n FROM big ORDER BY id"
TABLE = "CREATE TABLE big (id int PRIMARY KEY, n int, w {}); INSERT INTO big VALUES (1, 0, repeat('x', 4000000))"
WAL_RECORD = "SELECT pg_logical_emit_message(true, 'test', repeat('x', 8000000));"
MIB = 1 << 20


class ClusterWithScratch(ClusterWithBackups):
    """A restore drill does not fit on the volumes."""

    def _config(self, host):
        config = super()._config(host)
        return config | {"backup": config["backup"] | {"scratch": directory(host.home, "scratch")}}


def logs(host):
    data = host.volume / "data"
    return sorted(file.name for file in (data.glob("pg_wal/" + "?" * 24) if POSTGRES else data.glob("binlog.0?????")))


def write_logs(cluster, primary, rounds, readers):
    """Each round writes 64 MB."""
    update = "UPDATE big SET n = n + 1;"
    for _ in range(rounds):
        cluster.admin_sql(primary, (update + WAL_RECORD if POSTGRES else update) * 8)
        wait_for_equal_rows(cluster, primary, readers)


def wait_for_equal_rows(cluster, primary, hosts):
    for host in hosts:
        wait_for_answer(cluster.client(primary).sql(ROWS), lambda host=host: cluster.client(host).sql(ROWS))


def leave_free(host, size):
    run("fallocate", f"--length={shutil.disk_usage(host.volume).free - size}", host.volume / "ballast")


def fill(host):
    """Root may also use the reserved blocks."""
    subprocess.run(["fallocate", "--length=1G", host.volume / "ballast"], check=False, stderr=subprocess.DEVNULL)


def inodes(cluster):
    return [identity(host.volume / "data") for host in cluster.hosts]


@contextmanager
def filled(**options):
    """A cluster whose logs take a third of each volume."""
    with started(3, volume_size="1g", **options) as cluster:
        primary = cluster.wait_healthy()
        cluster.client(primary).sql(TABLE.format("text" if POSTGRES else "longblob"))
        write_logs(cluster, primary, 5, cluster.hosts)
        yield cluster, primary


def test_logs_are_purged_unless_a_member_needs_them():
    with filled() as (cluster, primary):
        replica, other = (host for host in cluster.hosts if host != primary)
        before, oldest = inodes(cluster), logs(primary)[0]
        with replica.all_killed():
            write_logs(cluster, primary, 2, [other])
            keep_filling(primary, until=lambda: logs(primary)[0] != oldest)
        wait_for_equal_rows(cluster, primary, [replica])
        # More than the ballast has left room for.
        write_logs(cluster, primary, 4, cluster.hosts)
        assert (cluster.wait_healthy(), inodes(cluster)) == (primary, before)


@pytest.mark.parametrize("is_running", [True, False])
def test_full_volumes_recover_by_themselves(is_running):
    with filled(product=ClusterWithScratch) as (cluster, primary):
        before, rows = inodes(cluster), cluster.client(primary).sql(ROWS)
        if POSTGRES:
            cluster.admin_sql(primary, "CHECKPOINT")
            wait_for_equal_rows(cluster, primary, cluster.hosts)
            for host in cluster.hosts:
                cluster.admin_sql(host, "CHECKPOINT")
        with ExitStack() as stack:
            for host in [] if is_running else cluster.hosts:
                stack.enter_context(host.all_killed())
            for host in cluster.hosts:
                fill(host)
        wait_for("free space", lambda: all(shutil.disk_usage(host.volume).free > 64 * MIB for host in cluster.hosts), 90)
        primary = cluster.wait_healthy()
        assert cluster.client(primary).sql(ROWS) == rows
        write_logs(cluster, primary, 2, cluster.hosts)
        assert inodes(cluster) == before
        run(*primary.inside(), *primary.commands["archiver"][:1], "restore", "--drill", *primary.commands["archiver"][2:])


def test_logs_stay_until_they_are_archived():
    with filled(product=ClusterWithScratch) as (cluster, primary):
        for host in cluster.hosts:
            host.kill("archiver")
        unarchived = (
            logs(primary)[-1] if not POSTGRES else cluster.admin_sql(primary, "SELECT pg_walfile_name(pg_current_wal_lsn())")
        )
        oldest = logs(primary)[0]
        write_logs(cluster, primary, 1, cluster.hosts)
        keep_filling(primary, until=lambda: logs(primary)[0] != oldest)
        assert unarchived in logs(primary)


def keep_filling(host, until):
    """Takes away what each purge frees, until one has happened and no more follow."""

    def has_settled():
        before = logs(host)[0]
        (host.volume / "ballast").unlink(missing_ok=True)
        leave_free(host, 100 * MIB)
        # Longer than the pause between two purges.
        time.sleep(5)
        return until() and logs(host)[0] == before

    wait_for("the last purge", has_settled, 90)


def test_binlogs_stay_for_a_consumer_that_is_away():
    with filled() as (cluster, primary):
        cluster.admin_sql(primary, f"CREATE USER cdc IDENTIFIED BY '{PASSWORD}'; GRANT REPLICATION SLAVE ON *.* TO cdc")
        needed, oldest = [logs(host)[-1] for host in cluster.hosts], [logs(host)[0] for host in cluster.hosts]
        options = ["--read-from-remote-server", "--stop-never", f"--password={PASSWORD}", logs(primary)[-1]]
        program, key = ("mysqlbinlog", ["--get-server-public-key"]) if ENGINE == "mysql" else ("mariadb-binlog", [])
        login = ["--no-defaults", "--user=cdc", f"--host={primary.address}", f"--port={SERVER}"]
        with subprocess.Popen(cluster.install.command(program, *login, *key, *options), stdout=subprocess.DEVNULL) as consumer:
            records = [host.agent_directory / "log-readers.json" for host in cluster.hosts]
            wait_for("a sighting on every member", lambda: all('"cdc":{"position":{' in one.read_text() for one in records), 60)
            consumer.kill()
        write_logs(cluster, primary, 1, cluster.hosts)
        # After a failover, the consumer would need those of a replica.
        for index in (primary.number - 1, primary.number % 3):
            host = cluster.hosts[index]
            keep_filling(host, until=lambda host=host, index=index: logs(host)[0] != oldest[index])
            assert needed[index] in logs(host)
        write_logs_and_fill(cluster, primary)
        wait_for("the consumer's name", lambda: "until `cdc` has read it [LogsKept]" in cluster.ctl("list"), 30)
        # Longer than a PostgreSQL standby's grace period.
        time.sleep(40)
        assert [name for name, host in zip(needed, cluster.hosts, strict=True) if name not in logs(host)] == []
        cluster.configure("parameters.binlog_expire_logs_seconds=30", host=primary)
        wait_for("free space", lambda: all(shutil.disk_usage(host.volume).free > 64 * MIB for host in cluster.hosts), 90)
        write_logs(cluster, cluster.wait_healthy(), 1, cluster.hosts)


def write_logs_and_fill(cluster, primary):
    """Afterwards every volume is full, and the consumer's logs take a third of it."""
    for host in cluster.hosts:
        (host.volume / "ballast").unlink(missing_ok=True)
    write_logs(cluster, primary, 5, cluster.hosts)

    def is_full():
        for host in cluster.hosts:
            fill(host)
        time.sleep(5)
        return all(shutil.disk_usage(host.volume).free < 32 * MIB for host in cluster.hosts)

    wait_for("the last purge", is_full, 90)


# A PostgreSQL consumer has a slot, which the supervisor's tests cover.
test_binlogs_stay_for_a_consumer_that_is_away.__test__ = not POSTGRES
