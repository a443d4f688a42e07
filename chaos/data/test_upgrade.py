"""Upgrades two PostgreSQL members from 17 to 18, with each refusal and the rollback."""

import os
import re
import shutil

import pytest
from client import Client
from cluster import PROGRAMS, Cluster
from commands import Failed, run, wait_for_answer, wait_for_success
from machine import PASSWORD, USER, Install, directory
from workload import Writer, writing

pytestmark = [pytest.mark.engines("postgres"), pytest.mark.rerun_on_timeout]
MAJOR = "current_setting('server_version_num')::int / 10000"
TO_18 = "--to=/usr/lib/postgresql/18/bin"


def app(cluster):
    return Client(cluster.install, cluster.first.ports["read_write"], "app")


def test_stopped():
    old, new = (Install(version, beside=("18", "17")) for version in ("17", "18"))
    summary = f"SELECT count(*), {MAJOR}, current_setting('work_mem') FROM orders"
    with Cluster(2, old, backups=False) as cluster:
        m1, m2 = cluster.members
        cluster.database["server_settings"] = {"work_mem": "7MB"}
        app(cluster.start()).sql("""CREATE TABLE orders (id serial PRIMARY KEY, what text); CREATE INDEX ON orders (what);
            INSERT INTO orders (what) SELECT 'thing ' || n FROM generate_series(1, 20000) n""")
        m2.regent("upgrade", "--rehearse", TO_18)
        with pytest.raises(Failed, match=r"still runs on|stop Regent"):
            m1.regent("upgrade", TO_18)
        if cluster.primary() is not m1:
            cluster.ctl("switchover", "--to", "m1", "--yes")
        cluster.wait_healthy()
        cluster.stop()

        with pytest.raises(Failed, match="another member was primary last"):
            m2.regent("upgrade", TO_18)
        epoch = int(re.findall(r"--follow (\d+)", m1.regent("upgrade", TO_18))[0])
        with pytest.raises(Failed, match="was primary after the upgraded one"):
            m2.regent("upgrade", f"--follow={epoch - 1}")
        m2.regent("upgrade", f"--follow={epoch}")
        cluster.install = new
        assert app(cluster.start()).sql(summary) == "20000\t18\t7MB"
        app(cluster).sql("INSERT INTO orders (what) VALUES ('new')")

        cluster.stop()
        for member in cluster.members:
            member.regent("upgrade", "--undo")
        cluster.install = old
        assert app(cluster.start()).sql(summary) == "20000\t17\t7MB"


def test_confirmed_upgrade_leaves_no_old_files_behind_links():
    old, new = (Install(version, beside=("18", "17")) for version in ("17", "18"))
    space, wal = directory(), directory() / "wal"
    with Cluster(1, old, backups=False) as cluster:
        member = cluster.start().first
        member.admin().sql(f"CREATE TABLESPACE fast LOCATION '{space}'; CREATE TABLE t TABLESPACE fast AS SELECT 7 AS n")
        cluster.stop()
        (member.data / "pg_wal").rename(wal)
        (member.data / "pg_wal").symlink_to(wal)
        os.lchown(member.data / "pg_wal", USER, USER)
        assert f"on the data volume, not in {wal}" in member.regent("upgrade", TO_18)
        cluster.install = new
        cluster.start()
        assert any(space.iterdir()) and any(wal.iterdir())
        member.regent("upgrade", "--done")
        assert [*space.iterdir(), *wal.iterdir()] == []
        assert member.admin().sql("SELECT n FROM t") == "7"


def roll_to_the_new_image(cluster):
    """As in pods: the new version's root file system gets the old binaries from `regent carry`."""
    old, new, carried = cluster.install, Install("18"), directory()
    for install in (old, new):
        run("mount", "--mkdir", "--bind", carried, install.root / "regent-older")
    shutil.copy(PROGRAMS / "regent", old.root / "carry")
    run("chroot", old.root, "/carry", "carry", "--program", old.server, "/regent-older")
    cluster.install = new
    for member in reversed(cluster.members):
        member.stop()
        member.start()
        cluster.wait_healthy()
    assert app(cluster).sql(f"SELECT {MAJOR}") == "17"
    return carried


def upgrade_under_writes(cluster):
    db = app(cluster)
    psql = db.install.command("psql", "-XqtA", "--set=ON_ERROR_STOP=1", f"postgresql://app:{PASSWORD}@127.0.0.1:{db.port}")
    with writing(lambda: psql, db.sql) as writer:
        wait_for_success("the archiver", lambda: cluster.ctl("backup", "list"), 60)
        with pytest.raises(Failed, match="was not rehearsed"):
            cluster.ctl("upgrade", "--member=m2", "--yes")
        assert "can be upgraded" in cluster.ctl("upgrade", "--member=m2", "--rehearse")
        cluster.ctl("upgrade", "--member=m2", "--yes")
        wait_for_answer("18\t7MB", lambda: db.sql(f"SELECT {MAJOR}, current_setting('work_mem')"), 60)
        cluster.wait_healthy()
        writer.report_gap("upgraded")


def test_running():
    with Cluster(2, Install("17")) as cluster:
        cluster.database["server_settings"] = {"work_mem": "7MB"}
        app(cluster.start()).sql("""CREATE TABLE written (n int PRIMARY KEY, what text DEFAULT md5(random()::text));
            CREATE INDEX ON written (what)""")
        app(cluster).sql(Writer.BALANCES)
        carried = roll_to_the_new_image(cluster)
        upgrade_under_writes(cluster)
        app(cluster).sql("INSERT INTO written VALUES (0)")

        hidden = (carried / "version").rename(carried / "hidden")
        with pytest.raises(Failed, match="whose binaries this pod lacks"):
            cluster.ctl("restore", "--undo", "--yes")
        hidden.rename(carried / "version")
        cluster.ctl("restore", "--undo", "--yes")
        wait_for_answer("17\t0", lambda: app(cluster).sql(f"SELECT {MAJOR}, count(*) FROM written WHERE n = 0"), 60)
        cluster.wait_healthy()
        cluster.ctl("restore", "--done", "--yes")

        cluster.ctl("upgrade", "--member=m2", "--yes")
        cluster.wait_healthy()
        cluster.ctl("restore", "--done", "--yes")
        assert app(cluster).sql(f"SELECT {MAJOR}") == "18"
        assert not [path for path in cluster.home.glob("m*/db/data.*") if re.search("life|older|newer", path.name)]
