//! Tracks a MySQL or MariaDB session, and translates statement and connection IDs.
//!
//! It passes one command at a time, as the server runs them. Pipelined commands wait in the input buffer.

use std::sync::LazyLock;

use bytes::{Buf as _, BytesMut};
use mysql_common::constants::{CapabilityFlags, MAX_PAYLOAD_LEN, StatusFlags};
use mysql_common::io::ParseBuf;
use regex::bytes::Regex;

use super::effects::{Effect, Effects};
use super::handshake::{Greeting, HandshakeResponse};
use super::kill::Resolver;
use super::ledger::{Ledger, Outcome};
use super::reply::{PEEK_LEN, Packet, Reply, Status};
use super::wire::command::*;
use super::wire::{self, HEADER_LEN};
use crate::error::Cause;
use crate::tracker::{Gate, HEAD_MAX, Phase, Tracker, Window, forward, is_begin};

/// The byte range of the ID in a command, or in the reply to a prepare.
const ID_RANGE: std::ops::Range<usize> = 1..5;

/// Matches an additional statement that may change session state, in a query that is too long for the lexer.
static FURTHER_STATEMENT: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?i-u);\s*(?:/\*|--\s|#|(?:lock|flush|backup|handler|prepare|execute|call|use|set|rename|alter)\s)")
        .expect("a valid pattern")
});

#[derive(Default)]
pub struct MysqlTracker {
    pub(super) deprecate_eof: bool,
    pub(super) resolve_id: Option<Resolver>,
    pub(super) ledger: Ledger,
    /// The last `COM_SET_OPTION`.
    pub(super) last_set_option: Option<Vec<u8>>,
    multi_statements: bool,
    user: Vec<u8>,
    has_changed_user: bool,
    requests: Frames,
    replies: Frames,
    long_query: Option<Window>,
    next_input: NextInput,
    command: Command,
    reply: Reply,
    status: StatusFlags,
    /// Set once the client quits, or starts a binlog dump or a clone. The session then stays in this phase, and its bytes are
    /// forwarded without parsing.
    final_phase: Option<Phase>,
    /// Counts the follow-up requests, such as `SHOW WARNINGS`, that were let through while a switchover held other requests back.
    /// They read the previous statement's result, which only the old primary has.
    follow_ups: u8,
}

/// The framing state of one direction.
#[derive(Default)]
struct Frames {
    remaining: usize,
    /// The next packet continues the same message.
    continues: bool,
}

/// What the client sends next.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum NextInput {
    #[default]
    Command,
    File,
    AuthResponse,
}

/// The command that the server is running.
#[derive(Default)]
struct Command {
    code: u8,
    /// The payload, if it is needed to apply the command's effect.
    request: Option<Vec<u8>>,
    statement: Option<u32>,
    effects: Effects,
    outcome: Outcome,
}

impl Frames {
    fn begin(&mut self, length: usize) {
        (self.remaining, self.continues) = (HEADER_LEN + length, length == MAX_PAYLOAD_LEN);
    }

    fn is_between_messages(&self) -> bool {
        self.remaining == 0 && !self.continues
    }
}

impl MysqlTracker {
    pub(super) fn new(handshake: &HandshakeResponse, greeting: &Greeting, ok: &[u8]) -> Result<Self, Cause> {
        Ok(Self {
            deprecate_eof: (handshake.flags & greeting.flags()).contains(CapabilityFlags::CLIENT_DEPRECATE_EOF),
            multi_statements: handshake.flags.contains(CapabilityFlags::CLIENT_MULTI_STATEMENTS),
            ledger: Ledger::new(greeting.is_mariadb(), Some(handshake.database.clone())),
            user: handshake.user.clone(),
            status: Status::parse(ok).ok_or(Cause::Protocol)?.flags,
            ..Self::default()
        })
    }

    pub(super) fn session_move_blocker(&self) -> Option<Cause> {
        if self.has_changed_user { Some(Cause::Login) } else { self.ledger.session_move_blocker() }
    }

