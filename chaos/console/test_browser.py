"""The web console in Chromium, on a real cluster."""

import json
import re
import subprocess
import time
from datetime import datetime, timedelta

import pytest
from browser import (
    TARGET,
    button,
    card,
    check_screen,
    chromium,
    confirm,
    download,
    heading,
    log_in,
    open_page,
    screenshot,
    visit,
    watch_status,
)
from commands import error_of, step, wait_for
from fixtures import kill_member
from machine import POSTGRES
from playwright.sync_api import expect

MARKUP = "<img src=x><b>bold</b>"


@pytest.fixture(scope="module")
def console(cluster):
    with subprocess.Popen(cluster.command_as("dba", "console", "--output=json"), stdout=subprocess.PIPE, text=True) as process:
        text = ""
        while "}" not in text and (line := process.stdout.readline()):
            text += line
        yield json.loads(text)
        process.terminate()


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture
def page(console, browser):
    with open_page(browser, console["url"]) as page:
        yield page


def test_the_link_works_once_and_a_token_works(page, console, cluster):
    page.goto(console["link"])
    expect(page.get_by_role("banner")).to_contain_text("dba")
    assert "code" not in page.url
    page.reload()
    button(page, "Log out").click()
    page.goto("about:blank")
    page.goto(console["link"])
    expect(page.get_by_role("alert")).to_contain_text("works once")
    check_screen(page, "login")
    log_in(page, "wrong")
    expect(page.get_by_role("alert")).to_contain_text("token is wrong")
    log_in(page, cluster.tokens["on-call"])
    expect(heading(page, "Healthy")).to_be_visible()


def test_a_failover_is_shown_and_notified(page, cluster, receiver):
    log_in(page, cluster.tokens["auditor"])
    expect(heading(page, "Healthy")).to_be_visible()
    old = cluster.primary()
    changed_at = watch_status(page)
    killed = time.time()
    kill_member(old)
    expect(page.get_by_role("article", name=old.name)).to_contain_text("Unreachable")
    step(f"the page showed the dead primary after {changed_at() - killed:.2f} s")
    check_screen(page, "primary-down")
    expect(page.get_by_role("article").filter(has_text=f"Failover from {old.name}")).to_contain_text("Completed")
    event = receiver.wait_for("promotion", former=old.name)
    step(f"the failover was notified after {event['received'] - killed:.1f} s")
    old.start()
    expect(heading(page, "Healthy")).to_be_visible()


def test_switchover_and_maintenance_mode(page, cluster):
    log_in(page, cluster.tokens["on-call"])
    old = cluster.primary()
    new = next(member for member in cluster.members if member is not old)
    button(page, "Switch over…").click()
    page.keyboard.press("Escape")
    expect(button(page, "Switch over…")).to_be_focused()
    page.keyboard.press("Enter")
    page.get_by_label("New primary").select_option(new.name)
    button(page, "Dry run").click()
    expect(page.get_by_role("dialog")).to_contain_text("Dry run passed")
    check_screen(page, "switchover")
    assert cluster.primary() is old
    confirm(page, "Switch over")
    expect(page.get_by_role("article", name=new.name)).to_contain_text("Primary")
    assert cluster.primary() is new
    for action, status in (("Pause failover", "Maintenance mode"), ("Resume failover", "Healthy")):
        button(page, action).click()
        expect(heading(page, status)).to_be_visible()
    page.mouse.move(0, 0)
    check_screen(page, "overview")
    visit(page, "Timeline")
    expect(heading(page, f"Switchover from {old.name} to {new.name}")).to_be_visible()
    check_screen(page, "timeline")


def test_a_second_is_picked_by_pointer_or_keyboard(page, cluster):
    log_in(page, cluster.tokens["dba"])
    visit(page, "Backups")
    page.get_by_role("slider").click()
    picked = datetime.fromisoformat(page.get_by_label(TARGET).input_value())
    page.keyboard.press("ArrowLeft")
    expect(page.get_by_label(TARGET)).to_have_value(str(picked - timedelta(seconds=1)))
    check_screen(page, "backups")
    page.get_by_label(TARGET).fill("2026-02-30 10:00:00")
    button(page, "Preview restore…").click()
    expect(page.get_by_role("alert")).to_contain_text("valid UTC time")
    button(page, "Back up now").click()
    expect(page.get_by_text("Base backup requested")).to_be_visible()
    cluster.wait_for_base(2)


def test_the_latest_second_of_an_idle_database_can_be_restored(page, cluster):
    log_in(page, cluster.tokens["dba"])
    visit(page, "Backups")
    page.get_by_role("slider").press("ArrowLeft")
    button(page, "Preview restore…").click()
    expect(page.get_by_role("dialog")).to_contain_text("Nothing was changed", timeout=120_000)


