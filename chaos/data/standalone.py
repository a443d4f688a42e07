"""A server without Regent, as the source of a migration or a subscription."""

import signal
import subprocess

from client import Client
from cluster import SECRET
from commands import run, wait_for
from machine import ENGINE, PASSWORD, POSTGRES, Install, directory, free_port


class Standalone:
    def __init__(self, install: Install | None = None, settings: str = "") -> None:
        self.install, self.home, self.port = install or Install(), directory(), free_port()
        self.data = directory(self.home, "data")
        self.db = Client(self.install, self.port)
        self.args = self._create_postgres(settings) if POSTGRES else self._create_mysql(settings)
        self.start()
        self.db.sql("CREATE DATABASE app", "postgres" if POSTGRES else "mysql")

    def __enter__(self) -> "Standalone":
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _create_postgres(self, settings: str) -> list[str]:
        options = ["-U", "postgres", f"--pwfile={SECRET}", "--auth=scram-sha-256", "--locale=C.UTF-8", "--no-sync"]
        run(*self.install.command("initdb", "-D", self.data, *options))
        with (self.data / "postgresql.conf").open("a") as file:
            file.write(f"port = {self.port}\nunix_socket_directories = '{self.home}'\nlisten_addresses = '127.0.0.1'\n")
            file.write(f"wal_level = logical\nwal_keep_size = 1GB\nmax_slot_wal_keep_size = 2GB\n{settings}\n")
        return ["-D", str(self.data)]

    def _create_mysql(self, settings: str) -> list[str]:
        own = "mysqlx = OFF\ngtid-mode = ON\nenforce-gtid-consistency = ON" if ENGINE == "mysql" else "binlog-format = ROW"
        (self.home / "my.cnf").write_text(
            f"[mysqld]\ndatadir = {self.data}\nsocket = {self.home}/s\nport = {self.port}\nbind-address = 127.0.0.1\n"
            f"skip-name-resolve\nlog-bin = old\nserver-id = 42\n{own}\n{settings}\n"
        )
        account = "CREATE USER {0} IDENTIFIED BY '{1}';\nGRANT ALL ON *.* TO {0} WITH GRANT OPTION;\n".format
        accounts = account("root", PASSWORD) + account("dba", PASSWORD)
        defaults = f"--defaults-file={self.home}/my.cnf"
        if ENGINE == "mysql":
            (self.home / "init.sql").write_text(accounts)
            run(*self.install.command("mysqld", defaults, "--initialize-insecure", f"--init-file={self.home}/init.sql"))
        else:
            run(
                *self.install.command("mariadb-install-db", defaults, "--skip-test-db", "--force", "--auth-root-socket-user=root")
            )
            run(*self.install.command("mariadbd", defaults, "--bootstrap"), stdin=f"FLUSH PRIVILEGES;\n{accounts}")
        return [defaults]

    def start(self) -> None:
        with (self.home / "log").open("a") as log:
            command = self.install.command(self.install.server.rsplit("/")[-1], *self.args)
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        wait_for("the standalone server", lambda: self.db.sql("SELECT 1", "template1" if POSTGRES else "mysql"))

    def stop(self) -> None:
        self.process.send_signal(signal.SIGINT if POSTGRES else signal.SIGTERM)
        self.process.wait(120)

    def adoption(self) -> list[str]:
        """`dba` has never logged in, so MySQL has not cached its password."""
        return ["adopt", f"--from={self.data}", f"--login={'postgres' if POSTGRES else 'dba'}", f"--password-file={SECRET}"]

    def migration(self) -> dict[str, object]:
        return {"from": f"127.0.0.1:{self.port}", "login": self.db.user, "password_file": SECRET}