    pub(super) fn begins_transaction(&self, payload: &[u8]) -> bool {
        let is_implicit = !self.status.contains(StatusFlags::SERVER_STATUS_AUTOCOMMIT);
        match payload {
            [COM_QUERY, sql @ ..] => {
                is_begin(sql) || (is_implicit && !sql.get(..4).is_some_and(|verb| verb.eq_ignore_ascii_case(b"set ")))
            }
            [COM_STMT_EXECUTE | COM_STMT_BULK_EXECUTE, ..] => is_implicit,
            _ => false,
        }
    }

    /// Starts the command at the front of `input`. Returns false if it has to wait.
    fn start_command(&mut self, input: &mut BytesMut, output: &mut BytesMut, length: usize, gate: Gate) -> Result<bool, Cause> {
        if !self.reply.is_complete() || !self.replies.is_between_messages() {
            return Ok(false);
        }
        if input[HEADER_LEN - 1] != 0 {
            return Err(Cause::Protocol);
        }
        let Some(head) = input.get_mut(HEADER_LEN..HEAD_MAX.min(HEADER_LEN + length)) else { return Ok(false) };
        let command = self.read_command(head, head.len() == length).ok_or(Cause::Protocol)?;
        let needs_no_reply = matches!(command.code, COM_QUIT | COM_STMT_CLOSE);
        if !needs_no_reply && !gate.admits(self.phase(), &mut self.follow_ups, || command.effects.results_read != 0) {
            return Ok(false);
        }
        if command.code != COM_STMT_PREPARE {
            self.ledger.check_lost_results(&command.effects)?;
        }
        let (reply, head_length) = (Reply::for_request(head, self.deprecate_eof), head.len());
        if let Some(rewritten) = self.translate_ids(&command, head) {
            let rest = length - head_length;
            // Refuse a command that needs several packets: splitting it anew would change the reply's sequence numbers.
            if length.max(rewritten.len() + rest) >= MAX_PAYLOAD_LEN {
                return Err(Cause::PreparedStatement);
            }
            wire::write_header(0, rewritten.len() + rest, output);
            output.extend_from_slice(&rewritten);
            input.advance(HEADER_LEN + head_length);
            self.requests.remaining = rest;
        } else {
            self.requests.begin(length);
        }
        match command.code {
            COM_QUIT => self.final_phase = Some(Phase::Quitting),
            COM_BINLOG_DUMP | COM_BINLOG_DUMP_GTID | COM_CLONE => self.final_phase = Some(Phase::Replication),
            COM_STMT_PREPARE => self.ledger.statements.last_prepared = None,
            COM_QUERY if head_length < length && self.multi_statements => self.long_query = Some(Window::default()),
            _ => {}
        }
        (self.command, self.reply) = (command, reply);
        Ok(true)
    }

    fn read_command(&mut self, head: &[u8], is_whole: bool) -> Option<Command> {
        let (&code, body) = head.split_first()?;
        let mut command = Command { code, ..Command::default() };
        match code {
            COM_QUERY | COM_STMT_PREPARE => {
                command.effects = Effects::of(body, !self.status.contains(StatusFlags::SERVER_STATUS_NO_BACKSLASH_ESCAPES));
                command.effects.names.is_incomplete |= !is_whole;
                self.ledger.include_executed(&mut command.effects);
            }
            COM_STMT_EXECUTE
            | COM_STMT_BULK_EXECUTE
            | COM_STMT_FETCH
            | COM_STMT_RESET
            | COM_STMT_CLOSE
            | COM_STMT_SEND_LONG_DATA => {
                let id = *command.statement.insert(self.ledger.statements.resolve_id(head.get(ID_RANGE)?.get_u32_le()));
                if let (COM_STMT_EXECUTE | COM_STMT_BULK_EXECUTE, Some(statement)) = (code, self.ledger.statements.get(id)) {
                    command.effects = statement.effects.clone();
                }
            }
            _ => {}
        }
        let needs_payload = matches!(
            (code, &command.effects.list[..]),
            (COM_STMT_PREPARE | COM_INIT_DB | COM_SET_OPTION | COM_CHANGE_USER, _) | (COM_QUERY, [Effect::Prepare { .. }])
        );
        command.request = (needs_payload && is_whole).then(|| head.to_vec());
        Some(command)
    }