def test_a_dropped_table_is_restored_audited_and_undone(page, cluster):
    cluster.db.sql("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1), (2), (3)")
    second = int(time.time()) + 2
    target = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(second))
    log_in(page, cluster.tokens["dba"])
    visit(page, "Backups")
    wait_for("the target to pass", lambda: time.time() > second + 1)
    cluster.db.sql("DROP TABLE orders")
    cluster.archived()
    page.get_by_label(TARGET).fill(target)
    button(page, "Preview restore…").click()
    expect(page.get_by_role("dialog")).to_contain_text("Nothing was changed")
    check_screen(page, "restore-preview")
    confirm(page, "Restore")
    expect(card(page, "Last restore")).to_be_visible()
    screenshot(page, "restore-running")
    expect(card(page, "Last restore")).to_contain_text("Completed")
    check_screen(page, "restored")
    cluster.wait_healthy()
    assert cluster.db.lines("SELECT id FROM orders ORDER BY id") == ["1", "2", "3"]

    visit(page, "Audit log")
    check_screen(page, "audit")
    page.get_by_label("Filter").fill(f"/restore {target}")
    expect(page.locator("tbody tr").filter(has_not_text="dry_run")).to_contain_text(re.compile("dba.*accepted"))
    assert any(row["actor"] == "dba" and "/restore" in row["event"] for row in download(page, "Download period as CSV"))

    visit(page, "Backups")
    button(page, "Undo…").click()
    confirm(page, "Undo restore")
    expect(card(page, "Last restore")).to_contain_text(re.compile("Completed.*before the last restore"))
    cluster.wait_healthy()
    assert "exist" in error_of(lambda: cluster.db.sql("SELECT id FROM orders"))
    button(page, "Confirm…").click()
    confirm(page, "Delete replaced data")
    expect(button(page, "Preview restore…")).to_be_enabled()


def test_connect_report_and_notifications(page, cluster, receiver):
    log_in(page, cluster.tokens["on-call"])
    visit(page, "Connect")
    for member in cluster.members:
        expect(card(page, "Read-write")).to_contain_text(f"127.0.0.1:{member.ports['read_write']}")
    check_screen(page, "connect")
    visit(page, "SLA report")
    page.get_by_label("Restore time target").fill("5")
    button(page, "Update").click()
    expect(page.get_by_text("Target 5 min")).to_be_visible()
    check_screen(page, "report")
    assert download(page, "Download CSV")
    page.emulate_media(media="print")
    expect(page.get_by_role("button")).to_have_count(0)
    screenshot(page, "report-print")
    page.emulate_media(media="screen")
    page.get_by_label("Month").select_option(index=2)
    expect(page.get_by_text("did not exist")).to_be_visible()
    screenshot(page, "report-empty")
    visit(page, "Notifications")
    for is_up, status in ((False, "Failing"), (True, "Delivered")):
        receiver.is_up = is_up
        button(page, "Send test message").click()
        expect(card(page, "Test result").get_by_text(status, exact=True)).to_have_count(6)
    check_screen(page, "notifications")


def test_a_parameter_is_validated_set_and_applied_by_a_restart(page, cluster):
    name = "max_files_per_process" if POSTGRES else "back_log"
    log_in(page, cluster.tokens["dba"])
    visit(page, "Parameters")
    button(page, "Set parameter").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name").fill(name)
    dialog.get_by_label("Value").fill("lots")
    button(dialog, "Dry run").click()
    expect(dialog.get_by_role("alert")).to_contain_text(name)
    dialog.get_by_label("Value").fill("111")
    button(dialog, "Set parameter").click()
    values = card(page, "Desired and running values")
    expect(values.get_by_text("Pending restart")).to_have_count(3)
    expect(card(page, "History")).to_contain_text("dba")
    check_screen(page, "parameters")
    button(page, "Rolling restart").click()
    confirm(page, "Rolling restart")
    expect(values).to_contain_text("No drift", timeout=180_000)
    expect(button(page, "Rolling restart")).to_be_enabled()


def test_a_viewer_can_change_nothing(page, console, cluster):
    with page.expect_response("**/api/session") as login:
        log_in(page, cluster.tokens["auditor"])
    for screen in ("Overview", "Backups", "Parameters", "Notifications"):
        visit(page, screen)
        for action in page.get_by_role("main").get_by_role("button").all():
            expect(action).to_be_disabled()
            expect(action).to_have_accessible_description(re.compile("Needs the (operate|admin) role"))
    headers = {"Authorization": f"Bearer {login.value.json()['session']}"}
    for path in ("pause", "switchover", "backups", "restore", "notifications/test", "configuration", "restart"):
        assert page.request.post(f"{console['url']}api/members/m1/{path}", headers=headers).status == 403


