"""The session cases of PostgreSQL."""

import hashlib

import psycopg
import pytest
from cases import MOVES, Stage, Steps, case, closes, moves, never_differs
from cluster import Cluster
from machine import PASSWORD
from session import SET_TENANT, TENANT, Session, closed_for

DATABASE = {
    "server_settings": {"max_connections": "200"},
    "client_rules": """hostnossl all tls_only all reject
host all trusted all trust
host all cleartext all password
host all all all md5
""",
}


def create_schema(cluster: Cluster) -> None:
    cluster.db.sql(f"""
        CREATE ROLE reader ROLE app; CREATE ROLE revoked ROLE app; CREATE ROLE "Odd "" 'role" ROLE app; CREATE USER trusted;
        {"".join(f"CREATE USER {name} PASSWORD '{PASSWORD}';" for name in ("tls_only", "cleartext", "rotated", "preset"))}
        CREATE USER hashed PASSWORD 'md5{hashlib.md5(f"{PASSWORD}hashed".encode()).hexdigest()}';
        CREATE USER drifting PASSWORD '{PASSWORD}' IN ROLE reader; ALTER ROLE drifting SET drift.tenant = 'a';
        CREATE ROLE tuner SUPERUSER; CREATE USER tuning PASSWORD '{PASSWORD}' IN ROLE tuner;
        GRANT reader TO preset; ALTER ROLE preset SET preset.tenant = 'b'; ALTER ROLE preset SET role = reader;
        CREATE TABLE log (n int); CREATE TABLE altered (n int); CREATE SEQUENCE numbers;
        CREATE TABLE orders AS SELECT unnest('{{a,b}}'::text[]) AS tenant;
        ALTER TABLE orders ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON orders USING (tenant IN ({TENANT}, current_setting('in_function.tenant', true),
            current_setting('in_procedure.tenant', true), current_setting('in_atomic.tenant', true),
            current_setting('hidden.tenant', true), current_setting('preset.tenant', true)));
        CREATE VIEW entrance AS SELECT set_config('hidden.tenant', 'a', false);
        GRANT ALL ON log, altered, numbers, orders, entrance TO public;
        CREATE FUNCTION enter(t text) RETURNS text LANGUAGE sql AS $$SELECT set_config('in_function.tenant', t, false)$$;
        CREATE FUNCTION enter_atomic(t text) RETURNS text RETURN set_config('in_atomic.tenant', t, false);
        CREATE PROCEDURE enter_a() LANGUAGE plpgsql AS $$BEGIN SET in_procedure.tenant = 'a'; END$$;
        CREATE PROCEDURE take_role() LANGUAGE plpgsql AS $$BEGIN SET ROLE reader; END$$;
        CREATE PROCEDURE take_lock() LANGUAGE sql AS 'SELECT pg_advisory_lock(10)';
        CREATE DATABASE computed;
        \\c computed
        CREATE FUNCTION put(key text) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.' || key, 'a', false)$$;
    """)


