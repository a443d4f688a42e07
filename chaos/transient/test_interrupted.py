"""An accepted backup or restore survives a fault in its middle, and says truthfully what has become of it."""

import json
import signal
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest
from commands import error_of, wait_for, wait_for_answer
from host_cluster import ClusterWithBackups, started

ROWS = "SELECT n FROM written ORDER BY n"


@pytest.fixture
def cluster():
    with started(3, product=ClusterWithBackups) as cluster:
        yield cluster


def replica_of(cluster):
    primary = cluster.wait_healthy()
    return next(host for host in cluster.hosts if host != primary)


def backups(cluster):
    return {backup["id"] for backup in json.loads(cluster.ctl("backup", "list", "-o", "json"))["base_backups"]}


def interrupt_backups(host, times):
    for _ in range(times):
        wait_for("the backup", lambda: any(map(is_backup, host.pids())), 60, pause=0.05)
        with host.all_killed():
            pass


def is_backup(pid):
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_text().split("\0")[1:2] == ["backup"]
    return False


def now():
    """A time that is a second away from the statements before and after it."""
    time.sleep(1)
    moment = datetime.now(UTC).isoformat()
    time.sleep(1)
    return moment


def test_requested_backup_resumes_after_a_reboot(cluster):
    replica, before = replica_of(cluster), backups(cluster)
    wait_for("the request", lambda: cluster.ctl("backup", "now", "--member", replica.name))
    interrupt_backups(replica, 1)
    wait_for("a new backup", lambda: backups(cluster) - before, 150)


def test_backup_that_kills_its_archiver_each_time_is_reported(cluster):
    replica = replica_of(cluster)
    wait_for("the request", lambda: cluster.ctl("backup", "now", "--member", replica.name))
    interrupt_backups(replica, 3)
    wait_for("the report", lambda: "was killed in each of 3 attempts" in error_of(lambda: cluster.ctl("backup", "status")), 120)


def test_undo_names_a_member_that_may_be_restoring(cluster):
    replica = replica_of(cluster)
    others = [host for host in cluster.hosts if host != replica]
    cluster.ctl("restore", "--latest", "--member", replica.name, "--yes", "--no-wait")
    with replica.pause():
        for arguments in (["--undo", "--yes"], ["--status"]):
            error = error_of(lambda arguments=arguments: cluster.ctl("restore", *arguments, hosts=others))
            assert f"no answer from {replica.name}" in error and "[OutcomeUnknown]" in error, error


@pytest.mark.parametrize("is_request_lost", [False, True])
def test_restore_resumes_if_the_archiver_starts_before_the_agent(cluster, is_request_lost):
    replica = replica_of(cluster)
    cluster.client(cluster.wait_healthy()).sql("INSERT INTO written VALUES (1)")
    target = now()
    cluster.client(cluster.wait_healthy()).sql("INSERT INTO written VALUES (2)")
    wait_for("the request", lambda: cluster.ctl("restore", "--at", target, "--member", replica.name, "--yes", "--no-wait"))
    replica.kill_all()
    if is_request_lost:
        next(replica.agent_directory.rglob("restore-wish.json")).unlink()
    replica.start("archiver")
    # Long enough for a restore that does not wait for the agent to fail.
    time.sleep(5)
    replica.start("supervisor")
    replica.start("agent")

    def outcome():
        status = json.loads(cluster.ctl("restore", "--status", "-o", "json"))
        return status["finished"] and status

    assert wait_for("the end of the restore", outcome, 180)["error"] == ""
    wait_for_answer(["1"], lambda: cluster.client(replica).lines(ROWS))


def test_restores_are_no_incidents_of_the_replicas(cluster):
    for _ in range(2):
        cluster.wait_healthy()
        wait_for("the restore", lambda: cluster.ctl("restore", "--latest", "--yes"))
        cluster.wait_healthy()
        cluster.ctl("restore", "--undo", "--yes")
        cluster.wait_healthy()
        cluster.ctl("restore", "--done", "--yes")
    assert "the data were recloned" not in cluster.ctl("list") + cluster.ctl("audit")


def test_restore_waits_for_slow_planning(cluster):
    replica = replica_of(cluster)
    archiver = replica.processes["archiver"]
    archiver.send_signal(signal.SIGSTOP)
    threading.Timer(10, archiver.send_signal, [signal.SIGCONT]).start()
    assert "this was a dry run" in cluster.ctl("restore", "--latest", "--member", replica.name, "--dry-run")
