"""An in-place restore of a Database brings back no account, grant or password that was revoked after its target."""

from commands import step, wait_for, wait_for_success
from kubernetes import PROD, install_regent
from statefulset import COUNT_ORDERS, CREATE_ORDERS, recovery_target
from test_users import SHOP, apply, is_denied, login


def user(name, access):
    return {"name": name, "grants": [{"database": "app", "access": access}]}


def test_revocations_outlast_a_restore():
    install_regent(databases={"enabled": True})
    PROD.create().add_s3_keys()
    users = [user("kept", "read"), user("lowered", "write"), user("contractor", "write")]
    SHOP.create(members=1, administrator=True, users=users, backup={"store": "s3://backups/accounts", "secret": "keys"})
    SHOP.wait_until_ready()
    SHOP.wait_until_restorable()
    SHOP.sql(f"{CREATE_ORDERS}; INSERT INTO orders VALUES (1)")
    revoked = [login(name) for name in ("kept", "contractor", "admin")] + [SHOP.login(name) for name in ("app", "owner", "read")]
    target = recovery_target()

    apply(administrator=False, users=[user("kept", "read"), user("lowered", "read")])
    SHOP.annotate("new-passwords=now")
    wait_for("the rotation", lambda: login("kept") != revoked[0] and all(is_denied("SELECT 1", old) for old in revoked), 120)
    SHOP.wait_for_status(passwords_says="only the passwords in the Secrets")
    SHOP.sql("INSERT INTO orders VALUES (2)")
    SHOP.wait_until_archived(target)
    step("accounts, a grant and all passwords are revoked")

    # The controller must have no part in it, because clients connect before it can act.
    SHOP.change(suspend=True)
    SHOP.ctl("restore", "--at", target, "--yes")
    assert wait_for_success("a current password", lambda: SHOP.sql(COUNT_ORDERS, login("kept")), 60) == "1"
    assert [SHOP.sql(COUNT_ORDERS, SHOP.login(name)) for name in ("app", "owner", "read")] == ["1"] * 3
    assert [old.user for old in [*revoked, login("lowered")] if not is_denied("SELECT 1", old)] == []

    apply(suspend=None)
    assert wait_for_success("the lowered grant", lambda: SHOP.sql(COUNT_ORDERS, login("lowered")), 120) == "1"
    assert is_denied("DELETE FROM orders", login("lowered"))
    assert [old.user for old in revoked if not is_denied("SELECT 1", old)] == []
    step("the restore has brought none of them back")
