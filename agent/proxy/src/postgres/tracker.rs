//! Tracks a PostgreSQL session without modifying its messages. Only [`super::deferred`] and
//! [`PostgresTracker::end_preparation`] add any.
//!
//! The server answers each `Query`, `FunctionCall` and `Sync` with one `ReadyForQuery`. A session can move to a new primary only
//! when all are answered, so overcounting is safe: it only prevents the move.

use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf as _, BytesMut};
use postgres_protocol::message::backend as reply;

use super::custom_settings::{Access, ReadableSettings};
use super::deferred::Deferred;
use super::ledger::Ledger;
use super::parse_context::group_of;
use super::scan::{Findings, deallocated_name, dotted_names};
use super::startup::Startup;
use super::wire::{
    HEADER_LEN, Parameters, SEQUENCE_VALUE_UNDEFINED, error_field, header, request, split_string, sqlstate, statement_name,
    used_statement, write,
};
use crate::error::Cause;
use crate::tracker::{Gate, HEAD_MAX, Phase, Tracker, Window, forward, is_begin};

/// The proxy discards its copy of an unnamed statement above this size once the client has bound it. Drivers parse the unnamed
/// statement again for each use.
const UNNAMED_STATEMENT_BYTES_MAX: usize = 8 << 10;

#[derive(Default)]
pub struct PostgresTracker {
    /// What is left of the current message in each direction.
    request_bytes_left: usize,
    reply_bytes_left: usize,
    long_statement: Option<Window>,
    unanswered_requests: usize,
    /// Messages of the extended protocol have been sent since the last `Sync`.
    has_unsynced_messages: bool,
    /// One of the unsynced messages is an `Execute`.
    has_executed: bool,
    /// The unsynced messages only prepare, describe or close.
    has_only_prepared: bool,
    /// The next `ReadyForQuery` answers the proxy's own `Sync`.
    awaits_own_sync: bool,
    in_transaction: bool,
    copy: CopyIn,
    /// Once set, `phase()` returns this, regardless of pending requests and the transaction state.
    final_phase: Option<Phase>,
    /// Counts the requests that passed while a switchover held new ones back, because they read a sequence's last value.
    follow_ups: u8,
    /// The last `Parse` message for the unnamed statement. The proxy keeps it because `pg_prepared_statements` omits that
    /// statement.
    unnamed_parse: Vec<u8>,
    /// The client may still rely on an unnamed statement that was not restored on the new server.
    lost_unnamed: bool,
    unconfirmed_parses: usize,
    /// Part of the running request may be committed even if it fails.
    may_have_committed: bool,
    /// The last statement, apart from a driver's cleanup, was an `INSERT`.
    has_inserted: bool,
    /// The statement that the running query deallocates.
    deallocating: Option<Vec<u8>>,
    pub(super) deferred: Deferred,
    /// What the last move knew of the database: the setting groups that its functions assign, and whether it has domains.
    pub(super) parse_hazards: (u8, bool),
    pub(super) ledger: Ledger,
    pub(super) parameters: Parameters,
    pub(super) unmovable: Option<Cause>,
}

/// Tracks `COPY FROM STDIN`. The server ignores a `Sync` during the copy, so it must not count as an unanswered request. libpq
/// sends such a `Sync` before it learns that the statement is a `COPY`.
#[derive(Default)]
struct CopyIn {
    active: bool,
    syncs_since_execute: usize,
    /// The client did not wait for `CopyInResponse`, so its `Sync` may come after the data.
    sent_early: bool,
}

impl PostgresTracker {
    pub(super) fn new(startup: &Startup) -> Self {
        let mut tracker = Self { final_phase: startup.is_replication.then_some(Phase::Replication), ..Self::default() };
        dotted_names(&startup.packet).for_each(|name| tracker.ledger.names.add(Access::Write, name));
        tracker
    }

    /// The whole `Parse` message of the unnamed statement, or an empty slice if the proxy has kept none.
    pub(super) fn unnamed_statement(&self) -> &[u8] {
        &self.unnamed_parse
    }

    pub(super) fn on_moved(&mut self, has_unnamed: bool, readable: Option<&ReadableSettings>) {
        if !has_unnamed {
            (self.lost_unnamed, self.unnamed_parse) = (true, Vec::new());
        }
        self.ledger.on_moved(readable);
    }

