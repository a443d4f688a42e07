"""Root lends the server's user no access to files, and other local users can open no backup or pipe."""

import json
import os
import select
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
from cluster import SECRET, Cluster, Member
from commands import Failed, error_of, run, wait_for, wait_for_answer, wait_for_success
from machine import ENGINE, POSTGRES, USER, Install, directory
from operating import why_not
from standalone import Standalone
from traps import TEXT, Vault, link, open_to_nobody, watching_pipes

ORDERS = "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (7)"
READ = "SELECT id FROM orders"
FILE_ENDS = (".lock", ".supervisor.lock", ".homes", ".homes.old", ".swap", ".unfinished.regent-part", ".swap.regent-part")
DIRECTORY_ENDS = (".new", ".old", ".tmp", ".log", ".scratch")
EXCHANGED = ("backup.alive", "backup-failure", "backup-requests.json", "restore.log", "restore-begun.json", "upgrade.json")


def beside(member: Member, copies: tuple[str, ...], ends: tuple[str, ...]) -> list[Path]:
    return [member.data.with_name(f"data{copy}{end}") for copy in copies for end in ends]


def scratch(member: Member, *copies: str) -> tuple[list[Path], list[Path]]:
    """The files and directories that work on these copies uses."""
    exchanged = [directory(member.home, "exchange") / f"{name}{end}" for name in EXCHANGED for end in ("", ".part")]
    return exchanged + beside(member, copies, FILE_ENDS), beside(member, copies, ("", *DIRECTORY_ENDS))


def doctor(shop: Cluster) -> str:
    command = [shop.programs / "regentctl", "doctor", f"--address=127.0.0.1:{shop.first.ports['api']}", f"--token-file={SECRET}"]
    return subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=120).stdout


@pytest.fixture
def vault():
    return Vault()


@pytest.fixture
def new():
    with Cluster(backups=False) as new:
        yield new


@pytest.fixture(scope="module")
def running():
    with Cluster() as shop:
        shop.home.chmod(0o755)
        shop.config["exchange"] = directory(shop.first.home, "exchange")
        shop.start().db.sql(ORDERS)
        shop.wait_for_base()
        shop.archived()
        yield shop


@pytest.fixture
def shop(running):
    yield running if running.first.process else running.start()
    # A failed test leaves its links behind.
    run("find", running.home, "-ignore_readdir_race", "-lname", "*/vault.*", "-delete")


def test_nobody_can_open_a_backup(shop):
    assert str(shop.first.home / "regent.yaml") in open_to_nobody(shop.home), "the search itself works"
    assert open_to_nobody(shop.store) + open_to_nobody(shop.config["exchange"]) == []
    assert {path.stat().st_uid for path in shop.store.rglob("*.json")} == {USER}, "an archiver without root could not read them"


def test_doctor_reports_an_open_repository(shop):
    for mode, is_open in ((0o755, True), (0o750, False)):
        (shop.store / "shop").chmod(mode)
        wait_for_answer(is_open, lambda: "open to every local user" in doctor(shop), 30)


def test_doctor_reports_an_open_exchange_directory(shop):
    before = shop.config["exchange"].stat().st_mode
    for mode, is_open in ((0o777, True), (before, False)):
        shop.config["exchange"].chmod(mode)
        wait_for_answer(is_open, lambda: "any user can write to" in doctor(shop), 30)


@pytest.mark.engines("postgres")
def test_root_does_not_follow_a_link_in_place_of_the_servers_socket(shop):
    (real,) = shop.first.home.glob("run/.s.PGSQL.*[0-9]")
    with socket.socket(socket.AF_UNIX) as foreign:
        foreign.bind(path := f"{shop.home}/root.sock")
        foreign.listen()
        aside = real.rename(real.with_name("aside"))
        link(real, Path(path))
        error = error_of(lambda: shop.ctl("parameters"))
        aside.replace(real)
        assert (select.select([foreign], [], [], 0)[0], error) == ([], "")


def test_root_reads_a_repository_that_denies_it(shop, new):
    """Without these capabilities, root has the access that NFS gives it with root_squash."""
    new.home.chmod(0o755)
    command = new.first.command("restore", "--dry-run", "--latest", f"--store=file://{shop.store}")
    run("setpriv", "--bounding-set=-dac_override,-dac_read_search", *command)


