"""`regentctl switchover` warns about PostgreSQL's unlogged tables, and enabling CDC waits for them."""

from commands import wait_for
from host_cluster import started


def test_planned_switchovers_mind_unlogged_tables():
    with started(3) as cluster:
        primary = cluster.wait_healthy()
        cluster.client(primary).sql("CREATE UNLOGGED TABLE cache AS SELECT 7 AS n")
        assert "empties the unlogged tables app.public.cache" in cluster.ctl("switchover", "--dry-run", quiet=False)
        cluster.ctl("config", "set", "change_data_capture=true")
        wait_for("the refusal", lambda: "empties the unlogged tables app.public.cache" in cluster.ctl("list"), 120)
        cluster.client(primary).sql("ALTER TABLE cache SET LOGGED")
        wait_for("the switchover", lambda: cluster.wait_healthy() != primary, 120)
        assert cluster.client(cluster.wait_healthy()).lines("SELECT n FROM cache") == ["7"]
