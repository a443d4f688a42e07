"""Text from files, servers, the backup repository and applications reaches only authenticated callers."""

import json
import re
import subprocess
from http.client import HTTPConnection

import pytest
from client import quoted
from cluster import PROGRAMS, Cluster
from commands import Failed, run, wait_for, wait_for_success
from machine import ENGINE, PASSWORD, POSTGRES, directory
from operating import logged, replicas, wait_in_sync

STATUS = ["/patroni", "/cluster", "/history", "/config", "/backups", "/restore", "/site", "/metrics"]
OTHERS = ["/primary", "/replica", "/health", "/liveness", "/readiness", "/journal", "/logs", "/address-rules", "/nothing"]
RULES = "host all all all md5\n"
# Only these fields may differ for an anonymous caller. Standby clusters and archivers act on the others.
MESSAGES = {"status", "why", "why_not", "warnings", "message", "error", "trouble", "doing", "store", "waits", "table"}
MESSAGES |= {"problem", "activity", "repository", "wait_reason"}


@pytest.fixture(scope="module")
def shop():
    with Cluster(2) as shop:
        shop.store = directory(shop.home, "planted_repository")
        shop.config["backup"]["store"] = f"file://{shop.store}"
        shop.config |= {"verify_percent": 20, "named_tokens_file": shop.home / "tokens"}
        shop.config["settings"] = {"change_data_capture": POSTGRES}
        (shop.home / "tokens").touch()
        if POSTGRES:
            (shop.home / "rules").write_text(RULES)
            shop.database["client_rules_file"] = shop.home / "rules"
        shop.start()
        wait_for("a base backup", lambda: json.loads(shop.ctl("backup", "status", "--output=json"))["restorable_ms"])
        wait_in_sync(shop)
        yield shop


def get(member, path, token=None):
    connection = HTTPConnection("127.0.0.1", member.ports["api"], timeout=30)
    try:
        connection.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
        return connection.getresponse().read().decode()
    except OSError as error:
        raise Failed(f"GET {path}: {error}") from error
    finally:
        connection.close()


def assert_private(member, path, pattern):
    """No anonymous reply matches, between two authenticated replies that do."""

    def compare():
        if not re.search(pattern, get(member, path, PASSWORD)):
            return False
        asked = [(one, path, token) for one in member.cluster.members for path in STATUS + OTHERS for token in (None, "wrong")]
        assert not {path for one, path, token in asked if re.search(pattern, get(one, path, token))}
        return re.search(pattern, get(member, path, PASSWORD))

    wait_for(f"{pattern} in {path}", compare, 120, pause=0.1)


def test_only_messages_are_withheld(shop):
    for path in STATUS[:-1]:
        reply = get(shop.primary(), path)
        assert set(re.findall(r'"(\w+)":\[?"[^"]*details withheld', reply)) <= MESSAGES
    assert "withheld" not in get(shop.primary(), "/metrics")
    public, full = (json.loads(get(shop.first, "/cluster", token)) for token in (None, PASSWORD))
    assert public.keys() == full.keys()
    assert public["status"] == "details withheld" != full["status"]


def test_regentctl_without_credentials_says_how_to_see_the_details(shop):
    for command in (["list"], ["history"], ["backup", "list"], ["backup", "status"], ["verify"], ["config", "show"]):
        output = run(PROGRAMS / "regentctl", f"--address=127.0.0.1:{shop.first.ports['api']}", *command)
        assert ("--token-file" in output) == ("details withheld" in output)
        assert "--token-file" in output or command != ["list"]
        assert "withheld" not in shop.ctl(*command)


def test_the_repository_url_needs_the_role_view(shop):
    for role in ("view", "proxy"):
        token = run(PROGRAMS / "regentctl", "token", "create", role, f"--role={role}", "--file", shop.home / "tokens", quiet=True)
        assert ("planted_repository" in get(shop.first, "/backups", token.strip())) == (role == "view")
    assert_private(shop.first, "/backups", "planted_repository")


def test_repository_error(shop):
    away = shop.store.rename(shop.home / "away")
    try:
        shop.store.touch()
        shop.db.sql("CREATE TABLE unarchived (n int PRIMARY KEY)")
        assert_private(shop.primary(), "/backups", r'"trouble":"(\\.|[^"])*planted_repository')
        assert json.loads(get(shop.primary(), "/backups"))["trouble"].startswith("details withheld")
    finally:
        shop.store.unlink()
        away.rename(shop.store)


def test_token_file_error(shop):
    (shop.home / "tokens").write_text("damaged\n")
    reply = get(shop.first, "/journal", "wrong")
    (shop.home / "tokens").write_text("")
    assert "line 1" not in reply and logged(shop.first, "named_tokens_file: line 1")


@pytest.mark.engines("postgres")
def test_file_contents(shop):
    (shop.home / "rules").write_text("host all @planted_line all md5\n")
    try:
        assert_private(shop.first, "/patroni", "planted_line")
        assert "details withheld [ClientRulesInvalid]" in get(shop.first, "/patroni")
    finally:
        (shop.home / "rules").write_text(RULES)


def test_table_name(shop):
    table = quoted("planted_table\x1b[2J\x9b2J\nforged")
    shop.db.sql(f"CREATE TABLE {table} (n int PRIMARY KEY); INSERT INTO {table} VALUES (1)")
    with subprocess.Popen(shop.db.session(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as session:
        # The consistency check reports a table that it cannot read.
        session.stdin.write(f"BEGIN; LOCK TABLE {table} {'' if POSTGRES else 'WRITE'}; SELECT 1;\n")
        session.stdin.flush()
        assert session.stdout.readline() == "1\n"
        shop.ctl("verify", "--now")
        assert_private(shop.first, "/cluster", "planted_table")
        for output in (shop.ctl("verify"), shop.ctl("verify", "--output=json")):
            assert re.search("planted_table.*forged", output) and not re.search("[\x1b\x9b]", output)


def test_server_output(shop):
    replica, settings = replicas(shop)[0], shop.database["server_settings"]
    replica.stop()
    settings["timezone" if POSTGRES else "sql_mode"] = "planted_output"
    try:
        replica.start()
        assert_private(shop.first, "/cluster", "planted_output")
    finally:
        replica.stop()
        settings.clear()
        replica.start()
    wait_in_sync(shop)


@pytest.mark.engines("postgres")
def test_alerts_can_select_by_database_and_slot(shop):
    shop.db.sql("SELECT pg_create_logical_replication_slot('orders', 'pgoutput')")
    labels = ('database="app"', 'slot="orders"')
    wait_for("the labels", lambda: all(label in get(shop.primary(), "/metrics") for label in labels), 60)


@pytest.mark.engines("mysql", "mariadb")
def test_replication_error(shop):
    wait_in_sync(shop)
    replica = replicas(shop)[0]
    shop.db.sql("CREATE TABLE planted_error (n int PRIMARY KEY); INSERT INTO planted_error VALUES (1)")
    wait_for("the row", lambda: replica.admin().sql("SELECT * FROM planted_error"))
    delete = "SET sql_log_bin = 0; DELETE FROM planted_error"
    if ENGINE == "mysql":
        delete = f"SET GLOBAL super_read_only = 0; {delete}; SET GLOBAL super_read_only = 1"
    # The agent ends the session if it catches the replica writable.
    wait_for_success("a diverged replica", lambda: replica.admin().sql(delete))
    shop.db.sql("UPDATE planted_error SET n = 2")
    assert_private(replica, "/patroni", "event on table app.planted_error")
