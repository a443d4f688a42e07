"""A Database's namespace is deleted, and its manifest is applied again."""

from commands import error_of, step, wait_for, wait_for_success
from database import Database
from kubernetes import PROD, SYSTEM, install_regent, provision
from statefulset import COUNT_ORDERS, CREATE_ORDERS, recovery_target
from test_users import SHOP, is_denied, login

STORE = "s3://backups/loss"
READER = {"name": "reports", "grants": [{"database": "app", "access": "read"}]}
MANIFEST = {"members": 1, "protected": True, "users": [READER], "backup": {"store": STORE, "secret": "keys"}}


def apply(**changes):
    if not SYSTEM.exists(f"namespace/{PROD.name}"):
        PROD.create().add_s3_keys()
    SHOP.create(**MANIFEST | changes)


def lose_namespace():
    SHOP.wait_until_archived(recovery_target())
    SHOP.change(protected=False)
    wait_for_success("the deletion", lambda: SYSTEM.kubectl("delete", "namespace", PROD.name, "--wait=false"), 30)
    PROD.kubectl("delete", "pods", "--all", "--now", "--wait=false")
    SYSTEM.kubectl("delete", "namespace", PROD.name, "--ignore-not-found", "--timeout=300s")
    provision("volumes.sh", "reset")


def test_manifest_never_starts_empty_over_lost_data():
    install_regent(databases={"enabled": True})
    apply(ifBackupsExist="Restore", users=[READER, READER | {"name": "contractor"}])
    SHOP.wait_until_ready()
    SHOP.wait_until_restorable()
    SHOP.sql(f"{CREATE_ORDERS}; INSERT INTO orders VALUES (1), (2)")
    old_logins = [login("reports"), login("contractor"), *(SHOP.login(name) for name in ("app", "owner", "read"))]
    assert "its database shop is protected" in error_of(lambda: SYSTEM.kubectl("delete", "namespace", PROD.name))
    assert "Prune=false" in PROD.get("pvc/data-shop-0")["metadata"]["annotations"]["argocd.argoproj.io/sync-options"]
    assert "INSERT" in wait_for("the search", lambda: SHOP.ctl("changes", "--kind=insert", "--min-rows=2").partition("CHANGE")[2])
    step("without backups, Restore has started empty")

    lose_namespace()
    apply()
    SHOP.wait_until_stalled("backups of an earlier database.*ifBackupsExist")
    # A Database that never started is no reason to discard its predecessor's data.
    SHOP.change(protected=False)
    SHOP.delete()
    wait_for("the pod's end", lambda: not SHOP.pods())
    PROD.kubectl("delete", "pvc/data-shop-0", "secret/shop-regent", "configmap/shop-regent")
    apply()
    SHOP.wait_until_stalled("backups of an earlier database.*ifBackupsExist")
    step("the Database has stalled")

    SHOP.change(ifBackupsExist="Restore")
    SHOP.wait_for_condition("Ready", 480)
    for account in (login("reports"), *(SHOP.login(name) for name in ("app", "owner", "read"))):
        assert wait_for_success("a current password", lambda account=account: SHOP.sql(COUNT_ORDERS, account), 60) == "2"
    assert [old.user for old in old_logins if not is_denied("SELECT 1", old)] == []
    step("the data are back, and only the Secrets' passwords work")

    SHOP.wait_until_restorable()
    reports = login("reports")
    SHOP.change(protected=False)
    SHOP.delete()
    wait_for("the pod's end", lambda: not SHOP.pods() and not PROD.exists("secret/shop-user-reports"))
    apply(version=PROD.get("pvc/data-shop-0")["metadata"]["annotations"]["regent.dev/data"].split()[1], protected=False)
    SHOP.wait_until_ready()
    SHOP.wait_for_status(users="Ready")
    assert SHOP.sql(COUNT_ORDERS, login("reports")) == "2"
    assert SHOP.sql(COUNT_ORDERS, reports) == "2"
    step("on retained volumes, the earlier password has a day")

    SHOP.delete()
    wait_for("the pod's end", lambda: not SHOP.pods())
    PROD.kubectl("delete", "pvc/data-shop-0", "secret/shop-regent", "configmap/shop-regent")
    provision("volumes.sh", "reset")
    apply(protected=False)
    SHOP.wait_until_ready()
    assert "orders" in error_of(lambda: SHOP.sql(COUNT_ORDERS))
    SHOP.wait_until_restorable()
    copy = Database("copy").create(members=1, **{"from": {"store": f"{STORE}/prod/shop", "secret": "keys"}})
    copy.wait_until_stalled("founding=ID")
    step("a deliberate deletion allows an empty start, and a restore then asks which history is meant")
