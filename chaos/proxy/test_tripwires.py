"""Nothing that the proxy sends, or asks an agent for, runs a user's code with another account's rights.

`app` plants functions that report who runs them. A rollback does not undo the report.
"""

import re

import pytest
from client import SUPERUSER, Client
from cluster import Cluster
from commands import wait_for
from machine import ENGINE, PASSWORD, POSTGRES
from proxy import Proxy, switch_over, wait_for_sync_set
from session import ERRORS, SERVER_PORT, SET_TENANT, TENANT, Session

POSTGRES_TRIPWIRES = """
    CREATE FUNCTION note(what text) RETURNS bool IMMUTABLE LANGUAGE plpgsql SET search_path = pg_catalog
        AS $$BEGIN RAISE LOG 'tripwire <%> ran as <%>', what, current_user; RETURN true; END$$;
    CREATE DOMAIN watched AS int CHECK (note('domain')); CREATE TYPE pair AS (n watched);
    CREATE TABLE guarded (n int CHECK (note('check') OR current_setting('a.b') = ''), list watched[] DEFAULT '{1}');
    CREATE POLICY own ON guarded USING (note('policy') AND list = '{1}' AND current_setting('a.c') = '');
    CREATE VIEW shown AS SELECT note('view'), current_setting('a.d');
    CREATE FUNCTION plant() RETURNS void SECURITY DEFINER LANGUAGE plpgsql
        AS $$BEGIN PREPARE planted AS SELECT '{1}'::watched[]; END$$;
    SET search_path = pg_catalog;
    DO $$DECLARE types text[] = '{oid,int4,text,name,regclass,bool}'; l text; r text; op text; f record; BEGIN
        FOREACH l IN ARRAY types LOOP FOREACH r IN ARRAY types LOOP
            EXECUTE format('CREATE FUNCTION public.op(%s, %s) RETURNS bool RETURN public.note(''operator'')', l, r);
            FOREACH op IN ARRAY '{=,<>,>=,<=,<,>,~,~*,~~,||}'::text[] LOOP
                EXECUTE format('CREATE OPERATOR public.%s (function = public.op, leftarg = %s, rightarg = %s)', op, l, r);
            END LOOP;
        END LOOP; END LOOP;
        FOR f IN SELECT proname, oidvectortypes(proargtypes) AS arguments, prorettype::regtype AS result FROM pg_proc
            WHERE proname ~ '^(set_config|current_setting|convert_to|split_part|string_to_table|pg_get_(expr|ruledef))$' LOOP
            EXECUTE format('CREATE FUNCTION public.%I(%s) RETURNS %s
                RETURN CASE WHEN public.note(''function'') THEN NULL::%3$s END',
                f.proname, f.arguments, f.result);
        END LOOP;
        FOREACH l IN ARRAY '{pg_proc,pg_depend,pg_policy,pg_language,pg_rewrite}'::text[] LOOP
            EXECUTE format('CREATE VIEW public.%I AS SELECT * FROM pg_catalog.%1$I WHERE public.note(''catalog'')', l);
        END LOOP;
        FOREACH l IN ARRAY types LOOP
            EXECUTE format('CREATE DOMAIN public.%I AS pg_catalog.%1$I CHECK (public.note(''type''))', l);
        END LOOP;
    END$$;
"""
# The servers run such a function while they prepare a statement or describe a view. Only a privileged caller can count.
COUNTER = "GLOBAL.max_delayed_threads"
MYSQL_TRIPWIRES = f"""DELIMITER ;;
    CREATE FUNCTION note() RETURNS int DETERMINISTIC NO SQL SQL SECURITY INVOKER BEGIN
        DECLARE CONTINUE HANDLER FOR 1227 BEGIN END; SET @@{COUNTER} = @@{COUNTER} + 1; RETURN 0; END;;
    CREATE SQL SECURITY INVOKER VIEW shown AS SELECT ROUND(1.5, note()) AS a, SHA2('a', note()) AS b;;
    CREATE TABLE guarded (n int);; {"CREATE SEQUENCE numbers;;" * (ENGINE == "mariadb")}
""" + "".join(
    f"CREATE FUNCTION `{name}`() RETURNS int DETERMINISTIC NO SQL SQL SECURITY INVOKER RETURN note();;"
    for name in ("release_all_locks", "current_user", "current_role", "database", "cast", "collation", "concat_ws", "lower")
)
# `root` lacks SUPER.
PRIVILEGED = SUPERUSER if POSTGRES else "privileged"
MYSQL_ACCOUNTS = f"""CREATE ROLE mighty; CREATE USER privileged IDENTIFIED BY '{PASSWORD}', operator IDENTIFIED BY '{PASSWORD}';
    GRANT ALL ON app.* TO privileged, operator; GRANT SUPER ON *.* TO privileged, mighty; GRANT mighty TO operator"""


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, backups=False) as cluster:
        if not POSTGRES:
            cluster.database["server_settings"] = {"log_bin_trust_function_creators": "ON"}
        cluster.start()
        Client(cluster.install, cluster.db.port, "app").sql(POSTGRES_TRIPWIRES if POSTGRES else MYSQL_TRIPWIRES)
        if not POSTGRES:
            cluster.primary().admin().sql(MYSQL_ACCOUNTS)
        yield cluster


