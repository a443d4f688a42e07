"""The recovery runbook, pasted in order: damaged tables, a copy, the loss of two hosts and of all, and leaving."""

import json
import re
import shlex
from datetime import UTC, datetime
from urllib.parse import quote_plus

import commands
from commands import wait_for
from dba import ENGINE, HOSTS, IS_POSTGRES
from hosts import S3, copy
from page import Page, execute, run
from stock import file_of
from test_operations import RELOADABLE, join, megabytes
from test_packages import INSTALL, at_once

INIT = {"regent init": "regent init --cache-mb 128"}
SOURCE = "--store s3://backups/regent --store-options s3"
PLAIN_UNIT = "postgresql@17-main" if IS_POSTGRES else ENGINE
ROWS = "SELECT id, note FROM orders ORDER BY id"
HOOK = "http://10.0.0.254:9/hunter2"
RUNBOOK = Page("backup/disaster-recovery")
EXAMPLE_TARGET = "0/0301A2F8"
EXAMPLE_CHANGE = "2026-11-21T10:00:02.114Z  0/0301A2F8      5000  UPDATE app.public.orders"
RESTRICTED = "jit_dump_bitcode=off" if IS_POSTGRES else "slow_query_log_file=slow.log"
before = {}


def sql(host, query):
    return run(host, f"regentctl sql -c {shlex.quote(query)} -- {'-Atq' if IS_POSTGRES else '-NB'} app")


def as_application(host, query, port=6001):
    address = "127.0.0.1" if port != 6001 else f"10.0.0.{host[-1]}"
    client = (
        f"psql -h {address} -p {port} -U app -Atqc"
        if IS_POSTGRES
        else f"{ENGINE} -h {address} -P {port} -u app app 2>>errors -Ne"
    )
    return run(host, f"PGPASSWORD={before['password']} MYSQL_PWD={before['password']} {client} {shlex.quote(query)}")


def new_key():
    return commands.run("sh", "-c", "age-keygen 2>/dev/null", quiet=True)


def wait_until_archived(host):
    since = datetime.now(UTC).timestamp() * 1000

    def status():
        return json.loads(run(host, "regentctl backup status -o json", poll=True))

    wait_for(
        "the archive", lambda: as_application(host, "UPDATE pulse SET n = n + 1") or status()["restorable_ms"] > since, pause=1
    )


def wait_for_replicas():
    run("db3", "regentctl list", "…serving  sync, 1 of 2 acknowledge…", poll=True)


def lose(*hosts):
    for host in hosts:
        execute(host, "systemctl stop --no-block 'regent-*'; systemctl kill -s KILL 'regent-*'")
    for block in Page("start/linux").blocks:
        for host in hosts if block.heading == "Rollback" else ():
            run(host, block.script)


def refused(options, message):
    result = execute("db3", f"regent init --cache-mb 128 {options}")
    print(result.stdout)
    assert result.returncode != 0 and message in result.stdout
    run("db3", "test ! -e /etc/regent/regent.yaml -a ! -e /var/lib/regent/setup.json")


def test_production():
    at_once(INSTALL)
    run("db1", "regent init --cluster shop --cache-mb 128")
    join("db2", through="db1")
    join("db3", through="db1")
    before["password"] = run("db1", "cat /etc/regent/app")
    options = "aws_access_key_id = {}\naws_secret_access_key = {}\naws_endpoint = {}\naws_region = eu-central-1".format(
        *S3.values()
    )
    for file, text in {"s3": options, "backup.key": new_key(), "other.key": new_key()}.items():
        at_once(f"umask 077; echo {shlex.quote(text)} > {file}")
    as_application("db1", "CREATE TABLE orders (id int PRIMARY KEY, note text); CREATE TABLE pulse (n int PRIMARY KEY)")
    orders = ", ".join(f"({number}, 'in the base backup: {number}')" for number in range(100, 600))
    as_application("db1", f"INSERT INTO orders VALUES {orders}; INSERT INTO pulse VALUES (0)")
    run(
        "db1",
        "regentctl config set backup.store=s3://backups/regent --from-file backup.options=s3 --from-file backup.key=backup.key",
    )
    wait_until_archived("db1")

    # The replay must not bring these passwords back.
    run("db1", "regentctl passwords rotate --file /etc/regent/admin --file /etc/regent/replication --yes")
    for file in ("admin", "replication"):
        for host in HOSTS[1:]:
            copy(f"db1:/etc/regent/{file}", f"{host}:/etc/regent")
    run("db1", "regentctl operations list", "…password rotation…done…", poll=True)
    run("db1", f"regentctl config set parameters.{RELOADABLE}={megabytes(24).pop()} backup.keep.days=9 backup.interval_s=2")
    run("db1", f"regentctl config set notifications.chat.format=slack notifications.chat.url={HOOK}")
    before["token"] = run("db1", "regentctl token create on-call --role admin --cluster 2>/dev/null")
    run("db1", "regentctl config set failover.max_lag=77")
    run("db1", f"regentctl config set parameters.{RESTRICTED}")
    as_application("db1", "INSERT INTO orders VALUES (2, 'it''s in the archive')")


