"""Seeded databases with every column type and object kind that the server has.

The server's catalog names the types. Each type is offered every value of a pool, and keeps those that it accepts. Generation
fails if a type accepts none, so a new server version cannot add one unnoticed.
"""

import os
import random
import struct
from pathlib import Path

import generate_mysql
import generate_postgres
from client import Client, quoted
from machine import POSTGRES, SEED

SAMPLE = os.environ.get("SAMPLE", "").split()

_FIXED = r"""
    0 -0 1 -1 127 -128 255 32767 -32768 65535 8388607 16777215 2147483647 -2147483648 4294967295 9007199254740993
    9223372036854775807 -9223372036854775808 18446744073709551615 52.520008 1234567.875 1.17549435e-38 1e-45 3.4028234e38
    5e-324 1.7976931348623157e308 0.000000000000000000000000000001 NaN Infinity -Infinity NULL \N \. ? 👍 ẞİ
    0000-00-00 2026-02-31 0001-01-01 9999-12-31T23:59:59.999999 1970-01-01T00:00:01 2038-01-19T03:14:07.999999
    24:00:00 -838:59:59 1901 2155 :: ::ffff:1.2.3.4 255.255.255.255 a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11
    {"a":1,"a":[1.0,1e2,null,"\ud83d\udc4d"]} [] null
"""


def pool(rng: random.Random) -> list[str]:
    """Texts that some type takes as an extreme value."""
    floats = [repr(struct.unpack(kind, rng.randbytes(size))[0]) for kind, size in [("f", 4), ("d", 8)] * 6]
    decimals = [f"{rng.randrange(-(10**digits), 10**digits)}.{rng.randrange(10**30)}" for digits in (1, 9, 34)]
    texts = ["".join(rng.choices("a'\"\\`;\t\r\n\x1a %_é中😀", k=rng.randrange(1, 30))) for _ in range(6)]
    return [*_FIXED.split(), "", " a ", *floats, *decimals, *texts]


def database(db: Client, name: str) -> None:
    rng = random.Random(f"{SEED} {name}")
    db.sql(f"CREATE DATABASE {quoted(name)}")
    (generate_postgres.fill if POSTGRES else generate_mysql.fill)(db, name, pool(rng), rng)


def databases(db: Client) -> list[str]:
    """Creates the generated database, and the sample database if there is one. Returns their names."""
    database(db, "gen")
    if not SAMPLE:
        return ["gen"]
    name = Path(SAMPLE[0]).name.split("-")[0]
    db.sql(f"CREATE DATABASE {name}")
    db.sql("\n".join(Path(file).read_bytes().decode(errors="surrogateescape") for file in SAMPLE), name)
    if POSTGRES:
        db.sql(generate_postgres.SETTLE, name)
    return ["gen", name]
