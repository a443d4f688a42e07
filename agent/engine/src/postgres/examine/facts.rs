//! The preflight queries for PostgreSQL, and their results.

use std::time::Duration;

use regent_core::position::WalPosition;
use tokio::time::Instant;

use super::super::session::{Call, Row, SessionGuard, Target};
use super::super::wal;
use crate::client_rules::ClientRules;
use crate::error::{EngineError, Fault};
use crate::examine::SocketLogin;
use crate::postgres::settings::RESERVED_ROLES;

/// Generous, because some queries run in every database.
const TIMEOUT: Duration = Duration::from_secs(300);
/// How long a standby may take to replay the WAL it has received.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(60);

/// The results of the preflight queries. Lists hold user-facing names.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub(super) version: String,
    /// The superuser that `initdb` created.
    pub(super) superuser: String,
    pub(super) databases: Vec<String>,
    pub(super) role_count: u64,
    pub(super) in_recovery: bool,
    pub(super) system_id: String,
    pub(super) position: Option<WalPosition>,
    /// The `host:port` that a standby streams from.
    pub(super) upstream: String,
    pub(super) checksums: bool,
    pub(super) segment_bytes: u64,
    pub(super) prepared_xacts: u64,
    /// From the configuration files and the command line. The last value of a name wins.
    pub(super) settings: Vec<(String, String)>,
    pub(super) pending_restart: Vec<String>,
    /// Each TLS parameter, with the contents of the file that it names.
    pub(super) certificates: Vec<(String, String)>,
    pub(super) tablespaces: Vec<String>,
    pub(super) reserved_roles: Vec<String>,
    pub(super) logical_slots: Vec<String>,
    pub(super) physical_slots: Vec<String>,
    pub(super) standbys: Vec<String>,
    /// Databases whose collation version has changed since their indexes were built.
    pub(super) stale_collations: Vec<String>,
    pub(super) roles_without_password: Vec<String>,
    pub(super) extensions: Vec<String>,
    /// Unlogged tables that have rows, or had some, and unlogged sequences that no unlogged table owns.
    pub(super) unlogged_relations: Vec<String>,
    /// `pg_hba.conf` rules that require more than a password.
    pub(super) custom_rules: Vec<String>,
    /// Invalid lines in `pg_hba.conf` and `pg_ident.conf`.
    pub(super) rule_errors: Vec<String>,
    /// The full contents of `pg_hba.conf` and `pg_ident.conf`.
    pub(super) auth_files: ClientRules,
}

/// The parameters that name TLS files, which may lie outside the data directory.
const TLS_FILE_PARAMETERS: [&str; 4] = ["ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file"];

const SERVER_STATE_SQL: &str = "SELECT current_setting('server_version') AS version, pg_is_in_recovery()::text AS recovery, \
    (SELECT sender_host || ':' || sender_port FROM pg_stat_wal_receiver WHERE status = 'streaming') AS upstream, \
    (SELECT rolname::text FROM pg_roles WHERE oid = 10) AS superuser, current_setting('data_checksums') AS checksums, \
    (SELECT setting FROM pg_settings WHERE name = 'wal_segment_size') AS segment, (SELECT count(*)::text FROM pg_prepared_xacts) AS prepared, \
    (SELECT count(*)::text FROM pg_roles WHERE rolname !~ '^pg_') AS roles, (SELECT rolsuper::text FROM pg_roles WHERE rolname = current_user) AS super, \
    (SELECT system_identifier::text FROM pg_control_system()) AS system_id";

/// The settings in files, by increasing precedence. Includes values that await a restart, which the server reports as errors.
const FILE_SETTINGS: &str = "SELECT name, setting AS value FROM pg_file_settings WHERE name IS NOT NULL \
    AND (error IS NULL OR error = 'setting could not be applied') ORDER BY seqno";
const COMMAND_LINE_SETTINGS: &str = "SELECT name, current_setting(name) AS value FROM pg_settings WHERE source = 'command line'";

const STALE_COLLATIONS: &str = "SELECT datname::text AS name FROM pg_database \
    WHERE datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid) AND datcollversion IS NOT NULL";

const UNLOGGED_RELATIONS: &str = "SELECT format('%s.%s', current_database(), oid::regclass) AS name FROM pg_class \
    WHERE relpersistence = 'u' AND CASE relkind WHEN 'r' THEN pg_relation_size(oid) > 0 WHEN 'S' THEN NOT EXISTS ( \
    SELECT FROM pg_depend d JOIN pg_class t ON t.oid = refobjid WHERE classid = t.tableoid AND objid = pg_class.oid AND t.relpersistence = 'u') END";

