"""`regent init` and `regent join` on the machines of fresh.sh, whose distribution's database server is running."""

import json
import os
import shlex
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from hosts import scp
from page import Page, execute, init_pid, run

ENGINE = os.environ["ENGINE"]
HOSTS = ("db1", "db2", "db3")
# The machines share one host's memory and cores.
INIT = "regent init --cache-mb 128"
JOIN = "regent join --cache-mb 128"
SERVICE = "10.0.0.1:7002"
OLD_UNIT = "postgresql@17-main" if ENGINE == "postgres" else ENGINE
PORT = 5432 if ENGINE == "postgres" else 3306
SOURCE_OPTIONS = f"/etc/mysql/{ENGINE}.conf.d/zzz-source.cnf"

TEMPLATE = """[mysqld]
innodb-buffer-pool-size = 64M
innodb_data_home_dir = /var/lib/mysql
innodb_log_group_home_dir = /var/lib/mysql/
slow_query_log = ON
slow_query_log_file = /var/lib/mysql/slow.log"""


@pytest.fixture(autouse=True)
def fresh_hosts():
    Page("start/linux").paste("Install the package")
    # Spares the primary its wait for a successor.
    for host in HOSTS:
        execute(
            host,
            "systemctl stop --no-block 'regent-*'; systemctl kill -s KILL 'regent-*'",
        )
    Page("start/linux").paste("Rollback")
    for host in HOSTS:
        run(host, f"systemctl enable --now {OLD_UNIT}")


def as_json(host, command):
    return json.loads(run(host, f"{command} --json 2>errors || {{ cat errors; false; }}"))


def client(password, port=6001):
    """A command that takes a query, for the router of the host that runs it."""
    address = "10.0.0.${HOSTNAME#db}"
    if ENGINE == "postgres":
        return f"PGPASSWORD={password} timeout 20 psql -h {address} -p {port} -U app -Atqc"
    return f"MYSQL_PWD={password} timeout 20 {ENGINE} -h {address} -P {port} -u app app 2>>sql-errors -Ne"


def on_old_server(host, *statements):
    command = "cd /; runuser -u postgres -- psql -Atqc" if ENGINE == "postgres" else f"{ENGINE} -Ne"
    for statement in statements:
        run(host, f"{command} {shlex.quote(statement)}")


@contextmanager
def nothing_changes():
    script = f"""find /etc/regent /etc/systemd/system /var/lib/regent/{{ca,setup.json}} -printf '%p %C@\n'; ls /var/lib/regent
        systemctl show -p Id,MainPID {OLD_UNIT} regent-agent regent-supervisor regent-join"""
    before = [execute(host, f"set +e; {script}").stdout for host in HOSTS]
    yield
    assert [execute(host, f"set +e; {script}").stdout for host in HOSTS] == before


def refused(host, command, message):
    with nothing_changes():
        result = execute(host, command)
    print(result.stdout)
    assert result.returncode == 1 and message in result.stdout and len(result.stdout.splitlines()) == 1


@contextmanager
def firewall(host, match):
    chains = "".join(f"chain {hook} {{ type filter hook {hook} priority 0; {match} drop; }}; " for hook in ("input", "output"))
    run(host, f"nft 'table inet test {{ {chains}}}'")
    yield
    run(host, "nft delete table inet test")


def kill_before(host, command, systemctl_arguments):
    """Kills `command` when it calls systemctl with these arguments."""
    shim = f'#!/bin/sh\ncase "$*" in "{systemctl_arguments}"*) kill -9 $VICTIM; exit 1;; esac\nexec /usr/bin/systemctl "$@"'
    run(
        host,
        f"mkdir -p shim; echo {shlex.quote(shim)} > shim/systemctl; chmod +x shim/systemctl",
    )
    run(
        host,
        f"(VICTIM=$BASHPID PATH=/root/shim:$PATH exec {command}) || echo status $?",
        "status 137",
    )


def cluster(host):
    return json.loads(run(host, f"curl -fs http://10.0.0.{host[-1]}:8008/cluster"))


def assert_synchronous(replicas):
    view = cluster("db1")
    assert [view["sync"][key] for key in ("mode", "required_acks", "members")] == [
        "sync",
        1,
        replicas,
    ]
    assert [member["standing"] for member in view["members"]] == [""] * 3, "all three vote"


