"""A cluster with named tokens and notifications."""

import json
import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

from cluster import Cluster, Member
from commands import run
from receiver import Receiver

# Token names and their roles.
USERS = {"auditor": "view", "on-call": "operate", "dba": "admin"}


class AuditedCluster(Cluster):
    def __init__(self, receiver: Receiver, members: int = 3) -> None:
        super().__init__(members)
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
