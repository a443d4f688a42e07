"""Proxies and agents of neighbouring releases move sessions together."""

import pytest
import releases
from cluster import PROGRAMS, Cluster
from proxy import Proxy, switch_over, wait_for_sync_set
from session import SERVER_PORT, SET_TENANT, TENANT, Session


@pytest.mark.parametrize("older", ["proxy", "agents"])
@pytest.mark.parametrize("commit", releases.since("0207943d"))
def test_sessions_move_with_each_release_that_has_a_proxy(commit, older):
    previous = releases.binaries(commit)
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