def test_page_and_repetition():
    with nothing_changes():
        assert OLD_UNIT in as_json("db1", "regent init --dry-run")["steps"][1]
    page = Page("start/linux")
    token = page.paste("Install the package", "Create the cluster", values={"regent init": INIT}).split()[-1]
    with nothing_changes():
        run(
            "db2",
            f"{JOIN} {SERVICE} --token {token} --dry-run",
            "Dry run: nothing was changed.",
        )
    page.paste("Join the other hosts", "Check", values={"regent join": JOIN, "TOKEN": token})
    assert_synchronous([2, 3])

    key = run("db1", "sed -n 2p /var/lib/regent/ca/ca.key")
    search = f"grep -rlsF -D skip -e {key} /etc/regent /var/lib/regent --exclude-dir=db || true"
    assert [run(host, search) for host in HOSTS] == [
        "/var/lib/regent/ca/ca.key",
        "",
        "",
    ]
    assert run("db1", f"runuser -u regent -- {search}") == ""

    assert as_json("db1", INIT)["changed"] is False
    with nothing_changes():
        assert as_json("db2", f"{JOIN} {SERVICE} --token {token}")["changed"] is False
    refused("db1", "regent init --cluster other", "--cluster contradicts")
    refused("db2", "regent init", "already in cluster shop")

    # The first host must not bootstrap a second cluster when it has lost its disk.
    run(
        "db1",
        "systemctl stop regent-agent regent-supervisor; rm -r /var/lib/regent/{agent,db}; regentctl list",
    )
    run("db1", "systemctl start regent-supervisor regent-agent")
    run("db1", "journalctl -u regent-agent -n 20", "…m1 is bound to a different Raft directory…", poll=True)
    page.paste("Rollback")
    page.assert_all_executed()


def test_refusals():
    replaced = as_json("db1", INIT)["token"]
    token = as_json("db1", INIT)["token"]
    join = f"{JOIN} {SERVICE} --token"
    refused("db2", f"{join} {token[:-1]}", "token is malformed")
    refused("db2", f"{join} {replaced}", "token is wrong")
    refused("db2", f"{join} {token[:-64]}{'0' * 64}", "does not match the join token")
    for target, port in ((1, 7002), (1, 7001), (1, PORT), (2, 7001), (2, PORT)):
        with firewall("db2", f"ip daddr 10.0.0.{target} tcp dport {port}"):
            refused("db2", f"{join} {token}", f"cannot reach 10.0.0.{target}:{port}")
    for banner in (
        "postgres (PostgreSQL) 15.1",
        "mysqld  Ver 8.0.40",
        "mariadbd  Ver 10.11.9-MariaDB",
    ):
        run("db2", f"""printf '#!/bin/sh\necho "{banner}"' > other; chmod +x other""")
        refused("db2", f"{join} {token} --server /root/other", f"the cluster needs {ENGINE}")
    on_old_server("db2", "CREATE DATABASE mine")
    refused("db2", f"{join} {token}", "holds data")
    on_old_server("db2", "DROP DATABASE mine")

    with mock_service("0.0.1", connections=1) as address:
        refused("db2", f"{JOIN} {address} --token {token}", "runs Regent 0.0.1")
    with mock_service(run("db1", "regent --version").split()[1], connections=2) as address:
        refused("db2", f"{JOIN} {address} --token {token}", "invalid peer certificate")

    expired = as_json("db1", f"{INIT} --token-ttl 10s")["token"]
    run("db1", "! systemctl is-active regent-join", poll=True)
    refused("db2", f"{join} {expired}", "token expired")
    assert cluster("db1")["next_id"] == 2


