"""A Database's Services are created with their templates, because a cloud's webhook looks only at a new Service."""

import subprocess

from commands import wait_for
from database import Database
from kubernetes import PROD, assert_no_secret_shown, install_regent

SHOP = Database()
NAMES = ["shop-member-0", "shop-primary", "shop-proxy", "shop-replicas"]
WATCHED = 'jsonpath={.type} {.object.metadata.name} {.object.spec.type}{"\\n"}'
TEMPLATE = {"type": "LoadBalancer", "annotations": {"example.org/internal": "true"}, "loadBalancerSourceRanges": ["10.0.0.0/8"]}


def types(names):
    return {name: PROD.field(f"service/{name}", ".spec.type") for name in names}


def test_services():
    install_regent(databases={"enabled": True})
    PROD.create()
    watch = PROD.command("get", "services", "--watch", "--output-watch-events", "-o", WATCHED)
    with subprocess.Popen(watch, stdout=subprocess.PIPE, text=True) as events:
        try:
            services = dict.fromkeys(["primary", "replicas", "proxy", "members"], TEMPLATE)
            SHOP.create(members=1, backup={"store": "none"}, proxy={}, services=services).wait_until_ready()
        finally:
            events.terminate()
        added = dict(line.split()[1:] for line in events.stdout if line.startswith("ADDED"))
    assert {name: added[name] for name in NAMES} == types(NAMES) == dict.fromkeys(NAMES, "LoadBalancer")
    assert SHOP.sql("SELECT 1") == "1"
    SHOP.change(services=None)
    wait_for("the defaults", lambda: types(NAMES[1:]) == dict.fromkeys(NAMES[1:], "ClusterIP"), 60)
    SHOP.wait_until_ready()
    assert SHOP.sql("SELECT 1") == "1"
    assert_no_secret_shown(PROD)
    SHOP.delete()
    wait_for("the deletion", lambda: not PROD.get("services")["items"], 120)