    /// Sends the `Sync` that a driver such as asyncpg omits after preparing a statement. Without it the session would never become
    /// idle. Nothing has run and no portal is bound, so it only releases the locks that parsing took.
    pub(super) fn end_preparation(&mut self, output: &mut BytesMut) {
        let is_answered = self.unanswered_requests == 0 && self.deferred.is_answered() && self.reply_bytes_left == 0;
        if self.has_only_prepared && is_answered && self.request_bytes_left == 0 {
            write(request::SYNC, &[], output);
            self.deferred.on_request(request::SYNC, &[]);
            (self.unanswered_requests, self.awaits_own_sync) = (1, true);
            (self.has_unsynced_messages, self.has_only_prepared) = (false, false);
        }
    }

    fn admits(&mut self, tag: u8, body: &[u8], gate: Gate) -> bool {
        let needs_no_reply =
            matches!(tag, request::COPY_DATA | request::COPY_DONE | request::COPY_FAIL | request::FLUSH | request::TERMINATE);
        let is_follow_up = gate == Gate::FinishTransaction && self.is_follow_up(tag, body);
        needs_no_reply
            || self.has_unsynced_messages
            || self.copy.active
            || gate.admits(self.phase(), &mut self.follow_ups, || is_follow_up)
    }

    /// A driver may deallocate its `INSERT` before it asks for the new row's ID.
    fn is_follow_up(&self, tag: u8, body: &[u8]) -> bool {
        if let Some(name) = used_statement(tag, body) {
            return self.ledger.statement(name).is_some_and(|statement| statement.reads_sequence);
        }
        let is_cleanup = tag == request::CLOSE || (tag == request::QUERY && deallocated_name(split_string(body).0).is_some());
        (is_cleanup && self.expects_follow_up()) || Findings::of(body, false).reads_sequence
    }

    pub(super) fn begins_transaction(&self, input: &[u8]) -> bool {
        match input {
            [request::QUERY, _, _, _, _, sql @ ..] => is_begin(sql),
            [request::PARSE, _, _, _, _, body @ ..] => is_begin(split_string(body).1),
            [tag, _, _, _, _, body @ ..] => {
                used_statement(*tag, body).and_then(|name| self.ledger.statement(name)).is_some_and(|used| used.is_begin)
            }
            _ => true,
        }
    }

    /// Returns whether the request has to wait until its deferred statement is prepared.
    fn prepare_deferred(&mut self, tag: u8, body: &[u8], output: &mut BytesMut) -> Result<bool, Cause> {
        let Some((name, statement)) = used_statement(tag, body).and_then(|name| Some((name, self.deferred.needed_for(name)?)))
        else {
            return Ok(false);
        };
        // An earlier request may still change a setting, or deallocate the statement.
        if self.unanswered_requests == 0 && !self.deferred.is_preparing() {
            let (by_functions, has_domains) = self.parse_hazards;
            if !self.ledger.parse_context.is_unchanged_now(&statement.sql, by_functions, has_domains) {
                return Err(Cause::PreparedStatement);
            }
            self.deferred.prepare(name, output);
            self.has_unsynced_messages = true;
        }
        Ok(true)
    }

    fn count_request(&mut self, tag: u8) -> Result<(), Cause> {
        self.has_only_prepared = match tag {
            request::PARSE | request::DESCRIBE | request::CLOSE => self.has_only_prepared || !self.has_unsynced_messages,
            _ => self.has_only_prepared && tag == request::FLUSH,
        };
        match tag {
            request::SYNC if self.copy.active => {}
            request::SYNC => {
                (self.unanswered_requests, self.has_unsynced_messages) = (self.unanswered_requests + 1, false);
                self.copy.syncs_since_execute += 1;
            }
            request::QUERY | request::FUNCTION_CALL => {
                (self.unanswered_requests, self.has_unsynced_messages, self.copy.syncs_since_execute) =
                    (self.unanswered_requests + 1, false, 0);
            }
            request::EXECUTE => (self.has_unsynced_messages, self.copy.syncs_since_execute) = (true, 0),
            request::PARSE | request::BIND | request::DESCRIBE | request::CLOSE => self.has_unsynced_messages = true,
            request::COPY_DATA | request::COPY_DONE | request::COPY_FAIL => {
                self.copy.sent_early |= !self.copy.active && (self.unanswered_requests > 0 || self.has_unsynced_messages);
                self.copy.active &= tag == request::COPY_DATA;
            }
            request::FLUSH => {}
            request::TERMINATE => self.final_phase = Some(Phase::Quitting),
            _ => return Err(Cause::Protocol),
        }
        Ok(())
    }

