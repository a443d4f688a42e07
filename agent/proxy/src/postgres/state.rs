//! Reads a session's state from one server, and restores it on another.

use bytes::BytesMut;

use super::batch::{Batch, OWN_STATEMENT, Replies, Row, TRUE, columns};
use super::catalog::Catalog;
use super::custom_settings::{Access, ReadableSettings};
use super::deferred::PLACEHOLDER_SQL;
use super::parse_context::PRIVILEGES;
use super::wire::{HEADER_LEN, INSUFFICIENT_PRIVILEGE, Parameters, SEQUENCE_VALUE_UNDEFINED, split_string};
use super::{Postgres, PostgresTracker};
use crate::error::{Cause, Error, Result, malformed};
use crate::peer::Peer;
use crate::relay::Relay;

/// Finds state that keeps a session from moving to a new primary, with one column for each of [`MOVE_BLOCKER_CAUSES`]. That
/// includes a `PREPARE` in a multi-statement query: the server keeps the whole query, whose other statements must not run again.
/// A semicolon in quotes does not count, unless a comment, a dollar quote or a backslash could hide their end.
const MOVE_BLOCKERS_SQL: &str = "SELECT \
    EXISTS (SELECT FROM pg_catalog.pg_lock_status() WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid()), \
    EXISTS (SELECT FROM pg_catalog.pg_depend WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass \
        AND refobjid = pg_catalog.pg_my_temp_schema()), \
    EXISTS (SELECT FROM pg_catalog.pg_listening_channels()), \
    EXISTS (SELECT FROM pg_catalog.pg_cursor() WHERE is_holdable), \
    EXISTS (SELECT FROM pg_catalog.pg_prepared_statement() WHERE from_sql AND statement ~ ';[[:space:]]*[^[:space:]]' \
        AND (statement ~ $$--|/[*]|[$][^0-9]|\\\\$$ OR statement !~ $$^([^';\"]|'[^']*'|\"[^\"]*\")*[;[:space:]]*\\Z$$))";
const MOVE_BLOCKER_CAUSES: [Cause; 5] =
    [Cause::Lock, Cause::TemporaryTable, Cause::Listen, Cause::Cursor, Cause::PreparedStatement];

/// Lists the settings to restore: name, value, and whether the session has set it. Rows are in restore order. The encoding comes
/// first, because it applies to later values. The role comes last, because it may lack the privilege to assign a setting. The
/// role's defaults are included, because they may have changed since the login.
const SETTINGS_SQL: &str = "WITH listed AS (SELECT name, source, context FROM pg_catalog.pg_show_all_settings()) \
    SELECT name, pg_catalog.current_setting(name, true), explicit FROM ( \
        SELECT name, source OPERATOR(pg_catalog.=) 'session' AS explicit FROM listed \
        WHERE name OPERATOR(pg_catalog.<>) ALL ('{transaction_isolation, transaction_read_only, transaction_deferrable}') \
        AND (source OPERATOR(pg_catalog.=) 'session' \
            OR context OPERATOR(pg_catalog.=) 'user' AND source OPERATOR(pg_catalog.=) ANY ('{global, database, user, database user}') \
            OR name OPERATOR(pg_catalog.=) ANY ('{client_encoding, search_path, TimeZone, default_transaction_isolation}')) \
        UNION ALL SELECT name, false FROM pg_catalog.string_to_table($1, ',') name \
        WHERE name OPERATOR(pg_catalog.<>) ALL (SELECT name FROM listed) \
    ) settings ORDER BY name OPERATOR(pg_catalog.<>) 'client_encoding', name OPERATOR(pg_catalog.=) 'role', \
        name OPERATOR(pg_catalog.=) 'session_authorization'";
const STATEMENTS_SQL: &str = "SELECT name, statement, from_sql, pg_catalog.array_to_string(parameter_types::pg_catalog.oid[], ' ') \
    FROM pg_catalog.pg_prepared_statement() WHERE name <> $1 ORDER BY prepare_time";

