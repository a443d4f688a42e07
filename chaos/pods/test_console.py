"""The web console on Kubernetes, in Chromium. `make kube-console-demo` installs what it needs."""

import json
import re
from contextlib import contextmanager

from browser import TARGET, button, card, check_screen, chromium, confirm, heading, log_in, open_page, visit, watch_status
from commands import CHAOS, run, step, wait_for, wait_for_success
from database import API, Database
from kubernetes import COPY, ENGINE, POSTGRES, PROD, SYSTEM, install_regent, provision
from outside import CA, CLIENT_SECRET, PASSWORD, USER, HttpsReceiver, keycloak
from playwright.sync_api import expect
from repository import Repository
from statefulset import CREATE_ORDERS, recovery_target
from workload import Writer

HOST = "regent-rest.regent-system.svc"
URL = f"https://{HOST}/"
DBA = "system:serviceaccount:prod:dba"
SHOP, MEMBER = "v1/databases/prod/shop", "clusters/prod/shop/members/shop-0"
STARTUP_MS = 400_000


def healthy(page):
    """The volumes share the machine's disk. If that is nearly full, the console rightly asks for attention."""
    only_full = page.get_by_role("main").filter(has_text="% full").filter(has_text="is the primary and accepts writes")
    return heading(page, "Healthy").or_(only_full.filter(has_text=re.compile(r"Healthy members\s*(\d) of \1"))).first


@contextmanager
def console(**values):
    one = {"enabled": True, "replicaCount": 1}
    install_regent(replicaCount=1, databases=one, rest=one, console=one | values)
    address = SYSTEM.field("service/regent-rest", ".spec.clusterIP")
    wait_for_success("the Service", lambda: run("curl", "-fksS", "--noproxy", "*", "-m", "5", f"https://{address}/api/mode"))
    with chromium("--no-proxy-server", f"--host-resolver-rules=MAP {HOST} {address}") as browser, open_page(browser, URL) as page:
        yield page


def account(namespace, name, role):
    namespace.kubectl("create", "serviceaccount", name)
    namespace.kubectl("create", "rolebinding", name, f"--clusterrole=regent-{role}", f"--serviceaccount={namespace.name}:{name}")
    return namespace.kubectl("create", "token", name)


def status_of(page, method, path):
    """A request with the page's login, past its disabled buttons."""
    script = """([method, path]) => {
        const headers = {Authorization: 'Bearer ' + JSON.parse(sessionStorage['regent-session']).session}
        return fetch('api/' + path, {method, headers, body: method == 'GET' ? null : '{}'}).then(reply => reply.status)
    }"""
    return page.evaluate(script, [method, path])


def field(page, label):
    return page.get_by_label(label, exact=True)


def dialog(page, name):
    return page.get_by_role("dialog", name=name, exact=True)


def open_database(page, name):
    visit(page, "Databases")
    page.get_by_role("link", name=name, exact=True).click()
    expect(heading(page, "Overview")).to_be_visible()


def expect_audited(page, words):
    def is_listed():
        with page.expect_response("**/audit?*"):
            button(page, "Refresh").click()
        return page.locator("tbody tr").filter(has_text=DBA, has_not_text="dry_run").count()

    visit(page, "Audit log")
    field(page, "Filter").fill(words)
    wait_for(f"{words} in the audit log", is_listed, 120, pause=1)


def create(page, shop, repository):
    expect(page.get_by_text("No databases here yet")).to_be_visible()
    check_screen(page, "databases-empty")
    button(page, "Create database…").click()
    page.keyboard.press("Escape")
    expect(button(page, "Create database…")).to_be_focused()
    expect(page.locator("dialog")).to_have_count(0)
    page.keyboard.type("\nshop")
    page.get_by_label("Engine").select_option(ENGINE)
    backup = {"Backup repository": repository.url, "Secret with its credentials": "keys"}
    for label, value in {"CPU": "200m", "Storage": "1Gi", "Memory": "1Mi", **backup}.items():
        field(page, label).fill(value)
    field(page, "Performance statistics").check()
    button(page, "Preview…").click()
    expect(page.get_by_role("alert")).to_contain_text("at least 512Mi")
    check_screen(page, "create")
    field(page, "Memory").fill("1Gi")
    page.keyboard.press("Enter")
    expect(dialog(page, "Create")).to_contain_text("durability: sync")
    check_screen(page, "create-preview")
    assert not PROD.exists(shop.resource)
    # The form lacks these fields, and adding them later would cost a rolling update.
    extra = {"notifications": [{"format": "webhook", "secret": "hook"}]}
    page.route("**/v1/databases", lambda route: route.continue_(post_data=route.request.post_data_json | extra), times=1)
    button(page, "Create").click()
    expect(heading(page, "Starting")).to_be_visible()
    check_screen(page, "starting")
    expect(healthy(page)).to_be_visible(timeout=STARTUP_MS)
    shop.wait_for_status(copies="3/3")
    step("created a database")


