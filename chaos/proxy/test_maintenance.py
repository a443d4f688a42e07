"""`make maintenance-demo`: stock clients see no error in ROUNDS switchovers and a rolling restart."""

import time
from collections import Counter
from contextlib import ExitStack, closing, suppress
from functools import partial
from statistics import median

import ledger
from applications import Application, Pgbench, Pool, Request, Sysbench, now_ms
from client import Client
from commands import Timeout, step, wait_for_success
from figures import positive, print_table, write_report
from machine import POSTGRES
from proxy import Proxy, get, last_promotion, next_primary, switch_over, wait_for_promotion, wait_for_replicas
from session import ERRORS, background
from stock_pools import POOLS
from tls_cluster import TlsCluster

ROUNDS = positive("ROUNDS", 10)
POLL_SECONDS = 0.01


def test_no_errors_in_switchovers_and_a_rolling_restart() -> None:
    with TlsCluster(members=3) as cluster, ExitStack() as stack:
        # No load balancer has to follow, so a former primary can take clients again soon.
        cluster.config["drain_ms"] = 200
        cluster.prepare()
        ledger.create(cluster.db)
        proxy = stack.enter_context(Proxy(cluster, *cluster.proxy_flags))
        clients = start_clients(stack, cluster, proxy.port)
        control = Pool(stack, "SQLAlchemy", cluster.first.ports["read_write"], " via a router (control)")
        ledger.wait_for_commits(cluster.db, [*clients, control])
        print()
        step(f"{len(clients)} clients write through the proxy, and one through a router")

        rounds = run_switchovers(cluster, proxy, [*clients, control])
        # Its router stops with the member.
        control.stop()
        restart_members(cluster, clients)
        sessions = {name: proxy.metric(f"{name}_sessions_total") for name in ("moved", "closed")}
        for client in clients:
            client.stop()

        judge(cluster.db, clients, control, rounds, sessions)
        cluster.assert_tls_is_required()
        assert_damage_is_noticed(cluster.db, clients[0].requests())
        step(f"0 errors in {ROUNDS} switchovers and a rolling restart, with TLS")


def start_clients(stack: ExitStack, cluster: TlsCluster, port: int) -> list[Application]:
    clients = [*(Pool(stack, kind, port) for kind in POOLS), Sysbench(stack, cluster, port)]
    if POSTGRES:
        pooled, _ = stack.enter_context(cluster.pgbouncer(port))
        clients += [
            Pgbench(stack, cluster, port, "prepared"),
            # Before 1.21, PgBouncer's transaction mode has no named prepared statements.
            Pgbench(stack, cluster, pooled, "extended", " via PgBouncer"),
            Pool(stack, "Node.js", pooled, " via PgBouncer"),
        ]
    return clients


def run_switchovers(cluster: TlsCluster, proxy: Proxy, clients: list[Application]) -> list[ledger.Round]:
    rounds: list[ledger.Round] = []
    for number in range(1, ROUNDS + 1):
        target = next_primary(cluster, wait_for_replicas(cluster))
        first_write = background(write_directly, cluster, target.ports["database"])
        started_ms, promotion = rounds[-1].ended_ms if rounds else now_ms(), switch_over(cluster)
        ledger.wait_for_commits(cluster.db, clients)
        rounds.append(ledger.Round(started_ms, now_ms(), promotion, first_write.result()))
        sessions = f"{proxy.metric('moved_sessions_total')} sessions moved, {proxy.metric('closed_sessions_total')} closed"
        step(f"switchover {number}/{ROUNDS} to m{promotion['member']} in {rounds[-1].until_writable_ms} ms; so far {sessions}")
    return rounds


def write_directly(cluster: TlsCluster, port: int) -> int:
    """Returns the time at which a replica has become primary and acknowledged a write."""
    deadline_ms = now_ms() + 120_000
    while now_ms() < deadline_ms:
        with suppress(*ERRORS), closing(cluster.connect(port)) as connection:
            cursor = connection.cursor()
            while now_ms() < deadline_ms:
                cursor.execute("SELECT pg_is_in_recovery()" if POSTGRES else "SELECT @@read_only")
                if cursor.fetchone() in ((0,), ("OFF",)):
                    cursor.execute("INSERT INTO regent_apps (id) VALUES (-1)")
                    return now_ms()
                time.sleep(POLL_SECONDS)
        time.sleep(POLL_SECONDS)
    raise Timeout(f"a direct write on port {port}")


def restart_members(cluster: TlsCluster, clients: list[Application]) -> None:
    """Replicas first. The primary switches over when it gets SIGTERM."""
    primary = cluster.primary()
    epoch = last_promotion(primary)["epoch"]
    for member in sorted(cluster.members, key=lambda member: member is primary):
        wait_for_replicas(cluster)
        member.stop()
        member.start()
        wait_for_success(f"{member.name} in the sync set", partial(get, member.ports["api"], "/sync"))
        ledger.wait_for_commits(cluster.db, clients)
        step(f"restarted the {'primary' if member is primary else 'replica'} {member.name}")
    promotion = wait_for_promotion(primary, epoch)
    assert (promotion["epoch"], promotion["reason"]) == (epoch + 1, "switchover"), promotion


def judge(
    db: Client, clients: list[Application], control: Application, rounds: list[ledger.Round], sessions: dict[str, int]
) -> None:
    rows = ledger.rows(db)
    copies, began_ms = Counter(row for row, _ in rows), dict(rows)
    tallies = {client.name: ledger.tally(client.requests(), copies, rounds[0].started_ms) for client in [*clients, control]}
    requests = [request for client in clients for request in client.requests()]
    errors = Counter(request.outcome for request in requests if request.outcome != "committed")
    pauses = [each.pause(requests, began_ms) for each in rounds]
    columns = {name.replace("_", " "): [pause[name] for pause in pauses] for name in pauses[0]}

    print_table([{"client": name, **tally} for name, tally in tallies.items()])
    print_table([{"per_round": name, "median_ms": round(median(ms)), "max_ms": max(ms)} for name, ms in columns.items()])
    print(f"\nThe proxy moved {sessions['moved']} sessions and closed {sessions['closed']}.\n")
    write_report(clients=tallies, errors=errors, sessions=sessions, rounds_ms=pauses)

    assert not errors
    assert not any(tally["lost"] or tally["duplicated"] for tally in tallies.values())
    # A pool may replace a closed connection without reporting it.
    assert sessions["closed"] == 0 and sessions["moved"] > ROUNDS
    assert tallies[control.name]["errors"] > 0, "the control saw no error, so this run proves nothing"


def assert_damage_is_noticed(db: Client, requests: list[Request]) -> None:
    db.sql(f"DELETE FROM regent_apps WHERE id = {requests[0].row}; INSERT INTO regent_apps (id) VALUES ({requests[1].row})")
    tally = ledger.tally(requests, Counter(row for row, _ in ledger.rows(db)))
    assert (tally["lost"], tally["duplicated"]) == (1, 1)
