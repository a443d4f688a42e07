"""Base backups and restore drills away from the database members."""

import json
import re

import pytest
from cluster import Cluster, Member
from commands import error_of, run, wait_for
from judge import assert_same, contents
from machine import ENGINE, USER, directory

# MariaDB has no remote copy, so its replica streams and the host only verifies.
STREAMS = ENGINE == "mariadb"


class Witness(Member):
    def entry(self):
        return super().entry() | {"witness": True, "database": ""}

    def write_config(self):
        self.cluster.config["witness"] = True
        try:
            return super().write_config()
        finally:
            del self.cluster.config["witness"]


@pytest.fixture(scope="module")
def cluster():
    with Cluster(members=3) as cluster:
        cluster.members[2] = Witness(cluster, 3)
        cluster.config["backup"] |= {"member": "m3", "threads": 2, "max_rate_mb": 200, "replay_cache_mb": 96}
        cluster.config["backup"] |= {"method": "stream"} if STREAMS else {"drill_at": "* * * * *"}
        for member in cluster.members:
            member.start()
        wait_for("a primary", lambda: cluster.db.sql("CREATE TABLE IF NOT EXISTS t (n int PRIMARY KEY); SELECT 1"))
        cluster.db.sql("INSERT INTO t VALUES (1), (2)")
        cluster.wait_for_base()
        yield cluster


def status(cluster):
    return json.loads(cluster.ctl("backup", "status", "-o", "json"))


def log(member):
    return (member.home / "log").read_text()


def replica(cluster):
    return cluster.members[2 - cluster.primary().number]


def verify(cluster, scratch, *server):
    where = (f"--store=file://{cluster.store}", "--cluster=shop", "--scratch", scratch, "--root", cluster.install.root)
    how = (f"--user={USER}:{USER}", "--json", "--", *(server or [cluster.install.server]))
    return json.loads(run(cluster.programs / "regent", "verify-backup", *where, *how, quiet=True))


def test_the_host_backs_up_and_drills_and_no_member_makes_a_copy(cluster, new):
    host, donor = cluster.members[2], replica(cluster)
    assert wait_for("a drill", lambda: status(cluster).get("drill"))["member"] == "m3"
    wait_for("its verification", lambda: any(base["verified"] for base in status(cluster)["bases"]))
    wait_for("a replica", lambda: donor.admin().sql("SELECT n FROM t"))
    assert f"{(donor if STREAMS else host).name} is taking a backup" in cluster.ctl("backup", "now")
    cluster.wait_for_base(2)
    assert STREAMS or f"copying the database: from 127.0.0.1:{donor.ports['database']}" in log(host)
    assert "replay cache: 96 MiB" in log(host)
    assert not any(re.search("copying the database|downloading the backup", log(member)) for member in cluster.members[:2])

    cluster.db.sql("INSERT INTO t VALUES (3); CREATE TABLE tick (n int)")
    expected = contents(cluster.db, "app")
    new.restore_from(cluster, f"--at={cluster.archived()}")
    assert_same(expected, contents(new.start().db, "app"))


def test_the_status_shows_a_dead_host(cluster):
    cluster.members[2].stop()
    wait_for("the complaint", lambda: "the backup host m3 does not report" in error_of(lambda: status(cluster)))
    assert STREAMS or error_of(lambda: cluster.ctl("backup", "now"))


def test_a_member_can_still_copy_by_hand_at_a_limited_rate(cluster):
    cluster.config["backup"] = {"store": f"file://{cluster.store}", "max_rate_mb": 4, "threads": 2}
    output = replica(cluster).regent("backup")
    # An empty database of each engine has more than 20 MiB.
    assert float(re.search(r"copying the database: .*\((.*) s\)", output)[1]) > 20 / 4


def test_any_machine_verifies_the_newest_backup(cluster, new):
    cluster.stop()
    mark, scratch = max(cluster.store.glob("*/*/base/*/verified.json")), directory()
    mark.unlink()
    assert f"{mark.parent.name} is not verified" in new.restore_from(cluster, "--latest", "--verified", "--dry-run")

    before = set(cluster.store.rglob("*"))
    assert "/no/server" in error_of(lambda: verify(cluster, scratch, "/no/server"))
    assert set(cluster.store.rglob("*")) == before

    run("mount", "-t", "tmpfs", "-o", f"size=16m,uid={USER}", "none", scratch)
    refusal = error_of(lambda: verify(cluster, scratch))
    run("umount", scratch)
    assert "NotEnoughSpace" in refusal and "backup.member" in refusal and not mark.exists()
    new.restore_from(cluster, "--latest", "--dry-run")

    assert error_of(lambda: verify(cluster, scratch, cluster.install.server, "--no-such-option=1"))
    assert "the last restore of this backup failed" in error_of(lambda: new.restore_from(cluster, "--latest", "--dry-run"))

    report = verify(cluster, scratch)
    print(report)
    assert report["backup"] == mark.parent.name and report["tables"] and report["download_ms"] < report["total_ms"]
    assert mark.exists() and not any(scratch.iterdir())

    mark.unlink()
    part = next(mark.parent.glob("part/*"))
    part.write_bytes(part.read_bytes()[:-1000] + bytes(1000))
    assert error_of(lambda: verify(cluster, scratch)) and not mark.exists()
    plan = new.restore_from(cluster, "--latest", "--dry-run")
    assert re.search(f"falling back to the older backup .*{mark.parent.name}/part/{part.name}", plan)
    assert part.name in error_of(lambda: new.restore_from(cluster, "--latest", f"--backup={mark.parent.name}", "--dry-run"))
