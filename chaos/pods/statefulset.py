"""Database servers in a StatefulSet, reached with `kubectl exec`."""

import json
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from commands import error_of, run, wait_for, wait_for_answer
from kubernetes import ENGINE, POSTGRES, PROD, Namespace, helm

ROUTER_PORT = 6001
SERVER_PORT = 5432 if POSTGRES else 3306
CREATE_ORDERS = "CREATE TABLE orders (id int PRIMARY KEY)"
COUNT_ORDERS = "SELECT count(*) FROM orders"


@dataclass
class Login:
    user: str
    password: str
    database: str = "app"

    def client(self, port: int, host: str = "127.0.0.1") -> list[str]:
        """The engine's own client. It reads statements from stdin and ends at the first error."""
        env = ["env", f"PGPASSWORD={self.password}", f"MYSQL_PWD={self.password}", "PGCONNECT_TIMEOUT=5"]
        target = [f"--host={host}", f"--port={port}", self.database]
        if POSTGRES:
            return [*env, "psql", "-qtA", "--set=ON_ERROR_STOP=1", f"--username={self.user}", *target]
        tls = ["--skip-ssl-verify-server-cert"] if ENGINE == "mariadb" else []
        return [
            *env,
            ENGINE,
            *tls,
            "--default-character-set=utf8mb4",
            "-nNs",
            "--connect-timeout=5",
            "--skip-reconnect",
            f"--user={self.user}",
            *target,
        ]


class StatefulSet:
    container = "database"

    def __init__(self, name: str = "shop", namespace: Namespace = PROD) -> None:
        self.name, self.namespace = name, namespace

    def login(self) -> Login:
        return Login("app", self.namespace.secret(f"{self.name}-regent")["application"])

    def pod(self) -> str:
        return f"{self.name}-0"

    def client(self, login: Login | None = None, port: int = ROUTER_PORT, pod: str = "") -> list[str]:
        client = (login or self.login()).client(port)
        return self.namespace.command("exec", "-i", pod or self.pod(), "-c", self.container, "--", *client)

    def sql(self, text: str, login: Login | None = None, port: int = ROUTER_PORT, pod: str = "") -> str:
        return run(*self.client(login, port, pod), stdin=text, quiet=True).strip()

    def ctl(self, *args: str, stdin: str = "") -> str:
        return self.namespace.kubectl("exec", "-i", self.pod(), "-c", "regent-agent", "--", "/regentctl", *args, stdin=stdin)

    def ctl_json(self, *args: str) -> dict[str, Any]:
        return dict(json.loads(self.ctl(*args, "-o", "json")))

    def scale(self, replicas: int) -> None:
        self.namespace.kubectl("scale", "statefulset", self.name, f"--replicas={replicas}")

    def wait_for_members(self, count: int) -> None:
        def healthy() -> int:
            members = self.ctl_json("list")["members"]
            return sum(m["role"] == "primary" or (m["role"] == "replica" and not m["why_not"]) for m in members)

        wait_for(f"{count} healthy members", lambda: healthy() == count, pause=1)

    def wait_for_orders(self, count: int, port: int = ROUTER_PORT, pod: str = "") -> None:
        wait_for_answer(str(count), lambda: self.sql(COUNT_ORDERS, port=port, pod=pod), 300)

    def wait_until_orders_are_dropped(self) -> None:
        def is_dropped() -> bool:
            self.sql("SELECT 1")
            return "exist" in error_of(lambda: self.sql(COUNT_ORDERS))

        wait_for_answer(True, is_dropped, 60)

    def wait_until_restorable(self) -> None:
        # The kubelet takes up to two minutes to deliver a new Secret.
        wait_for("a restorable backup", lambda: self.ctl_json("backup", "status")["restorable_ms"] is not None, 360, pause=1)

    def wait_until_archived(self, target: str) -> None:
        wait_for("the archive", lambda: "dry run" in self.ctl("restore", "--at", target, "--dry-run"), 60, pause=1)


def install_chart(**values: object) -> StatefulSet:
    size = {"storage": {"size": "1Gi"}, "resources": {"requests": {"cpu": "50m"}}}
    helm(PROD, "shop", "regent-database", engine=ENGINE, **size, **values)
    shop = StatefulSet()
    shop.wait_for_members(3)
    return shop


def recovery_target() -> str:
    """A whole second after every earlier commit and before every later one. MariaDB's binlog has no finer times."""
    time.sleep(2)
    target = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    time.sleep(2)
    return target
