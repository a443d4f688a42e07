"""`make proxy-bench`: throughput, CPU time and memory of the proxy, with TLS on both sides. No figure is asserted."""

import os
import re
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import NamedTuple

from commands import run, step, wait_for
from figures import positive, print_table, write_report
from machine import POSTGRES
from proxy import Proxy, switch_over
from tls_cluster import TlsCluster

WORKLOADS = ["select-only"] if POSTGRES else ["oltp_point_select", "oltp_read_only"]
BASELINE = "PgBouncer" if POSTGRES else "router"
ROUNDS = positive("ROUNDS", 5)
ROUND_SECONDS = positive("ROUND_SECONDS", 5 if POSTGRES else 3)
CLIENTS = positive("CLIENTS", 8)
SESSIONS = positive("SESSIONS", 300)
SETTINGS = {"max_connections": str(SESSIONS + 2 * CLIENTS + 50)}


class Route(NamedTuple):
    port: int
    # The process between client and server.
    pid: int | None


class Sample(NamedTuple):
    queries_per_s: float
    cpu_us_per_query: float


def test_throughput_and_memory() -> None:
    with TlsCluster(members=1) as cluster:
        cluster.database["server_settings"] = SETTINGS
        cluster.prepare()
        cluster.assert_tls_is_required()
        print()
        with ExitStack() as stack:
            routes = start_routes(stack, cluster)
            samples = {workload: compare(cluster, routes, workload) for workload in WORKLOADS}
        memory = measure_memory(cluster)
    medians = [summarize(workload, name, samples[workload]) for workload in WORKLOADS for name in routes]
    print_table(medians)
    print_table([memory])
    rounds = {load: {name: [sample._asdict() for sample in samples[load][name]] for name in routes} for load in WORKLOADS}
    peer = run("pgbouncer", "--version").splitlines()[0] if POSTGRES else BASELINE
    write_report(baseline=peer, clients=CLIENTS, round_seconds=ROUND_SECONDS, medians=medians, memory=memory, rounds=rounds)


def test_sessions_that_one_switchover_moves() -> None:
    with TlsCluster(members=3) as cluster, ExitStack() as stack:
        cluster.database["server_settings"] = SETTINGS
        cluster.prepare()
        proxy = stack.enter_context(Proxy(cluster, *cluster.proxy_flags))
        for _ in range(SESSIONS):
            stack.callback(cluster.connect(proxy.port).close)
        fence_ms = round(switch_over(cluster)["phases_ms"]["fence"])
        wait_for("every session to move or end", lambda: proxy.metric("moved_sessions_total") == proxy.metric("sessions"))
        moved = proxy.metric("moved_sessions_total")
        assert moved + proxy.metric("closed_sessions_total") == SESSIONS
        # Beyond some hundreds, the drain deadline closes the rest (docs/reference/proxy.md).
        assert moved >= min(SESSIONS, 50)
        print_table([{"sessions": SESSIONS, "moved": moved, "drain_and_demotion_ms": fence_ms}])


def start_routes(stack: ExitStack, cluster: TlsCluster) -> dict[str, Route]:
    ports, agent, proxy = cluster.first.ports, cluster.first.process, stack.enter_context(Proxy(cluster, *cluster.proxy_flags))
    assert agent
    routes = {"direct": Route(ports["database"], None), "router": Route(ports["read_write"], agent.pid)}
    if POSTGRES:
        # Like the proxy, session mode gives each client its own server connection and prepared statements.
        settings = f"pool_mode = session\ndefault_pool_size = {CLIENTS}\nmax_client_conn = {2 * CLIENTS}\n"
        routes["PgBouncer"] = Route(*stack.enter_context(cluster.pgbouncer(ports["database"], settings)))
    return routes | {"proxy": Route(proxy.port, proxy.process.pid)}


def compare(cluster: TlsCluster, routes: dict[str, Route], workload: str) -> dict[str, list[Sample]]:
    """Warms each route up. Each round then starts with another route, so a change of the machine's speed favours none."""
    for route in routes.values():
        measure(cluster, route, workload)
    order = list(routes)
    samples: dict[str, list[Sample]] = {name: [] for name in routes}
    for number in range(1, ROUNDS + 1):
        for name in order:
            samples[name].append(measure(cluster, routes[name], workload))
        order.append(order.pop(0))
        step(f"{workload} {number}/{ROUNDS}: " + ", ".join(f"{name} {samples[name][-1].queries_per_s:.0f}/s" for name in routes))
    return samples


def measure(cluster: TlsCluster, route: Route, workload: str) -> Sample:
    before = cpu_seconds(route.pid)
    if POSTGRES:
        options = f"--builtin={workload} --protocol=prepared --no-vacuum --client={CLIENTS} --jobs=2 --time={ROUND_SECONDS}"
        output = run(*cluster.pgbench(route.port, *options.split()))
        queries, rate = number_in(output, r"actually processed: (\d+)"), number_in(output, r"tps = (\S+)")
    else:
        output = run(*cluster.sysbench(route.port, workload, f"--threads={CLIENTS}", f"--time={ROUND_SECONDS}", "run"))
        queries, rate = number_in(output, r"queries: +(\d+)"), number_in(output, r"queries: +\d+ +\((\S+)")
    assert queries > 0, output
    return Sample(rate, 1e6 * (cpu_seconds(route.pid) - before) / queries)


def summarize(workload: str, name: str, samples: dict[str, list[Sample]]) -> dict[str, object]:
    rates = [sample.queries_per_s for sample in samples[name]]
    ratios = [rate / baseline.queries_per_s for rate, baseline in zip(rates, samples[BASELINE], strict=True)]
    return {
        "workload": workload,
        "route": name,
        "queries_per_s": round(median(rates)),
        "min": round(min(rates)),
        "max": round(max(rates)),
        f"ratio_to_{BASELINE}": round(median(ratios), 2),
        "cpu_us_per_query": round(median(sample.cpu_us_per_query for sample in samples[name]), 1) or None,
    }


def measure_memory(cluster: TlsCluster) -> dict[str, float]:
    """Uses a new proxy, which has no freed memory to reuse. Its first sessions load its code and do not count."""
    resident_kib = []
    with Proxy(cluster, *cluster.proxy_flags) as proxy, ExitStack() as stack:
        for count in (CLIENTS, SESSIONS):
            for _ in range(count):
                connection = cluster.connect(proxy.port)
                stack.callback(connection.close)
                cursor, query = connection.cursor(), "SELECT c FROM sbtest1 WHERE id = 1"
                cursor.execute(f"PREPARE one AS {query}" if POSTGRES else f"PREPARE one FROM '{query}'")
                cursor.execute("EXECUTE one")
                # Buffers that grow for a large request and result must not stay with the idle session.
                cursor.execute("SELECT %s", ["x" * 100_000])
                assert cursor.fetchone() == ("x" * 100_000,)
            resident_kib.append(int(number_in(Path(f"/proc/{proxy.process.pid}/status").read_text(), r"VmRSS:\s+(\d+)")))
        assert proxy.metric("sessions") == CLIENTS + SESSIONS
    before, after = resident_kib
    each = round((after - before) / SESSIONS, 1)
    return {"idle_sessions": SESSIONS, "RSS_before_KiB": before, "RSS_after_KiB": after, "KiB_per_session": each}


def cpu_seconds(pid: int | None) -> float:
    if pid is None:
        return 0
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def number_in(text: str, pattern: str) -> float:
    found = re.search(pattern, text)
    assert found, f"no {pattern} in:\n{text}"
    return float(found[1])
