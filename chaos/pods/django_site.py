"""A Django project in the namespace `web`. Each request opens a connection and inserts a row, without a retry."""

import http.client
import itertools
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from commands import step, wait_for
from kubernetes import WEB
from workload import compare_rows


class DjangoSite:
    def __init__(self, ca: Path) -> None:
        """Runs the migrations, and starts the server with the Secret `database`."""
        WEB.apply("v1", "ConfigMap", "ca", data={"ca.crt": ca.read_text()})
        container = {
            "image": "django-blog:test",
            "envFrom": [{"secretRef": {"name": "database"}}],
            "volumeMounts": [{"name": "ca", "mountPath": "/ca"}],
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        }
        probe = {"tcpSocket": {"port": 8000}, "periodSeconds": 2}
        pod = {
            "initContainers": [{"name": "migrate", "args": ["migrate"], **container}],
            "containers": [{"name": "web", "args": ["runserver", "--noreload", "0:8000"], "readinessProbe": probe, **container}],
            "volumes": [{"name": "ca", "configMap": {"name": "ca"}}],
            "securityContext": {"runAsNonRoot": True, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}},
            "terminationGracePeriodSeconds": 10,
        }
        labels = {"app": "blog"}
        template = {"metadata": {"labels": labels}, "spec": pod}
        WEB.apply("apps/v1", "Deployment", "blog", spec={"selector": {"matchLabels": labels}, "template": template})
        WEB.apply("v1", "Service", "blog", spec={"selector": labels, "ports": [{"port": 8000}]})
        WEB.kubectl("rollout", "status", "deployment/blog", "--timeout=240s")
        self.address = WEB.field("service/blog", ".spec.clusterIP")
        self.acknowledged: dict[int, float] = {}
        self._rows = itertools.count(1)
        self._reported = 0

    def restart(self) -> None:
        WEB.kubectl("rollout", "restart", "deployment/blog")
        WEB.kubectl("rollout", "status", "deployment/blog", "--timeout=240s")

    def request(self) -> None:
        row = next(self._rows)
        with suppress(OSError), closing(http.client.HTTPConnection(self.address, 8000, timeout=30)) as connection:
            connection.request("GET", f"/add/{row}")
            if connection.getresponse().status == 200:
                self.acknowledged[row] = time.monotonic()

    def failures_during(self, phase: str) -> int:
        """Waits for one more success, and counts the requests that failed since the last call."""
        before = len(self.acknowledged)
        wait_for("a successful request", lambda: len(self.acknowledged) > before + 1, 120)
        rows = [row for row in list(self.acknowledged) if row >= self._reported]
        failures, self._reported = rows[-1] - rows[0] + 1 - len(rows), rows[-1]
        gap = max(self.acknowledged[b] - self.acknowledged[a] for a, b in itertools.pairwise(rows))
        step(f"{phase}: {len(rows)} requests succeeded, {failures} failed, longest gap {gap:.1f} s")
        return failures

    def check(self, sql: Callable[[str], str]) -> None:
        acknowledged = list(self.acknowledged)
        assert not compare_rows(acknowledged, map(int, sql("SELECT name FROM auth_group").split())).lost
        step(f"{len(acknowledged)} acknowledged rows, none lost")
