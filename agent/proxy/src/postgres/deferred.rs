//! Prepares a statement at its first use after a move, if it is valid only inside its transaction. Such a statement depends on a
//! `SET LOCAL search_path`, or on a table that is dropped at commit.
//!
//! A placeholder keeps the statement's name on the new server, so that `DEALLOCATE` works. Before the client's next use, the proxy
//! replaces it, and compares the result's columns with those that the client knows. The server makes the same comparison when it
//! plans a statement again.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::BytesMut;
use postgres_protocol::message::backend as reply;

use super::batch::OWN_STATEMENT;
use super::state::Statement;
use super::wire::{self, request, split_string};
use crate::error::Cause;

/// It fails if the client runs it with SQL's `EXECUTE`.
pub(super) const PLACEHOLDER_SQL: &[u8] =
    b"SELECT pg_catalog.current_setting('regent proxy: prepare this statement again') AS regent_proxy";
const DESCRIPTIONS_MAX: usize = 4096;
/// The replies to this many requests overflow the server's output buffer, so some arrive even without a `Sync` or `Flush`.
const PENDING_MAX: usize = 4096;

type Name = Vec<u8>;

/// A request whose reply has not come yet.
#[derive(PartialEq)]
enum Pending {
    /// It ends with `ReadyForQuery`.
    Sync,
    Parse(Name),
    /// With the statement's name, if that is known.
    Describe(Option<Name>),
    Close(Name),
    /// The proxy's own requests, whose replies the client must not get.
    Own,
    OwnPlaceholderCheck,
    OwnColumnCheck(Name),
}

#[derive(Default)]
pub(super) struct Deferred {
    pub(super) statements: BTreeMap<Name, Statement>,
    /// A hash of the columns that the client was told for each named statement.
    descriptions: BTreeMap<Name, u64>,
    /// The last portal that was bound to a named statement, and that statement.
    portal: Option<(Name, Name)>,
    pending: VecDeque<Pending>,
    /// After an error, the server ignores all requests up to a `Sync`.
    is_skipping: bool,
}

impl Deferred {
    pub(super) fn can_defer(&self, statement: &Statement) -> bool {
        !statement.from_sql && self.descriptions.contains_key(&statement.name)
    }

    /// The statement that has to be prepared before a request uses `name`.
    pub(super) fn needed_for(&self, name: &[u8]) -> Option<&Statement> {
        let replaces = |pending: &Pending| matches!(pending, Pending::Parse(other) | Pending::Close(other) if other == name);
        let is_replaced = || self.pending.iter().rev().take_while(|pending| **pending != Pending::Sync).any(replaces);
        self.statements.get(name).filter(|_| !self.is_skipping && !is_replaced())
    }

    /// Whether the client's next request has to wait for a reply.
    pub(super) fn is_full(&self) -> bool {
        self.pending.len() >= PENDING_MAX
    }

    /// Whether every request has had its reply, and none has failed since the last `Sync`.
    pub(super) fn is_answered(&self) -> bool {
        self.pending.is_empty() && !self.is_skipping
    }

    pub(super) fn is_preparing(&self) -> bool {
        matches!(self.pending.back(), Some(Pending::OwnColumnCheck(_)))
    }

    /// Replaces the placeholder. A trial comes first, so that the placeholder stays if the statement is invalid here. The client
    /// then gets the trial's error, as it would from its own statement.
    pub(super) fn prepare(&mut self, name: &[u8], output: &mut BytesMut) {
        let Some(Statement { sql, parameter_types, .. }) = self.statements.get(name) else { return };
        let (own, about) = (OWN_STATEMENT.as_bytes(), |tag, name, output: &mut _| wire::write(tag, &[b"S", name, b"\0"], output));
        about(request::DESCRIBE, name, output);
        wire::write_parse(own, sql, parameter_types, output);
        about(request::CLOSE, own, output);
        about(request::CLOSE, name, output);
        wire::write_parse(name, sql, parameter_types, output);
        about(request::DESCRIBE, name, output);
        wire::write(request::FLUSH, &[], output);
        self.pending.extend([Pending::OwnPlaceholderCheck, Pending::Own, Pending::Own, Pending::Own, Pending::Own]);
        self.pending.push_back(Pending::OwnColumnCheck(name.to_vec()));
    }

