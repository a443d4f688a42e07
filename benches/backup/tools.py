"""The shell commands of each backup tool. All use zstd at level 1, the same threads, and a repository on the local disk."""

import json
import os
import shlex
from dataclasses import dataclass
from pathlib import Path

from cluster import Cluster
from commands import run
from figures import positive
from machine import ENGINE, PASSWORD, USER, WORK, directory

THREADS = positive("THREADS", len(os.sched_getaffinity(0)))
ZSTD = f"zstd -q -1 -T{THREADS}"


@dataclass
class Tool:
    name: str
    repository: Path
    target: Path
    commands: dict[str, str]


def quote(*words: str | Path) -> str:
    return shlex.join(map(str, words))


def regent(cluster: Cluster, restored: Cluster) -> Tool:
    """The backup section is in a file of its own, so no archiver takes scheduled backups during the measurement."""
    method = "copy" if ENGINE == "mysql" else "stream"
    section = {"store": f"file://{cluster.store}", "method": method, "threads": THREADS, "full_every_days": 7}

    def command(of: Cluster, *args: str) -> str:
        file = of.home / "backup.yaml"
        file.write_text(json.dumps(json.loads(of.first.write_config().read_text()) | {"backup": section}))
        return quote(of.programs / "regent", *args, "--config", file)

    backup = command(cluster, "backup")
    commands = {"full": backup, "incremental": backup, "restore": command(restored, "restore", "--latest")}
    return Tool("Regent", cluster.store, restored.first.data, commands)


def pgbackrest(cluster: Cluster) -> Tool:
    """With block incremental backups. It does not wait for a WAL archive, and its restore starts no server."""
    root, member = os.environ["PGBACKREST_ROOT"], cluster.first
    repository, target, locks = (directory(cluster.home) for _ in range(3))
    run("mount", "-t", "tmpfs", "none", f"{root}/tmp")
    for shared in ("/dev", WORK):
        run("mount", "--mkdir", "--rbind", shared, f"{root}{shared}")
    (locks / "config").write_text(
        f"[global]\nrepo1-path={repository}\nrepo1-bundle=y\nrepo1-block=y\nrepo1-retention-full=9\nlock-path={locks}\n"
        f"log-level-file=off\ncompress-type=zst\ncompress-level=1\nprocess-max={THREADS}\nstart-fast=y\narchive-check=n\n"
        f"[shop]\npg1-path={member.data}\npg1-socket-path={member.home}/run\npg1-port={member.ports['database']}\npg1-user=postgres\n"
    )
    program = f"PGPASSWORD={PASSWORD} " + quote(
        "chroot", f"--userspec={USER}:{USER}", root, "/usr/bin/pgbackrest", f"--config={locks}/config", "--stanza=shop"
    )
    run("bash", "-c", f"{program} stanza-create")
    commands = {
        "full": f"{program} --type=full backup",
        "incremental": f"{program} --type=incr backup",
        "restore": f"{program} --pg1-path={quote(target)} restore",
    }
    return Tool("pgBackRest", repository, target, commands)


def mariadb_backup(cluster: Cluster) -> Tool:
    repository, target, state = (directory(cluster.home) for _ in range(3))
    full, changes = directory(target), directory(target)
    program = quote(*cluster.install.command("mariadb-backup", "--no-defaults"))
    login = f"--skip-ssl --user=regent --password={PASSWORD} --socket={quote(cluster.first.home)}/run/mariadb.sock"
    backup = f"{program} --backup {login} --stream=xbstream --parallel={THREADS} --target-dir={quote(state)}"
    prepare = f"{program} --prepare --target-dir={quote(full)}"

    def unpack(name: str, into: Path) -> str:
        mbstream = cluster.install.command("mbstream", "-x", f"--parallel={THREADS}", "-C", into)
        return f"zstd -dc {quote(repository / name)} | {quote(*mbstream)}"

    commands = {
        "full": f"{backup} --extra-lsndir={quote(state)} | {ZSTD} -o {quote(repository)}/full",
        "incremental": f"{backup} --incremental-basedir={quote(state)} | {ZSTD} -o {quote(repository)}/changes",
        "restore": f"{unpack('full', full)}; {unpack('changes', changes)}; "
        f"{prepare}; {prepare} --incremental-dir={quote(changes)}",
    }
    return Tool("mariadb-backup", repository, target, commands)


def clone(cluster: Cluster) -> Tool:
    """A clone has no incremental mode, so the second backup is full too."""
    repository, target, scratch = (directory(cluster.home) for _ in range(3))
    copy = quote(*cluster.first.admin().session(), "-e", f"CLONE LOCAL DATA DIRECTORY = '{scratch}/clone'")
    commands = {
        step: f"{copy}; cd {quote(scratch)}; tar -c clone | {ZSTD} -o {quote(repository / step)}; rm -r clone"
        for step in ("full", "incremental")
    }
    restore = f"zstd -dc {quote(repository)}/incremental | tar -x -C {quote(target)}"
    return Tool("clone and zstd", repository, target, commands | {"restore": restore})


peer = {"postgres": pgbackrest, "mariadb": mariadb_backup, "mysql": clone}[ENGINE]
