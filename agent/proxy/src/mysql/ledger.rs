//! Tracks the state, such as locks, that a session's statements leave on the server. If in doubt, the state counts as held.

use std::collections::{BTreeMap, BTreeSet};

use regent_proxyapi::programs::{
    FOUND_ROWS, KEEPS_STATE, ROW_COUNT, SEQUENCE_VALUE, SETS_PREPARE_VARIABLE, SETS_TIME_ZONE, SETS_TRANSACTION, USES_SEQUENCE,
    WARNINGS,
};

use super::effects::{DynamicSql, Effect, Effects, Resource};
use super::programs::{History, Programs};
use super::statements::{PrepareContext, Source, Statements};
use crate::error::Cause;

const ENTRIES_MAX: usize = 256;
const NAME_MAX: usize = 256;
pub(super) const PREPARE_COUNTER: &str = "Com_prepare_sql";
pub(super) const DEALLOCATE_COUNTER: &str = "Com_dealloc_sql";
/// Errors for an existing, forbidden, missing or locked table. Unlike a syntax error, they still increment the `Com_*` counter.
const EXECUTION_ERRORS: [u16; 4] = [1050, 1142, 1146, 1205];

/// How a request ended.
#[derive(Clone, Copy, Default)]
pub(super) struct Outcome {
    pub(super) error: Option<u16>,
    pub(super) warnings: u16,
    /// The last row was a single 0, as from a `GET_LOCK` that timed out.
    pub(super) returned_zero: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) is_mariadb: bool,
    pub(super) context: PrepareContext,
    pub(super) statements: Statements,
    resources: BTreeSet<Resource>,
    user_locks: usize,
    /// How many statements the proxy has seen for each `Com_*` counter. The server also counts statements inside stored programs,
    /// so a mismatch reveals state that the proxy has not tracked.
    statement_counts: BTreeMap<&'static str, u64>,
    /// The variables that the session has set.
    pub(super) assigned_variables: BTreeSet<Vec<u8>>,
    /// Why the session cannot move. It stays set until the connection is reset.
    pub(super) unmovable: Option<Cause>,
    /// The last statement was `SET TRANSACTION`, so the session counts as being in a transaction already.
    pub(super) transaction_follows: bool,
    /// A bit mask of earlier results, such as `ROW_COUNT()`, that the server no longer has.
    lost_results: u16,
    has_warnings: bool,
    /// The session has read an earlier statement's result, such as `ROW_COUNT()`, or has used `SQL_CALC_FOUND_ROWS`.
    reads_results: bool,
    /// The stored programs as listed at the last switchover attempt.
    pub(super) programs: Programs,
    /// The session has created a stored program on its present server.
    pub(super) has_defined_program: bool,
    history: History,
    /// The number of the last request that ran in a transaction, which consumed any earlier `SET TRANSACTION`.
    last_transaction_request: u64,
}

impl Ledger {
    pub(super) fn new(is_mariadb: bool, database: Option<Vec<u8>>) -> Self {
        Self { is_mariadb, context: PrepareContext { database, ..PrepareContext::default() }, ..Self::default() }
    }

    /// The status variables to check, each with its expected value and the hidden state that a mismatch implies.
    pub(super) fn expected_counters(&self) -> Vec<(&'static str, u64, Cause)> {
        // MySQL has no counter for temporary tables alone.
        let creates = if self.is_mariadb { "Com_create_temporary_table" } else { "Com_create_table" };
        let prepares = [PREPARE_COUNTER, DEALLOCATE_COUNTER].map(|name| (name, Cause::PreparedStatement));
        let counters = [(creates, Cause::TemporaryTable), ("Com_lock_tables", Cause::Lock), ("Com_ha_open", Cause::Cursor)];
        counters
            .into_iter()
            .chain(prepares)
            .map(|(name, cause)| (name, self.statement_counts.get(name).map_or(0, |count| *count), cause))
            .collect()
    }

    /// Why the session cannot move to another server now.
    pub(super) fn session_move_blocker(&self) -> Option<Cause> {
        let resource_cause = self.resources.first().map(|resource| match resource {
            Resource::TableLocks | Resource::BackupLock(_) => Cause::Lock,
            Resource::TemporaryTable(..) => Cause::TemporaryTable,
            Resource::Handler(_) => Cause::Cursor,
            Resource::Variable(_) | Resource::NextTransaction => Cause::Setting,
        });
        let lock = (self.user_locks > 0).then_some(Cause::Lock);
        self.unmovable.or(lock).or(resource_cause).or_else(|| self.statements.session_move_blocker(&self.context))
    }