@contextmanager
def mock_service(version, connections):
    """Presents the right CA, but only a member's certificate. It must never receive the secret."""
    tls = Path(f"/proc/{init_pid('db1')}/root/etc/regent/tls")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tls / "m1.pem", tls / "m1.key")

    def serve():
        with context.wrap_socket(listener.accept()[0], server_side=True) as stream:
            request = stream.recv(4096)
            stream.sendall(json.dumps({"Ok": {"version": version, "ca": (tls / "ca.pem").read_text()}}).encode() + b"\n")
            return request

    with (
        socket.create_server(("10.0.0.254", 0)) as listener,
        ThreadPoolExecutor(1) as pool,
    ):
        listener.settimeout(60)
        served = [pool.submit(serve) for _ in range(connections)]
        yield f"10.0.0.254:{listener.getsockname()[1]}"
    assert [one.result() for one in served if not one.exception()] == [b'"Hello"\n']


def test_interrupted_commands_resume():
    init = f"{INIT} --data-dir /srv/volume/data"
    run("db1", "mkdir -p /srv/volume/data.old")
    refused("db1", init, "/srv/volume is not empty")
    run("db1", "rmdir /srv/volume/data.old")
    kill_before("db1", init, "disable")
    run("db1", "echo edited > /etc/regent/app")
    kill_before("db1", init, "enable")
    join = f"{JOIN} {SERVICE} --token {as_json('db1', f'umask 077; {init}')['token']}"
    kill_before("db2", join, "enable")
    # db2 misses its turn.
    run("db1", "touch -d '-1 min' /var/lib/regent/ca/m2.pem")
    kill_before("db3", join, "disable")
    assert [as_json(host, join)["member"] for host in ("db3", "db2")] == ["m3", "m4"]
    assert_synchronous([3, 4])
    run("db2", f"test -d /srv/volume/data; {client('edited')} 'SELECT 1'")


@pytest.fixture
def source():
    """Starts a server beside the member on db3, and returns a client command for it."""
    unit = "postgresql@17-old" if ENGINE == "postgres" else ENGINE

    def start():
        if ENGINE == "postgres":
            run("db3", "pg_createcluster 17 old --port 5000 --locale C.UTF-8 -o listen_addresses='*' -o wal_keep_size=1GB")
            run("db3", "echo 'host all,replication all 10.0.0.0/24 scram-sha-256' >> /etc/postgresql/17/old/pg_hba.conf")
            run("db3", f"systemctl start {unit}")
            accounts = ("CREATE USER mover SUPERUSER PASSWORD 'moves'", "CREATE USER app PASSWORD 'old'")
            for statement in (*accounts, "CREATE DATABASE app OWNER app"):
                run("db3", f"cd /; runuser -u postgres -- psql -p 5000 -c {shlex.quote(statement)}")
        else:
            options = "[mysqld]\ndatadir=/var/lib/mysql-old\nport=5000\nbind_address=0.0.0.0\nskip_networking=0\nserver_id=99\n"
            options += "log_bin=binlog\nbinlog_format=ROW\nloose_gtid_mode=ON\nloose_enforce_gtid_consistency=ON\nloose_mysqlx=0"
            run("db3", f"cp -a /var/lib/mysql{{,-old}}; echo '{options}' > {SOURCE_OPTIONS}")
            run("db3", f"systemctl unmask {unit}; systemctl start {unit}")
            on_old_server(
                "db3",
                "CREATE USER mover IDENTIFIED BY 'moves'; GRANT ALL ON *.* TO mover WITH GRANT OPTION",
                "CREATE USER app IDENTIFIED BY 'old'; CREATE DATABASE app; GRANT ALL ON app.* TO app",
            )
        return client("old", 5000)

    yield start
    remove = "pg_dropcluster 17 old" if ENGINE == "postgres" else f"rm -r /var/lib/mysql-old {SOURCE_OPTIONS}"
    run("db3", f"systemctl stop {unit}; {remove}")


def as_superuser_of_source(script):
    if ENGINE == "postgres":
        return run("db3", f"cd /; runuser -u postgres -- psql -p 5000 -v ON_ERROR_STOP=1 -Atq <<'EOF'\n{script}\nEOF")
    return run("db3", f"MYSQL_PWD=moves {ENGINE} -h 10.0.0.3 -P 5000 -u mover -N <<'EOF' 2>>sql-errors\n{script}\nEOF")