@pytest.mark.parametrize("method", ["copy"] if ENGINE == "mysql" else ["copy", "stream"])
def test_backup(shop, vault, method, monkeypatch):
    monkeypatch.setitem(shop.config["backup"], "method", method)
    with watching_pipes(shop.first.home / "run") as pipes:
        vault.run_through(lambda: shop.first.regent("backup"), *scratch(shop.first, ".base", ".from"))
    assert set(pipes.values()) == ({0o600} if ENGINE == "mariadb" else set())


def test_a_list_of_directories_is_not_trusted(shop, vault):
    homes = shop.first.data.with_name("data.base.homes")
    homes.write_text(json.dumps([{"dir": str(vault.directory), "files": ["*"]}]))
    shutil.chown(homes, USER, USER)
    error = error_of(lambda: shop.first.regent("backup"))
    homes.unlink(missing_ok=True)
    vault.assert_untouched()
    assert "does not own" in error


def test_links_in_the_repository(shop, vault):
    store = directory(shop.home, "linked")
    link(store / "shop", vault.directory)
    error = error_of(lambda: shop.first.regent("backup", f"--store=file://{store}"))
    vault.assert_untouched(error)
    assert "root does not follow the link" in error

    (store / "shop").unlink()
    run("cp", "-a", shop.store / "shop", store)
    for manifest in store.glob("shop/*/base*/*/*.json"):
        link(manifest, vault.file)
    error = error_of(lambda: shop.restore("--drill", f"--store=file://{store}"))
    vault.assert_untouched(error)
    assert "root does not follow the link" in error


def test_drill(shop, vault):
    vault.run_through(lambda: shop.restore("--drill"), *scratch(shop.first, ".drill"))


def test_partial_restore(shop, vault):
    with watching_pipes(shop.first.home / "run") as pipes:
        vault.run_through(lambda: shop.restore("--latest", "--only=app.orders"), *scratch(shop.first, ".only", ".into"))
    assert set(pipes.values()) == {0o600}


def test_online_restore(shop, vault):
    at, (files, directories) = shop.archived(), scratch(shop.first, ".restored")
    files += beside(shop.first, (".restored",), (".unfinished",))
    vault.run_through(lambda: shop.ctl("restore", f"--at={at}", "--yes"), files, directories)
    shop.wait_healthy()
    vault.run_through(lambda: shop.ctl("restore", "--done", "--yes"), [shop.first.data / ".regent-life"], [])
    assert shop.db.sql(READ) == "7"
    wait_for("a backup of the restored data", lambda: len({path.parents[2] for path in shop.store.rglob("verified.json")}) == 2)
    shop.wait_for_base()


def test_restore_in_place_and_undo(shop, vault):
    member = shop.first
    shop.stop()
    files, directories = beside(member, ("",), FILE_ENDS), beside(member, ("",), (".log", ".old", ".before"))
    vault.run_through(lambda: member.regent("restore", "--latest", "--in-place"), files, directories)
    vault.run_through(lambda: member.regent("restore", "--undo"), files, [member.data / "left"])
    assert shop.start().db.sql(READ) == "7"


def test_archiver_lock(shop, vault):
    shop.stop()
    link(shop.config["exchange"] / "archive.lock", vault.file)
    error = error_of(lambda: run("timeout", "20", *shop.first.command("archive")))
    vault.assert_untouched(error)
    assert "root does not follow the link" in error


LOG = {"postgres": "data/pg_wal", "mariadb": "data/binlog.index"}
AT_START = [
    ("data/.regent-cluster", "link", "root does not follow"),
    ("data/.regent-cluster", "hard link", "is a hard link"),
    ("data/.regent-cluster", "fifo", "not a regular file"),
    ("data/.regent-cluster", "text", "holds no cluster ID"),
    ("data", "link", "root does not follow"),
    *([(LOG[ENGINE], "link", "root does not follow")] if ENGINE in LOG else []),
]


@pytest.mark.parametrize(("name", "kind", "message"), AT_START)
def test_server_start(running, vault, name, kind, message):
    member, log = running.first, running.first.home / "log"
    running.stop()
    path = member.data.parent / name
    original = path.rename(member.home / "original")
    match kind:
        case "link":
            link(path, vault.directory if original.is_dir() else vault.file)
        case "hard link":
            path.hardlink_to(vault.file)
            assert vault.events()
        case "fifo":
            os.mkfifo(path)
        case _:
            path.write_text(TEXT)

    def is_refused():
        output = why_not(member) + log.read_text(errors="replace")
        vault.assert_untouched(output)
        return message in output

    log.write_text("")
    member.start()
    try:
        wait_for("the refusal", is_refused, 60)
        if path.name == ".regent-cluster":
            vault.assert_untouched(error := error_of(lambda: member.regent("backup")))
            assert message in error
    finally:
        if kind == "fifo":
            # Releases a supervisor that waits for a writer.
            os.close(os.open(path, os.O_RDWR))
        running.stop()
        path.unlink()
        original.rename(path)


