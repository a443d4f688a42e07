"""What docs/reference/proxy.md promises about sessions. The cases_*.py files hold the tables."""

import os
import socket
import ssl
import struct
import threading
from contextlib import suppress
from http.client import HTTPSConnection

import cases_common  # noqa: F401
import pytest
from cases import CASES, Stage
from cluster import Cluster
from commands import run, wait_for, wait_for_answer
from machine import POSTGRES, directory
from proxy import Proxy, get, switch_over
from session import ERRORS, LOCK, SERVER_PORT, UNLOCK, Session, background, begin_drain, closed_for, outcome_unknown

if POSTGRES:
    from cases_postgres import DATABASE, create_schema
else:
    from cases_mysql import DATABASE, create_schema


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, backups=False) as cluster:
        cluster.database, tokens = DATABASE, cluster.home / "named-tokens"
        token = run(cluster.programs / "regentctl", "token", "create", "web", "--role=proxy", "--file", tokens, quiet=True)
        (cluster.home / "token").write_text(token)
        cluster.config["named_tokens_file"] = tokens
        create_schema(cluster.start())
        yield cluster


def start_proxy(cluster, *flags):
    return Proxy(cluster, "--token-file", cluster.home / "token", *flags)


@pytest.fixture
def proxy(cluster):
    with start_proxy(cluster) as proxy:
        yield proxy


@pytest.fixture(scope="class")
def stage(cluster):
    # The second proxy must learn the other agents from this one.
    flags = ("--custom-setting=app.user,app.tenant", f"--agent=127.0.0.1:{cluster.first.ports['api']}")
    with start_proxy(cluster, "--name=web") as proxy, start_proxy(cluster, *flags) as listing:
        stage = Stage(cluster, proxy, listing)
        stage.run()
        yield stage


class TestTwoSwitchovers:
    @pytest.mark.parametrize("name", CASES)
    def test_case(self, stage, name):
        if name in stage.failures:
            raise stage.failures[name]

    def test_closed_sessions_are_counted_by_reason(self, stage):
        assert {reason: stage.proxy.metric("closed_sessions_total", reason=reason) for reason in stage.closed} == stage.closed
        assert stage.proxy.metric("closed_sessions_total") == stage.closed.total()

    def test_the_dry_run_names_each_proxy(self, stage):
        assert "proxy web: " in stage.dry_run and f"proxy proxy-{stage.listing.port}: " in stage.dry_run
        assert f" {len(stage.listed)} cannot move" in stage.dry_run

    def test_one_agent_leads_to_the_others(self, stage):
        wait_for_answer(3, lambda: stage.listing.metric("agents"), seconds=30)

    def test_no_statement_ran_again(self, stage):
        assert stage.connect().value("count(*) FROM log WHERE n = 3") == 1


def bulk_load(session, n):
    if POSTGRES:
        with session.driver.cursor().copy("COPY log FROM STDIN") as copy:
            copy.write(f"{n}\n")
            yield
            copy.write(f"{n}\n")
    else:
        os.mkfifo(pipe := directory() / "rows")
        loading = background(session.sql, f"LOAD DATA LOCAL INFILE '{pipe}' INTO TABLE log")
        with background(pipe.open, "w").result(60) as rows:
            print(n, file=rows, flush=True)
            yield
            print(n, file=rows)
        loading.result(60)


def pipeline(session, n):
    insert = f"INSERT INTO log VALUES ({n})"
    if POSTGRES:
        with session.driver.pipeline():
            session.driver.execute(f"{insert} RETURNING n").fetchall()
            yield
            session.driver.execute(insert)
    else:
        # The second request is split across the start of the drain.
        requests = packet(0, b"\3" + insert.encode()) * 2
        session.driver._write_bytes(requests[:-5])
        yield
        session.driver._write_bytes(requests[-5:])
        for _ in range(2):
            session.driver._next_seq_id = 1
            assert session.driver._read_ok_packet().affected_rows == 1


