"""A cluster with default settings on such hosts, and its clients."""

import itertools
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from bucket import Bucket
from client import Client
from cluster import PROGRAMS, SECRET
from commands import run, wait_for
from hosts import CLIENT, Host, enter_private_network
from machine import ENGINE, POSTGRES, USER, Install, directory
from workload import Writer

SERVER, ROUTER, READ_ROUTER = 5000, 6001, 6002
DIGEST = "md5({})" if POSTGRES else "left(sha2({}, 256), 32)"
_first_rows = itertools.count(1, 1_000_000)


class HostCluster:
    def __init__(self, install: Install, home: Path, hosts: list[Host], parameters: dict[str, str]) -> None:
        self.install, self.home, self.hosts, self.parameters = install, home, hosts, parameters

    def start(self) -> None:
        names = (f"--member={host.number}={host.address}" for host in self.hosts)
        run(PROGRAMS / "regent", "certs", "--dir", self.home / "tls", "--cluster=shop", *names)
        for host in self.hosts:
            (host.home / "regent.yaml").write_text(json.dumps(self._config(host), default=str))
            paths = [f"--socket={host.home}/s", f"--data-dir={host.volume}/data", f"--run-dir={host.home}/run"]
            server = [f"--user={USER}:{USER}", f"--root={self.install.root}", "--", self.install.server]
            host.commands["supervisor"] = [PROGRAMS / "regent", "supervise", *paths, *server]
            host.commands["agent"] = [PROGRAMS / "regent", "agent", "--config", host.home / "regent.yaml"]
            for name in host.commands:
                host.start(name)
        self.client(self.wait_healthy()).sql(Writer.TABLE)

    def _config(self, host: Host) -> dict[str, object]:
        def entry(member: Host) -> dict[str, object]:
            ports = {"peer": 7001, "api": 8008, "database": SERVER}
            return {"id": member.number, "name": member.name} | {name: f"{member.address}:{n}" for name, n in ports.items()}

        tls = self.home / "tls"
        return {
            "cluster": "shop",
            "engine": ENGINE,
            "member": {"id": host.number, "name": host.name},
            "directory": host.agent_directory,
            "listen": {"host": host.address, "peer": 7001, "api": 8008, "read_write": ROUTER, "read_only": READ_ROUTER},
            "members": [entry(member) for member in self.hosts],
            "database": {
                "data_dir": host.volume / "data",
                "run_dir": host.home / "run",
                "port": SERVER,
                "server_settings": self.parameters,
                "admin_port": SERVER + 1,
                "admin_password_file": SECRET,
                "replication_password_file": SECRET,
                "application": {"user": "app", "database": "app", "password_file": SECRET},
            },
            "supervisor": {"socket": host.home / "s"},
            "tls": {"ca": tls / "ca.pem", "cert": tls / f"{host.name}.pem", "key": tls / f"{host.name}.key"},
            "token_file": SECRET,
        }

    def ctl(self, *args: str, hosts: list[Host] | None = None, quiet: bool = True) -> str:
        addresses = ",".join(f"{host.address}:8008" for host in hosts or self.hosts)
        return run(
            PROGRAMS / "regentctl", "--address", addresses, "--token-file", SECRET, "--token-without-tls", *args, quiet=quiet
        )

    def secure_ctl(self, *args: str, hosts: list[Host] | None = None, quiet: bool = True) -> str:
        """A change of the cluster configuration needs TLS."""
        addresses = ",".join(f"https://{host.address}:8008" for host in hosts or self.hosts)
        login = [f"--address={addresses}", f"--cacert={self.home}/tls/ca.pem", f"--token-file={SECRET}"]
        return run(PROGRAMS / "regentctl", *login, *args, quiet=quiet)

    def configure(self, *assignments: str, host: Host | None = None) -> str:
        return self.secure_ctl("config", "set", *assignments, hosts=[host or self.wait_healthy()], quiet=False)

    def operations(self) -> Any:  # noqa: ANN401
        return json.loads(wait_for("the operations", lambda: self.ctl("operations", "-o", "json")))["operations"]

    def view(self) -> Any:  # noqa: ANN401
        return json.loads(self.ctl("list", "-o", "json"))

    def wait_healthy(self) -> Host:
        """Returns the primary, once every replica could replace it and the Raft leadership has moved away from it."""

        def primary() -> Host | None:
            view = self.view()
            members = all(member["server"] == "running" and not member["why_not"] for member in view["members"])
            # A replaced primary that has just woken up still reports its old role.
            members = members and all(member["epoch"] == view["epoch"] for member in view["members"])
            settled = view["leader"] and (view["leader"] != view["primary"] or len(self.hosts) == 1)
            healthy = view["phase"] == "serving" and view["sync"]["mode"] != "degraded" and members and settled
            return self.hosts[int(view["primary"]) - 1] if healthy else None

        host = wait_for("a healthy cluster", primary)
        assert host
        return host

    def set_durability(self, durability: str) -> None:
        self.wait_healthy()
        self.ctl("config", "set", f"durability={durability}")
        wait_for("the replication mode", lambda: (self.view()["sync"]["mode"] == "async") == (durability == "async"))

    def servers(self) -> list[set[int]]:
        return [host.pids_of(os.path.basename(self.install.server)) for host in self.hosts]

    def client(self, host: Host, port: int = SERVER) -> Client:
        return Client(self.install, port, "app", host.address)

    def admin_sql(self, host: Host, text: str) -> str:
        """The agent's account logs in only from its own host."""
        return run(*host.inside(), *Client(self.install, SERVER, "regent").session(), stdin=text, quiet=True).strip()

    def switch_over(self, to: Host) -> None:
        self.ctl("switchover", "--yes", "--to", to.name)

    def writer(self, host: Host, port: int = SERVER) -> Writer:
        return Writer(self.client(host, port).session, next(_first_rows))

    def create_big_table(self) -> None:
        """131,072 rows, about 35 MB."""
        text = DIGEST.format("concat(id, '')")
        doublings = "".join(f"INSERT INTO big SELECT id + {2**bit}, repeat({text}, 8) FROM big;" for bit in range(17))
        table = "CREATE TABLE big (id int PRIMARY KEY, w varchar(300)); INSERT INTO big VALUES (0, '');"
        self.client(self.wait_healthy()).sql(table + doublings)