    pub(super) fn on_request(&mut self, tag: u8, body: &[u8]) {
        self.is_skipping &= tag != request::SYNC;
        let named = wire::used_statement(tag, body).filter(|name| !name.is_empty()).map(<[u8]>::to_vec);
        let pending = match (tag, body) {
            _ if self.is_skipping => return,
            (request::SYNC | request::QUERY | request::FUNCTION_CALL, _) => {
                self.portal = None;
                Pending::Sync
            }
            (request::PARSE, _) => Pending::Parse(wire::statement_name(body).0.to_vec()),
            (request::BIND, _) => return self.portal = named.map(|name| (split_string(body).0.to_vec(), name)),
            (request::DESCRIBE, [b'P', rest @ ..]) => {
                Pending::Describe(self.portal.take().filter(|(portal, _)| portal == split_string(rest).0).map(|(_, name)| name))
            }
            (request::DESCRIBE, _) => Pending::Describe(named),
            (request::CLOSE, _) => Pending::Close(wire::statement_name(body.strip_prefix(b"S").unwrap_or_default()).0.to_vec()),
            _ => return,
        };
        self.pending.push_back(pending);
    }

    /// Returns whether the reply belongs to the proxy.
    pub(super) fn on_reply(&mut self, tag: u8, body: &[u8]) -> Result<bool, Cause> {
        let is_own =
            matches!(self.pending.front(), Some(Pending::Own | Pending::OwnPlaceholderCheck | Pending::OwnColumnCheck(_)));
        match tag {
            reply::PARAMETER_DESCRIPTION_TAG => return Ok(is_own),
            reply::PARSE_COMPLETE_TAG | reply::CLOSE_COMPLETE_TAG | reply::ROW_DESCRIPTION_TAG | reply::NO_DATA_TAG => {
                // A simple query's description answers no request of its own.
                if self.pending.front() != Some(&Pending::Sync) {
                    self.complete(body)?;
                }
                return Ok(is_own);
            }
            reply::ERROR_RESPONSE_TAG | reply::READY_FOR_QUERY_TAG => {
                let sync = self.pending.iter().position(|pending| *pending == Pending::Sync);
                let is_error = tag == reply::ERROR_RESPONSE_TAG;
                self.pending.drain(..sync.map_or(self.pending.len(), |sync| sync + usize::from(!is_error)));
                self.is_skipping = is_error && sync.is_none();
                if self.pending.is_empty() {
                    self.pending.shrink_to(16);
                }
            }
            _ => {}
        }
        Ok(false)
    }

    fn complete(&mut self, description: &[u8]) -> Result<(), Cause> {
        match self.pending.pop_front() {
            Some(Pending::Parse(name) | Pending::Close(name)) => self.forget(&name),
            Some(Pending::Describe(Some(name))) if self.descriptions.len() < DESCRIPTIONS_MAX => {
                self.descriptions.entry(name).or_insert_with(|| hash_columns(description));
            }
            Some(Pending::OwnPlaceholderCheck) if !description.starts_with(b"\0\x01regent_proxy\0") => {
                return Err(Cause::PreparedStatement);
            }
            Some(Pending::OwnColumnCheck(name)) => {
                let is_same = self.descriptions.get(&name) == Some(&hash_columns(description));
                self.statements.remove(&name).filter(|_| is_same).ok_or(Cause::PreparedStatement)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// The server ignores a `Sync` during `COPY FROM STDIN`.
    pub(super) fn on_ignored_syncs(&mut self, count: usize) {
        self.pending.truncate(self.pending.len().saturating_sub(count));
    }

    pub(super) fn forget(&mut self, name: &[u8]) {
        self.statements.remove(name);
        self.descriptions.remove(name);
    }

    pub(super) fn forget_all(&mut self) {
        self.statements.clear();
        self.descriptions.clear();
    }
}

/// Covers each column's name and type. Its table differs between tenants, and its format between portals.
fn hash_columns(description: &[u8]) -> u64 {
    let (mut hasher, mut rest) = (DefaultHasher::new(), description.get(2..).unwrap_or_default());
    description.is_empty().hash(&mut hasher);
    while let (name, fields) = split_string(rest)
        && let Some((fields, next)) = fields.split_at_checked(18)
    {
        (name, &fields[6..16]).hash(&mut hasher);
        rest = next;
    }
    hasher.finish()
}