def transaction(session, n):
    session.sql(f"BEGIN; INSERT INTO log VALUES ({n})")
    yield
    session.sql(f"INSERT INTO log VALUES ({n})")
    session.sql("COMMIT")


def short_lock(session, n):
    session.sql(f"INSERT INTO log VALUES ({n}), ({n})")
    session.sql(LOCK.format(n))
    done = threading.Event()
    busy = background(wait_for, "the drain", lambda: session.value("1") and done.is_set(), pause=0.01)
    yield
    done.set()
    busy.result(60)
    assert session.sql(UNLOCK.format(n)) == [(1,)]


def test_work_in_progress_finishes_and_moves(cluster, proxy):
    work = [(job, Session(proxy.port), n) for n, job in enumerate((short_lock, bulk_load, pipeline, transaction), 100)]
    running = [job(session, n) for job, session, n in work]
    for steps in running:
        next(steps)
    # The preparation would wait for LOAD DATA to end.
    switching, held = begin_drain(proxy, lambda: switch_over(cluster, "--force", "--drain-timeout=5s"))
    newcomer = background(Session, proxy.port)
    for finishing in [background(list, steps) for steps in running]:
        finishing.result(60)
    switching.result(120)
    port = cluster.primary().ports["database"]
    assert held.result(60) == newcomer.result(60).value(SERVER_PORT) == port
    for job, session, n in work:
        list(job(session, n))
        assert session.sql(f"SELECT count(*), {SERVER_PORT} FROM log WHERE n = {n}") == [(4, port)], job.__name__
    assert proxy.metric("closed_sessions_total") == 0


def test_an_idle_session_follows_but_a_long_statement_and_oversized_state_do_not(cluster, proxy):
    put = "SELECT length(set_config('big.v{}', repeat('x', 6000000), false))" if POSTGRES else "SET @v{} = REPEAT('x', 6000000)"
    idle, oversized = Session(proxy.port), Session(proxy.port, *map(put.format, range(3)))
    sleeping = Session(proxy.port).start_sleeping(idle)
    epoch = switch_over(cluster)["epoch"]
    with outcome_unknown():
        sleeping.result(60)
    with closed_for("unknown_state"):
        oversized.sql("SELECT 1")
    expected = {"moved_sessions_total": 1, "closed_sessions_total": 2, "sessions": 1, "held_sessions": 0, "epoch": epoch}
    wait_for_answer(expected, lambda: {name: proxy.metric(name) for name in expected}, seconds=30)
    assert idle.value(SERVER_PORT) == cluster.primary().ports["database"]


REFUSED_LOGINS = {
    "wrong_password": {"password": "wrong"},
    "wrong_password_without_tls": {"password": "wrong", "tls": False},
    "wrong_password_of_an_older_method": {"user": "hashed" if POSTGRES else "no_password", "password": "wrong"},
    "unknown_account": {"user": "stranger"},
    "unknown_database": {"dbname" if POSTGRES else "database": "missing"},
    "tls_only_account_without_tls": {"user": "tls_only", "tls": False},
}


@pytest.mark.parametrize("name", REFUSED_LOGINS)
def test_a_refused_login_gets_the_servers_error(cluster, proxy, name):
    def error(port):
        Session(port).close()
        with pytest.raises(ERRORS) as raised:
            Session(port, **REFUSED_LOGINS[name])
        return str(raised.value).replace(str(port), "PORT")

    assert error(proxy.port) == error(cluster.primary().ports["database"])


def packet(sequence, body):
    return len(body).to_bytes(3, "little") + bytes([sequence]) + body


