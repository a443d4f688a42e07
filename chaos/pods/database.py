"""A Database resource."""

import random
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from commands import CHAOS, Failed, error_of, run, wait_for
from kubernetes import ENGINE, kill_database_controller
from statefulset import SERVER_PORT, Login, StatefulSet
from workload import Writer, repeating, writing

API = "regent.dev/v1alpha1"
WITNESS = "regent.dev/witness"
SPEC = {
    "engine": ENGINE,
    "storage": "1Gi",
    "cpu": "200m",
    "memory": "1Gi",
}


class Database(StatefulSet):
    @property
    def resource(self) -> str:
        return f"database/{self.name}"

    def create(self, *options: str, **spec: object) -> "Database":
        self.namespace.apply(API, "Database", self.name, *options, spec=SPEC | {"protected": False} | spec)
        return self

    def change(self, **spec: object) -> None:
        self.namespace.patch(self.resource, spec=spec)

    def annotate(self, annotation: str) -> None:
        self.namespace.kubectl("annotate", self.resource, "--overwrite", f"regent.dev/{annotation}")

    def delete(self) -> None:
        self.namespace.kubectl("delete", self.resource, "--timeout=60s")

    def login(self, account: str = "owner") -> Login:
        secret = self.namespace.secret(f"{self.name}-{account}")
        return Login(secret["user"], secret["password"], secret["database"])

    def pods(self) -> list[dict[str, Any]]:
        return list(self.namespace.get("pods", f"--selector=regent.dev/cluster={self.name}")["items"])

    def pod(self) -> str:
        """A running pod, and a ready one if there is any."""
        running = [pod for pod in self.pods() if pod["status"]["phase"] == "Running" and WITNESS not in pod["metadata"]["labels"]]
        if not running:
            raise Failed(f"no pod of {self.name} runs")
        return str(max(running, key=lambda pod: is_true(pod["status"], "Ready"))["metadata"]["name"])

    def status(self) -> dict[str, Any]:
        return dict(self.namespace.get(self.resource).get("status", {}))

    def wait_for_status(self, seconds: int = 240, **patterns: str) -> None:
        """Waits until each field matches its pattern. `passwords_says` is the field `passwords.says`."""

        def is_reached() -> bool:
            status = self.status()
            return all(re.search(pattern, _field(status, path)) for path, pattern in patterns.items())

        wait_for(f"the status {patterns}", is_reached, seconds, pause=1)

    def wait_for_condition(self, name: str, seconds: int = 240) -> None:
        wait_for(f"the condition {name}", lambda: is_true(self.status(), name), seconds, pause=1)

    def wait_until_stalled(self, cause: str) -> None:
        self.wait_for_status(says=cause, conditions="Stalled")

    def identity(self) -> object:
        """Changes when a pod is replaced, a server's container restarts or the primary changes."""
        servers = {(pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]) for pod in self.pods()}
        return servers, self.ctl_json("list")["epoch"]

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            found = self.namespace.get(self.resource)
            return found["status"]["observedGeneration"] == found["metadata"]["generation"] and is_true(found["status"], "Ready")

        wait_for("the Database to be ready", is_ready, 480, pause=2)

    @contextmanager
    def writing(self) -> Iterator[Writer]:
        """Writes through the primary Service, with the Secret's current password."""
        root = run(CHAOS / "rootfs/build.sh", ENGINE, quiet=True).strip()
        address = self.namespace.field(f"service/{self.name}-primary", ".spec.clusterIP")
        with writing(lambda: ["chroot", root, *self.login("app").client(SERVER_PORT, address)], self.sql) as writer:
            yield writer

    @contextmanager
    def under_stress(self) -> Iterator[Writer]:
        """The same, while the controller keeps being killed."""
        # A new controller waits 15 s for the Lease. Killed more often, none would ever work.
        with self.writing() as writer, repeating(lambda: error_of(kill_database_controller), lambda: random.uniform(20, 45)):
            yield writer


def is_true(status: dict[str, Any], condition: str) -> bool:
    return any(found["type"] == condition and found["status"] == "True" for found in status.get("conditions", []))


def _field(status: dict[str, Any], path: str) -> str:
    parent, _, name = path.rpartition("_")
    return str(((status.get(parent) or {}) if parent else status).get(name, ""))
