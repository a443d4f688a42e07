//! The preflight queries for PostgreSQL, and their results.

use std::time::Duration;

use regent_core::position::WalPosition;
use tokio::time::Instant;

use super::super::session::{Call, Lease, Row, Target};
use super::super::wal;
use crate::client_rules::ClientRules;
use crate::error::{EngineError, Fault};
use crate::examine::Access;
use crate::postgres::user_accounts::bytes;

/// Some of the questions look at every database.
const LIMIT: Duration = Duration::from_secs(300);
/// For a standby to replay what it had received.
const REPLAYS: Duration = Duration::from_secs(60);

/// Everything. Lists are of names, as people know them.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub(super) version: String,
    /// Made by `initdb`.
    pub(super) superuser: String,
    pub(super) databases: Vec<String>,
    pub(super) roles: u64,
    pub(super) in_recovery: bool,
    pub(super) system_id: String,
    pub(super) position: Option<WalPosition>,
    /// Of a standby that streams.
    pub(super) upstream: String,
    pub(super) checksums: bool,
    /// Bytes.
    pub(super) segment: u64,
    pub(super) prepared: u64,
    /// As files and the command line say them; the last one of a name counts.
    pub(super) settings: Vec<(String, String)>,
    pub(super) pending: Vec<String>,
    /// What the files hold that TLS settings name: the setting, the text.
    pub(super) certificates: Vec<(String, String)>,
    pub(super) tablespaces: Vec<String>,
    pub(super) names_taken: Vec<String>,
    pub(super) logical_slots: Vec<String>,
    pub(super) physical_slots: Vec<String>,
    pub(super) followers: Vec<String>,
    /// Databases whose texts are sorted otherwise than their indexes.
    pub(super) resorted: Vec<String>,
    pub(super) without_password: Vec<String>,
    pub(super) extensions: Vec<String>,
    /// Unlogged tables that have rows, or had some, and unlogged sequences that no unlogged table owns.
    pub(super) unlogged: Vec<String>,
    /// Rules for clients that are more than a password.
    pub(super) rules: Vec<String>,
    /// Lines of both files that the server itself does not take.
    pub(super) misread: Vec<String>,
    /// All of them, and the maps that they use.
    pub(super) doors: ClientRules,
}

/// TLS files that may lie outside of the data directory.
pub(super) const CERTIFICATES: [&str; 4] = ["ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file"];

const STATE: &str = "SELECT current_setting('server_version') AS version, pg_is_in_recovery()::text AS recovery, \
    (SELECT sender_host || ':' || sender_port FROM pg_stat_wal_receiver WHERE status = 'streaming') AS upstream, \
    (SELECT rolname::text FROM pg_roles WHERE oid = 10) AS superuser, current_setting('data_checksums') AS checksums, \
    (SELECT setting FROM pg_settings WHERE name = 'wal_segment_size') AS segment, (SELECT count(*)::text FROM pg_prepared_xacts) AS prepared, \
    (SELECT count(*)::text FROM pg_roles WHERE rolname !~ '^pg_') AS roles, (SELECT rolsuper::text FROM pg_roles WHERE rolname = current_user) AS super, \
    (SELECT system_identifier::text FROM pg_control_system()) AS system_id";

/// In the order in which they count. A changed value that needs a restart is an error to the server.
const WRITTEN: &str = "SELECT name, setting AS value FROM pg_file_settings WHERE name IS NOT NULL \
    AND (error IS NULL OR error = 'setting could not be applied') ORDER BY seqno";
const ON_COMMAND_LINE: &str = "SELECT name, current_setting(name) AS value FROM pg_settings WHERE source = 'command line'";

const RESORTED: &str = "SELECT datname::text AS name FROM pg_database \
    WHERE datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid) AND datcollversion IS NOT NULL";

const UNLOGGED: &str = "SELECT format('%s.%s', current_database(), oid::regclass) AS name FROM pg_class \
    WHERE relpersistence = 'u' AND CASE relkind WHEN 'r' THEN pg_relation_size(oid) > 0 WHEN 'S' THEN NOT EXISTS ( \
    SELECT FROM pg_depend d JOIN pg_class t ON t.oid = refobjid WHERE classid = t.tableoid AND objid = pg_class.oid AND t.relpersistence = 'u') END";

