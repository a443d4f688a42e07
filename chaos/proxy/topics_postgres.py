"""The generated sessions of PostgreSQL."""

from random import Random

from generator import Execute, Part, Prepare, Step, hard, pick, plain

SETTINGS = {"max_connections": "200"}
_COMMON = """
    CREATE TABLE log (session int, value text); CREATE TABLE items (id serial, session int, n int); CREATE SEQUENCE numbers;
    CREATE TABLE orders AS SELECT unnest('{a,b}'::text[]) AS tenant; ALTER TABLE orders ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON orders USING (tenant = COALESCE(current_setting('app.tenant', true), tenant));
    CREATE DOMAIN positive AS int CHECK (VALUE > 0);
    CREATE FUNCTION enter(t text) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.tenant', t, false)$$;
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        EXECUTE format('INSERT INTO %I VALUES ($1, $2)', TG_ARGV[0])
        USING NEW.session, concat(NEW.n, current_setting('app.tenant', true)); RETURN NEW; END$$;
    CREATE TRIGGER audit AFTER INSERT OR UPDATE ON items FOR EACH ROW EXECUTE FUNCTION audit('log');
    CREATE FUNCTION add_item(me int) RETURNS bool LANGUAGE plpgsql AS $$BEGIN INSERT INTO items (session, n) VALUES (me, 9);
        RETURN currval('items_id_seq') > 0; EXCEPTION WHEN OTHERS THEN RETURN false; END$$;
    CREATE TABLE checked (n int CHECK (set_config('in_check.x', n::text, false) <> ''));
    CREATE FUNCTION with_default(t text = set_config('in_default.x', 'a', false)) RETURNS text RETURN t;
    CREATE FUNCTION with_clause() RETURNS int SET in_clause.x = 'a' RETURN 1;
    GRANT ALL ON ALL TABLES IN SCHEMA public TO public; GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO public;
"""
_RUN = "CREATE FUNCTION run(q text) RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE q; END$$;"
_GET = "CREATE FUNCTION ctx(k text) RETURNS text RETURN current_setting('ctx.' || k, true);"
# One function can affect every session of its database, so the hard ones have their own.
DATABASES = {
    "app": _RUN,
    "getter": _GET,
    "getter_and_run": _GET + _RUN,
    "programs": f"""{_GET}
        CREATE FUNCTION last_number() RETURNS int8 LANGUAGE plpgsql AS
            $$BEGIN RETURN currval('numbers'); EXCEPTION WHEN OTHERS THEN RETURN NULL; END$$;
        CREATE FUNCTION equate(v text) RETURNS text RETURN set_config('transform_null_equals', v, false);""",
    "escapes": r"CREATE FUNCTION hide() RETURNS void LANGUAGE plpgsql AS $$BEGIN DO E'BEGIN \x53ET hidden.x = 1; END'; END$$;",
}
SCHEMA = "CREATE ROLE reader ROLE app;" + "".join(
    f"{'' if name == 'app' else f'CREATE DATABASE {name};'}\n\\c {name}\n{_COMMON}{own}" for name, own in DATABASES.items()
)
# A setting, a value for it, and an expression whose meaning is fixed when it is parsed.
PARSED = [
    ("timezone", "America/New_York", "extract(epoch FROM '2024-01-01'::timestamptz)"),
    ("DateStyle", "ISO, DMY", "extract(month FROM '01/02/2024'::date)"),
    ("DateStyle", "ISO, DMY", "extract(month FROM $d$01/02/2024$d$::date)"),
    ("IntervalStyle", "sql_standard", "extract(epoch FROM interval '-1 2:00')"),
    ("standard_conforming_strings", "off", r"length('a\nb')"),
    ("array_nulls", "off", "('{NULL}'::text[])[1] IS NULL"),
    ("transform_null_equals", "on", "1 = NULL"),
    ("timezone_abbreviations", "India", "extract(epoch FROM '2024-01-01 00:00 IST'::timestamptz)"),
]


def bound(sql: str, *values: str) -> list[Step]:
    return [Prepare("", sql), Execute("", values)]


