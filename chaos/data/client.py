"""A server as its own client programs see it."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from commands import run
from machine import ENGINE, PASSWORD, POSTGRES, Install

SUPERUSER = "postgres" if POSTGRES else "root"
# libpq gives up on TLS if it may not look for certificates in the home directory.
_ENV = {"HOME": "/", "PGPASSWORD": PASSWORD, "MYSQL_PWD": PASSWORD, "PGCONNECT_TIMEOUT": "10", "LC_ALL": "C.UTF-8"}


def quoted(name: str) -> str:
    quote = '"' if POSTGRES else "`"
    return quote + name.replace(quote, quote * 2) + quote


@dataclass
class Client:
    install: Install
    port: int
    user: str = SUPERUSER
    host: str = "127.0.0.1"

    def command(self, program: str, *args: str | Path) -> list[str | Path]:
        login = (
            [f"--username={self.user}"]
            if POSTGRES
            else ["--no-defaults", f"--user={self.user}", "--default-character-set=utf8mb4"]
        )
        return self.install.command(program, *login, f"--host={self.host}", f"--port={self.port}", *args)

    def tool(self, program: str, *args: str | Path, stdin: str = "") -> str:
        return run(*self.command(program, *args), stdin=stdin, env=_ENV, quiet=True)

    def session(self) -> list[str | Path]:
        """The command of a client that answers each statement at once, and ends at the first error."""
        client = (
            self.command("psql", "-XqtA", "--set=ON_ERROR_STOP=1", "app") if POSTGRES else self.command(ENGINE, "-NBn", "app")
        )
        return ["env", *(f"{name}={value}" for name, value in _ENV.items()), *client]

    @contextmanager
    def connected(self) -> Iterator[Callable[[str], None]]:
        """Keeps one session open, and yields a function that runs a statement without output in it."""
        with subprocess.Popen(self.session(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as process:

            def ask(statement: str) -> None:
                assert process.stdin and process.stdout
                process.stdin.write(f"{statement}; SELECT 1;\n")
                assert process.stdout.readline() == "1\n"

            yield ask

    def sql(self, text: str, database: str = "app", force: bool = False) -> str:
        """Returns the rows, with tabs between the values. `force` goes on after an error."""
        if POSTGRES:
            return self.tool("psql", "-XqtAF\t", f"--set=ON_ERROR_STOP={int(not force)}", "-d", database, stdin=text).strip()
        return self.tool(ENGINE, "-NBrc", "--binary-mode", *["--force"] * force, database, stdin=text).strip()

    def lines(self, text: str, database: str = "app") -> list[str]:
        return self.sql(text, database).splitlines()

    @contextmanager
    def creating_functions(self) -> Iterator[None]:
        """Lifts a new MariaDB cluster's ban on functions and triggers, so that the rest of a test runs with the default."""
        variable = "@@GLOBAL.log_bin_trust_function_creators"
        has_agent = "EXISTS (SELECT 1 FROM mysql.user WHERE user = 'regent')"
        is_banned = ENGINE == "mariadb" and self.sql(f"SELECT NOT {variable} AND {has_agent}", "mysql") == "1"
        if is_banned:
            replace(self, user="regent").sql(f"SET {variable} = ON", "mysql")
        yield
        if is_banned:
            replace(self, user="regent").sql(f"SET {variable} = OFF", "mysql")

    def now(self) -> str:
        return self.sql("SELECT clock_timestamp()" if POSTGRES else "SELECT CONCAT(UTC_TIMESTAMP(6), 'Z')")

    def databases(self) -> list[str]:
        return self.lines("SELECT datname FROM pg_database ORDER BY 1" if POSTGRES else "SHOW DATABASES")
