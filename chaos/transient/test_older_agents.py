"""Agents of the previous release pass the record of operations on, lose it in their snapshots, and get it back."""

import releases
from cluster import PROGRAMS
from commands import error_of, wait_for
from host_cluster import started


def replace_agent(cluster, host, programs):
    host.commands["agent"][0] = programs / "regent"
    with host.agent():
        pass
    cluster.wait_healthy()


def switch_over(cluster, asked, *args):
    wait_for("the switchover", lambda: cluster.ctl("switchover", "--yes", *args, hosts=[asked]))


def test_operations_beside_older_agents():
    previous = releases.binaries(releases.PREVIOUS)
    with started(3) as cluster:
        new, *old = cluster.hosts
        for host in old:
            replace_agent(cluster, host, previous)
        # A primary does not stay the Raft leader, so an older agent leads during some of these.
        for target in (*old, new, old[0]):
            if cluster.wait_healthy() != target:
                switch_over(cluster, new, f"--to={target.name}")
        cluster.wait_healthy()
        cluster.configure("durability=strict", host=new)
        assert "upgrade the agent" in error_of(lambda: cluster.secure_ctl("config", "rollback", hosts=[old[0]]))
        cluster.ctl("restart", "--yes", "--member", new.name, hosts=[old[0]])
        recorded = [found for found in cluster.operations() if found["kind"] != "reclone"]
        assert {(found["kind"], found["status"]) for found in recorded} == {("switchover", "done"), ("restart", "done")}

        for host in old:
            replace_agent(cluster, host, PROGRAMS)
        switch_over(cluster, old[1])
        for host in cluster.hosts:
            listed = wait_for("the operations", lambda host=host: cluster.ctl("operations", hosts=[host]))
            assert listed.count("switchover") == len(recorded), listed