def test_links_to_other_disks_work(shop, new):
    shop.stop()
    for path in [shop.first.data / "pg_wal"] * POSTGRES + [shop.first.data]:
        link(path, path.rename(directory() / path.name))
    shop.start()
    if POSTGRES:
        shop.db.sql(f"CREATE TABLESPACE fast LOCATION '{directory()}'; ALTER TABLE orders SET TABLESPACE fast")
        shop.config["backup"]["method"] = "stream"
    shop.first.regent("backup")
    shop.db.sql("UPDATE orders SET id = 8")
    new.restore_from(shop, f"--at={shop.archived()}")
    shop.stop()
    assert new.start().db.sql(READ) == "8"


def test_clone(vault):
    with Cluster(2, backups=False) as shop, watching_pipes(*(member.home / "run" for member in shop.members)) as pipes:
        for member in shop.members:
            for path in beside(member, ("",), (".swap.regent-part", ".homes.regent-part", ".unfinished.regent-part")):
                link(path, vault.file)
            for path in beside(member, ("",), (".tmp", ".scratch")):
                link(path, vault.directory)
        shop.start()
        wait_for_success("a switchover", lambda: shop.ctl("switchover", "--yes"))
        shop.wait_healthy()
    vault.assert_untouched()
    assert set(pipes.values()) == ({0o600} if ENGINE == "mariadb" else set())


def test_adoption_and_undo(vault):
    with Standalone() as source, Cluster(backups=False) as shop:
        member, settings = shop.first, shop.home / "server-settings.yaml"
        source.db.sql(ORDERS)
        shop.database["server_settings_file"] = settings
        if POSTGRES:
            shop.database["client_rules_file"] = shop.home / "client-rules.conf"
            managed = (source.data / "postgresql.conf").rename(source.home / "postgresql.conf")
            shutil.chown(managed, 0, 0)
            managed.chmod(0o644)
            link(source.data / "postgresql.conf", managed)
        files = beside(member, ("",), FILE_ENDS)
        vault.run_through(lambda: member.regent(*source.adoption(), "--stop"), files, beside(member, ("",), (".tmp",)))

        # systemd gives the journal to the agent's user.
        journal = member.home / "agent/adoption.json"
        shutil.chown(journal, USER, USER)
        text = journal.read_text()
        journal.write_text(text.replace(str(source.data), str(vault.directory / "data")))
        with pytest.raises(Failed, match="another user may have changed it"):
            member.regent("adopt", "--undo")
        journal.write_text(text)

        files += [member.data / name for name in ("pg_ident.conf", "postgresql.auto.conf") if POSTGRES]
        vault.run_through(lambda: member.regent("adopt", "--undo"), files, [])
        source.start()
        assert source.db.sql(READ) == "7"


def test_the_servers_binary_never_runs_as_root(running, new):
    home = directory()
    (home / "server").write_text(f'#!/bin/sh\n: > {home}/ran\nexec {new.install.server} "$@"\n')
    (home / "server").chmod(0o755)
    new.install.server = str(home / "server")
    new.restore_from(running, "--latest", "--dry-run")
    assert (home / "ran").stat().st_uid == USER


@pytest.mark.engines("postgres")
def test_upgrade(vault):
    old, new = (Install(version, beside=("18", "17")) for version in ("17", "18"))
    with Cluster(install=old, backups=False) as shop:
        member, to = shop.first, "--to=/usr/lib/postgresql/18/bin"
        shop.start().db.sql(ORDERS)
        shop.stop()
        run("chown", "-R", f"{USER}:{USER}", member.home / "agent")
        wal = (member.data / "pg_wal").rename(directory() / "wal")
        link(member.data / "pg_wal", vault.directory)
        vault.assert_untouched(error := error_of(lambda: member.regent("upgrade", to)))
        assert "Permission denied" in error
        link(member.data / "pg_wal", wal)
        files, directories = scratch(member, ".older", ".newer")
        vault.run_through(lambda: member.regent("upgrade", to), [*files, member.data.with_name("data.upgrading")], directories)
        shop.install = new
        assert shop.start().db.sql(READ) == "7"
