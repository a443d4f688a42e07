"""What docs/operate/cache-warming.md promises. The server's and the kernel's own counters judge the caches."""

import json
import re

import pytest
from cluster import Cluster
from commands import error_of, run, wait_for, wait_for_answer
from machine import ENGINE, POSTGRES

ROWS, HOT = 16384, (4000, 8000)
UUID = "concat('00000001-0002-1003-8004-', lpad({}, 12, '0'))"
# By table: its key's type, and the key of row number {}.
KEYS = {
    "signed": ("bigint", "{} - 6000"),
    "un-signed ö`": ("int unsigned", "{} + 3000000000"),
    # These keys are so long that a scan passes more parent pages than the optimizer samples.
    "text": ("varchar(760)", "concat('ö''\\\\', lpad({}, 5, '0'), repeat('ö', 550))"),
    "bytes": ("binary(8)", "unhex(lpad(hex({}), 16, '0'))"),
    "day": ("date", "DATE '1990-01-01' + INTERVAL {} DAY"),
    "time": ("datetime(3)", "TIMESTAMP '2026-01-01 00:00:00.5' + INTERVAL {} MINUTE"),
    "stamp": ("timestamp", "from_unixtime(1700000000 + {})"),
    "parted": ("int", "{}"),
} | ({"uuid": ("uuid", UUID)} if ENGINE == "mariadb" else {})
# It reads no row, and no more of the index than this range, although the table's statistics are stale.
SECONDARY = "SELECT sum(w) FROM second FORCE INDEX (s) WHERE length(b) < 0 AND a IS NULL AND b BETWEEN '04000' AND '08000'"
BY_INDEX = [("s", "length(b)"), ("PRIMARY", "w")]


def table(name):
    return "`" + name.replace("`", "``") + "`"


def hot_query(name):
    low, high = (KEYS[name][1].format(n) for n in HOT)
    return f"SELECT sum(length(w)) FROM {table(name)} FORCE INDEX (PRIMARY) WHERE k BETWEEN {low} AND {high}"


def create_innodb_tables(db):
    for name, (kind, key) in KEYS.items():
        parts = "PARTITION BY HASH (k) PARTITIONS 2" if name == "parted" else ""
        db.sql(f"CREATE TABLE {table(name)} (k {kind} NOT NULL PRIMARY KEY, w varchar(400)) {parts}")
        db.sql(f"INSERT INTO {table(name)} SELECT {key.format('n')}, repeat('x', 400) FROM numbers ORDER BY n DIV 64 % 2, n")
        # Only on the primary, so that the same rows have other page numbers there.
        db.sql(f"SET sql_log_bin = 0; ALTER TABLE {table(name)} FORCE")
    values = tuple(f"v{n}" for n in range(256))
    columns = f"n int PRIMARY KEY, a int, b varchar(400), e enum{values}, w int, KEY s (a, b, e)"
    db.sql(f"CREATE TABLE second ({columns}) STATS_AUTO_RECALC = 0")
    db.sql("INSERT INTO second SELECT n, IF(n < 12000, NULL, n), rpad(lpad(n, 5, '0'), 400, 'x'), 'v255', 0 FROM numbers")
    db.sql("ALTER TABLE text ADD COLUMN (" + ", ".join(f"c{n} int" for n in range(9)) + ")")
    db.sql(
        "CREATE TABLE old ROW_FORMAT = REDUNDANT SELECT n, repeat('x', 800) w FROM numbers; ALTER TABLE old ADD PRIMARY KEY (n)"
    )


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, backups=False) as cluster:
        innodb = {
            "innodb_buffer_pool_size": "128M",
            "innodb_buffer_pool_load_at_startup": "OFF",
            "innodb_read_ahead_threshold": "0",
        }
        cluster.database["server_settings"] = {"shared_buffers": "16MB", "autovacuum": "off"} if POSTGRES else innodb
        db = cluster.start().db
        db.sql("CREATE TABLE numbers (n int PRIMARY KEY); INSERT INTO numbers VALUES " + ",".join(f"({n})" for n in range(ROWS)))
        if POSTGRES:
            db.sql("CREATE TABLE big AS SELECT n, repeat('x', 970) w FROM generate_series(1, 200000) n; CREATE INDEX ON big (n)")
            db.sql("VACUUM (FREEZE, ANALYZE) big")
        else:
            create_innodb_tables(cluster.primary().admin())
        yield cluster


@pytest.fixture
def replica(cluster):
    """A cold replica of a primary that has read the hot rows. Warming is off."""
    cluster.ctl("config", "set", "warming.enabled=false", "warming.max_rate_mb=100")
    cluster.ctl("stop", "--yes")
    for member in cluster.members if POSTGRES else []:
        run("find", member.data / "base", "-size", "+1M", "-exec", "dd", "if={}", "iflag=nocache", "count=0", ";")
    cluster.ctl("start")
    cluster.wait_healthy()
    if POSTGRES:
        cluster.db.sql("SET enable_seqscan = off; SELECT sum(length(w)) FROM big WHERE n BETWEEN 50000 AND 90000")
        cluster.db.sql("SELECT count((SELECT w FROM big WHERE big.n = 50000 + numbers.n * 7919 % 40000)) FROM numbers")
    else:
        cluster.db.sql(";".join([*map(hot_query, KEYS), SECONDARY, "SELECT sum(length(w)) FROM old"]))
    return cluster.members[cluster.primary().number % 3]


