//! Inspects the source server and the cluster's primary before the migration, and periodically during it.

use std::collections::BTreeMap;

use regent_core::EngineKind;
use regent_core::logical::{MigrationRecord, SourceDatabase};

use super::super::session::{Call, Row, identifier};
use super::blockers::{self, Database, Server, TargetServer};
use super::{CONTROL_DB, DEFAULT_DB, LogicalMigration, SHORT_TIMEOUT, definitions, object_checks, query_names, query_once};
use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::examine::{Finding, PreflightReport, SourceProfile, is_managed};
use crate::postgres::settings::RESERVED_ROLES;

/// The result of one inspection of both servers.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The source's system identifier.
    pub system_id: String,
    /// Blockers of the migration, and objects that are not migrated.
    pub findings: Vec<Finding>,
    /// The observed state of each database to migrate.
    pub seen: BTreeMap<String, SourceDatabase>,
}

/// Lists all databases except templates that allow no connections and cloud providers' internal ones. `locale` is a `CREATE
/// DATABASE` clause, built via JSON because older servers lack some columns.
pub(super) const DATABASES: &str = "SELECT datname::text AS name, datallowconn::text AS open, pg_has_role(datdba, 'USAGE')::text AS owned, \
     format('ENCODING %L LC_COLLATE %L LC_CTYPE %L LOCALE_PROVIDER ', pg_encoding_to_char(encoding), datcollate, datctype) \
     || CASE j ->> 'datlocprovider' WHEN 'b' THEN format('builtin BUILTIN_LOCALE %L', j ->> 'datlocale') \
     WHEN 'i' THEN format('icu ICU_LOCALE %L', coalesce(j ->> 'datlocale', j ->> 'daticulocale')) \
     || coalesce(' ICU_RULES ' || quote_literal(j ->> 'daticurules'), '') ELSE 'libc' END AS locale \
     FROM pg_database d, to_jsonb(d) j WHERE (datallowconn OR NOT datistemplate) AND datconnlimit <> -2 \
     AND datname !~ '^(template1|rdsadmin|cloudsqladmin|alloydbadmin|alloydbmetadata|azure_maintenance|azure_sys|_aiven|_dodb)$' ORDER BY 1";

/// Parameters from the configuration file that any session may override.
const SETTINGS: &str =
    "SELECT name, current_setting(name) AS value FROM pg_settings WHERE source = 'configuration file' AND context = 'user'";

impl LogicalMigration {
    /// Runs the preflight checks on the source. It needs no cluster and changes nothing.
    pub async fn examine(&self) -> Result<PreflightReport, EngineError> {
        let call = Call::new("query the source server", SHORT_TIMEOUT);
        let (server, databases) = self.inspect_source(call, true).await?;
        let configured = query_once(self.source(CONTROL_DB), call, SETTINGS).await?;
        let configured = configured.iter().map(|row| (row.text("name").to_lowercase(), row.text("value").to_owned()));
        let settings = configured.filter(|(name, _)| !is_managed(EngineKind::Postgres, name)).collect();
        Ok(PreflightReport {
            findings: blockers::check_source(&server, &databases),
            holds: format!("the databases {}", databases.iter().map(|db| identifier(&db.name)).collect::<Vec<_>>().join(", ")),
            heritage: SourceProfile { version: server.version, settings, ..SourceProfile::default() },
        })
    }

    /// Inspects both servers. Changes nothing.
    ///
    /// # Errors
    /// A query failed, or the source is not the server recorded in `state`.
    pub async fn survey(&self, state: Option<&MigrationRecord>) -> Result<Survey, EngineError> {
        let call = Call::new("inspect the source server", SHORT_TIMEOUT);
        let (server, databases) = self.inspect_source(call, state.is_none()).await?;
        if state.is_some_and(|state| state.system_id != server.system_id) {
            let reason = "a different server now answers at the source's address: correct `source.from`";
            return Err(call.error(Fault::Foreign, reason));
        }
        let mut findings = blockers::check_source(&server, &databases);
        findings.extend(blockers::check_target(&self.inspect_local(state, &databases).await?, &server, &databases));
        let mut observed = BTreeMap::new();
        for database in databases.into_iter().filter(|database| database.allows_connections) {
            let has_copy = state.and_then(|state| state.copies.get(&database.name)).is_some_and(Option::is_some);
            let local = if has_copy { self.progress(&database.name).await? } else { None };
            observed.insert(
                database.name,
                SourceDatabase {
                    definitions: database.schema_fingerprint,
                    behind: database.lag_bytes,
                    last_mark: database.last_mark,
                    here: local,
                },
            );
        }
        Ok(Survey { system_id: server.system_id, findings, seen: observed })
    }

