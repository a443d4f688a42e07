"""PITR in place, without the controller, while the container that restores is killed."""

from commands import error_of, step, wait_for
from kubernetes import PROD, SYSTEM, install_regent
from statefulset import CREATE_ORDERS, install_chart, recovery_target


def kill_archiver(pod):
    # Without the controller a deleted pod would not return, so only the container ends. That also ends this command.
    error_of(lambda: PROD.kubectl("exec", pod, "-c", "regent-archive", "--", "sh", "-c", "kill -KILL -1; kill -TERM 1"))
    restarts = '.status.initContainerStatuses[?(@.name=="regent-archive")].restartCount'
    wait_for("the container to restart", lambda: int(PROD.field(f"pod/{pod}", restarts)), 60)


def test_restore_and_undo(request):
    install_regent()
    PROD.create().add_s3_keys()
    shop = install_chart(backup={"store": "s3://backups/restore", "secret": "keys", "intervalSeconds": 1})
    shop.sql(f"{CREATE_ORDERS}; INSERT INTO orders VALUES (1), (2), (3), (4)")
    shop.wait_until_restorable()
    target = recovery_target()
    shop.sql("INSERT INTO orders VALUES (5); DROP TABLE orders")
    SYSTEM.kubectl("scale", "deployment/regent", "--replicas=0")
    request.addfinalizer(lambda: SYSTEM.kubectl("scale", "deployment/regent", "--replicas=1"))
    shop.wait_until_archived(target)
    step("a table is dropped, and the controller is down")

    shop.ctl("restore", "--at", target, "--member", "shop-2", "--yes", "--no-wait")
    kill_archiver("shop-2")
    wait_for("the restore", lambda: shop.ctl_json("restore", "--status")["over"], pause=1)
    assert shop.ctl_json("restore", "--status")["error"] == ""
    shop.wait_for_orders(4)
    shop.wait_for_members(3)
    step("restored in place")

    shop.ctl("restore", "--undo", "--yes")
    shop.wait_until_orders_are_dropped()
    shop.ctl("restore", "--done", "--yes")
    shop.wait_for_members(3)
    step("rolled back")
