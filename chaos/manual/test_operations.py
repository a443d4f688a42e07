"""Every routine task, in this order on one cluster, pasted from the manual."""

import json
import os
import signal
import time
from pathlib import Path

import commands
import pytest
from commands import step, wait_for
from dba import (
    ENGINE,
    HOME,
    HOSTS,
    IS_POSTGRES,
    app_client,
    boot,
    ctl,
    make_primary,
    pool,
    power_off,
    primary_host,
    refused,
    running_values,
    sql,
    wait_until_redundant,
)
from hosts import S3, copy, scp, succeeds
from page import Page, execute, init_pid, run
from receiver import Receiver
from test_packages import INSTALL, SERVER, at_once, deliver_newer_package, epoch_and_servers

PARAMETERS, ADMINISTRATION = Page("operate/database-parameters"), Page("operate/administration")
ROTATION = Page("security/rotation")
RELOADABLE = "work_mem" if IS_POSTGRES else "tmp_table_size"
AT_RESTART = "max_connections" if IS_POSTGRES else "back_log"
NAMES = {"work_mem": RELOADABLE, "max_connections": AT_RESTART}
SLEEP = "pg_sleep" if IS_POSTGRES else "SLEEP"
SESSIONS = "pid FROM pg_stat_activity WHERE usename" if IS_POSTGRES else "id FROM information_schema.processlist WHERE user"
MEMBER_FILES = "etc/regent etc/systemd/system/{,*/}regent-* var/lib/regent/{agent,ca,exchange,db/*}"
HOOK = "http://10.0.0.254:8099/slack?hunter2"


@pytest.fixture(scope="module")
def receiver():
    with Receiver(("10.0.0.254", 8099)) as server:
        yield server
        server.shutdown()


def megabytes(count):
    return {f"{count}MB" if IS_POSTGRES else str(count << 20)}


def drift():
    return [each["message"] for each in ctl("parameters")["drift"]]


def join(host, through, options="--cache-mb 128"):
    lines = run(through, "regent init --cluster shop --cache-mb 128").splitlines()
    run(host, next(line for line in lines if line.startswith("regent join ")) + f" {options}")


def test_install():
    at_once(INSTALL)
    run("db1", "regent init --cluster shop --cache-mb 128 && regentctl restart --yes", "the rolling restart is complete")
    join("db2", through="db1")
    join("db3", through="db1")
    run(HOME, f"{app_client()} 'CREATE TABLE regent_apps (id bigint PRIMARY KEY)'")


def test_proxy():
    Page("connect/proxy").paste("On a member")


def test_reloadable_parameter():
    with pool("reloadable parameter"):
        run(HOME, f"{app_client()} 'SELECT {SLEEP}(600)' >/dev/null 2>&1 &")
        sleeper = f"SELECT {SESSIONS} = 'app' AND {'query' if IS_POSTGRES else 'info'} LIKE '%(600)'"
        session, before, began = wait_for("the session", lambda: sql(sleeper)), epoch_and_servers(), time.monotonic()
        PARAMETERS.paste("Change a parameter", values=NAMES)
        step(f"live on all members after {time.monotonic() - began:.2f} s (goal: 2 s)")
        assert running_values(RELOADABLE) == megabytes(16)
        Page("operate/configuration").paste("Apply a file", values=NAMES)
        assert running_values(RELOADABLE) == megabytes(16)
        run(HOME, "regentctl config export | sed s/16MB/32MB/ | regentctl config apply -")
        assert running_values(RELOADABLE) == megabytes(32)
        assert {each["running"] for each in ctl("parameters")["parameters"][RELOADABLE].values()} == megabytes(32)
        Page("operate/configuration").paste("Rollback")
        assert running_values(RELOADABLE) == megabytes(16)
        assert (sql(sleeper), epoch_and_servers()) == (session, before)
        ADMINISTRATION.paste("Open a session", "Kill a query", values={"4711": session})
        wait_for("the end of the session", lambda: not sql(sleeper))
        refused(f"regentctl kill {sql(f'SELECT {SESSIONS} = ' + repr('regent')).split()[0]}", "no client session")