const FOLLOWERS: &str = "SELECT coalesce(nullif(application_name, ''), usename::text) || coalesce(' from ' || client_addr::text, '') AS name FROM pg_stat_replication";

/// Whoever has a password is let in anyway. A line that the server does not take may say anything.
const RULES: &str = "SELECT auth_method || ' for ' || array_to_string(user_name, ',') || ' in ' || array_to_string(database, ',') \
    || coalesce(' from ' || address, '') AS name FROM pg_hba_file_rules WHERE error IS NULL AND NOT ('replication' = ANY (database)) \
    AND (auth_method NOT IN ('scram-sha-256', 'md5', 'password', 'peer', 'trust', 'ident') \
         OR (type <> 'local' AND (type <> 'host' OR database <> '{all}' OR user_name <> '{all}' \
             OR address NOT IN ('all', '0.0.0.0', '::', '127.0.0.1', '::1', 'samehost')))) \
    UNION ALL SELECT 'line ' || line_number || ': ' || error FROM pg_hba_file_rules \
    WHERE error IS NOT NULL AND error NOT LIKE '%record cannot match because%'";

const DOORS: &str = "SELECT encode(pg_read_binary_file(current_setting('hba_file')), 'hex') AS rules, \
    encode(pg_read_binary_file(current_setting('ident_file'), 0, 1048576, true), 'hex') AS maps";

const MISREAD: &str = "SELECT 'pg_hba.conf, line ' || line_number || ': ' || error AS name FROM pg_hba_file_rules \
    WHERE error IS NOT NULL AND error NOT LIKE '%record cannot match because%' \
    UNION ALL SELECT 'pg_ident.conf, line ' || line_number || ': ' || error FROM pg_ident_file_mappings WHERE error IS NOT NULL";

// === impl Facts ===

impl Facts {
    pub(super) async fn read(access: &Access) -> Result<Self, EngineError> {
        let call = Call::new("query the old server", LIMIT);
        let port = access.socket.trim_start_matches(".s.PGSQL.").parse().unwrap_or(5432);
        let target = Target::new("localhost", port, &access.user, &access.password).with_socket(access.directory.clone());
        let target = target.with("statement_timeout", "300000").with("lc_messages", "C");
        let connected = target.connect(call).await.map_err(|error| closed(error, &access.user))?;
        Self::ask(&target, connected, &access.user).await
    }

