//! Reads a session's state from one server, and restores it on another.

use bytes::BytesMut;

use super::Postgres;
use super::batch::{Batch, OWN_STATEMENT, Replies, Row};
use super::custom_settings::Names;
use super::wire::Parameters;
use crate::error::{Cause, Error, Result, malformed};
use crate::peer::Peer;
use crate::relay::Relay;

const TRUE: &[u8] = &[1];

/// One column for each of [`OBSTACLE_CAUSES`]. For `PREPARE`, the server keeps the whole query, whose other statements must not
/// run again.
const OBSTACLES: &str = "SELECT \
    EXISTS (SELECT FROM pg_catalog.pg_lock_status() WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid()), \
    EXISTS (SELECT FROM pg_catalog.pg_depend WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass \
        AND refobjid = pg_catalog.pg_my_temp_schema()), \
    EXISTS (SELECT FROM pg_catalog.pg_listening_channels()), \
    EXISTS (SELECT FROM pg_catalog.pg_cursor() WHERE is_holdable), \
    EXISTS (SELECT FROM pg_catalog.pg_prepared_statement() WHERE from_sql AND statement ~ ';[[:space:]]*[^[:space:]]')";
const OBSTACLE_CAUSES: [Cause; 5] = [Cause::Lock, Cause::TemporaryTable, Cause::Listen, Cause::Cursor, Cause::PreparedStatement];

/// Text that may name a custom setting, and the function that it is from. Objects from `initdb` have OIDs below 16384.
const CATALOG_TEXT: &str = "SELECT pg_catalog.convert_to(body, 'UTF8'), CASE WHEN NOT EXISTS (SELECT FROM pg_catalog.pg_depend \
        WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e') THEN pg_catalog.convert_to(proname, 'UTF8') END \
    FROM pg_catalog.pg_proc p, COALESCE(pg_catalog.pg_get_function_sqlbody(p.oid), prosrc) body \
    WHERE p.oid >= 16384 AND body ~* $1 \
    UNION SELECT pg_catalog.convert_to('SET ' || pg_catalog.split_part(item, '=', 1) || '=', 'UTF8'), NULL \
    FROM pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) item \
    UNION SELECT pg_catalog.convert_to(pg_catalog.pg_get_expr(tree, relation), 'UTF8'), NULL FROM ( \
        SELECT polqual, polrelid FROM pg_catalog.pg_policy UNION ALL SELECT polwithcheck, polrelid FROM pg_catalog.pg_policy \
        UNION ALL SELECT adbin, adrelid FROM pg_catalog.pg_attrdef) expressions (tree, relation) WHERE tree::pg_catalog.text ~ $2 \
    UNION SELECT pg_catalog.convert_to(pg_catalog.pg_get_ruledef(oid), 'UTF8'), NULL FROM pg_catalog.pg_rewrite \
    WHERE oid >= 16384 AND ev_action::pg_catalog.text ~ $2";
/// A call of `current_setting` or `set_config` in a parsed policy, default or view.
const CALLS_A_SETTING: &[u8] = b":funcid (2077|2078|3294) ";
/// Printing a policy locks its table.
const LIMIT_LOCK_WAIT: &str = "SELECT pg_catalog.set_config('lock_timeout', '500ms', true)";
/// Leaves out the functions whose only `SET` is that of an `UPDATE`.
const MAY_NAME_A_SETTING: &[u8] = br"set_config|current_setting|\mset\M[^=;]*[.%'&$]";