def checksum(host):
    """By the engine's own functions."""
    return sql(host, "SELECT md5(string_agg(o::text, '' ORDER BY id)) FROM orders o" if IS_POSTGRES else "CHECKSUM TABLE orders")


def find_target(change):
    found = RUNBOOK.paste("Find the moment", values={EXAMPLE_CHANGE: f"… {change}…"})
    return {EXAMPLE_TARGET: [line.split()[1] for line in found.splitlines() if change in line][-1]}


def test_dropped_table():
    intact = checksum("db1")
    as_application("db1", "DROP TABLE orders")
    RUNBOOK.paste("Restore a table or database", values=find_target("DROP TABLE") | ({} if IS_POSTGRES else {"public": "app"}))
    assert checksum("db3") == intact
    as_application("db1", "INSERT INTO orders VALUES (4, 'the application may write to it')")


def test_update_without_where():
    intact = checksum("db1")
    as_application("db1", "UPDATE orders SET note = 'oops'")
    as_application("db1", "UPDATE orders SET note = 'later' WHERE id = 2")
    target, damaged = find_target("502  UPDATE"), checksum("db1")
    RUNBOOK.paste("Restore the whole cluster", values=target)
    assert checksum("db3") == intact
    RUNBOOK.paste("Undo the restore", "Confirm the restore")
    assert checksum("db3") == damaged
    wait_for_replicas()
    RUNBOOK.paste("Restore the whole cluster", "Confirm the restore", values=target)
    assert checksum("db3") == intact
    wait_for_replicas()


def test_loss_of_two_hosts():
    if json.loads(run("db1", "regentctl list -o json"))["primary"] == 3:
        run("db1", "regentctl switchover --to m1 --yes")
        wait_for_replicas()
    as_application("db1", "INSERT INTO orders VALUES (5, 'before the loss of two hosts')")
    intact = checksum("db1")
    wait_for("the replica", lambda: run("db3", f"regentctl sql --member m3 -c {shlex.quote(ROWS)} -- app").count("two hosts"))
    lose("db1", "db2")
    RUNBOOK.paste("Recover from quorum loss")
    assert checksum("db3") == intact
    line = next(line for line in RUNBOOK.paste("Add new hosts").splitlines() if line.startswith("regent join "))
    for host in HOSTS[:2]:
        run(host, f"{line} --cache-mb 128")
    wait_for_replicas()
    assert checksum("db1") == intact


def test_last_changes():
    run("db1", "regentctl config set durability=strict")
    wait_until_archived("db1")
    before["early rows"], before["time"] = (sql("db1", ROWS), run("db1", "sleep 1; date -u +%FT%T.%3NZ; sleep 1"))
    as_application("db1", "INSERT INTO orders VALUES (3, 'the last one')")
    wait_until_archived("db1")
    before["rows"], before["export"] = (sql("db1", ROWS), run("db1", "regentctl config export"))
    # The next tests need a spare host.
    run("db1", "regentctl switchover --to m20 --yes")
    run("db1", "regentctl member remove m3 --force --yes")
    lose("db3")


def test_bad_input_changes_nothing():
    if not IS_POSTGRES:
        name = "binlog_encryption" if ENGINE == "mysql" else "encrypt_binlog"
        run("db1", f"! regentctl config set parameters.{name}=ON", "…cannot be archived…")
    refused(f"{SOURCE} --key backup.key", "--replace")
    refused(f"--copy shop --cluster shop {SOURCE} --key backup.key", "another name")
    refused(f"--copy shpo {SOURCE} --key backup.key", "NoBaseBackup")
    refused(f"--copy shop {SOURCE} --key other.key", "BackupKeyInvalid")
    refused(f"--copy shop {SOURCE}", "BackupKeyInvalid")
    refused(f"--copy shop {SOURCE} --key backup.key --at '2026-11-21 10:59'", "time zone")
    refused(f"--copy shop {SOURCE} --key backup.key --at '2020-01-01 00:00 UTC'", "do not cover")
    run("db1", "(for _ in $(seq 20); do sleep 1; regentctl sql -c 'UPDATE pulse SET n = n + 1' -- app; done) >/dev/null 2>&1 &")
    refused(f"--replace shop {SOURCE} --key backup.key", "still running and archiving")


