"""An accepted operation survives a fault in its middle, and says truthfully what has become of it."""

import json
import os
import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest
from commands import error_of, identity, wait_for, wait_for_answer, wait_for_success
from host_cluster import SERVER, ClusterWithBackups, started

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


def test_requested_backup_resumes_after_only_its_archiver_was_killed(cluster):
    replica = replica_of(cluster)
    wait_for("the request", lambda: cluster.ctl("backup", "now", "--member", replica.name))
    process = wait_for("the backup", lambda: next(filter(is_backup, replica.pids()), None), 60, pause=0.05)
    wait_for("its copy", lambda: any(replica.volume.glob("data.base.*")), 60, pause=0.05)
    os.kill(process, signal.SIGSTOP)
    replica.kill("archiver")
    replica.start("archiver")
    assert "done" in cluster.ctl("operations", "follow")


def test_backup_that_kills_its_archiver_each_time_is_reported(cluster):
    replica = replica_of(cluster)
    wait_for("the request", lambda: cluster.ctl("backup", "now", "--member", replica.name))
    interrupt_backups(replica, 3)
    wait_for("the report", lambda: "was killed in each of 3 attempts" in error_of(lambda: cluster.ctl("backup", "status")), 120)


def test_restore_that_is_cancelled_while_its_member_is_away_never_swaps(cluster):
    primary, replica = cluster.wait_healthy(), replica_of(cluster)
    others, target = [host for host in cluster.hosts if host != replica], now()
    cluster.client(primary).sql("INSERT INTO written VALUES (1)")
    wait_for("the request", lambda: cluster.ctl("restore", "--at", target, "--member", replica.name, "--yes", "--no-wait"))
    with replica.pause():
        assert "operation" in wait_for("the list", lambda: cluster.ctl("list", hosts=others))
        for command in ("restart --force --yes", "config set durability=strict", "restore --done --yes"):
            assert "[OperationRunning]" in error_of(lambda command=command: cluster.ctl(*command.split(), hosts=others))
        assert "is cancelled" in cluster.ctl("restore", "--undo", "--yes", hosts=others)
        assert json.loads(cluster.ctl("restore", "--status", "-o", "json", hosts=others))["finished"]
    job = replica.agent_directory / "restore-step.json"
    assert wait_for("the job's end", lambda: json.loads(job.read_text())["error"]).startswith("cancelled")
    assert cluster.wait_healthy() == primary and cluster.client(primary).lines(ROWS) == ["1"]
    assert "cancelled by" in error_of(lambda: cluster.ctl("operations", "follow"))


def test_backup_can_be_followed_and_cancelled(cluster):
    replica, before = replica_of(cluster), backups(cluster)

    def request():
        reply = wait_for("the request", lambda: cluster.ctl("backup", "now", "--member", replica.name, "-o", "json"))
        return str(json.loads(reply)["operation"])

    cancelled = request()
    process = wait_for("the backup", lambda: next(filter(is_backup, replica.pids()), None), 60, pause=0.05)
    os.kill(process, signal.SIGSTOP)
    cluster.ctl("operations", "cancel", cancelled, "--yes")
    wait_for("the archiver's signal", lambda: not re.search(r"ShdPnd:\s+0+\n", Path(f"/proc/{process}/status").read_text()))
    os.kill(process, signal.SIGCONT)
    assert "done" in cluster.ctl("operations", "follow", request())
    assert len(wait_for("a new backup", lambda: backups(cluster) - before, 150)) == 1
    cluster.ctl("backup", "status")


def test_requested_reclone_outlasts_its_agent(cluster):
    replica = replica_of(cluster)
    before = identity(replica.volume / "data")
    with replica.server_stopped():
        cluster.ctl("reclone", replica.name, "--force", "--yes")
        replica.kill("agent")
    replica.start("agent")
    assert "reclone" in cluster.ctl("operations", "follow")
    assert identity(replica.volume / "data") != before


def test_failover_to_a_fresh_clone_leaves_no_gap_in_the_archive(cluster):
    def set_interval(seconds, hosts):
        for host in hosts:
            config = json.loads((host.home / "regent.yaml").read_text())
            config["backup"]["interval_s"] = seconds
            (host.home / "regent.yaml").write_text(json.dumps(config))
            host.kill("archiver")
            host.start("archiver")

    primary = cluster.wait_healthy()
    replicas = [host for host in cluster.hosts if host != primary]
    set_interval(3600, [primary])
    target = now()
    for row, replica in enumerate(replicas):
        cluster.client(primary).sql(f"INSERT INTO written VALUES ({row})")
        cluster.ctl("reclone", replica.name, "--force", "--yes")
        cluster.ctl("operations", "follow")
        wait_for("both replicas", lambda: len(cluster.view()["sync"]["members"]) == 2 and cluster.wait_healthy())
    with primary.all_killed():
        wait_for("the failover", lambda: cluster.view()["primary"] != primary.number and cluster.view()["serving"]["ok"])

        def window():
            status = json.loads(cluster.ctl("backup", "status", "-o", "json"))
            return status["member"] != primary.name and status["restorable_ms"] > killed_ms and status["window"]

        killed_ms = time.time() * 1000
        assert len(wait_for("the new primary's upload", window, 120)) == 1
        cluster.ctl("restore", "--at", target, "--dry-run")


