"""Memory, time and repository requests of the archiver and of restore planning, after DAYS of 5-second pieces.

The history is a second data incarnation of a real cluster, whose archiver applies retention to it. `run.sh` lists the options.
"""

import json
import os
import re
import time
from pathlib import Path

from bucket import Bucket
from cluster import PROGRAMS, Cluster
from commands import run, step, wait_for
from directory import Directory
from figures import positive, print_table, write_report
from history import DAY, History

DAYS, LATENCY_MS, STORE = positive("DAYS", 90), positive("LATENCY_MS", 20), os.environ.get("STORE") or "s3"
MAX_MB = 200


def status(cluster):
    return cluster.first.home / "agent/backup.json"


def bases(cluster):
    return json.loads(status(cluster).read_text())["bases"] if status(cluster).exists() else []


def archiver_pass(cluster):
    """The time includes the start of the cluster."""
    status(cluster).unlink()
    started = time.monotonic()
    cluster.start()
    wait_for("the list of backups", lambda: len(bases(cluster)) > DAYS, seconds=1800, pause=0.1)
    seconds = time.monotonic() - started
    process = Path("/proc", run("pgrep", "--oldest", "--full", "^[^ ]+ archive ").strip())
    peak_kib = int(re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())[1])
    cluster.stop()
    return seconds, peak_kib


def timed(command, expected):
    output = run("time", "--format=%e %M", *command)
    assert expected in output
    seconds, peak_kib = output.split()[-2:]
    return float(seconds), int(peak_kib)


def test_retention():
    assert STORE in ("s3", "directory"), "STORE must be s3 or directory"
    assert DAYS >= 3, "DAYS must be at least 3"
    with Cluster() as cluster:
        store = Bucket(cluster.home, LATENCY_MS / 1000) if STORE == "s3" else Directory(cluster.store)
        cluster.config["backup"] |= store.settings | {"keep": {"days": DAYS + 1}, "drill_at": "off"}
        cluster_id = json.loads(cluster.start().ctl("list", "-o", "json"))["cluster_id"]
        version = wait_for("a base backup", lambda: bases(cluster))[0]["version"]
        cluster.stop()
        history, rows = History(f"{cluster_id}-1", DAYS, version), []
        store.add({f"shop/{history.name}/{name}": content for name, content in history.objects()})
        flags = [f"{flag}={value}" for flag, value in zip(("--store", "--store-options"), store.settings.values(), strict=False)]
        restore = Cluster(backups=False).first.command("restore", "--dry-run", f"--backup-history={history.name}", *flags)

        def measure(task, action, *args):
            store.requests.clear()
            seconds, peak_kib = action(*args)
            requests = sum(history.name in path for path in store.requests) or None
            rows.append({"task": task, "seconds": round(seconds, 2), "peak_MB": peak_kib * 1024 // 10**6, "requests": requests})
            step(str(rows[-1]))

        # Each target is a whole day after its base backup.
        newest, middle, target = history.base(DAYS - 1), history.base(DAYS // 2), (DAYS // 2 + 1) * DAY - 10
        measure("plan --latest, no summary", timed, [*restore, "--latest"], newest)
        measure("archiver start, no summary", archiver_pass, cluster)
        measure("archiver start", archiver_pass, cluster)
        measure("plan --latest", timed, [*restore, "--latest"], newest)
        measure("plan --at", timed, [*restore, f"--at={history.time(target)}"], middle)
        measure("plan --before", timed, [*restore, f"--before={history.transaction(target)}"], middle)
        dispose = [PROGRAMS / "regent", "dispose", "--dry-run", "--cluster=shop", f"--older-than={DAYS - 1}d", *flags]
        measure("plan the disposal of a day", timed, dispose, "Would delete")
    print_table(rows)
    write_report(days=DAYS, pieces=history.pieces, store=STORE, latency_ms=LATENCY_MS if STORE == "s3" else 0, rows=rows)
    assert max(row["peak_MB"] for row in rows) < MAX_MB