def roll_back_before_the_cutover(page):
    for host in HOSTS:
        run(host, "systemctl stop regent-agent regent-archive regent-supervisor; rm -r /var/lib/regent/{agent,db/data}")
    heading = {"postgres": "-- PostgreSQL", "mysql": "-- MySQL\n", "mariadb": "-- MariaDB\n"}[ENGINE]
    as_superuser_of_source(heading + page.between(heading, "```" if ENGINE == "mariadb" else "-- M"))
    accounts = "rolname FROM pg_roles WHERE rolname" if ENGINE == "postgres" else "user FROM mysql.user WHERE user"
    assert as_superuser_of_source(f"SELECT {accounts} LIKE 'regent%';") == ""


def roll_back_after_the_cutover(page):
    for host in HOSTS:
        run(host, "systemctl stop --no-block 'regent-*'")
    for host in HOSTS:
        run(host, "systemctl stop 'regent-*'")
    if ENGINE == "postgres":
        script = shlex.quote(page.between("`pg_hba.conf`:\n\n```sh", "```"))
        environment = "PATH=$PATH:/usr/lib/postgresql/17/bin PGDATA=/var/lib/postgresql/17/old PGPORT=5000"
        run("db3", f"cd /etc/postgresql/17/old; runuser -u postgres -- env {environment} bash -ec {script}")
    else:
        as_superuser_of_source(page.between("On MySQL:\n\n```sql" if ENGINE == "mysql" else "tables exist.\n\n```sql", "```"))


def test_online_migration_page(source):
    token = as_json("db1", INIT)["token"]
    for host in HOSTS[1:]:
        run(host, f"{JOIN} {SERVICE} --token {token}")
    old, new, page = source(), client("old"), Page("migrate/online")
    run("db3", f"{old} 'CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)'")
    for host in HOSTS:
        run(host, "echo moves > /etc/regent/old-password")
    page.paste("Configure the source", "Run the preflight check", "Start replication", values={"old-db:5432": "10.0.0.3:5000"})
    for host in HOSTS:
        run(host, f"{client('old', PORT)} 'SELECT id FROM orders'", "1", poll=True)
    roll_back_before_the_cutover(page)

    page.paste("Run the preflight check", "Start replication")
    run("db2", f"{new} 'SELECT id FROM orders'", "1", poll=True)
    run("db2", f"{new} 'INSERT INTO orders VALUES (2)'")
    assert run("db3", f"{old} 'SELECT id FROM orders ORDER BY id'").split() == ["1", "2"]
    for host in HOSTS:
        run(host, f"{client('old', PORT)} 'SELECT max(id) FROM orders'", "2", poll=True)
    run("db1", "regentctl cutover --dry-run", poll=True)
    page.paste("Cut over")
    run("db3", f"! {old} 'INSERT INTO orders VALUES (4)'")
    run("db2", f"{new} 'INSERT INTO orders VALUES (3)'")
    for host in HOSTS:
        run(host, f"{client('old', PORT)} 'SELECT count(*), sum(id) FROM orders' | tr '|' ' '", "3 6", poll=True)
    page.assert_all_executed()

    roll_back_after_the_cutover(page)
    run("db3", f"{old} 'INSERT INTO orders VALUES (4)'", poll=True)
    assert run("db3", f"{old} 'SELECT id FROM orders ORDER BY id'").split() == ["1", "2", "4"]


def site_at(*numbers):
    addresses = ", ".join(f'"10.0.0.{number}:8008"' for number in numbers)
    return {'"a1:8008", "a2:8008", "a3:8008"': addresses, "a1:": f"db{numbers[0]}:"}


def create_site_login():
    """Also checks that the preflight refuses a login that would not work."""
    if ENGINE == "postgres":
        run("db1", """regentctl sql -c "CREATE USER site SUPERUSER PASSWORD 'far'" """)
    else:
        run("db3", "! regent migrate", "…denied…")
        run("db1", """regentctl sql --user regent -c "CREATE USER site IDENTIFIED BY 'far'; GRANT ALL ON *.* TO site" """)
        run("db3", "! regent migrate", "…GRANT OPTION…")
        run("db1", "regentctl sql --user regent -c 'GRANT USAGE ON *.* TO site WITH GRANT OPTION'")


def kill(*hosts):
    units = "regent-agent regent-supervisor"
    for host in hosts:
        run(host, f"systemctl stop --no-block {units}; systemctl kill -s KILL {units}")


