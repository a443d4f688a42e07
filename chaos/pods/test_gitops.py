"""A Database as Flux and Argo CD see it, and its backups to a private object store or a volume."""

import json
import os
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest
from commands import CHAOS, run, step, wait_for, wait_for_answer
from database import API, Database
from kubernetes import CHARTS, ENGINE, PROD, STATE, SYSTEM, install_regent
from statefulset import CREATE_ORDERS, recovery_target

HEALTHY, PROGRESSING, FAILED = "Current Healthy", "InProgress Progressing", "Failed Degraded"


@pytest.fixture(scope="module")
def health(tmp_path_factory):
    """The verdicts of kstatus and of the Argo CD health check."""
    judge = tmp_path_factory.mktemp("health") / "health"
    run("go", "-C", CHAOS / "pods/health", "build", "-trimpath", "-buildvcs=false", "-o", judge, env={"CGO_ENABLED": "0"})
    return lambda resource: run(judge, CHARTS / "regent/files/argocd-health.lua", stdin=json.dumps(PROD.get(resource))).strip()


@pytest.fixture
def private_store(tmp_path):
    """Puts TLS in front of the S3 server, points the Secret `keys` at it, and yields the CA."""
    run(CHAOS / "install.sh", "socat")
    host, ca, server = os.environ["REGENT_S3_HOST"], tmp_path / "ca", tmp_path / "server"
    leaf = ["-CA", ca, "-CAkey", f"{ca}.key", "-addext", f"subjectAltName=IP:{host}", "-addext", "basicConstraints=CA:FALSE"]
    for file, more in ((ca, []), (server, leaf)):
        run("openssl", "req", "-x509", "-noenc", "-subj", f"/CN={file.name}", "-keyout", f"{file}.key", "-out", file, *more)
    with socket.create_server((host, 0)) as free:
        port = free.getsockname()[1]
    PROD.create().add_s3_keys()
    plain = PROD.secret("keys")["aws_endpoint"].removeprefix("http://")
    PROD.patch("secret/keys", stringData={"aws_endpoint": f"https://{host}:{port}"})
    listen = f"OPENSSL-LISTEN:{port},bind={host},fork,verify=0,cert={server},key={server}.key"
    with subprocess.Popen(["socat", listen, f"TCP:{plain}"], stderr=subprocess.DEVNULL) as proxy:
        yield ca.read_text()
        proxy.terminate()


def shared_claim(name):
    """The nodes share the machine's file system, so a hostPath volume is ReadWriteMany."""
    folder = Path(tempfile.mkdtemp(dir=STATE))
    folder.chmod(0o777)
    volume = folder.name.encode().hex()
    both, size = {"accessModes": ["ReadWriteMany"], "storageClassName": ""}, {"storage": "1Gi"}
    PROD.apply("v1", "PersistentVolume", volume, spec=both | {"capacity": size, "hostPath": {"path": str(folder)}})
    PROD.apply("v1", "PersistentVolumeClaim", name, spec=both | {"resources": {"requests": size}, "volumeName": volume})
    return folder


def test_health_identity_and_private_ca(health, private_store):
    install_regent(databases={"enabled": True})
    SYSTEM.kubectl("scale", "deployment/regent-databases", "--replicas=0")
    wait_for("the stop", lambda: not SYSTEM.get("pods", "--selector=app.kubernetes.io/component=databases")["items"])
    shop = Database().create(members=1, backup={"store": "s3://backups/private", "secret": "keys"})
    PROD.apply(API, "Backup", "first", spec={"database": "shop"})
    assert health(shop.resource) == health("backup/first") == PROGRESSING
    SYSTEM.kubectl("scale", "deployment/regent-databases", "--replicas=1")
    wait_for_answer(HEALTHY, lambda: health(shop.resource))
    shop.sql(CREATE_ORDERS)
    step("a new Database is healthy only once it serves")

    wait_for("the unknown CA", lambda: "certificate" in PROD.kubectl("logs", "shop-0", "-c", "regent-archive"), pause=2)
    assert health("backup/first") == PROGRESSING
    PROD.patch("secret/keys", stringData={"ca.crt": private_store})
    identity = {"azure.workload.identity/client-id": "1234"}
    shop.change(serviceAccount={"annotations": identity})
    assert health(shop.resource) == PROGRESSING
    wait_for_answer(HEALTHY, lambda: health(shop.resource))
    assert identity.items() <= PROD.get("serviceaccount/shop")["metadata"]["annotations"].items()
    assert shop.pods()[0]["metadata"]["labels"]["azure.workload.identity/use"] == "true"
    wait_for_answer(HEALTHY, lambda: health("backup/first"), 420)
    step("the pod has its identity, and the private store has a backup")

    shop.change(version="5.0")
    wait_for_answer(FAILED, lambda: health(shop.resource))
    shop.change(version=None, running=False)
    wait_for_answer(HEALTHY, lambda: health(shop.resource))
    assert not shop.pods()


def test_volume_as_repository(health):
    install_regent(databases={"enabled": True})
    PROD.create()
    tuning = {"fullEveryDays": 7, "threads": 2, "maxRateMB": 200, "replayCacheMB": 64, "cpu": "2"}
    shop = Database().create(members=1, backup={"claim": "backups", "scratch": {"storage": "1Gi"}, **tuning})
    wait_for_answer(FAILED, lambda: health(shop.resource))
    assert "PersistentVolumeClaim backups" in shop.status()["says"] and not PROD.exists("statefulset/shop")
    repository = shared_claim("backups")
    shop.wait_until_ready()
    shop.sql(f"{CREATE_ORDERS}; INSERT INTO orders VALUES (1), (2)")
    shop.wait_until_restorable()
    assert (repository / "prod/shop").is_dir()
    volume = PROD.field("pvc/shop-0-regent-scratch", ".spec.volumeName")
    scratch = Path(PROD.field(f"pv/{volume}", ".spec.local.path"))
    PROD.apply(API, "Backup", "second", spec={"database": "shop"})
    wait_for("a copy on the scratch volume", lambda: any("app" in dirs or "base" in dirs for _, dirs, _ in os.walk(scratch)))
    target = recovery_target()
    shop.sql("DROP TABLE orders")
    shop.wait_until_archived(target)
    step("the volume has a backup")

    other = shared_claim("other")
    backup = {"claim": "other", "method": "copy" if ENGINE == "mysql" else "stream"}
    clone = Database("clone").create(members=1, backup=backup, **{"from": {"database": "shop", "at": target}})
    clone.wait_until_ready()
    clone.wait_for_orders(2)
    clone.wait_until_restorable()
    assert (other / "prod/clone").is_dir() and not (repository / "prod/clone").exists()
    step("a clone reads one volume and writes to another")

    clone.delete()
    shop.delete()
    source = {"store": f"file:///backups/prod/shop?at={target}", "claim": "backups"}
    restored = Database("restored").create(members=1, backup={"claim": "backups"}, **{"from": source})
    restored.wait_until_ready()
    restored.wait_for_orders(2)
