"""Encrypted incremental backups of a busy server on a real S3 server: chaos/archive-s3.sh chaos/data/run.sh ENGINE test_s3.py"""

import generate
from cluster import Cluster
from commands import run, wait_for
from judge import assert_same, contents, rows
from machine import ENGINE
from repository import Repository
from workload import Writer, writing


def test_a_chain_restores_every_acknowledged_row():
    repository = Repository()
    with Cluster() as cluster, Cluster(backups=False) as new:
        key = cluster.home / "backup.key"
        run("age-keygen", "-o", key)
        cluster.config["backup"] |= {"store": repository.url, "options_file": repository.options_file, "key_file": key}
        cluster.config["backup"] |= {"full_every_days": 7, "method": "copy" if ENGINE == "mysql" else "stream"}
        cluster.start().db.sql(Writer.TABLE)
        wait_for("a verified full backup", lambda: repository.names("*-full/verified.json"))
        names = generate.databases(cluster.db)
        with writing(cluster.db.session, cluster.db.sql) as writer:
            for _ in range(2):
                assert "-incr" in cluster.first.regent("backup")

        restore = ["restore", "--store", repository.url, "--store-options", repository.options_file, "--key", key]
        restore.append(f"--at={cluster.db.now()}")
        cluster.db.sql("DELETE FROM written")
        wait_for("the log archive", lambda: new.first.regent(*restore, "--dry-run"))
        assert "-incr" in new.first.regent(*restore)
        writer.check(new.start().db.sql)
        assert_same(rows(contents(cluster.db, *names)), rows(contents(new.db, *names)))
        assert all(repository.get(part).startswith(b"age-encryption.org/") for part in repository.names("*/part/00000000"))