    /// Whether the next request may read a result of the previous one, as `SHOW WARNINGS` does.
    pub(super) fn expects_follow_up(&self) -> bool {
        self.reads_results || self.has_warnings
    }

    /// Fails if a stored program may have left state that the server does not show.
    pub(super) fn check_programs(&self, programs: &Programs) -> Result<(), Cause> {
        let changed_since_prepare = |effect, is_affected: fn(&&Source) -> bool| {
            let sources = self.statements.sources().filter_map(|(_, source)| source).filter(is_affected);
            sources
                .map(|source| source.context.request_count)
                .min()
                .is_some_and(|oldest| self.may_have_effect(programs, effect, oldest))
        };
        if self.may_have_effect(programs, KEEPS_STATE, 0) {
            Err(Cause::UnknownState)
        } else if self.may_have_effect(programs, SETS_TRANSACTION, self.last_transaction_request) {
            Err(Cause::Setting)
        } else if changed_since_prepare(SETS_PREPARE_VARIABLE, |_| true)
            || changed_since_prepare(SETS_TIME_ZONE, |source| source.has_time_literal)
        {
            Err(Cause::PreparedStatement)
        } else {
            Ok(())
        }
    }

    fn may_have_effect(&self, programs: &Programs, effect: u16, after_request: u64) -> bool {
        programs.effects(&self.history.names_after(after_request)) & effect != 0
    }

    /// Adds to `effects` those of the prepared statements that the request runs with `EXECUTE`.
    pub(super) fn include_executed(&self, effects: &mut Effects) {
        let (list, unknown) = (std::mem::take(&mut effects.list), DynamicSql::unknown());
        let mut prepared = BTreeMap::new();
        for effect in &list {
            match effect {
                Effect::Prepare { name, inner, .. } => drop(prepared.insert(name, &**inner)),
                Effect::Execute(name) => {
                    effects.include(prepared.get(name).copied().or_else(|| self.statements.named(name)).unwrap_or(&unknown));
                }
                _ => {}
            }
        }
        effects.list = list;
    }

    /// Fails if the statement may read an earlier result that the server no longer has.
    pub(super) fn check_lost_results(&self, effects: &Effects) -> Result<(), Cause> {
        let is_safe =
            self.lost_results == 0 || (effects.results_read | self.programs.effects(&effects.names)) & self.lost_results == 0;
        if is_safe { Ok(()) } else { Err(Cause::PreviousResult) }
    }

    /// Marks the results of the client's last statement, such as `ROW_COUNT()`, as lost. Call it when the proxy runs its own
    /// statements in the session, because they overwrite those results.
    pub(super) fn mark_results_lost(&mut self, has_warnings: bool) {
        self.lost_results |= ROW_COUNT | FOUND_ROWS | if has_warnings || self.has_warnings { WARNINGS } else { 0 };
    }

    /// Resets the expected counters after the session has moved to a new server connection.
    pub(super) fn on_moved(&mut self) {
        self.has_defined_program = false;
        self.statement_counts = [(PREPARE_COUNTER, self.statements.named_count() as u64)].into();
        // Sequence values stay marked as lost, because the proxy cannot tell which sequences a later statement advances.
        self.lost_results |=
            if self.is_mariadb && self.may_have_effect(&self.programs, USES_SEQUENCE, 0) { SEQUENCE_VALUE } else { 0 };
    }

    pub(super) fn on_transaction_start(&mut self) {
        self.resources.remove(&Resource::NextTransaction);
        self.last_transaction_request = self.context.request_count;
    }