    /// The same by any session, with `target` for others like it.
    pub(super) async fn ask(target: &Target, mut session: Lease<'_>, user: &str) -> Result<Self, EngineError> {
        let call = session.call();
        let state = session.row(STATE).await?;
        if !state.flag("super") {
            let detail = format!(
                "{user} is not a superuser: pass one, with its password; to migrate a managed database, set `logical: true`"
            );
            return Err(call.error(Fault::Refused, detail));
        }
        let position = position(&mut session).await;
        let databases = names(
            &mut session,
            "SELECT datname::text AS name FROM pg_database WHERE datallowconn AND datconnlimit <> -2 AND NOT datistemplate",
        )
        .await?;
        let mut settings = pairs(&mut session, WRITTEN).await?;
        settings.extend(pairs(&mut session, ON_COMMAND_LINE).await?);
        let slots = "SELECT slot_name::text AS name FROM pg_replication_slots WHERE NOT temporary AND slot_type = ";
        let mut facts = Self {
            version: state.text("version").to_owned(),
            superuser: state.text("superuser").to_owned(),
            roles: state.parse("roles").unwrap_or(0),
            in_recovery: state.flag("recovery"),
            system_id: state.text("system_id").to_owned(),
            position,
            upstream: state.text("upstream").to_owned(),
            checksums: state.text("checksums") == "on",
            segment: state.parse("segment").unwrap_or(0),
            prepared: state.parse("prepared").unwrap_or(0),
            settings,
            pending: names(&mut session, "SELECT name FROM pg_settings WHERE pending_restart").await?,
            certificates: Vec::new(),
            tablespaces: names(&mut session, "SELECT spcname::text AS name FROM pg_tablespace WHERE oid NOT IN (1663, 1664)")
                .await?,
            names_taken: names(&mut session, "SELECT rolname::text AS name FROM pg_roles WHERE rolname ~ '^regent(_|$)'").await?,
            logical_slots: names(&mut session, &format!("{slots}'logical'")).await?,
            physical_slots: names(&mut session, &format!("{slots}'physical'")).await?,
            followers: names(&mut session, FOLLOWERS).await?,
            resorted: names(&mut session, RESORTED).await?,
            without_password: names(
                &mut session,
                "SELECT rolname::text AS name FROM pg_authid WHERE rolcanlogin AND rolpassword IS NULL",
            )
            .await?,
            extensions: Vec::new(),
            unlogged: Vec::new(),
            rules: names(&mut session, RULES).await?,
            misread: names(&mut session, MISREAD).await?,
            doors: ClientRules::default(),
            databases,
        };
        facts.certificates = certificates(&mut session).await?;
        let doors = session.row(DOORS).await?;
        facts.doors = ClientRules { rules: file(&doors, "rules"), maps: file(&doors, "maps") };
        drop(session);
        for database in &facts.databases {
            let target = target.clone().in_database(database);
            let mut session = target.connect(call).await?;
            let found = "SELECT extname || ' ' || extversion AS name FROM pg_extension WHERE extname <> 'plpgsql'";
            facts.extensions.extend(names(&mut session, found).await?);
            facts.unlogged.extend(names(&mut session, UNLOGGED).await?);
        }
        facts.extensions.sort();
        facts.extensions.dedup();
        Ok(facts)
    }

    /// What people have set; empty where nobody has.
    pub(super) fn setting(&self, name: &str) -> &str {
        self.settings.iter().rfind(|(known, _)| known == name).map_or("", |(_, value)| value.as_str())
    }
}

/// What it holds; `None`: a standby that has just started, and still replays what it had received.
async fn position(session: &mut Lease<'_>) -> Option<WalPosition> {
    let until = Instant::now() + REPLAYS;
    while Instant::now() < until {
        let progress = wal::progress(session).await.ok()?;
        if !progress.in_recovery || progress.exhausted || progress.receiver_exists {
            return wal::reported(session, &progress).await.ok();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    None
}

async fn names(session: &mut Lease<'_>, sql: &str) -> Result<Vec<String>, EngineError> {
    Ok(session.rows(sql).await?.iter().map(|row| row.text("name").to_owned()).collect())
}

async fn pairs(session: &mut Lease<'_>, sql: &str) -> Result<Vec<(String, String)>, EngineError> {
    let rows = session.rows(sql).await?;
    Ok(rows.iter().map(|row| (row.text("name").to_lowercase(), row.text("value").to_owned())).collect())
}

/// What a file of the server's holds. Its comments may be in another character set than the database, which would not tell it as text.
fn file(row: &Row, column: &str) -> String {
    String::from_utf8_lossy(&bytes(row.text(column)).unwrap_or_default()).into_owned()
}

/// Only those outside of the data directory: the others go with it.
async fn certificates(session: &mut Lease<'_>) -> Result<Vec<(String, String)>, EngineError> {
    let mut all = Vec::new();
    if session.row("SELECT current_setting('ssl') AS ssl").await?.text("ssl") != "on" {
        return Ok(all);
    }
    for name in CERTIFICATES {
        let path = session.row(&format!("SELECT current_setting('{name}') AS path")).await?.text("path").to_owned();
        if path.starts_with('/') {
            let sql = format!("SELECT encode(pg_read_binary_file({}), 'hex') AS text", super::super::session::literal(&path));
            all.push((name.to_owned(), file(&session.row(&sql).await?, "text")));
        }
    }
    Ok(all)
}

fn closed(error: EngineError, user: &str) -> EngineError {
    if error.fault != Fault::Denied {
        return error;
    }
    let detail = format!(
        "{user} cannot log in through the socket ({}): pass a superuser as --login NAME --password-file FILE",
        error.detail
    );
    EngineError::new(error.doing, Fault::Refused, detail)
}
