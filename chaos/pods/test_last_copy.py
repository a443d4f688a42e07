"""A Database takes logical dumps, and is not stopped while its claims are being deleted."""

from commands import step, wait_for
from database import Database
from kubernetes import PROD, install_regent
from repository import Repository


def test_a_database_is_dumped_and_keeps_running_with_deleted_claims():
    install_regent(databases={"enabled": True})
    PROD.create().add_s3_keys()
    shop, repository = Database(), Repository()
    shop.create(members=1, backup={"store": repository.url, "secret": "keys", "dumpAt": "04:00", "scrubRateMB": 100})
    shop.wait_until_ready()
    wait_for("a dump", lambda: repository.names("*/dumps/*/manifest.json"), 400, pause=2)
    regent = ["exec", "shop-0", "-c", "regent-archive", "--", "/regent-bin/regent"]
    assert "CREATE DATABASE" in PROD.kubectl(*regent, "dump", "export", "--kubernetes")
    assert " 0 damaged" in PROD.kubectl(*regent, "repository", "scrub", "--kubernetes")
    step("the scheduled dump is exported and scrubbed")

    PROD.kubectl("delete", "pvc", "--all", "--wait=false")
    shop.change(running=False)
    shop.wait_for_status(says="data-shop-0", observedGeneration=PROD.field(shop.resource, ".metadata.generation"))
    assert PROD.field("statefulset/shop", ".spec.replicas") == "1" and PROD.exists("pvc/data-shop-0")