ORDERS = "SELECT tenant FROM orders"
moves("tenant/set", [SET_TENANT], ORDERS, "a")
moves("tenant/odd_spelling", ['set /* a */ SESSION "App" . TENANT -- b\n to a'], ORDERS, "a")
moves("tenant/set_config", ["SELECT pg_catalog.set_config($x$app.tenant$x$, 'a', false)"], ORDERS, "a")
moves("tenant/function", ["SELECT enter('a')"], ORDERS, "a")
moves("tenant/atomic_function", ["SELECT enter_atomic('a')"], ORDERS, "a")
moves("tenant/procedure", ["CALL enter_a()"], ORDERS, "a")
moves("tenant/do_block", ["DO 'BEGIN PERFORM set_config(''app.tenant'', ''a'', false); END'"], ORDERS, "a")
moves("tenant/after_a_long_statement", [f"SELECT '{'x' * (2 << 20)}'; {SET_TENANT}"], ORDERS, "a")
moves("tenant/rolled_back", [SET_TENANT, "BEGIN; SET app.tenant = 'b'; ROLLBACK"], ORDERS, "a")
moves("tenant/local", [SET_TENANT, "BEGIN; SET LOCAL app.tenant = 'b'; COMMIT"], ORDERS, "a")
moves("tenant/startup_option", [], ORDERS, "a", options="-c app.tenant=a")
moves("tenant/default_of_the_role", [], ORDERS, "b", user="preset")
moves("tenant/emptied_default", ["SET preset.tenant = ''"], "SELECT count(*) FROM orders", 0, user="preset")
moves("tenant/quotes", [r"SET app.tenant = $$'; \ é$$", "SET standard_conforming_strings = off"], f"SELECT {TENANT}", r"'; \ é")
never_differs("view", ["TABLE entrance"], ORDERS)
never_differs("nested_comment", ["SET /* a /* b */ */ hidden./**/tenant = a"], ORDERS)
never_differs("dollar_quotes", ["DO $$BEGIN EXECUTE $q$SET hidden.$q$ || 'tenant = a'; END$$"], ORDERS)

USERS = "SELECT session_user, current_user"
moves("role/set", ['SET ROLE "Odd "" \'role"'], USERS, "app", "Odd \" 'role")
moves("role/procedure", ["CALL take_role()"], USERS, "app", "reader")
moves("role/none_despite_a_default", ["SET ROLE NONE"], USERS, "preset", "preset", user="preset")
moves("role/needed_for_a_setting", ["SET ROLE tuner", "SET log_statement = ddl"], "SHOW log_statement", "ddl", user="tuning")
moves(
    "role/session_authorization",
    ["SET log_statement = ddl", "SET SESSION AUTHORIZATION app", "SET ROLE reader"],
    f"{USERS}, current_setting('log_statement')",
    *("app", "reader", "ddl"),
    user="postgres",
)
moves(
    "settings",
    [
        "SET work_mem = '7MB'; SET search_path = \"a, b\", public; SET TIME ZONE -3.5; SET DateStyle = German",
        "SET bytea_output = escape; SET random_page_cost = 1.25; SET temp_buffers = 200; SET client_min_messages = debug5",
        "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY",
    ],
    "SELECT name, setting, reset_val FROM pg_settings WHERE context = 'user' ORDER BY name",
)
moves("past_transaction_mode", ["BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY; COMMIT"], "SHOW transaction_isolation")
moves("discard_all", [SET_TENANT, "SET ROLE reader; LISTEN x", "DISCARD ALL"], f"SELECT {TENANT}, current_user", "", "app")
moves("unlisten", ["LISTEN x", "UNLISTEN x"], "SELECT 1")
moves("prepared/sql", ["PREPARE p (int) AS SELECT $1 + 1"], "EXECUTE p (1)", 2)
moves("prepared/quoted_semicolon", ["PREPARE p AS SELECT ';x';"], "EXECUTE p", ";x")
moves("prepared/deallocated", ["PREPARE p AS SELECT 1", "DEALLOCATE p"], "SELECT count(*) FROM pg_prepared_statements", 0)
# In Shift JIS, the second byte of this character is a backslash.
for encoding, text in {"LATIN1": "é", "SJIS": "表"}.items():
    setup = [f"SET client_encoding = {encoding}", f"SELECT E'{text}'; SET app.tenant = '{text}'"]
    moves(f"encoding/{encoding}", [*setup, f"PREPARE p AS SELECT '{text}', {TENANT}"], "EXECUTE p", text, text)

LOGIN = "SELECT current_user, ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
for method, user in {"scram": "app", "md5": "hashed", "trust": "trusted"}.items():
    moves(f"login/{method}", [], LOGIN, user, True, user=user)
    moves(f"login/{method}_without_tls", [], LOGIN, user, False, user=user, tls=False)
