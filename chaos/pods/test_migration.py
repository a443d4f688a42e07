"""Online migration from a server in a pod to a new cluster."""

import pytest
from commands import Failed, step, wait_for, wait_for_success
from kubernetes import ENGINE, POSTGRES, PROD, install_regent
from statefulset import COUNT_ORDERS, SERVER_PORT
from unmanaged import DATA, OPTIONS, Unmanaged


def source_server():
    options = {"postgres": ["-c", "wal_keep_size=1GB"], "mariadb": ["--log-bin", "--binlog-format=ROW"], "mysql": OPTIONS}
    old = Unmanaged("old").create(options[ENGINE], servers=1)
    old.load_three_orders()
    if POSTGRES:
        rule = f"echo 'host replication all all scram-sha-256' >>{DATA}/pg_hba.conf"
        PROD.kubectl("exec", "old-0", "-c", "db", "--", "sh", "-c", rule)
        old.superuser("SELECT pg_reload_conf(); CREATE ROLE mover SUPERUSER LOGIN PASSWORD 'mover-secret'")
    else:
        old.superuser("CREATE USER mover@'%' IDENTIFIED BY 'mover-secret'; GRANT ALL ON *.* TO mover@'%' WITH GRANT OPTION")
    return old


def reports_missing_secret():
    logs = (PROD.kubectl("logs", "new-0", "-c", "regent-agent", *which) for which in ([], ["--previous"]))
    return any("lacks the key `from`" in log for log in logs)


def test_cutover():
    install_regent()
    PROD.create()
    old = source_server()
    new = Unmanaged("new").create(inject={"regent.dev/move-in-secret": "mover", "regent.dev/first-id": "101"})
    wait_for("the agent to report the missing Secret", reports_missing_secret, 120, pause=1)
    source = {"from": f"old-0.old.prod.svc:{SERVER_PORT}", "login": "mover", "password": "mover-secret"}
    PROD.apply("v1", "Secret", "mover", stringData=source)
    new.wait_for_orders(3, SERVER_PORT)
    new.scale(3)
    # The source counts as a member until the cutover.
    new.wait_for_members(4)
    step("three members replicate from the source")

    old.sql("INSERT INTO orders VALUES (4)", port=SERVER_PORT)
    new.ctl("take-over", "--yes")
    wait_for_success("a write", lambda: new.sql("INSERT INTO orders VALUES (5)"), 60)
    assert new.sql(COUNT_ORDERS) == "5"
    with pytest.raises(Failed):
        old.sql("INSERT INTO orders VALUES (9)", port=SERVER_PORT)
    step("cut over")

    PROD.kubectl("delete", "secret/mover", "pod/new-0")
    new.wait_for_members(3)
    assert new.sql(COUNT_ORDERS) == "5"
    step("a pod has restarted without the Secret")
