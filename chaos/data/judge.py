"""What a database holds, by pg_dump and pg_amcheck, or by CHECKSUM TABLE and mysqldump. Nothing of Regent's is asked."""

import difflib
import hashlib
import re

from client import Client, quoted
from machine import ENGINE, POSTGRES

Contents = list[str]


def contents(db: Client, *databases: str) -> Contents:
    read = _postgres if POSTGRES else _mysql
    return [line for database in databases for line in read(db, database)]


def rows(of: Contents) -> Contents:
    """Without the definitions."""
    return [line for line in of if line.startswith("rows of ")]


def assert_same(expected: Contents, found: Contents) -> None:
    assert rows(expected), "the judge saw no table"
    difference = [ascii(line[:400]) for line in difflib.unified_diff(expected, found, "expected", "found", n=1, lineterm="")]
    if difference:
        raise AssertionError("\n".join(difference[:60]))


def _postgres(db: Client, database: str) -> Contents:
    if db.sql("SELECT extname FROM pg_extension WHERE extname = 'amcheck' AND NOT pg_is_in_recovery()", database):
        db.tool("pg_amcheck", "--heapallindexed", "--exclude-schema=pg_catalog", database)
    # No logical copy has publications, and each says so.
    dump, found = iter(db.tool("pg_dump", "--no-publications", "--exclude-schema=regent_move_in*", database).split("\n")), []
    for line in dump:
        if line.startswith("COPY "):
            data = sorted(iter(dump.__next__, "\\."))
            found.append(f"rows of {line}: {len(data)} {hashlib.sha256(ascii(data).encode()).hexdigest()}")
        elif line and not line.startswith(("--", "\\restrict", "\\unrestrict")):
            found.append(line)
    return found


def _mysql(db: Client, database: str) -> Contents:
    own = "TABLE_SCHEMA = DATABASE() AND TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED')"
    tables = sorted(db.lines(f"SELECT TABLE_NAME FROM information_schema.TABLES WHERE {own}", database))
    checksums = db.lines(f"CHECKSUM TABLE {', '.join(map(quoted, tables))} EXTENDED", database)
    program, *options = ["mysqldump", "--set-gtid-purged=OFF"] if ENGINE == "mysql" else ["mariadb-dump"]
    options += ["--no-data", "--routines", "--events", "--skip-comments", "--skip-lock-tables", "--no-tablespaces"]
    # MySQL spells out the character set of a column once a statement has named its collation.
    dump = re.sub(r" CHARACTER SET (\w+)( COLLATE \1_)", r"\2", db.tool(program, *options, database))
    return [f"rows of {line.removeprefix(database)}" for line in checksums] + dump.splitlines()