    /// Reads the source and its databases. Tries a wrong password to detect trust authentication only if `is_first`, because
    /// servers count failed logins.
    async fn inspect_source(&self, call: Call, is_first: bool) -> Result<(Server, Vec<Database>), EngineError> {
        let control = self.source(CONTROL_DB);
        let address = format!("{}:{} as {}", self.endpoint.host, self.endpoint.port, self.endpoint.login);
        let with_context = |error: EngineError| EngineError { detail: format!("{address}: {}", error.detail), ..error };
        let mut session = control.connect(call).await.map_err(with_context)?;
        let mut server = Server::from_row(&session.row(&Server::query(&self.name)).await?);
        server.reserved_roles = query_names(&mut session, RESERVED_ROLES).await?;
        let others = format!(
            "SELECT slot_name::text AS name FROM pg_replication_slots WHERE slot_name ~ '^regent_move_in_' AND slot_name !~ '^{}'",
            self.name
        );
        server.foreign_slots = query_names(&mut session, &others).await?;
        let listed = if server.is_too_old() { Vec::new() } else { session.rows(DATABASES).await? };
        drop(session);
        let bad_login = control.clone().for_user(&self.endpoint.login, &Secret::new("regent asks whether any will do"));
        server.trusts_login = is_first && bad_login.connect(call).await.is_ok();
        let mut databases = Vec::new();
        for row in &listed {
            databases.extend(self.inspect_database(call, row).await.map_err(with_context)?);
        }
        Ok((server, databases))
    }

    /// Inspects the source database that `row` of [`DATABASES`] describes. Returns `None` for the `postgres` database if it has
    /// no user objects.
    async fn inspect_database(&self, call: Call, row: &Row) -> Result<Option<Database>, EngineError> {
        let (name, locale) = (row.text("name").to_owned(), row.text("locale").to_owned());
        let mut database = Database {
            name,
            locale,
            allows_connections: row.flag("open"),
            is_owned_by_login: row.flag("owned"),
            ..Database::default()
        };
        if !database.allows_connections {
            return Ok(Some(database));
        }
        let target = self.source(&database.name);
        let mut session = target.connect(call).await?;
        if database.name == DEFAULT_DB && !session.row(&definitions::has_user_objects_sql()).await?.flag("used") {
            return Ok(None);
        }
        for row in session.rows(&object_checks::query()).await? {
            database
                .flagged_objects
                .push((row.parse("kind").unwrap_or_default(), format!("{}: {}", database.name, row.text("name"))));
        }
        database.incomparable_columns = object_checks::incomparable_columns(&mut session)
            .await?
            .iter()
            .map(|name| format!("{}: {name}", database.name))
            .collect();
        database.schema_fingerprint = session.row(&definitions::fingerprint_sql(&self.name)).await?.text("print").to_owned();
        database.lag_bytes = self.lag_bytes(&mut session).await?;
        let marks = format!("{}.marks", self.name);
        // Read the marker table only if the login owns its schema: the database's owner could have created one of that name.
        let owned_sql = format!(
            "SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = to_regclass('{marks}') \
             AND pg_get_userbyid(nspowner) = current_user"
        );
        if !session.rows(&owned_sql).await?.is_empty() {
            database.last_mark =
                session.row(&format!("SELECT coalesce(max(number), 0) AS last FROM {marks}")).await?.parse("last");
        }
        Ok(Some(database))
    }

    async fn inspect_local(&self, state: Option<&MigrationRecord>, source: &[Database]) -> Result<TargetServer, EngineError> {
        let (target, call) = (self.local(DEFAULT_DB), Call::new("inspect the cluster's own databases", SHORT_TIMEOUT));
        let mut session = target.connect(call).await?;
        let limit = "SELECT min(setting::int)::text AS workers FROM pg_settings WHERE name IN \
             ('max_logical_replication_workers', 'max_worker_processes', 'max_replication_slots', 'max_active_replication_origins')";
        let workers = session.row(limit).await?.parse("workers").unwrap_or(0);
        let mut local = TargetServer { major: session.major().unwrap_or(0), workers, ..TargetServer::default() };
        for row in session.rows(DATABASES).await? {
            let name = row.text("name");
            if name == DEFAULT_DB {
                row.text("locale").clone_into(&mut local.default_locale);
            }
            let is_claimed =
                |state: &MigrationRecord| !state.copies.contains_key(name) && source.iter().any(|source| source.name == name);
            if state.is_none_or(is_claimed)
                && query_once(self.local(name), call, &definitions::has_user_objects_sql())
                    .await?
                    .iter()
                    .any(|row| row.flag("used"))
            {
                local.non_empty_databases.push(name.to_owned());
            }
        }
        Ok(local)
    }
}
