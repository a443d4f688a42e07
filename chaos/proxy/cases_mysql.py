"""The session cases of MySQL and MariaDB."""

import datetime
import importlib
import struct
import sys
from decimal import Decimal
from typing import Any

import pymysql
import pytest
from cases import MOVES, Stage, Steps, case, closes, moves, never_differs
from cluster import Cluster
from machine import ENGINE, PASSWORD, VERSION
from session import LOCK, SERVER_ID, SET_TENANT, Session
from upstream import python_packages

MYSQL = ENGINE == "mysql"
SETTINGS = {"local_infile": "ON", "max_allowed_packet": "64M", "log_bin_trust_function_creators": "ON"}
SETTINGS |= {"mysql_native_password": "ON"} if VERSION == "8.4" else {}
DATABASE = {"server_settings": SETTINGS}
PLUGINS = ["caching_sha2_password", "sha256_password"] * MYSQL + ["mysql_native_password"] * (not VERSION.startswith("9."))
COM_RESET_CONNECTION = 0x1F


def create_schema(cluster: Cluster) -> None:
    password = f"BY '{PASSWORD}'"
    accounts = {name: f"WITH {name} {password}" if MYSQL else password for name in PLUGINS}
    accounts |= {"tls_only": f"{password} REQUIRE SSL", "rotated": password, "preset": password, "no_password": "BY ''"}
    cluster.db.sql(f"""
        {"".join(f"CREATE USER {name} IDENTIFIED {how}; GRANT ALL ON app.* TO {name};" for name, how in accounts.items())}
        CREATE DATABASE other; GRANT ALL ON other.* TO app; CREATE DATABASE restricted;
        CREATE TABLE place (name char(9)); CREATE TABLE other.place LIKE place; CREATE TABLE restricted.place LIKE place;
        INSERT place VALUES ('app'); INSERT other.place VALUES ('other'); INSERT restricted.place VALUES ('secret');
        CREATE ROLE reader, revoked; GRANT SELECT ON restricted.* TO reader; GRANT reader TO app, preset; GRANT revoked TO app;
        SET DEFAULT ROLE reader {"TO" if MYSQL else "FOR"} preset;
        CREATE TABLE log (n int); CREATE TABLE altered (n int); CREATE TABLE numbers (n serial);
        CREATE FUNCTION tenant() RETURNS char(1) NO SQL RETURN @tenant;
        CREATE VIEW orders AS SELECT * FROM (SELECT 'a' AS t UNION SELECT 'b') AS o WHERE ASCII(t) = ASCII(tenant());
        CREATE FUNCTION enter(t char(1)) RETURNS char(1) NO SQL RETURN @tenant := t;
        CREATE PROCEDURE enter_a() SET @tenant = 'a', time_zone = '+03:00';
        CREATE PROCEDURE take_lock() DO GET_LOCK('10', 0);
        CREATE PROCEDURE make_table() CREATE TEMPORARY TABLE t (n int);
        CREATE PROCEDURE prepare_p() PREPARE p FROM 'SELECT 2';
        CREATE PROCEDURE result() SELECT 1;
    """)


ORDERS, PLACE = "SELECT t FROM orders", "SELECT name FROM place"
moves("tenant/set", [SET_TENANT], ORDERS, "a")
moves("tenant/assignment", ["SELECT @tenant := 'a'"], ORDERS, "a")
moves("tenant/select_into", ["SELECT 'a' INTO @`Tenant`"], ORDERS, "a")
moves("tenant/function", ["SELECT enter('a')"], ORDERS, "a")
moves("tenant/procedure", ["CALL enter_a()"], "SELECT t, @@time_zone FROM orders", "a", "+03:00")
moves("tenant/select_limit", [SET_TENANT, "SET @a = 1, @z = 2, sql_select_limit = 0"], f"{ORDERS} LIMIT 5", "a")
moves("tenant/tracking_off", ["SET session_track_system_variables = ''", "CALL enter_a()"], "SELECT tenant(), @@time_zone")
moves("role/set", ["SET ROLE reader", "USE restricted"], PLACE, "secret")
moves("role/none_despite_a_default", ["SET ROLE NONE"], "SELECT CURRENT_ROLE()", "NONE" if MYSQL else None, user="preset")
moves("database/use", ["USE other"], PLACE, "other")
moves("database/none", [], "SELECT DATABASE()", None, database=None)
moves("last_insert_id", ["INSERT numbers VALUES ()"], "SELECT LAST_INSERT_ID(), LAST_INSERT_ID() > 0")
for kind in ("UNSIGNED", "CHAR CHARSET latin1"):
    setup = [f"SET @v = CAST({value} AS {kind})" for value in ("1", "NULL")]
    moves(f"null_after_a_value/{kind.split()[0]}", setup, "SELECT IFNULL(@v, 1), COLLATION(@v)")
# MariaDB also sends numbers in UTF-16 then, which the driver cannot read.
for variable, engine in (("connection", ENGINE), ("results", "mysql")):
    setup = [f"SET character_set_{variable} = utf16", "SET @n = 1.5"]
    moves(f"utf16/{variable}", setup, f"SELECT CAST(CONCAT_WS(' ', @n, @@character_set_{variable}) AS BINARY)", only=engine)
