"""Observes and disturbs a running cluster."""

import itertools
import json
import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

from cluster import Cluster, Member
from commands import wait_for


def view(cluster: Cluster) -> dict[str, Any]:
    return dict(json.loads(cluster.ctl("list", "-o", "json")))


def why_not(member: Member) -> str:
    return str(view(member.cluster)["members"][member.number - 1]["why_not"])


def replicas(cluster: Cluster) -> list[Member]:
    primary = cluster.primary()
    return [member for member in cluster.members if member is not primary]


def wait_in_sync(cluster: Cluster) -> None:
    def is_in_sync() -> bool:
        now = view(cluster)
        ready = [one for one in now["members"] if one["role"] == "replica" and one["in_sync_set"] and not one["why_not"]]
        return bool(now["phase"] == "serving" and now["sync"]["mode"] == "sync" and len(ready) == len(cluster.members) - 1)

    wait_for("all replicas in the sync set", is_in_sync, 150)


def logged(member: Member, text: str) -> int:
    return (member.home / "log").read_text(errors="replace").count(text)


def kill_server(member: Member) -> None:
    """Crashes this member's MySQL or MariaDB server."""
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if f"--datadir={member.data}" in file.read_text().split("\0"):
                os.kill(int(file.parent.name), signal.SIGKILL)


def crash(member: Member) -> None:
    """Kills the member's agent, archiver, supervisor and server at once."""
    assert member.process
    parents = {}
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            parents[int(file.parent.name)] = int(file.read_text().rpartition(")")[2].split()[1])
    family = [member.process.pid]
    for ancestor in family:
        family += [pid for pid, parent in parents.items() if parent == ancestor]
    # They are stopped first, so that none of them reacts to the end of another.
    for number, pid in itertools.product((signal.SIGSTOP, signal.SIGKILL), family):
        with suppress(ProcessLookupError):
            os.kill(pid, number)
    member.process.wait(30)
    member.process = None


def crash_the_primary(cluster: Cluster) -> None:
    old = cluster.primary()
    crash(old)
    wait_for("a failover", lambda: cluster.primary() is not old and cluster.ctl("list", "--serving"))
    old.start()
