"""Reclone, base backup, drill, and every restore of a whole cluster with its undo."""

import json
import time
from functools import partial
from types import SimpleNamespace

import generate
import pytest
from cluster import Cluster
from commands import Failed, run, wait_for
from judge import assert_same, contents, rows
from machine import POSTGRES


@pytest.fixture(scope="module")
def scene():
    """`gen` is in the base backup, and `late` only in the log. Both were changed after the target time."""
    with Cluster(members=2) as cluster:
        db = cluster.start().db
        names = [*generate.databases(db), "late"]
        cluster.back_up()
        generate.database(db, "late")
        then, at = contents(db, *names), cluster.archived()
        for name in ("gen", "late"):
            db.sql("DELETE FROM orders", name)
        cluster.archived()
        yield SimpleNamespace(cluster=cluster, at=f"--at={at}", names=names, then=then, now=contents(db, *names))


@pytest.fixture
def cluster(scene):
    yield scene.cluster
    scene.cluster.restart()
    assert_everywhere(scene.cluster, scene.names, scene.now)


def assert_everywhere(cluster, names, expected):
    cluster.wait_healthy()
    if not POSTGRES:
        disabled = "SELECT COUNT(*) FROM information_schema.EVENTS WHERE STATUS LIKE '%SIDE_DISABLED'"
        wait_for("the primary to enable its events", lambda: cluster.db.sql(disabled) == "0")
    assert_same(expected, contents(cluster.db, *names))
    mark = f"mark_{time.time_ns()}"
    cluster.db.sql(f"CREATE TABLE {mark} (n int)")
    for replica in [member.admin() for member in cluster.members if member != cluster.primary()]:
        wait_for("the replica", partial(replica.sql, f"SELECT COUNT(*) FROM {mark}"))
        assert_same(rows(expected), rows(contents(replica, *names)))


def test_drill_and_restore_into_a_new_cluster(scene, cluster):
    assert "The backup opens" in cluster.members[-1].regent("restore", "--drill")
    with Cluster(backups=False) as new:
        new.restore_from(cluster, scene.at)
        assert_everywhere(new.start(), scene.names, scene.then)
    drill = wait_for("the drill in the status", lambda: json.loads(cluster.ctl("backup", "status", "-o", "json")).get("drill"))
    assert drill["duration_ms"] > 0 and drill["log_bytes"] > 0


def test_restore_with_everything_stopped_and_undo(scene, cluster):
    with pytest.raises(Failed, match="StillRunning"):
        cluster.first.regent("restore", scene.at, "--in-place", "--dry-run")
    cluster.stop()
    cluster.first.regent("restore", scene.at, "--in-place")
    cluster.members[1].regent("restore", "--follow")
    assert_everywhere(cluster.start(), scene.names, scene.then)
    cluster.stop()
    for member in cluster.members:
        member.regent("restore", "--undo")


def test_restore_of_a_running_cluster_and_undo(scene, cluster):
    """The other member is recloned after each."""
    assert "dry run" not in cluster.ctl("restore", scene.at, "--yes")
    assert_everywhere(cluster, scene.names, scene.then)
    cluster.ctl("restore", "--undo", "--yes")
    cluster.wait_healthy()


def test_a_killed_restore_starts_again():
    with Cluster() as cluster:
        cluster.start().wait_for_base()
        cluster.db.sql("CREATE TABLE kept AS SELECT 7 AS n")
        at = cluster.archived()
        cluster.db.sql("DROP TABLE kept")
        cluster.ctl("restore", f"--at={at}", "--yes", "--no-wait")
        run("kill", "-KILL", wait_for("the restore", lambda: run("pgrep", "-of", "restore .*--beside").strip(), pause=0.01))
        wait_for("the second attempt", lambda: cluster.db.sql("SELECT n FROM kept") == "7", 180, pause=1)


@pytest.mark.engines("mariadb")
def test_a_database_that_is_recreated_during_a_clone_reaches_the_replica():
    with Cluster(members=2, backups=False) as cluster:
        db, replica = cluster.start().db, cluster.members[1]
        db.sql("CREATE DATABASE twice; CREATE TABLE ballast AS SELECT repeat('x', 1500) AS v FROM seq_1_to_100000")
        cluster.ctl("reinit", replica.name, "--yes", "--force")
        wait_for("the clone", lambda: any(replica.data.with_suffix(".new").rglob("ib*")), pause=0.005)
        receiver = run("pgrep", "mbstream").strip()
        run("kill", "-STOP", receiver)
        db.sql("DROP DATABASE twice; CREATE DATABASE twice; CREATE TABLE twice.t AS SELECT 7 AS n")
        run("kill", "-CONT", receiver)
        cluster.wait_healthy()
        assert replica.admin().sql("SELECT n FROM twice.t") == "7"
        assert "twice was dropped and created again" in (cluster.first.home / "log").read_text()


def test_the_only_member_shuts_down_cleanly():
    with Cluster() as cluster:
        cluster.start().db.sql("CREATE TABLE kept AS SELECT 7 AS n")
        cluster.stop()
        log = (cluster.first.home / "log").read_text().rpartition("Shutdown requested")[2]
        assert ("database system is shut down" if POSTGRES else "Shutdown complete") in log and "Killing" not in log
        assert cluster.start().db.sql("SELECT n FROM kept") == "7"