moves("used_transaction_mode", ["SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "INSERT log VALUES (9)"], "SELECT 1")
moves("autocommit_off", ["SET autocommit = 0"], "SELECT @@autocommit", 0)
moves("unlocked_tables", ["LOCK TABLES place READ", "UNLOCK TABLES"], "SELECT 1")
moves("multiple_results", [], "CALL result(); DO 1; SELECT 2", 1)
moves(
    "settings",
    [
        "SET sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES', long_query_time = 1.25, foreign_key_checks = 0, lc_time_names = de_DE",
        "SET optimizer_switch = 'index_merge=off', character_set_results = NULL, group_concat_max_len = 4",
        "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY",
    ],
    "SHOW VARIABLES WHERE variable_name RLIKE '^(sql_|long_|foreign|lc_|optimizer_s|character_set_|group_c|tx_|transaction_)'",
)
moves("prepared/sql", ["PREPARE p FROM 'SELECT ''a'', ? + 1'", "SET @n = 1"], "EXECUTE p USING @n", "a", 2)
moves("prepared/sql_in_another_database", ["USE other", f"PREPARE p FROM '{PLACE}'", "USE app"], "EXECUTE p", "other")
moves("prepared/sql_replaced", ["PREPARE p FROM 'SELECT 1'", "PREPARE P FROM 'SELECT 2'"], "EXECUTE p", 2)
# In Shift JIS, the second byte of this character is a backslash.
for charset, text in {"latin1": "é", "sjis": "表"}.items():
    setup = [f"SET @v = '{text}'", f"PREPARE p FROM 'SELECT \"{text}\", @v, CHARSET(@v)'"]
    moves(f"encoding/{charset}", setup, "EXECUTE p", charset=charset)

LOGIN = "SHOW STATUS WHERE variable_name = 'Ssl_version' AND value {} ''"
for user in (*PLUGINS, "no_password"):
    moves(f"login/{user}", [], LOGIN.format("<>"), user=user, password="" if user == "no_password" else PASSWORD)
for user in sorted({"app", "mysql_native_password"} & {"app", *PLUGINS}):
    moves(f"login/{user}_without_tls", [], LOGIN.format("="), user=user, tls=False)

closes("login/caching_sha2_without_tls", user="caching_sha2_password", tls=False, only="mysql")
closes("lock/tables", "LOCK TABLES place READ")
closes("lock/versioned_comment", "DO 1; /*!40000 LOCK TABLES place READ */")
closes("lock/procedure", "CALL take_lock()", listed=False)
closes("temporary_table/procedure", "CALL make_table()", listed=False)
closes("cursor/handler", "HANDLER place OPEN")
closes("setting/timestamp", "SET timestamp = 1000")
closes("setting/insert_id", "SET insert_id = 1000")
closes("transaction/xa", "XA START 'x'")
closes("prepared_statement/variable", "SET @q = 'SELECT 1'", "PREPARE p FROM @q")
closes("prepared_statement/sql_mode", "PREPARE p FROM 'SELECT 1 || 0'", "SET sql_mode = ANSI", listed=False)
closes("prepared_statement/over_1_mib", f"PREPARE p FROM 'SELECT 1 /* {'x' * 2**20} */'")
closes("previous_result/row_count", "INSERT log VALUES (3)", request="SELECT ROW_COUNT()", listed=False)
closes("previous_result/warnings", "SELECT 1 / 0", request="SHOW WARNINGS", listed=False)
closes("lock/after_a_trail_byte", "DO '表'; LOCK TABLES place READ", charset="sjis", listed=False)

never_differs("prepared_set", ["PREPARE p FROM 'SET timestamp = 1000'", "EXECUTE p"], "SELECT NOW()")
never_differs("prepared_by_a_procedure", ["PREPARE p FROM 'SELECT 1'", "CALL prepare_p()"], "EXECUTE p")
never_differs("lastval", ["CREATE SEQUENCE s", "DO NEXTVAL(s)"], "INSERT log VALUES (5)", "SELECT LASTVAL(s)", only="mariadb")


def connector(stage: Stage) -> Any:  # noqa: ANN401
    """A connection of Connector/Python, because PyMySQL has no binary protocol."""
    sys.path.append(str(python_packages("mysql-connector-python==9.4.0")))
    login = {"host": "127.0.0.1", "port": stage.proxy.port, "user": "app", "password": PASSWORD, "database": "app"}
    options = {"autocommit": True, "use_pure": True, "collation": "utf8mb4_general_ci", "read_timeout": 60}
    return importlib.import_module("mysql.connector").connect(**login, **options)


def command(session: Session, code: int, body: bytes, replies: int) -> list[bytes]:
    """Sends what neither driver offers."""
    session.driver._execute_command(code, body)
    return [session.driver._read_packet().get_all_data() for _ in range(replies)]


@case
def typed_user_variables(stage: Stage) -> Steps:
    values = ["-1", "~0", "CAST(1 AS UNSIGNED)", "1.500", "CAST(7 AS DECIMAL)", "0.1e0 + 0.2e0", "2e0", "NULL", "''", "'1'"]
    values += ["x'00ff27'", "_latin1 x'e9' COLLATE latin1_bin", "REPEAT('😀', 5000)"]
    names = [f"@`é `` {n}`" for n in range(len(values))]
    session = stage.connect(*(f"SET {name} = {value}" for name, value in zip(names, values, strict=True)))
    yield from stage.keeps(session, lambda: repr([session.sql(f"SELECT {name}, COLLATION({name})") for name in names]))


@case
def binary_statements(stage: Stage) -> Steps:
    connection, query = connector(stage), "SELECT name, tenant, ?, ?, ?, ? FROM place, (SELECT app.tenant() AS tenant) AS t"
    values = (2**40, Decimal("1.5"), datetime.date(2020, 2, 29), None)
    # The next server gives the statements other IDs, because this one is closed.
    with connection.cursor(prepared=True) as cursor:
        cursor.execute("SET @tenant = ?", ("a",))
    cursors = {}
    for database in ("other", "app"):
        connection.cmd_init_db(database)
        cursors[database] = connection.cursor(prepared=True)
        cursors[database].execute(query, values)
        cursors[database].fetchall()
    for _ in MOVES:
        yield
        for database, cursor in [("app", connection.cursor(prepared=True)), *cursors.items()]:
            cursor.execute(query, values)
            assert (rows := cursor.fetchall()) == [(database, "a", *values)], rows


@case
def parameter_types_sent_only_once(stage: Stage) -> Steps:
    session = stage.connect()
    execute = command(session, 0x16, b"SET @n = ?", 3)[0][1:5] + struct.pack("<BIB", 0, 1, 0)
    command(session, 0x17, execute + struct.pack("<BHq", 1, 8, 7), 1)
    for move in MOVES:
        yield
        command(session, 0x17, execute + struct.pack("<Bq", 0, move), 1)
        assert session.value("@n") == move


@case
def open_cursor_of_a_statement(stage: Stage) -> Steps:
    session = stage.connect()
    command(session, 0x17, command(session, 0x16, PLACE.encode(), 3)[0][1:5] + struct.pack("<BI", 1, 1), 3)
    yield from stage.closes(session, "cursor")


@case
def statement_whose_table_is_gone(stage: Stage) -> Steps:
    session = stage.connect()
    command(session, 0x16, b"SELECT * FROM altered", 3)
    stage.cluster.db.sql("DROP TABLE altered")
    yield from stage.closes(session, "prepared_statement", listed=False)


@case
def transaction_opened_by_a_failed_statement(stage: Stage) -> Steps:
    session = stage.connect("SET autocommit = 0")
    with pytest.raises(pymysql.IntegrityError):
        session.sql("INSERT numbers VALUES (500), (500)")
    yield from stage.closes(session, "transaction")


@case
def reset_connection(stage: Stage) -> Steps:
    session = stage.connect("CALL enter_a()", LOCK.format(11), "CREATE TEMPORARY TABLE t (n int)", "USE other")
    command(session, COM_RESET_CONNECTION, b"", 1)
    session.sql("SET @later = 1, lc_time_names = de_DE")
    yield from stage.keeps(session, lambda: session.sql("SELECT @tenant, @later, @@time_zone, @@lc_time_names, DATABASE()"))


@case
def changed_user(stage: Stage) -> Steps:
    connection = connector(stage)
    connection.cmd_change_user("preset", PASSWORD, "app", 45)
    assert connection.info_query("SELECT CURRENT_USER()") == ("preset@%",)
    yield
    stage.closed["login"] += 1
    with pytest.raises(Exception, match=r"1927 \(08S01\).*\[login\]"):
        connection.cmd_query("SELECT 1")


@case
def change_of_user_after_a_move(stage: Stage) -> Steps:
    connection = connector(stage)
    yield
    with connection, stage.may_close():
        connection.cmd_change_user("preset", PASSWORD, "app", 45)
        assert connection.info_query("SELECT CURRENT_USER()") == ("preset@%",)


@case
def temporary_table_after_a_failed_create(stage: Stage) -> Steps:
    session = stage.connect("CALL make_table()")
    with pytest.raises(pymysql.Error, match="Incorrect table name"):
        session.sql("CREATE TEMPORARY TABLE `t ` (n int)")
    yield from stage.closes(session, "temporary_table", listed=False)


@case
def kill_after_a_move(stage: Stage) -> Steps:
    session, killer = stage.connect(), stage.connect()
    for _ in MOVES:
        yield
        for id in (session.driver.thread_id(), session.value(SERVER_ID)):
            sleeping = session.start_sleeping(killer, "SELECT 1 FROM place WHERE {}")
            killer.sql(f"KILL QUERY {id}")
            with pytest.raises(pymysql.OperationalError, match="interrupted"):
                sleeping.result(30)
    killer.sql(f"KILL {session.driver.thread_id()}")
    with pytest.raises(pymysql.OperationalError):
        session.sql("SELECT 1")
