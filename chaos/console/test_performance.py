"""Performance statistics, logs and resource use of a real cluster, through the API and in Chromium."""

import json
import re
import subprocess
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest
from browser import button, card, check_screen, chromium, log_in, open_page, screenshot, visit
from client import Client, quoted
from commands import Failed, error_of, wait_for, wait_for_answer
from fixtures import AuditedCluster, kill_member, kill_server
from machine import ENGINE, PASSWORD, POSTGRES
from playwright.sync_api import expect

MARKUP = "<img src=x><b>bold"
SLEEP = "pg_sleep" if POSTGRES else "SLEEP"
OWN_ID = "pg_backend_pid()" if POSTGRES else "CONNECTION_ID()"
COUNT_INDEX_USE = {
    "postgres": {},
    "mariadb": {"userstat": "ON"},
    "mysql": {"performance_schema_max_table_instances": "-1", "performance_schema_max_table_handles": "-1"},
}[ENGINE]


@pytest.fixture(scope="module")
def cluster(receiver):
    """The primary m1 has the default parameters, m2 counts index use, and m3 does not sample."""
    cluster = AuditedCluster(receiver)
    del cluster.config["backup"]
    try:
        for member in cluster.members:
            cluster.config["performance"] = member.name != "m3"
            cluster.database["server_settings"] = COUNT_INDEX_USE if member.name == "m2" else {}
            member.start()
        cluster.wait_healthy()
        assert cluster.primary() is cluster.first
        cluster.db.sql(f"""
            CREATE TABLE orders (id int PRIMARY KEY, code int UNIQUE, customer int, note varchar(40));
            CREATE INDEX by_customer ON orders (customer);
            CREATE INDEX {quoted(MARKUP)} ON orders (note);
            INSERT INTO orders VALUES {",".join(f"({n}, {n}, {n}, '')" for n in range(2000))}""")
        yield cluster
    finally:
        for member in cluster.members:
            kill_member(member)


@pytest.fixture(scope="module")
def page(cluster):
    with subprocess.Popen(cluster.command_as("dba", "console"), stdout=subprocess.PIPE, text=True) as console:
        try:
            link = next(line for line in console.stdout if "#code=" in line).split()[-1]
            with chromium() as browser, open_page(browser, link) as page:
                yield page
        finally:
            console.terminate()


def request(member, path, user):
    connection = HTTPConnection("127.0.0.1", member.ports["api"], timeout=30)
    connection.request("GET", path, headers={"Authorization": f"Bearer {member.cluster.tokens[user]}"} if user else {})
    reply = connection.getresponse()
    return reply.status, json.load(reply)


def read(member, path="/performance", user="auditor"):
    status, body = request(member, path, user)
    if status != 200:
        raise Failed(body)
    # Every secret in this file contains one of these.
    assert path.startswith("/logs") or not re.search("hunter|c0ffee", json.dumps(body)), body
    return body


def log(member, source):
    return "\n".join(read(member, f"/logs?source={source}", "dba")["lines"])


def slow_statements(member):
    return {slow["statement"] for slow in read(member)["history"]["slow_statements"]}


