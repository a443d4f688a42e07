"""The systemd units: adoption out of another unit, LDAP logins, a killed agent, a lost host and a clean stop."""

import os
import signal

import commands
import pytest
from commands import CHAOS, wait_for
from hosts import CREATE_ORDERS, ORDERS, PREPARE_HOSTS, orders, sql, succeeds, wait_for_members
from page import Page, execute, init_pid, run

AS_POSTGRES = "setpriv --reuid postgres --regid postgres --clear-groups"
ADOPT = "regent adopt --config /etc/regent/regent.yaml --from /srv/old/data"
OLD_UNIT = """[Service]
User=postgres
RuntimeDirectory=old
ExecStart=/usr/lib/postgresql/17/bin/postgres -D /srv/old/data -c unix_socket_directories=/run/old
KillSignal=SIGINT
Restart=always
[Install]
WantedBy=multi-user.target"""
LDAP_RULE = 'host all carol all ldap ldapserver=10.0.0.5 ldapprefix="cn=" ldapsuffix=",cn=config"'


def start_old_server():
    run("app", r"printf 'database config\nrootdn cn=carol,cn=config\nrootpw her-secret\n' > /etc/carol.conf")
    run("app", "systemd-run /usr/sbin/slapd -d 0 -f /etc/carol.conf -h ldap://10.0.0.5")
    run(
        "db1",
        f"""cd /; install -d -o postgres -g postgres /srv/old
        {AS_POSTGRES} /usr/lib/postgresql/17/bin/initdb /srv/old/data -E UTF8 --locale=C -A peer --auth-host=scram-sha-256
        sed -i '1i {LDAP_RULE}' /srv/old/data/pg_hba.conf
        echo 'host app app 10.0.0.0/24 scram-sha-256' >> /srv/old/data/pg_hba.conf
        echo '{OLD_UNIT}' > /etc/systemd/system/old.service
        systemctl enable --now old.service""",
    )
    roles = "CREATE ROLE carol LOGIN; CREATE ROLE app LOGIN PASSWORD '$(cat /etc/regent/app)'"
    run("db1", f"""{AS_POSTGRES} psql -h /run/old -c "{roles}" -c 'CREATE DATABASE app OWNER app'""", poll=True)


def check_ldap_login(host, address, port=6001):
    psql = f"psql -h {address} -p {port} -U carol -d app -Atc 'SELECT current_user'"
    run(host, f"PGPASSWORD=her-secret {psql}", "carol")
    assert not succeeds(host, f"PGPASSWORD=another {psql}")


def answers(member, path):
    return succeeds("app", f"curl -fs -m 2 http://10.0.0.{member}:8008/{path}")


def primary_among(*members):
    return wait_for("a primary", lambda: next((member for member in members if answers(member, "primary")), None), 60)


def adopt():
    Page("migrate/in-place").paste("Prepare the configuration")
    refusal = execute("db1", f"{ADOPT} --stop")
    assert refusal.returncode != 0 and "--stop-unit old.service" in refusal.stdout, "systemd would restart the old server"
    check_ldap_login("db1", "127.0.0.1", 5432)
    run("db1", f"{ADOPT} --stop-unit old.service")
    assert execute("db1", "systemctl is-enabled old || systemctl is-active old").stdout.split() == ["disabled", "inactive"]
    run("db1", "chown -R root:regent /etc/regent; chmod -R u=rwX,g=rX,o= /etc/regent")
    run("db1", "systemctl enable --now regent-supervisor regent-agent")
    Page("migrate/in-place").paste("Start the replicas", "Check")
    sql(CREATE_ORDERS)
    check_ldap_login("db1", "10.0.0.1")


def back_up():
    Page("security/systemd").paste("Start the archiver")
    run("db1", "regentctl config set backup.store=file:///var/backups/regent")
    wait_for("a base backup", lambda: '"bases":[{' in execute("app", "curl -s -m 2 http://10.0.0.1:8008/backups").stdout)
    for host in ("db1", "db2", "db3"):
        assert set(run(host, "ps -o user= -C regent").split()) == {"postgres", "regent", "root"}
        assert not succeeds(host, "systemctl is-failed 'regent-*'")


def as_supervisor(host, command):
    return succeeds(host, f"nsenter --mount --target $(systemctl show --value -p MainPID regent-supervisor) {command}")


def check_confinement():
    assert as_supervisor("db2", "touch /srv/elsewhere")
    for command in ("touch /usr/bin/x", "touch /etc/regent/x", "grep . /etc/regent/token", "cat /etc/regent/tls/m2.key"):
        assert not as_supervisor("db2", command), command
    run("db1", "stat -c %a /var/backups/regent/shop /var/backups/regent/shop/*/founding.json", "750\n640")

    # db2 keeps the manual's stricter settings for the rest of the test.
    strict = (CHAOS.parent / "docs/security/systemd.md").read_text().split("```ini\n")[1].split("```")[0]
    run(
        "db2",
        f"""echo '{strict}' > /etc/systemd/system/regent-supervisor.service.d/strict.conf
        systemctl daemon-reload; systemctl restart regent-supervisor regent-agent""",
    )
    wait_for("m2 to rejoin", lambda: answers(2, "replica"))
    assert not as_supervisor("db2", "touch /srv/elsewhere")


def reload_the_agent():
    wait_for_members()
    started = sql("SELECT pg_postmaster_start_time()")
    run("db1", "echo 'no_such_key: 1' >> /etc/regent/regent.yaml")
    assert not succeeds("db1", "systemctl reload regent-agent") and answers(1, "primary")
    run("db1", "sed -i /no_such_key/d /etc/regent/regent.yaml; systemctl reload regent-agent")
    assert answers(1, "primary") and sql("SELECT pg_postmaster_start_time()") == started
    sql("INSERT INTO orders VALUES (1001)")


def stop_and_start():
    Page("operate/stop-and-start").paste("Stop the cluster", "Start the cluster")
    wait_for_members()


def lose_the_host():
    os.kill(init_pid("db1"), signal.SIGKILL)
    primary = primary_among(2, 3)
    assert orders(primary) == [*ORDERS, 1001]
    sql("INSERT INTO orders VALUES (1002)", primary)
    check_ldap_login("db2", f"10.0.0.{primary}")
    commands.run("bash", "-ec", '. "$0"; boot 1 db1', CHAOS / "manual/machines.sh")
    wait_for("m1 to rejoin", lambda: answers(1, "replica"))
    assert not succeeds("db1", "systemctl is-active old.service")
    return primary


def stop(member):
    run(f"db{member}", "systemctl stop regent-archive regent-agent; systemctl stop regent-supervisor")
    assert not succeeds(f"db{member}", "pgrep postgres || systemctl is-failed 'regent-*'")
    assert orders(primary_among(*{1, 2, 3} - {member})) == [*ORDERS, 1001, 1002]


@pytest.mark.rerun_on_timeout
def test_units(empty_hosts):
    Page("start/linux-manual").paste(*PREPARE_HOSTS)
    start_old_server()
    adopt()
    back_up()
    check_confinement()
    reload_the_agent()
    stop_and_start()
    stop(lose_the_host())