def inspect(page, shop):
    shop.sql(f"{CREATE_ORDERS}; INSERT INTO orders VALUES (1), (2), (3)")
    visit(page, "Connect")
    expect(card(page, "Services")).to_contain_text("shop-primary.prod.svc")
    check_screen(page, "services")
    assert shop.login().password not in page.content()
    button(page, "Reveal the password of app_owner").click()
    expect(dialog(page, "Credentials")).to_contain_text(shop.login().password)
    page.keyboard.press("Escape")
    visit(page, "Logs")
    expect(page.get_by_role("main")).to_contain_text(re.compile("ready (for|to accept).* connections"))
    visit(page, "Performance")
    # The agent samples once a second, so it would miss a quick statement.
    shop.sql(f"SELECT {'pg_sleep' if POSTGRES else 'sleep'}(2) FROM orders")
    expect(card(page, "Top statements")).to_contain_text("orders")
    step("read a password, the logs and the statements")


def declare(page, shop):
    visit(page, "Users")
    for kind in ("user", "database"):
        button(page, f"Add {kind}…").click()
        field(page, "Name").fill("blog")
        check_screen(page, f"add-{kind}")
        button(page, "Preview…").click()
        button(page, "Apply changes").click()
        expect(card(page, f"Declared {kind}s")).to_contain_text("Ready")
    check_screen(page, "users")
    shop.sql(CREATE_ORDERS, shop.login("user-blog"))
    button(page, "Remove the database blog").click()
    expect(dialog(page, "Apply changes")).to_contain_text("its data are retained")
    page.keyboard.press("Escape")
    visit(page, "Connect")
    button(page, "Reveal the password of blog").click()
    expect(dialog(page, "Credentials")).to_contain_text(shop.login("user-blog").password)
    page.keyboard.press("Escape")
    step("declared a user and a database")


def fail_over(page, shop, receiver):
    shop.wait_until_restorable()
    visit(page, "Overview")
    expect(healthy(page)).to_be_visible()
    expect(card(page, "Resources")).to_contain_text(re.compile(r"Limit: 1(\.0)? GiB"))
    check_screen(page, "database")
    old = card(page, "Topology").get_by_role("article").first.get_attribute("aria-label")
    changed_at = watch_status(page)
    # Deleting the pod would be a switchover. This kills the server, and spares only its supervisor.
    killed = float(PROD.kubectl("exec", old, "-c", shop.container, "--", "sh", "-c", "date +%s.%N; kill -KILL -1"))
    expect(page.get_by_role("article").filter(has_text=f"Failover from {old}")).to_contain_text("Completed")
    step(f"the page showed the dead primary after {changed_at() - killed:.2f} s")
    step(f"the promotion was notified after {receiver.wait_for('promotion', former=old)['received'] - killed:.1f} s")
    expect(healthy(page)).to_be_visible(timeout=STARTUP_MS)


def restore(page, shop):
    visit(page, "Backups")
    target = recovery_target()
    shop.sql("DROP TABLE orders")
    shop.wait_until_archived(target)
    field(page, TARGET).fill(target)
    button(page, "Preview restore…").click()
    confirm(page, "Restore")
    expect(card(page, "Last restore")).to_contain_text("Completed", timeout=STARTUP_MS)
    shop.wait_for_orders(3)
    expect_audited(page, f"/restore {target}")
    visit(page, "SLA report")
    expect(card(page, "Restores and drills").get_by_text("Restore", exact=True)).to_be_visible()
    step("restored a dropped table")
    return target


def clone(page, target):
    visit(page, "Settings")
    button(page, "Clone…").click()
    field(page, "Name").fill("staging")
    field(page, TARGET).fill(target)
    page.get_by_role("dialog").get_by_label("Members").select_option("1")
    expect(page.get_by_role("dialog")).to_contain_text("Restorable from")
    check_screen(page, "clone")
    button(page, "Preview…").click()
    expect(dialog(page, "Clone")).to_contain_text("from.database: shop")
    assert not PROD.exists("database/staging")
    button(page, "Clone").click()
    expect(page.get_by_role("banner")).to_contain_text("prod/staging")
    assert "shop-" not in page.get_by_role("main").inner_text()
    visit(page, "Databases")
    Database("staging").wait_for_orders(3)
    step("cloned it")