    /// Replaces the proxy-assigned statement or connection ID in `head`, the start of the command's payload, with the server's
    /// ID. Edits `head` in place, or returns a replacement if the length may change.
    fn translate_ids(&mut self, command: &Command, head: &mut [u8]) -> Option<Vec<u8>> {
        match (command.code, command.statement, &command.effects.list[..]) {
            (code, Some(id), _) => {
                let statement = self.ledger.statements.get(id);
                // Send 0 for an unknown ID. No statement has that ID, so the server returns the error.
                head[ID_RANGE]
                    .copy_from_slice(&statement.as_ref().map_or(0, |statement| statement.server_statement_id).to_le_bytes());
                let statement = statement?;
                statement.has_long_data = code == COM_STMT_SEND_LONG_DATA || (statement.has_long_data && code == COM_STMT_FETCH);
                let rewritten = statement.bind_types(head);
                if code == COM_STMT_CLOSE {
                    self.ledger.statements.close(id);
                }
                rewritten
            }
            (COM_PROCESS_KILL, ..) => {
                let id = self.resolve_id.as_ref()?(head.get(ID_RANGE)?.get_u32_le())?;
                head[ID_RANGE].copy_from_slice(&id.to_le_bytes());
                None
            }
            (COM_QUERY, _, [Effect::Kill { query_only, id }]) if command.effects.statements == 1 => {
                let sql =
                    format!("KILL {} {}", if *query_only { "QUERY" } else { "CONNECTION" }, self.resolve_id.as_ref()?(*id)?);
                Some([&[COM_QUERY], sql.as_bytes()].concat())
            }
            _ => None,
        }
    }

    fn read_reply(&mut self, head: &mut [u8], length: usize) -> Result<(), Cause> {
        let command = &mut self.command;
        match self.reply.step(head, length).ok_or(Cause::Protocol)? {
            Packet::Status(status) => (self.status, command.outcome.warnings) = (status.flags, status.warnings),
            Packet::Error(code) => {
                command.outcome.error = Some(code);
                // An error has no status flags. Without autocommit the statement may have begun a transaction, so assume it did.
                if !self.status.contains(StatusFlags::SERVER_STATUS_AUTOCOMMIT) {
                    self.status |= StatusFlags::SERVER_STATUS_IN_TRANS;
                }
            }
            Packet::Row => command.outcome.returned_zero = head == b"\x010" || head.iter().all(|byte| *byte == 0),
            Packet::Prepared(prepared) => {
                let (effects, Ledger { statements, context, .. }) = (std::mem::take(&mut command.effects), &mut self.ledger);
                let id = statements.prepare(
                    prepared.statement_id(),
                    prepared.num_params(),
                    command.request.as_deref(),
                    effects,
                    context,
                );
                head[ID_RANGE].copy_from_slice(&id.to_le_bytes());
            }
            Packet::FileRequest => self.next_input = NextInput::File,
            Packet::Challenge => self.next_input = NextInput::AuthResponse,
            Packet::Column | Packet::Other => {}
        }
        if self.reply.is_complete() {
            self.finish_command();
        }
        Ok(())
    }

