"""The Kubernetes cluster that run.sh provides, driven by kubectl and Helm."""

import base64
import json
import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from commands import CHAOS, Failed, run, step, wait_for_success

ENGINE = os.environ["ENGINE"]
POSTGRES = ENGINE == "postgres"
STATE = Path(os.environ["KUBECONFIG"]).parent
CHARTS = CHAOS.parent / "charts"


@dataclass
class Namespace:
    name: str

    def command(self, *args: str) -> list[str]:
        return ["kubectl", "--namespace", self.name, *args]

    def kubectl(self, *args: str, stdin: str = "") -> str:
        return run(*self.command(*args), stdin=stdin, quiet=True).strip()

    def create(self) -> "Namespace":
        self.kubectl("create", "namespace", self.name)
        return self

    def get(self, *args: str) -> dict[str, Any]:
        return dict(json.loads(self.kubectl("get", *args, "--output=json")))

    def field(self, resource: str, path: str) -> str:
        return self.kubectl("get", resource, f"--output=jsonpath={{{path}}}")

    def exists(self, resource: str) -> bool:
        return bool(self.kubectl("get", resource, "--ignore-not-found", "--output=name"))

    def secret(self, name: str) -> dict[str, str]:
        return {key: base64.b64decode(value).decode() for key, value in self.get("secret", name)["data"].items()}

    def apply(self, api: str, kind: str, name: str, *options: str, **fields: object) -> None:
        manifest = {"apiVersion": api, "kind": kind, "metadata": {"name": name}, **fields}
        self.kubectl("apply", "--filename=-", *options, stdin=json.dumps(manifest))

    def patch(self, resource: str, *options: str, **fields: object) -> None:
        self.kubectl("patch", resource, "--type=merge", "--patch", json.dumps(fields), *options)

    def kill_pod(self, name_or_selector: str) -> None:
        self.kubectl("delete", "pod", name_or_selector, "--force", "--grace-period=0")

    def add_s3_keys(self) -> None:
        lines = Path(os.environ["REGENT_LIVE_STORE_OPTIONS"]).read_text().splitlines()
        self.apply("v1", "Secret", "keys", stringData=dict(line.split(" = ") for line in lines))

    def diagnostics(self) -> str:
        lines = self.kubectl("get", "events", "--sort-by=.lastTimestamp").splitlines()[-15:]
        for pod in self.kubectl("get", "pods", "--output=name").split():
            with suppress(Failed):
                lines += self.kubectl("logs", pod, "--all-containers", "--prefix", "--tail=15", "--ignore-errors").splitlines()
        for kinds in ("pvc,pods", "databases,backups"):
            with suppress(Failed):
                lines += self.kubectl("get", kinds, "--output=wide").splitlines()
        return "\n".join(line[:400] for line in lines)


SYSTEM, PROD, COPY = Namespace("regent-system"), Namespace("prod"), Namespace("copy")
WEB, DR = Namespace("web"), Namespace("dr")
TENANTS = (COPY, WEB, DR, PROD)


def assert_no_secret_shown(namespace: Namespace) -> None:
    """Searches Events, other objects and all logs for the passwords, tokens and keys in the namespace's Secrets."""
    secrets = {
        line: f"{name}: {key}"
        for name in (secret["metadata"]["name"] for secret in namespace.get("secrets")["items"])
        for key, value in namespace.secret(name).items()
        if re.search(r"password|admin|replication|application|root|token|key$", key)
        for line in value.splitlines()
        if len(line) >= 16 and not line.startswith("-----")
    }
    shown = namespace.kubectl("get", "events,pods,statefulsets,deployments,configmaps,databases,backups", "--output=json")
    for place in (namespace, SYSTEM):
        for pod in place.kubectl("get", "pods", "--field-selector=status.phase=Running", "--output=name").split():
            shown += place.kubectl("logs", pod, "--all-containers", "--ignore-errors")
    assert secrets
    assert {source for secret, source in secrets.items() if secret in shown} == set()


def provision(script: str, *args: str | Path) -> str:
    return run(CHAOS / "kube" / script, *args, quiet=True)


def remove_tenants() -> None:
    if SYSTEM.exists("crd/databases.regent.dev"):
        for database in SYSTEM.get("databases", "--all-namespaces")["items"]:
            Namespace(database["metadata"]["namespace"]).patch(
                f"database/{database['metadata']['name']}", spec={"protected": False}
            )
    for namespace in TENANTS:
        # The API server's policy learns of the change a moment later.
        deletion = partial(namespace.kubectl, "delete", "namespace", namespace.name, "--ignore-not-found", "--wait=false")
        wait_for_success("the namespace's deletion", deletion, 30)
        namespace.kubectl("delete", "pods", "--all", "--now", "--wait=false")
    SYSTEM.kubectl("delete", "namespace", *(namespace.name for namespace in TENANTS), "--ignore-not-found", "--timeout=300s")
    provision("volumes.sh", "reset")


def helm(namespace: Namespace, release: str, chart: str, **values: object) -> None:
    command = ["helm", "upgrade", "--install", release, str(CHARTS / chart), "--namespace", namespace.name]
    run(*command, "--create-namespace", "--values=-", stdin=json.dumps(values))


def install_regent(**values: object) -> None:
    was_installed = SYSTEM.exists("deployment/regent")
    helm(SYSTEM, "regent", "regent", image={"tag": "dev"}, **values)
    if was_installed:
        # The tag may name another image now.
        SYSTEM.kubectl("rollout", "restart", "deployment")
    SYSTEM.kubectl("rollout", "status", "deployment", "--timeout=600s")
    step("Regent is installed")


def uninstall_regent() -> None:
    run("helm", "uninstall", "regent", "--namespace", SYSTEM.name, "--ignore-not-found", "--wait")
    SYSTEM.kubectl("delete", "crd/databases.regent.dev", "crd/backups.regent.dev", "--ignore-not-found")


def kill_database_controller() -> None:
    SYSTEM.kill_pod("--selector=app.kubernetes.io/component=databases")


def server_image() -> str:
    """The engine's image that every node has."""
    return next(image for image in provision("images.sh", "list").split() if f"/{ENGINE}:" in image)


def load_server_image(version: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        provision("images.sh", "pack", ENGINE, version, f"{directory}/image.tar")
        provision("images.sh", "load", f"{directory}/image.tar")


@contextmanager
def node_lost(pod: str) -> Iterator[None]:
    node = PROD.field(f"pod/{pod}", ".spec.nodeName")
    provision("node.sh", "stop", node)
    try:
        yield
    finally:
        provision("node.sh", "start", node)