const STANDBYS: &str = "SELECT coalesce(nullif(application_name, ''), usename::text) || coalesce(' from ' || client_addr::text, '') AS name FROM pg_stat_replication";

/// Lists the `pg_hba.conf` rules that Regent's default password rule does not cover, and invalid lines, whose meaning is unknown.
const CUSTOM_RULES: &str = "SELECT auth_method || ' for ' || array_to_string(user_name, ',') || ' in ' || array_to_string(database, ',') \
    || coalesce(' from ' || address, '') AS name FROM pg_hba_file_rules WHERE error IS NULL AND NOT ('replication' = ANY (database)) \
    AND (auth_method NOT IN ('scram-sha-256', 'md5', 'password', 'peer', 'trust', 'ident') \
         OR (type <> 'local' AND (type <> 'host' OR database <> '{all}' OR user_name <> '{all}' \
             OR address NOT IN ('all', '0.0.0.0', '::', '127.0.0.1', '::1', 'samehost')))) \
    UNION ALL SELECT 'line ' || line_number || ': ' || error FROM pg_hba_file_rules \
    WHERE error IS NOT NULL AND error NOT LIKE '%record cannot match because%'";

const AUTH_FILES: &str = "SELECT encode(pg_read_binary_file(current_setting('hba_file')), 'hex') AS rules, \
    encode(pg_read_binary_file(current_setting('ident_file'), 0, 1048576, true), 'hex') AS maps";

const RULE_ERRORS: &str = "SELECT 'pg_hba.conf, line ' || line_number || ': ' || error AS name FROM pg_hba_file_rules \
    WHERE error IS NOT NULL AND error NOT LIKE '%record cannot match because%' \
    UNION ALL SELECT 'pg_ident.conf, line ' || line_number || ': ' || error FROM pg_ident_file_mappings WHERE error IS NOT NULL";

impl Facts {
    pub(super) async fn read(login: &SocketLogin) -> Result<Self, EngineError> {
        let call = Call::new("query the old server", TIMEOUT);
        let port = login.socket.trim_start_matches(".s.PGSQL.").parse().unwrap_or(5432);
        let target = Target::new("localhost", port, &login.user, &login.password).with_socket(login.directory.clone());
        let target = target.with_setting("statement_timeout", "300000").with_setting("lc_messages", "C");
        let session = target.connect(call).await.map_err(|error| explain_denied(error, &login.user))?;
        Self::query(&target, session, &login.user).await
    }

