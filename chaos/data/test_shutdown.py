"""Planned work: `regentctl stop` and `start`, powering off all hosts, and `regent reload`."""

import json
import os
import re
import shutil
import signal
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
import releases
from client import Client
from cluster import PROGRAMS, Cluster
from commands import error_of, run, wait_for
from machine import POSTGRES, directory
from workload import Writer, writing

UNCLEAN = re.compile("Killing the server|terminated by signal|killed by the supervisor|interrupted;|Starting.* crash recovery")


@pytest.fixture(scope="module")
def three():
    with Cluster(3) as cluster:
        cluster.config |= {"grace_ms": 90000}
        cluster.programs = directory()
        install(cluster, PROGRAMS)
        cluster.start().wait_for_base()
        cluster.db.sql(Writer.TABLE)
        # From now on, only the upload at shutdown can archive a commit.
        cluster.config["backup"]["interval_s"] = 300
        for member in cluster.members:
            member.regent("reload")
        yield cluster


@pytest.fixture
def cluster(three):
    start_agents(three)
    wait_for("a started cluster", lambda: three.ctl("start"))
    wait_in_sync(three)
    three.db.sql("DELETE FROM written")
    return three


def install(cluster, programs):
    for name in ("regent", "regentctl"):
        Path(shutil.copy(programs / name, cluster.programs / "new")).rename(cluster.programs / name)


def ctl(cluster, *args):
    return json.loads(cluster.ctl(*args, "--output=json"))


def replicas(cluster):
    primary = cluster.primary()
    return [member for member in cluster.members if member is not primary]


def wait_in_sync(cluster):
    cluster.wait_healthy()
    wait_for("two synchronous replicas", lambda: "sync, 1 of 2" in cluster.ctl("list") and cluster.ctl("switchover", "--dry-run"))


def start_agents(cluster):
    for member in cluster.members:
        if not member.process:
            member.start()


def terminate(*members):
    """Sends SIGTERM to each agent, supervisor and archiver."""
    pids = [pid for one in members for pid in (one.process.pid, *run("pgrep", "-P", str(one.process.pid)).split())]
    for pid in pids:
        os.kill(int(pid), signal.SIGTERM)


def power_off(*members):
    terminate(*members)
    for member in members:
        member.stop()


@contextmanager
def no_crash(cluster):
    sizes = {member.home / "log": (member.home / "log").stat().st_size for member in cluster.members}
    yield
    for log, size in sizes.items():
        text = log.read_bytes()[size:].decode(errors="replace")
        assert not UNCLEAN.findall(text), log
        # A crashed PostgreSQL replica logs this, but so does a rewound one.
        assert "interrupted while in recovery" not in text or "Reclone" in text, log


def notifications(cluster):
    lines = (line for file in cluster.home.glob("m*/agent/journal/*.jsonl") for line in file.read_text().splitlines())
    return {line for line in lines if re.search('"(firing|notify)":true', line) and "volume_full" not in line}


def assert_archived(cluster, writer):
    with Cluster(backups=False) as new:
        new.restore_from(cluster, "--latest")
        writer.check(new.start().db.sql)


def test_stop_reboot_and_start(cluster):
    primary, before, writer = cluster.primary(), notifications(cluster), Writer(cluster.db.session)
    assert ctl(cluster, "stop", "--dry-run")["stopped"] is False
    assert "--yes" in error_of(lambda: cluster.ctl("stop"))
    with no_crash(cluster):
        with writer.running():
            stopped = ctl(cluster, "stop", "--yes")
        assert (stopped["archived"], stopped["warnings"]) == (True, [])
        assert "ClusterStopped" in error_of(lambda: cluster.ctl("switchover", "--yes"))
        assert_archived(cluster, writer)

        starts = [(member.home / "log").read_text().count('op="Start"') for member in cluster.members]
        power_off(*cluster.members)
        start_agents(cluster)
        wait_for("all agents", lambda: ctl(cluster, "stop") == stopped, 60)
        assert all(starts) and starts == [(member.home / "log").read_text().count('op="Start"') for member in cluster.members]

        assert ctl(cluster, "start", "--dry-run")["stopped"] is True
        assert ctl(cluster, "start")["primary"] == primary.name
        wait_in_sync(cluster)
    writer.check(cluster.db.sql)
    assert any(cluster.home.glob("m*/agent/journal/*.jsonl")) and notifications(cluster) == before


def test_stop_while_paused_with_a_member_down_and_a_table_locked(cluster):
    down = replicas(cluster)[-1]
    down.stop()
    cluster.ctl("pause")
    with no_crash(cluster), cluster.db.connected() as ask:
        ask("BEGIN; LOCK TABLE written" if POSTGRES else "LOCK TABLES written WRITE")
        print(cluster.ctl("stop", "--yes"))
        wait_for("the absent member's name", lambda: ctl(cluster, "stop")["unreachable"] == [down.name])
        print(cluster.ctl("start"))
    cluster.db.sql("INSERT INTO written VALUES (1)")
    cluster.ctl("resume")


