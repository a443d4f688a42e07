"""Every surface says the same about a replica, and the engine's own client confirms it."""

import json
import os
import re
import signal
import time
import urllib.request

import pytest
from commands import error_of, step, wait_for, wait_for_answer
from host_cluster import READ_ROUTER, SERVER, started
from machine import POSTGRES

AGREE_SECONDS = 10
SERVER_NAME = "SELECT host(inet_server_addr())" if POSTGRES else "SELECT concat('10.77.0.', @@server_id)"


@pytest.fixture(scope="module")
def cluster():
    with started(3) as cluster:
        cluster.client(cluster.wait_healthy()).sql("CREATE TABLE marks (n int PRIMARY KEY)")
        yield cluster


def get(host, path):
    """The status and body. A host that does not answer fails every check."""
    request = urllib.request.Request(f"http://{host.address}:8008{path}")
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=1) as reply:
            return reply.status, reply.read().decode()
    except OSError:
        return 503, ""


def gauge(host, name, label=""):
    lines = get(host, "/metrics")[1].splitlines()
    return [line.rsplit(" ", 1)[1] for line in lines if line.startswith(name + "{") and label in line]


def surfaces(cluster, primary, replica):
    """For each surface, whether it presents `replica` as a current copy."""

    def ctl(*args):
        return cluster.ctl(*args, hosts=[primary])

    def member_of(view):
        return next(member for member in view["members"] if member["name"] == replica.name)

    def passes(path):
        return is_up and get(replica, path)[0] == 200

    # One timeout stands for all requests to a lost host.
    is_up = get(replica, "/liveness")[0] == 200
    listed = member_of(json.loads(ctl("list", "-o", "json")))
    row = next(line.split() for line in ctl("list").splitlines() if line.startswith(f" {replica.name} "))
    return {
        "list: WHY NOT": not listed["why_not"],
        "list: SYNC": "yes" in row,
        "list: has_all_data": listed.get("health", {}).get("has_all_data", {}).get("ok") is True,
        "list: promotable": listed.get("health", {}).get("promotable", {}).get("ok") is True,
        "/cluster: state": member_of(json.loads(get(primary, "/cluster")[1]))["state"] == "streaming",
        "/replica": passes("/replica"),
        "/replica?replication_state": passes("/replica?replication_state=streaming"),
        "/sync": passes("/sync"),
        "/readiness": passes("/readiness"),
        "regent_candidate": is_up and gauge(replica, "regent_candidate") == ["1"],
        "regent_health": is_up and gauge(replica, "regent_health", 'what="has_all_data"') == ["1"],
    }


def green(cluster, primary, replica):
    return [name for name, is_green in surfaces(cluster, primary, replica).items() if is_green]


def receives(cluster, primary, replica):
    """Whether a new row arrives within three seconds."""
    row = cluster.client(primary).sql("INSERT INTO marks SELECT count(*) FROM marks; SELECT count(*) FROM marks")
    time.sleep(3)
    return cluster.client(replica).sql("SELECT count(*) FROM marks") == row


def servers_behind_router(cluster, host):
    return {cluster.client(host, READ_ROUTER).sql(SERVER_NAME) for _ in range(4)}


def test_replica_that_cannot_reach_the_primary_is_green_nowhere(cluster):
    primary = cluster.wait_healthy()
    replica, other = (host for host in cluster.hosts if host != primary)
    wait_for("a current replica", lambda: receives(cluster, primary, replica))
    writer = cluster.writer(primary)
    with writer.running():
        with replica.cut_off_from(SERVER):
            began = time.monotonic()
            assert not receives(cluster, primary, replica)
            wait_for_answer([], lambda: green(cluster, primary, replica), began + AGREE_SECONDS - time.monotonic())
            step(f"all surfaces agreed after {time.monotonic() - began:.1f} s")
            assert re.search(rf"FAIL\w* +members +{replica.name} ", error_of(lambda: cluster.ctl("doctor")), re.IGNORECASE)
            assert "not a healthy replica" in error_of(lambda: cluster.ctl("switchover", "--to", replica.name, "--dry-run"))
            for host in (primary, other):
                wait_for_answer({other.address}, lambda host=host: servers_behind_router(cluster, host), AGREE_SECONDS)
        wait_for("the replica to catch up", lambda: receives(cluster, primary, replica))
        wait_for("green surfaces", lambda: all(surfaces(cluster, primary, replica).values()))
    writer.check(cluster.client(primary).sql)


@pytest.mark.parametrize("fault", ["lost", "crash", "agent"])
def test_replica_without_an_agent_is_green_nowhere(cluster, fault):
    primary = cluster.wait_healthy()
    leader = int(cluster.view()["leader"])
    replica = next(host for host in cluster.hosts if host.number not in (primary.number, leader))
    with getattr(replica, fault)():
        began = time.monotonic()
        wait_for_answer([], lambda: green(cluster, primary, replica), AGREE_SECONDS)
        step(f"{fault}: all surfaces agreed after {time.monotonic() - began:.1f} s")
    wait_for("green surfaces", lambda: all(surfaces(cluster, primary, replica).values()))


def test_replica_that_keeps_crashing_is_reported_and_passed_over(cluster):
    primary = cluster.wait_healthy()
    # Of two equal replicas, the first is promoted.
    replica, other = (host for host in cluster.hosts if host != primary)
    for _ in range(3):
        wait_for("a streaming replica", lambda: get(replica, "/sync")[0] == 200)
        server = cluster.servers()[replica.number - 1]
        os.kill(*server, signal.SIGABRT)
        wait_for("another server", lambda server=server: cluster.servers()[replica.number - 1] not in (server, set()))
    wait_for("a streaming replica", lambda: get(replica, "/sync")[0] == 200)
    assert "the server crashed 3 times in 10 minutes [ServerCrashing]" in cluster.ctl("list")
    assert (gauge(replica, "regent_server_crashes_total"), gauge(replica, "regent_candidate")) == (["3"], ["0"])
    assert "not a healthy replica" in error_of(lambda: cluster.ctl("switchover", "--to", replica.name, "--dry-run"))
    with primary.lost():
        wait_for("a failover", lambda: (view := cluster.view())["phase"] == "serving" and int(view["primary"]) != primary.number)
        assert int(cluster.view()["primary"]) == other.number
