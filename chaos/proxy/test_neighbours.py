"""Proxies and agents of neighbouring releases move sessions together."""

import os
from pathlib import Path

import pytest
from cluster import PROGRAMS, Cluster
from commands import CHAOS, run
from proxy import Proxy, switch_over, wait_for_sync_set
from session import SERVER_PORT, SET_TENANT, TENANT, Session


@pytest.mark.parametrize("older", ["proxy", "agents"])
def test_sessions_move_with_the_previous_release(older):
    previous = Path(os.environ.get("REGENT_PREVIOUS") or run(CHAOS / "programs.sh", "0207943d", quiet=True).strip())
    with Cluster(3, backups=False) as cluster:
        cluster.programs = previous if older == "agents" else PROGRAMS
        cluster.start().programs = previous if older == "proxy" else PROGRAMS
        wait_for_sync_set(cluster)
        with Proxy(cluster) as proxy:
            # Enough for a new proxy to park them.
            sessions = [Session(proxy.port, SET_TENANT) for _ in range(40)]
            assert "40 sessions, 0 cannot move" in cluster.ctl("switchover", "--dry-run")
            switch_over(cluster)
            found = {(session.value(TENANT), int(session.value(SERVER_PORT))) for session in sessions}
            assert found == {("a", cluster.primary().ports["database"])}
