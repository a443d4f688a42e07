"""The generated sessions of MySQL and MariaDB. Another account owns the programs, so the sessions cannot read them."""

from random import Random

from generator import Execute, Part, Prepare, Step, hard, pick, plain
from machine import ENGINE, WORK

MARIADB = ENGINE == "mariadb"
SETTINGS = {"local_infile": "ON", "log_bin_trust_function_creators": "ON"}
DATABASES = ["app"]
RESULTS = {"rows": "ROW_COUNT()", "found": "FOUND_ROWS()", "warned": "@@warning_count"}
RESULTS |= {"last": "LASTVAL(numbers) > 0"} if MARIADB else {}
# A statement that leaves state, and one that shows it. Each is also in a procedure.
LEFT = [
    ("SET TRANSACTION READ ONLY", "INSERT log VALUES ($me, 'written')"),
    (f"SET @@{'tx' if MARIADB else 'transaction'}_read_only = 1", "INSERT log VALUES ($me, 'written')"),
    ("PREPARE hidden FROM 'SELECT 7'", "EXECUTE hidden"),
    ("SET insert_id = 1000000", "SELECT @@insert_id; SET insert_id = 0"),
    ("SET timestamp = 1000", "SELECT YEAR(NOW())"),
    ("SET rand_seed1 = 1, rand_seed2 = 2", "SELECT RAND()" if MARIADB else "DO 1"),
    ("CREATE TEMPORARY TABLE three (n int)", "SELECT * FROM three"),
    ("DO GET_LOCK(@name := UUID(), 0)", "SELECT RELEASE_LOCK(@name)"),
    ("DO LAST_INSERT_ID(77)", "SELECT LAST_INSERT_ID()"),
    ("SET SESSION TRANSACTION READ ONLY", "INSERT log VALUES ($me, 'written')"),
]
# A variable, a value for it, and an expression whose meaning may be fixed when it is prepared.
PARSED = [
    ("sql_mode", "'ANSI'", "1 || 0"),
    ("sql_mode", "'HIGH_NOT_PRECEDENCE'", "NOT 1 BETWEEN -5 AND 5"),
    ("collation_connection", "'utf8mb4_bin'", "'a' = 'A'"),
    ("character_set_client", "'latin1'", "HEX('é')"),
    ("div_precision_increment", "9", "1 / 3"),
    ("default_week_format", "1", "WEEK(20080220)"),
    ("lc_time_names", "'de_DE'", "MONTHNAME(20240301)"),
    ("time_zone", "'+05:00'", "UNIX_TIMESTAMP('2024-01-01')" if MARIADB else "TIMESTAMP '2024-01-01 00:00:00+01:00'"),
]
_READERS = """
    CREATE FUNCTION get_{0}() RETURNS int NO SQL RETURN {1};;
    CREATE PROCEDURE show_{0}() SELECT {1};;
    CREATE PROCEDURE `wrap {0}`() BEGIN IF @unset = 'it''s' THEN DELETE FROM log; END IF; CALL show_{0}(); END;;
    CREATE VIEW view_{0} AS SELECT get_{0}();;
    CREATE TABLE table_{0} (session int);;
    CREATE TRIGGER trigger_{0} BEFORE INSERT ON table_{0} FOR EACH ROW INSERT log VALUES (NEW.session, {1});;
"""
_MARIADB = """
    CREATE SEQUENCE numbers;; CREATE TABLE numbered (id int DEFAULT NEXTVAL(numbers));;
    CREATE TABLE children (parent int DEFAULT LASTVAL(numbers));;
    SET sql_mode = ORACLE;;
    CREATE PACKAGE counter AS FUNCTION bump RETURN int; END;;
    CREATE PACKAGE BODY counter AS n int := 0; FUNCTION bump RETURN int AS BEGIN n := n + 1; RETURN n; END; END;;
    CREATE FUNCTION tick RETURN int AS BEGIN RETURN counter.bump(); END;;
    CREATE PROCEDURE show_tick AS BEGIN SELECT tick(); END;;
    CREATE PROCEDURE bare_call AS BEGIN show_tick; END;;
    SET sql_mode = DEFAULT;;
"""
SCHEMA = f"""DELIMITER ;;
    CREATE TABLE log (session int, value text) CHARSET utf8mb4;; CREATE TABLE three (n int);; INSERT three VALUES (1), (2), (3);;
    CREATE TABLE items (id serial, session int, n int, KEY (session));;
    CREATE TRIGGER audit AFTER INSERT ON items FOR EACH ROW INSERT log VALUES (NEW.session, CONCAT_WS(' ', NEW.n, @tenant));;
    CREATE FUNCTION enter(t char(1)) RETURNS char(1) NO SQL RETURN @tenant := t;;
    CREATE PROCEDURE add_item(me int) BEGIN
        DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN GET DIAGNOSTICS CONDITION 1 @why = MESSAGE_TEXT; RESIGNAL; END;
        INSERT items (session, n) VALUES (me, 9); SELECT ROW_COUNT(); END;;
    CREATE PROCEDURE report() BEGIN SET TRANSACTION READ ONLY; START TRANSACTION;
        SELECT SQL_CALC_FOUND_ROWS n FROM three LIMIT 1; SELECT FOUND_ROWS(); COMMIT; END;;
    CREATE PROCEDURE noop() BEGIN END;;
    CREATE PROCEDURE run(q text) BEGIN SET @q = q; PREPARE own FROM @q; EXECUTE own; DEALLOCATE PREPARE own; END;;
    CREATE PROCEDURE forget() DEALLOCATE PREPARE p;;
    {_MARIADB if MARIADB else ""}
    {"".join(_READERS.format(*result) for result in RESULTS.items())}
    {"".join(f"CREATE PROCEDURE leave_{n}() {make};;" for n, (make, _) in enumerate(LEFT))}
    {"".join(f"CREATE PROCEDURE assign_{n}() SET {name} = {value};;" for n, (name, value, _) in enumerate(PARSED))}
"""