def test_bad_values():
    bad = {
        f"{RELOADABLE}x=1": f"{RELOADABLE}x",
        f"{RELOADABLE}=lots": RELOADABLE,
        "port=1": "managed by Regent",
        "a=\"'b'\"": "quotes",
    }
    if IS_POSTGRES:
        bad |= {"work_mem=8mb": "work_mem", "session_preload_libraries=absent": "absent", "max_connections=5": "max_connections"}
        bad |= {"shared_preload_libraries=auto_explain parameters.auto_explain.log_analyse=on": "log_analyse"}
    else:
        bad |= {"slow_query_log=maybe": "slow_query_log", "max_connections=9999999": "max_connections", "max_connectio=50": "io"}
        bad |= {"default_time_zone=Mars": "Mars", "general_log_file=/root/log": "/root/log"}
        bad |= {"init_connect='SET NAMES utf8mb5'": "init_connect", "init_connect='SET sql_log_bin = 0'": "init_connect"}
    with pool("bad values"):
        for assignment, message in bad.items():
            refused(f"regentctl config set parameters.{assignment}", message)
        cache = "shared_buffers" if IS_POSTGRES else "innodb_buffer_pool_size"
        refused(f"regentctl config set --dry-run parameters.{cache}=4TB", "MiB of memory")
        refused("regentctl config set backup.store=file:///root/backups", "/root/backups")
        refused("regentctl config set notifications.a.format=slack notifications.a.url=hunter2", "notifications.a.url")
        refused("regentctl config set 'client_rules=host all all all md6'", "line 1" if IS_POSTGRES else "only PostgreSQL")


def test_host_files():
    file, check = "/etc/regent/server-settings.yaml", "regent check --config /etc/regent/regent.yaml"
    run(HOME, f"cp -p {file} settings; echo 'max_conections: \"5\"' >> {file}")
    refused(check, "max_conections")
    refused("regentctl restart --yes", "max_conections")
    run(HOME, f"install -m 640 settings {file}")
    refused(check, "as the agent's user")
    refused("regentctl restart --yes", "Permission denied")
    name = "maintenance_work_mem" if IS_POSTGRES else "max_heap_table_size"
    run(HOME, f"cp -p settings {file}; echo '{name}: 77MB' >> {file}; {check}")
    run("db3", "! regentctl doctor", "WARNING parameters m2: its configuration files have changed…")
    run(HOME, "systemctl reload regent-agent")
    wait_for("the host's value", lambda: megabytes(77) < running_values(name))
    run("db3", "! regentctl doctor", f"WARNING parameters {name} differs…")
    run(HOME, f"cp -p settings {file}; systemctl reload regent-agent")
    wait_for("no drift", lambda: not drift() and len(running_values(name)) == 1)


def test_backups_notifications_rules_and_tokens(receiver):
    before = epoch_and_servers()
    with pool("backups, notifications, rules and tokens"):
        Page("backup/backups").paste("Turn backups on", "Check", values=S3)
        Page("operate/notifications").paste("Add targets", "Check", values={"https://hooks.slack.com/services/YOURS": HOOK})
        assert len(receiver.accepted) >= 3
        if IS_POSTGRES:
            Page("security/authentication").paste("On hosts")
            refused(f"{app_client()} 'SELECT 1' -d postgres", "no pg_hba.conf entry")
        Page("security/audit").paste("Create a token", values={"operate": "admin"})
        remote = "regentctl -a 10.0.0.1:8008 --token-file on-call.token config set --admin-password-file /dev/null"
        run(HOME, f"{remote} parameters.{RELOADABLE}=20MB")
        assert ctl("config history")[-1]["actor"] == "on-call"
        refused(f"{remote} parameters.{'archive_command' if IS_POSTGRES else 'general_log_file'}=id", "HostAccessNeeded")
        refused("regentctl sql --admin-password-file /dev/null -c 'SELECT 1'", "HostAccessNeeded")
        Page("security/audit").paste("Revoke a token")
        refused(f"{remote} parameters.{RELOADABLE}=21MB", "AccessDenied")
    assert epoch_and_servers() == before
    assert "POST /sql: accepted" in execute(HOME, "regentctl audit").stdout
    assert "hunter2" not in json.dumps([ctl("config history"), ctl("audit"), ctl("list")])
    at_once("! grep -rlE 'hunter2|only-for-tests' /var/lib/regent/agent/{raft,journal} /var/log")


def test_logs():
    ADMINISTRATION.paste(f"Slow queries on {'PostgreSQL' if IS_POSTGRES else 'MySQL and MariaDB'}")
    sql(f"SELECT {SLEEP}(0.6)")
    log = "/var/log/regent/server.log" if IS_POSTGRES else "/var/lib/regent/db/data/*-slow.log"
    run(primary_host(), f"grep -F '{SLEEP}(0.6)' {log} && grep -i 'ready .* connections' /var/log/regent/server.log", poll=True)
    if IS_POSTGRES:
        sql("DO $$ BEGIN FOR n IN 1..60000 LOOP RAISE LOG 'burst'; END LOOP; END $$")
        run(primary_host(), f"cat {log}* | grep -c 'LOG:  burst'", "60000", poll=True)
    else:
        sql("FLUSH BINARY LOGS")