const SET: &str = "SELECT pg_catalog.set_config($1, $2, false)";
const SET_IF_DIFFERENT: &str = "SELECT pg_catalog.set_config($1, $2, false) WHERE (pg_catalog.current_setting($1, true) OPERATOR(pg_catalog.=) $2) IS NOT TRUE";
const READ_SETTINGS_SQL: &str = "SELECT pg_catalog.current_setting(name, true) FROM pg_catalog.string_to_table($1, ',') name";

/// What to copy to the new server for a movable session.
pub(super) struct Plan {
    custom_settings: Vec<Vec<u8>>,
    readable_settings: Option<ReadableSettings>,
    statements: Vec<Statement>,
    /// See [`super::deferred`].
    deferred: Vec<Statement>,
    parse_hazards: (u8, bool),
    keeps_unnamed_statement: bool,
}

pub(crate) struct State {
    plan: Plan,
    settings: Vec<Setting>,
    /// A hash of the statements' parameters and columns. Clients cache those, so they must match on the new server.
    descriptions_hash: u64,
}

struct Setting {
    name: Vec<u8>,
    value: Option<Vec<u8>>,
    is_explicit: bool,
}

#[derive(Clone)]
pub(super) struct Statement {
    pub(super) name: Vec<u8>,
    pub(super) sql: Vec<u8>,
    pub(super) from_sql: bool,
    pub(super) parameter_types: Vec<u32>,
}

impl Postgres {
    async fn run(&mut self, relay: &mut Relay, batch: Batch) -> Result<Replies> {
        let mut reported = Parameters::default();
        let replies = batch.run(&mut relay.server, &mut reported, &mut relay.client.output).await;
        self.tracker.parameters.update(reported, &mut relay.client.output);
        replies
    }

    pub(super) async fn check_movable(&mut self, relay: &mut Relay, round: u64) -> Result<Plan> {
        if let Some(cause) = self.credential.as_ref().map_or(Some(Cause::Login), |_| self.tracker.unmovable) {
            return Err(Error::Unmovable(cause));
        }
        let mut batch = Batch::read_only()?;
        batch.pin_search_path()?;
        batch.query(MOVE_BLOCKERS_SQL, &[])?;
        batch.query(STATEMENTS_SQL, &[OWN_STATEMENT.as_bytes()])?;
        let [blockers, statements] = columns(self.run(relay, batch).await?.results)?;
        let [found] = columns(blockers)?;
        if let Some((_, cause)) = found.iter().zip(MOVE_BLOCKER_CAUSES).find(|(value, _)| value.as_deref() == Some(TRUE)) {
            return Err(Error::Unmovable(cause));
        }
        let statements = statements.into_iter().map(Statement::parse).collect::<Result<_, _>>()?;
        let cached = self.shared.postgres.catalog.entry(round, &self.startup.user, &self.startup.database);
        let catalog = cached.get_or_try_init(|| self.read_catalog(relay)).await?;
        if (catalog.catches_sequence_error || self.tracker.ledger.catches_sequence_error) && self.has_used_sequence(relay).await?
        {
            return Err(Error::Unmovable(Cause::PreviousResult));
        }
        Plan::new(&self.tracker, catalog, &self.shared.args.custom_setting, statements).map_err(Error::Unmovable)
    }

    async fn read_catalog(&mut self, relay: &mut Relay) -> Result<Catalog> {
        let catalog = Catalog::parse(self.run(relay, Catalog::request()?).await?.results)?;
        if matches!(catalog.names.check(&self.shared.args.custom_setting), Err(Cause::ComputedSetting)) {
            let functions = &catalog.dynamic_functions;
            tracing::warn!(?functions, "Sessions cannot move until --custom-setting lists the settings that these functions use");
        }
        Ok(catalog)
    }