def status(cluster, member):
    return json.loads(cluster.ctl("warming", "-o", "json"))["members"][member.number - 1]


def wait_for_pass(cluster, replica):
    wait_for(
        "a pass", lambda: (now := status(cluster, replica))["completed_at_ms"] and now["read_bytes"] and not now["percent"], 60
    )


def pages_read(member, query):
    counter = "SHOW GLOBAL STATUS LIKE 'Innodb_pages_read'"
    before, *_, after = member.admin().lines(f"{counter}; {query}; {counter}")
    return int(after.split()[1]) - int(before.split()[1])


def assert_only_the_hot_rows_are_cached(member):
    if POSTGRES:
        file = member.data / member.admin().sql("SELECT pg_relation_filepath('big')")
        before = int(run("fincore", "-bno", "RES", file))
        member.admin().sql("SET enable_seqscan = off; SELECT sum(length(w)) FROM big WHERE n BETWEEN 50000 AND 90000")
        assert 40e6 < before < 100e6 and int(run("fincore", "-bno", "RES", file)) < 1.1 * before
        return
    # The hot rows of each table have more than 100 pages.
    missed = {name: pages_read(member, hot_query(name)) for name in KEYS} | {"second": pages_read(member, SECONDARY)}
    assert max(missed.values()) < 15, missed
    cold = {name: pages_read(member, f"SELECT sum(length(w)) FROM {table(name)}") for name in KEYS}
    cold |= {index: pages_read(member, f"SELECT sum({column}) FROM second FORCE INDEX ({index})") for index, column in BY_INDEX}
    assert min(cold.values()) > 200, cold


def test_replicas_follow_the_primarys_cache(cluster, replica):
    assert status(cluster, replica)["inactive"] == "disabled"
    cluster.ctl("config", "set", "warming.enabled=true")
    wait_for_pass(cluster, replica)
    assert_only_the_hot_rows_are_cached(replica)
    if POSTGRES:
        assert cluster.db.sql("SELECT count(*) FROM pg_proc WHERE prosrc = 'pg_buffercache_pages'", "postgres") == "0"
    else:
        assert re.search("partly warm.* cannot warm app.old.PRIMARY *$", cluster.ctl("warming"), re.MULTILINE)
        assert cluster.db.sql("SELECT @@innodb_buffer_pool_dump_pct") == "25"


@pytest.mark.engines("mysql", "mariadb")
def test_rows_that_cannot_be_read_are_reported(cluster, replica):
    def rename(old, new):
        cluster.primary().admin().sql(f"SET sql_log_bin = 0; RENAME TABLE {old} TO {new}")

    rename("day", "night")
    try:
        cluster.ctl("config", "set", "warming.enabled=true")
        wait_for("the report", lambda: "of locked, changed or slow tables" in cluster.ctl("warming"), 60)
    finally:
        rename("night", "day")

    def has_read_more():
        now = status(cluster, replica)
        return now["read_bytes"] and not now["missed_bytes"] and now["percent"] is None

    wait_for("a pass with the table's new name", has_read_more, 180)
    assert_only_the_hot_rows_are_cached(replica)


def test_a_switchover_waits_for_its_target(cluster, replica):
    cluster.ctl("config", "set", "warming.enabled=true", "warming.max_rate_mb=4")
    assert f"warming the cache of {replica.name}" in cluster.ctl("switchover", "--yes", "--wait=5s", "--to", replica.name)
    assert_only_the_hot_rows_are_cached(replica)


@pytest.mark.engines("mysql", "mariadb")
def test_a_switchover_does_not_scan_a_warm_target_again(cluster, replica):
    cluster.ctl("config", "set", "warming.enabled=true")
    wait_for_pass(cluster, replica)
    counter = "SHOW GLOBAL STATUS LIKE 'Handler_read_next'"
    before = int(replica.admin().sql(counter).split()[1])
    cluster.ctl("switchover", "--yes", "--to", replica.name)
    assert int(replica.admin().sql(counter).split()[1]) - before < HOT[1] - HOT[0]


def test_a_switchover_proceeds_at_its_deadline(cluster, replica):
    cluster.ctl("config", "set", "warming.enabled=true", "warming.max_rate_mb=1")
    cluster.ctl("switchover", "--yes", "--warm-timeout=1s", "--to", replica.name)
    wait_for_answer("primary", lambda: status(cluster, replica)["inactive"])
    with pytest.raises(AssertionError):
        assert_only_the_hot_rows_are_cached(replica)


def test_config_show_has_the_defaults(cluster):
    cluster.ctl("config", "set", "switchover.warm_timeout_s=61")
    shown = [line for line in cluster.ctl("config", "show").splitlines() if line.startswith("switchover.")]
    assert shown == ["switchover.drain_timeout_ms = 2000", "switchover.keep_sessions = false", "switchover.warm_timeout_s = 61"]


@pytest.mark.parametrize(
    "setting", ["warming.enabled=yes", "warming.max_rate_mb=0", "switchover.drain_timeout_ms=2s", "warming.x=1"]
)
def test_a_bad_setting_is_refused_by_name(cluster, setting):
    assert setting.split("=")[0] in error_of(lambda: cluster.ctl("config", "set", setting))