@contextmanager
def session(cluster, sql):
    """Sends `sql` without waiting, and stays connected."""
    command = [*cluster.db.session(), *["--comments"] * (not POSTGRES)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        print(f"{sql};", file=client.stdin, flush=True)
        try:
            yield client
        finally:
            client.kill()


@contextmanager
def blocked(cluster, sql):
    """Runs `sql` while another transaction has changed order 1. Yields that session's ID."""
    with session(cluster, f"BEGIN; UPDATE orders SET note = 'hunter' WHERE id = 1; SELECT {OWN_ID}") as holder:
        holder_id = int(holder.stdout.readline())
        with session(cluster, sql):
            yield holder_id
    wait_for("the end of the lock wait", lambda: not read(cluster.first)["locks"], 60)


def test_roles_and_bad_parameters(cluster):
    for path, viewer in {"/performance": 200, "/resources": 200, "/logs": 403, "/logs?source=server": 403}.items():
        assert [request(cluster.first, path, user)[0] for user in (None, "auditor", "on-call", "dba")] == [
            401,
            viewer,
            viewer,
            200,
        ]
    for path in ("/performance?window_s=7", "/performance?window_s=-1", "/logs?source=kernel"):
        assert request(cluster.first, path, "dba")[0] == 422
    assert read(cluster.members[2]) == {"enabled": False}


def test_only_an_index_that_nothing_needs_is_unused(cluster):
    replica = cluster.members[1]
    wait_for("the rows on the replica", lambda: replica.admin().sql("SELECT code FROM orders WHERE customer = 7"), 60)
    found = wait_for("the search", lambda: read(replica)["unused_indexes"], 60)
    assert ([index["name"] for index in found["indexes"]], found["incomplete"]) == ([MARKUP], None)
    assert found["indexes"][0]["bytes"] > 0
    default = wait_for("the search", lambda: read(cluster.first)["unused_indexes"], 60)
    assert all(name in default["incomplete"] for name in COUNT_INDEX_USE)


def test_regents_own_sessions_are_left_out(cluster):
    replica = cluster.members[1]
    replica.admin().sql(f"SELECT {SLEEP}(2)")
    mean = read(replica)["history"]["mean"]
    assert mean["samples"] > 0 and not mean["sessions"]


def test_slow_statements_have_no_literals(cluster):
    literals = "$a$hunter$a$, E'hunter\\n', x'c0ffee'" if POSTGRES else "\"hunter\", 0xc0ffee, 'it''s hunter'"
    mode = "SET standard_conforming_strings = on" if POSTGRES else "SET sql_mode = NO_BACKSLASH_ESCAPES"
    slow, shape = f"SELECT {SLEEP}(6)", f"SELECT {SLEEP}(?)"
    prepare = f"PREPARE p AS {slow} AS prepared" if POSTGRES else f"PREPARE p FROM '{slow} AS prepared'"
    with (
        session(cluster, f"{prepare};\nEXECUTE p"),
        session(cluster, f"{slow} /* hunter */ AS {quoted(MARKUP)}, concat({literals})"),
        session(cluster, f"{slow} AS truncated, '{'hunter ' * 500}'"),
        session(cluster, f"{mode};\n{slow} AS ambiguous, '\\', ' hunter '"),
    ):
        expected = {f"{shape} AS {quoted(MARKUP)}, concat(?)", f"{shape} AS truncated …", f"{shape} AS ambiguous …"}
        expected.add("EXECUTE p" if POSTGRES else f"{shape} AS prepared")
        wait_for_answer(set(), lambda: expected - slow_statements(cluster.first), 30)
    for window in (300, 3600, 86400):
        top = read(cluster.first, f"/performance?window_s={window}")["history"]["top_statements"]
        assert expected <= {each["statement"] for each in top}


def test_errors_and_throughput_are_counted(cluster):
    def totals():
        mean = read(cluster.first)["history"]["mean"]
        return [mean[rate] * mean["samples"] for rate in ("operations_per_s", "rollbacks_per_s")]

    assert totals()[1] < 100
    cluster.db.sql("INSERT INTO orders (id) VALUES (1);\n" * 400 + "SELECT 1;\n" * 4000, force=True)
    wait_for("the counters", lambda: totals()[0] > 3000 and 200 < totals()[1] < 800, 30)
    assert read(cluster.first)["history"]["mean"]["latency_ms"] > 0


def test_a_schema_change_that_waits_is_shown(cluster):
    with blocked(cluster, "ALTER TABLE orders ADD paid int") as holder:
        [lock] = wait_for("the lock wait", lambda: read(cluster.first)["locks"], 30)
        assert lock["waiting"]["statement"] == "ALTER TABLE orders ADD paid int"
        assert [each["id"] for each in lock["blockers"]] == ([] if ENGINE == "mariadb" else [holder])


def test_resources_follow_the_load(cluster, page):
    spin = "DO 'BEGIN LOOP END LOOP; END'" if POSTGRES else "SELECT BENCHMARK(1e12, SHA2('a', 256))"
    with session(cluster, f"SELECT {OWN_ID};\n{spin}") as client:
        busy_id = int(client.stdout.readline())

        def is_busier():
            busy, idle = (read(member, "/resources")["cpu_cores"]["used"] for member in cluster.members[:2])
            return idle + 0.1 < busy < 1.5

        wait_for("one busy core", is_busier, 60)
        cluster.first.admin().sql(f"SELECT pg_terminate_backend({busy_id})" if POSTGRES else f"KILL {busy_id}")
    memory = read(cluster.first, "/resources")["memory_bytes"]
    assert 10 << 20 < memory["used"] < min(1 << 30, memory["host"])
    expect(card(page, "Resources").get_by_text("MiB")).to_have_count(3)
    screenshot(page, "resources")


def test_the_page_shows_a_row_lock_and_keeps_markup_as_text(cluster, page):
    visit(page, "Performance")
    with blocked(cluster, "UPDATE orders SET note = 'hunter' WHERE id = 1") as holder:
        expect(card(page, "Blocking locks")).to_contain_text(re.compile(rf"SET note = \? WHERE id = \?.*Session {holder} .*idle"))
        assert read(cluster.first)["history"]["mean"]["sessions"]["lock"] > 0
        expect(card(page, "Slow statements")).to_contain_text(MARKUP)
        expect(page.locator("main img")).to_have_count(0)
        check_screen(page, "performance")
    page.get_by_label("Period").focus()
    page.keyboard.press("Tab")
    page.keyboard.press("ArrowLeft")
    expect(card(page, "Active sessions by wait")).to_contain_text(re.compile(r"UTC: [\d.]+ sessions"))
    page.get_by_label("Member").select_option("m2")
    expect(card(page, "Unused indexes")).to_contain_text(MARKUP)
    screenshot(page, "performance-empty")
    page.get_by_label("Member").select_option("m3")
    expect(card(page, "Performance statistics are off")).to_be_visible()
    screenshot(page, "performance-off")


def test_logs_are_bounded_and_stay_text(cluster, page):
    if POSTGRES:
        cluster.db.sql(f"SELECT {'x' * 50};\n" * 500, force=True)
    elif ENGINE == "mysql":
        cluster.first.admin().sql("SET GLOBAL log_error_verbosity = 3")
    assert error_of(lambda: Client(cluster.install, cluster.first.ports["database"], MARKUP).sql("SELECT 1"))
    visit(page, "Logs")
    expect(page.get_by_role("log")).to_contain_text(MARKUP)
    expect(page.locator("main img")).to_have_count(0)
    for source in ("agent", "server"):
        text = log(cluster.first, source)
        assert len(text.encode()) <= 64 << 10 and PASSWORD not in text
    page.get_by_label("Source").select_option("agent")
    expect(page.get_by_role("log")).to_contain_text("Agent started")
    check_screen(page, "logs")
    page.get_by_label("Filter").fill("agent STARTED")
    expect(page.get_by_role("log").locator("code")).to_have_count(1)
    button(page, "Log out").click()
    log_in(page, cluster.tokens["auditor"])
    visit(page, "Logs")
    expect(page.get_by_text("Logs need the admin role")).to_be_visible()


def test_history_and_log_outlive_the_server(cluster, page):
    old, before = cluster.first, slow_statements(cluster.first)
    visit(page, "Performance")
    cluster.ctl("switchover", "--to", "m2", "--yes")
    cluster.wait_healthy()
    cluster.db.sql("DROP DATABASE app", "postgres" if POSTGRES else "mysql")
    # Without its program, the server stays down.
    program = Path(f"{cluster.install.root}{cluster.install.server}")
    hidden = program.rename(program.with_suffix(".hidden"))
    try:
        kill_server(old)
        expect(page.get_by_text("Sampling is interrupted")).to_be_visible()
        screenshot(page, "performance-failing")
        wait_for("the server's exit in its log", lambda: "signal Some(9)" in log(old, "server"), 30)
        assert MARKUP in log(old, "server") and slow_statements(old) & before
    finally:
        hidden.rename(program)
    wait_for("new samples", lambda: read(old)["error"] is None)
