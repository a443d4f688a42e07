"""Upgrades a Database from PostgreSQL 17 to 18 under writes, rolls back, and upgrades again."""

import pytest
from commands import step, wait_for, wait_for_success
from database import Database
from kubernetes import PROD, install_regent, load_server_image
from workload import Writer

MAJOR = "SELECT current_setting('server_version_num')::int / 10000"


def wait_for_version(shop, major):
    def is_rolled_out():
        status = PROD.get("statefulset/shop")["status"]
        return status.get("updatedReplicas") == status.get("readyReplicas") == 3

    wait_for(f"a primary of version {major}", lambda: shop.sql(MAJOR) == major, 420, pause=2)
    wait_for("the rollout", is_rolled_out, 420, pause=1)
    shop.wait_for_status(420, copies="3/3", dataVersion=f"^{major}")


def confirm(shop):
    def is_finished():
        status = shop.status()
        return not status.get("upgrade") and all(condition["status"] == "True" for condition in status["conditions"])

    shop.annotate("restore=done/2")
    annotations = ".spec.template.metadata.annotations"
    wait_for("pods without the old binaries", lambda: "older-image" not in PROD.field("statefulset/shop", annotations), pause=1)
    wait_for("the end of the upgrade", is_finished, 420, pause=1)
    # The volumes are directories on this machine's disk, which may be nearly full.
    shop.wait_for_status(says="^$|^the volume of ", copies="3/3")


@pytest.mark.engines("postgres")
def test_major_upgrade():
    install_regent(databases={"enabled": True})
    load_server_image("18")
    PROD.create().add_s3_keys()
    shop = Database().create(version="17", backup={"store": "s3://backups/upgrade", "secret": "keys"})
    wait_for_success("the first table", lambda: shop.sql(Writer.TABLE))
    wait_for_version(shop, "17")
    with shop.under_stress() as writer:
        shop.change(version="18")
        shop.wait_for_status(420, says=r"regent.dev/upgrade=18(?!/)")
        assert shop.sql(MAJOR) == "17"
        writer.report_gap("rehearsed")
        shop.annotate("upgrade=18")
        wait_for_version(shop, "18")
        writer.report_gap("upgraded")

    shop.sql("INSERT INTO written VALUES (0)")
    shop.annotate("restore=undo")
    wait_for_version(shop, "17")
    assert shop.sql("SELECT count(*) FROM written WHERE n = 0") == "0"
    assert "regent.dev/restore=done" in shop.status()["says"]
    step("rolled back")

    shop.annotate("restore=done")
    shop.wait_for_status(60, says="regent.dev/upgrade=18/2")
    shop.annotate("upgrade=18/2")
    wait_for_version(shop, "18")
    confirm(shop)
    step("upgraded again, and confirmed")