class ClusterWithBackups(HostCluster):
    """Each host also runs an archiver, which writes to a fake S3 bucket."""

    def start(self) -> None:
        self.bucket = Bucket(self.home, 0, CLIENT)
        super().start()
        self.start_archivers()

    def start_archivers(self) -> None:
        for host in self.hosts:
            self.start_archiver(host)
        wait_for("a backup", lambda: self.ctl("backup", "status"))

    def start_archiver(self, host: Host) -> None:
        host.commands["archiver"] = [PROGRAMS / "regent", "archive", "--config", host.home / "regent.yaml"]
        host.start("archiver")

    def _config(self, host: Host) -> dict[str, object]:
        server = {"command": [self.install.server], "user": f"{USER}:{USER}", "root": self.install.root}
        return super()._config(host) | {"backup": self.bucket.settings, "supervisor": {"socket": host.home / "s"} | server}


@contextmanager
def open_session(client: Client, statements: str = "") -> Iterator[None]:
    """Runs the statements, goes on after errors, and stays connected."""
    command = [*client.session()[:-1], "--set=ON_ERROR_STOP=0" if POSTGRES else "--force", "app"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            assert process.stdin
            process.stdin.write(statements.encode())
            process.stdin.flush()
            yield
        finally:
            process.kill()


@contextmanager
def started(
    members: int,
    parameters: dict[str, str] | None = None,
    volume_size: str = "4g",
    product: type[HostCluster] = HostCluster,
    host: type[Host] = Host,
) -> Iterator[HostCluster]:
    # It may download the server, which the private network cannot.
    install, home = Install(), directory()
    enter_private_network()
    with ExitStack() as stack:
        hosts = []
        for number in range(1, members + 1):
            hosts.append(host(home, number, volume_size))
            stack.callback(hosts[-1].remove)
        cluster = product(install, home, hosts, parameters or {})
        cluster.start()
        yield cluster