def check_journal(page, repository):
    open_database(page, "shop")
    visit(page, "Audit log")
    expect(page.get_by_role("main")).to_contain_text(re.compile(r"Base backup \S+ is complete"))
    assert not re.search(r"\(m\d ", page.get_by_role("main").inner_text())
    wait_for("the archived journal", lambda: repository.names("prod/shop/journal/*"), 60)


def check_roles(page):
    with open_page(page.context.browser, URL) as other:
        log_in(other, account(PROD, "auditor", "view"))
        expect(button(other, "Create database…")).to_have_accessible_description("Needs the operate role")
        open_database(other, "shop")
        for screen in ("Overview", "Backups", "Notifications", "Settings"):
            visit(other, screen)
            expect(other.locator("main button:enabled")).to_have_count(0)
        check_screen(other, "settings-viewer")
        changes = [("PATCH", SHOP), ("DELETE", SHOP), ("POST", f"{MEMBER}/pause"), ("POST", f"{MEMBER}/restore")]
        for request in (*changes, ("GET", f"{SHOP}/connection"), ("GET", f"{MEMBER}/logs")):
            assert status_of(other, *request) == 403, request

        button(other, "Log out").click()
        log_in(other, account(COPY.create(), "tenant", "admin"))
        expect(other.get_by_text("No databases here yet")).to_be_visible()
        assert "prod" not in other.content()
        other.goto(f"{URL}#/databases/prod/shop")
        expect(heading(other, "No access")).to_be_visible()
        check_screen(other, "no-access")
        reads = ("v1/databases", SHOP, f"{MEMBER}/cluster", "clusters/prod/shop/members", "clusters/prod/shop/audit")
        for request in (*changes, *(("GET", path) for path in reads)):
            assert status_of(other, *request) == 403, request
    step("a viewer changes nothing, and another tenant sees nothing")


def resize(page, shop):
    open_database(page, "shop")
    visit(page, "Settings")
    field(page, "CPU").fill("250m")
    check_screen(page, "settings")
    button(page, "Preview changes…").click()
    expect(page.get_by_role("dialog")).to_contain_text(re.compile("restart one at a time.*cpu200m250m"))
    check_screen(page, "resize-preview")
    shop.change(storageLimit="1Gi")
    button(page, "Apply changes").click()
    expect(page.get_by_role("dialog")).to_contain_text("changed after this preview")
    assert PROD.field(shop.resource, ".spec.cpu") == "200m"
    shop.sql(Writer.TABLE)
    with shop.writing() as writer:
        for name in ("Close", "Preview changes…", "Apply changes"):
            button(page, name).click()
        expect_audited(page, "cpu 250m")
        wait_for(
            "resized pods", lambda: sum('"cpu": "250m"' in json.dumps(pod["spec"]) for pod in shop.pods()) == 3, 400, pause=2
        )
        writer.report_gap("resized it")


def stop_and_delete(page):
    open_database(page, "staging")
    visit(page, "Settings")
    expect(button(page, "Delete…")).to_have_accessible_description("Deletion protection is on")
    field(page, "Deletion protection").uncheck()
    field(page, "Running").uncheck()
    button(page, "Preview changes…").click()
    confirm(page, "Apply changes", "staging")
    visit(page, "Backups")
    expect(heading(page, "Stopped")).to_be_visible()
    expect(card(page, "Last known backups")).to_be_visible()
    check_screen(page, "stopped")
    visit(page, "Settings")
    button(page, "Delete…").click()
    expect(dialog(page, "Delete")).to_contain_text("are retained")
    check_screen(page, "delete")
    assert PROD.exists("database/staging")
    confirm(page, "Delete", "staging")
    expect(heading(page, "1 database in prod")).to_be_visible()
    assert not PROD.exists("database/staging") and PROD.exists("pvc/data-staging-0")
    step("stopped and deleted the clone")


def test_life_of_a_database():
    PROD.create().add_s3_keys()
    shop, repository = Database(), Repository()
    with console() as page, HttpsReceiver() as receiver:
        PROD.apply("v1", "Secret", "hook", stringData=receiver.secret())
        log_in(page, account(PROD, "dba", "admin"))
        create(page, shop, repository)
        inspect(page, shop)
        declare(page, shop)
        fail_over(page, shop, receiver)
        clone(page, restore(page, shop))
        check_journal(page, repository)
        check_roles(page)
        stop_and_delete(page)
        resize(page, shop)
        receiver.shutdown()


