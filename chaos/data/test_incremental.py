"""Incremental base backups, in a repository that began with format 1."""

import json

import generate
from cluster import Cluster
from commands import error_of, wait_for
from judge import assert_same, contents, rows


def back_up(cluster, *flags):
    cluster.first.regent("backup", *flags)
    return max(cluster.store.glob("*/*/base2/*/manifest.json")).parent


def test_a_chain_restores_each_point_and_ends_where_it_is_damaged():
    with Cluster() as cluster:
        cluster.start().wait_for_base()
        cluster.config["backup"]["full_every_days"] = 7
        names = generate.databases(cluster.db)
        cluster.db.sql("CREATE TABLE dropped (n int PRIMARY KEY)", "gen")
        full, points = back_up(cluster), []
        for change in ("ALTER TABLE dropped RENAME TO renamed; INSERT INTO renamed VALUES (1)", "DROP TABLE renamed"):
            cluster.db.sql(change, "gen")
            backup = back_up(cluster)
            assert backup.name.endswith("-incr")
            cluster.db.sql("DELETE FROM orders", "gen")
            points.append((backup, contents(cluster.db, *names), cluster.archived()))

        for backup, expected, at in points:
            with Cluster(backups=False) as new:
                assert backup.name in new.restore_from(cluster, f"--at={at}")
                assert_same(rows(expected), rows(contents(new.start().db, *names)))
        assert "The backup opens" in cluster.first.regent("restore", "--drill")
        wait_for("the listing", lambda: len(json.loads(cluster.ctl("backup", "list", "-o", "json"))["bases"]) == 4)

        with (full / "part/00000000").open("r+b") as part:
            part.seek(5000)
            part.write(b"bit rot")
        assert full.name in error_of(lambda: cluster.first.regent("restore", "--drill"))
        assert back_up(cluster).name.endswith("-full")
        assert back_up(cluster, "--full").name.endswith("-full")


def test_the_listing_notices_a_verification_that_follows_the_upload():
    with Cluster() as cluster:

        def verified():
            return [base["verified"] for base in json.loads(cluster.ctl("backup", "list", "-o", "json"))["bases"]]

        cluster.config["backup"]["drill_at"] = "off"
        cluster.start()
        wait_for("a verified backup", lambda: verified() == [True])
        (record,) = cluster.store.glob("*/*/base/*/verified.json")
        hidden = record.rename(cluster.home / "verified.json")
        cluster.restart()
        wait_for("an unverified backup", lambda: verified() == [False])
        hidden.rename(record)
        wait_for("the verification", lambda: verified() == [True], 90)