def test_standby_site():
    """db1 and db2 are the active site, and db3 is the standby."""
    run("db2", f"{JOIN} {SERVICE} --token {as_json('db1', INIT)['token']}")
    assert as_json("db3", f"{INIT} --first-id 101")["member"] == "m101"
    refused("db3", f"{INIT} --first-id 1", "--first-id contradicts")
    password, page = run("db1", "cat /etc/regent/app"), Page("backup/standby-clusters")
    run("db1", f"{client(password)} 'CREATE TABLE orders (id int PRIMARY KEY)'")

    def write(row, router, readers=HOSTS):
        run(router, f"{client(password)} 'INSERT INTO orders VALUES ({row})'", poll=True)
        for host in readers:
            ids = f"{client(password, PORT)} 'SELECT id FROM orders ORDER BY id' | xargs"
            run(host, ids, " ".join(map(str, range(1, row + 1))), poll=True)

    for host in HOSTS:
        run(host, "echo far > /etc/regent/other.password")
    with scp(*HOSTS):
        page.paste("Prepare the standby's members", "Name the other site", values=site_at(1, 2))
        page.paste("Name the other site", values=site_at(3), hosts=HOSTS[:2])
    create_site_login()
    for host in HOSTS[:2]:
        run(host, "systemctl reload regent-agent")
    page.paste("Start the standby")
    write(1, "db3")
    # The standby replicates from db2.
    kill("db2")
    write(2, "db1", ["db3"])
    run("db2", "systemctl start regent-supervisor regent-agent")
    run("db3", "regentctl cutover --dry-run", poll=True)
    page.paste("Planned site switchover")
    # A clone from the other site lacks the accounts with which that site's members replicated before.
    run("db1", "regentctl cutover --yes", poll=True)
    run("db3", "regentctl cutover --dry-run", poll=True)
    run("db3", "regentctl reclone m101 --force --yes")
    run("db3", "regentctl cutover --yes", poll=True)
    write(3, "db1")
    page.assert_all_executed()

    run("db1", "! regentctl cutover --lost --dry-run", "…[SourceStillUp]", poll=True)
    # db3 is lost while it is paused, with more writes than the other site has by its return.
    kill(*HOSTS[:2])
    unreplicated = "".join(f"INSERT INTO orders VALUES ({row});" for row in range(100, 150))
    run("db3", f"{client(password)} '{unreplicated}'")
    run("db3", "regentctl pause; systemctl stop regent-agent regent-archive regent-supervisor")
    for host in HOSTS[:2]:
        run(host, "systemctl start regent-supervisor regent-agent")
    run("db1", "regentctl cutover --lost --dry-run", "would promote the most advanced replica (now …", poll=True)
    run("db1", "regentctl cutover --lost --yes", poll=True)
    write(4, "db2", HOSTS[:2])
    run("db3", "systemctl start regent-supervisor regent-agent")
    run("db3", "regentctl list || true", "standby of the source server…", poll=True)
    run("db3", "regentctl list || true", "…the other site never received…", poll=True)
    run("db1", "regentctl doctor || true", "…m101 of the other site may hold acknowledged writes…", poll=True)
    database = "-- -At app" if ENGINE == "postgres" else "-- -N app"
    run("db3", f"regentctl sql --user regent --member m101 -c 'SELECT max(id) FROM orders' {database}", "149", poll=True)
    run("db3", "regentctl reclone m101 --yes")
    write(5, "db3")

    # Only db1 returns. It is the only voter, and its Raft leader never hears from a peer.
    kill(*HOSTS[:2])
    run("db3", "regentctl cutover --lost --yes", poll=True)
    # The survivor cannot fence it yet, so it waits without a primary.
    run("db3", "cd /etc/regent; cp other.token right.token; echo wrong > other.token")
    run("db1", "systemctl start regent-supervisor regent-agent")
    run("db1", "regentctl list || true", "…so no member is promoted…[SiteSuperseded]…", poll=True)
    run("db1", f"! {client(password, PORT)} 'INSERT INTO orders VALUES (6)'")
    run("db3", "cd /etc/regent; cat right.token > other.token")
    run("db1", "regentctl list || true", "standby of the source server…", poll=True)