    /// Runs the queries in an existing session. `target` opens the sessions in the other databases.
    pub(super) async fn query(target: &Target, mut session: SessionGuard<'_>, user: &str) -> Result<Self, EngineError> {
        let call = session.call();
        let state = session.row(SERVER_STATE_SQL).await?;
        if !state.flag("super") {
            let detail = format!(
                "{user} is not a superuser: pass one, with its password; to migrate a managed database, set `logical: true`"
            );
            return Err(call.error(Fault::Refused, detail));
        }
        let position = position(&mut session).await;
        let databases = query_names(
            &mut session,
            "SELECT datname::text AS name FROM pg_database WHERE datallowconn AND datconnlimit <> -2 AND NOT datistemplate",
        )
        .await?;
        let mut settings = query_settings(&mut session, FILE_SETTINGS).await?;
        settings.extend(query_settings(&mut session, COMMAND_LINE_SETTINGS).await?);
        let slots = "SELECT slot_name::text AS name FROM pg_replication_slots WHERE NOT temporary AND slot_type = ";
        let mut facts = Self {
            version: state.text("version").to_owned(),
            superuser: state.text("superuser").to_owned(),
            role_count: state.parse("roles").unwrap_or(0),
            in_recovery: state.flag("recovery"),
            system_id: state.text("system_id").to_owned(),
            position,
            upstream: state.text("upstream").to_owned(),
            checksums: state.text("checksums") == "on",
            segment_bytes: state.parse("segment").unwrap_or(0),
            prepared_xacts: state.parse("prepared").unwrap_or(0),
            settings,
            pending_restart: query_names(&mut session, "SELECT name FROM pg_settings WHERE pending_restart").await?,
            certificates: Vec::new(),
            tablespaces: query_names(
                &mut session,
                "SELECT spcname::text AS name FROM pg_tablespace WHERE oid NOT IN (1663, 1664)",
            )
            .await?,
            reserved_roles: query_names(&mut session, RESERVED_ROLES).await?,
            logical_slots: query_names(&mut session, &format!("{slots}'logical'")).await?,
            physical_slots: query_names(&mut session, &format!("{slots}'physical'")).await?,
            standbys: query_names(&mut session, STANDBYS).await?,
            stale_collations: query_names(&mut session, STALE_COLLATIONS).await?,
            roles_without_password: query_names(
                &mut session,
                "SELECT rolname::text AS name FROM pg_authid WHERE rolcanlogin AND rolpassword IS NULL",
            )
            .await?,
            extensions: Vec::new(),
            unlogged_relations: Vec::new(),
            custom_rules: query_names(&mut session, CUSTOM_RULES).await?,
            rule_errors: query_names(&mut session, RULE_ERRORS).await?,
            auth_files: ClientRules::default(),
            databases,
        };
        facts.certificates = read_tls_files(&mut session).await?;
        let auth_files = session.row(AUTH_FILES).await?;
        facts.auth_files = ClientRules { rules: file_text(&auth_files, "rules"), maps: file_text(&auth_files, "maps") };
        drop(session);
        for database in &facts.databases {
            let target = target.clone().in_database(database);
            let mut session = target.connect(call).await?;
            let sql = "SELECT extname || ' ' || extversion AS name FROM pg_extension WHERE extname <> 'plpgsql'";
            facts.extensions.extend(query_names(&mut session, sql).await?);
            facts.unlogged_relations.extend(query_names(&mut session, UNLOGGED_RELATIONS).await?);
        }
        facts.extensions.sort();
        facts.extensions.dedup();
        Ok(facts)
    }

    /// The configured value of a parameter, or an empty string.
    pub(super) fn setting(&self, name: &str) -> &str {
        self.settings.iter().rfind(|(key, _)| key == name).map_or("", |(_, value)| value.as_str())
    }
}

/// The server's WAL position, or `None` for a just-started standby that is still replaying received WAL.
async fn position(session: &mut SessionGuard<'_>) -> Option<WalPosition> {
    let until = Instant::now() + REPLAY_TIMEOUT;
    while Instant::now() < until {
        let progress = wal::progress(session).await.ok()?;
        if !progress.in_recovery || progress.is_wal_exhausted || progress.receiver_exists {
            return wal::reported_position(session, &progress).await.ok();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    None
}

async fn query_names(session: &mut SessionGuard<'_>, sql: &str) -> Result<Vec<String>, EngineError> {
    Ok(session.rows(sql).await?.iter().map(|row| row.text("name").to_owned()).collect())
}

async fn query_settings(session: &mut SessionGuard<'_>, sql: &str) -> Result<Vec<(String, String)>, EngineError> {
    let rows = session.rows(sql).await?;
    Ok(rows.iter().map(|row| (row.text("name").to_lowercase(), row.text("value").to_owned())).collect())
}

/// Decodes a file that was read as hex because its comments may not be valid text in the database's encoding.
fn file_text(row: &Row, column: &str) -> String {
    String::from_utf8_lossy(&hex::decode(row.text(column)).unwrap_or_default()).into_owned()
}

/// Reads only the TLS files outside the data directory. The others are cloned with it.
async fn read_tls_files(session: &mut SessionGuard<'_>) -> Result<Vec<(String, String)>, EngineError> {
    let mut files = Vec::new();
    if session.row("SELECT current_setting('ssl') AS ssl").await?.text("ssl") != "on" {
        return Ok(files);
    }
    for name in TLS_FILE_PARAMETERS {
        let path = session.row(&format!("SELECT current_setting('{name}') AS path")).await?.text("path").to_owned();
        if path.starts_with('/') {
            let sql = format!("SELECT encode(pg_read_binary_file({}), 'hex') AS text", super::super::session::literal(&path));
            files.push((name.to_owned(), file_text(&session.row(&sql).await?, "text")));
        }
    }
    Ok(files)
}

fn explain_denied(error: EngineError, user: &str) -> EngineError {
    if error.fault != Fault::Denied {
        return error;
    }
    let detail = format!(
        "{user} cannot log in through the socket ({}): pass a superuser as --login NAME --password-file FILE",
        error.detail
    );
    EngineError::new(error.doing, Fault::Refused, detail)
}
