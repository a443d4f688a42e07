"""The disposal deadline on a real cluster and S3 server. The tests follow one repository as it ages.

chaos/archive-s3.sh chaos/data/run.sh postgres ../console/test_disposal.py
"""

import csv
import json
import uuid

import pytest
import releases
from cluster import PROGRAMS, Cluster
from commands import error_of, run, wait_for
from machine import POSTGRES
from repository import Repository


@pytest.fixture(scope="module")
def repository():
    return Repository()


@pytest.fixture(scope="module")
def shop(repository):
    """Stopped, with backups that are 100 days old."""
    with Cluster() as shop:
        shop.config["backup"] |= {"store": repository.url, "options_file": repository.options_file}
        shop.config["backup"] |= {"keep": {"months": 3}, "drill_at": "off", "interval_s": 3}
        shop.start().db.sql("CREATE TABLE orders (n int)")
        wait_for("a base backup", lambda: repository.names("*/verified.json"))
        shop.first.admin().sql("SELECT pg_switch_wal()" if POSTGRES else "FLUSH BINARY LOGS")
        write(shop, repository)
        # Until the archiver has seen the base backup, a restart takes another.
        wait_for("the backup status", lambda: "restorable up to" in shop.ctl("backup", "status"))
        shop.stop()
        repository.age(100)
        yield shop


def store(repository):
    return ["--store", repository.url, "--store-options", repository.options_file]


def dispose(*args, days=90):
    return json.loads(run(PROGRAMS / "regent", "dispose", "--cluster=shop", f"--older-than={days}d", "--json", *args, quiet=True))


def write(shop, repository):
    """Adds a row, and returns the arguments of a restore that has it."""
    shop.db.sql("INSERT INTO orders VALUES (1)")
    restore = ["restore", *store(repository), f"--at={shop.db.now()}"]
    shop.db.sql("CREATE TABLE IF NOT EXISTS tick (n int); INSERT INTO tick VALUES (1)")
    dry_run = Cluster(backups=False).first.command(*restore, "--dry-run")
    wait_for("the log archive", lambda: run(*dry_run))
    return restore


def assert_restores(shop, restore, programs=PROGRAMS):
    with Cluster(backups=False) as new:
        new.programs = programs
        new.first.regent(*restore)
        assert new.start().db.sql("SELECT count(*) FROM orders") == shop.db.sql("SELECT count(*) FROM orders")


def test_a_deadline_within_the_retention_is_refused():
    other = Cluster()
    other.config["backup"]["dispose_after_days"] = 90
    assert "at least 360 days" in error_of(lambda: other.first.regent("check"))


def test_a_dry_run_a_later_deadline_and_bad_input_change_nothing(shop, repository):
    before = repository.names()
    assert len(dispose(*store(repository), "--dry-run")["disposals"][0]["bases"]) == 1
    assert dispose(*store(repository), days=101) == {"disposals": [], "dry_run": False, "empty": False}
    assert "at least 2 days" in error_of(lambda: dispose(*store(repository), days=0))
    assert "no such cluster" in error_of(lambda: dispose(*store(repository), "--cluster-id=other"))
    assert repository.names() == before


def test_an_interrupted_run_lists_no_backup_and_spares_what_is_not_its_own(shop, repository):
    own, namesake = repository.names("*/founding.json").pop().split("/")[1], str(uuid.uuid4())
    for name in repository.names(f"shop/{own}/*"):
        for history in (own, namesake):
            file = shop.store / name.replace(own, history)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(repository.get(name).replace(own.encode(), history.encode()))
    home, local = shop.store / "shop" / own, f"--store=file://{shop.store}"
    # An upload without a manifest has the age of its name.
    base, log = next(home.glob("base/*")).rename(home / "base/20200101T000000Z-00000001"), next(home.glob("log/*"))
    foreign = {base / "notes.txt", base / "part/1", log / "1"}
    for file in foreign:
        file.write_text("mine")
    spared = list(shop.store.glob(f"shop/{namesake}/**/*"))
    assert namesake in error_of(lambda: dispose(local))

    # A mount point cannot be deleted.
    part = base / "part/00000000"
    run("mount", "--bind", part, part)
    error = error_of(lambda: dispose(local, "--cluster-id", own, "--trust-clock"))
    run("umount", part)
    assert part.name in error and not (base / "manifest.json").exists()

    assert dispose(local, "--cluster-id", own, "--trust-clock")["empty"]
    assert {file for folder in (base, log) for file in folder.rglob("*") if file.is_file()} == foreign
    assert all(file.exists() for file in spared)
    records = run(PROGRAMS / "regent", "journal", local, "--cluster=shop").splitlines()
    assert [json.loads(record)["finished"] for record in records] == [False, False, True]


def test_the_archiver_deletes_old_backups_and_the_last_release_restores_the_rest(shop, repository):
    old = repository.backups()
    write(shop.start(), repository)
    shop.first.regent("backup")
    assert old <= repository.backups(), "retention alone keeps them"
    # Without later writes, retention would delete the log of this epoch once the old base backup is gone.
    restore = write(shop, repository)
    young = repository.backups() - old
    shop.config["backup"]["dispose_after_days"] = 90
    shop.restart()
    wait_for("the report", lambda: "deleted" in shop.ctl("report"), 90)
    print(shop.ctl("report"))
    [disposal] = json.loads(shop.ctl("report", "--output=json"))["disposals"]
    assert disposal["bases"] == list({name.split("/")[3] for name in old if "/base/" in name})
    assert disposal["log_objects"] == sum("/log/" in name for name in old)
    assert young <= repository.backups() and not old & repository.backups()
    wait_for("the backup list", lambda: disposal["bases"][0] not in shop.ctl("backup", "list"), 30)
    assert_restores(shop, restore, releases.binaries("2485ba03"))


def test_the_last_backup_goes_and_is_reported_without_the_cluster(shop, repository):
    shop.stop()
    repository.age(91)
    assert dispose(*store(repository))["empty"] and not repository.backups()
    archive = shop.home / "journal.jsonl"
    archive.write_text(run(PROGRAMS / "regent", "journal", *store(repository), "--cluster=shop", quiet=True))
    rows = csv.DictReader(shop.ctl("report", "--archive", str(archive), "--csv").splitlines())
    assert [row["result"] for row in rows if row["item"] == "disposal"] == ["deleted", "deleted"]


def test_a_cluster_that_starts_again_is_backed_up_again(shop, repository):
    shop.start()
    wait_for("a base backup", lambda: repository.names("*/verified.json"))
    assert_restores(shop, write(shop, repository))
    wait_for("both disposals", lambda: shop.ctl("report").count("deleted") == 2, 60)
