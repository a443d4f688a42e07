"""A Database in a company's namespace: its labels on every object, a quota on CPU limits, and PostgreSQL's locale."""

import subprocess

from commands import wait_for_answer
from database import Database
from kubernetes import POSTGRES, PROD, install_regent

SHOP = Database()
KINDS = "statefulsets,deployments,pods,services,secrets,configmaps,serviceaccounts,roles,rolebindings,networkpolicies,pdb,pvc"
# These are written only once.
UNCHANGING = {"Secret/shop-regent", "ConfigMap/shop-regent"}
SORTED = "SELECT string_agg(word, ' ' ORDER BY word) FROM unnest('{Zebra,apple}'::text[]) word"


def without(field, key, value):
    """The Database's objects on which `key` has another value."""
    objects = [each for each in PROD.get(KINDS)["items"] if each["metadata"]["name"].removeprefix("data-").startswith("shop")]
    assert {"Deployment", "PersistentVolumeClaim", "Pod", "Role"} <= {each["kind"] for each in objects}
    return {f"{each['kind']}/{each['metadata']['name']}" for each in objects if each["metadata"].get(field, {}).get(key) != value}


def test_metadata_quota_and_locale():
    install_regent(databases={"enabled": True})
    PROD.create()
    PROD.apply("v1", "ResourceQuota", "cpu", spec={"hard": {"limits.cpu": "50", "requests.memory": "50Gi"}})
    watch = PROD.command("get", "secrets", "--watch", "--selector=!team", "--output=name")
    metadata = {"labels": {"team": "shop", "stage": "test"}, "annotations": {"example.org/owner": "Jo & 'Al' $(x)"}}
    spec = {"members": 1, "backup": {"store": "none"}, "cpuLimit": "2", "proxy": {"resources": {"limits": {"memory": "256Mi"}}}}
    with subprocess.Popen(watch, stdout=subprocess.PIPE, text=True) as unlabelled:
        try:
            SHOP.create(inheritedMetadata=metadata, **spec, **{"locale": "en-US"} if POSTGRES else {}).wait_until_ready()
        finally:
            unlabelled.terminate()
        assert "secret/shop" not in unlabelled.stdout.read()
    assert without("labels", "team", "shop") == without("annotations", "example.org/owner", "Jo & 'Al' $(x)") == set()
    assert not POSTGRES or SHOP.sql(SORTED) == "apple Zebra"

    SHOP.change(inheritedMetadata={"labels": {"app.kubernetes.io/instance": "other"}})
    SHOP.wait_until_stalled("the key app.kubernetes.io/instance is reserved")
    SHOP.change(inheritedMetadata={"labels": {"team": "sales", "stage": None, "app.kubernetes.io/instance": None}})
    wait_for_answer(UNCHANGING, lambda: without("labels", "team", "sales") | without("labels", "stage", None))
    SHOP.wait_until_ready()
    assert SHOP.sql("SELECT 1") == "1"