    /// Records state that cannot be queried from the server. `message` may be truncated.
    fn inspect_request(&mut self, tag: u8, message: &[u8], is_whole: bool) -> Result<(), Cause> {
        let body = &message[HEADER_LEN..];
        if !is_whole && matches!(tag, request::QUERY | request::PARSE) {
            self.long_statement = Some(Window::default());
        }
        match tag {
            request::QUERY => {
                self.unnamed_parse = Vec::new();
                self.deallocating = deallocated_name(split_string(body).0).filter(|_| self.phase() != Phase::Busy);
                self.ledger.query(body.strip_suffix(b"\0").unwrap_or(body), is_whole)?;
            }
            request::PARSE => self.inspect_parse(message, is_whole)?,
            request::BIND => self.inspect_bind(body)?,
            request::DESCRIBE if self.lost_unnamed && body == b"S\0" => return Err(Cause::PreparedStatement),
            request::CLOSE => match body.strip_prefix(b"S") {
                Some(b"\0") => self.unnamed_parse = Vec::new(),
                Some(name) => self.ledger.close(statement_name(name).0),
                None => {}
            },
            request::FUNCTION_CALL => self.ledger.function_call(body)?,
            _ => {}
        }
        Ok(())
    }

    fn inspect_parse(&mut self, message: &[u8], is_whole: bool) -> Result<(), Cause> {
        let (name, rest) = statement_name(&message[HEADER_LEN..]);
        self.unconfirmed_parses += 1;
        if name.is_empty() {
            self.lost_unnamed = false;
            self.unnamed_parse = if is_whole { message.to_vec() } else { Vec::new() };
        }
        self.ledger.parse(name, split_string(rest).0, is_whole)
    }

    fn inspect_bind(&mut self, body: &[u8]) -> Result<(), Cause> {
        let (statement, values) = statement_name(split_string(body).1);
        if statement.is_empty() && self.lost_unnamed {
            return Err(Cause::PreparedStatement);
        }
        if statement.is_empty() && self.unnamed_parse.len() > UNNAMED_STATEMENT_BYTES_MAX {
            self.unnamed_parse = Vec::new();
        }
        self.ledger.bind(statement, values)
    }

    /// Called when the proxy refuses a request. Pending `Parse` and `Bind` commit nothing, so the client may get a retryable error.
    fn on_refused(&mut self) {
        if self.unanswered_requests == 0 && self.reply_bytes_left == 0 && !self.has_executed {
            self.has_unsynced_messages = false;
        }
    }

    /// Handles a failed `currval` or `lastval`, whose value may have been lost in a move. The client gets a retryable error
    /// instead, unless something may have been committed by a later request, an earlier statement, or the failed procedure.
    fn on_lost_sequence(&mut self, error: &[u8]) -> Cause {
        let is_only_request = self.unanswered_requests + usize::from(self.has_unsynced_messages) == 1 && !self.may_have_committed;
        if is_only_request && (self.in_transaction || error_field(error, b'W').is_empty()) {
            self.final_phase = Some(Phase::InTransaction);
        }
        Cause::PreviousResult
    }

    fn inspect_reply(&mut self, tag: u8, body: &[u8]) -> Result<(), Cause> {
        match tag {
            reply::READY_FOR_QUERY_TAG => self.on_ready(body != b"I"),
            reply::PARSE_COMPLETE_TAG => self.unconfirmed_parses = self.unconfirmed_parses.saturating_sub(1),
            reply::COPY_IN_RESPONSE_TAG if !self.copy.sent_early => {
                let ignored = std::mem::take(&mut self.copy.syncs_since_execute);
                self.unanswered_requests = self.unanswered_requests.saturating_sub(ignored);
                self.deferred.on_ignored_syncs(ignored);
                self.has_unsynced_messages |= ignored > 0;
                self.copy.active = true;
            }
            reply::ERROR_RESPONSE_TAG if self.ledger.has_moved && lacks_sequence_value(body) => {
                return Err(self.on_lost_sequence(body));
            }
            reply::ERROR_RESPONSE_TAG => self.copy.active = false,
            reply::PARAMETER_STATUS_TAG => {
                self.parameters.record(body)?;
                self.ledger.parse_context.mark_changed(group_of(split_string(body).0));
            }
            reply::COMMAND_COMPLETE_TAG => self.on_command_complete(body),
            _ => {}
        }
        Ok(())
    }

    fn on_command_complete(&mut self, command: &[u8]) {
        match command {
            b"DEALLOCATE\0" => return self.deallocating.take().iter().for_each(|name| self.deferred.forget(name)),
            b"LOAD\0" => self.unmovable = Some(Cause::Setting),
            b"DISCARD ALL\0" | b"DEALLOCATE ALL\0" => {
                self.ledger.parse_context.on_deallocate_all();
                self.deferred.forget_all();
            }
            b"COMMIT\0" | b"CALL\0" | b"DO\0" | b"PREPARE TRANSACTION\0" => self.may_have_committed = true,
            _ => {}
        }
        self.has_inserted = command.starts_with(b"INSERT");
    }

