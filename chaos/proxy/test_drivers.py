"""The test suites of psycopg and PyMySQL have the same results through the proxy as on a direct connection.

They use TLS. `DIFFERENCES` explains each outcome that may differ. The mirror must carry their Debian source packages.
`DRIVER_SOURCE` names a checkout of the same version instead, and `DRIVER_TESTS` selects tests like `pytest -k`. Left out are
psycopg's tests that get no server or look for memory leaks, and one test in each suite that uses a fixed port.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import upstream
from cluster import Cluster
from commands import CHAOS
from machine import PASSWORD, POSTGRES, directory
from proxy import Proxy

# The tests that may differ, and why.
DIFFERENCES = {
    r" \(timing\)$|::test_(stats_connect|uniform_use)": "It depends on durations, so it fails on either side on a busy machine.",
    r"test_pipeline.*::test_(sync_syncs_errors|errors_raised_on_)": "It fails if the error arrives before the next call.",
    r"::test_issue_36$": "It looks for the greeting's connection ID in the process list, and that ID is the proxy's own.",
}
PYTEST = "pytest==8.3.5 pytest-timeout==2.3.1 pluggy==1.5.0 iniconfig==2.1.0 packaging==24.2"
PSYCOPG = """psycopg==3.2.6 psycopg-binary==3.2.6 psycopg-pool==3.2.6 typing_extensions==4.12.2 anyio==4.8.0 sniffio==1.3.1
    idna==3.10 pproxy==2.7.9 numpy==2.2.3 tzdata==2025.1"""


def prepare_psycopg(cluster, port, home):
    cluster.db.sql("CREATE DATABASE psycopg_test")
    # Some tests leave out the address.
    env = {"PGHOST": "127.0.0.1", "PGPORT": str(port), "PGPASSWORD": PASSWORD}
    return ["tests", f"--test-dsn=host=127.0.0.1 port={port} user=postgres dbname=psycopg_test sslmode=require"], env


def prepare_pymysql(cluster, port, home):
    cluster.db.sql("CREATE DATABASE test1; CREATE DATABASE test2; ALTER USER root REQUIRE SSL")
    login = {"host": "127.0.0.1", "port": port, "user": "root", "password": PASSWORD, "ssl": {"check_hostname": False}}
    databases = [login | {"database": "test1", "use_unicode": True, "local_infile": True}, login | {"database": "test2"}]
    (home / "pymysql/tests/databases.json").write_text(json.dumps(databases))
    return ["pymysql"], {}


def run_suite(source, packages, cluster, port):
    """Returns each test's outcome and error."""
    home = shutil.copytree(source, directory(), dirs_exist_ok=True)
    shutil.copy(CHAOS / "proxy/upstream_plugin.py", home)
    args, env = (prepare_psycopg if POSTGRES else prepare_pymysql)(cluster, port, home)
    env |= {"PYTHONPATH": str(packages), "PATH": f"{packages}/bin:{os.environ['PATH']}", "HOME": str(home), "LC_ALL": "C.UTF-8"}
    args += ["-p", "upstream_plugin", "-q", "--tb=short", "--timeout=300", "-k", os.environ.get("DRIVER_TESTS", "")]
    # A background job ignores SIGINT, which the tests of Ctrl-C need.
    command = ["env", "--default-signal=INT", sys.executable, "-m", "pytest", *args]
    with (home / "log").open("w") as log:
        status = subprocess.run(command, cwd=home, env=env, stdout=log, stderr=log, timeout=3600).returncode
    assert status in (0, 1), f"the suite did not finish: see {home}/log"
    print((home / "log").read_text().splitlines()[-1])
    return {name: result for name, *result in map(json.loads, (home / "outcomes.jsonl").read_text().splitlines())}


def test_the_drivers_own_suite_cannot_tell_the_proxy_from_the_server():
    package = ("psycopg3", "3.2.6") if POSTGRES else ("python-pymysql", "1.1.1")
    source = os.environ.get("DRIVER_SOURCE") or upstream.debian_source(*package)
    packages = upstream.python_packages(f"{PYTEST} {PSYCOPG}" if POSTGRES else PYTEST)
    # The suites change global state, so each run has its own server.
    with Cluster(backups=False) as one, Cluster(backups=False) as other, ThreadPoolExecutor() as threads:
        for cluster in (one, other):
            cluster.database["server_settings"] = {"max_prepared_transactions": "10"} if POSTGRES else {"local_infile": "ON"}
            cluster.start()
        with Proxy(other) as proxy:
            runs = [(one, one.first.ports["database"]), (other, proxy.port)]
            direct, proxied = threads.map(lambda run: run_suite(source, packages, *run), runs)
            assert proxy.is_ready()

    assert direct.keys() == proxied.keys()
    counts, unexplained = Counter((direct[name][0], proxied[name][0]) for name in direct), []
    print(f"(direct, proxy): {dict(counts)}")
    for name in direct:
        (expected, direct_error), (got, error) = direct[name], proxied[name]
        if expected != got:
            why = next((why for pattern, why in DIFFERENCES.items() if re.search(pattern, name)), None)
            print(f"{name}: {expected} directly, {got} through the proxy. {why or error or direct_error}")
            unexplained += [] if why else [name]
        elif got == "failed":
            print(f"{name}: failed on both sides. {error.splitlines()[-1]}")
    assert not unexplained
    assert counts["passed", "passed"] > 0.8 * len(direct), "too few tests passed for the comparison to mean anything"
