"""A Database applies reloadable parameters without restarting a pod."""

from commands import step, wait_for
from database import Database
from kubernetes import POSTGRES, PROD, install_regent
from statefulset import SERVER_PORT

RELOADABLE, NEEDS_RESTART = ("lock_timeout", "max_files_per_process") if POSTGRES else ("lock_wait_timeout", "back_log")
UNIT = "ms" if POSTGRES else ""


def running(shop, name):
    query = f"SHOW {name}" if POSTGRES else f"SELECT @@GLOBAL.{name}"
    return {shop.sql(query, port=SERVER_PORT, pod=f"shop-{index}").strip().removesuffix(UNIT) for index in range(3)}


def servers(shop):
    return {(pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]) for pod in shop.pods()}


def test_parameters():
    install_regent(databases={"enabled": True})
    PROD.create()
    shop = Database().create(backup={"store": "none"})
    shop.wait_for_condition("Redundant", 480)
    shop.wait_for_condition("Settled")
    before, epoch, default = servers(shop), shop.ctl_json("list")["epoch"], running(shop, RELOADABLE)

    for value, expected in (("777", {"777"}), (None, default), ("888", {"888"})):
        shop.change(settings={RELOADABLE: value})
        wait_for(f"{RELOADABLE} = {value}", lambda expected=expected: running(shop, RELOADABLE) == expected)
    shop.change(settings={"work_memm": "1"})
    shop.wait_for_status(says="work_memm")
    shop.change(settings={"work_memm": None})
    shop.wait_for_condition("Settled")
    assert (servers(shop), shop.ctl_json("list")["epoch"]) == (before, epoch)
    step("reloadable and misspelt parameters restart nothing")

    shop.ctl("restart", "--yes")
    assert (servers(shop), shop.ctl_json("list")["epoch"], running(shop, RELOADABLE)) == (before, epoch + 1, {"888"})
    step("a rolling restart keeps the pods")

    shop.change(settings={RELOADABLE: "999", NEEDS_RESTART: "111"})
    wait_for("the rollout", lambda: running(shop, NEEDS_RESTART) == {"111"}, 480, pause=3)
    assert running(shop, RELOADABLE) == {"999"}
    step("a parameter that needs a restart")