def test_200_databases(request):
    PROD.create()
    with console() as page:
        Database("too-big").create(cpu="1000").wait_for_status(says="Insufficient cpu")
        Database("archive").create(running=False).wait_for_status(says="stopped")
        # This measures the list, not the creation of 200 StatefulSets.
        SYSTEM.kubectl("scale", "deployment/regent-databases", "--replicas=0")
        request.addfinalizer(lambda: SYSTEM.kubectl("scale", "deployment/regent-databases", "--replicas=1"))
        request.addfinalizer(lambda: PROD.kubectl("delete", "--raw", f"/apis/{API}/namespaces/prod/databases"))
        stopped = PROD.get("database/archive")
        copies = "".join(json.dumps(stopped | {"metadata": {"name": f"db-{n:03}"}}) for n in range(198))
        PROD.kubectl("create", "--filename=-", stdin=copies)
        PROD.kubectl("apply", "--server-side", "--subresource=status", "--filename=-", stdin=copies)
        log_in(page, account(PROD, "dba", "admin"))
        expect(heading(page, "200 databases in prod")).to_be_visible()
        page.reload(wait_until="commit")
        shown_ms = page.wait_for_function("() => document.querySelector('tbody tr') && performance.now()").json_value()
        step(f"a reload showed 200 databases after {shown_ms / 1000:.2f} s")
        expect(page.locator("tbody tr").first).to_contain_text(re.compile("too-big.*Unavailable.*Insufficient cpu"))
        field(page, "Filter").fill("db-19")
        expect(page.locator("tbody tr")).to_have_count(8)
        field(page, "Filter").clear()
        check_screen(page, "databases")
        open_database(page, "too-big")
        expect(heading(page, "Unavailable")).to_be_visible()
        check_screen(page, "unavailable")


def sign_on(page):
    with page.context.expect_page() as opened:
        button(page, "Log in with single sign-on").click()
    popup = opened.value
    popup.locator("#username").fill(USER)
    popup.locator("#password").fill(PASSWORD)
    with popup.expect_event("close"):
        popup.locator("form").evaluate("form => form.requestSubmit()")


def test_single_sign_on():
    PROD.create().kubectl("create", "rolebinding", "dba", "--clusterrole=regent-edit", "--group=oidc:dba")
    SYSTEM.apply("v1", "Namespace", SYSTEM.name)
    SYSTEM.apply("v1", "Secret", "oidc", stringData={"client-secret": CLIENT_SECRET, "ca.crt": CA.read_text()})
    with keycloak(URL) as issuer:
        provision("apiserver.sh", "kill")
        run(CHAOS / "kube/apiserver.sh", "start", env={"REGENT_KUBE_OIDC_ISSUER": issuer})
        step("the API server trusts Keycloak")
        with console(oidc={"issuer": issuer, "clientId": "regent", "redirectUrl": URL, "secret": "oidc"}) as page:
            log_in(page, "wrong")
            expect(page.get_by_role("alert")).to_contain_text("token")
            check_screen(page, "sign-on")
            sign_on(page)
            expect(page.get_by_role("banner")).to_contain_text(USER)
            field(page, "Another namespace").fill("prod")
            button(page, "Add").click()
            expect(heading(page, "0 databases in prod")).to_be_visible()
            renew(page)
            expire(page, issuer)


def renew(page):
    first = page.evaluate("JSON.parse(sessionStorage['regent-session']).session")
    page.reload()
    ask = "login => fetch('api/session', {headers: {Authorization: 'Bearer ' + login}}).then(reply => reply.status)"
    wait_for("the first token to expire", lambda: page.evaluate(ask, first) == 401, pause=1)
    assert status_of(page, "GET", "session") == 200
    step("the login outlived its first token")


def expire(page, issuer):
    button(page, "Create database…").click()
    field(page, "Name").fill("half-typed")
    with page.context.new_page() as provider:
        provider.goto(f"{issuer}/protocol/openid-connect/logout")
        button(provider, "Logout").click()
        expect(heading(page, "Your login has expired")).to_be_visible()
    check_screen(page, "sign-on-expired")
    sign_on(page)
    button(page, "Preview…").click()
    expect(dialog(page, "Create")).to_contain_text("prod/half-typed")
    step("a logout at the provider ended the login, and the form kept its input")