def test_cancelled_switchover_does_not_begin_when_its_obstacle_is_gone(cluster):
    primary, replica = cluster.wait_healthy(), replica_of(cluster)
    with ThreadPoolExecutor(1) as pool:
        with replica.cut_off_from(SERVER):
            cluster.client(primary).sql("INSERT INTO written VALUES (1)")
            error = pool.submit(error_of, lambda: cluster.switch_over(replica))
            waiting = wait_for("its record", lambda: [found for found in cluster.operations() if found["kind"] == "switchover"])
            cluster.ctl("operations", "cancel", str(waiting[0]["id"]), "--yes")
        assert "cancelled" in error.result()
    assert cluster.wait_healthy() == primary


def test_settings_share_the_history_of_the_parameters(cluster, tmp_path):
    cluster.configure("parameters.max_connections=120")
    exported = cluster.secure_ctl("config", "export")
    (tmp_path / "cluster.yaml").write_text(exported)
    for undo in (["rollback"], ["apply", str(tmp_path / "cluster.yaml")]):
        cluster.set_durability("async")
        assert "settings.durability: async -> sync" in cluster.secure_ctl("config", *undo)
        wait_for_answer(exported, lambda: cluster.secure_ctl("config", "export"))
        assert "durability = sync" in cluster.ctl("config", "show")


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
        assert "undone already" in error_of(lambda: cluster.ctl("restore", "--undo", "--yes"))
        cluster.ctl("restore", "--done", "--yes")
        assert "deleted already" in wait_for("the repetition", lambda: cluster.ctl("restore", "--done", "--yes"))
    assert "the data were recloned" not in cluster.ctl("list") + cluster.ctl("audit")


@pytest.mark.engines("mariadb")
def test_dry_run_warns_of_a_target_that_passed_while_the_archiver_was_down(cluster):
    def target_between_two_rows(first):
        cluster.client(primary).sql(f"INSERT INTO written VALUES ({first})")
        target = now()
        cluster.client(primary).sql(f"INSERT INTO written VALUES ({first + 1})")
        return target

    def warns(target):
        return "in whole seconds" in wait_for("the plan", lambda: cluster.ctl("restore", "--at", target, "--dry-run"))

    primary = cluster.wait_healthy()
    primary.kill("archiver")
    unsampled = target_between_two_rows(1)
    primary.start("archiver")
    assert warns(unsampled)
    # Enough chunks that the dry run downloads only the last ones.
    targets = [target_between_two_rows(row) for row in range(3, 33, 2)]
    assert [warns(target) for target in (unsampled, targets[-1])] == [True, False]


def test_undo_finds_a_restore_that_the_first_address_has_missed(cluster):
    primary, replica, target = cluster.wait_healthy(), replica_of(cluster), now()
    others = [host for host in cluster.hosts if host != replica]
    cluster.client(primary).sql("INSERT INTO written VALUES (1)")
    with replica.net():
        wait_for("the restore", lambda: cluster.ctl("restore", "--at", target, "--member", primary.name, "--yes", hosts=others))
        cluster.ctl("restore", "--undo", "--yes", hosts=[replica, *others])
    assert cluster.client(cluster.wait_healthy()).lines(ROWS) == ["1"]


def test_replaced_data_are_still_reported_after_a_switchover(cluster):
    wait_for("the restore", lambda: cluster.ctl("restore", "--latest", "--yes"))
    cluster.switch_over(replica_of(cluster))
    assert "replaced data are kept" in wait_for("the status", lambda: cluster.ctl("backup", "status"), 120)


@pytest.mark.engines("postgres")
def test_lowering_a_limit_of_the_standbys_is_no_incident(cluster):
    cluster.configure("parameters.max_connections=90")
    cluster.ctl("restart", "--yes")
    assert "failed to start" not in cluster.ctl("audit")


@pytest.mark.engines("postgres")
def test_replicas_follow_a_primary_that_has_a_higher_limit(cluster):
    primary, replica = cluster.wait_healthy(), replica_of(cluster)
    cluster.configure("parameters.max_connections=129")
    cluster.ctl("restart", "--member", replica.name, "--yes")
    cluster.wait_healthy()
    with primary.lost():
        wait_for_success("the failover", lambda: cluster.client(replica).sql("INSERT INTO written VALUES (1)"), 60)
        wait_for("the pause", lambda: "WAL replay is paused" in cluster.ctl("list"), 60)
    for host in cluster.hosts:
        wait_for_answer(["1"], lambda host=host: cluster.client(host).lines(ROWS), 60)
    assert cluster.wait_healthy() == replica


def test_restore_waits_for_slow_planning(cluster):
    replica = replica_of(cluster)
    archiver = replica.processes["archiver"]
    archiver.send_signal(signal.SIGSTOP)
    threading.Timer(10, archiver.send_signal, [signal.SIGCONT]).start()
    assert "this was a dry run" in cluster.ctl("restore", "--latest", "--member", replica.name, "--dry-run")