def test_cluster_whose_archiver_is_down_is_not_replaced():
    for host in HOSTS[:2]:
        run(host, "systemctl stop regent-archive")
    refused(f"--replace shop {SOURCE} --key backup.key", "still running at 10.0.0.1:")
    for host in HOSTS[:2]:
        run(host, "systemctl start regent-archive")


def test_grants_in_an_unsigned_configuration_need_a_choice():
    dry_run = f"regent init --cache-mb 128 --dry-run --copy shop {SOURCE} --key backup.key"
    name = RESTRICTED.partition("=")[0]
    run("db1", "umask 077; grep -o 'age1.*' backup.key >public.key")
    run("db1", "regentctl config set --from-file backup.key=public.key")
    run("db3", f"! {dry_run}", f"…--unsigned keep…\nparameters.{name} …", poll=True)
    run("db3", f"{dry_run} --unsigned skip", f"…Not restored: parameters.{name}…")
    run("db1", "regentctl config set --from-file backup.key=backup.key")
    run("db3", dry_run, poll=True)


def test_copy():
    # The agent cannot start, so the command ends after its restore.
    drop_in = "/run/systemd/system/regent-agent.service.d"
    run("db3", f"mkdir {drop_in}; printf '[Service]\\nExecStartPre=/bin/false\\nRestart=no\\n' >{drop_in}/fail.conf")
    command = f"regent init --cache-mb 128 --copy shop {SOURCE} --key backup.key"
    run("db3", f"! {command} --at '{before['time']}'", "…Restored and verified…")
    run("db3", f"rm -r {drop_in}")
    run("db3", f"! {command}", "…has restored other data…")
    run("db3", f"! {command} --at '{before['time']}' --unsigned skip", "…another choice for --unsigned…")
    Page("backup/pitr").paste("Restore into a new cluster", values=INIT | {"2026-11-21 10:59:59+01": before["time"]})
    assert sql("db3", ROWS) == before["early rows"]
    export = run("db3", "regentctl config export", f"{RELOADABLE}: …", poll=True)
    assert "backup" not in export and "notifications" not in export
    lose("db3")


def test_loss_of_all_hosts():
    lose("db1", "db2")
    RUNBOOK.paste("Rebuild the cluster", values=INIT)
    for host in HOSTS[:2]:
        join(host, through="db3")
    assert sql("db1", ROWS) == as_application("db2", ROWS) == before["rows"]
    assert run("db1", "regentctl config export") == before["export"]
    assert {sql("db1", f"SHOW {RELOADABLE}" if IS_POSTGRES else f"SELECT @@{RELOADABLE}")} == megabytes(24)
    assert run("db2", "cat /etc/regent/app") == before["password"]
    run("db2", f"grep -rlF {HOOK} /var/lib/regent/agent")
    run("db2", f"echo {before['token']} > on-call.token; regentctl --token-file on-call.token switchover --dry-run")
    wait_until_archived("db3")
    again = execute("db3", f"regent init --replace shop {SOURCE} --key backup.key")
    assert again.returncode == 1 and "nothing was restored" in again.stdout


def download_dump(directory):
    def get(path, *options):
        key, secret, endpoint = S3.values()
        login = ("--aws-sigv4", "aws:amz:eu-central-1:s3", "--user", f"{key}:{secret}")
        return commands.run("curl", "-fsS", *login, *options, f"{endpoint}/backups{path}", quiet=True)

    keys = [""]
    while more := re.findall("<Key>([^<]+)</Key>", get(f"?marker={quote_plus(keys[-1])}")):
        keys += more
    for key in keys:
        if part := re.search("/dumps/base/[^/]+/(part/.+)", key):
            get(f"/{key}", "--create-dirs", "-o", directory / part[1])


def test_leaving(tmp_path):
    RUNBOOK.paste("Leave Regent")
    lose(*HOSTS)
    page = Page("backup/dumps")
    download_dump(tmp_path)
    (tmp_path / "backup.key").write_text(run("db2", "cat backup.key"))
    page.paste("Export without Regent", values={"for part in": f"cd {tmp_path}; for part in"})
    assert (tmp_path / "shop.sql").read_bytes() == file_of("db2", "/root/shop.sql").read_bytes()

    run("db2", f"systemctl enable --now {PLAIN_UNIT}")
    clients = {"postgres": "runuser", "mysql": "mysql", "mariadb": "mariadb"}
    page.paste("Export and load a dump", values={client: "#" for engine, client in clients.items() if engine != ENGINE})
    page.assert_all_executed()
    assert as_application("db2", ROWS, 5432 if IS_POSTGRES else 3306) == before["rows"]
    RUNBOOK.assert_all_executed()
