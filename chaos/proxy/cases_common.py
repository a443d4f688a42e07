"""The session cases of every engine."""

from cases import Stage, Steps, case, closes, moves
from machine import POSTGRES
from session import LOCK, SET_TENANT, TENANT, UNLOCK

moves("released_lock", [LOCK.format(1), UNLOCK.format(1)], "SELECT 1")
moves(
    "dropped_temporary_table", ["CREATE TEMPORARY TABLE t (n int)", f"DROP {'' if POSTGRES else 'TEMPORARY'} TABLE t"], "SELECT 1"
)
moves(
    "keywords_in_text", ["SELECT 'LISTEN x; LOCK TABLES t; CREATE TEMPORARY TABLE t' /* LOAD 'x'; HANDLER t OPEN */"], "SELECT 1"
)
moves("no_state_of_other_sessions", [], f"SELECT {TENANT}", None)
moves("tls_only_account", [], "SELECT current_user", user="tls_only")
closes("lock", LOCK.format(2))
closes("lock/taken_twice", LOCK.format(3), LOCK.format(3), UNLOCK.format(3))
closes("temporary_table", "CREATE TEMPORARY TABLE t (n int)")


@case
def idle_through_both_switchovers(stage: Stage) -> Steps:
    session = stage.connect(SET_TENANT)
    yield
    yield
    assert session.value(TENANT) == "a"


@case
def state_changes_between_moves(stage: Stage) -> Steps:
    session = stage.connect(SET_TENANT, "SET ROLE reader")
    yield
    session.sql(SET_TENANT.replace("'a'", "'b'") + "; SET ROLE NONE")
    query = f"SELECT {TENANT}, {'current_user' if POSTGRES else 'CURRENT_ROLE()'}"
    expected = session.sql(query)
    yield
    assert session.sql(query) == expected


@case
def verified_certificate(stage: Stage) -> Steps:
    if POSTGRES:
        session = stage.connect(sslmode="verify-full", sslrootcert=str(stage.ca), channel_binding="require")
    else:
        session = stage.connect(ssl={"ca": str(stage.ca), "check_hostname": True})
    yield from stage.keeps(session, lambda: session.value("current_user"))


@case
def open_transaction_is_rolled_back(stage: Stage) -> Steps:
    yield from stage.closes(stage.connect("BEGIN", "INSERT INTO log VALUES (1)"), "transaction", request="COMMIT")
    assert stage.connect().value("count(*) FROM log WHERE n = 1") == 0


@case
def changed_password(stage: Stage) -> Steps:
    session = stage.connect(user="rotated")
    stage.cluster.db.sql(f"ALTER USER rotated {'PASSWORD' if POSTGRES else 'IDENTIFIED BY'} 'another-password'")
    yield from stage.closes(session, "restore_failed", listed=False, request="INSERT INTO log VALUES (2)")
    assert stage.connect(user="rotated", password="another-password").value("count(*) FROM log WHERE n = 2") == 0


@case
def revoked_role(stage: Stage) -> Steps:
    session = stage.connect("SET ROLE revoked")
    stage.cluster.db.sql("REVOKE revoked FROM app")
    yield from stage.closes(session, "restore_failed", listed=False)


@case
def messages_over_16_mib(stage: Stage) -> Steps:
    session = stage.connect()
    yield
    # On MySQL, the first request and the second row fill a packet exactly, so an empty packet follows.
    for size in (2**24 - 16, 2**24 - 5, 17 << 20):
        assert session.sql("SELECT %s AS x", "x" * size) == [("x" * size,)], size
    yield
    assert session.value("1") == 1
