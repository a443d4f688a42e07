"""A healthy cluster logs no errors, and refuses parameters that would break its clients."""

import pytest
from commands import error_of, wait_for
from host_cluster import started


@pytest.fixture(scope="module")
def cluster():
    with started(3) as cluster:
        yield cluster


@pytest.mark.engines("postgres")
def test_checks_cause_no_errors_in_the_log(cluster):
    wait_for("a check", lambda: cluster.ctl("verify", "--wait=2m"))
    logs = {host: (host.home / "log").read_text() for host in cluster.hosts}
    assert [host.name for host, log in logs.items() if "authentication failed" in log] == []
    # The primary also logs one when a replica's receiver is stopped.
    del logs[cluster.wait_healthy()]
    assert [host.name for host, log in logs.items() if "SSL error" in log] == []


@pytest.mark.engines("mariadb")
def test_simultaneous_clones_leave_no_pipe(cluster):
    """Both replicas have cloned the first member, which refused one at first."""
    assert [pipe for host in cluster.hosts for pipe in (host.home / "run").glob("*.fifo")] == []


@pytest.mark.engines("postgres")
def test_parameter_must_name_an_object_of_some_database(cluster):
    for name in ("default_tablespace", "temp_tablespaces", "default_table_access_method", "default_text_search_config"):
        assert f"{name}: " in error_of(lambda name=name: cluster.configure(f"parameters.{name}=nowhere"))
    cluster.client(cluster.wait_healthy()).sql("CREATE TEXT SEARCH CONFIGURATION public.own (COPY = english)")
    values = ("default_text_search_config=public.own", "default_tablespace=pg_default", "temp_tablespaces=")
    wait_for("the replicas", lambda: cluster.configure(*(f"parameters.{value}" for value in values)), 30)
