"""A platform team follows the manual from `helm install` to a promoted standby, with a Django project as the client."""

import ipaddress
import os
import time
from functools import partial
from pathlib import Path

from commands import CHAOS, error_of, run, step, wait_for
from database import Database, is_true
from django_site import DjangoSite
from kubernetes import DR, ENGINE, POSTGRES, PROD, WEB, assert_no_secret_shown, provision, uninstall_regent
from page import Page
from statefulset import SERVER_PORT
from tenants import Issuer, enforcing_policies, restricted
from workload import repeating

NODES = str(ipaddress.ip_network(f"{os.environ['REGENT_S3_HOST']}/24", strict=False))
VALUES = {"engine: postgres": f"engine: {ENGINE}", "shop postgres": f"shop {ENGINE}", "192.0.2.0/24": NODES}
VALUES["10.0.0.0/8"] = str(ipaddress.ip_network(NODES).supernet(new_prefix=15))
PARAMETER = "lock_timeout" if POSTGRES else "lock_wait_timeout"
SHOP, STANDBY = Database(), Database(namespace=DR)
USERS, ACCESS, PODS, SITES = (Page(f"kubernetes/{name}") for name in ("users", "access", "pods", "standby"))


def install(parts):
    for image in ("django", "postgres" if POSTGRES else "mysql"):
        provision("images.sh", "load", parts / f"{image}.tar")
    uninstall_regent()
    Page("start/kubernetes").paste("Install the controller", values={"image.repository=REGISTRY/regent": "image.tag=dev"})
    Page("kubernetes/databases").paste("Enable the Database controller")
    for namespace in (PROD, WEB, DR):
        restricted(namespace)
    step("helm install and helm test")


def create(issuer):
    USERS.paste("Declare users and databases", values=VALUES)
    SHOP.wait_until_ready()
    USERS.paste("Check")
    assert len({pod["zone"] for pod in SHOP.status()["placement"]}) == 3
    assert error_of(lambda: shown_certificate(SHOP.pods()[0])), "the NetworkPolicy is not enforced"
    step("two applications have their databases")

    issuer.issue()
    ACCESS.paste("Allow other clients", "Copy a connection Secret", "Expose a Service", "Use your own certificate", values=VALUES)
    if ENGINE == "mysql":
        SHOP.change(settings={"require_secure_transport": "ON"})
    PODS.paste("Server metrics", "Volumes, variables and sidecars", values={"192.0.2.0/24": NODES})
    SHOP.wait_until_ready()
    assert PROD.field("service/shop-primary", ".spec.type") == "LoadBalancer"
    port, up = (9187, "\npg_up 1") if POSTGRES else (9104, "\nmysql_up 1")
    for pod in SHOP.pods():
        metrics = scrape(pod, port, "metrics")
        failed = [line for line in metrics.splitlines() if "collector_success{" in line and line.endswith(" 0")]
        assert up in metrics and not failed, failed
        for path in ("probe", "metrics"):
            assert "404" in error_of(partial(scrape, pod, port, f"{path}?target=127.0.0.1:1"))
    step("the pods have the certificate, the exporter and the volume")


def scrape(pod, port, path):
    return run("curl", "-fsS", "--noproxy", "*", f"http://{pod['status']['podIP']}:{port}/{path}", quiet=True)


def shown_certificate(pod):
    protocol = "postgres" if POSTGRES else "mysql"
    return run("timeout", "10", "openssl", "s_client", "-starttls", protocol, f"{pod['status']['podIP']}:{SERVER_PORT}")


def change_password(site):
    began = time.monotonic()
    USERS.paste("Change a password")
    wait_for("the new password", lambda: SHOP.login("user-blog").password == PROD.secret("blog-password")["password"], 60)
    step(f"the new password took {time.monotonic() - began:.0f} s")
    ACCESS.paste("Copy a connection Secret")
    site.restart()
    assert site.failures_during("password change") == 0


def routine_changes(site, issuer):
    before = SHOP.identity()
    renewed, began = issuer.issue(), time.monotonic()
    change_password(site)
    wait_for("the renewal", lambda: all(renewed in shown_certificate(pod) for pod in SHOP.pods()), pause=3)
    assert site.failures_during(f"certificate renewal within {time.monotonic() - began:.0f} s") == 0
    SHOP.change(settings={PARAMETER: "7777"})
    wait_for("the parameter", lambda: "7777" in SHOP.sql(f"SHOW {PARAMETER}" if POSTGRES else f"SELECT @@{PARAMETER}"))
    assert site.failures_during("parameter change") == 0

    for wrong, cause in (({"cpuLimit": "3"}, "maximum cpu"), ({"cpuLimit": "2", "settings": {"work_memm": "1"}}, "work_memm")):
        SHOP.change(**wrong)
        SHOP.wait_until_stalled(cause)
    SHOP.change(cpuLimit=None, settings={"work_memm": None})
    PROD.patch("secret/shop-tls", stringData={"tls.key": issuer.ca.with_suffix(".key").read_text()})
    SHOP.wait_until_stalled("does not fit")
    issuer.issue()
    SHOP.wait_until_ready()
    assert site.failures_during("refused changes") == 0 and SHOP.identity() == before


