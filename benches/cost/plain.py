"""Synchronous replication without Regent, with the engine's own defaults for everything that concerns replication."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from client import Client
from commands import run, wait_for, wait_for_answer
from distant_hosts import DistantHost
from host_cluster import SERVER
from hosts import Host
from machine import ENGINE, PASSWORD, POSTGRES, Install, directory
from standalone import Standalone

_SETTINGS = {
    "postgres": "listen_addresses = '*'\nwal_level = replica\nsynchronous_standby_names = 'ANY 1 (*)'\n",
    "mysql": "plugin-load-add = semisync_source.so;semisync_replica.so\nloose-rpl-semi-sync-source-timeout = 4294967295\n",
    "mariadb": "log-slave-updates\nsync-binlog = 1\nrpl-semi-sync-master-wait-point = AFTER_SYNC\n"
    "rpl-semi-sync-master-timeout = 4294967295\n",
}[ENGINE]
_FOLLOW = {
    "mysql": "SET GLOBAL rpl_semi_sync_replica_enabled = ON; CHANGE REPLICATION SOURCE TO SOURCE_HOST = '{}', SOURCE_PORT = {}, "
    "SOURCE_USER = 'root', SOURCE_PASSWORD = '{}', GET_SOURCE_PUBLIC_KEY = 1, SOURCE_AUTO_POSITION = 1; START REPLICA",
    "mariadb": "SET GLOBAL rpl_semi_sync_slave_enabled = ON; CHANGE MASTER TO MASTER_HOST = '{}', MASTER_PORT = {}, "
    "MASTER_USER = 'root', MASTER_PASSWORD = '{}', MASTER_USE_GTID = slave_pos; START SLAVE",
}
# Memory, logs and statistics are the same on both sides.
_SHARED_OPTIONS = ("--innodb-", "--performance-schema", "--table-", "--temptable-", "--key-buffer-size")
_SHARED_PARAMETERS = "SELECT format('%s = %L', name, current_setting(name)) FROM pg_settings WHERE name ~ '_buffers$|_wal_size$'"


def shared_settings(member: Host, db: Client) -> str:
    """The settings of a member's server that have nothing to do with replication, as lines of a configuration file."""
    if POSTGRES:
        return db.sql(_SHARED_PARAMETERS)
    (pid,) = member.pids_of(Path(db.install.server).name)
    options = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
    return "\n".join(option[2:] for option in options if option.startswith(_SHARED_OPTIONS) and "/" not in option)


class PlainServer(Standalone):
    def __init__(self, install: Install, host: Host, settings: str, primary: Host | None) -> None:
        self.install, self.host, self.home, self.port = install, host, host.home, SERVER
        self.data, self.db = directory(host.volume, "data"), Client(install, SERVER, host=host.address)
        if not POSTGRES:
            self.args = self._create_mysql(f"bind-address = {host.address}\nserver-id = {host.number}\n{_SETTINGS}{settings}")
        elif primary:
            self.args = self._clone_postgres(primary)
        else:
            self.args = self._create_postgres(_SETTINGS + settings)
            (self.data / "pg_hba.conf").write_text("host all,replication all all scram-sha-256\n")
        self.start()
        if not POSTGRES:
            self.db.sql("RESET BINARY LOGS AND GTIDS" if ENGINE == "mysql" else "RESET MASTER", "mysql")
            if primary:
                self.db.sql(_FOLLOW[ENGINE].format(primary.address, SERVER, PASSWORD), "mysql")

    def _clone_postgres(self, primary: Host) -> list[str]:
        self.data.chmod(0o700)
        Client(self.install, SERVER, host=primary.address).tool("pg_basebackup", "-R", "--checkpoint=fast", "-D", self.data)
        return ["-D", str(self.data), "-k", str(self.home)]

    def start(self) -> None:
        self.host.commands["server"] = self.install.command(Path(self.install.server).name, *self.args)
        self.host.start("server")
        wait_for("the plain server", lambda: self.db.sql("SELECT 1", "template1" if POSTGRES else "mysql"))


@contextmanager
def plain_host(install: Install, parent: Path, number: int) -> Iterator[DistantHost]:
    """A host whose volume is visible in the servers' root file system."""
    with ExitStack() as undo:
        host = DistantHost(parent, number)
        undo.callback(host.remove)
        run("mount", "--bind", host.volume, f"{install.root}{host.volume}")
        undo.callback(run, "umount", "--lazy", f"{install.root}{host.volume}")
        yield host


def replicate(install: Install, hosts: Sequence[Host], settings: str) -> None:
    """Makes the first host a primary whose commits wait for one of the others, with the database and the account `app`."""
    db = PlainServer(install, hosts[0], settings, None).db
    for host in hosts[1:]:
        PlainServer(install, host, settings, hosts[0])
    if POSTGRES:
        db.sql(f"CREATE USER app PASSWORD '{PASSWORD}'; CREATE DATABASE app OWNER app", "postgres")
        acknowledging = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
    else:
        prefix = "rpl_semi_sync_source" if ENGINE == "mysql" else "rpl_semi_sync_master"
        account = f"CREATE USER app IDENTIFIED BY '{PASSWORD}'; GRANT ALL ON app.* TO app"
        db.sql(f"SET GLOBAL {prefix}_enabled = ON; CREATE DATABASE app; {account}", "mysql")
        acknowledging = f"SHOW GLOBAL STATUS LIKE '{prefix}_clients'"
    wait_for_answer(str(len(hosts) - 1), lambda: db.sql(acknowledging).split()[-1], 60)
    run("sync")
