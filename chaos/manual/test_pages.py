"""One test per task page. Each establishes its prerequisites from the other pages, so it also runs alone."""

import re

import pytest
from hosts import CREATE_ORDERS, ORDERS, PREPARE_HOSTS, S3, copy, orders, promote_m1, psql, sql, succeeds, wait_for_members
from page import Page, run

EXAMPLE_TIME = "2026-11-21 10:59:59+01"


@pytest.fixture
def cluster() -> None:
    if not succeeds("db1", "test -d /etc/regent"):
        Page("start/linux-manual").paste(*PREPARE_HOSTS, "Start the cluster", "Check")
    promote_m1()
    sql(CREATE_ORDERS)


@pytest.fixture
def backups(cluster: None) -> None:
    if "backup:" not in run("db1", "regentctl config export"):
        Page("security/systemd").paste("Start the archiver")
        Page("backup/backups").paste("Turn backups on", values=S3)
    Page("backup/backups").paste("Check")


@pytest.fixture
def before_damage(backups: None) -> dict[str, str]:
    """Deletes all orders but the first, and returns the recovery target. Order 1001 is only in the WAL archive."""
    sql("INSERT INTO orders VALUES (1001)")
    target = sql("SELECT now()")
    sql("DELETE FROM orders WHERE id > 1")
    run("db1", f"regentctl restore --at '{target}' --dry-run", poll=True)
    return {EXAMPLE_TIME: target}


def test_install(empty_hosts: None) -> None:
    page = Page("start/linux-manual")
    page.paste(*PREPARE_HOSTS, "Start the cluster", "Check")
    sql(CREATE_ORDERS)
    assert orders(member=2) == ORDERS
    page.paste("Rollback")
    assert not succeeds("db1", "pgrep -x 'postgres|regent'")
    page.assert_all_executed()


def test_switchover(cluster: None) -> None:
    page = Page("operate/switchover")
    page.paste("Switch over", "Check")
    assert sql("SELECT inet_server_addr()") == "10.0.0.2"
    sql("INSERT INTO orders VALUES (1001)")
    page.paste("Rollback", "Maintenance mode")
    assert sql("SELECT inet_server_addr()") == "10.0.0.1"
    assert orders() == [*ORDERS, 1001]
    page.assert_all_executed()


def test_haproxy(cluster: None) -> None:
    page = Page("connect/haproxy")
    page.paste("Configure HAProxy", "Check")
    sql("INSERT INTO orders VALUES (1001)", member=5, port=5000)
    assert orders(member=5, port=5000) == [*ORDERS, 1001]
    page.paste("Rollback")
    page.assert_all_executed()


def test_session_proxy(cluster: None) -> None:
    page = Page("connect/proxy")
    run("db1", "regentctl token create web --role proxy --cluster > proxy-token")
    for file in ("/root/proxy-token", "/etc/regent/tls/ca.pem", "/usr/bin/regent"):
        copy(f"db1:{file}", "app:/root")
    copy("admin:/root/agent/systemd/regent-proxy.service", "app:/etc/systemd/system")
    run("app", "install regent /usr/bin/")
    page.paste("On the application's host")
    client = f"PGPASSWORD={run('db1', 'cat /etc/regent/app')} psql -At 'host=127.0.0.1 port=6000 user=app sslmode=require'"
    watch = r"SET app.t = 7; SELECT current_setting('app.t'), inet_server_addr() \watch 0.2"
    run("app", f'{client} <<< "{watch}" > session 2>&1 &')
    run("app", "tail -1 session", "7|10.0.0.1", poll=True)
    run("db1", "regentctl switchover --to m2 --yes")
    run("app", "tail -1 session", "7|10.0.0.2", poll=True)
    page.paste("Rollback")
    run("app", "cat session", "…[shutdown]", poll=True)


def test_parameters(cluster: None) -> None:
    page = Page("operate/database-parameters")
    page.paste("Change a parameter", "Parameters that need a restart")
    assert (sql("SHOW work_mem"), sql("SHOW max_connections")) == ("16MB", "300")
    assert orders() == ORDERS
    page.assert_all_executed()


