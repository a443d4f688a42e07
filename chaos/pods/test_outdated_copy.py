"""A standby Database is promoted with an outdated copy of the active site's Secret."""

from commands import error_of, step, wait_for, wait_for_success
from database import Database
from kubernetes import DR, PROD, install_regent
from test_users import SHOP, is_denied, login

STANDBY = Database("shop", DR)


def allow(namespace):
    return [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace.name}}}]


def test_promotion_keeps_the_replicated_passwords():
    install_regent(databases={"enabled": True})
    users = [{"name": name, "grants": [{"database": "app", "access": "read"}]} for name in ("blog", "other")]
    PROD.create()
    SHOP.create(members=1, users=users, site={}, allowedClients=allow(DR)).wait_until_ready()
    wait_for("the site's Secret", lambda: "other" in PROD.secret("shop-site")["accounts"])
    DR.create().apply("v1", "Secret", "shop-peer", stringData=PROD.secret("shop-site"))
    site = {"peerSecret": "shop-peer", "bootstrapAsStandby": True}
    STANDBY.create(members=1, users=users[:1], site=site, allowedClients=allow(PROD)).wait_until_ready()

    def logins():
        return [login("blog"), *(SHOP.login(name) for name in ("app", "owner", "read"))]

    retired = logins()
    SHOP.annotate("new-passwords=now")
    wait_for("the rotation", lambda: all(is_denied("SELECT 1", old) for old in retired), 120)
    SHOP.wait_for_status(passwords_says="only the passwords in the Secrets")
    STANDBY.wait_for_status(says="app, app_owner, app_read, blog have outdated passwords: copy")
    current, undeclared = logins(), login("other")
    step("the standby warns")

    SHOP.change(running=False)
    wait_for("the loss of the site", lambda: not SHOP.pods())
    STANDBY.annotate("promote=forced")
    STANDBY.wait_for_condition("Serving")
    STANDBY.wait_for_status(says="outdated passwords: write", users="Ready")
    assert [STANDBY.sql("SELECT 1", account) for account in current] == ["1"] * 4
    assert all(error_of(lambda old=old: STANDBY.sql("SELECT 1", old)) for old in [*retired, undeclared])
    step("the promotion has kept the passwords, and locked a user that this site does not declare")

    STANDBY.annotate("new-passwords=24h")
    STANDBY.wait_for_status(passwords_says="old ones are valid", says="^(?!.*outdated)")
    for name in ("user-blog", "app"):
        assert wait_for_success("a new password", lambda name=name: STANDBY.sql("SELECT 1", STANDBY.login(name)), 60) == "1"
    assert [STANDBY.sql("SELECT 1", account) for account in current] == ["1"] * 4
