"""See generate.py."""

import random
from pathlib import Path

from client import Client
from machine import ENGINE

_LENIENT = "SET sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO', time_zone = '+00:00';"
_SHAPES = ["POINT(1e-300 0.1)", "LINESTRING(0 0,1 1)", "POLYGON((0 0,1 0,1 1,0 0))", "MULTIPOINT(0 0)",
           "MULTILINESTRING((0 0,1 1))", "MULTIPOLYGON(((0 0,1 0,1 1,0 0)))", "GEOMETRYCOLLECTION(POINT(1 1))"]  # fmt: skip
_DOCUMENTS = [
    "JSON_OBJECT('p', 12345678901234567.89, 'q', JSON_ARRAY(1.50, 2.5e0, DATE '2026-01-02', '1.50'))",
    "JSON_ARRAY(TIME '01:02:03', TIMESTAMP '2026-01-02 03:04:05.6', x'00ff', 18446744073709551615, TRUE, JSON_OBJECT())",
    "CAST(1.10 AS JSON)",
]
_VARIANTS = ["BIT(64)", "DECIMAL(65,30)", "BIGINT UNSIGNED ZEROFILL", "FLOAT(12,3)", "DATETIME(6)", "TIMESTAMP(6)", "TIME(6)",
             "BINARY(9)", "CHAR(30)", f"SET({', '.join(repr(f'm{n}') for n in range(64))})"]  # fmt: skip


def _types(db: Client, database: str) -> list[str]:
    """No catalog lists the types, so each keyword and each type plugin is tried as one."""
    words = db.lines(
        "SELECT WORD FROM information_schema.KEYWORDS WHERE WORD REGEXP '^[A-Z0-9_]+$' AND WORD <> 'SERIAL';"
        "SELECT PLUGIN_NAME FROM information_schema.PLUGINS WHERE PLUGIN_TYPE = 'DATA TYPE'; SELECT 'GEOMETRY'"
    )
    words += [shape.split("(")[0] for shape in _SHAPES]
    tried = [word + size for size in ("", "(3)", r"('👍','👎x','?!','a''b\\c')") for word in words]
    script = "".join(f"CREATE TEMPORARY TABLE t{n} (c{n} {kind}); SHOW COLUMNS FROM t{n}//\n" for n, kind in enumerate(tried))
    found: dict[str, str] = {}
    for line in db.sql(f"DELIMITER //\n{script}DO 0", database, force=True).splitlines():
        column, kind = line.split("\t")[:2]
        found.setdefault(kind.split("(")[0], tried[int(column[1:])])
    assert len(found) > 30, found
    return [*found.values(), "JSON", *_VARIANTS]


def _values(pool: list[str], rng: random.Random) -> list[str]:
    values = [f"_utf8mb4 x'{text.encode().hex()}'" for text in pool]
    values += ["NULL", "2", "~0", "~0 - 1", "x'0000803f0100803f01000000'", *_DOCUMENTS]
    values += [f"x'{rng.randbytes(size).hex()}'" for size in (1, 4, 16, 200)]
    values += [f"ST_GeomFromText('{shape}')" for shape in _SHAPES]
    values.append(f"JSON_ARRAY({', '.join(f'{rng.random() * 10 ** rng.randrange(-20, 20):.17e}' for _ in range(20))})")
    rng.shuffle(values)
    return values


def fill(db: Client, database: str, pool: list[str], rng: random.Random) -> None:
    db.sql("ALTER DATABASE CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_520_ci", database)
    tables = {f"type_{kind.split('(')[0].split()[0].lower()}_{n}": kind for n, kind in enumerate(_types(db, database))}
    db.sql("".join(f"CREATE TABLE {table} (id INT PRIMARY KEY, v {kind} NULL);" for table, kind in tables.items()), database)
    inserts = [
        f"INSERT INTO {table} VALUES ({row}, {value});\n" for row, value in enumerate(_values(pool, rng)) for table in tables
    ]
    db.sql(f"{_LENIENT} BEGIN; {''.join(inserts)} COMMIT", database, force=True)
    empty = db.lines("".join(f"SELECT '{table}' FROM {table} HAVING COUNT(v) = 0;" for table in tables), database)
    assert not empty, f"the pool has no value for {empty}"
    _fill_character_sets(db, database, rng)
    files = ["objects_mysql.sql"] + ["objects_mariadb.sql"] * (ENGINE == "mariadb")
    with db.creating_functions():
        db.sql(_LENIENT + "".join(Path(__file__).with_name(file).read_text() for file in files), database)


def _fill_character_sets(db: Client, database: str, rng: random.Random) -> None:
    names = db.lines("SELECT CHARACTER_SET_NAME FROM information_schema.CHARACTER_SETS ORDER BY 1")
    texts = (
        [bytes([n]) for n in range(256)] + [b"\xed\x40", b"\x87\x90"] + [rng.randbytes(rng.randrange(2, 5)) for _ in range(100)]
    )
    columns = "".join(f", in_{name} VARCHAR(4) CHARACTER SET {name}" for name in names)
    rows = ", ".join(f"({n}" + f", x'{text.hex()}'" * len(names) + ")" for n, text in enumerate(texts))
    db.sql(
        f"{_LENIENT} CREATE TABLE charsets (id INT PRIMARY KEY {columns}); INSERT IGNORE INTO charsets VALUES {rows}", database
    )
