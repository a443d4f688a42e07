"""A cluster with named tokens and notifications, and a receiver for them."""

import base64
import json
import os
import signal
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from cluster import Cluster, Member
from commands import run, wait_for
from standardwebhooks.webhooks import Webhook

# Token names and their roles.
USERS = {"auditor": "view", "on-call": "operate", "dba": "admin"}


@dataclass
class Delivery:
    path: str
    headers: dict[str, str]
    body: bytes
    at: float


class Receiver(ThreadingHTTPServer):
    """Accepts `/webhook` and `/slack` while `is_up`."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.key = base64.b64encode(os.urandom(32)).decode()
        self.is_up = True
        self.accepted: list[Delivery] = []
        self.refused: list[Delivery] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def events(self) -> list[dict[str, Any]]:
        """The signed messages, verified by the reference library of Standard Webhooks."""
        signed = (each for each in self.accepted if each.path == "/webhook")
        return [Webhook(self.key).verify(each.body, each.headers) | {"received": each.at} for each in signed]

    def wait_for(self, kind: str, **data: object) -> dict[str, Any]:
        def matching() -> list[dict[str, Any]]:
            return [event for event in self.events() if event["type"] == kind and data.items() <= event["data"].items()]

        return wait_for(f"the notification {kind} {data}", matching, 90, pause=0.1)[-1]


class Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body, is_up = self.rfile.read(int(self.headers["content-length"])), self.server.is_up
        (self.server.accepted if is_up else self.server.refused).append(
            Delivery(self.path, dict(self.headers), body, time.time())
        )
        self.send_response(200 if is_up else 503)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


class AuditedCluster(Cluster):
    def __init__(self, receiver: Receiver) -> None:
        super().__init__(members=3)
        self.config["named_tokens_file"] = self.home / "named-tokens"
        self.tokens = {name: self.token("create", name, "--role", role) for name, role in USERS.items()}
        (self.home / "key").write_text(receiver.key)
        self.config["notifications"] = []
        for name in ("webhook", "slack"):
            self.add_target(name, name, f"http://127.0.0.1:{receiver.server_port}/{name}")

    def add_target(self, name: str, form: str, url: str) -> None:
        (self.home / name).write_text(url)
        self.config["notifications"].append(
            {"name": name, "format": form, "url_file": self.home / name, "secret_file": self.home / "key"}
        )

    def token(self, *args: str) -> str:
        return run(self.programs / "regentctl", "token", *args, "--file", self.config["named_tokens_file"], quiet=True).strip()

    def command_as(self, user: str, *args: str) -> list[str | Path]:
        file = self.home / f"{user}.token"
        file.write_text(self.tokens[user])
        addresses = ",".join(f"127.0.0.1:{member.ports['api']}" for member in self.members)
        return [self.programs / "regentctl", "--address", addresses, "--token-file", file, *args]

    def read(self, *args: str) -> dict[str, Any]:
        return dict(json.loads(run(*self.command_as("auditor", *args, "--output=json"), quiet=True)))


def _tree(pid: int) -> list[int]:
    parents = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):
            parents[int(name)] = int(Path("/proc", name, "stat").read_text().rpartition(")")[2].split()[1])
    tree = [pid]
    for each in tree:
        tree += [child for child, parent in parents.items() if parent == each]
    return tree


def kill_server(member: Member) -> None:
    """SIGKILL for the database server alone. Its agent restarts it."""
    assert member.process
    for pid in _tree(member.process.pid):
        with suppress(OSError):
            if Path(f"/proc/{pid}/comm").read_text().strip() in ("postgres", "mysqld", "mariadbd"):
                os.kill(pid, signal.SIGKILL)


def kill_member(member: Member) -> None:
    """SIGKILL for all of its processes. `member.start()` brings it back."""
    if member.process:
        for pid in _tree(member.process.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        member.process.wait(30)
        member.process = None