def logs_in(host, user, password):
    """On this host's own server."""
    if IS_POSTGRES:
        address = "/run/regent/db" if user == "regent" else host
        target = "replication=true -c IDENTIFY_SYSTEM" if user == "regent_m2" else "app -c 'SELECT 1'"
        result = execute(host, f"PGPASSWORD={password} psql -h {address} -U {user} {target}")
    else:
        address = f"-S /run/regent/db/{ENGINE}.sock" if user == "regent" else f"-h {host}"
        result = execute(host, f"MYSQL_PWD={password} {ENGINE} {address} -u {user} -e 'SELECT 1'")
    assert result.returncode == 0 or "authentication failed" in result.stdout or "Access denied" in result.stdout, result.stdout
    return result.returncode == 0


def test_rotate_the_ca_the_token_and_regents_passwords():
    def accept(credentials):
        """Whether each agent does."""
        request = "curl -so /dev/null -w '%{http_code}' --cacert /etc/regent/tls/ca.pem"
        return [execute("db1", f"{request} {credentials} https://10.0.0.{id}:8008/journal").stdout == "200" for id in (1, 2, 3)]

    def token():
        return f"-H 'Authorization: Bearer {run('db1', 'head -1 /etc/regent/token')}'"

    def passwords():
        files = {"regent": "admin", "regent_m2": "replication"}
        return {user: run("db1", f"head -1 /etc/regent/{file}") for user, file in files.items()}

    def logins(accounts):
        return {logs_in(host, user, password) for host in HOSTS for user, password in accounts.items()}

    run("db1", "cp -r /var/lib/regent/ca old-ca")
    old_client, new_client = (f"--cert {each}/client.pem --key {each}/client.key" for each in ("old-ca", "/var/lib/regent/ca"))
    old_token, old_passwords, before = token(), passwords(), epoch_and_servers()
    assert all(accept(old_client) + accept(old_token)) and logins(old_passwords) == {True}
    with scp("db1"), pool("rotations"):
        ROTATION.paste("Add a token", "Passwords of Regent's accounts", "On hosts")
        copy("db1:/var/lib/regent/ca/ca.pem", f"{HOME}:/etc/regent-proxy")
        wait_for("the new token", lambda: all(accept(token())))
        run("db1", "regentctl certs rotate --dir /var/lib/regent/ca --dry-run", poll=True)
        assert all(accept(old_client) + accept(old_token))
        ROTATION.paste("Drop the old token", "On hosts")
        copy("db1:/var/lib/regent/ca/ca.pem", f"{HOME}:/etc/regent-proxy")
        wait_for("the end of the old credentials", lambda: not any(accept(old_client) + accept(old_token)))
        wait_for("the end of the old passwords", lambda: logins(old_passwords) == {False})
        assert all(accept(new_client) + accept(token())) and logins(passwords()) == {True}
        wait_until_redundant()
    assert epoch_and_servers() == before


def test_change_the_applications_password():
    def logins(user, password):
        return {logs_in(host, user, password) for host in HOSTS}

    user, password = "app", run(HOME, "cat /etc/regent/app")
    # The second change gives PostgreSQL's login its first name back.
    for new_user in ("app_2" if IS_POSTGRES else "app", "app"):
        with scp("db1"):
            assert f"Log in as {new_user}," in ROTATION.paste("Application passwords")
        (new_password,) = set(at_once("cat /etc/regent/app"))
        wait_for("the new password", lambda: logins(new_user, new_password) == {True})  # noqa: B023
        assert logins(user, password) == {True}
        run("db1", "regentctl passwords change app --file /etc/regent/app --now --yes")
        wait_for("the end of the old password", lambda: logins(user, password) == {False})  # noqa: B023
        user, password = new_user, new_password
    ROTATION.assert_all_executed()


def test_restart_parameter():
    epoch = ctl("list")["epoch"]
    with pool("restart parameter"):
        PARAMETERS.paste("Parameters that need a restart", values=NAMES)
    assert (running_values(AT_RESTART), ctl("list")["epoch"], drift()) == ({"300"}, epoch + 1, [])


