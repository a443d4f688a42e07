"""Takes volume snapshots during writes and schema changes, and creates Databases from them."""

import itertools
import time

from commands import step, wait_for, wait_for_answer, wait_for_success
from database import API, Database
from kubernetes import COPY, POSTGRES, PROD, install_regent, kill_database_controller, provision
from statefulset import recovery_target
from workload import Session, Writer, writing

ROUTINE = (
    "CREATE FUNCTION p() RETURNS int LANGUAGE sql AS 'SELECT 1'; DROP FUNCTION p"
    if POSTGRES
    else "CREATE PROCEDURE p() SELECT 1; DROP PROCEDURE p"
)
DDL = f"CREATE TABLE later (id int); DROP TABLE later; {ROUTINE}; SELECT 1;"


def newest(shop):
    return int(shop.sql("SELECT max(n) FROM written"))


def snapshot(name, **spec):
    PROD.apply(API, "Backup", name, spec={"database": "shop", "method": "snapshot", **spec})


def wait_for_state(name, *states, seconds=300):
    wait_for(f"{name} to be {states}", lambda: PROD.field(f"backup/{name}", ".status.state") in states, seconds, pause=1)


def restore(database, **origin):
    return database.create(members=1, storageClass="snapshots", **{"from": origin})


def check_rows(database, least, most, seconds=180):
    """Requires every row from the first to one between `least` and `most`, and a readable catalog."""
    query = f"""SELECT CASE WHEN count(*) = max(n) AND max(n) BETWEEN {least} AND {most}
        THEN 'complete' ELSE concat(count(*), ' up to ', max(n)) END FROM written"""
    wait_for_answer("complete", lambda: database.sql(query, database.login("app")), seconds)
    assert database.sql("SELECT count(*) FROM information_schema.routines", database.login("app")).isdigit()


def kill_during_restore(pod, after):
    started = '.status.initContainerStatuses[?(@.name=="regent-restore")].state.*.startedAt'
    wait_for("the restore to start", lambda: PROD.field(f"pod/{pod}", started), pause=0.1)
    time.sleep(after)
    PROD.kill_pod(pod)


def plain_restores(shop):
    least = newest(shop)
    snapshot("noon")
    wait_for_state("noon", "Taken", "Verified", seconds=40)
    most = newest(shop)
    step("took a snapshot")
    for database, origin in ((Database("here"), {}), (Database("shop", COPY), {"namespace": "prod"})):
        check_rows(restore(database, backup="noon", **origin), least, most, 120)
        step(f"restored it in the namespace {database.namespace.name}")
        database.delete()
    wait_for_state("noon", "Verified")


def point_in_time(shop):
    least, target, most = newest(shop), recovery_target(), newest(shop)
    shop.wait_until_archived(target)
    later = restore(Database("later"), backup="noon", at=target)
    kill_during_restore("later-0", after=3)
    check_rows(later, least, most)
    later.delete()
    step("restored it to a later point in time")


def torn_copy():
    snapshot("torn", snapshotClass="torn")
    wait_for_state("torn", "Failed")
    assert "atomically" in PROD.field("backup/torn", ".status.says")
    step("a torn snapshot is rejected")


def kills_and_deletion(shop):
    least = newest(shop)
    snapshot("killed")
    wait_for("the VolumeSnapshot", lambda: PROD.exists("volumesnapshot/killed"), 20)
    kill_database_controller()
    wait_for_state("killed", "Taken", "Verified")
    most = newest(shop)
    again = restore(Database("again"), backup="killed")
    for seconds in (0.2, 2):
        kill_during_restore("again-0", after=seconds)
    check_rows(again, least, most)
    step("snapshot and restore survive a killed controller and killed pods")

    PROD.kubectl("delete", "backup/noon")
    wait_for("the VolumeSnapshot to be deleted", lambda: not PROD.exists("volumesnapshot/noon"), 60)
    check_rows(again, least, most, seconds=0)


def test_snapshots():
    install_regent(databases={"enabled": True, "snapshotsAcrossNamespaces": True})
    provision("csi.sh")
    COPY.create()
    PROD.create().add_s3_keys()
    shop = Database().create(storageClass="snapshots", backup={"store": "s3://backups/snapshots", "secret": "keys"})
    wait_for_success("the first table", lambda: shop.sql(Writer.TABLE))
    shop.wait_for_status(copies="3/3")
    shop.wait_for_condition("Recoverable")
    with writing(lambda: shop.client(shop.login("app")), shop.sql), Session(shop.client, itertools.repeat(DDL), 0.5).running():
        step("three members under writes")
        plain_restores(shop)
        point_in_time(shop)
        torn_copy()
        kills_and_deletion(shop)
