"""Restores from one base backup have exactly the values of their targets, across every kind of change of primary."""

import json
import math
import random
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from itertools import cycle
from types import SimpleNamespace

import pytest
from backups import start_with_one_backup, wait_archived
from client import Client
from cluster import Cluster
from commands import Failed, run, step, wait_for, wait_for_success
from machine import ENGINE, POSTGRES, SEED
from operating import crash_the_primary, replicas, wait_in_sync
from workload import Workload, Writer

# MySQL numbers the transactions of each binlog from 1. A restarted or recloned member is promoted with a short binlog, after a
# primary with a long one. A replay that confuses their numbers reorders about this many transactions.
COMMITS_PER_PRIMARY = 400
# The archiver samples MariaDB's binlog every 10 ms, and later on a busy machine.
SAMPLE_SECONDS = 0.25
# One upload interval, and a failover on a busy machine.
UNSAMPLED_SECONDS = 15


def switch_over(cluster, *options):
    wait_for_success("a possible switchover", lambda: cluster.ctl("switchover", *options, "--dry-run"))
    cluster.ctl("switchover", *options, "--yes")


def restart_all(cluster):
    cluster.ctl("restart", "--yes")


def promote_a_recloned_member(cluster):
    member = replicas(cluster)[0]
    # A reclone replaces the data directory, with all that is in it.
    old_data = member.data / "before-the-reclone"
    old_data.touch()
    cluster.ctl("reclone", member.name, "--force", "--yes")
    wait_for("the reclone", lambda: not old_data.exists())
    wait_in_sync(cluster)
    switch_over(cluster, f"--to={member.name}")


def change_primaries(cluster, workload):
    """Returns the time of each promotion."""
    promotions = []
    workload.wait_for_commits(COMMITS_PER_PRIMARY)
    for operation in (crash_the_primary, switch_over, restart_all, promote_a_recloned_member):
        old = cluster.primary()
        operation(cluster)
        wait_in_sync(cluster)
        assert cluster.primary() is not old, cluster.ctl("history")
        promotions.append(json.loads(cluster.ctl("history", "-o", "json"))[-1]["at_ms"] / 1000)
        workload.wait_for_commits(COMMITS_PER_PRIMARY)
        step(f"{operation.__name__}: {cluster.primary().name} is the primary, {len(workload.record.transactions)} transactions")
    return promotions


def draw_targets(record, promotions):
    """Returns named times: at each promotion, one shortly before and three after it, and six spread over the whole run."""
    draw, targets = random.Random(SEED), {}
    commits = sorted(each.acknowledged for each in record.transactions if each.acknowledged < time.time())

    def between(times, first, last):
        index = draw.randrange(first, last)
        return round(draw.uniform(times[index], times[index + 1]), 6)

    for number, promoted in enumerate(promotions, 1):
        targets[f"at promotion {number}"] = promoted
        earlier = [at for at in commits if at < promoted]
        targets[f"10 to 50 commits before promotion {number}"] = between(earlier, len(earlier) - 50, len(earlier) - 10)
        later = [at for at in commits if at > promoted]
        for first, last in ((5, 30), (30, 120), (120, 300)):
            targets[f"{first} to {last} commits after promotion {number}"] = between(later, first, last)
    for part in range(6):
        targets[f"part {part + 1} of the run"] = between(commits, *((len(commits) - 1) * edge // 6 for edge in (part, part + 1)))
    return targets


@pytest.fixture(scope="module")
def scene():
    with Cluster(3) as cluster:
        del cluster.config["backup"]["interval_s"]
        (base,) = start_with_one_backup(cluster)["bases"]
        cluster.db.sql(Writer.TABLE)
        wait_in_sync(cluster)
        routers = cycle([Client(cluster.install, member.ports["read_write"]) for member in cluster.members])
        workload = Workload(lambda: next(routers).session(), SEED)
        with workload.running():
            promotions = change_primaries(cluster, workload)
        wait_archived(cluster)
        committed = workload.check(cluster.db.sql, "app", time.time())
        targets = draw_targets(workload.record, promotions)
        yield SimpleNamespace(cluster=cluster, base=base["id"], workload=workload, committed=committed, targets=targets)


def options(scene, target):
    """Names the first base backup, because a later one would skip the changes of primary."""
    return (f"--at={datetime.fromtimestamp(target, UTC).isoformat()}", f"--backup={scene.base}")


def latest_end(scene, target, output):
    """MariaDB's binlog has whole seconds. The exact times of a primary's last commits end with its role."""
    if ENGINE != "mariadb":
        return target
    is_last = any(0 < at - target < UNSAMPLED_SECONDS for name, at in scene.targets.items() if name.startswith("at promotion"))
    is_coarse = is_last and "in whole seconds" in output
    return math.ceil(target) if is_coarse else min(math.ceil(target), target + SAMPLE_SECONDS)


def compare(scene, client, database, target, output):
    latest = latest_end(scene, target, output)
    restored = scene.workload.check(lambda text: client.sql(text, database), database, target, latest)
    assert restored <= scene.committed, f"a failover had discarded the transactions {restored - scene.committed}"


def restore_through_a_file(scene, member, target):
    db, copy, file = scene.cluster.db, f"copy_{member.name}", member.home / "copy.sql"
    file.unlink(missing_ok=True)
    output = run(*member.command("restore", *options(scene, target), "--only=app", f"--as={copy}", f"--into-file={file}"))
    # PostgreSQL's file creates its database.
    db.sql(f"DROP DATABASE IF EXISTS {copy}" + f"; CREATE DATABASE {copy}" * (not POSTGRES))
    db.sql(file.read_text(), "app" if POSTGRES else copy)
    compare(scene, db, copy, target, output)


def test_every_member_has_the_recorded_values(scene):
    for member in scene.cluster.members:
        assert scene.workload.check(member.admin().sql, "app", time.time()) == scene.committed


def test_restores_into_files(scene):
    waiting, failures = iter(scene.targets.items()), []

    def restore_on(member):
        for name, target in waiting:
            try:
                restore_through_a_file(scene, member, target)
                step(f"{name}: exact")
            except (AssertionError, Failed) as failure:
                failures.append(name)
                step(f"{name}: {failure}")

    with ThreadPoolExecutor() as pool:
        list(pool.map(restore_on, scene.cluster.members))
    assert not failures, f"{len(failures)} of {len(scene.targets)} restores are wrong or failed"


def test_a_partial_restore(scene):
    target = scene.targets["30 to 120 commits after promotion 3"]
    output = scene.cluster.restore(*options(scene, target), "--only=app")
    compare(scene, scene.cluster.db, "app_restored", target, output)


def test_a_restore_in_place(scene):
    cluster, target = (scene.cluster, scene.targets["120 to 300 commits after promotion 4"])
    output = cluster.ctl("restore", *options(scene, target), "--yes")
    assert f"backup   {scene.base}" in output
    wait_in_sync(cluster)
    for member in cluster.members:
        wait_for_success(f"a login on {member.name}", lambda member=member: member.admin().sql("SELECT 1"))
        compare(scene, member.admin(), "app", target, output)
