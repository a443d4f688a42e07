"""Runs a generated session, and records the server's replies without a driver's conversions."""

import re
import ssl
import struct
from typing import Any

import pymysql
from generator import Execute, Prepare, Script, Step
from machine import POSTGRES
from psycopg.pq import DiagnosticField
from pymysql.constants import COMMAND, SERVER_STATUS
from pymysql.protocol import EOFPacketWrapper, FieldDescriptorPacket, OKPacketWrapper
from session import Session

# PyMySQL would load the system's CAs for each connection.
_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_TLS.check_hostname, _TLS.verify_mode = False, ssl.CERT_NONE


class Closed(Exception):
    """The proxy's retryable error."""


class Replay:
    def __init__(self, port: int, script: Script, number: int) -> None:
        raw: dict[str, Any] = script.options if POSTGRES else {"use_unicode": False, "conv": {}, "ssl": _TLS}
        self.session, self.script, self.number = Session(port, **raw), script, number
        self.results: list[object] = []
        self.closed_for = ""
        self.statement_ids: dict[str, bytes] = {}

    def run_until(self, end: int) -> None:
        for step in self.script.steps[len(self.results) : end]:
            try:
                self.results.append(self.postgres(step) if POSTGRES else self.mysql(step))
            except Closed as error:
                self.closed_for = re.findall(r"regent proxy closed .*\[(\w+)\]", str(error))[0]
                return

    def text(self, sql: str) -> bytes:
        return sql.replace("$me", str(self.number)).encode()

    def postgres(self, step: Step) -> object:
        libpq, results = self.session.driver.pgconn, []
        if isinstance(step, Prepare):
            libpq.send_prepare(step.name.encode(), self.text(step.sql))
        elif isinstance(step, Execute):
            libpq.send_query_prepared(step.name.encode(), list(map(self.text, step.values)))
        else:
            libpq.send_query(self.text(step))
        for result in iter(libpq.get_result, None):
            sqlstate, columns = result.error_field(DiagnosticField.SQLSTATE), range(result.nfields)
            if sqlstate == b"57P01":
                raise Closed(result.error_message)
            rows = [[result.get_value(row, column) for column in columns] for row in range(result.ntuples)]
            results.append((result.status, sqlstate, result.command_status, list(map(result.ftype, columns)), rows))
        return results

    def mysql(self, step: Step) -> object:
        try:
            if isinstance(step, Prepare):
                return self.prepare(step)
            return self.execute(step) if isinstance(step, Execute) else self.query(step)
        except pymysql.Error as error:
            if error.args[0] == 1927:
                raise Closed(error) from error
            return f"error {error.args[0]}"

    def query(self, sql: str) -> object:
        cursor = self.session.driver.cursor()
        cursor.execute(self.text(sql))
        results: list[object] = []
        while not results or cursor.nextset():
            results.append((cursor.rowcount, [column[1] for column in cursor.description or ()], repr(cursor.fetchall())))
        return results

    def prepare(self, step: Prepare) -> object:
        """PyMySQL has no binary protocol."""
        driver = self.session.driver
        driver._execute_command(COMMAND.COM_STMT_PREPARE, self.text(step.sql))
        self.statement_ids[step.name], columns = struct.unpack_from("<x4sH", driver._read_packet().get_all_data())
        return self.column_types(columns) if columns else []

    def column_types(self, count: int) -> list[int]:
        types = [self.session.driver._read_packet(FieldDescriptorPacket).type_code for _ in range(count)]
        assert self.session.driver._read_packet().is_eof_packet()
        return types

    def execute(self, step: Execute) -> object:
        driver, status = self.session.driver, SERVER_STATUS.SERVER_MORE_RESULTS_EXISTS
        driver._execute_command(COMMAND.COM_STMT_EXECUTE, struct.pack("<4sBI", self.statement_ids.get(step.name, b""), 0, 1))
        results: list[object] = []
        while status & SERVER_STATUS.SERVER_MORE_RESULTS_EXISTS:
            if (packet := driver._read_packet()).is_ok_packet():
                results.append((ok := OKPacketWrapper(packet)).affected_rows)
                status = ok.server_status
                continue
            results.append(self.column_types(packet.read_length_encoded_integer()))
            while not (packet := driver._read_packet()).is_eof_packet():
                results.append(packet.get_all_data())
            status = EOFPacketWrapper(packet).server_status
        return results