    /// Applies the effects of a finished request. `request` is the whole command, if it may have to be prepared again.
    pub(super) fn apply(&mut self, effects: Effects, outcome: Outcome, request: Option<&[u8]>) {
        self.record_results(&effects, outcome);
        self.transaction_follows =
            outcome.error.is_none() && effects.list.last() == Some(&Effect::Acquire(Resource::NextTransaction));
        let is_single = effects.statements == 1;
        for effect in effects.list {
            match (effect, outcome.error) {
                // Skip these effects: the server's counters later reveal which statements of the compound actually ran.
                (Effect::IncrementCounter(_) | Effect::Acquire(Resource::TemporaryTable(..)), _) if effects.is_compound => {}
                (Effect::Use(_), _) if effects.is_compound => self.context.database = None,
                (effect @ (Effect::SetPrepareVariable(..) | Effect::Acquire(_)), _) if effects.is_compound => {
                    self.apply_uncertain(effect)
                }
                _ if effects.is_compound => {}
                (Effect::GetLock | Effect::ReleaseLock, None) if is_single && outcome.returned_zero => {}
                (effect, None) => self.apply_effect(effect, request.filter(|_| is_single)),
                (effect @ Effect::IncrementCounter(_), Some(code)) if is_single && EXECUTION_ERRORS.contains(&code) => {
                    self.apply_effect(effect, None)
                }
                (Effect::Prepare { name, .. }, Some(_)) if is_single => self.statements.deallocate(&name),
                (_, Some(_)) if is_single => {}
                (effect, Some(_)) => self.apply_uncertain(effect),
            }
        }
    }

    fn record_results(&mut self, effects: &Effects, outcome: Outcome) {
        self.context.request_count += 1;
        self.has_defined_program |= effects.defines_program;
        self.history.record(&effects.names, self.context.request_count);
        self.has_warnings = outcome.error.is_some() || outcome.warnings > 0;
        self.reads_results |= effects.results_read != 0 || effects.calcs_found_rows;
        self.lost_results &= !if outcome.error.is_none() { effects.results_overwritten } else { ROW_COUNT };
        if self.has_warnings || !self.is_mariadb {
            self.lost_results &= !WARNINGS;
        }
        if effects.changes_rows && outcome.error.is_none() && !effects.is_compound {
            self.on_transaction_start();
        }
    }

    /// Applies the effect of a statement that may not have run. State counts as acquired, but never as released.
    fn apply_uncertain(&mut self, effect: Effect) {
        match effect {
            Effect::Release(_)
            | Effect::ReleaseLock
            | Effect::ReleaseAllLocks
            | Effect::IncrementCounter(_)
            | Effect::Deallocate(_) => {}
            Effect::Use(_) => self.context.database = None,
            Effect::SetPrepareVariable(name, _) => self.apply_effect(Effect::SetPrepareVariable(name, None), None),
            effect => self.apply_effect(effect, None),
        }
    }

    fn apply_effect(&mut self, effect: Effect, request: Option<&[u8]>) {
        match effect {
            Effect::Acquire(resource) => match self.qualify(resource) {
                Some(resource) if self.resources.len() < ENTRIES_MAX => drop(self.resources.insert(resource)),
                _ => self.unmovable = Some(Cause::UnknownState),
            },
            Effect::Release(resource) => drop(self.qualify(resource).map(|resource| self.resources.remove(&resource))),
            Effect::GetLock => self.user_locks += 1,
            Effect::ReleaseLock => self.user_locks = self.user_locks.saturating_sub(1),
            Effect::ReleaseAllLocks => self.user_locks = 0,
            Effect::IncrementCounter(counter) => *self.statement_counts.entry(counter).or_default() += 1,
            Effect::Rename if self.resources.iter().any(|resource| matches!(resource, Resource::TemporaryTable(..))) => {
                self.unmovable = Some(Cause::TemporaryTable);
            }
            Effect::Use(database) => self.context.database = Some(database),
            Effect::Assign(name) if self.assigned_variables.len() < ENTRIES_MAX && name.len() <= NAME_MAX => {
                self.assigned_variables.extend([name])
            }
            Effect::SetPrepareVariable(name, value) => {
                self.context.variables.insert(name, value.unwrap_or(self.context.request_count));
            }
            Effect::Prepare { name, is_repeatable, inner }
                if self.statements.named_count() < ENTRIES_MAX && name.len() <= NAME_MAX =>
            {
                *self.statement_counts.entry(PREPARE_COUNTER).or_default() += 1;
                self.statements.prepare_named(name, request.filter(|_| is_repeatable), *inner, &self.context);
            }
            Effect::Deallocate(name) => {
                *self.statement_counts.entry(DEALLOCATE_COUNTER).or_default() += 1;
                self.statements.deallocate(&name);
            }
            Effect::Assign(_) | Effect::Prepare { .. } => self.unmovable = Some(Cause::UnknownState),
            Effect::Rename | Effect::Execute(_) | Effect::Kill { .. } => {}
        }
    }

