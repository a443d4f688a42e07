"""Spec edits, drains and requests one after another, while the controller keeps being killed. SEED chooses their order."""

import random

from commands import error_of, step, wait_for
from database import Database
from kubernetes import POSTGRES, PROD, install_regent
from test_maintenance import MEMBERS, cordoned, nodes_by_uid, primary, wait_until_settled
from workload import Writer

NEEDS_RESTART = "max_connections" if POSTGRES else "back_log"


def operations(shop):
    return wait_for("the operations", lambda: shop.ctl_json("operations"))["operations"]


def outcomes(shop, kind):
    return [found["status"] for found in operations(shop) if found["kind"] == kind]


def rollout(shop):
    pods, earlier = nodes_by_uid(MEMBERS), len(outcomes(shop, "rollout"))
    shop.change(settings={NEEDS_RESTART: "160"})
    shop.wait_for_status(operations="rollout.* of 3 pods are current")
    wait_until_settled(shop, 3)
    wait_for("the end of the rollout", lambda: outcomes(shop, "rollout")[earlier:] == ["done"])
    assert not pods.keys() & nodes_by_uid(MEMBERS).keys()


def drain(shop):
    before = primary()
    node = PROD.field(f"pod/{before}", ".spec.nodeName")
    with cordoned(node):
        PROD.kubectl("drain", node, MEMBERS.replace("--", "--pod-"), "--delete-emptydir-data", "--timeout=300s")
        wait_for("another primary", lambda: primary() not in ("", before))


def switchover(shop):
    target = next(pod for pod in ("shop-0", "shop-1") if pod != primary())
    shop.annotate(f"switchover={target}")
    # A controller that is killed just after it has noted the request never repeats it.
    shop.wait_for_status(switchover_asked=target)


def rollout_during_a_restart(shop):
    pods = nodes_by_uid(MEMBERS)
    wait_for("the restart", lambda: "has not ended yet" in error_of(lambda: shop.ctl("restart", "--yes", "--wait=1s")))
    shop.change(cpu="210m")
    while "running" in outcomes(shop, "restart"):
        kept = nodes_by_uid(MEMBERS) == pods
        assert kept or "running" not in outcomes(shop, "restart"), "a pod was replaced during the rolling restart"
    assert outcomes(shop, "restart") == ["done"]
    wait_until_settled(shop, 3)
    assert not pods.keys() & nodes_by_uid(MEMBERS).keys()


def rollout_beyond_the_quota(shop):
    pods = nodes_by_uid(MEMBERS)
    PROD.kubectl("create", "quota", "memory", "--hard=requests.memory=100Gi")
    used = wait_for("the quota's usage", lambda: PROD.field("quota/memory", r".status.used.requests\.memory"))
    PROD.patch("quota/memory", spec={"hard": {"requests.memory": used}})
    wait_for("the quota", lambda: PROD.field("quota/memory", r".status.hard.requests\.memory") == used)
    shop.change(memory="1100Mi")
    shop.wait_for_status(says="the pods were not changed.*exceeded quota")
    assert nodes_by_uid(MEMBERS) == pods
    PROD.kubectl("delete", "quota/memory")
    shop.change(memory="1Gi")


def test_operations_with_a_killed_controller():
    install_regent(databases={"enabled": True})
    PROD.create()
    shop = Database().create(backup={"store": "none"})
    wait_until_settled(shop, 3)
    shop.sql(Writer.TABLE)
    with shop.under_stress() as writer:
        for action in random.sample(ACTIONS, len(ACTIONS)):
            action(shop)
            wait_until_settled(shop, 3)
            wait_for("the end of all operations", lambda: all(found["status"] != "running" for found in operations(shop)))
            writer.disconnect()
            writer.report_gap(action.__name__)
        wait_for("an empty list in the status", lambda: "operations" not in shop.status())
    step("no acknowledged write is lost")


ACTIONS = [rollout, drain, switchover, rollout_during_a_restart, rollout_beyond_the_quota]
