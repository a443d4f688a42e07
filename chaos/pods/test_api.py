"""Creates and operates a Database through the HTTP API, with curl and a tenant's token."""

import json
import re

import pytest
from commands import Failed, error_of, run, step, wait_for, wait_for_success
from database import SPEC, Database
from kubernetes import COPY, PROD, STATE, SYSTEM, Namespace, helm, install_regent, provision
from statefulset import COUNT_ORDERS, CREATE_ORDERS, Login, recovery_target
from workload import repeating

HOST = "regent-rest.regent-system.svc"
LOGIN_REFUSED = "(?i)access denied|authentication failed|no password"


class Api:
    def __init__(self):
        PROD.kubectl("create", "serviceaccount", "team")
        PROD.kubectl("create", "rolebinding", "team", "--clusterrole=regent-admin", "--serviceaccount=prod:team")
        (STATE / "rest.crt").write_text(SYSTEM.secret("regent-rest")["ca.crt"])
        self.curl = ["curl", "-sS", "--noproxy", "*", "-m", "20", "--fail-with-body", "--cacert", STATE / "rest.crt"]
        self.curl += ["--resolve", f"{HOST}:443:{SYSTEM.field('service/regent-rest', '.spec.clusterIP')}"]
        self.curl += ["--oauth2-bearer", PROD.kubectl("create", "token", "team")]

    def request(self, path, *options):
        return json.loads(run(*self.curl, *options, f"https://{HOST}/api/v1/databases{path}", quiet=True))

    def post(self, path, **body):
        wait_for_success(f"POST {path}", lambda: self.request(path, "--data-binary", json.dumps(body)), 30)


class ApiDatabase(Database):
    def __init__(self, api, namespace):
        super().__init__("shop", namespace)
        self.api, self.path = api, f"/{namespace.name}/shop"

    def post(self, action, **body):
        self.api.post(f"{self.path}/{action}", **body)

    def status(self):
        return self.api.request(self.path).get("status") or {}

    def login(self, account="application"):
        connection = self.api.request(f"{self.path}/connection?account={account}")
        return Login(connection["user"], connection["password"])

    def as_owner(self, text):
        return self.sql(text, self.login("owner"))


def check_privileges(shop):
    shop.sql("INSERT INTO orders VALUES (1), (2), (3)")
    with pytest.raises(Failed, match=r"denied|must be owner"):
        shop.sql("DROP TABLE orders")
    assert shop.sql(COUNT_ORDERS, shop.login("reader")) == "3"
    with pytest.raises(Failed, match=r"denied|read-only"):
        shop.sql("INSERT INTO orders VALUES (9)", shop.login("reader"))


def rotate_passwords_through_a_failover(shop):
    shop.as_owner("CREATE TABLE again (id int PRIMARY KEY)")
    old, errors = shop.login(), []
    with repeating(lambda: errors.append(error_of(lambda: shop.sql("SELECT 1", old))), lambda: 0):
        shop.post("passwords", keep="10m")
        shop.wait_for_status(60, passwords_says="^the Secrets have new passwords; the old ones are valid until")
        assert shop.login().password != old.password
        assert shop.sql("SELECT 1") == "1"
        PROD.kill_pod(shop.status()["serving"])
        wait_for_success("the new password", lambda: shop.sql("INSERT INTO again VALUES (99)"), 90)
        wait_for_success("the old password", lambda: shop.sql("SELECT 1", old), 30)
    assert "" in errors and not [error for error in errors if re.search(LOGIN_REFUSED, error)]
    shop.post("passwords", keep="now")
    shop.wait_for_status(60, passwords_says="^only the passwords in the Secrets are valid$")
    with pytest.raises(Failed):
        shop.sql("SELECT 1", old)
    step(f"rotated the passwords twice; {errors.count('')} logins with the old one, none refused")


def back_up(shop):
    def state(name):
        backups = shop.api.request(f"{shop.path}/backups")["items"]
        return next(((backup.get("status") or {}).get("state") for backup in backups if backup["name"] == name), None)

    shop.wait_for_condition("Recoverable")
    shop.post("backups", name="by-hand")
    wait_for("the backup", lambda: state("by-hand") in ("Ready", "Verified"), pause=1)
    shop.post("backups", name="noon", method="snapshot")
    wait_for("the snapshot", lambda: state("noon") in ("Taken", "Verified"), pause=1)
    step("took a backup and a snapshot")


def restore(shop):
    # Kubernetes needs 30 s to discover a new kind. A quota from before that refuses Databases for up to 5 minutes.
    helm(Namespace("default"), "copy", "regent-tenant", admin=["account:prod/team"])
    shop.sql("INSERT INTO orders VALUES (4)")
    target = recovery_target()
    shop.as_owner("DROP TABLE orders")
    shop.wait_until_archived(target)
    shop.post("restore", namespace="copy", name="shop", at=target, members=1)
    ApiDatabase(shop.api, COPY).wait_for_orders(4)
    step("restored into another namespace")

    shop.change(restoreTo=target)
    shop.wait_for_status(300, restore_over="True")
    shop.wait_for_orders(4)
    shop.wait_for_status(copies="3/3")
    shop.post("bring-back", to="done")
    shop.wait_for_status(60, restore_says="^deleting the pre-restore data")
    step("restored in place")


def change_the_primary(shop):
    before = shop.status()["serving"]
    shop.post("switchover")
    wait_for("another primary", lambda: shop.status()["serving"] not in (before, "none"), 90, pause=1)
    PROD.kill_pod(shop.status()["serving"])
    wait_for_success("a write", lambda: shop.as_owner("CREATE TABLE later (id int PRIMARY KEY)"), 90)
    step("switched over, and failed over")


def test_api():
    install_regent(databases={"enabled": True}, rest={"enabled": True, "replicaCount": 1})
    provision("csi.sh")
    PROD.create().add_s3_keys()
    shop = ApiDatabase(Api(), PROD)
    backup = {"store": "s3://backups/api", "secret": "keys"}
    shop.api.post("", namespace="prod", name="shop", storageClass="snapshots", backup=backup, **SPEC)
    step("POST accepted")
    wait_for_success("the first table", lambda: shop.as_owner(CREATE_ORDERS))
    step("first write")
    shop.wait_for_status(copies="3/3")
    check_privileges(shop)
    rotate_passwords_through_a_failover(shop)
    back_up(shop)
    restore(shop)
    change_the_primary(shop)