def start_backups():
    store = 'store: "file:///var/backups/regent", options_file: /etc/regent/s3'
    run("db1", f"echo 'exchange: /var/lib/regent/exchange\nbackup: {{ {store} }}' >> /etc/regent/regent.yaml")
    run("db1", "install -d -g regent-archive -m 2770 /var/lib/regent/exchange; install -m 640 /dev/null /etc/regent/s3")
    run("db1", "systemctl reload regent-agent; systemctl start regent-archive")
    run("db1", "! regentctl doctor", "…FAILED…backups…Permission denied…", poll=True)
    run("db1", "chgrp regent-archive /etc/regent/s3")


def start_with_witness_and_backups():
    """Returns the client command."""
    token = as_json("db1", INIT)["token"]
    start_backups()
    run("db2", f"{JOIN} {SERVICE} --token {token}")
    run("db3", f"regent join {SERVICE} --token {token} --witness")
    run("db1", "regentctl backup status", "backups: restorable up to …", poll=True)
    return client(run("db1", "cat /etc/regent/app"))


def test_restores_after_the_first_host_is_lost():
    sql = start_with_witness_and_backups()
    run("db1", f"{sql} 'CREATE TABLE orders AS SELECT 7 AS id'")
    at = "--at " + run("db1", "sleep 2; date -u +%FT%TZ; sleep 1")
    run("db1", f"{sql} 'UPDATE orders SET id = 8'")
    run("db1", "systemctl stop 'regent-*'")
    # The next Raft leader has never heard from m1.
    for host in HOSTS[1:]:
        run(host, "systemctl reload regent-agent")
    run("db2", f"{sql} 'UPDATE orders SET id = 9' && regentctl restore {at} --dry-run", poll=True)
    run("db2", f"regentctl restore {at} --yes")
    run("db3", f"{sql} 'SELECT id FROM orders'", "7", poll=True)
    run("db2", f"regentctl restore --done --yes; {sql} 'UPDATE orders SET id = 10'")

    restore = "regent restore --config /etc/regent/regent.yaml"
    refused("db3", f"{restore} --follow", "Regent still runs on m3")
    for restored, witness, row in ((f"{at} --in-place", "--follow", "7"), ("--undo", "--undo", "10")):
        for host in ("db3", "db2"):
            run(host, "systemctl stop 'regent-*'; sed -i '/- { id: 1,/d' /etc/regent/regent.yaml")
        run("db2", f"{restore} {restored}")
        run("db3", f"{restore} {witness}; systemctl start regent-agent")
        run("db2", "systemctl start regent-supervisor regent-agent")
        run("db3", f"{sql} 'SELECT id FROM orders'", row, poll=True)


def test_restores_after_a_slow_stop_and_a_forgotten_follow():
    sql = start_with_witness_and_backups()
    units, restore = "regent-agent regent-archive regent-supervisor", "regent restore --config /etc/regent/regent.yaml"
    run("db2", f"systemctl stop {units}")
    # The primary has no replica to switch over to, so it serves for most of its grace period.
    run("db1", f"systemctl stop --no-block {units}; {sql} 'CREATE TABLE orders AS SELECT 7 AS id'; systemctl stop {units}")
    run("db3", "systemctl stop regent-agent")
    refused("db3", f"{restore} --latest --in-place", "run --follow here")
    run("db1", f"{restore} --latest --in-place")
    run("db2", f"{restore} --follow")

    run("db3", "systemctl start regent-agent")
    run("db3", "regentctl list", poll=True)
    refused("db1", f"{restore} --done", "previous cluster still runs on m3")
    for host in HOSTS[:2]:
        run(host, f"systemctl start {units}")
    run("db1", "journalctl -u regent-agent -n 20", "…if m3 missed the --follow step…", poll=True)
    run("db3", f"systemctl stop regent-agent; {restore} --follow; systemctl start regent-agent")
    run("db3", f"{sql} 'SELECT id FROM orders'", "7", poll=True)
    run("db1", "regentctl list", "…sync, 1 of 1…", poll=True)
    for host in HOSTS:
        run(host, f"{restore} --done")


