"""Every kind of secret has a marker, which must appear in no log, argument, journal or reply while the servers log everything."""

import re
from contextlib import suppress
from pathlib import Path

from cluster import SECRET, Cluster
from commands import error_of, wait_for, wait_for_success
from machine import ENGINE, PASSWORD, POSTGRES
from operating import replicas, wait_in_sync
from test_privileges_replies import OTHERS, STATUS, get
from workload import repeating

VERBOSE = {
    "postgres": {"log_statement": "all", "log_min_duration_sample": "0", "log_transaction_sample_rate": "1"}
    | {"shared_preload_libraries": "auto_explain", "auto_explain.log_min_duration": "0"},
    "mysql": {"general_log": "ON", "log_raw": "ON", "slow_query_log": "ON", "long_query_time": "0"},
    "mariadb": {"general_log": "ON", "slow_query_log": "ON", "long_query_time": "0"},
}[ENGINE]
PARAMETER = "archive_command" if POSTGRES else "report_password"
PATHS = [*STATUS, *OTHERS, "/logs?source=server", "/configuration", "/parameters", "/operations", "/notifications"]


def arguments():
    found = set()
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            found.add(file.read_bytes().decode(errors="replace"))
    return found


def set_secret(cluster, key, value, *more):
    (file := cluster.home / "value").write_text(value)
    return cluster.ctl("config", "set", *more, "--from-file", f"{key}={file}", f"--admin-password-file={cluster.home / 'admin'}")


def configure_secrets(cluster):
    set_secret(cluster, f"parameters.{PARAMETER}", "true MARKER-former")
    set_secret(cluster, f"parameters.{PARAMETER} ", 'true MARKER-"current"\\')
    set_secret(cluster, "notifications.chat.url", "http://127.0.0.1:9/MARKER-url", "notifications.chat.format=slack")
    if POSTGRES:
        assert error_of(lambda: set_secret(cluster, "client_rules", "host all all all ldap ldapbindpasswd=two MARKER-words"))
    cluster.ctl("restart", "--yes")
    in_file = f"SELECT setting FROM pg_file_settings WHERE name = '{PARAMETER}' AND applied"
    assert cluster.db.sql(in_file if POSTGRES else f"SELECT @@{PARAMETER}") == 'true MARKER-"current"\\'


def operate(cluster):
    cluster.db.sql("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)")
    cluster.ctl("verify", "--wait", "3m")
    cluster.restore(f"--at={cluster.archived()}", "--only=app.orders")
    cluster.ctl("switchover", "--yes")
    wait_in_sync(cluster)
    cluster.ctl("reinit", replicas(cluster)[0].name, "--yes", "--force")
    wait_in_sync(cluster)
    (cluster.home / "app").write_text("MARKER-application")
    cluster.ctl("passwords", "change", "app", "--file", str(cluster.home / "app"), "--yes")


def rotate(cluster):
    """Returns the new passwords."""
    files = [cluster.home / name for name in ("admin", "replication")]
    cluster.ctl("passwords", "rotate", "--yes", *(f"--file={file}" for file in files))
    old_login = cluster.primary().admin()
    wait_for("the rotation", lambda: error_of(lambda: old_login.sql("SELECT 1")), 120)
    wait_for_success("the replicas", lambda: wait_in_sync(cluster))
    return [file.read_text().split()[0] for file in files]


def records(cluster):
    """By their place: the logs, the journals and the replies of the API."""
    for member in cluster.members:
        journal = filter(Path.is_file, (member.home / "agent/journal").rglob("*"))
        for file in [member.home / "log", *member.data.glob("*.log"), *journal]:
            yield str(file), file.read_text(errors="replace")
        for path in PATHS:
            yield f"{member.name} {path}", get(member, path, PASSWORD)


def test_no_secret_is_logged_passed_as_an_argument_or_returned():
    with Cluster(3) as cluster:
        for name in ("admin", "replication"):
            cluster.database[f"{name}_password_file"] = cluster.home / name
            (cluster.home / name).write_text(Path(SECRET).read_text())
        cluster.database["server_settings"], cluster.config["verify_percent"], seen = (VERBOSE, 50, set())
        with repeating(lambda: seen.update(arguments()), lambda: 0.05):
            cluster.start().wait_for_base()
            configure_secrets(cluster)
            operate(cluster)
            secret = re.compile("|".join(map(re.escape, ["MARKER-", PASSWORD, *rotate(cluster)])))
        texts = dict(records(cluster)) | {"arguments": "\n".join(seen)}
        assert any("CREATE TABLE orders" in text for text in texts.values()), "the servers log their statements"
        lines = [(place, line) for place, text in texts.items() for line in text.splitlines()]
        assert [(place, line[max(0, at.start() - 150) : at.end()]) for place, line in lines if (at := secret.search(line))] == []
