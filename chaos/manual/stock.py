"""The machines of the scenario `stock`: two members, a witness with a plain server beside it, and a host with tools."""

import os
import shlex
import subprocess
from dataclasses import dataclass
from pathlib import Path

import commands
from page import init_pid, run

ENGINE = os.environ["ENGINE"]
POSTGRES = ENGINE == "postgres"
OLD_UNIT = "postgresql@17-main" if POSTGRES else ENGINE
PORT = 5432 if POSTGRES else 3306
PASSWORD = "Only-for-tests-1"
# The package scripts that would do this have not run.
FURNISH_TOOLS = """mkdir -p /etc/wordpress; ln -s /usr/bin/php.default /usr/bin/php; cd /etc/php/[0-9]*/cli/conf.d
cp /usr/share/php[0-9]*/*/*.ini .; mv mysqlnd.ini 0.ini; mv pdo.ini 1.ini; mv xml.ini 2.ini; rm -f opcache.ini
printf '10.0.0.%s db%s\\n' 1 1 2 2 3 3 >>/etc/hosts"""


def file_of(host: str, path: str) -> Path:
    return Path(f"/proc/{init_pid(host)}/root{path}")


def start_tools_host() -> None:
    """It has the network of the tests, and ends with the machines."""
    home = Path(os.environ["REGENT_MACHINES"], "hosts/tools")
    for name in ("disk", "work", "root"):
        (home / name).mkdir(parents=True)
    layers = f"lowerdir={os.environ['STOCK_ROOT']},upperdir={home}/disk,workdir={home}/work"
    commands.run("mount", "-t", "overlay", "-o", layers, "overlay", home / "root")
    commands.run("mount", "-t", "proc", "proc", home / "root/proc")
    process = subprocess.Popen(["chroot", home / "root", "sleep", "infinity"], stdout=subprocess.DEVNULL)
    (home / "pid").write_text(str(process.pid))
    commands.wait_for("the chroot", lambda: file_of("tools", "/.complete").exists())
    run("tools", FURNISH_TOOLS)


def as_local_superuser(host: str, text: str) -> str:
    """On the distribution's server."""
    client = "cd /; runuser -u postgres -- psql -AtqF $'\\t' -v ON_ERROR_STOP=1" if POSTGRES else f"{ENGINE} -NB"
    return run(host, f"{client} <<<{shlex.quote(text)}")


@dataclass
class Server:
    host: str
    port: int
    user: str = "dba"

    def sql(self, text: str, database: str = "") -> str:
        if POSTGRES:
            login = f"-h {self.host} -p {self.port} -U {self.user} {database or 'postgres'}"
            client = f"PGPASSWORD={PASSWORD} psql -AtqF $'\\t' -v ON_ERROR_STOP=1 {login}"
        else:
            client = f"MYSQL_PWD={PASSWORD} {ENGINE} -NB -h {self.host} -P {self.port} -u {self.user} {database}"
        return run("db3", f"{client} <<<{shlex.quote(text)} 2>errors || {{ cat errors; false; }}")


SETTINGS = "SELECT name, setting FROM pg_settings" if POSTGRES else "SHOW GLOBAL VARIABLES"


def as_pairs(rows: str) -> dict[str, str]:
    return {name.lower(): value for name, _, value in (line.partition("\t") for line in rows.splitlines())}
