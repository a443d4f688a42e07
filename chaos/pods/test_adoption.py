"""Adopts a server in a pod, backs it up, restores it in place and as a new cluster, and rolls the adoption back."""

from commands import error_of, step, wait_for, wait_for_success
from kubernetes import ENGINE, POSTGRES, PROD, install_regent
from statefulset import CREATE_ORDERS, SERVER_PORT, recovery_target
from unmanaged import INJECT, OPTIONS, Unmanaged

ADOPT = {"regent.dev/existing-data": "adopt"}
BACKUPS = {"regent.dev/backup-store": "s3://backups/kube", "regent.dev/backup-secret": "keys", "regent.dev/backup-interval": "1"}
# A mounted configuration file, as the pages of the official images show it.
MOUNTED = ["-c", "config_file=/etc/settings/postgresql.conf"] if POSTGRES else ["--defaults-extra-file=/etc/settings/my.cnf"]
MOUNTED_VALUE = "SELECT setting FROM pg_settings WHERE name = 'lock_timeout'" if POSTGRES else "SELECT @@GLOBAL.wait_timeout"


def refuse_myisam_table(old):
    old.superuser("CREATE TABLE shop.log (id int) ENGINE=MyISAM")
    old.change_template(labels=INJECT, annotations=ADOPT)
    messages = ".status.initContainerStatuses..terminated.message"
    wait_for("a refusal that names the table", lambda: "shop.log" in PROD.field("pod/old-0", messages), 120, pause=1)
    assert "AdoptionFailed" in PROD.kubectl("get", "events")
    old.change_template(labels=dict.fromkeys(INJECT), annotations=dict.fromkeys(ADOPT))
    PROD.kubectl("delete", "pod/old-0", "--wait=false")
    old.wait_for_orders(3, SERVER_PORT)
    old.superuser("DROP TABLE shop.log")
    step("a MyISAM table is refused")


def leave_a_replica_volume(old):
    old.scale(2)
    old.prepare_server("old-1")
    old.superuser("GRANT REPLICATION SLAVE ON *.* TO app@'%'")
    source = PROD.field("pod/old-0", ".status.podIP")
    replicate = f"""SET GLOBAL server_id = 2; CHANGE REPLICATION SOURCE TO SOURCE_HOST='{source}',
        SOURCE_USER='app', SOURCE_PASSWORD='app-secret', SOURCE_AUTO_POSITION=1, GET_SOURCE_PUBLIC_KEY=1; START REPLICA"""
    old.superuser(replicate, "old-1")
    old.wait_for_orders(3, SERVER_PORT, "old-1")
    old.scale(1)
    PROD.kubectl("wait", "--for=delete", "pod/old-1", "--timeout=60s")


def adopt(old):
    old.change_template(labels=INJECT, annotations=ADOPT | BACKUPS)
    old.wait_for_orders(3)
    hint = "check that the Secret exists"
    wait_for("a hint at the missing Secret", lambda: hint in error_of(lambda: old.ctl("backup", "status")), 60, pause=1)
    PROD.add_s3_keys()
    old.scale(3)
    old.wait_for_members(3)
    if ENGINE == "mysql":
        assert "before-regent" in PROD.kubectl("logs", "old-1", "-c", "regent-adopt")
    assert old.sql(MOUNTED_VALUE, port=SERVER_PORT, pod="old-2") == "7777"
    step("adopted, and scaled to three members")


def back_up(old):
    old.wait_until_restorable()
    # Refused while the first backup runs.
    wait_for_success("a backup on request", lambda: old.ctl("backup", "now"), 120)
    wait_for("two base backups", lambda: len(old.ctl_json("backup", "list")["bases"]) >= 2, 120, pause=1)
    step("backed up twice")


def restore(old):
    old.sql("INSERT INTO orders VALUES (4)")
    target = recovery_target()
    old.sql("INSERT INTO orders VALUES (5); DROP TABLE orders")
    old.wait_until_archived(target)
    old.ctl("restore", "--at", target, "--yes")
    old.wait_for_orders(4)
    old.wait_for_members(3)
    old.ctl("restore", "--undo", "--yes")
    old.wait_until_orders_are_dropped()
    old.wait_for_members(3)
    old.ctl("restore", "--done", "--yes")
    step("restored in place, and rolled back")

    origin = {"regent.dev/from": f"s3://backups/kube/prod/old?at={target}", "regent.dev/from-secret": "keys"}
    Unmanaged("new").create(inject=origin).wait_for_orders(4)
    PROD.kubectl("delete", "statefulset/new")
    step("restored as a new cluster")


def roll_back(old):
    def init_containers():
        return PROD.field("pod/old-0", ".spec.initContainers[*].name")

    old.sql(f"{CREATE_ORDERS}; INSERT INTO orders VALUES (7)")
    if [member["name"] for member in old.ctl_json("list")["members"] if member["role"] == "primary"] != ["old-0"]:
        old.ctl("switchover", "--to", "old-0", "--yes")
    old.scale(1)
    old.wait_for_members(1)
    old.change_template(annotations={"regent.dev/existing-data": "return"})
    wait_for("the pod that returns the data", lambda: "regent-return" in init_containers(), pause=1)
    old.wait_for_orders(1, SERVER_PORT)
    old.change_template(labels=dict.fromkeys(INJECT), annotations=None)
    wait_for("a pod without Regent", lambda: init_containers() == "first", pause=1)
    old.wait_for_orders(1, SERVER_PORT)
    step("the adoption is rolled back")


def test_adoption_and_backups():
    install_regent()
    PROD.create()
    old = Unmanaged("old").create([*MOUNTED, *OPTIONS], servers=2 if ENGINE == "mysql" else 1)
    old.load_three_orders()
    if ENGINE == "mysql":
        refuse_myisam_table(old)
        leave_a_replica_volume(old)
    adopt(old)
    back_up(old)
    restore(old)
    roll_back(old)