moves("login/without_channel_binding", [], LOGIN, "app", True, channel_binding="disable")
moves("login/password", [], LOGIN, "cleartext", True, user="cleartext")

closes("login/password_without_tls", user="cleartext", tls=False)
closes("lock/procedure", "CALL take_lock()")
closes("temporary_table/function", "CREATE FUNCTION pg_temp.f() RETURNS int RETURN 1")
closes("listen", "LISTEN x")
closes("cursor", "DECLARE c CURSOR WITH HOLD FOR SELECT 1")
closes("setting/computed_name", "SELECT set_config('app.' || 'tenant', 'a', false)")
closes("setting/computed_in_a_function", "SELECT put('tenant')", dbname="computed")
closes("setting/dynamic_sql", "DO $$BEGIN EXECUTE format('SET app.%I = a', 'tenant'); END$$")
closes("setting/load", "LOAD 'auto_explain'", user="postgres")
closes("prepared_statement/multi_statement", "INSERT INTO log VALUES (3); PREPARE p AS SELECT 1", listed=False)
closes("prepared_statement/quote_in_comment", "PREPARE p AS SELECT 1 /* ' */; SELECT 2 /* ' */")


@case
def tenant_in_bind_parameters(stage: Stage) -> Steps:
    session = stage.connect()
    for name in ("app.other", "app.tenant"):
        session.driver.execute("SELECT set_config(%s, %s, false)", (name, "a"), prepare=True)
    assert session.sql(ORDERS) == [("a",)]
    yield from stage.keeps(session, lambda: session.sql(ORDERS))


@case
def computed_name_that_is_listed(stage: Stage) -> Steps:
    session = Session(stage.listing.port, "SELECT put('tenant')", dbname="computed")
    yield from stage.keeps(session, lambda: session.value(TENANT))


@case
def defaults_changed_after_the_login(stage: Stage) -> Steps:
    session = stage.connect(user="drifting")
    stage.cluster.db.sql("ALTER ROLE drifting SET drift.tenant = 'b'; ALTER ROLE drifting SET role = reader")
    yield from stage.keeps(session, lambda: session.sql("SELECT current_user, current_setting('drift.' || 'tenant')"))


@case
def named_statement(stage: Stage) -> Steps:
    session = stage.connect(prepare_threshold=0)
    yield from stage.keeps(session, lambda: session.sql("SELECT %b + 1, %b, pg_typeof(%b)::text", 2**40, b"\0\xff", 1.5))


@case
def statement_prepared_without_a_sync(stage: Stage) -> Steps:
    """As asyncpg prepares it."""
    session = stage.connect()
    connection = session.driver.pgconn
    connection.enter_pipeline_mode()
    for number, _ in enumerate(MOVES):
        name = b"p%d" % number
        connection.send_prepare(name, b"SELECT $1::int + 1")
        connection.send_flush_request()
        assert connection.get_result().status == psycopg.pq.ExecStatus.COMMAND_OK and connection.get_result() is None
        yield
        connection.send_query_prepared(name, [b"1"])
        connection.pipeline_sync()
        assert connection.get_result().get_value(0, 0) == b"2" and connection.get_result() is None
        assert connection.get_result().status == psycopg.pq.ExecStatus.PIPELINE_SYNC
    assert session.first_id not in stage.listed, stage.dry_run


@case
def unnamed_statement(stage: Stage) -> Steps:
    session = stage.connect()
    session.driver.pgconn.prepare(b"", b"SELECT $1::int + 1")
    for _ in MOVES:
        yield
        result = session.driver.pgconn.exec_prepared(b"", [b"1"])
        assert result.ntuples == 1 and result.get_value(0, 0) == b"2", result.error_message


@case
def statement_whose_columns_have_changed(stage: Stage) -> Steps:
    session = stage.connect()
    session.driver.pgconn.prepare(b"p", b"SELECT * FROM altered")
    stage.cluster.db.sql("ALTER TABLE altered ALTER n TYPE text")
    yield from stage.closes(session, "prepared_statement", listed=False)


