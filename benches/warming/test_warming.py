"""Each run uses other hot rows, which only the primary has read."""

import json
import os
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from commands import CHAOS, run, step, wait_for, wait_for_answer
from figures import positive, print_table, write_report
from host_cluster import started
from machine import POSTGRES
from patroni import Patroni
from traffic import Traffic

SCALE, READ_IOPS = positive("SCALE", 1), positive("READ_IOPS", 300)
CACHE_MB, HOT_ROWS, BATCH = 64 * SCALE, 32_000 * SCALE, 4000
PARAMETERS = {"shared_buffers": f"{CACHE_MB // 4}MB"} if POSTGRES else {"innodb_buffer_pool_size": f"{CACHE_MB}M"}
# PostgreSQL's memory beside its caches: sysbench's backends, other shared memory, and the WAL segment that a promotion copies.
OVERHEAD_MB = 80
# The shortest time between two passes, in seconds.
REST_MIN = 10
VOLUME = f"{3 + 2 * SCALE}g"


@pytest.fixture(scope="module")
def results():
    if POSTGRES:
        # The first cluster's private network cannot download it.
        Patroni.root = Path(run(CHAOS / "../benches/peer/prepare.sh", "patroni", quiet=True).strip())
    results = {"runs": [], "percent_by_second": []}
    yield results
    print_table(results["runs"])
    write_report(scale=SCALE, read_iops=READ_IOPS, **results)


def test_regent(results):
    with started(3, PARAMETERS, VOLUME) as cluster:
        cluster.configure("warming.enabled=false")
        load(cluster)
        cluster.configure("warming.enabled=true")
        for number, event in enumerate(("switchover", "crash")):
            measure(cluster, "warming on", event, number, results)
        cluster.configure("warming.enabled=false")
        for number, event in enumerate(("switchover", "crash"), 2):
            measure(cluster, "warming off", event, number, results)
        # Last, because the servers flush for minutes after the load.
        results["cost_of_a_pass"] = cost_of_a_pass(cluster)


@pytest.mark.engines("postgres")
def test_patroni(results):
    with started(3, PARAMETERS, VOLUME, Patroni) as cluster:
        load(cluster)
        for number, event in enumerate(("switchover", "crash")):
            measure(cluster, "Patroni", event, number, results)
    Patroni.unmount()


def load(cluster):
    primary = cluster.wait_healthy()
    db = cluster.client(primary)
    db.sql("CREATE TABLE batch (i int PRIMARY KEY); INSERT INTO batch VALUES " + ",".join(f"({i})" for i in range(BATCH)))
    db.sql("CREATE TABLE big (id int PRIMARY KEY, n int, w varchar(1000))")
    # Out of order, so that a rebuild gives the rows other page numbers.
    for tenth in (3, 1, 4, 0, 2, 5, 6, 7, 8, 9):
        starts = range(tenth * HOT_ROWS, (tenth + 1) * HOT_ROWS, BATCH)
        db.sql("".join(f"INSERT INTO big SELECT i + {start}, 0, repeat('x', 970) FROM batch ORDER BY i;" for start in starts))
    if os.environ.get("REBUILD") != "0":
        if POSTGRES:
            db.sql("CLUSTER big USING big_pkey")
        else:
            cluster.admin_sql(primary, "SET sql_log_bin = 0; ALTER TABLE big FORCE")
    db.sql(("VACUUM ANALYZE big" if POSTGRES else "ANALYZE TABLE big") + "; DELETE FROM batch")
    for host in cluster.hosts:
        wait_for_answer("0", lambda host=host: cluster.client(host).sql("SELECT count(*) FROM batch"), 1800)
    step(f"loaded {10 * HOT_ROWS} rows of 1 kB")


def heat(cluster, primary, hot):
    scan = f"SELECT sum(n) FROM big WHERE id BETWEEN {{}} AND {{}}; SELECT {'pg_sleep' if POSTGRES else 'sleep'}({{}});"
    quarters = [(start, start + len(hot) // 4) for start in hot[:: len(hot) // 4]]
    cluster.client(primary).sql("".join(scan.format(*quarter, pause) for quarter in quarters for pause in (1.1, 0)))


def wait_for_pass(cluster):
    since_ms = time.time() * 1000

    def is_done():
        replicas = [member for member in json.loads(cluster.ctl("warming", "-o", "json"))["members"] if not member["inactive"]]
        return len(replicas) == 2 and all((member["completed_at_ms"] or 0) > since_ms for member in replicas)

    wait_for("a pass on each replica", is_done, seconds=1200, pause=2)


def idle_cpu(cluster, primary):
    before, began = primary.cpu_seconds(), time.time()
    for _ in range(6):
        # Like `wait_for_pass`, whose requests are no cost of warming.
        cluster.ctl("warming")
        time.sleep(2)
    return (primary.cpu_seconds() - before) / (time.time() - began)


def cost_of_a_pass(cluster):
    """The CPU time of the primary's agent, supervisor and server for one list and two replicas, without clients."""
    primary = cluster.wait_healthy()
    heat(cluster, primary, range(6 * HOT_ROWS, 7 * HOT_ROWS))
    idle = idle_cpu(cluster, primary)
    cluster.configure("warming.enabled=true")
    before, began = primary.cpu_seconds(), time.time()
    wait_for_pass(cluster)
    seconds, used = time.time() - began, primary.cpu_seconds() - before
    cluster.configure("warming.enabled=false")
    # The lower baseline never flatters the cost.
    idle = min(idle, idle_cpu(cluster, primary))
    cost = used - idle * seconds
    figures = {"cpu_ms": round(1000 * cost), "seconds": round(seconds), "core_%_max": round(100 * cost / (seconds + REST_MIN), 2)}
    step(f"beyond its idle {idle:.1%} of a core, a pass cost the primary {figures}")
    return figures


def measure(cluster, product, event, number, results):
    old, hot = cluster.wait_healthy(), range(number * HOT_ROWS, (number + 1) * HOT_ROWS)
    with ExitStack() as stack:
        for host in cluster.hosts:
            # InnoDB bypasses the page cache.
            stack.enter_context(host.page_cache(CACHE_MB + OVERHEAD_MB if POSTGRES else None))
            if host is not old:
                stack.enter_context(host.read_iops(READ_IOPS))
        read_before = {host: host.bytes_read() for host in cluster.hosts if host is not old}
        heat(cluster, old, hot)
        stack.enter_context(old.read_iops(READ_IOPS))
        with Traffic(cluster.hosts, hot) as traffic:
            if product == "warming on":
                wait_until_warm(cluster, read_before)
            time.sleep(12)
            requested = time.time()
            if event == "crash":
                stack.enter_context(old.all_killed())
            else:
                cluster.switch_over(cluster.hosts[old.number % 3])
            wait_for("answers of a new primary", lambda: traffic.first_answer_without(old))
            time.sleep(positive("WATCH_SECONDS", 30))
    summary, percents = traffic.figures(old, requested)
    results["runs"].append({"product": product, "event": event, **summary})
    results["percent_by_second"].append(percents)
    step(f"{results['runs'][-1]}\n{list(percents.values())}")


def wait_until_warm(cluster, read_before):
    """The hot rows have just changed completely, which a real workload seldom does."""
    began = time.time()
    for host, before in read_before.items():
        wait_for(f"{host.name} to read the hot rows", lambda h=host, b=before: h.bytes_read() - b > 1000 * HOT_ROWS, 1200)
    wait_for("the end of the passes", lambda: "%" not in cluster.ctl("warming"), 1200, pause=2)
    step(f"the replicas followed the new hot rows in {time.time() - began:.0f} s")