def test_start_without_the_former_primary(cluster):
    primary = cluster.primary()
    cluster.db.sql("INSERT INTO written VALUES (1)")
    cluster.ctl("stop", "--yes")
    primary.stop()
    assert wait_for("a Raft leader", lambda: ctl(cluster, "start"))["primary"] != primary.name
    assert cluster.primary().admin().sql("SELECT n FROM written") == "1"


@pytest.mark.parametrize("order", ["at once", "primary a little later", "primary after the quorum", "replicas in the switchover"])
def test_power_off(cluster, order):
    primary, (first, second), writer = cluster.primary(), replicas(cluster), Writer(cluster.db.session)
    with no_crash(cluster):
        with writer.running():
            began = time.monotonic()
            if order == "at once":
                power_off(*cluster.members)
            elif order == "primary a little later":
                power_off(first)
                second.process.terminate()
                wait_for("the replica's notice", lambda: ctl(cluster, "list")["members"][second.number - 1].get("leaving"))
                power_off(primary)
            elif order == "replicas in the switchover":
                with (primary.home / "log").open() as log:
                    log.read()
                    terminate(primary)
                    wait_for("the demotion", lambda: 'op="PrepareStop"' in log.read(), 60, pause=0.001)
                power_off(first, second)
        for member in (first, second, primary):
            member.stop()
        assert time.monotonic() - began < 50, "the primary waited for a switchover"
        assert_archived(cluster, writer)
        cluster.start()
    writer.check(cluster.db.sql)


def test_power_off_acknowledges_no_commit_that_waits_for_a_replica(cluster):
    primary = cluster.primary()
    cluster.ctl("config", "set", "durability=strict")
    writer = Writer(Client(cluster.install, primary.ports["database"]).session)
    with writer.running():
        for member in (*replicas(cluster), primary):
            member.stop()
    for member in cluster.members:
        if member is not primary:
            member.start()
    wait_for("a failover", lambda: cluster.primary() is not primary and cluster.ctl("list", "--serving"))
    writer.check(cluster.primary().admin().sql)
    cluster.ctl("config", "set", "durability=sync")


def test_reload_takes_a_new_binary_and_keeps_the_server(cluster):
    epoch = ctl(cluster, "list")["epoch"]
    install(cluster, PROGRAMS)
    with no_crash(cluster), writing(cluster.db.session, cluster.db.sql), cluster.primary().admin().connected() as ask:
        ask("BEGIN")
        for member in cluster.members:
            binary = Path(f"/proc/{member.process.pid}/exe")
            member.regent("reload", "--dry-run")
            assert not binary.readlink().exists()
            member.regent("reload")
            assert binary.readlink().exists()
            cluster.db.sql("SELECT 1")
        ask("COMMIT")
    assert ctl(cluster, "list")["epoch"] == epoch


def test_reload_refuses_a_bad_configuration(cluster):
    member = cluster.first
    command, file = member.command("reload"), member.write_config()
    good = json.loads(file.read_text())
    with cluster.db.connected() as ask:
        ask("BEGIN")
        for change, message in [
            ({"no_such_key": 1}, "no_such_key"),
            ({"cluster": "other"}, "a reload cannot change"),
            ({"listen": good["listen"] | {"read_only": cluster.members[1].ports["api"]}}, "cannot listen"),
            ({"database": good["database"] | {"admin_password_file": str(member.home / "absent")}}, "absent"),
        ]:
            file.write_text(json.dumps(good | change))
            assert message in error_of(lambda: run(*command))
        member.write_config()
        ask("COMMIT")


def test_an_older_agent_can_return_after_a_stop_and_prevents_the_next(cluster):
    older = releases.binaries("0207943d")
    cluster.ctl("config", "set", "stall_tolerance_ms=0")
    cluster.ctl("stop", "--yes")
    cluster.ctl("start")
    member, programs = replicas(cluster)[-1], cluster.programs
    member.stop()
    cluster.programs = older
    member.start()
    cluster.programs = programs
    wait_in_sync(cluster)
    assert f"upgrade those of {member.name}" in error_of(lambda: cluster.ctl("stop", "--yes"))
    member.stop()


def test_run_ends_if_its_supervisor_cannot_start():
    cluster = Cluster(backups=False)
    cluster.config["supervisor"] = {
        "socket": cluster.first.home / "s",
        "command": [cluster.install.server],
        "user": "no-such-user",
    }
    assert error_of(lambda: run("timeout", "30", *cluster.first.command("run"))).endswith("has ended [SupervisorFailed]\n")
