//! A session's prepared statements. The client gets IDs from the proxy, because each server assigns its own.

use std::collections::BTreeMap;

use super::effects::{DynamicSql, Effects};
use super::wire::command::{COM_STMT_BULK_EXECUTE, COM_STMT_EXECUTE};
use crate::error::Cause;
use crate::tracker::STATE_BYTES_MAX;

/// On MariaDB, this ID names the statement that was prepared last.
const LAST_PREPARED: u32 = u32::MAX;

/// The session state that affects how a statement's text is interpreted.
#[derive(Clone, Default)]
pub(super) struct PrepareContext {
    /// Empty if no database is selected, and `None` if it is unknown.
    pub(super) database: Option<Vec<u8>>,
    /// Identifies the last assignment to each variable that affects how statements are prepared.
    pub(super) variables: BTreeMap<&'static str, u64>,
    /// How many requests the session has run.
    pub(super) request_count: u64,
}

/// How to prepare a statement again.
pub(super) struct Source {
    pub(super) request: Vec<u8>,
    pub(super) context: PrepareContext,
    pub(super) has_time_literal: bool,
}

#[derive(Default)]
pub(super) struct Statement {
    source: Option<Source>,
    pub(super) effects: Effects,
    pub(super) server_statement_id: u32,
    parameter_count: usize,
    /// Kept for a new server, because clients send the parameter types only when they change.
    parameter_types: Vec<u8>,
    server_has_types: bool,
    pub(super) has_cursor: bool,
    pub(super) has_long_data: bool,
}

#[derive(Default)]
pub(super) struct Statements {
    /// Statements prepared with `COM_STMT_PREPARE`. The server's `max_prepared_stmt_count` bounds their number.
    by_id: BTreeMap<u32, Statement>,
    /// Statements created with SQL `PREPARE`.
    by_name: BTreeMap<Vec<u8>, (Option<Source>, DynamicSql)>,
    last_id: u32,
    pub(super) last_prepared: Option<u32>,
    /// The total size of the requests that are kept for preparing the statements again.
    source_bytes: usize,
}

impl Statements {
    /// An empty set of statements that continues the ID sequence, so a stale handle gets an error.
    pub(super) fn cleared(&self) -> Self {
        Self { last_id: self.last_id, ..Self::default() }
    }

    /// Registers a statement that the server has prepared. Returns the ID by which the client will refer to it.
    pub(super) fn prepare(
        &mut self,
        server_statement_id: u32,
        parameters: u16,
        request: Option<&[u8]>,
        effects: Effects,
        context: &PrepareContext,
    ) -> u32 {
        let source = self.retain_source(request, context, effects.has_time_literal);
        loop {
            self.last_id = self.last_id % (LAST_PREPARED / 2) + 1;
            if !self.by_id.contains_key(&self.last_id) {
                break;
            }
        }
        self.by_id.insert(
            self.last_id,
            Statement { source, effects, server_statement_id, parameter_count: parameters.into(), ..Statement::default() },
        );
        *self.last_prepared.insert(self.last_id)
    }

    pub(super) fn prepare_named(&mut self, name: Vec<u8>, request: Option<&[u8]>, inner: DynamicSql, context: &PrepareContext) {
        self.deallocate(&name);
        let source = self.retain_source(request, context, inner.has_time_literal);
        self.by_name.insert(name, (source, inner));
    }

    fn retain_source(&mut self, request: Option<&[u8]>, context: &PrepareContext, has_time_literal: bool) -> Option<Source> {
        let request =
            request.filter(|request| self.source_bytes + request.len() <= STATE_BYTES_MAX && context.database.is_some())?;
        self.source_bytes += request.len();
        Some(Source { request: request.to_vec(), context: context.clone(), has_time_literal })
    }

    pub(super) fn named(&self, name: &[u8]) -> Option<&DynamicSql> {
        self.by_name.get(name).map(|(_, inner)| inner)
    }

    pub(super) fn named_count(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn resolve_id(&self, id: u32) -> u32 {
        self.last_prepared.filter(|_| id == LAST_PREPARED).unwrap_or(id)
    }

    pub(super) fn get(&mut self, id: u32) -> Option<&mut Statement> {
        self.by_id.get_mut(&id)
    }

    pub(super) fn close(&mut self, id: u32) {
        self.source_bytes -=
            self.by_id.remove(&id).and_then(|statement| statement.source).map_or(0, |source| source.request.len());
    }

    pub(super) fn deallocate(&mut self, name: &[u8]) {
        self.source_bytes -= self.by_name.remove(name).and_then(|(source, _)| source).map_or(0, |source| source.request.len());
    }

    /// Each statement's ID (`None` for a named one), and its source if that was retained.
    pub(super) fn sources(&self) -> impl Iterator<Item = (Option<u32>, Option<&Source>)> {
        let numbered = self.by_id.iter().map(|(id, statement)| (Some(*id), statement.source.as_ref()));
        numbered.chain(self.by_name.values().map(|(source, _)| (None, source.as_ref())))
    }

    pub(super) fn session_move_blocker(&self, current: &PrepareContext) -> Option<Cause> {
        if self.by_id.values().any(|statement| statement.has_cursor || statement.has_long_data) {
            return Some(Cause::Cursor);
        }
        let is_equivalent = |source: &Source| {
            let mut relevant = current.variables.iter().filter(|(name, _)| **name != "time_zone" || source.has_time_literal);
            relevant.all(|(name, value)| source.context.variables.get(name) == Some(value))
        };
        self.sources().any(|(_, source)| source.is_none_or(|source| !is_equivalent(source))).then_some(Cause::PreparedStatement)
    }
}

impl Statement {
    pub(super) fn mark_reprepared(&mut self, server_statement_id: u32) {
        (self.server_statement_id, self.server_has_types) = (server_statement_id, false);
    }

    /// Records the parameter types in an execute command's `head`. If the server lacks them, returns `head` with them added.
    pub(super) fn bind_types(&mut self, head: &[u8]) -> Option<Vec<u8>> {
        let (flag_at, flag, types_at) = match *head.first().filter(|_| self.parameter_count > 0)? {
            // The ID, the cursor type, the iteration count and the NULL bitmap come first.
            COM_STMT_EXECUTE => (10 + self.parameter_count.div_ceil(8), 1, 11 + self.parameter_count.div_ceil(8)),
            COM_STMT_BULK_EXECUTE => (5, 128, 7),
            _ => return None,
        };
        let (start, rest) = head.split_at_checked(types_at)?;
        if start[flag_at] & flag != 0 {
            rest.get(..2 * self.parameter_count)?.clone_into(&mut self.parameter_types);
            self.server_has_types = true;
        }
        if self.server_has_types || self.parameter_types.is_empty() {
            return None;
        }
        self.server_has_types = true;
        let mut rewritten = [start, &self.parameter_types, rest].concat();
        rewritten[flag_at] |= flag;
        Some(rewritten)
    }
}
