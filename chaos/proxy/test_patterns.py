"""`make maintenance-demo`: application patterns that depend on more than one statement see no error in ROUNDS switchovers."""

import json
from collections import Counter
from contextlib import ExitStack

import ledger
from applications import WORKERS, Application, now_ms
from cluster import Cluster
from commands import CHAOS, error_of, run, step
from figures import positive, print_table
from machine import ENGINE, PASSWORD, POSTGRES
from proxy import Proxy, next_primary, wait_for_replicas

ROUNDS = positive("ROUNDS", 5)


def create_tenants(db):
    for n in (0, 1):
        db.sql(f"CREATE SCHEMA t{n}; CREATE TABLE t{n}.items (tenant int PRIMARY KEY); INSERT INTO t{n}.items VALUES ({n})")
        db.sql(f"GRANT SELECT ON t{n}.items TO app" + f"; GRANT USAGE ON SCHEMA t{n} TO app" * POSTGRES)


def start_clients(stack, port, second_port):
    run(CHAOS / "prepare.sh", CHAOS / "proxy/packages.txt")
    python = [
        run(CHAOS / "apps/install.sh", "python", quiet=True).strip() + "/python/venv/bin/python",
        CHAOS / "apps/python/patterns.py",
    ]
    commands = {
        "PDO: lastInsertId()" + ("" if POSTGRES else ", tenants"): ["php", CHAOS / "apps/last_insert_id.php"],
        "Django: two connections, two proxies": [f"DB_SECOND_PORT={second_port}", *python, "audit"],
        "Django: two transactions": [f"DB_SECOND_PORT={port}", *python, "audit-transaction"],
    } | ({"asyncpg: tenants": [*python, "tenants"]} if POSTGRES else {})
    login = (
        f"DB_ENGINE={ENGINE} DB_HOST=127.0.0.1 DB_PORT={port} DB_USER=app DB_PASSWORD={PASSWORD} DB_NAME=app WORKERS={WORKERS}"
    )
    for name, command in commands.items():
        client = Application(name)
        client.start(stack, [*login.split(), *command])
        yield client


def test_no_errors_with_common_patterns():
    with Cluster(3, backups=False) as cluster, ExitStack() as stack:
        cluster.config["drain_ms"] = 200
        ledger.create(cluster.start().db)
        create_tenants(cluster.db)
        proxies = [stack.enter_context(Proxy(cluster)) for _ in range(2)]
        clients = list(start_clients(stack, *(proxy.port for proxy in proxies)))
        ledger.wait_for_commits(cluster.db, clients)
        started_ms = now_ms()
        for number in range(1, ROUNDS + 1):
            if not POSTGRES:
                cluster.db.sql("FLUSH PRIVILEGES")
            target = next_primary(cluster, wait_for_replicas(cluster))
            result = cluster.ctl("switchover", "--yes", "--to", target.name, "-o", "json")
            assert json.loads(result[result.index("{") : result.rindex("}") + 1])["closed_sessions"] == 0, result
            ledger.wait_for_commits(cluster.db, clients)
            step(f"switchover {number}/{ROUNDS} to {target.name}")
        for client in clients:
            client.stop()

        copies = Counter(row for row, _ in ledger.rows(cluster.db))
        tallies = [{"client": client.name, **ledger.tally(client.requests(), copies, started_ms)} for client in clients]
        print_table(tallies)
        assert {request.outcome for client in clients for request in client.requests()} == {"committed"}
        assert not any(tally["lost"] or tally["duplicated"] for tally in tallies)
        assert not any(proxy.metric("closed_sessions_total") for proxy in proxies)
        if not POSTGRES:
            login = f"'127.0.0.1', 'app', '{PASSWORD}', 'app', {proxies[0].port}, null, MYSQLI_CLIENT_COMPRESS"
            assert "compression is not supported" in error_of(lambda: run("php", "-r", f"mysqli_init()->real_connect({login});"))
