"""A Regent cluster, set up and operated as the manual says."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any, Self

from client import Client
from commands import run, wait_for
from machine import ENGINE, USER, WORK, Install, directory, free_port

PROGRAMS = Path(os.environ["REGENT_BIN"]).parent
SECRET = str(WORK / "password")


class Member:
    def __init__(self, cluster: "Cluster", number: int) -> None:
        self.cluster, self.number, self.name = cluster, number, f"m{number}"
        self.home = directory(cluster.home, self.name)
        self.data = directory(self.home, "db") / "data"
        self.ports = {name: free_port() for name in ("peer", "api", "read_write", "database", "admin")}
        self.process: subprocess.Popen[bytes] | None = None

    def entry(self) -> dict[str, object]:
        addresses = {name: f"127.0.0.1:{self.ports[name]}" for name in ("peer", "api", "database")}
        return {"id": self.number, "name": self.name, **addresses}

    def write_config(self) -> Path:
        cluster, file = self.cluster, self.home / "regent.yaml"
        database = {
            "data_dir": self.data,
            "run_dir": self.home / "run",
            "port": self.ports["database"],
            "admin_port": self.ports["admin"],
        }
        passwords = {f"{name}_password_file": SECRET for name in ("admin", "replication", "root")}
        application = {"application": {"user": "app", "database": "app", "password_file": SECRET}}
        config = {
            "cluster": "shop",
            "engine": ENGINE,
            "member": {"id": self.number, "name": self.name},
            "directory": self.home / "agent",
            "listen": {"host": "127.0.0.1"} | {name: self.ports[name] for name in ("peer", "api", "read_write")},
            "members": [member.entry() for member in cluster.members],
            "database": database | passwords | application | cluster.database,
            "supervisor": {
                "socket": self.home / "s",
                "command": [cluster.install.server],
                "user": f"{USER}:{USER}",
                "root": cluster.install.root,
            },
            "tls": {"development": cluster.home / "tls"},
            "token_file": SECRET,
            "verify_percent": 0,
        }
        text = json.dumps(config | cluster.config, default=str)
        # A running member may be reading it.
        if not file.exists() or file.read_text() != text:
            file.write_text(text)
        return file

    def command(self, *args: str | Path) -> list[str | Path]:
        return [self.cluster.programs / "regent", *args, "--config", self.write_config()]

    def regent(self, *args: str | Path) -> str:
        output = run(*self.command(*args))
        print(f"$ regent {' '.join(map(str, args))}\n{output}")
        return output

    def start(self) -> None:
        with (self.home / "log").open("a") as log:
            self.process = subprocess.Popen(self.command("run"), stdout=log, stderr=log)

    def stop(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.wait(120)
            self.process = None

    def replace_agent(self) -> None:
        """Kills the agent and starts another. The supervisor runs on, and ends with the suite's PID namespace."""
        assert self.process
        self.process.kill()
        self.process.wait(30)
        with (self.home / "log").open("a") as log:
            self.process = subprocess.Popen(self.command("agent"), stdout=log, stderr=log)

    def admin(self) -> Client:
        """This member's own server, with all privileges."""
        return Client(self.cluster.install, self.ports["database"], "regent")


class Cluster:
    def __init__(self, members: int = 1, install: Install | None = None, backups: bool = True) -> None:
        self.install, self.programs, self.home = install or Install(), PROGRAMS, directory()
        self.store = directory(self.home, "store")
        self.database: dict[str, Any] = {"server_settings": {}}
        self.config: dict[str, Any] = (
            {"backup": {"store": f"file://{self.store}", "interval_s": 1, "at": "0 0 29 2 *"}} if backups else {}
        )
        self.members = [Member(self, number) for number in range(1, members + 1)]
        self.first = self.members[0]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def db(self) -> Client:
        return Client(self.install, self.first.ports["read_write"])

    def ctl(self, *args: str) -> str:
        addresses = ",".join(f"127.0.0.1:{member.ports['api']}" for member in self.members)
        return run(self.programs / "regentctl", "--address", addresses, "--token-file", SECRET, *args)

    def primary(self) -> Member:
        return self.members[int(json.loads(self.ctl("list", "-o", "json"))["primary"]) - 1]

    def start(self) -> "Cluster":
        for member in self.members:
            member.start()
        self.wait_healthy()
        return self

    def wait_healthy(self) -> None:
        def is_healthy() -> bool:
            view = json.loads(self.ctl("list", "-o", "json"))
            return view["phase"] == "serving" and all(m["server"] == "running" and not m["why_not"] for m in view["members"])

        wait_for("a healthy cluster", lambda: is_healthy() and self.db.sql("SELECT 1"))

    def stop(self) -> None:
        for member in reversed(self.members):
            member.stop()

    def restart(self) -> None:
        """Afterwards no cache hides what the files hold."""
        self.stop()
        self.start()

    def wait_for_base(self, count: int = 1) -> None:
        def is_idle() -> bool:
            return not any(any(member.data.parent.glob("data.base*")) for member in self.members)

        wait_for("a base backup", lambda: len(list(self.store.glob("*/*/base*/*/verified.json"))) >= count and is_idle())

    def back_up(self) -> None:
        self.wait_for_base()
        self.members[-1].regent("backup")

    def archived(self) -> str:
        """Returns the present time once the repository reaches it."""
        now = self.db.now()
        self.db.sql("CREATE TABLE IF NOT EXISTS tick (n int); INSERT INTO tick VALUES (1)")
        other = Cluster(install=self.install, backups=False)
        other.database = self.database
        command = other.first.command("restore", "--dry-run", f"--store=file://{self.store}", f"--at={now}")
        wait_for("the log archive", lambda: run(*command))
        return now

    def restore(self, *args: str | Path) -> str:
        return self.primary().regent("restore", *args)

    def restore_from(self, other: "Cluster", *args: str | Path) -> str:
        return self.first.regent("restore", f"--store=file://{other.store}", *args)
