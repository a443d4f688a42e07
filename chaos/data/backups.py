"""What the tests of the backup repository share."""

import json
import subprocess
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

from cluster import PROGRAMS, SECRET, Cluster, Member
from commands import Failed, run, wait_for
from judge import Contents, assert_same, contents, rows

Status = dict[str, Any]


def status(member: Member) -> Status:
    """`regentctl backup status` through one member. `green` says whether it exited with 0."""
    ctl = [str(PROGRAMS / "regentctl"), f"--address=127.0.0.1:{member.ports['api']}", f"--token-file={SECRET}"]
    done = subprocess.run([*ctl, "backup", "status", "-o", "json"], capture_output=True, text=True, timeout=60)
    if "trouble" not in done.stdout:
        raise Failed(done.stdout + done.stderr)
    return dict(json.JSONDecoder().raw_decode(done.stdout)[0], green=done.returncode == 0)


def wait_for_status(cluster: Cluster, what: str, holds: Callable[[Status], object], seconds: float = 240) -> Status:
    """Waits until the status has this property through every running member."""

    def everywhere() -> Status:
        for seen in [status(member) for member in cluster.members if member.process]:
            if not holds(seen):
                raise Failed(json.dumps(seen))
        return seen

    return wait_for(what, everywhere, seconds, pause=1)


def wait_green(cluster: Cluster, seconds: float = 240) -> Status:
    return wait_for_status(cluster, "a green status", lambda seen: seen["green"] and not seen["doing"], seconds)


def wait_red(cluster: Cluster, words: str) -> Status:
    return wait_for_status(cluster, f"a status with {words!r}", lambda seen: not seen["green"] and words in seen["trouble"])


def start_with_one_backup(cluster: Cluster) -> Status:
    """Starts the archivers last. While replicas are still joining, each of them could take the first backup."""
    backup = cluster.config.pop("backup")
    cluster.start().config["backup"] = backup
    # No backup is due until the primary archives. Otherwise, one replica would stand in for the other during its reload.
    primary = cluster.primary()
    for member in sorted(cluster.members, key=lambda member: member is primary):
        member.regent("reload")
        cluster.wait_healthy()
    return wait_green(cluster)


def store_flags(cluster: Cluster) -> list[str]:
    flags, backup = {"store": "--store", "options_file": "--store-options", "key_file": "--key"}, cluster.config["backup"]
    return [f"{flag}={backup[key]}" for key, flag in flags.items() if key in backup]


def new_key(file: Path) -> Path:
    fresh = file.with_suffix(".new")
    run("age-keygen", "-o", fresh)
    return fresh.replace(file)


def write(cluster: Cluster, count: int = 1) -> Contents:
    """Adds rows, and returns all that the database `app` holds."""
    cluster.db.sql("CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, note text)")
    cluster.db.sql("INSERT INTO orders (note) VALUES (CONCAT('at ', NOW()));" * count)
    return rows(contents(cluster.db, "app"))


def wait_archived(cluster: Cluster) -> None:
    now_ms = int(run("date", "+%s%3N"))
    wait_for_status(cluster, "the archive", lambda seen: (seen["stored_ms"] or 0) > now_ms)


def back_up(member: Member, *flags: str) -> str:
    """Waits for a backup that the archiver has started, and takes another. Returns its ID."""

    def attempt() -> str:
        try:
            return member.regent("backup", *flags).rpartition("uploading the backup: ")[2].split()[0]
        except Failed as failure:
            assert "OperationPending" in str(failure), failure
            raise

    return wait_for("the running backup", attempt, pause=2)


def restore(source: Cluster, expected: Contents, *args: str) -> str:
    """Restores into a new cluster, and has the engine's tools compare it. Returns the output."""
    with Cluster(install=source.install, backups=False) as new:
        output = new.first.regent("restore", *store_flags(source), *args)
        assert_same(expected, rows(contents(new.start().db, "app")))
    run("rm", "-rf", new.first.data.parent)
    return output


@cache
def empty_member() -> Member:
    """All dry runs share it, because a member's ports stay reserved until the suite ends."""
    return Cluster(backups=False).first


def dry_run(source: Cluster, *args: str) -> str:
    return empty_member().regent("restore", "--dry-run", *store_flags(source), *args)
