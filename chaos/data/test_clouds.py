"""Backup, restore, dump, scrub and disposal on emulators of Azure Blob Storage and Google Cloud Storage."""

import fnmatch
import json

import pytest
from backups import back_up, new_key, restore, store_flags, wait_archived, wait_green, wait_red, write
from cluster import PROGRAMS, Cluster
from commands import error_of, run, wait_for
from emulators import Azure, Google
from machine import with_clock


@pytest.mark.parametrize("cloud", [Azure, Google], ids=["azure", "google"])
def test_a_repository_works_and_survives_an_unreadable_object(cloud):
    with cloud() as store, Cluster() as cluster:
        cluster.config["backup"] |= {"store": store.url, "options_file": store.options_file, "full_every_days": 7}
        cluster.config["backup"] |= {"key_file": new_key(cluster.home / "key"), "drill_at": "off"}
        wait_green(cluster.start(), 120)
        write(cluster)
        incremental = back_up(cluster.first)
        cluster.restart()
        expected = write(cluster)
        wait_archived(cluster)
        assert incremental.endswith("-incr") and incremental in restore(cluster, expected, "--latest")
        cluster.first.regent("dump", "create")
        assert "orders" in cluster.first.regent("dump", "export")
        assert " 0 damaged" in cluster.first.regent("repository", "scrub")

        cause = store.make_unreadable(max(fnmatch.filter(store.names(), f"*/{incremental}/part/*")))
        output = restore(cluster, expected, "--latest")
        assert "falling back" in output and cause in output
        assert cause in error_of(lambda: cluster.first.regent("repository", "scrub"))
        wait_red(cluster, cause)
        wait_for("the deletion of older scrubs", lambda: len(fnmatch.filter(store.names(), "*/outcomes/scrub/*")) == 1, 10)
        dispose = [PROGRAMS / "regent", "dispose", "--cluster=shop", "--older-than=2d", "--json", *store_flags(cluster)[:2]]
        assert json.loads(run(*with_clock("+3d"), *dispose))["disposals"] == [], "the repository's own clock decides"
        assert not fnmatch.filter(store.names(), "*/clock-*")