    /// Adds the current database to a table's name. `None` if that is unknown, or a name is too long to be valid.
    fn qualify(&self, resource: Resource) -> Option<Resource> {
        match resource {
            Resource::TemporaryTable(database, table) => {
                let database = database.or_else(|| self.context.database.clone())?;
                (database.len().max(table.len()) <= NAME_MAX).then_some(Resource::TemporaryTable(Some(database), table))
            }
            Resource::Handler(name) if name.len() > NAME_MAX => None,
            other => Some(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs requests that are separated by `|`. One that starts with `!` fails.
    fn run_script(script: &str) -> Ledger {
        let mut ledger = Ledger::new(false, Some(b"app".to_vec()));
        for request in script.split('|') {
            let sql = request.trim_start_matches('!').as_bytes();
            let outcome = Outcome { error: request.starts_with('!').then_some(1), ..Outcome::default() };
            ledger.apply(Effects::of(sql, true), outcome, Some(sql));
        }
        ledger
    }

    #[test]
    fn session_with_non_transferable_state_cannot_move_to_another_server() {
        for (script, cause) in [
            ("DO get_lock /**/ ('a', 0)", Cause::Lock),
            ("SELECT 'it''s \\''; /*!40000 LOCK TABLES t READ */", Cause::Lock),
            ("!LOCK TABLES t READ; nonsense; UNLOCK TABLES", Cause::Lock),
            ("CREATE TEMPORARY TABLE t (a int)|USE other|DROP TABLE t", Cause::TemporaryTable),
            ("CREATE TEMPORARY TABLE t (a int)|ALTER TABLE t RENAME u|DROP TABLE IF EXISTS t", Cause::TemporaryTable),
            ("CREATE TEMPORARY TABLE t (a int)|CREATE PROCEDURE p() BEGIN DO 1; DROP TABLE t; END", Cause::TemporaryTable),
            ("SET sql_mode = @m|PREPARE s FROM 'DO 1'|SET sql_mode = @m", Cause::PreparedStatement),
            ("PREPARE s FROM 'DO 1'|SET ROLE admin", Cause::PreparedStatement),
            ("HANDLER t OPEN AS h", Cause::Cursor),
            ("SET @a = IF(1, 2, 3), @@session.timestamp = 1", Cause::Setting),
            ("SET @@transaction_isolation = 'SERIALIZABLE'", Cause::Setting),
            ("PREPARE s FROM @text", Cause::PreparedStatement),
            ("INSERT INTO t VALUES (1); PREPARE s FROM 'DO 1'", Cause::PreparedStatement),
            ("PREPARE s FROM 'DO 1'|SET sql_mode = 'ANSI'", Cause::PreparedStatement),
        ] {
            assert_eq!(run_script(script).session_move_blocker(), Some(cause), "{script}");
        }
    }

    #[test]
    fn session_can_move_to_another_server_after_releasing_non_transferable_state() {
        for script in [
            "SELECT GET_LOCK('a', 0)|SELECT RELEASE_LOCK('a')",
            "SELECT 'GET_LOCK(', `;LOCK TABLES` -- ; LOCK TABLES t READ",
            "!LOCK TABLES missing READ",
            "CREATE TEMPORARY TABLE IF NOT EXISTS `t``` (a int)|DROP TEMPORARY TABLE IF EXISTS u, app.`t```",
            "SET timestamp = 1|SET timestamp = DEFAULT|SET @timestamp = 1",
            "SET SESSION TRANSACTION READ ONLY|SET TRANSACTION READ WRITE|COMMIT",
            "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE|INSERT INTO t VALUES (1)",
            "SET NAMES latin1|PREPARE s FROM 'DO 1'|SET NAMES latin1",
            "PREPARE s FROM @text|DEALLOCATE PREPARE S",
        ] {
            assert_eq!(run_script(script).session_move_blocker(), None, "{script}");
        }
    }

    #[test]
    fn row_count_and_found_rows_are_refused_after_proxy_queries_overwrote_them() {
        let mut ledger = run_script("UPDATE t SET a = 1");
        ledger.mark_results_lost(false);
        ledger.programs = Programs::Listed(Default::default());
        let is_served = |sql: &str| ledger.check_lost_results(&Effects::of(sql.as_bytes(), true)).is_ok();
        assert!(!is_served("SELECT ROW_COUNT()") && !is_served("DO 1; SELECT FOUND_ROWS()"));
        assert!(is_served("SHOW WARNINGS") && is_served("DELETE FROM t; SELECT ROW_COUNT()"));
    }
}
