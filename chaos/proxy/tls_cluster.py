"""A cluster whose application account needs TLS, and the stock tools that connect to it."""

import shutil
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pymysql
import pytest
from client import Client
from cluster import Cluster
from commands import CHAOS, run, wait_for
from machine import ENGINE, PASSWORD, POSTGRES, USER, directory, free_port

Command = list[str | Path]


@contextmanager
def running(command: Sequence[str | Path], home: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Writes stdout to `home/out`, and stderr to `home/log`."""
    with (home / "out").open("w") as out, (home / "log").open("w") as log:
        process = subprocess.Popen(command, stdout=out, stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait(30)


def create_certificate(certificate: Path, key: Path, *options: str | Path) -> None:
    algorithm = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "365"]
    run("openssl", "req", "-x509", *algorithm, *options, "-subj", f"/CN={certificate.stem}", "-out", certificate, "-keyout", key)


class TlsCluster(Cluster):
    def __init__(self, members: int) -> None:
        super().__init__(members, backups=False)
        # sysbench reads its three TLS files from its working directory, by fixed names.
        self.certificates = directory()
        self.ca = self.certificates / "cacert.pem"
        self.proxy_flags: list[str] = []
        if POSTGRES:
            self.database["client_rules"] = "hostssl all all all scram-sha-256\n"

    def prepare(self) -> None:
        """Starts the members, and fills the tables of pgbench and sysbench."""
        # sysbench insists on a client certificate, which the server must trust. MySQL generates one, but MariaDB does not.
        if ENGINE == "mariadb":
            self.use_own_certificate()
        self.start()
        if not self.ca.exists():
            self.ca.write_text(wait_for("the database CA", lambda: self.ctl("certs", "database-ca")))
        primary = self.primary()
        if ENGINE == "mysql":
            for name in ("client-cert.pem", "client-key.pem"):
                shutil.copy(primary.data / name, self.certificates)
        if POSTGRES:
            run(*self.pgbench(primary.ports["database"], "--initialize"))
        else:
            self.db.sql("ALTER USER app REQUIRE SSL")
        run(*self.sysbench(primary.ports["database"], "oltp_read_only", "prepare"))

    def use_own_certificate(self) -> None:
        """Gives the servers, the proxy and sysbench the same certificate."""
        ca, ca_key, cert, key = (self.certificates / f"{name}.pem" for name in ("cacert", "ca-key", "client-cert", "client-key"))
        create_certificate(ca, ca_key)
        extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1"]
        create_certificate(cert, key, "-CA", ca, "-CAkey", ca_key, *extensions)
        shutil.chown(key, USER)
        self.database["server_settings"] |= {"ssl_ca": ca, "ssl_cert": cert, "ssl_key": key}
        self.proxy_flags = [f"--tls-cert={cert}", f"--tls-key={key}"]

    def connect(self, port: int, tls: bool = True) -> psycopg.Connection[Any] | pymysql.connections.Connection:
        login: dict[str, Any] = {"host": "127.0.0.1", "port": port, "user": "app", "password": PASSWORD, "connect_timeout": 30}
        if POSTGRES:
            mode = "verify-ca" if tls else "disable"
            return psycopg.connect(**login, dbname="app", autocommit=True, sslmode=mode, sslrootcert=str(self.ca))
        context = ssl.create_default_context(cafile=self.ca)
        context.check_hostname = False
        return pymysql.connect(**login, database="app", autocommit=True, read_timeout=60, ssl=context, ssl_disabled=not tls)

    def assert_tls_is_required(self) -> None:
        port = self.primary().ports["database"]
        self.connect(port).close()
        with pytest.raises((psycopg.OperationalError, pymysql.OperationalError), match=r"no encryption|Access denied"):
            self.connect(port, tls=False)

    def pgbench(self, port: int, *args: str) -> Command:
        command = Client(self.install, port, "app").command("pgbench", *args, "app")
        return ["env", "HOME=/", f"PGPASSWORD={PASSWORD}", "PGSSLMODE=require", "LC_ALL=C", *command]

    def sysbench(self, port: int, *args: str | Path) -> Command:
        driver = "pgsql" if POSTGRES else "mysql"
        options = ["host=127.0.0.1", f"port={port}", "user=app", f"password={PASSWORD}", "db=app"]
        # No error has the number 0. The default list would hide deadlocks and lock timeouts.
        options += [] if POSTGRES else ["ssl=on", "ignore-errors=0"]
        program = ["env", f"--chdir={self.certificates}", "PGSSLMODE=require", "sysbench", f"--db-driver={driver}"]
        return [*program, *(f"--{driver}-{option}" for option in options), *args]

    @contextmanager
    def pgbouncer(self, server_port: int, settings: str = "") -> Iterator[tuple[int, int]]:
        """Runs the manual's recipe followed by `settings`, and yields its port and process ID."""
        home, port, config = directory(), free_port(), (CHAOS / "apps/pgbouncer-proxy.ini").read_text()
        for example, actual in {"6000": server_port, "6432": port, "/etc/pgbouncer": home}.items():
            assert example in config, f"the recipe no longer contains {example}"
            config = config.replace(example, str(actual))
        (home / "pgbouncer.ini").write_text(config + settings)
        (home / "userlist.txt").write_text(f'"app" "{PASSWORD}"\n')
        shutil.copy(self.ca, home / "database-ca.crt")
        create_certificate(home / "cert.pem", home / "key.pem")
        # PgBouncer refuses to run as root.
        run("chown", "-R", "nobody", home)
        with running(["pgbouncer", "--user=nobody", home / "pgbouncer.ini"], home) as process:
            wait_for("PgBouncer", lambda: Client(self.install, port, "app").sql("SELECT 1"), seconds=60)
            yield port, process.pid