def literal(sql: str) -> str:
    return "'" + sql.replace("'", "''") + "'"


def somehow(random: Random, sql: str) -> list[Step]:
    """One of the ways to run a statement."""
    ways: list[list[Step]] = [
        [f"/*!50000 {sql} */"],
        [f"CALL run({literal(sql)})"],
        [Prepare("once", sql), Execute("once")],
        [f"PREPARE once FROM {literal(sql)}", "EXECUTE once", "DEALLOCATE PREPARE once"],
        [f"SET @text = {literal(sql)}", "PREPARE once FROM @text", "EXECUTE once", "DROP PREPARE once"],
    ]
    if MARIADB:
        ways += [[f"EXECUTE IMMEDIATE {literal(sql)}"], [f"BEGIN NOT ATOMIC {sql}; END"]]
        ways += [[f"EXECUTE IMMEDIATE REVERSE({literal(sql[::-1])})"], [f"SET STATEMENT max_sort_length = 99 FOR {sql}"]]
    return random.choice(ways) if random.random() < 0.6 else [sql]


@plain
def tenant(random: Random) -> Part:
    return Part([pick(random, "SET @tenant = 'a' | DO enter('b') | SELECT 'c' INTO @tenant")], ["SELECT @tenant"])


@plain
def user_variables(random: Random) -> Part:
    types = "SIGNED | UNSIGNED | DECIMAL(9, 2) | DOUBLE | CHAR | CHAR CHARSET latin1 | BINARY | DATE"
    values = [f"CAST({pick(random, 'NULL | NULL | 20240101 | SPACE(0)')} AS {pick(random, types)})" for _ in range(3)]
    reads = [f"SELECT @v{n}, IFNULL(@v{n}, 1), COLLATION(@v{n})" for n in range(2)]
    return Part([f"SET @v{n % 2} = {value}" for n, value in enumerate(values)], reads)


@plain
def settings(random: Random) -> Part:
    setting = pick(random, "time_zone = '+02:00' | foreign_key_checks = 0 | sql_select_limit = 2 | max_error_count = 5")
    return Part([f"SET {setting}"], [f"SELECT @@{setting.split()[0]}, FROM_UNIXTIME(n) FROM three"])


@plain
def writes(random: Random) -> Part:
    choices = """INSERT items (session, n) VALUES ($me, 1), ($me, 2) | CALL add_item($me) | CALL report() | SELECT 1 / 0
        SELECT missing | SELECT n FROM items WHERE id = LAST_INSERT_ID() AND session = $me"""
    work = [pick(random, choices + " | INSERT numbered VALUES ()" * MARIADB) for _ in range(4)]
    return Part(["BEGIN", work[0], pick(random, "COMMIT | ROLLBACK"), work[1]], work[2:])


@plain
def statement_cache(random: Random) -> Part:
    sql = pick(random, "SELECT n, 'x' FROM three | INSERT items (session, n) VALUES ($me, 5) | CALL add_item($me)")
    if random.random() < 0.3:
        return Part([f"PREPARE cached FROM {literal(sql)}"], ["EXECUTE cached"])
    return Part([Prepare("cached", sql), Execute("cached")], [Execute("cached")])


