"""Backups cross releases in both directions."""

import generate
import pytest
import releases
from backups import back_up, wait_green
from cluster import PROGRAMS, Cluster
from judge import assert_same, contents, rows


def assert_restores(cluster, names, programs):
    expected, at = contents(cluster.db, *names), cluster.archived()
    with Cluster(backups=False) as new:
        new.programs = programs
        new.restore_from(cluster, f"--at={at}")
        assert_same(rows(expected), rows(contents(new.start().db, *names)))


@pytest.mark.parametrize("commit", releases.since("2485ba03"))
def test_backups_of_a_release_restore_and_continue_and_that_release_restores_ours(commit):
    released, has_increments = releases.binaries(commit), commit in releases.since("0207943d")
    with Cluster() as cluster:
        cluster.programs = released
        cluster.config["backup"] |= {"full_every_days": 7} if has_increments else {}
        cluster.start().wait_for_base()
        names = generate.databases(cluster.db)
        assert_restores(cluster, names, PROGRAMS)

        cluster.programs = PROGRAMS
        cluster.restart()
        assert " 0 damaged" in cluster.first.regent("repository", "scrub") and wait_green(cluster)["gaps"] == 0
        assert_restores(cluster, names, PROGRAMS)
        assert ("-incr" in back_up(cluster.first)) == has_increments
        cluster.db.sql("DELETE FROM orders", "gen")
        assert_restores(cluster, names, released)

        cluster.config["backup"]["full_every_days"] = 7
        assert "-full" in cluster.first.regent("backup", "--full") and "-incr" in cluster.first.regent("backup")
        for programs in (PROGRAMS, released):
            assert_restores(cluster, names, programs)
