"""A scheduled logical dump, loaded by the engine's own client into a server without Regent."""

import json

import generate
from backups import new_key, start_with_one_backup, store_flags, wait_for_status, wait_red, write
from client import Client
from cluster import PROGRAMS, Cluster
from commands import error_of, run
from generate_postgres import SETTLE
from judge import assert_same, contents
from machine import PASSWORD, POSTGRES
from standalone import Standalone

HOME = "postgres" if POSTGRES else "mysql"
ACCOUNTS = (
    f"CREATE ROLE readers; CREATE ROLE \"ann lee\" LOGIN PASSWORD '{PASSWORD}' IN ROLE readers; GRANT SELECT ON orders TO readers"
    "; GRANT SET ON PARAMETER log_statement TO readers"
    if POSTGRES
    else f"""CREATE ROLE readers; CREATE USER `ann lee` IDENTIFIED BY '{PASSWORD}'; GRANT SELECT ON orders TO readers;
    GRANT readers TO `ann lee`; /*!80000 SET DEFAULT ROLE readers TO `ann lee` */ /*M! SET DEFAULT ROLE readers FOR `ann lee` */;
    CREATE DATABASE z; CREATE VIEW z.v AS SELECT id FROM orders; CREATE VIEW across AS SELECT * FROM z.v;
    CREATE TABLE z.gone (n int); GRANT SELECT ON z.gone TO readers;
    CREATE VIEW z.broken AS SELECT n FROM z.gone; DROP TABLE z.gone"""
)


def test_a_scheduled_dump_of_a_replica_loads_without_regent():
    with Cluster(3) as cluster, Standalone() as plain:
        key = cluster.config["backup"]["key_file"] = new_key(cluster.home / "key")
        assert start_with_one_backup(cluster)["dumps"] == []
        names = [*generate.databases(cluster.db), "app"]
        write(cluster, 3)
        cluster.db.sql(ACCOUNTS + f"; {SETTLE}" * POSTGRES)
        cluster.config["backup"]["dump_at"] = "0 0 29 2 *"
        cluster.restart()
        seen = wait_for_status(cluster, "a dump", lambda seen: seen["dumps"] or "dump failed" in seen["trouble"])
        assert seen["dumps"], seen["trouble"]
        assert seen["dumps"][0]["member"] != cluster.primary().name and seen["dumps"][0]["encrypted"]

        expected = contents(cluster.db, *names)
        export, file = [PROGRAMS / "regent", "dump", "export", "--cluster=shop", *store_flags(cluster)], cluster.home / "dump.sql"
        assert "BackupKeyInvalid" in error_of(lambda: run(*export[:-1], f"--output={file}")) and not file.exists()
        run(*export, f"--output={file}")
        sql, parts = file.read_bytes().decode(errors="surrogateescape"), sorted(cluster.store.glob("*/*/dumps/*/*/part/*"))
        assert sql == run(*export, quiet=True)
        assert sql == run("sh", "-c", 'for part; do age -d -i "$0" "$part" | zstd -d; done', key, *parts, quiet=True)
        assert "exists" in error_of(lambda: plain.db.sql(sql, HOME)), "it replaces no database"
        plain.db.sql("DROP DATABASE app", HOME)
        plain.db.sql(sql, HOME)
        assert_same(expected, contents(plain.db, *names))
        reader = Client(plain.install, plain.port, "ann lee")
        assert reader.sql("SELECT count(*) FROM orders") == "3" and "denied" in error_of(lambda: reader.sql("DELETE FROM orders"))
        assert not POSTGRES or reader.sql("SET log_statement = ddl; SHOW log_statement") == "ddl"

        parts[0].write_bytes(b"")
        assert "dumps/base/" in error_of(lambda: cluster.primary().regent("repository", "scrub"))
        assert wait_red(cluster, "dumps/base/")["dumps"][0]["unusable"]
        assert len(json.loads(run(*cluster.first.command("dump", "list", "--json"), quiet=True))["dumps"]) >= 1


def test_an_export_falls_back_from_a_damaged_dump():
    with Cluster(1) as cluster:
        start_with_one_backup(cluster)
        for table in ("older", "newer"):
            cluster.db.sql(f"CREATE TABLE {table} (n int PRIMARY KEY)")
            cluster.first.regent("dump", "create")
        newest = max(cluster.store.glob("*/*/dumps/*/*/part/*"))
        newest.write_bytes(bytes(newest.stat().st_size))
        assert "WARNING: skipping" in cluster.first.regent("dump", "export", f"--output={cluster.home}/dump.sql")
        sql = (cluster.home / "dump.sql").read_text()
        assert ("older" in sql, "newer" in sql) == (True, False)
