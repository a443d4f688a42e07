"""A Database reports each obstacle with its remedy, and recovers once it is removed."""

from commands import error_of, step, wait_for, wait_for_success
from database import Database
from kubernetes import POSTGRES, PROD, install_regent, node_lost, server_image
from statefulset import COUNT_ORDERS, CREATE_ORDERS

NO_BACKUPS = {"store": "none"}
NEEDS_RESTART = "max_connections" if POSTGRES else "back_log"


def missing_schema_and_image():
    version = server_image().split(":")[1]
    shop = Database().create(version=f"{version}.1", firstSchema="tables", backup=NO_BACKUPS)
    shop.wait_for_status(says="no ConfigMap tables")
    PROD.apply("v1", "ConfigMap", "tables", data={"orders.sql": f"{CREATE_ORDERS}; INSERT INTO orders VALUES (1), (2);"})
    shop.wait_for_status(says="ErrImagePull|ImagePullBackOff|ErrImageNeverPull")
    shop.change(version=version)
    shop.wait_for_orders(2)
    shop.wait_for_condition("Settled")
    step("a missing schema and a missing image")
    return shop


def full_quotas(shop):
    PROD.kubectl("create", "quota", "full", "--hard=pods=3")
    shop.change(members=4)
    shop.wait_for_status(60, says="exceeded quota: full.*larger quota")
    assert shop.sql(COUNT_ORDERS) == "2"
    shop.change(members=3)
    shop.wait_for_condition("Settled", 60)
    PROD.kubectl("delete", "quota/full")
    PROD.kubectl("create", "quota", "one", "--hard=count/databases.regent.dev=1")
    wait_for("a refusal", lambda: "exceeded quota: one" in error_of(lambda: Database("more").create("--dry-run=server")), 90, 1)
    PROD.kubectl("delete", "quota/one")
    step("full quotas")


def deletion_during_creation():
    late = Database("late").create(backup=NO_BACKUPS)
    wait_for("its StatefulSet", lambda: PROD.exists("statefulset/late"), 30)
    late.delete()
    wait_for("its pods to end", lambda: not late.pods(), pause=1)
    step("deletion during creation")


def foreign_volume():
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    PROD.apply("v1", "PersistentVolumeClaim", "data-theirs-0", spec=claim)
    theirs = Database("theirs").create(backup=NO_BACKUPS)
    theirs.wait_for_status(60, says="PersistentVolumeClaim data-theirs-0", conditions="NameTaken")
    assert not theirs.pods()
    step("a foreign volume")


def write(shop, order):
    wait_for_success("a write", lambda: shop.sql(f"DELETE FROM orders WHERE id = {order}; INSERT INTO orders VALUES ({order})"))


def node_loss_during_a_rollout(shop):
    shop.change(settings={NEEDS_RESTART: "150"})
    shop.wait_for_status(says="updated first|started or replaced")
    # The last pod is replaced first, and by then the primary is the first pod.
    with node_lost("shop-1"):
        write(shop, 3)
    shop.wait_for_condition("Settled", 600)
    shop.wait_for_condition("Redundant")
    assert shop.sql(COUNT_ORDERS) == "3"
    step("node loss during a rollout")


def node_loss_before_a_rollout(shop):
    with node_lost("shop-0"):
        shop.wait_for_status(copies="2/3")
        shop.change(settings={NEEDS_RESTART: "160"})
        shop.wait_for_status(says="shop-0", conditions="WaitsForCopies")
        write(shop, 4)
    shop.wait_for_condition("Settled", 600)
    shop.wait_for_orders(4)
    step("node loss before a rollout")


def test_obstacles():
    install_regent(databases={"enabled": True})
    PROD.create()
    shop = missing_schema_and_image()
    full_quotas(shop)
    deletion_during_creation()
    foreign_volume()
    node_loss_during_a_rollout(shop)
    node_loss_before_a_rollout(shop)
