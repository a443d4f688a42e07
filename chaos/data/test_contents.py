"""A restore drill compares the restored rows with the primary's."""

import re

import pytest
from backups import start_with_one_backup, wait_for_status, wait_red
from cluster import Cluster
from commands import error_of, run, wait_for
from machine import POSTGRES
from operating import crash_the_primary, wait_in_sync
from workload import repeating

ROWS = 6000


@pytest.fixture
def cluster(request):
    with Cluster(members=request.param) as cluster:
        cluster.config["verify_percent"] = 2
        cluster.config["backup"]["drill_at"] = "off"
        start_with_one_backup(cluster)
        values = ", ".join(f"({number}, 0)" for number in range(1, ROWS + 1))
        cluster.db.sql(f"CREATE TABLE accounts (id int PRIMARY KEY, balance int); INSERT INTO accounts VALUES {values}")
        yield cluster


def drill(cluster):
    return cluster.members[-1].regent("restore", "--drill")


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_drill_compares_rows_after_failovers_and_under_writes(cluster):
    # MySQL's parallel applier once mixed up the transactions of two primaries.
    cluster.db.sql("CREATE TABLE jobs (id int PRIMARY KEY); CREATE TABLE flags (id int PRIMARY KEY, is_set int)")
    cluster.db.sql("INSERT INTO flags VALUES (1, 0), (2, 0)")
    for statements in (3000, 600):
        cluster.db.sql("".join(f"UPDATE accounts SET balance = {number} WHERE id = 1;" for number in range(1, statements)))
        crash_the_primary(cluster)
        wait_in_sync(cluster)
    # If the small update overtakes the large one, the replay succeeds with a wrong row.
    pair = "UPDATE accounts SET balance = 1 WHERE id BETWEEN {0} - 99 AND {0}; UPDATE accounts SET balance = 2 WHERE id = {0};"
    cluster.db.sql("".join(pair.format(last) for last in range(100, ROWS + 1, 100)))
    busy = "INSERT INTO jobs VALUES (1); DELETE FROM jobs; UPDATE flags SET is_set = 1 - is_set WHERE id = 1"
    with repeating(lambda: cluster.db.sql(f"{busy}; UPDATE accounts SET balance = balance + 1 WHERE id = {ROWS}"), lambda: 0.2):
        output = drill(cluster)
    compared = re.search(r"Equal to the primary's: at least (\d+) rows", output)
    assert compared and int(compared[1]) >= 2000, output


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_drill_fails_if_the_restored_rows_differ(cluster):
    if POSTGRES:
        # Only a change to a frozen page escapes the WAL.
        cluster.db.sql("CREATE TABLE notes (note text); INSERT INTO notes VALUES ('original'); VACUUM FREEZE notes")
        file = cluster.primary().data / cluster.db.sql("SELECT pg_relation_filepath('notes')")
        cluster.stop()
        file.write_bytes(file.read_bytes().replace(b"original", b"tampered"))
        for mode in ("--disable", "--enable"):
            run(*cluster.install.command("pg_checksums", mode, file.parents[2]))
        cluster.start()
    else:
        cluster.primary().admin().sql(f"SET sql_log_bin = 0; UPDATE accounts SET balance = 7 WHERE id = {ROWS}")
    assert ("app.public.notes" if POSTGRES else "app.accounts") in error_of(lambda: drill(cluster))
    wait_red(cluster, "differ from the primary's")


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_drill_that_compares_nothing_does_not_count_as_passed(cluster):
    cluster.stop()
    assert "The drill passed" not in drill(cluster)
    cluster.start()
    wait_for_status(cluster, "the drill's caveat", lambda seen: seen.get("drill_not_compared"))
    assert "compared no rows" in cluster.ctl("backup", "status")
    assert "compared no rows" in error_of(lambda: cluster.ctl("doctor"))
    metrics = run("curl", "-fsS", "--noproxy", "*", f"http://127.0.0.1:{cluster.primary().ports['api']}/metrics")
    assert re.search(r"^regent_backup_drill_not_compared\S* 1$", metrics, re.MULTILINE)
    wait_for("the journal's entry", lambda: "but compared no rows" in cluster.ctl("audit"))
    assert "The drill passed" in drill(cluster)
    wait_for_status(cluster, "the next drill", lambda seen: "drill_not_compared" not in seen)


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_drill_compares_the_other_tables_if_one_is_locked(cluster):
    cluster.db.sql("CREATE TABLE held (id int PRIMARY KEY); INSERT INTO held VALUES (1)")
    with cluster.db.connected() as ask:
        ask("BEGIN; LOCK TABLE held" if POSTGRES else "LOCK TABLES held WRITE")
        assert "Equal to the primary's" in drill(cluster)