@case
def currval_needs_a_nextval_after_a_move(stage: Stage) -> Steps:
    stale, session = (stage.connect("SELECT nextval('numbers')") for _ in range(2))
    yield from stage.closes(stale, "previous_result", listed=False, request="SELECT currval('numbers')")
    assert session.value("nextval('numbers')") == session.value("currval('numbers')")


@case
def failed_copy_and_pipeline(stage: Stage) -> Steps:
    session = stage.connect()

    def fail() -> None:
        with pytest.raises(psycopg.DataError), session.driver.cursor().copy("COPY log FROM STDIN") as copy:
            copy.write("no number\n" * 10000)
        with pytest.raises(psycopg.DataError), session.driver.pipeline():
            session.driver.cursor().executemany("SELECT 1 / %s", [(1,), (0,), (1,)])

    yield from stage.keeps(session, fail)


@case
def copy_in_the_extended_protocol(stage: Stage) -> Steps:
    """libpq sends two Sync messages here, and the server answers only one."""
    session = stage.connect()

    def copy() -> None:
        libpq = session.driver.pgconn
        libpq.exec_params(b"COPY log FROM STDIN", [])
        libpq.put_copy_data(b"4\n")
        libpq.put_copy_end()
        assert [result.command_status for result in iter(libpq.get_result, None)] == [b"COPY 1"]

    yield from stage.keeps(session, copy)


@case
def cancel_after_a_move(stage: Stage) -> Steps:
    session = stage.connect()
    # The first request is plain, and the second uses TLS.
    for cancel in (session.driver.cancel, session.driver.cancel_safe):
        yield
        sleeping = session.start_sleeping(stage.connect())
        cancel()
        assert isinstance(sleeping.exception(30), psycopg.errors.QueryCanceled)


@case
def replication_runs_until_the_server_closes_it(stage: Stage) -> Steps:
    session = stage.connect(user="postgres", replication="database")
    yield
    stage.closed["replication"] += 1
    with pytest.raises(psycopg.errors.AdminShutdown):
        session.sql("SELECT 1")
    assert stage.listed[session.first_id] == "replication"


def _on_scratch_table(session: Session, column: str) -> object:
    """Runs a cached statement that is invalid between transactions."""
    with session.driver.transaction():
        session.sql(f"CREATE TEMP TABLE scratch ON COMMIT DROP AS SELECT {column} AS n")
        session.driver.prepare_threshold = 1000
        return session.driver.execute("SELECT n FROM scratch", prepare=True).fetchall()


@case
def statement_that_is_valid_only_in_its_transaction(stage: Stage) -> Steps:
    session = stage.connect()
    yield from stage.keeps(session, lambda: _on_scratch_table(session, "7"))


@case
def deferred_statement_survives_two_moves_and_an_error(stage: Stage) -> Steps:
    session = stage.connect()
    _on_scratch_table(session, "7")
    yield
    name = session.value("name FROM pg_prepared_statements")
    yield
    assert b'"scratch" does not exist' in session.driver.pgconn.exec_prepared(name.encode(), []).error_message
    with session.driver.pipeline():
        assert _on_scratch_table(session, "8") == [(8,)]


@case
def deferred_statement_can_be_deallocated(stage: Stage) -> Steps:
    session = stage.connect()
    _on_scratch_table(session, "7")
    yield
    name = session.value("name FROM pg_prepared_statements")
    session.sql(f"DEALLOCATE {name}")
    session.sql(f"PREPARE {name} AS SELECT 9")
    assert session.driver.pgconn.exec_prepared(name.encode(), []).get_value(0, 0) == b"9"


@case
def deferred_statement_with_other_columns_does_not_run(stage: Stage) -> Steps:
    session = stage.connect()
    _on_scratch_table(session, "7")
    yield
    stage.closed["prepared_statement"] += 1
    with closed_for("prepared_statement"):
        _on_scratch_table(session, "7::real")
