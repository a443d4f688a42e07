"""Object stores that differ from S3 can be configured, and their backups restore."""

import pytest
from backups import back_up, wait_for_status, wait_green
from bucket import Bucket
from cluster import SECRET, Cluster
from commands import wait_for


@pytest.mark.parametrize("mode", ["NoBulkDelete", "NoDelete", "Retryable"])
def test_store(mode):
    with Cluster(backups=False) as cluster:
        cluster.config["verify_percent"] = 50
        cluster.config["backup"] = {"store": f"file://{cluster.store}", "interval_s": 1}
        cluster.start().db.sql("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (7)")
        bucket = Bucket(cluster.home, 0)
        bucket.mode, options = mode, f"--from-file=backup.options={bucket.settings['options_file']}"
        cluster.ctl("config", "set", "backup.store=s3://bucket", options, f"--admin-password-file={SECRET}")
        assert any("/clock-" in name for name in bucket.names) == (mode == "NoDelete")
        cluster.db.sql("INSERT INTO orders VALUES (8)")
        wait_for_status(cluster, "a backup in the bucket", lambda seen: seen["green"] and seen["store"] == "s3://bucket")
        assert "Equal to the primary's: at least 2 rows" in cluster.first.regent("restore", "--drill")
        if mode == "NoDelete":
            # It is stored anew for each change, and the previous one stays.
            for seconds in (2, 3):
                before = {name for name in bucket.names if "/configuration/" in name}
                cluster.ctl("config", "set", f"backup.interval_s={seconds}")
                wait_for(
                    "the configuration", lambda old=before: {name for name in bucket.names if "/configuration/" in name} > old
                )
            back_up(cluster.first)
            wait_green(cluster)
