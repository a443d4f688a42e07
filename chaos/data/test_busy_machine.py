"""A cluster under load keeps its primary beside a compiler that saturates the machine.

LOAD_SECONDS   the duration (default 3600)
BESIDE         the shell command that is repeated beside the cluster (default: a full `cargo build`)
"""

import os
import subprocess
import time
from contextlib import ExitStack

from cluster import Cluster
from commands import CHAOS, step, wait_for
from machine import WORK
from operating import view, wait_in_sync
from workload import Writer

BUILD = f"rm -rf {WORK}/target && cargo build --quiet --locked --workspace --target-dir {WORK}/target"
WRITERS = 4


def test_a_busy_machine_causes_no_failover():
    seconds = int(os.environ.get("LOAD_SECONDS", "3600"))
    with Cluster(3) as cluster, ExitStack() as clients:
        cluster.start().wait_for_base()
        cluster.db.sql(Writer.TABLE)
        wait_in_sync(cluster)
        epoch, loads = view(cluster)["epoch"], []
        writers = [Writer(cluster.db.session, number * 10**8) for number in range(WRITERS)]
        for writer in writers:
            clients.enter_context(writer.running())
        # Its children end with the suite's PID namespace.
        beside = subprocess.Popen(["sh", "-c", f"while {os.environ.get('BESIDE', BUILD)}; do :; done"], cwd=CHAOS.parent)
        clients.callback(beside.kill)
        end = time.monotonic() + seconds

        def has_lasted():
            assert beside.poll() is None, "the command beside the cluster failed"
            assert [writer.connections for writer in writers] == [1] * WRITERS, cluster.ctl("history")
            loads.append(os.getloadavg()[0])
            return time.monotonic() >= end

        wait_for("the end of the load", has_lasted, seconds + 60, pause=5)
        writers[0].report_gap(f"{seconds} s at a load average of {sum(loads) / len(loads):.1f}, at most {max(loads):.1f}")
        assert view(cluster)["epoch"] == epoch, cluster.ctl("history")
        clients.close()
        for writer in writers:
            writer.check(cluster.db.sql)
    step("the primary did not change")
