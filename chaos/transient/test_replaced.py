"""What a member must keep, count or leave to others when its data, its journal or its duties change hands."""

import json
import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cluster import SECRET
from commands import run, wait_for, wait_for_answer
from host_cluster import ClusterWithBackups, started
from machine import USER, directory
from test_interrupted import ROWS, backups, is_backup, now, replica_of
from test_repair import UNREPLAYABLE


@pytest.fixture
def cluster():
    with started(3, product=ClusterWithBackups) as cluster:
        yield cluster


@pytest.mark.engines("postgres")
def test_wal_stays_on_its_own_volume(cluster):
    replica = replica_of(cluster)
    link, wal = replica.volume / "data/pg_wal", directory(replica.home, "other") / "wal"
    with replica.all_killed():
        run("mv", link, wal)
        link.symlink_to(wal)
        os.lchown(link, USER, USER)
    for row in (1, 2):
        cluster.client(cluster.wait_healthy()).sql(f"INSERT INTO written VALUES ({row})")
        cluster.ctl("reclone", replica.name, "--force", "--yes")
        cluster.ctl("operations", "follow")
        assert link.is_symlink() and link.readlink() == wal
        wait_for("the removal of the old WAL", lambda: not (wal / ".regent-old").exists())
    cluster.switch_over(replica)
    cluster.client(cluster.wait_healthy()).sql("INSERT INTO written VALUES (3)")
    with replica.all_killed():
        wait_for("the failover", lambda: cluster.view()["primary"] != replica.number and cluster.view()["serving"]["ok"])
    cluster.wait_healthy()
    wait_for_answer(["1", "2", "3"], lambda: cluster.client(replica).lines("SELECT n FROM written ORDER BY n"))
    assert link.readlink() == wal
    plan = wait_for("the plan", lambda: cluster.ctl("restore", "--latest", "--member", replica.name, "--dry-run"))
    assert f"on the data volume, not in {wal}" in plan


@pytest.mark.engines("mysql")
def test_persisted_parameters_outlast_a_reclone_and_a_restore(cluster):
    replica = replica_of(cluster)
    cluster.admin_sql(replica, "SET PERSIST long_query_time = 3")
    cluster.ctl("reclone", replica.name, "--force", "--yes")
    cluster.ctl("operations", "follow")
    cluster.wait_healthy()
    wait_for("the restore", lambda: cluster.ctl("restore", "--latest", "--member", replica.name, "--yes"))
    cluster.wait_healthy()
    values = {host: float(cluster.client(host).sql("SELECT @@long_query_time")) for host in cluster.hosts}
    assert [host for host, value in values.items() if value == 3] == [replica]


@pytest.mark.engines("postgres")
def test_alter_system_outlasts_an_immediate_stop_and_its_reset_shows_as_drift():
    with started(3) as cluster:
        for value, commands in ((9, ["switchover"]), (10, ["stop", "start"]), (11, ["switchover"]), (12, ["stop", "start"])):
            host = cluster.wait_healthy()
            cluster.admin_sql(host, f"ALTER SYSTEM SET temp_buffers = '{value}MB'")
            for command in commands:
                cluster.ctl(command, *([] if command == "start" else ["--yes"]))
            cluster.wait_healthy()
            assert cluster.admin_sql(host, "SHOW temp_buffers") == f"{value}MB"
        cluster.admin_sql(host, "ALTER SYSTEM RESET temp_buffers")
        assert "temp_buffers stays '12MB' after ALTER SYSTEM RESET" in cluster.ctl("parameters")


@pytest.mark.engines("mysql", "mariadb")
def test_reclone_is_journaled_by_an_agent_that_started_after_an_undo(cluster):
    wait_for("the restore", lambda: cluster.ctl("restore", "--latest", "--yes"))
    cluster.wait_healthy()
    cluster.ctl("restore", "--undo", "--yes")
    replica = replica_of(cluster)
    replica.kill("agent")
    replica.start("agent")
    cluster.admin_sql(cluster.wait_healthy(), UNREPLAYABLE + "INSERT INTO legacy VALUES (7);")
    wait_for_answer("7", lambda: cluster.client(replica).sql("SELECT id FROM legacy"))
    wait_for("the entry", lambda: f"On {replica.name}, the data were recloned: " in cluster.ctl("audit"), 30)