    async fn has_used_sequence(&mut self, relay: &mut Relay) -> Result<bool> {
        let mut batch = Batch::read_only()?;
        batch.command("SELECT pg_catalog.lastval()")?;
        match self.run(relay, batch).await {
            Ok(_) => Ok(true),
            Err(Error::Rejected { code, .. }) => Ok(code != SEQUENCE_VALUE_UNDEFINED),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn read_state(&mut self, relay: &mut Relay, mut plan: Plan) -> Result<State> {
        let unlisted = [&plan.custom_settings[..], &[b"session_authorization".to_vec(), b"role".to_vec()]].concat().join(&b',');
        let mut batch = Batch::read_only()?;
        batch.query(SETTINGS_SQL, &[&unlisted])?;
        let [settings] = columns(self.run(relay, batch).await?.results)?;
        let settings: Vec<_> = settings.into_iter().map(Setting::parse).collect::<Result<_, _>>()?;
        let has_missed_assignment = settings
            .iter()
            .any(|setting| setting.is_explicit && self.tracker.ledger.parse_context.has_missed_assignment(&setting.name));
        plan.keeps_unnamed_statement &= !has_missed_assignment;
        if has_missed_assignment && plan.has_statements() {
            return Err(Error::Unmovable(Cause::PreparedStatement));
        }
        let mut described = self.describe(relay, &plan.statements).await?;
        if described.is_none() {
            plan.deferred.extend(plan.statements.extract_if(.., |statement| self.tracker.deferred.can_defer(statement)));
            described = self.describe(relay, &plan.statements).await?;
        }
        Ok(State { plan, settings, descriptions_hash: described.ok_or(Error::Unmovable(Cause::PreparedStatement))? })
    }

    /// `None` if one of the statements is invalid between transactions.
    async fn describe(&mut self, relay: &mut Relay, statements: &[Statement]) -> Result<Option<u64>> {
        if statements.is_empty() {
            return Ok(Some(0));
        }
        let mut batch = Batch::read_only()?;
        // Describing a statement locks its tables.
        batch.command("SET LOCAL lock_timeout = 500")?;
        statements.iter().for_each(|statement| batch.describe(&statement.name));
        match self.run(relay, batch).await {
            Err(Error::Rejected { .. }) => Ok(None),
            replies => Ok(Some(replies?.descriptions_hash)),
        }
    }
}

impl Plan {
    fn new(
        tracker: &PostgresTracker,
        catalog: &Catalog,
        declared: &[String],
        mut statements: Vec<Statement>,
    ) -> Result<Self, Cause> {
        let placeholders = statements.extract_if(.., |statement| statement.sql == PLACEHOLDER_SQL);
        let deferred: Option<Vec<_>> = placeholders.map(|each| tracker.deferred.statements.get(&each.name).cloned()).collect();
        let deferred = deferred.ok_or(Cause::PreparedStatement)?;
        let (ledger, mut names) = (&tracker.ledger, catalog.names.clone());
        names.merge(&ledger.names);
        declared.iter().for_each(|name| names.add(Access::Write, name.as_bytes()));
        let is_encodable = tracker.parameters.get("client_encoding") == b"UTF8" || names.known.iter().all(|name| name.is_ascii());
        if ledger.seeds_random || !is_encodable {
            return Err(Cause::Setting);
        }
        let readable_settings = names.check(declared)?;
        let by_functions = catalog.changed_setting_groups | if names.may_write_any() { PRIVILEGES } else { 0 };
        let is_unchanged =
            |sql: &[u8], is_named| ledger.parse_context.is_unchanged(sql, is_named, by_functions, catalog.has_domains);
        for Statement { sql, from_sql, .. } in statements.iter().chain(&deferred) {
            if !is_unchanged(sql, true) || *from_sql && !ledger.parse_context.has_seen_prepare(sql) {
                return Err(Cause::PreparedStatement);
            }
        }
        let unnamed = tracker.unnamed_statement().get(HEADER_LEN + 1..);
        let keeps_unnamed_statement = unnamed.is_some_and(|rest| is_unchanged(split_string(rest).0, false));
        let (custom_settings, parse_hazards) = (names.known.into_iter().collect(), (by_functions, catalog.has_domains));
        Ok(Self { custom_settings, readable_settings, statements, deferred, parse_hazards, keeps_unnamed_statement })
    }

    fn has_statements(&self) -> bool {
        !self.statements.is_empty() || !self.deferred.is_empty()
    }
}

impl State {
    pub(super) async fn restore(
        &self,
        server: &mut Peer,
        parameters: &mut Parameters,
        tracker: &mut PostgresTracker,
    ) -> Result<()> {
        let discarded = &mut BytesMut::new();
        let restored = match self.settings_batch(false)?.run(server, parameters, discarded).await {
            // The session may have needed its role for a setting. The failure has rolled back all of them.
            Err(Error::Rejected { code: INSUFFICIENT_PRIVILEGE, .. }) => {
                self.settings_batch(true)?.run(server, parameters, discarded).await
            }
            result => result,
        };
        let restored = restored?.results.pop().unwrap_or_default();
        if !restored.iter().flatten().eq(self.settings.iter().map(|setting| &setting.value)) {
            return Err(Cause::Setting.into());
        }
        if self.plan.has_statements() {
            let described = self.statements_batch()?.run(server, parameters, discarded).await?.descriptions_hash;
            if !self.plan.statements.is_empty() && described != self.descriptions_hash {
                return Err(Cause::PreparedStatement.into());
            }
        }
        let mut has_unnamed = self.plan.keeps_unnamed_statement;
        if has_unnamed {
            let mut batch = Batch::read_only()?;
            batch.push(tracker.unnamed_statement());
            match batch.run(server, parameters, discarded).await {
                // Continue without the unnamed statement, which is usually left over from a finished query. The session is closed
                // only if the client uses that statement again.
                Err(Error::Rejected { .. }) => has_unnamed = false,
                result => drop(result?),
            }
        }
        tracker.deferred.statements = self.plan.deferred.iter().map(|each| (each.name.clone(), each.clone())).collect();
        tracker.parse_hazards = self.plan.parse_hazards;
        tracker.on_moved(has_unnamed, self.plan.readable_settings.as_ref());
        Ok(())
    }

    fn settings_batch(&self, role_first: bool) -> Result<Batch, Cause> {
        let (mut batch, mut settings) = (Batch::new(), Vec::from_iter(&self.settings));
        if role_first {
            settings.sort_by_key(|setting| !matches!(&setting.name[..], b"client_encoding" | b"session_authorization" | b"role"));
        }
        for Setting { name, value, is_explicit } in settings {
            if let Some(value) = value {
                batch.query(if *is_explicit { SET } else { SET_IF_DIFFERENT }, &[name, value])?;
            }
        }
        batch.query(
            READ_SETTINGS_SQL,
            &[&self.settings.iter().map(|setting| &setting.name[..]).collect::<Vec<_>>().join(&b',')],
        )?;
        Ok(batch)
    }

    fn statements_batch(&self) -> Result<Batch, Cause> {
        let mut batch = Batch::read_only()?;
        for statement in &self.plan.statements {
            if statement.from_sql {
                batch.query(&statement.sql, &[])?;
            } else {
                batch.prepare(&statement.name, &statement.sql, &statement.parameter_types);
            }
        }
        self.plan.deferred.iter().for_each(|statement| batch.prepare(&statement.name, PLACEHOLDER_SQL, &[]));
        self.plan.statements.iter().for_each(|statement| batch.describe(&statement.name));
        Ok(batch)
    }
}

/// Plans the queries of a restore, and changes nothing.
pub(super) fn rehearsal() -> Result<Batch, Cause> {
    let mut batch = Batch::read_only()?;
    batch.query(SET_IF_DIFFERENT, &[b"transaction_read_only", b"on"])?;
    batch.query(READ_SETTINGS_SQL, &[b"role"])?;
    Ok(batch)
}

impl Setting {
    fn parse(row: Row) -> Result<Self, Cause> {
        let [name, value, is_explicit] = columns(row)?;
        Ok(Self { name: name.unwrap_or_default(), value, is_explicit: is_explicit.as_deref() == Some(TRUE) })
    }
}

impl Statement {
    fn parse(row: Row) -> Result<Self, Cause> {
        let [name, sql, from_sql, types] = columns(row)?.map(Option::unwrap_or_default);
        let parameter_types = String::from_utf8_lossy(&types).split_whitespace().map(str::parse).collect::<Result<_, _>>();
        Ok(Self { name, sql, from_sql: from_sql == TRUE, parameter_types: parameter_types.map_err(malformed)? })
    }
}
