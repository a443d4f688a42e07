"""Two database pods and a witness."""

import json

from commands import error_of, step, wait_for, wait_for_answer
from database import Database, is_true
from kubernetes import ENGINE, PROD, helm, install_regent, node_lost
from statefulset import CREATE_ORDERS, StatefulSet, recovery_target
from workload import Writer

WITNESS = "shop-witness-0"


def voters(shop):
    return {member["name"]: member["id"] for member in shop.ctl_json("list")["members"] if not member["standing"]}


def drains():
    return PROD.field("pdb/shop-regent", ".status.disruptionsAllowed")


def wait_until_redundant(shop):
    wait_for("a synchronous replica", lambda: shop.ctl_json("list")["sync"]["mode"] == "sync", pause=1)
    shop.wait_for_members(2)
    wait_for_answer(["shop-0", "shop-1", WITNESS], lambda: sorted(voters(shop)))
    wait_for_answer("1", drains)


def pod_of(role):
    pods = wait_for(f"a {role}", lambda: PROD.get("pods", f"--selector=regent.dev/role={role}")["items"], pause=1)
    return pods[0]["metadata"]["name"]


def create(**spec):
    install_regent(databases={"enabled": True})
    PROD.create().add_s3_keys()
    PROD.kubectl("label", "namespace", PROD.name, "pod-security.kubernetes.io/enforce=restricted")
    return Database().create(members=2, **spec)


def test_loss_of_each_node():
    shop = create(witness={"nodeSelector": {"size": "misspelled"}}, backup={"store": "none"})
    shop.wait_for_status(says="witness does not vote.*cannot be scheduled")
    shop.change(witness={"nodeSelector": None})
    shop.wait_until_ready()
    assert len({pod["spec"]["nodeName"] for pod in shop.pods()}) == 3
    assert PROD.field("endpoints/shop-replicas", ".subsets[*].addresses[*].ip")
    assert shop.status()["copies"] == "2/2" and is_true(shop.status(), "Redundant")
    shop.sql(Writer.TABLE)
    with shop.writing() as writer:
        for role in ("primary", "witness", "replica"):
            wait_until_redundant(shop)
            with node_lost(pod_of(role)):
                writer.disconnect()
                # This takes longer than a lease, so the next write proves that two votes renew it.
                wait_for_answer("2", lambda: PROD.field("pdb/shop-regent", ".status.currentHealthy"))
                assert drains() == "0"
                writer.report_gap(f"the {role}'s node is lost")
        wait_until_redundant(shop)


def test_life_cycle():
    shop = create(witness={}, backup={"store": "s3://backups/witness", "secret": "keys"})
    shop.wait_until_ready()
    members = voters(shop)
    shop.sql(f"{Writer.TABLE}; {CREATE_ORDERS}; INSERT INTO orders VALUES (1)")
    before = {pod["metadata"]["uid"] for pod in shop.pods()}
    with shop.writing() as writer:
        shop.change(cpu="210m", witness={"tolerations": [{"key": "small", "operator": "Exists"}]})
        shop.wait_until_ready()
        writer.report_gap("all three pods are replaced")
    assert not before & {pod["metadata"]["uid"] for pod in shop.pods()}

    shop.wait_until_restorable()
    target = recovery_target()
    shop.sql("DROP TABLE orders")
    shop.wait_until_archived(target)
    with node_lost(pod_of("replica")):
        wait_for_answer("2", lambda: PROD.field("pdb/shop-regent", ".status.currentHealthy"))
        shop.change(restoreTo=target)
        shop.wait_for_status(300, restore_says="^the database now has")
    shop.wait_until_ready()
    shop.wait_for_orders(1)
    shop.change(restoreTo="done")
    shop.wait_until_ready()
    step("restored in place while a node was lost")

    shop.change(running=False)
    wait_for("the stop", lambda: not shop.pods(), pause=1)
    shop.change(running=True)
    shop.wait_until_ready()
    assert voters(shop) == members
    step("stopped and started")

    assert "third member" in error_of(lambda: shop.change(witness=None))
    shop.change(members=3, witness=None)
    shop.wait_until_ready()
    assert sorted(voters(shop)) == ["shop-0", "shop-1", "shop-2"]
    assert len({pod["spec"]["nodeName"] for pod in shop.pods()}) == 3
    step("a third member has replaced the witness")
    shop.change(members=2, witness={})
    wait_until_redundant(shop)
    shop.wait_for_orders(1)
    shop.delete()
    wait_for("the garbage collector", lambda: not PROD.get("statefulsets,pods")["items"], pause=1)
    assert PROD.exists(f"pvc/regent-raft-{WITNESS}")


def test_chart():
    install_regent()
    helm(PROD, "shop", "regent-database", engine=ENGINE, replicas=2, witness={"enabled": True})
    shop = StatefulSet()
    wait_until_redundant(shop)
    shop.sql(f"{CREATE_ORDERS}; INSERT INTO orders VALUES (1)")
    first = voters(shop)[WITNESS]
    PROD.kubectl("delete", f"pvc/regent-raft-{WITNESS}", f"pod/{WITNESS}", "--timeout=120s")
    wait_for("a new witness", lambda: voters(shop).get(WITNESS, first) != first, pause=1)
    wait_until_redundant(shop)
    step("a witness that lost its volume has joined again")
    with node_lost("shop-0"):
        status = ("exec", WITNESS, "--", "/regentctl", "list", "-o", "json")
        wait_for("the failover", lambda: json.loads(PROD.kubectl(*status))["primary"] not in (1, None), pause=1)
        shop.wait_for_orders(1, pod="shop-1")
        shop.sql("INSERT INTO orders VALUES (2)", pod="shop-1")