def test_lower_max_connections_without_a_terminal():
    epoch = ctl("list")["epoch"]
    with pool("lower max_connections"):
        run(HOME, "regentctl config set parameters.max_connections=90")
        if IS_POSTGRES:
            run(HOME, "regentctl list", "warning: m1: pending restart for max_connections…", poll=True)
        run(HOME, "! regentctl restart --yes --wait 1ms", "…has not ended yet…")
        wait_for("the end of the restart", lambda: not ctl("restart --dry-run")["running"], 240, pause=2)
    assert (running_values("max_connections"), ctl("list")["epoch"], drift()) == ({"90"}, epoch + 1, [])


def test_value_that_fails_at_startup_is_rolled_back():
    # No validation can tell that the host lacks these resources.
    assignment = "huge_pages=on parameters.huge_page_size=1GB" if IS_POSTGRES else "innodb_temp_data_file_path=absent/ibtmp1:12M"
    before = ctl("config export"), ctl("list")["epoch"]
    with pool("failed restart"):
        run(HOME, f"regentctl config set parameters.{assignment}")
        run(HOME, "! regentctl restart --yes", "restoring the previous …\n…the rolling restart stopped…")
        wait_until_redundant()
    wait_for("no drift", lambda: not drift())
    assert (ctl("config export"), ctl("list")["epoch"]) == before


@pytest.mark.engines("postgres")
def test_pg_cron_and_alter_system():
    sql("ALTER SYSTEM SET temp_buffers = '9MB'", "m3")
    sql("CREATE UNLOGGED TABLE cache AS SELECT 1")
    refused("regentctl restart --yes", "app.public.cache")
    run(HOME, "regentctl stop --dry-run", "warning: …app.public.cache…")
    sql("ALTER TABLE cache SET LOGGED")
    sql("CREATE SUBSCRIPTION feed CONNECTION '' PUBLICATION feed WITH (connect = false, slot_name = NONE)")
    with pool("preload library"):
        ADMINISTRATION.paste("Run pg_cron")
    refused("regentctl config set parameters.cron.hots=localhost", "the extension has no such parameter")
    sql("CREATE EXTENSION pg_cron; SELECT cron.schedule('1 second', 'SELECT 1')", database="postgres")
    wait_for("a job", lambda: "succeeded" in sql("SELECT status FROM cron.job_run_details", database="postgres"))
    assert sql("SHOW temp_buffers", "m3") == "9MB"
    run(HOME, "! regentctl doctor", "WARNING parameters m3: ALTER SYSTEM sets temp_buffers…")
    sql("ALTER SYSTEM RESET temp_buffers", "m3")
    wait_for("a synchronous subscription", lambda: sql("SELECT subsynccommit FROM pg_subscription") == "on")


def test_member_down(receiver):
    make_primary("m2")
    with pool("member down"):
        power_off("db1")
        began = time.monotonic()
        run(HOME, f"regentctl config set parameters.{RELOADABLE}=24MB parameters.{AT_RESTART}=120", "m1: down…")
        step(f"with a host down: live after {time.monotonic() - began:.2f} s")
        run(HOME, f"regentctl config set backup.keep.days=9 'notifications.team.url={HOOK}-new'")
        refused(f"regentctl config set parameters.{RELOADABLE}=lots", RELOADABLE)
        refused("regentctl restart --yes", "m1 is not ready")
        run(HOME, "regentctl restart --yes --force", "skipping m1…")
        boot("db1")
        wait_until_redundant()
    assert (running_values(RELOADABLE), running_values(AT_RESTART)) == (megabytes(24), {"120"})
    receiver.accepted.clear()
    Page("operate/notifications").paste("Check")
    assert {each.path for each in receiver.accepted} == {"/slack?hunter2-new"}


def test_package_upgrades(tmp_path):
    deliver_newer_package(tmp_path)
    outdated = f"for pid in $(pgrep -x 'regent|{SERVER}'); do readlink /proc/$pid/exe || true; done | grep -c deleted || true"
    epoch = ctl("list")["epoch"]
    with pool("package upgrades"):
        at_once(INSTALL)
        # The machines have no mirror, so this replaces the server's binary as dpkg would.
        at_once(f"file=$(readlink /proc/$(pgrep -ox {SERVER})/exe); cp -p $file $file.new; mv $file.new $file")
        assert len(drift()) == 6
        Page("start/packages").paste("Start the new version")
    assert (ctl("list")["epoch"], drift()) == (epoch + 1, [])
    run(HOME, "systemctl restart regent-proxy; curl -fs --retry 20 --retry-all-errors 127.0.0.1:8009/readyz")
    wait_for("new processes only", lambda: at_once(outdated) == ["0"] * 3)


def test_restart_and_reboot_of_the_primary():
    with pool("systemctl restart and reboot of the primary"):
        make_primary("m1")
        run("db1", "systemctl restart regent-agent")
        make_primary("m1")
        power_off("db1")
        boot("db1")
        wait_until_redundant()