def test_add_replica(cluster: None) -> None:
    page = Page("operate/members")
    page.paste("Get the next member ID", "Copy the files", "Configure and start the member", "Check")
    assert orders(member=4, port=5432) == ORDERS
    page.paste("Remove a member")
    assert "m4" not in run("db1", "regentctl member list")
    assert orders() == ORDERS


def test_backups(cluster: None) -> None:
    page = Page("backup/backups")
    Page("security/systemd").paste("Start the archiver")
    page.paste("Turn backups on", "Check", "Restore drills", "Rollback", values=S3)
    # A leftover slot would retain WAL until the volume is full.
    for member in (1, 2, 3):
        slots = psql("SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'regent_archive'", member, 5432)
        run("db1", slots, "0", poll=True)
    assert orders() == ORDERS
    page.assert_all_executed()


def test_pitr(before_damage: dict[str, str]) -> None:
    page = Page("backup/pitr")
    sql("DROP TABLE orders")
    page.paste("Restore a stopped cluster", values=before_damage)
    wait_for_members()
    page.paste("Confirm or roll back")
    assert orders() == [*ORDERS, 1001]
    # test_drills.py has a spare host for it.
    page.assert_all_executed("Restore into a new cluster")


def test_major_upgrade(backups: None) -> None:
    page = Page("operate/major-upgrades")
    run("db1", "regentctl config set failover.max_lag=777; regentctl config set parameters.temp_buffers=9MB")
    for host in ("db1", "db2", "db3"):
        run(host, "install -d -o postgres -m 700 /srv/old /srv/new")
    for statement in ("CREATE TABLESPACE fast LOCATION '/srv/old'", "ALTER TABLE orders SET TABLESPACE fast"):
        run("db1", f'regentctl sql -c "{statement}" -- app')
    for ending, rows in (("Rollback", ORDERS), ("Confirm the upgrade", [*ORDERS, 1001])):
        promote_m1()
        page.paste("Rehearse", "Stop the cluster")
        mapping = "" if ending == "Rollback" else " --tablespace-mapping /srv/old=/srv/new"
        printed = page.paste("Upgrade the primary", values={"/18/bin": f"/18/bin{mapping}"})
        follow = re.findall(r"--follow \d+", printed)[0]
        page.paste("Prepare the replicas", "Start the new version", "Check", values={"--follow 7": follow})
        assert [orders(member, 5432) for member in (1, 2, 3)] == [ORDERS] * 3
        run("db1", "regentctl config show", "failover.max_lag = 777\nparameters.temp_buffers = 9MB")
        assert sql("SHOW temp_buffers") == "9MB"
        sql("INSERT INTO orders VALUES (1001)")
        Page("backup/backups").paste("Check")
        page.paste(ending)
        assert orders() == rows
    run("db3", "ls /srv/new", "PG_18_…")
    page.assert_all_executed()


def test_adopt(empty_hosts: None) -> None:
    Page("start/linux-manual").paste(*PREPARE_HOSTS)
    run(
        "db1",
        """pg_createcluster 17 main --locale C.UTF-8 -o listen_addresses='*' -o work_mem=7MB \
            -o external_pid_file=/run/postgresql/17-main.pid
        echo 'host all all 10.0.0.0/24 scram-sha-256' >> /etc/postgresql/17/main/pg_hba.conf
        systemctl start postgresql@17-main
        setpriv --reuid postgres --regid postgres --clear-groups psql \
            -c "CREATE ROLE app LOGIN PASSWORD '$(cat /etc/regent/app)'" -c 'CREATE DATABASE app OWNER app'""",
    )
    sql(CREATE_ORDERS, port=5432)
    page = Page("migrate/in-place")
    page.paste("Adopt by hand")
    Page("start/linux-manual").paste("Check")
    assert [orders(member, 5432) for member in (1, 2, 3)] == [ORDERS] * 3
    assert sql("SHOW work_mem", member=2, port=5432) == "7MB"
    run("db1", 'members=$(regentctl list); echo "$members"; [[ $members != *warning:* ]]', poll=True)
    sql("INSERT INTO orders VALUES (1001)")
    page.paste("Rollback")
    assert orders(port=5432) == [*ORDERS, 1001]
    # test_setup.py has the package for these.
    page.assert_all_executed("Do a dry run", "Adopt the server")
    run("db1", "pg_dropcluster --stop 17 main")
    Page("start/linux-manual").paste("Rollback")