MALFORMED = {"login/http": b"GET / HTTP/1.1\r\n\r\n", "login/oversized": b"\x7f\xff\xff\x01" + bytes(100)} | (
    {
        "login/short": struct.pack(">II", 3, 0),
        "login/plain_text_for_tls": struct.pack(">II", 8, 80877103) + b"x" * 100,
        "session/short": b"Q\0\0\0\3",
        "session/oversized": b"Q\xff\xff\xff\xff",
        "session/unknown_type": b"?\0\0\0\4",
    }
    if POSTGRES
    else {
        "login/short": packet(1, b"\0"),
        "login/plain_text_for_tls": packet(1, struct.pack("<IIB23x", 0x88A00, 2**24, 45)) + b"x" * 100,
        "session/out_of_order": packet(7, b"\3SELECT 1"),
    }
)


@pytest.mark.parametrize("name", MALFORMED)
def test_malformed_input_closes_only_its_connection(proxy, name):
    bystander, sender = Session(proxy.port, "BEGIN"), Session(proxy.port, tls=False)
    if name.startswith("login"):
        raw = socket.create_connection(("127.0.0.1", proxy.port))
    else:
        raw = socket.socket(fileno=os.dup((sender.driver if POSTGRES else sender.driver._sock).fileno()))
    with raw, suppress(ConnectionResetError):
        raw.settimeout(30)
        raw.sendall(MALFORMED[name])
        while raw.recv(4096):
            pass
    assert bystander.value("1") == Session(proxy.port).value("1") == 1
    assert "panicked" not in proxy.log.read_text()
    if name.endswith(("short", "oversized")):
        wait_for_answer(1, lambda: proxy.metric("closed_sessions_total", reason="protocol"), seconds=10)


def test_connections_beyond_the_limit_are_refused(cluster):
    with start_proxy(cluster, "--max-connections=2") as proxy:
        first, second = Session(proxy.port), Session(proxy.port)
        with pytest.raises(ERRORS):
            Session(proxy.port)
        assert proxy.metric("refused_connections_total") == 1
        get(proxy.status_port, "/livez")
        first.close()
        wait_for("a free slot", lambda: proxy.metric("sessions") == 1, seconds=30)
        assert second.value("1") == Session(proxy.port).value("1") == 1


def test_the_proxy_presents_a_certificate_from_files(cluster):
    certificate, key = str(cluster.home / "own.crt"), cluster.home / "own.key"
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=own", "-out", certificate, "-keyout", key)
    libpq = {"sslmode": "verify-ca", "sslrootcert": certificate, "channel_binding": "require"}
    options = libpq if POSTGRES else {"ssl": {"ca": certificate, "check_hostname": False}}
    with start_proxy(cluster, "--tls-cert", certificate, "--tls-key", key) as proxy:
        assert Session(proxy.port, **options).value("1") == 1


def test_the_proxy_role_can_do_nothing_else(cluster):
    def status(method, path):
        context = ssl.create_default_context(cafile=cluster.home / "tls/ca.pem")
        # An agent's certificate names its member, not its address.
        context.check_hostname = False
        agent = HTTPSConnection("127.0.0.1", cluster.first.ports["api"], context=context, timeout=30)
        agent.request(method, f"/{path}", headers={"Authorization": f"Bearer {(cluster.home / 'token').read_text().strip()}"})
        return agent.getresponse().status

    paths = {
        "GET": "journal logs performance notifications endpoints",
        "POST": "switchover failover pause resume passwords reinitialize verify backups restore recover journal",
        "PUT": "config log-level",
        "DELETE": "members/m3",
    }
    statuses = {(method, path): status(method, path) for method in paths for path in paths[method].split()}
    assert statuses == dict.fromkeys(statuses, 403)


def test_tls_records_fit_the_buffer_of_libpq(proxy):
    session = Session(proxy.port)
    session.send("SELECT repeat('x', 50000)")
    with socket.fromfd(session.fileno(), socket.AF_INET, socket.SOCK_STREAM) as same:
        same.settimeout(30)
        received, stream = 0, same.makefile("rb")
        while received < 50000:
            size = len(stream.read(int.from_bytes(stream.read(5)[3:])))
            # Encryption adds a type and a tag.
            assert 0 < size <= 8192 + 17
            received += size
    session.close()
