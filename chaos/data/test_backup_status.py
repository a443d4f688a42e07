"""The status after failures, a key change and an emptied repository, and what retention does with clocks and restores."""

import json
import re
import shutil
from datetime import UTC, datetime, timedelta

from backups import (
    back_up,
    dry_run,
    new_key,
    restore,
    start_with_one_backup,
    status,
    wait_archived,
    wait_for_status,
    wait_green,
    wait_red,
    write,
)
from cluster import PROGRAMS, Cluster
from commands import error_of, run, wait_for
from machine import POSTGRES, directory


def age(files, days):
    """Moves the times in these records and piece headers into the past. Written this way, they have no checksum."""
    for file in files:
        line, newline, rest = (file.read_bytes(), b"", b"") if file.suffix == ".json" else file.read_bytes().partition(b"\n")
        record, field = json.loads(line), "at" if file.suffix == ".json" else "complete"
        record[field] = (datetime.fromisoformat(record[field]) - timedelta(days)).isoformat()
        file.write_bytes(json.dumps(record).encode() + newline + rest)


def age_history(history, days):
    shutil.rmtree(history / "summary", ignore_errors=True)
    age([file for name in ("founding.json", "epochs/*", "base*/*/manifest.json", "log/*/*") for file in history.glob(name)], days)


def test_a_backup_that_fails_on_a_replica_shows_through_every_member():
    with Cluster(3) as cluster:
        scratch = cluster.config["backup"]["scratch"] = directory()
        start_with_one_backup(cluster)
        wait_for("the end of the backup", lambda: not any(scratch.iterdir()))
        scratch.rmdir()
        wait_for("an idle archiver", lambda: cluster.ctl("backup", "now"))
        assert "(on m" in wait_red(cluster, "backup.scratch")["trouble"]
        metrics = run("curl", "-fsS", "--noproxy", "*", f"http://127.0.0.1:{cluster.primary().ports['api']}/metrics")
        assert re.search(r"^regent_backup_problem\S* 1$", metrics, re.MULTILINE)
        directory(scratch.parent, scratch.name)
        wait_for("an idle archiver", lambda: cluster.ctl("backup", "now"))
        wait_green(cluster)


def test_a_drill_before_the_first_backup_is_refused_and_not_recorded():
    with Cluster() as cluster:
        cluster.config["backup"]["scratch"] = scratch = directory()
        scratch.chmod(0)
        wait_archived(cluster.start())
        assert "[NoBaseBackup]" in error_of(lambda: cluster.first.regent("restore", "--drill"))
        assert not list(cluster.store.glob("**/drill*"))


def test_an_idle_cluster_restores_to_the_present():
    with Cluster(2) as cluster:
        start_with_one_backup(cluster)
        for member in cluster.members:
            member.regent("restore", "--dry-run", f"--at={cluster.db.now()}", "--only=app", f"--into-file={directory()}/app.sql")
        cluster.ctl("restore", "--dry-run", f"--at={cluster.db.now()}")


def test_after_a_key_change_the_new_key_alone_restores():
    with Cluster() as cluster:
        key = cluster.config["backup"]["key_file"] = new_key(cluster.home / "key")
        cluster.config["backup"]["full_every_days"] = 7
        wait_green(cluster.start())
        write(cluster)
        wait_archived(cluster)
        cluster.first.regent("dump", "create")
        old_key = shutil.copy(key, cluster.home / "old-key")
        new_key(key)
        wait_red(cluster, "key has changed")
        old, new = wait_green(cluster)["bases"]
        assert "BackupKeyInvalid" in old["unusable"] and new["id"].endswith("-full")
        assert "BackupKeyInvalid" in status(cluster.first)["dumps"][0]["unusable"]
        assert "orders" in cluster.first.regent("dump", "export", f"--key={old_key}")
        expected = write(cluster)
        wait_archived(cluster)
        restore(cluster, expected, "--latest")
        assert " 0 damaged" in cluster.first.regent("repository", "scrub")


def test_an_emptied_repository_is_red_until_a_new_backup_restores_later_writes():
    with Cluster() as cluster:
        wait_green(cluster.start())
        write(cluster)
        wait_archived(cluster)
        (cluster.store / "shop").rename(cluster.home / "emptied")
        wait_red(cluster, "NoBaseBackup")
        back_up(cluster.first)
        # On MySQL and MariaDB this first transaction spans several objects, in a binlog whose beginning is gone.
        many = "SELECT REPEAT('x', 60000) FROM information_schema.columns LIMIT 400"
        cluster.db.sql(f"INSERT INTO orders (note) {many}")
        expected = write(cluster)
        wait_archived(cluster)
        wait_green(cluster)
        assert "WARNING" not in restore(cluster, expected, "--latest")