def test_backups_can_run_a_server_with_a_file_capability():
    """Red Hat's mysqld has cap_sys_nice=ep."""
    run("db1", "cp /usr/bin/true /usr/local/bin/capable")
    capability = bytes.fromhex("0100000200008000000000000000000000000000")
    os.setxattr(f"/proc/{init_pid('db1')}/root/usr/local/bin/capable", "security.capability", capability)
    bounds = "$(systemctl show -p CapabilityBoundingSet regent-archive)"
    run("db1", f'systemd-run --wait -p User=nobody -p NoNewPrivileges=yes -p "{bounds}" /usr/local/bin/capable')


def test_a_new_member_inherits_backups():
    token = as_json("db1", INIT)["token"]
    start_backups()
    run("db2", f"{JOIN} {SERVICE} --token {token}")
    run("db1", "regentctl switchover --to m2 --yes")
    run("db2", "systemctl is-active regent-archive; regentctl backup status", "backups: restorable up to …", poll=True)


def test_witness_and_the_loss_of_each_host():
    token = as_json("db1", INIT)["token"]
    run(
        "db2",
        f"{JOIN} {SERVICE} --token {token}",
        "…Automatic failover needs a third member…",
    )
    binary = {
        "postgres": "/usr/lib/postgresql/17/bin/postgres",
        "mysql": "/usr/sbin/mysqld",
        "mariadb": "/usr/sbin/mariadbd",
    }
    run("db3", f"systemctl stop {OLD_UNIT}; mv {binary[ENGINE]} server")
    Page("start/two-machines").paste("Set up the cluster", values={"TOKEN": token})
    run("db3", f"mv server {binary[ENGINE]}; test ! -e /etc/regent/admin")
    assert_synchronous([2])
    sql = client(run("db1", "cat /etc/regent/app"))
    run("db1", f"{sql} 'CREATE TABLE orders (id bigint PRIMARY KEY)'")
    acknowledged = set()
    for lost, writer, mode in (
        ("db3", "db2", "sync"),
        ("db2", "db1", "degraded"),
        ("db1", "db3", "degraded"),
    ):
        insert = f'id=$(date +%s%N); {sql} "INSERT INTO orders VALUES ($id)" && echo $id >> acked; sleep 0.1'
        run(
            writer,
            f"touch acked; (until [ -e stop ]; do {insert}; done; rm stop) &> writer.log &",
        )
        wait_for_writes(writer)
        units = "regent-agent" if lost == "db3" else "regent-agent regent-supervisor"
        with firewall(lost, ""):
            run(
                lost,
                f"systemctl stop --no-block {units}; systemctl kill -s KILL {units} || true",
            )
            wait_for_writes(writer)
            run(
                writer,
                "regentctl list",
                "m2 serves…" if lost == "db1" else "m1 serves…",
                poll=True,
            )
            assert cluster(writer)["sync"]["mode"] == mode
            acknowledged |= set(
                run(
                    writer,
                    "touch stop; while [ -e stop ]; do sleep 0.1; done; cat acked",
                ).split()
            )
            assert acknowledged <= set(run(writer, f"{sql} 'SELECT id FROM orders'").split())
        run(lost, f"systemctl start {units}")
        run(
            lost,
            "for id in 1 2; do curl -fso /dev/null http://10.0.0.$id:8008/read-only-sync; done",
            poll=True,
        )
        run(lost, f"{sql} 'SELECT 1'", poll=True)


def wait_for_writes(host):
    before = int(run(host, "wc -l < acked"))
    run(host, f"[ $(wc -l < acked) -gt {before + 5} ]", poll=True)


def refuse_directories_that_cannot_be_renamed():
    with nothing_changes():
        run("db1", f"! {INIT}", "…part of an overlayfs image…")
    data = "/var/lib/postgresql" if ENGINE == "postgres" else "/var/lib/mysql"
    run("db1", f"systemctl stop {OLD_UNIT}; mv {data} {data}.copy; mv {data}.copy {data}; systemctl start {OLD_UNIT}")
    run("db1", "mkdir /srv/bound; mount --bind /srv/bound /srv/bound")
    with nothing_changes():
        run("db1", f"! {INIT} --data-dir /srv/bound/db/data", "…is on another volume…")