    fn on_ready(&mut self, in_transaction: bool) {
        match self.unanswered_requests.checked_sub(1) {
            Some(left) => self.unanswered_requests = left,
            None => self.unmovable = Some(Cause::UnknownState),
        }
        (self.in_transaction, self.may_have_committed, self.deallocating) = (in_transaction, false, None);
        if self.unanswered_requests == 0 && !self.has_unsynced_messages {
            self.copy = CopyIn::default();
            self.ledger.parse_context.end_round(in_transaction);
            if std::mem::take(&mut self.unconfirmed_parses) > 0 {
                self.unnamed_parse = Vec::new();
            }
        }
    }
}

impl Tracker for PostgresTracker {
    fn forward_client_data(&mut self, input: &mut BytesMut, output: &mut BytesMut, gate: Gate) -> Result<(), Cause> {
        while !input.is_empty() {
            if self.request_bytes_left == 0 {
                let Some((tag, size)) = header(input)? else { break };
                let Some(head) = input.get(..if tag == request::COPY_DATA { HEADER_LEN } else { size.min(HEAD_MAX) }) else {
                    break;
                };
                let body = &head[HEADER_LEN..];
                // In a copy, the server answers nothing until it has the client's data.
                if self.deferred.is_full() && !self.copy.active {
                    break;
                }
                if !self.admits(tag, body, gate) || self.prepare_deferred(tag, body, output).inspect_err(|_| self.on_refused())? {
                    break;
                }
                self.inspect_request(tag, head, head.len() == size).inspect_err(|_| self.on_refused())?;
                if !self.copy.active {
                    self.deferred.on_request(tag, body);
                }
                self.count_request(tag)?;
                self.has_executed = self.has_unsynced_messages && (self.has_executed || tag == request::EXECUTE);
                self.request_bytes_left = size;
            }
            let piece = forward(&mut self.request_bytes_left, input, output);
            if let Some(window) = &mut self.long_statement {
                self.ledger.query(window.slide(piece), false)?;
                self.long_statement.take_if(|_| self.request_bytes_left == 0);
            }
        }
        Ok(())
    }

    fn forward_server_data(&mut self, input: &mut BytesMut, output: &mut BytesMut) -> Result<(), Cause> {
        while !input.is_empty() {
            if self.reply_bytes_left == 0 {
                let Some((tag, size)) = header(input)? else { break };
                let needs_body = matches!(
                    tag,
                    reply::READY_FOR_QUERY_TAG
                        | reply::PARAMETER_STATUS_TAG
                        | reply::COMMAND_COMPLETE_TAG
                        | reply::ROW_DESCRIPTION_TAG
                        | reply::PARAMETER_DESCRIPTION_TAG
                        | reply::ERROR_RESPONSE_TAG
                );
                let Some(body) = input.get(HEADER_LEN..if needs_body { size.min(HEAD_MAX) } else { HEADER_LEN }) else { break };
                let is_own = self.deferred.on_reply(tag, body).inspect_err(|_| self.on_refused())?;
                if !is_own {
                    self.inspect_reply(tag, body)?;
                }
                if is_own || (tag == reply::READY_FOR_QUERY_TAG && std::mem::take(&mut self.awaits_own_sync)) {
                    input.advance(Some(size).filter(|size| *size <= input.len()).ok_or(Cause::Protocol)?);
                    continue;
                }
                self.reply_bytes_left = size;
            }
            forward(&mut self.reply_bytes_left, input, output);
        }
        Ok(())
    }

    fn phase(&self) -> Phase {
        match self.final_phase {
            Some(phase) => phase,
            None if self.unanswered_requests > 0
                || self.has_unsynced_messages
                || self.request_bytes_left > 0
                || self.reply_bytes_left > 0 =>
            {
                Phase::Busy
            }
            None if self.in_transaction => Phase::InTransaction,
            None => Phase::Idle,
        }
    }

    fn expects_follow_up(&self) -> bool {
        (self.ledger.reads_sequence && !self.ledger.has_just_read_sequence)
            || (self.has_inserted && self.ledger.any_reads_sequence.load(Relaxed))
    }
}

fn lacks_sequence_value(error: &[u8]) -> bool {
    sqlstate(error) == SEQUENCE_VALUE_UNDEFINED && matches!(error_field(error, b'R'), b"currval_oid" | b"lastval")
}

#[cfg(test)]
mod tests;
