"""See generate.py."""

import random
from pathlib import Path

from client import Client

_OWN = [
    "4713-01-01 BC", "294276-12-31 23:59:59.999999", "23:59:59.999999-15:59", "-178000000 years +1 day -00:00:00.000001",
    "(1e-300,NaN)", "((0,0),(0.1,1e300))", "{1,-1,0}", "<(0,0),1e-9>", "(4294967295,65535)", "08:00:2b:01:02:03",
    "FFFFFFFF/FFFFFFFF", "10:20:10,14", "empty", "(,)", "[1,2)", "[2020-01-01,infinity]", "{}", "{[1,2),[4,)}",
    "$.a[*] ? (@ > 1.0)", "<a b='&amp;'/>", "\\x00ff", "a:1A & !b", "=r/postgres", "pg_class", "int4", "pi", "pi()", "||/",
    "+(int4,int4)", "simple", '"C"', "public", "postgres",
]  # fmt: skip

# A type whose input function always answers "not supported" is internal. A number in a reg* column would be a local OID.
_TYPES = """
DO $$ DECLARE t record; value text; is_internal bool; BEGIN
  FOR t IN SELECT typname, 'type_' || typname AS name, typarray <> 0 AND typcategory <> 'A' AS has_array FROM pg_type
    WHERE typnamespace = 'pg_catalog'::regnamespace AND typtype IN ('b', 'r', 'm') AND typname !~ '^_' ORDER BY 1
  LOOP
    EXECUTE format('CREATE TABLE %I (id serial PRIMARY KEY, v "%s", a "%s"[])', t.name, t.typname,
      CASE WHEN t.has_array THEN t.typname ELSE 'int4' END);
    is_internal := true;
    FOR value IN SELECT v FROM pool WHERE t.typname !~ '^reg' OR v !~ '^[0-9]+$' LOOP BEGIN
      EXECUTE format('INSERT INTO %I (v) VALUES (%L)', t.name, value);
      is_internal := false;
    EXCEPTION WHEN feature_not_supported THEN NULL; WHEN OTHERS THEN is_internal := false; END; END LOOP;
    EXECUTE format('SELECT count(*) FROM %I', t.name) INTO value;
    ASSERT is_internal OR value <> '0', 'the pool has no value of type ' || t.typname;
    IF t.has_array THEN EXECUTE format('UPDATE %I SET a = array_fill(v, ARRAY[1, 2], ARRAY[-3, 0])', t.name); END IF;
    EXECUTE format('INSERT INTO %I DEFAULT VALUES', t.name);
  END LOOP;
END $$;
"""

_EMPTY_CATALOGS = """
SELECT format('SELECT %L WHERE NOT EXISTS (SELECT FROM %1$s WHERE oid >= 16384)', relname) FROM pg_class c
JOIN pg_attribute ON attrelid = c.oid AND attname = 'oid'
WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND NOT relisshared \\gexec
"""

# The WAL has a sequence up to 32 values ahead. `setval` logs the exact value, so that physical copies are equal too.
SETTLE = """CREATE EXTENSION IF NOT EXISTS amcheck SCHEMA public;
SELECT setval(format('%I.%I', schemaname, sequencename), last_value) FROM pg_sequences;"""


def fill(db: Client, database: str, pool: list[str], rng: random.Random) -> None:
    values = pool + _OWN
    rng.shuffle(values)
    listed = ", ".join(f"($v${value}$v$)" for value in values)
    db.sql(f"CREATE TEMP TABLE pool (v) AS VALUES {listed}; {_TYPES}", database)
    db.sql(Path(__file__).with_name("objects_postgres.sql").read_text() + SETTLE, database)
    missing = db.lines(_EMPTY_CATALOGS, database)
    assert not missing, f"objects_postgres.sql has no object in {missing}"
