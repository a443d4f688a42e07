"""A copy of production's disks runs on an isolated network, with the same backup repository."""

import json
import re

import pytest
from backups import dry_run, restore, start_with_one_backup, status, wait_archived, wait_for_status, wait_green, wait_red, write
from cluster import Cluster
from commands import error_of, run, wait_for
from machine import own_network


def clone(production):
    copy = Cluster()
    copy.config, copy.first.ports = production.config, production.first.ports
    run("cp", "-a", production.home / "tls", copy.home)
    error_of(lambda: run("cp", "-a", production.first.home / "agent", production.first.data.parent, copy.first.home))
    for lock in copy.first.data.glob("*.pid"):
        lock.unlink()
    return copy


def run_staging(staging):
    """Returns its backup history."""
    with own_network(), staging:
        staging.start().db.sql("DELETE FROM orders")
        write(staging, 2)
        wait_archived(staging)
        staging.restart()
        wait_archived(staging)
        return status(staging.first)["history"]


def work(production):
    for _ in range(3):
        held = write(production, 10)
        wait_archived(production)
    return held


@pytest.mark.parametrize("order", ["production-first", "staging-first", "live-copy", "old-snapshot"])
def test_production_turns_red_and_keeps_its_history(order):
    with Cluster() as production:
        wait_green(production.start())
        before, at = work(production), production.db.now()
        work(production)
        if order.endswith("-first"):
            production.stop()
        staging = clone(production)
        if order == "production-first":
            work(production.start())
        if order == "old-snapshot":
            work(production)
            production.stop()
        theirs = run_staging(staging)
        if order == "old-snapshot":
            assert "BackupForked" in error_of(lambda: dry_run(production, "--latest")), "also if production never returns"
        if not production.first.process:
            production.start()

        first = wait_red(production, "BackupForked")["trouble"]
        assert f"This cluster's ID is {theirs}" not in first
        own = wait_for_status(production, "a backup", lambda seen: seen["restorable_ms"] and not seen["doing"])["history"]
        latest, refusal = (work(production), error_of(lambda: dry_run(production, "--latest")))
        assert own != theirs and own in refusal and theirs in refusal and "BackupForked" in refusal
        assert "BackupForked" in error_of(lambda: production.ctl("restore", "--latest", "--dry-run"))
        restore(production, before, f"--at={at}", f"--backup-history={own}")
        histories = json.loads(production.first.regent("repository", "histories", "--json"))["histories"]
        assert {history["id"]: history["own"] for history in histories} == {own: True, theirs: False}

        production.first.regent("repository", "resolve-fork", f"--keep={own}")
        wait_green(production)
        restore(production, latest, "--latest")
        dry_run(production, f"--at={at}")


def test_cluster_that_started_empty_does_not_hide_its_predecessor():
    with Cluster() as lost:
        wait_green(lost.start())
        held, history = work(lost), status(lost.first)["history"]
    with Cluster() as empty:
        empty.config = lost.config
        wait_green(empty.start())
    refusal = error_of(lambda: dry_run(lost, "--latest"))
    assert "TargetAmbiguous" in refusal and history in refusal
    restore(lost, held, "--latest", f"--backup-history={history}")


def test_restore_to_the_time_of_an_undone_restore_names_its_history():
    with Cluster() as cluster:
        start_with_one_backup(cluster)
        wait_archived(cluster)
        cluster.ctl("restore", "--latest", "--yes")
        wait_green(cluster)
        undone, target = write(cluster), cluster.db.now()
        wait_archived(cluster)
        cluster.ctl("restore", "--undo", "--yes")
        cluster.ctl("restore", "--done", "--yes")
        wait_for("a write", lambda: write(cluster), 60)
        wait_archived(cluster)
        plan = cluster.ctl("restore", f"--at={target}", "--dry-run")
        history = re.search(r"other data too: --backup-history (\S+)", plan)[1]
        restore(cluster, undone, f"--at={target}", f"--backup-history={history}")