    fn finish_command(&mut self) {
        let Command { code, request, statement, effects, outcome } = std::mem::take(&mut self.command);
        let succeeded = outcome.error.is_none();
        if let Some(statement) = statement.and_then(|id| self.ledger.statements.get(id)).filter(|_| succeeded) {
            statement.has_cursor = (self.reply.may_open_cursor || code == COM_STMT_FETCH)
                && self.status.contains(StatusFlags::SERVER_STATUS_CURSOR_EXISTS)
                && !self.status.contains(StatusFlags::SERVER_STATUS_LAST_ROW_SENT);
        }
        match code {
            COM_QUERY | COM_STMT_EXECUTE | COM_STMT_BULK_EXECUTE => self.ledger.apply(effects, outcome, request.as_deref()),
            COM_INIT_DB if succeeded => self.ledger.context.database = request.map(|request| request[1..].to_vec()),
            COM_SET_OPTION if succeeded => (self.last_set_option, self.multi_statements) = (request, true),
            COM_RESET_CONNECTION if succeeded => self.reset(self.ledger.context.database.clone()),
            COM_CHANGE_USER => {
                let mut fields = ParseBuf(request.as_ref().map_or(&[], |request| &request[1..]));
                self.has_changed_user = !succeeded || fields.eat_null_str() != self.user;
                self.reset(fields.checked_eat_u8_str().map(|_auth| fields.eat_null_str().to_vec()));
            }
            _ => {}
        }
        if succeeded && self.status.contains(StatusFlags::SERVER_STATUS_IN_TRANS) {
            self.ledger.on_transaction_start();
        }
    }

    fn reset(&mut self, database: Option<Vec<u8>>) {
        let statements = self.ledger.statements.cleared();
        self.ledger = Ledger::new(self.ledger.is_mariadb, database);
        self.ledger.statements = statements;
    }
}

impl Tracker for MysqlTracker {
    fn forward_client_data(&mut self, input: &mut BytesMut, output: &mut BytesMut, gate: Gate) -> Result<(), Cause> {
        while !input.is_empty() {
            if self.final_phase.is_some() {
                self.requests.remaining = input.len();
            } else if self.requests.remaining == 0 {
                let Some(length) = wire::payload_length(input) else { break };
                if self.requests.continues {
                    self.requests.begin(length);
                } else if self.next_input != NextInput::Command {
                    // An empty packet ends a file.
                    self.next_input =
                        if self.next_input == NextInput::File && length > 0 { NextInput::File } else { NextInput::Command };
                    self.requests.begin(length);
                } else if !self.start_command(input, output, length, gate)? {
                    break;
                }
            }
            let piece = forward(&mut self.requests.remaining, input, output);
            if let Some(window) = &mut self.long_query {
                if FURTHER_STATEMENT.is_match(window.slide(piece)) {
                    self.ledger.unmovable = Some(Cause::UnknownState);
                }
                self.long_query.take_if(|_| self.requests.is_between_messages());
            }
        }
        Ok(())
    }

    fn forward_server_data(&mut self, input: &mut BytesMut, output: &mut BytesMut) -> Result<(), Cause> {
        while !input.is_empty() {
            if self.final_phase.is_some() {
                self.replies.remaining = input.len();
            } else if self.replies.remaining == 0 {
                let Some(length) = wire::payload_length(input) else { break };
                if !self.replies.continues {
                    let Some(head) = input.get_mut(HEADER_LEN..HEADER_LEN + length.min(PEEK_LEN)) else { break };
                    self.read_reply(head, length)?;
                }
                self.replies.begin(length);
            }
            forward(&mut self.replies.remaining, input, output);
        }
        Ok(())
    }

    fn phase(&self) -> Phase {
        let at_boundary =
            self.requests.is_between_messages() && self.replies.is_between_messages() && self.next_input == NextInput::Command;
        match self.final_phase {
            Some(phase) => phase,
            None if !at_boundary || !self.reply.is_complete() => Phase::Busy,
            None if self.status.contains(StatusFlags::SERVER_STATUS_IN_TRANS) || self.ledger.transaction_follows => {
                Phase::InTransaction
            }
            None => Phase::Idle,
        }
    }

    fn expects_follow_up(&self) -> bool {
        self.ledger.expects_follow_up()
    }
}

#[cfg(test)]
mod tests;