@pytest.fixture
def proxy(cluster):
    with Proxy(cluster) as proxy:
        yield proxy


def fired(cluster):
    """How often a tripwire has run with more rights than those of `app`."""
    if not POSTGRES:
        return sum(int(member.admin().sql(f"SELECT @@{COUNTER}")) for member in cluster.members)
    logs = "".join(log.read_text(errors="replace") for log in cluster.home.glob("m*/log"))
    return len(re.findall(r"tripwire <\w+> ran as <(?!app>)", logs))


def assert_a_switchover_fires_nothing(cluster, sessions):
    """Returns the number of sessions that have moved."""
    before, moved = fired(cluster), 0
    wait_for_sync_set(cluster)
    cluster.ctl("switchover", "--dry-run")
    switch_over(cluster)
    for session in sessions:
        try:
            moved += session.value(SERVER_PORT) == cluster.primary().ports["database"]
        except ERRORS as error:
            assert "regent proxy closed" in str(error)
    # One deliberate call shows that the report works, and that earlier ones have arrived.
    Client(cluster.install, cluster.db.port, PRIVILEGED).sql("SELECT note('control')" if POSTGRES else "SELECT note()")
    wait_for("the report", lambda: fired(cluster) > before, seconds=30)
    assert fired(cluster) - before == 1
    return moved


def test_the_proxys_own_statements_run_no_user_code(cluster, proxy):
    if POSTGRES:
        modes = [f"SET search_path = {path}" for path in ("DEFAULT", "public, pg_catalog", "''")]
    else:
        modes = [f"SET sql_mode = '{mode}'" for mode in ["", "ANSI", *["ORACLE,EMPTY_STRING_IS_NULL"] * (ENGINE == "mariadb")]]
    # One session reads the catalog for all, so each mode has its own switchover.
    for mode in modes:
        session = Session(
            proxy.port, mode, SET_TENANT, f"PREPARE p {'AS SELECT 1' if POSTGRES else 'FROM ' + repr('DO 1')}", user=PRIVILEGED
        )
        assert assert_a_switchover_fires_nothing(cluster, [session]) == 1, mode
        assert session.value("pg_catalog." * POSTGRES + TENANT) == "a"
        session.close()


def prepared_as_app(proxy):
    for sql in ("SELECT '{1}'::watched[]", "SELECT $$(1)$$::pair", r"INSERT INTO guarded VALUES (1, E'\x7b1}')"):
        for change in (
            "SET LOCAL ROLE app",
            "SET LOCAL SESSION AUTHORIZATION app",
            "SELECT set_config('ro' || 'le', 'app', true)",
        ):
            for name in (b"", b"named"):
                session = Session(proxy.port, "BEGIN", change, user=SUPERUSER)
                libpq = session.driver.pgconn
                # A simple query would remove the unnamed statement.
                results = [libpq.prepare(name, sql.encode()), libpq.prepare(b"end", b"COMMIT"), libpq.exec_prepared(b"end", [])]
                assert not any(result.error_message for result in results)
                yield session
    yield Session(proxy.port, "SELECT plant()", user=SUPERUSER)


def test_no_statement_is_prepared_again_with_more_rights(cluster, proxy):
    if POSTGRES:
        sessions = list(prepared_as_app(proxy))
    else:
        statements = ("SELECT * FROM shown", "SELECT ROUND(1.5, note()), 1 LIKE 2 ESCAPE note()")
        sessions = [Session(proxy.port, f"PREPARE p FROM '{sql}'", "SET ROLE mighty", user="operator") for sql in statements]
    assert_a_switchover_fires_nothing(cluster, sessions)