@pytest.mark.parametrize("cause", ["session ended", "token revoked"])
def test_an_expired_login_keeps_the_input(page, console, cluster, cause):
    name = cause.replace(" ", "-")
    with page.expect_response("**/api/session") as login:
        log_in(page, cluster.token("create", name, "--role", "operate"))
    button(page, "Switch over…").click()
    page.get_by_label("type the cluster's name").fill("sh")
    if cause == "token revoked":
        dry_run = button(page, "Dry run").element_handle()
        cluster.token("revoke", name)
        # The page's own polling may notice first, and its dialog then covers the button.
        dry_run.dispatch_event("click")
    else:
        page.request.delete(f"{console['url']}api/session", headers={"Authorization": f"Bearer {login.value.json()['session']}"})
    expect(heading(page, "Your login has expired")).to_be_visible()
    check_screen(page, "expired")
    log_in(page, cluster.tokens["dba"])
    expect(heading(page, "Your login has expired")).to_be_hidden()
    expect(page.get_by_label("type the cluster's name")).to_have_value("sh")


def test_markup_stays_text(page, cluster):
    assert error_of(lambda: cluster.ctl("switchover", "--yes", "--to", MARKUP))
    log_in(page, cluster.tokens["auditor"])
    visit(page, "Audit log")
    expect(card(page, "Events")).to_contain_text(MARKUP)
    expect(page.locator("main img")).to_have_count(0)


def test_a_long_audit_log_and_no_backups(page, cluster):
    entries = [{"member": "m1", "at_ms": n, "kind": "backup", "summary": f"event {n}"} for n in range(26)]
    page.route("**/api/audit?*", lambda route: route.fulfill(json={"entries": entries, "missing": []}))
    page.route("**/api/members/*/backups", lambda route: route.fulfill(status=404, json={"error": "no backups"}))
    log_in(page, cluster.tokens["auditor"])
    visit(page, "Audit log")
    button(page, "Older").click()
    expect(page.locator("tbody tr")).to_contain_text("event 0")
    page.get_by_label("Kind").select_option("Alert")
    expect(page.get_by_text("No events match")).to_be_visible()
    visit(page, "Backups")
    expect(page.get_by_text("takes no backups")).to_be_visible()
    screenshot(page, "backups-empty")


def test_an_unexpected_reply_breaks_only_its_page(page, cluster):
    page.route("**/api/audit?*", lambda route: route.fulfill(json={}))
    log_in(page, cluster.tokens["auditor"])
    page.get_by_role("link", name="Audit log").click()
    expect(page.get_by_role("alert")).to_contain_text("cannot be shown")
    visit(page, "Timeline")


def test_bad_replies_cause_no_login_loop_retry_or_stale_health(page, cluster):
    posts = []
    page.route("**/api/members/m2/*", lambda route: route.fulfill(status=401, json={"error": "wrong token"}))
    page.route("**/pause", lambda route: (posts.append(route), route.fulfill(status=504, json={"error": "timed out"})))
    log_in(page, cluster.tokens["dba"])
    expect(card(page, "Warnings")).to_contain_text("wrong token")
    button(page, "Pause failover").click()
    expect(page.get_by_role("alert")).to_contain_text("Outcome unknown")
    hung = []
    page.route("**/cluster", lambda route: hung.append(route))
    expect(heading(page, "Status unknown")).to_be_visible()
    check_screen(page, "stale")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert len(posts) == 1
    page.unroute_all(behavior="ignoreErrors")


def test_without_quorum_the_login_works_and_the_next_step_is_shown(page, cluster):
    for member in cluster.members[:2]:
        kill_member(member)
    log_in(page, cluster.tokens["dba"])
    expect(heading(page, "No quorum")).to_be_visible()
    expect(card(page, "Safe next step")).to_contain_text("Start m1 and m2")
    expect(card(page, "What each member knows")).to_contain_text("no Raft leader")
    expect(button(page, "Switch over…")).to_be_disabled()
    check_screen(page, "no-quorum")
    visit(page, "Backups")
    expect(page.get_by_text("Existing backups are listed once")).to_be_visible()
    for screen in ("Backups", "Connect", "Notifications", "SLA report", "Audit log"):
        visit(page, screen)
        screenshot(page, f"no-quorum-{screen.split()[0].lower()}")
    expect(page.get_by_text("The journal of m1 is missing")).to_be_visible()
