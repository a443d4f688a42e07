"""A client's session through psycopg or PyMySQL, and what it sees of a switchover."""

import ctypes
import socket
import ssl
import struct
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

import psycopg
import pymysql
import pytest
from commands import wait_for
from machine import PASSWORD, POSTGRES
from proxy import Proxy

ERRORS = (psycopg.Error, pymysql.Error)
SERVER_PORT = "inet_server_port()" if POSTGRES else "@@port"
SERVER_ID = "pg_backend_pid()" if POSTGRES else "CONNECTION_ID()"
SLEEP = "pg_sleep" if POSTGRES else "SLEEP"
LOCK = "SELECT pg_try_advisory_lock({})" if POSTGRES else "SELECT GET_LOCK('{}', 0)"
UNLOCK = "SELECT pg_advisory_unlock({})" if POSTGRES else "SELECT RELEASE_LOCK('{}')"
SET_TENANT = "SET app.tenant = 'a'" if POSTGRES else "SET @tenant = 'a'"
TENANT = "current_setting('app.tenant', true)" if POSTGRES else "@tenant"

# Creating a context for each session would take most of its login.
_UNVERIFIED_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_UNVERIFIED_TLS.check_hostname, _UNVERIFIED_TLS.verify_mode = False, ssl.CERT_NONE

background = ThreadPoolExecutor(32).submit


class Session:
    def __init__(self, port: int, *setup: str, tls: bool = True, **options: object) -> None:
        login: dict[str, Any] = {"host": "127.0.0.1", "port": port, "user": "app", "password": PASSWORD, "autocommit": True}
        self.driver: Any
        if POSTGRES:
            login |= {"dbname": "app", "sslmode": "require" if tls else "disable", "prepare_threshold": None, **options}
            self.driver = psycopg.connect(connect_timeout=60, **login)
        else:
            login |= {"database": "app", "ssl": _UNVERIFIED_TLS, "ssl_disabled": not tls, "local_infile": True}
            login |= {"client_flag": pymysql.constants.CLIENT.MULTI_STATEMENTS, "read_timeout": 60, "write_timeout": 60}
            self.driver = pymysql.connect(**login | options)
        self.first_id = int(self.value(SERVER_ID))
        for statement in setup:
            self.sql(statement)

    def sql(self, text: str, *parameters: object) -> list[tuple[Any, ...]]:
        def execute() -> list[tuple[Any, ...]]:
            with self.driver.cursor() as cursor:
                cursor.execute(text, parameters or None)
                return list(cursor.fetchall()) if cursor.description else []

        # psycopg has no read timeout.
        return background(execute).result(90)

    def value(self, expression: str) -> Any:  # noqa: ANN401
        return self.sql(f"SELECT {expression} LIMIT 1")[0][0]

    def close(self) -> None:
        with suppress(*ERRORS):
            self.driver.close()

    def fileno(self) -> int:
        return int((self.driver if POSTGRES else self.driver._sock).fileno())

    def drop_incoming_packets(self) -> None:
        """The kernel then acknowledges nothing, like a host that has lost power."""
        so_attach_filter, return_zero = 26, ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
        with socket.fromfd(self.fileno(), socket.AF_INET, socket.SOCK_STREAM) as same:
            same.setsockopt(socket.SOL_SOCKET, so_attach_filter, struct.pack("HP", 1, ctypes.addressof(return_zero)))

    def send(self, text: str) -> None:
        """Sends a query, and leaves its reply unread."""
        if POSTGRES:
            self.driver.pgconn.send_query(text.encode())
        else:
            self.driver._execute_command(pymysql.constants.COMMAND.COM_QUERY, text)

    def receive(self) -> bytes:
        """The first value of that reply."""
        if POSTGRES:
            return bytes(self.driver.pgconn.get_result().get_value(0, 0))
        self.driver._read_query_result()
        return str(self.driver._result.rows[0][0]).encode()

    def start_sleeping(self, observer: "Session", template: str = "SELECT {}") -> Future[list[tuple[Any, ...]]]:
        """Returns once the server runs a statement that takes ten minutes."""
        sleeping = (
            "pg_stat_activity WHERE wait_event = 'PgSleep' AND pid"
            if POSTGRES
            else "information_schema.processlist WHERE state = 'User sleep' AND id"
        )
        query = f"count(*) FROM {sleeping} = {self.value(SERVER_ID)}"
        running = background(self.sql, template.format(f"{SLEEP}(600)"))
        wait_for("the statement to start", lambda: observer.value(query), seconds=30, pause=0.02)
        return running


@contextmanager
def closed_for(reason: str, detail: str = "") -> Iterator[None]:
    """Expects the proxy's retryable error."""
    with pytest.raises(ERRORS, match=rf"{detail}\[({reason})\]") as raised:
        yield
    error = raised.value
    assert error.sqlstate == "57P01" if isinstance(error, psycopg.Error) else error.args[0] == 1927


@contextmanager
def outcome_unknown() -> Iterator[None]:
    """Expects a broken connection, without the proxy's promise that the request did not run."""
    with pytest.raises((psycopg.OperationalError, pymysql.OperationalError)) as raised:
        yield
    assert "regent" not in str(raised.value).lower()


def begin_drain(proxy: Proxy, switch: Callable[[], object]) -> tuple[Future[object], Future[int]]:
    """Starts `switch`, and returns it with a request that the proxy holds. An open transaction must keep the drain going."""
    session, held, answered = Session(proxy.port, SET_TENANT), threading.Event(), [time.monotonic()]

    def keep_asking() -> int:
        while not held.wait(0.02):
            assert session.value(TENANT) == "a"
            answered.append(time.monotonic())
        assert session.value(TENANT) == "a"
        return int(session.value(SERVER_PORT))

    def is_held() -> bool:
        # The first half of a drain releases the session again.
        return time.monotonic() - answered[-1] > 0.25 and proxy.metric("held_sessions") > 0

    request, switching = background(keep_asking), background(switch)
    try:
        wait_for("a held session", lambda: is_held() or request.done(), seconds=90, pause=0.02)
    finally:
        held.set()
    return switching, request