def test_stop_and_restart_all_hosts():
    rows, page = sql("SELECT count(*) FROM regent_apps"), Page("operate/stop-and-start")
    page.paste("Stop the cluster", "Start the cluster")
    wait_until_redundant()
    power_off(*HOSTS)
    boot(*HOSTS)
    wait_until_redundant()
    assert (sql("SELECT count(*) FROM regent_apps"), running_values(RELOADABLE)) == (rows, megabytes(24))


def test_replace_the_first_host_without_the_ca():
    page, home = Page("operate/members"), Path(os.environ["REGENT_MACHINES"], "m1/root")
    # A file that only the agent's user can read must not keep a host from joining.
    run(HOME, "chown regent /etc/regent/token; chmod 600 /etc/regent/token")
    with pool("first host lost", may_fail=True):
        os.kill(init_pid("db1"), signal.SIGKILL)
        wait_for("a primary", lambda: ctl("list")["serving"]["ok"] and primary_host() != "db1")
        commands.run("bash", "-ec", f'cd "$0"; shopt -s dotglob; rm -rf {MEMBER_FILES}', home)
        boot("db1")
        line = page.paste("Create a new CA").splitlines()[-1]
        refused("regent init --timeout 8s", "m3 does not trust")
        page.paste("Trust it on the other members", values={"regent replace-ca --trust CERTIFICATE": line})
        run(HOME, "cp /etc/regent/tls/ca.pem /etc/regent-proxy/ca.pem")
        join("db1", through=HOME)
        wait_for("the removal of m1", lambda: len(ctl("list")["members"]) == 3)
        make_primary("m4")
    assert (running_values(RELOADABLE), drift()) == (megabytes(24), [])
    run(HOME, "regentctl backup status", poll=True)


def test_drop_the_lost_ca():
    with pool("end of the CA rotation"):
        for host in ("db2", "db3"):
            for suffix in ("pem", "key"):
                copy(f"db2:/var/lib/regent/ca/m{host[-1]}.{suffix}", f"{host}:/etc/regent/tls")
        run(HOME, "regentctl certs rotate --dir /var/lib/regent/ca --yes", poll=True)
        for host in HOSTS:
            copy("db2:/var/lib/regent/ca/ca.pem", f"{host}:/etc/regent/tls")
        run(HOME, "(regentctl doctor || true) | grep -c 'ok *certificates'", "3", poll=True)


def test_change_address():
    page = Page("operate/members")
    with pool("address change"):
        page.paste("Add the address to the certificate")
        for name in ("m3.pem", "m3.key"):
            copy(f"db2:/var/lib/regent/ca/{name}", "db3:/etc/regent/tls")
        move = "ip address delete 10.0.0.3/24 dev eth0; ip address add 10.0.0.23/24 dev eth0"
        page.paste("Move the member", values={"# Change the host's address here.": move})
        make_primary("m3")


def test_full_disks():
    def resize(size):
        at_once(f"mount -o remount,size={size} /var/lib/regent/db")

    with pool("all disks full", may_fail=True):
        resize("$(( $(df --output=used /var/lib/regent/db | tail -1) + 20000 ))k")
        at_once("! cat /dev/zero >> /var/lib/regent/db/filler")
        run(HOME, "! regentctl doctor", "FAILED disks…", poll=True)
        execute(HOME, f"timeout 20 bash -c \"{app_client()} 'CREATE TABLE more AS SELECT * FROM regent_apps'\"")
        resize(os.environ["DATA_VOLUME"])
        at_once("rm /var/lib/regent/db/filler")
        wait_until_redundant()
    assert succeeds(HOME, f"regentctl config set parameters.{RELOADABLE}=8MB")


def test_witness(receiver):
    run(HOME, "regentctl member remove m4 --yes --force")
    run("db1", "systemctl disable --now regent-{agent,archive,supervisor}; journalctl --rotate --vacuum-time=1s")
    run("db1", f"cd /; shopt -s dotglob; rm -rf {MEMBER_FILES}; systemctl daemon-reload")
    join("db1", through=HOME, options="--witness")
    with pool("witness"):
        run(HOME, f"regentctl -a 10.0.0.1:8008 config set 'notifications.team.url={HOOK}'")
        run("db1", f"regentctl config set parameters.{AT_RESTART}=130 && regentctl restart --yes")
    run("db1", "regentctl notifications test", "m5 team 2…")
    assert not drift()
    run("db1", "! grep -rlE 'hunter2|only-for-tests' /etc/regent /var/lib/regent /var/log")