@plain
def tenant(random: Random) -> Part:
    text = pick(random, "SET app.tenant = a | SELECT enter('b') | DO $$BEGIN SET app.tenant = b; END$$ | RESET app.tenant")
    make = [text] if random.random() < 0.7 else bound("SELECT set_config($1, $2, false)", "app.tenant", "a")
    return Part(make, ["TABLE orders", "SHOW app.tenant"])


@plain
def settings(random: Random) -> Part:
    setting = pick(random, "work_mem = '9MB' | bytea_output = escape | extra_float_digits = -3 | search_path = x, public")
    return Part([f"SET {setting}"], [f"SHOW {setting.split()[0]}", "SELECT 'é'::bytea, pi(), current_user"])


@plain
def writes(random: Random) -> Part:
    choices = """INSERT INTO items (session, n) VALUES ($me, 1), ($me, 2) | UPDATE items SET n = n + 1 WHERE session = $me
        SELECT add_item($me) | SELECT 1 / 0 | INSERT INTO log VALUES ($me, 'Set 20% off, execute the show')"""
    work = [pick(random, choices) for _ in range(4)]
    return Part(["BEGIN", work[0], pick(random, "COMMIT | ROLLBACK"), work[1]], work[2:])


@plain
def statement_cache(random: Random) -> Part:
    local = pick(random, "ROLE reader | timezone = 'Asia/Tokyo' | app.tenant = b | statement_timeout = '1min'")
    query = Prepare("cached", "SELECT tenant, $1::timestamptz, current_user FROM orders WHERE tenant <> 'x'")
    begin, run = ["BEGIN", f"SET LOCAL {local}"], Execute("cached", ["2024-01-01"])
    return Part([*begin, query, run, "COMMIT"], [*begin, run, "COMMIT", run])


@plain
def sql_prepare(random: Random) -> Part:
    return Part([f"PREPARE sum (int) AS SELECT $1 + {random.random()}", "EXECUTE sum (1)"], ["EXECUTE sum (2)", "DEALLOCATE sum"])


def read_setting(random: Random, database: str) -> list[Step]:
    if database != "app":
        return ["INSERT INTO log VALUES ($me, ctx('x'))"]
    reads = "SHOW ctx.x | SELECT current_setting('ctx.x', true) | SELECT current_setting(lower('CTX.X'), true)"
    in_value = bound("SELECT run($1)", "INSERT INTO log VALUES ($me, current_setting('ctx.x', true))")
    return random.choice([[pick(random, reads)], bound("SELECT current_setting($1, true)", "ctx.x"), in_value])


@hard
def setting_spelled_oddly(random: Random) -> Part:
    gap = random.choice([" ", "/**/", "/* /* */ */", "--\n", "--\r", f"/*{'x' * 2000}*/"])
    forms = r"""SET~ctx~.~x~=~1 | set~SESSION~"ctx"."X" TO 1 | RESET~ctx.x | SET U&"ctx.\0078" = 1
        SELECT "set_config"~(~'ctx.x', '1', false) | SELECT set_config(E'ctx.\x78', '1', false)
        SELECT U&"set\005fconfig"('ctx.x', '1', false) | SELECT set_config(('ctx.') || 'x', '1', false)
        SELECT set_config('ctx.' || 'x', '1', true) | SELECT set_config(k, '1', false) FROM lower('ctx.x') k
        SELECT set_config(CAST('ctx' AS text) || '.x', '1', false) | SELECT set_config(('ctx') || '.x', '1', false)
        DO~E'BEGIN \x53ET ctx.x = 1; END'
        SELECT query_to_xml('SELECT set_' || 'config(''ctx.x'', ''1'', false)', true, true, '')"""
    database = pick(random, "app | getter")
    return Part([pick(random, forms).replace("~", gap)], read_setting(random, database), {"dbname": database})


@hard
def setting_by_dynamic_sql(random: Random) -> Part:
    texts = """format('RESET ROLE; SET ctx.%I = 1', 'x') | reverse('1 = x.xtc TES') | concat_ws(' ', 'SET', 'ctx.x', '= 1')
        'SELECT 1' || chr(59) || 'SE' || 'T ctx.x = 1' | format('SELECT %s ctx.x = 1', chr(59) || 'SET')"""
    text, database = pick(random, texts), pick(random, "app | getter | getter_and_run")
    ways: list[list[Step]] = [[f"DO $$BEGIN EXECUTE {text}; END$$"], [f"SELECT run({text})"]]
    make = ways[0] if database == "getter" else random.choice([*ways, bound("SELECT run($1)", "SET ctx.x = 1")])
    return Part(make, read_setting(random, database), {"dbname": database})