def test_due_backup_is_not_repeated_when_another_member_takes_over_the_backups():
    class WithoutArchivers(ClusterWithBackups):
        def start_archivers(self):
            pass

    with started(3, product=WithoutArchivers) as cluster:
        primary = cluster.wait_healthy()
        first, second = (host for host in cluster.hosts if host != primary)
        with second.all_killed():
            for host in (first, primary):
                wait_for("one replica", lambda: cluster.view()["members"][second.number - 1]["why_not"])
                cluster.start_archiver(host)
            backup = wait_for("the backup", lambda: next(filter(is_backup, first.pids()), None), pause=0.05)
            os.kill(backup, signal.SIGSTOP)
        cluster.wait_healthy()
        cluster.start_archiver(second)
        decisions = ("Leaving the base backup to another member", "Starting a base backup")
        log = second.home / "log"
        assert wait_for("its decision", lambda: [text for text in decisions if text in log.read_text()]) == [decisions[0]]
        os.kill(backup, signal.SIGCONT)
        assert len(wait_for("the first backup", lambda: backups(cluster))) == 1


def test_replica_uploads_what_a_promoted_clone_lacks_after_an_outage_of_the_repository(cluster):
    primary, clone = cluster.wait_healthy(), replica_of(cluster)
    cluster.bucket.mode = "Unavailable"
    cluster.client(primary).sql("INSERT INTO written VALUES (1)")
    before_clone = now()
    cluster.client(primary).sql("INSERT INTO written VALUES (2)")
    # More than one chunk.
    cluster.create_big_table()
    cluster.ctl("reclone", clone.name, "--force", "--yes")
    cluster.ctl("operations", "follow")
    cluster.client(cluster.wait_healthy()).sql("INSERT INTO written VALUES (3)")
    primary.kill("archiver")
    cluster.ctl("switchover", "--force", "--yes", "--to", clone.name)
    cluster.client(cluster.wait_healthy()).sql("INSERT INTO written VALUES (4)")
    cluster.bucket.mode = "Healthy"
    wait_for("the clone's archiver", lambda: "[ArchiveCatchingUp]" in (clone.home / "log").read_text())
    wait_for("the status", lambda: cluster.ctl("backup", "status"))
    cluster.client(clone).sql("INSERT INTO written VALUES (5)")
    after_clone = now()
    cluster.client(clone).sql("INSERT INTO written VALUES (6)")
    assert len(backups(cluster)) == 1
    everything = f"{ROWS}; SELECT count(*) FROM big"
    for target, query, rows in ((after_clone, everything, [*"12345", "131072"]), (before_clone, ROWS, ["1"])):
        wait_for("the restore", lambda at=target: cluster.ctl("restore", "--at", at, "--member", clone.name, "--yes"))
        assert cluster.client(cluster.wait_healthy()).lines(query) == rows
        cluster.ctl("restore", "--undo", "--yes")
        cluster.wait_healthy()
        cluster.ctl("restore", "--done", "--yes")


def test_simultaneous_dry_runs_get_their_own_plans(cluster):
    primary, targets = cluster.wait_healthy(), [now() for _ in range(3)]

    def plan(at):
        return wait_for("the plan", lambda: cluster.ctl("restore", "--at", at, "--member", primary.name, "--dry-run"))

    with ThreadPoolExecutor(len(targets)) as pool:
        for at, text in zip(targets, pool.map(plan, targets), strict=True):
            assert f"committed up to {at[:19]}" in text


@pytest.mark.engines("postgres")
def test_undo_says_if_it_cannot_keep_the_current_passwords(cluster):
    primary = cluster.wait_healthy()
    wait_for("the restore", lambda: cluster.ctl("restore", "--latest", "--member", primary.name, "--yes"))
    unreadable = "\\c postgres\nCREATE SCHEMA IF NOT EXISTS regent_declared; CREATE TABLE regent_declared.objects ()"
    cluster.admin_sql(cluster.wait_healthy(), unreadable)
    assert "passwords and locks may be older ones" in cluster.ctl("restore", "--undo", "--yes")


def test_new_journal_has_the_requests_that_each_older_member_answered():
    with started(3) as cluster:
        *older, newest = cluster.hosts
        for host, command in zip(older, ("pause", "resume"), strict=True):
            cluster.ctl(command, hosts=[host])
        newest.kill("agent")
        shutil.rmtree(newest.agent_directory / "journal")
        newest.start("agent")
        wait_for("the copy", (newest.agent_directory / "journal/inherited/complete").exists)
        token = ["--noproxy", "*", "--oauth2-bearer", Path(SECRET).read_text().strip()]
        entries = json.loads(run("curl", "-sf", "-m20", *token, f"http://{newest.address}:8008/journal", quiet=True))["entries"]
        requests = {(entry["member"], entry["action"]) for entry in entries if "action" in entry}
        assert requests == {("m1", "POST /pause"), ("m2", "POST /resume")}
