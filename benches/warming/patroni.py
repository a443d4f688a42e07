"""Patroni with quorum commit and otherwise default settings, on the same hosts."""

import json
from pathlib import Path

from commands import run, wait_for
from host_cluster import SERVER, HostCluster
from hosts import Host
from machine import PASSWORD, WORK
from traffic import has_role


class Patroni(HostCluster):
    root: Path

    def start(self) -> None:
        for shared in ("/dev", "/proc", WORK):
            run("mount", "--mkdir", "--rbind", shared, f"{self.root}{shared}")
        self.home.chmod(0o755)
        peers = ",".join(f"{host.name}=http://{host.address}:2380" for host in self.hosts)
        for host in self.hosts:
            (host.home / "patroni.yaml").write_text(json.dumps(self._config(host), default=str))
            run("chown", "nobody", host.home, host.volume)
            urls = {"listen-peer": 2380, "initial-advertise-peer": 2380, "listen-client": 2379, "advertise-client": 2379}
            etcd = [f"--name={host.name}", f"--data-dir={host.home}/etcd", f"--initial-cluster={peers}"]
            etcd += [f"--{name}-urls=http://{host.address}:{port}" for name, port in urls.items()]
            host.commands["etcd"] = self._command(host, "etcd", *etcd)
            host.commands["patroni"] = self._command(host, "patroni", f"{host.home}/patroni.yaml")
            for name in host.commands:
                host.start(name)
        self.client(self.wait_healthy()).sql("CREATE DATABASE app", "postgres")

    @classmethod
    def unmount(cls) -> None:
        run("umount", "--lazy", f"{cls.root}{WORK}")

    def _command(self, host: Host, *words: str) -> list[str | Path]:
        return ["chroot", "--userspec=65534:65534", self.root, "env", "-i", "PATH=/usr/bin", f"HOME={host.home}", *words]

    def _config(self, host: Host) -> dict[str, object]:
        def listen(port: int) -> dict[str, object]:
            return dict.fromkeys(("listen", "connect_address"), f"{host.address}:{port}")

        logins = {role: {"username": name, "password": PASSWORD} for role, name in (("superuser", "app"), ("replication", "r"))}
        server = {
            "data_dir": host.volume / "data",
            "bin_dir": "/usr/lib/postgresql/17/bin",
            "pg_hba": ["host all,replication all all scram-sha-256"],
            "parameters": self.parameters | {"unix_socket_directories": host.home},
            "authentication": logins,
        }
        return {
            "scope": "shop",
            "name": host.name,
            "restapi": listen(8008),
            "etcd3": {"hosts": [f"{each.address}:2379" for each in self.hosts]},
            "bootstrap": {"dcs": {"synchronous_mode": "quorum", "postgresql": {"use_pg_rewind": True}}},
            "postgresql": listen(SERVER) | server,
        }

    def wait_healthy(self) -> Host:
        def primaries() -> list[Host]:
            others = [host for host in self.hosts if not has_role(host, "quorum")]
            return others if len(others) == 1 and has_role(others[0], "primary") else []

        return wait_for("a healthy cluster", primaries)[0]

    def switch_over(self, to: Host) -> None:
        run(*self._command(to, "patronictl", "-c", f"{to.home}/patroni.yaml", "switchover", "--force", "--candidate", to.name))
