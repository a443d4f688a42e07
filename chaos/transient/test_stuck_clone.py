"""A clone of a MySQL replica can deadlock with replicated DDL. The agent aborts that clone."""

import itertools
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from commands import wait_for, wait_for_answer
from host_cluster import started
from workload import Session

DDL = "DROP TABLE IF EXISTS d; CREATE TABLE d (id int PRIMARY KEY); ALTER TABLE d ADD c int; SELECT 1;"
ABORTED = "Aborted a clone of this replica"


def test_clone_that_deadlocks_with_ddl_is_aborted():
    with ThreadPoolExecutor() as pool, started(3) as cluster:
        primary = cluster.wait_healthy()
        replica, db = next(host for host in cluster.hosts if host != primary), cluster.client(primary)
        copy = replica.volume / "copy"
        replica.volume.chmod(0o777)

        def clone_fails():
            shutil.rmtree(copy, ignore_errors=True)
            return pool.submit(cluster.admin_sql, replica, f"CLONE LOCAL DATA DIRECTORY = '{copy}'").exception(60)

        db.sql("CREATE TABLE w (id int PRIMARY KEY AUTO_INCREMENT)")
        with ExitStack() as load:
            for statement in (DDL, *["INSERT INTO w VALUES (); SELECT 1;"] * 3):
                load.enter_context(Session(db.session, itertools.repeat(statement), 0.01).running())
            assert any(clone_fails() for _ in range(200)), "no clone has deadlocked"
        wait_for("the agent's warning", lambda: ABORTED in (replica.home / "log").read_text())
        db.sql("INSERT INTO w VALUES (-1)")
        wait_for_answer("-1", lambda: cluster.client(replica).sql("SELECT min(id) FROM w"))
        assert cluster.wait_healthy() == primary