def read_result(random: Random, name: str) -> list[Step]:
    reads = "SELECT {1} | SELECT app.GET_{0} () | CALL show_{0} | CALL app.`wrap {0}`() | SELECT * FROM view_{0}"
    return somehow(random, pick(random, reads + " | INSERT table_{0} VALUES ($me)").format(name, RESULTS[name]))


def interlude(random: Random) -> list[str]:
    """Statements that replace only some results."""
    return random.sample(["CALL noop()", "SET @n = 1", "DO 1", "SELECT 1", "SELECT missing", "COMMIT"], random.randint(0, 1))


@hard
def row_count(random: Random) -> Part:
    return Part([f"INSERT log SELECT $me, n FROM three LIMIT {random.randint(0, 3)}"], read_result(random, "rows"))


@hard
def found_rows(random: Random) -> Part:
    make = pick(random, "SELECT SQL_CALC_FOUND_ROWS n FROM three LIMIT 1 | SELECT n FROM three | SELECT n FROM three WHERE 0")
    return Part([make], [*interlude(random), *read_result(random, "found")])


@hard
def warnings(random: Random) -> Part:
    read: list[Step] = random.choice([["SHOW WARNINGS"], read_result(random, "warned")])
    return Part([pick(random, "SELECT 1 / 0 | SELECT missing"), *interlude(random)], [*interlude(random), *read])


@hard
def left_by_a_program(random: Random) -> Part:
    n = random.randrange(len(LEFT))
    return Part([*somehow(random, random.choice([LEFT[n][0], f"CALL leave_{n}()"])), *interlude(random)], [LEFT[n][1]])


@hard
def prepared_under_other_settings(random: Random) -> Part:
    n = random.randrange(len(PARSED))
    name, value, expression = PARSED[n]
    ways: list[tuple[Step, Step]] = [
        (Prepare("p", f"SELECT {expression}"), Execute("p")),
        (f"PREPARE p FROM {literal(f'SELECT {expression}')}", "EXECUTE p"),
    ]
    (parse, run), assign, from_variable = random.choice(ways), f"SET {name} = {value}", f"SET {name} = @m"
    orders: list[list[Step]] = [
        [assign, parse],
        [parse, *somehow(random, assign)],
        [parse, run, f"CALL assign_{n}()"],
        [f"SET @old = @@{name}, @m = {value}", from_variable, parse, "SET @m = @old", from_variable],
        [parse, "CALL forget()"],
    ]
    return Part(random.choice(orders), [run])


@hard
def unusual_modes(random: Random) -> Part:
    """The proxy's own statements run under these too."""
    modes = "ANSI | NO_BACKSLASH_ESCAPES | TRADITIONAL | PAD_CHAR_TO_FULL_LENGTH" + " | ORACLE | EMPTY_STRING_IS_NULL" * MARIADB
    other = pick(random, "character_set_connection = utf16 | character_set_results = latin1 | sql_safe_updates = 1 | @n = 1")
    make = [
        "SET @empty = '', @text = 'é ', @number = 12, lc_messages = de_DE",
        f"SET sql_mode = '{pick(random, modes)}', {other}",
    ]
    return Part(make, ["SELECT HEX(@empty), HEX(@text), @number, @@sql_mode, @@lc_messages, @@collation_connection"])


@hard
def implicit_state(random: Random) -> Part:
    (file := WORK / "latin1.txt").write_bytes("Müller\n".encode("latin1"))
    load = f"LOAD DATA LOCAL INFILE '{file}' INTO TABLE log (value) SET session = $me"
    if random.random() < 0.5:
        return Part(somehow(random, "SET character_set_database = latin1"), [load])
    make = ["SET sql_auto_is_null = 1", "INSERT items (session, n) VALUES ($me, 4)"]
    return Part(make, ["SELECT n FROM items WHERE id IS NULL"] * 2)


if MARIADB:

    @hard
    def sequence(random: Random) -> Part:
        make = pick(random, "DO NEXTVAL(numbers) | DO NEXT VALUE FOR app.numbers | INSERT numbered VALUES ()")
        read: list[Step] = random.choice([read_result(random, "last"), ["INSERT children VALUES () RETURNING parent > 0"]])
        return Part(somehow(random, make), [*interlude(random), *read])

    @hard
    def package(random: Random) -> Part:
        uses = "SELECT tick() | CALL show_tick() | CALL bare_call()"
        return Part(somehow(random, pick(random, uses)), [pick(random, uses)])
