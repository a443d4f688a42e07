"""Faults that end by themselves cost no server, no session and no open transaction."""

import itertools
import re
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from commands import run, wait_for
from host_cluster import DIGEST, ROUTER, SERVER, started
from workload import Session

STALLS = """pause:primary:2 pause:all:4 pause:replicas:4 net:primary:2 net:all:4 loss:all:30 disk:primary:4 disk:all:4 disk:all:15
    agent:primary:8 agent:replicas:8 iops:all:30 cpu:primary:20"""
LONG = """sync-pause:primary:4.8 sync-agent:primary:10 sync-net:all:30 sync-pause:all:28 sync-iops:primary:20
    sync-disk:replicas:25 strict-pause:replicas:12 async-net:all:12 async-agent:primary:10"""


def load(cluster, primary, kind):
    """The work that makes a CPU or IOPS limit felt."""
    client = cluster.client(primary).session
    if kind == "cpu":
        return [
            Session(client, itertools.repeat(f"SELECT max({DIGEST.format('w')}) FROM big WHERE id < 20000;"), 0)
            for _ in range(16)
        ]
    parts = itertools.cycle(range(0, 131072, 4096))
    updates = (f"UPDATE big SET w = reverse(w) WHERE id BETWEEN {first} AND {first + 4095}; SELECT 1;" for first in parts)
    return [Session(client, updates, 0)] if kind == "iops" else []


def idle_transaction(fault_has_ended):
    """Sends nothing during the fault, so that only TCP keepalive watches the connection."""
    yield f"BEGIN; INSERT INTO written VALUES (-{int(time.time())}); SELECT 1;"
    fault_has_ended.wait(600)
    yield from itertools.repeat("SELECT 1;")


def survives(cluster, case):
    kind, where, seconds = case.split(":")
    primary = cluster.wait_healthy()
    hit = {"primary": [primary], "replicas": [host for host in cluster.hosts if host != primary], "all": cluster.hosts}[where]
    before = cluster.servers(), cluster.view()["epoch"]
    # A router is part of its agent.
    routers = [host for host in cluster.hosts if kind != "agent" or host not in hit]
    writers, fault_has_ended = [cluster.writer(primary), *(cluster.writer(host, ROUTER) for host in routers)], threading.Event()
    sessions = [*writers, Session(cluster.client(primary).session, idle_transaction(fault_has_ended), 0.5)]
    with ExitStack() as clients:
        for session in sessions:
            clients.enter_context(session.running())
        with ExitStack() as fault:
            fault.callback(fault_has_ended.set)
            for session in load(cluster, primary, kind):
                fault.enter_context(session.running())
            for host in hit:
                fault.enter_context(getattr(host, kind)())
            time.sleep(float(seconds))
        assert cluster.wait_healthy() == primary, cluster.ctl("history")
        for session in sessions:
            session.wait_for_progress()
        writers[0].report_gap(case)
    assert (cluster.servers(), cluster.view()["epoch"]) == before, cluster.ctl("history")
    assert all(before[0]), "the test does not see the server processes"
    assert [session.connections for session in sessions] == [1] * len(sessions), "a session was lost"
    for writer in writers:
        writer.check(cluster.client(primary).sql)


class TestThreeMembers:
    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls):
        with started(3) as cluster:
            cluster.create_big_table()
            yield cluster

    @pytest.mark.parametrize("case", STALLS.split())
    def test_rides_through(self, cluster, case):
        survives(cluster, case)

    @pytest.mark.parametrize("case", LONG.split())
    def test_longest_stalls(self, cluster, case):
        durability, fault = case.split("-")
        cluster.set_durability(durability)
        survives(cluster, fault)

    def test_no_connections_queue_up_at_a_suspended_server(self, cluster):
        cluster.set_durability("sync")
        primary = cluster.wait_healthy()
        (pid,) = primary.pids_of(Path(cluster.install.server).name)

        def queued():
            listeners = run(*primary.inside(), "ss", "--listening", "--numeric", "--tcp", "--unix")
            return re.findall(rf"LISTEN +(\d+) .*[:.](?:{SERVER}|{SERVER + 1})\b", listeners)

        with ExitStack() as fault:
            for host in cluster.hosts:
                fault.enter_context(host.net())
            wait_for("the suspension", lambda: "State:\tT" in Path(f"/proc/{pid}/status").read_text())
            # Work that has begun may still connect.
            time.sleep(10)
            before = queued()
            time.sleep(15)
            assert before
            assert queued() == before
        assert cluster.wait_healthy() == primary

    def test_one_command_changes_the_tolerance(self, cluster):
        cluster.set_durability("sync")
        before = cluster.servers()
        for tolerance_ms, election_ms in [(30000, 3000), (0, 600), (10000, 1200)]:
            cluster.wait_healthy()
            cluster.ctl("config", "set", f"stall_tolerance_ms={tolerance_ms}")
            wait_for(
                "the Raft timings", lambda ms=election_ms: all(m["election_max_ms"] == ms for m in cluster.view()["members"])
            )
        survives(cluster, "net:primary:9")
        assert cluster.servers() == before


def test_a_sole_voter_is_never_fenced():
    with started(1) as cluster:
        host = cluster.wait_healthy()
        writer = cluster.writer(host)
        with writer.running(), host.agent():
            # Longer than the lease.
            time.sleep(17)
            writer.wait_for_progress()
        assert writer.connections == 1
        survives(cluster, "pause:all:17")
        survives(cluster, "disk:all:28")