def fail_over_while_suspended(site):
    SHOP.change(suspend=True, running=False)
    SHOP.wait_for_status(says="suspended")
    primary = SHOP.status()["serving"]
    PROD.kubectl("exec", primary, "-c", "database", "--", "sh", "-c", "kill -KILL -1")
    SHOP.wait_for_status(serving=f"^(?!{primary}|none)")
    site.failures_during("failover")
    SHOP.change(suspend=False, running=True)
    SHOP.wait_until_ready()


def dump(file):
    values = {"blog.sql": str(file), "mysqldump": "mariadb-dump" if ENGINE == "mariadb" else "mysqldump"}
    USERS.paste("Dump a PostgreSQL database" if POSTGRES else "Dump a MySQL database", values=values)
    assert "0001_initial" in file.read_text()
    assert SHOP.sql("SELECT count(*) FROM django_session", SHOP.login("user-reports")) == "0"
    step("dumped the database")


def add_standby():
    """The standby reaches the active site through load balancer addresses, and is itself reached by its pods' names."""
    SITES.paste("Sites in two Kubernetes clusters", values=VALUES)
    SHOP.wait_until_ready()
    for index in range(3):
        # This stands in for a cloud's controller. kube-proxy then routes the address.
        ingress = {"loadBalancer": {"ingress": [{"ip": f"198.51.100.{index + 1}"}]}}
        PROD.patch(f"service/shop-member-{index}", "--subresource=status", status=ingress)
    # Such traffic arrives from a node's address, or from its bridge if the pod is on that node.
    bridges = [pod["status"]["podIP"].rsplit(".", 1)[0] + ".1/32" for pod in SHOP.pods()]
    clients = PROD.get(SHOP.resource)["spec"]["allowedClients"] + [{"ipBlock": {"cidr": cidr}} for cidr in bridges]
    kept = "".join(f"\n    - {client}".replace("'", '"') for client in clients)
    SITES.paste("Prepare the active site", values={"allowedClients:": f"allowedClients:{kept}"})
    SITES.paste("Start the standby", values=VALUES)
    STANDBY.wait_until_ready()
    assert len(STANDBY.pods()[0]["spec"]["hostAliases"]) == 3
    step("the standby replicates")
    SITES.paste("Set up the reverse direction")
    SHOP.wait_until_ready()
    SITES.paste("Check", values=VALUES)


def promote(site):
    STANDBY.annotate("promote=forced")
    STANDBY.wait_for_status(site_message="^refused")
    assert is_true(SHOP.status(), "Serving")
    site.failures_during("the standby's setup")
    SITES.paste("Planned promotion")
    STANDBY.wait_until_ready()
    site.check(lambda sql: STANDBY.sql(sql, STANDBY.login("user-blog")))
    STANDBY.sql("INSERT INTO auth_group (name) VALUES ('0')", SHOP.login("user-blog"))
    site.acknowledged[0] = time.monotonic()
    SHOP.wait_for_status(site_role="standby", copies="3/3")
    wait_for("the row", lambda: SHOP.sql("SELECT 1 FROM auth_group WHERE name = '0'", SHOP.login("user-blog"), SERVER_PORT))
    step("planned promotion")

    STANDBY.change(running=False)
    wait_for("the loss of the site", lambda: not STANDBY.pods())
    SITES.paste("Forced promotion")
    SHOP.wait_until_ready()
    site.failures_during("forced promotion of the first site")
    site.check(lambda sql: SHOP.sql(sql, SHOP.login("user-blog")))


def test_platform(tmp_path):
    parts, issuer = Path(run(CHAOS / "pods/third-party.sh", quiet=True).strip()), Issuer(tmp_path)
    with enforcing_policies(parts / "kube-router"):
        install(parts)
        create(issuer)
        site = DjangoSite(issuer.ca)
        with repeating(site.request, lambda: 0.25):
            site.failures_during("Django's first requests")
            routine_changes(site, issuer)
            fail_over_while_suspended(site)
            dump(tmp_path / "blog.sql")
            add_standby()
            promote(site)
    assert_no_secret_shown(PROD)
    for page in (ACCESS, PODS, SITES):
        page.assert_all_executed()
