"""Backups cross releases in both directions."""

import os
from pathlib import Path

import generate
from cluster import PROGRAMS, Cluster
from commands import CHAOS, run
from judge import assert_same, contents, rows


def assert_restores(cluster, names, programs):
    expected, at = contents(cluster.db, *names), cluster.archived()
    with Cluster(backups=False) as new:
        new.programs = programs
        new.restore_from(cluster, f"--at={at}")
        assert_same(rows(expected), rows(contents(new.start().db, *names)))


def test_backups_of_2485ba03_restore_and_that_release_restores_ours():
    released = Path(os.environ.get("REGENT_RELEASED") or run(CHAOS / "programs.sh", "2485ba03", quiet=True).strip())
    with Cluster() as cluster:
        cluster.programs = released
        cluster.start().wait_for_base()
        names = generate.databases(cluster.db)
        assert_restores(cluster, names, PROGRAMS)

        cluster.programs = PROGRAMS
        cluster.restart()
        cluster.back_up()
        cluster.db.sql("DELETE FROM orders", "gen")
        assert_restores(cluster, names, released)

        cluster.config["backup"]["full_every_days"] = 7
        assert "-full" in cluster.first.regent("backup") and "-incr" in cluster.first.regent("backup")
        for programs in (PROGRAMS, released):
            assert_restores(cluster, names, programs)