def test_a_scheduled_scrub_finds_damage_and_a_drill_does_not_pass_on_an_older_backup():
    with Cluster() as cluster:
        cluster.config["backup"] |= {"scrub_at": "* * * * *", "drill_at": "off"}
        wait_green(cluster.start())
        part = next(cluster.store.glob(f"*/*/base/{back_up(cluster.first)}/part/00000000"))
        part.write_bytes(part.read_bytes()[::-1])
        assert [base["verified"] for base in wait_red(cluster, "checksum does not match")["bases"]] == [True, False]
        assert "falling back" in error_of(lambda: cluster.first.regent("restore", "--drill"))
        wait_red(cluster, "drill failed")


def test_a_clock_that_is_weeks_ahead_at_the_start_deletes_nothing():
    with Cluster() as cluster:
        cluster.config["backup"] |= {"keep": {"weeks": 0, "months": 0}, "drill_at": "off"}
        history = cluster.store / "shop" / wait_green(cluster.start())["history"]
        write(cluster)
        back_up(cluster.first)
        cluster.stop()
        age_history(history, 40)
        before = [*history.glob("base/*/manifest.json"), *history.glob("log/*/*")]
        dispose = [PROGRAMS / "regent", "dispose", f"--store=file://{cluster.store}", "--cluster=shop", "--older-than=30d"]
        assert "--trust-clock" in error_of(lambda: run(*dispose))
        wait_green(cluster.start())
        newest = back_up(cluster.first)
        wait_for_status(cluster, "a later scan", lambda seen: seen["bases"][-1]["id"] == newest)
        assert all(file.exists() for file in before)


def test_disposal_spares_young_incremental_backups_and_cuts_the_open_log_file_of_a_quiet_server():
    with Cluster() as cluster:
        cluster.config["backup"] |= {"full_every_days": 7, "drill_at": "off"}
        history = cluster.store / "shop" / wait_green(cluster.start())["history"]
        for _ in range(3):
            write(cluster)
            wait_archived(cluster)
        old = [*history.glob("log/*/*"), *history.glob("base2/*/manifest.json")]
        write(cluster)
        incremental, _ = back_up(cluster.first), back_up(cluster.first, "--full")
        write(cluster)
        cluster.restart()
        expected = write(cluster)
        cluster.stop()
        shutil.rmtree(history / "summary", ignore_errors=True)
        age(old, 4)
        dispose = [PROGRAMS / "regent", "dispose", f"--store=file://{cluster.store}", "--cluster=shop", "--older-than=2d"]
        assert incremental in error_of(lambda: run(*dispose)) and all(file.exists() for file in old)
        assert "stays" not in run(*dispose, "--with-dependents") and not any(file.exists() for file in old)
        restore(cluster, expected, "--latest")


def test_backups_from_before_an_offline_restore_are_listed_and_expire():
    with Cluster() as cluster:
        cluster.config["backup"] |= {"keep": {"weeks": 0, "months": 0}, "drill_at": "off"}
        old = cluster.store / "shop" / wait_green(cluster.start())["history"]
        cluster.stop()
        cluster.first.regent("restore", "--latest", "--in-place")
        age_history(old, 20)
        new = cluster.store / "shop" / wait_green(cluster.start())["history"]
        assert [base.get("founding") for base in status(cluster.first)["bases"]] == [old.name, None]
        dry_run(cluster, "--latest", f"--backup-history={old.name}")
        age([new / "founding.json"], 8)
        cluster.first.regent("repository", "scrub")
        wait_for("the expiry", lambda: not [*old.glob("base/*/part/*"), *old.glob("log/*/*")], 60)


def test_a_running_cluster_restores_from_a_chosen_backup_with_its_events_held():
    with Cluster() as cluster:
        first = wait_green(cluster.start())["bases"][0]["id"]
        if not POSTGRES:
            cluster.db.sql(f"CREATE EVENT e ON SCHEDULE AT '{datetime.now(UTC).year + 2}-01-01' DO DELETE FROM orders")
        write(cluster)
        back_up(cluster.first)
        assert f"backup   {first}" in cluster.ctl("restore", "--latest", f"--backup={first}", "--hold-events", "--yes")
        cluster.wait_healthy()
        assert cluster.db.sql("SELECT count(*) FROM orders") == "1"
        assert POSTGRES or cluster.db.sql("SELECT STATUS FROM information_schema.EVENTS") == "DISABLED"
        wait_green(cluster)