@hard
def setting_in_the_schema(random: Random) -> Part:
    make = pick(random, "INSERT INTO checked VALUES (1) | SELECT with_default() | SELECT with_clause()")
    read = "SELECT current_setting(k || '.x', true) FROM unnest('{in_check,in_default,in_clause}'::text[]) k"
    return Part([make], [read], {"dbname": "getter"})


def prepare(random: Random, expression: str) -> tuple[Step, Step]:
    # It has no table, because ANALYZE would make the server parse it again.
    sql = f"SELECT {expression}"
    return (Prepare("p", sql), Execute("p")) if random.random() < 0.6 else (f"PREPARE p AS {sql}", "EXECUTE p")


@hard
def prepared_under_other_settings(random: Random) -> Part:
    name, value, expression = random.choice(PARSED)
    (parse, run), assign = prepare(random, expression), f"SET {name} = '{value}'"
    orders: list[list[Step]] = [
        [assign, parse],
        [parse, assign],
        [assign, parse, pick(random, f"RESET {name} | RESET ALL")],
        ["BEGIN", assign.replace("SET", "SET LOCAL"), parse, run, "COMMIT"],
        ["BEGIN", assign, parse, "ROLLBACK"],
        [Prepare("assign", assign), parse, Execute("assign")],
        [parse, *bound("SELECT set_config($1, $2, false)", name, value)],
        [parse, *bound("SELECT run($1)", assign)],
        [parse, f"UPDATE pg_settings\nSET setting = '{value}' WHERE name ILIKE '{name}'"],
    ]
    return Part(random.choice(orders), [run])


@hard
def prepared_out_of_sight(random: Random) -> Part:
    name, value, expression = random.choice(PARSED)
    inside = f"DO $$BEGIN SET LOCAL {name} = '{value}'; PREPARE p AS SELECT {expression}; END$$"
    unnamed: list[Step] = [Prepare("assign", f"SET {name} = '{value}'"), Prepare("", f"SELECT {expression}"), Execute("assign")]
    clock = Prepare("p", "SELECT 'now'::timestamptz < current_setting('app.mark')::timestamptz")
    parts = [
        Part([inside], ["EXECUTE p"]),
        Part(unnamed, [Execute("")]),
        Part([clock, "SELECT set_config('app.mark', now()::text, false) IS NULL"], [Execute("p")]),
        Part([Prepare("p", "SELECT 1 = NULL"), "SELECT equate('on')"], [Execute("p")], {"dbname": "programs"}),
    ]
    return random.choice(parts)


@hard
def block_with_escapes(_: Random) -> Part:
    return Part(["SELECT hide()"], ["SHOW hidden.x"], {"dbname": "escapes"})


@hard
def sequence(random: Random) -> Part:
    read = pick(random, "lastval() | currval('numbers') | last_number()")
    make = pick(random, "SELECT nextval('numbers') > 0 | DO $$BEGIN PERFORM nextval('numbers'); END$$")
    return Part([make], [f"INSERT INTO log VALUES ($me, {read} > 0)"], {"dbname": "programs" if "_" in read else "app"})


@hard
def held_objects(random: Random) -> Part:
    pairs = """CREATE TEMP TABLE orders (n int) -> TABLE orders | LISTEN x -> SELECT pg_listening_channels()
        SELECT pg_advisory_lock($me) -> SELECT pg_advisory_unlock($me) | DECLARE c CURSOR WITH HOLD FOR SELECT 1 -> FETCH c
        SET ROLE reader -> SELECT current_user | SET default_transaction_read_only = on -> SELECT add_item($me)"""
    make, observe = pick(random, pairs).split(" -> ")
    return Part(random.choice([[make], bound("SELECT run($1)", make)]), [observe])


@hard
def random_seed(random: Random) -> Part:
    return Part([pick(random, "SELECT setseed(0.5) | SET seed = 0.25")], ["SELECT random()"])