/// Name, value, and whether the session has set it. The order is that of the restore: the encoding applies to later values,
/// and a role may lack the right to make a setting. Defaults of the role are included, since they may have changed.
const SETTINGS: &str = "WITH listed AS (SELECT name, source, context FROM pg_catalog.pg_show_all_settings()) \
    SELECT name, pg_catalog.current_setting(name, true), explicit FROM ( \
        SELECT name, source = 'session' AS explicit FROM listed \
        WHERE name NOT IN ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable') AND (source = 'session' \
            OR context = 'user' AND source IN ('global', 'database', 'user', 'database user') \
            OR name IN ('client_encoding', 'search_path', 'TimeZone', 'default_transaction_isolation')) \
        UNION ALL SELECT name, false FROM pg_catalog.string_to_table($1, ',') name WHERE name NOT IN (SELECT name FROM listed) \
    ) settings ORDER BY name <> 'client_encoding', name = 'role', name = 'session_authorization'";
const STATEMENTS: &str = "SELECT name, statement, from_sql, pg_catalog.array_to_string(parameter_types::pg_catalog.oid[], ' ') \
    FROM pg_catalog.pg_prepared_statement() WHERE name <> $1 ORDER BY prepare_time";

const SET: &str = "SELECT pg_catalog.set_config($1, $2, false)";
const SET_IF_DIFFERENT: &str =
    "SELECT pg_catalog.set_config($1, $2, false) WHERE pg_catalog.current_setting($1, true) IS DISTINCT FROM $2";
const READ_BACK: &str = "SELECT pg_catalog.current_setting(name, true) FROM pg_catalog.string_to_table($1, ',') name";

pub(crate) struct State {
    settings: Vec<Setting>,
    statements: Vec<Statement>,
    /// Clients cache a statement's columns, so they must be the same on the new server.
    descriptions: u64,
}

struct Setting {
    name: Vec<u8>,
    value: Option<Vec<u8>>,
    is_explicit: bool,
}

struct Statement {
    name: Vec<u8>,
    sql: Vec<u8>,
    from_sql: bool,
    parameter_types: Vec<u32>,
}

impl Postgres {
    async fn run(&mut self, relay: &mut Relay, batch: Batch) -> Result<Replies> {
        let mut reported = Parameters::default();
        let replies = batch.run(&mut relay.server, &mut reported, &mut relay.client.output).await;
        self.tracker.parameters.update(reported, &mut relay.client.output);
        replies
    }

    /// Returns the custom settings that the session may have.
    pub(super) async fn check_movable(&mut self, relay: &mut Relay, occasion: u64) -> Result<Vec<Vec<u8>>> {
        if let Some(cause) = self.credential.as_ref().map_or(Some(Cause::Login), |_| self.tracker.unmovable) {
            return Err(Error::Unmovable(cause));
        }
        let mut batch = Batch::new();
        batch.query(OBSTACLES, &[])?;
        let found = self.run(relay, batch).await?.results.concat().pop().ok_or(Cause::Protocol)?;
        if let Some((_, cause)) = found.iter().zip(OBSTACLE_CAUSES).find(|(value, _)| value.as_deref() == Some(TRUE)) {
            return Err(Error::Unmovable(cause));
        }
        let cached = self.shared.postgres.catalog.entry(occasion, &self.startup.user, &self.startup.database);
        let mut names = cached.get_or_try_init(|| self.read_catalog(relay)).await?.clone();
        let (own, declared) = (&self.tracker.names, &self.shared.args.custom_setting);
        own.known.iter().map(Vec::as_slice).chain(declared.iter().map(String::as_bytes)).for_each(|name| names.add(name));
        let is_encodable =
            self.tracker.parameters.get("client_encoding") == b"UTF8" || names.known.iter().all(|name| name.is_ascii());
        if names.overflowed || own.overflowed || !is_encodable {
            return Err(Error::Unmovable(Cause::Setting));
        }
        if (names.computed || own.computed) && declared.is_empty() {
            return Err(Error::Unmovable(Cause::ComputedSetting));
        }
        Ok(names.known.into_iter().collect())
    }

