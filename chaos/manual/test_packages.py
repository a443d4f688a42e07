"""`make install-demo`: from the .deb to a cluster, then a lost primary, a package upgrade and a purge. Run by fresh.sh."""

import json
import os
import re
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import commands
from commands import CHAOS, step, wait_for
from hosts import promote_m1, succeeds, wait_for_members
from page import Page, execute, init_pid, run
from workload import Writer, writing

HOSTS = ("db1", "db2", "db3")
ENGINE = os.environ.get("ENGINE", "postgres")
INSTALL = "apt-get install -y ./regent.deb"
INIT = "regent init --cluster shop"
SERVER = {"postgres": "postgres", "mysql": "mysqld", "mariadb": "mariadbd"}[ENGINE]
UPGRADES = Page("operate/rolling-upgrades")
AGENT_BINARY = "readlink /proc/$(systemctl show -P MainPID regent-agent)/exe"
PASSWORD = "$(cat /etc/regent/app)"
CLIENT = (
    f"PGPASSWORD={PASSWORD} exec psql -h db2 -p 6001 -U app -Atq -v ON_ERROR_STOP=1"
    if ENGINE == "postgres"
    else f"MYSQL_PWD={PASSWORD} exec {ENGINE} -h db2 -P 6001 -u app -NB --unbuffered --skip-reconnect app"
)


def client():
    return ["nsenter", "--target", str(init_pid("db2")), "--net", "--mount", "--root", "--wd", "sh", "-c", CLIENT]


def sql(query):
    return commands.run(*client(), stdin=query, quiet=True)


def at_once(script, hosts=HOSTS):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda host: run(host, script), hosts))


def get(path):
    return json.loads(execute("db1", f"curl -fsS -m 30 http://db1:8008/{path}").stdout)


def verified_backups():
    return sum(base["verified"] for base in get("backups")["bases"])


def epoch_and_servers():
    return get("cluster")["epoch"], at_once(f"pgrep --oldest --exact {SERVER}")


def create_cluster(install=INSTALL):
    at_once(install)
    join = next(line for line in run("db1", INIT).splitlines() if line.startswith("regent join "))
    at_once(join, HOSTS[1:])
    sql(Writer.TABLE)


def kill_the_primary(writer):
    assert get("cluster")["primary"] == 1
    os.kill(init_pid("db1"), signal.SIGKILL)
    wait_for("a new primary", lambda: succeeds("db2", "curl -fsm 5 db2:8008/primary || curl -fsm 5 db3:8008/primary"))
    writer.report_gap("the primary's machine was killed")


def bring_back_db1():
    commands.run("bash", "-ec", '. "$0"; boot 1 db1', CHAOS / "manual/machines.sh")
    promote_m1()


def start_backups():
    run("db1", "regentctl config set backup.store=file:///var/backups/regent")
    Page("backup/backups").paste("Check")
    wait_for("a base backup", verified_backups)


def check_doctor():
    # Exit code 6 is for warnings. The machines share this host's disk, which may really be filling up.
    report = run("db2", "regentctl doctor || [ $? = 6 ]", "ok failover …")
    assert set(re.findall(r"WARNING +(\w+)", report)) <= {"disks"}


def deliver_newer_package(directory, kind="deb"):
    later = {"SOURCE_DATE_EPOCH": str(int(time.time()))}
    dist = CHAOS.parent / "packaging/dist.sh"
    commands.run(dist, "--programs", os.environ["PROGRAMS"], "--out", directory, "--fast", kind, env=later)
    (package,) = directory.glob(f"*.{kind}")
    for host in HOSTS:
        shutil.copy(package, f"/proc/{init_pid(host)}/root/root/regent.{kind}")
    package.unlink()


def upgrade(writer):
    before = epoch_and_servers()
    writer.report_gap("db1 rebooted, a switchover back to it, backups started")
    # As on Ubuntu, needrestart restarts services without asking.
    at_once(f"NEEDRESTART_MODE=a {INSTALL}")
    writer.report_gap("the package was upgraded on all machines at once")
    assert set(at_once(AGENT_BINARY)) == {"/usr/bin/regent (deleted)"}

    # The old archiver must still be able to start its children.
    bases = verified_backups()
    run("db1", "regentctl backup now")
    wait_for("a base backup", lambda: verified_backups() > bases)

    UPGRADES.paste("Restart an agent")
    assert run("db2", AGENT_BINARY) == "/usr/bin/regent"
    UPGRADES.paste("Upgrade the agent without a failover")
    wait_for_members()
    writer.report_gap("the new agents run")
    assert set(at_once(AGENT_BINARY) + at_once(AGENT_BINARY.replace("agent", "archive"))) == {"/usr/bin/regent"}
    assert epoch_and_servers() == before


def downgrade(writer):
    before = epoch_and_servers()
    UPGRADES.paste("Downgrade an agent")
    run("db3", AGENT_BINARY, "/usr/bin/regent", poll=True)
    wait_for_members()
    writer.report_gap("an agent was downgraded")
    run("db3", "journalctl -u regent-agent", "…Handing the server over to the next agent…")
    assert run("db3", "dpkg-query -Wf '${Version}' regent") == run("db3", "dpkg-deb -f regent-previous.deb Version")
    assert epoch_and_servers() == before
    UPGRADES.assert_all_executed()


def purge_and_reinstall():
    def checksums(directory):
        return at_once(f"find {directory} -printf '%p %u %g %m\\n' -type f -exec cksum {{}} + | sort | sha256sum")

    secrets = checksums("/etc/regent")
    Page("start/packages").paste("Remove")
    assert not any(succeeds(host, f"pgrep -x 'regent|{SERVER}' || test -e /usr/bin/regent") for host in HOSTS)
    data = checksums("/var/lib/regent")
    at_once("apt-get purge -y regent")
    assert (checksums("/etc/regent"), checksums("/var/lib/regent")) == (secrets, data)
    Page("start/packages").paste("Undo a removal")
    wait_for_members()


def test_packages(tmp_path):
    began = time.monotonic()
    create_cluster()
    installed = time.monotonic() - began
    with writing(client, sql) as writer:
        kill_the_primary(writer)
        survived = time.monotonic() - began
        bring_back_db1()
        start_backups()
        check_doctor()
        run("db3", "cp regent.deb regent-previous.deb")
        deliver_newer_package(tmp_path)
        upgrade(writer)
        downgrade(writer)
    purge_and_reinstall()
    writer.check(sql)
    step(f"{ENGINE}: a cluster {installed:.0f} s after the .deb, a killed primary survived after {survived:.0f} s (goal: 120 s)")