def fail_after_the_stop():
    """The temporary server finds no room for its socket."""
    run("db1", "mkdir -p /run/regent; mount -t tmpfs -o ro,mode=755 none /run/regent")
    run("db1", f"! {INIT}", f"…the adoption is undone, and {OLD_UNIT}.service runs again…")
    run("db1", "umount /run/regent")


def test_adoption_and_simultaneous_joins():
    """The last test, because it takes db1's original data directory."""
    if ENGINE == "postgres":
        on_old_server("db1", "CREATE USER app PASSWORD 'old'", "CREATE DATABASE app OWNER app")
        on_old_server("db1", "ALTER SYSTEM SET shared_buffers = '64MB'")
        cache = "SELECT pg_size_bytes(current_setting($$shared_buffers$$)) >> 20"
        blocker = "CREATE UNLOGGED TABLE app.public.blocker AS SELECT 1"
    else:
        on_old_server(
            "db1",
            "CREATE USER app IDENTIFIED BY 'old'",
            "CREATE DATABASE app",
            "GRANT ALL ON app.* TO app",
        )
        run("db1", f"echo {shlex.quote(TEMPLATE)} > /etc/mysql/conf.d/template.cnf; systemctl restart {OLD_UNIT}")
        cache = "SELECT @@innodb_buffer_pool_size >> 20"
        blocker = "CREATE TABLE blocker (id int) ENGINE=MyISAM"
    old = client("old", PORT).replace("10.0.0.${HOSTNAME#db}", "127.0.0.1")
    run(
        "db1",
        f"{old} 'CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (7); {blocker}'",
    )
    refuse_directories_that_cannot_be_renamed()
    page, init = Page("migrate/in-place"), {"regent init --cluster shop": INIT}
    with nothing_changes():
        run("db1", f"! {INIT}", "…blocker…\n…[SourceNotEligible]")
        run("db1", f"{old} 'DROP TABLE blocker'")
        assert "and adopt its data." in page.paste("Do a dry run", values=init)
    fail_after_the_stop()
    run("db1", f"{old} 'SELECT id FROM orders'; systemctl is-enabled {OLD_UNIT}", "7")
    kill_before("db1", INIT, "disable")
    run("db1", "flock /run/regent-setup.lock true")
    kill_before("db1", INIT, "enable")
    token = page.paste("Adopt the server", values=init).split()[-1]
    joins = (
        f"REGENT_JOIN_TOKEN={token} {JOIN} {SERVICE}",
        f"echo {token} > token; {JOIN} {SERVICE} --token-file token",
    )
    with ThreadPoolExecutor() as pool:
        assert {joined["member"] for joined in pool.map(as_json, HOSTS[1:], joins)} == {
            "m2",
            "m3",
        }
    assert_synchronous([2, 3])
    for host in HOSTS:
        for port in (PORT, 6001):
            run(host, f"{client('old', port)} 'SELECT id FROM orders'", "7")
        run(host, f"{client('old', PORT)} '{cache}'", "128")
        if ENGINE != "postgres":
            run(
                host,
                f"{client('old', PORT)} 'SELECT @@slow_query_log, @@slow_query_log_file'",
                "1 /var/lib/regent/db/data/slow.log",
            )
    if ENGINE == "postgres":
        run("db1", "cd /; runuser -u postgres -- psql -h /run/regent/db -Atc 'SELECT user'", "postgres")
        assert "max_connections" not in run("db1", "regent check --config /etc/regent/regent.yaml")
    else:
        plain = "--skip-ssl" if ENGINE == "mariadb" else ""
        run("db1", f"{ENGINE} -S /run/regent/db/{ENGINE}.sock {plain} -Ne 'SELECT user()'", "root@localhost")

    run("db2", f"{client('old')} 'INSERT INTO orders VALUES (8)'")
    other_engine = {"echo auto > /etc/postgresql/17/main/start.conf &&": "", "postgresql@17-main": OLD_UNIT}
    page.paste("Rollback", values=None if ENGINE == "postgres" else other_engine)
    assert run("db1", f"! pgrep -x regent && {old} 'SELECT id FROM orders ORDER BY id'").split() == ["7", "8"]
    page.assert_all_executed("Adopt by hand")