    async fn read_catalog(&mut self, relay: &mut Relay) -> Result<Names> {
        let (mut names, mut computing) = (Names::default(), Vec::new());
        let mut batch = Batch::new();
        batch.query(LIMIT_LOCK_WAIT, &[])?;
        batch.query(CATALOG_TEXT, &[MAY_NAME_A_SETTING, CALLS_A_SETTING])?;
        for row in self.run(relay, batch).await?.results.pop().ok_or(Cause::Protocol)? {
            let [text, function] = columns(row)?;
            names.scan(&text.unwrap_or_default());
            if std::mem::take(&mut names.computed) {
                computing.extend(function.map(|name| String::from_utf8_lossy(&name).into_owned()));
            }
        }
        names.computed = !computing.is_empty();
        if names.computed && self.shared.args.custom_setting.is_empty() {
            tracing::warn!(functions = ?computing, "Sessions cannot move until --custom-setting lists the settings that these functions make");
        }
        Ok(names)
    }

    pub(super) async fn read_state(&mut self, relay: &mut Relay, custom_settings: &[Vec<u8>]) -> Result<State> {
        let unlisted = [custom_settings, &[b"session_authorization".to_vec(), b"role".to_vec()]].concat().join(&b',');
        let mut batch = Batch::new();
        batch.query(SETTINGS, &[&unlisted])?;
        batch.query(STATEMENTS, &[OWN_STATEMENT.as_bytes()])?;
        let [settings, statements] = columns(self.run(relay, batch).await?.results)?;
        let settings = settings.into_iter().map(Setting::parse).collect::<Result<_, _>>()?;
        let statements: Vec<_> = statements.into_iter().map(Statement::parse).collect::<Result<_, _>>()?;
        let mut batch = Batch::new();
        statements.iter().for_each(|statement| batch.describe(&statement.name));
        match self.run(relay, batch).await {
            Ok(Replies { descriptions, .. }) => Ok(State { settings, statements, descriptions }),
            Err(Error::Rejected { .. }) => Err(Error::Unmovable(Cause::PreparedStatement)),
            Err(error) => Err(error),
        }
    }
}

impl State {
    pub(super) async fn restore(&self, server: &mut Peer, parameters: &mut Parameters, unnamed_statement: &[u8]) -> Result<()> {
        let unseen = &mut BytesMut::new();
        let restored = self.settings_batch()?.run(server, parameters, unseen).await?.results.pop().unwrap_or_default();
        if !restored.iter().flatten().eq(self.settings.iter().map(|setting| &setting.value)) {
            return Err(Cause::Setting.into());
        }
        if !self.statements.is_empty()
            && self.statements_batch()?.run(server, parameters, unseen).await?.descriptions != self.descriptions
        {
            return Err(Cause::PreparedStatement.into());
        }
        if unnamed_statement.is_empty() {
            return Ok(());
        }
        let mut batch = Batch::new();
        batch.push(unnamed_statement);
        match batch.run(server, parameters, unseen).await {
            // It is usually a leftover. A client that does bind it gets an error, as it would have from the old server.
            Ok(_) | Err(Error::Rejected { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn settings_batch(&self) -> Result<Batch, Cause> {
        let mut batch = Batch::new();
        for Setting { name, value, is_explicit } in &self.settings {
            if let Some(value) = value {
                batch.query(if *is_explicit { SET } else { SET_IF_DIFFERENT }, &[name, value])?;
            }
        }
        batch.query(READ_BACK, &[&self.settings.iter().map(|setting| &setting.name[..]).collect::<Vec<_>>().join(&b',')])?;
        Ok(batch)
    }

    fn statements_batch(&self) -> Result<Batch, Cause> {
        let mut batch = Batch::new();
        for statement in &self.statements {
            if statement.from_sql {
                batch.query(&statement.sql, &[])?;
            } else {
                batch.prepare(&statement.name, &statement.sql, &statement.parameter_types);
            }
        }
        self.statements.iter().for_each(|statement| batch.describe(&statement.name));
        Ok(batch)
    }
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

fn columns<T, const N: usize>(row: Vec<T>) -> Result<[T; N], Cause> {
    row.try_into().map_err(malformed)
}
