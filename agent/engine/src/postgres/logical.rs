//! Online migration by logical replication, from a source that has an older major version or allows no physical replica. The
//! stages are those of [`regent_core::logical`].
//!
//! ```text
//!   source, per database    a publication of the user's tables, two slots, a table of numbered marker rows
//!   local, per database     the schema from pg_dump, triggers that reject client writes, a subscription
//!   local, once             the role regent_move_in, whose comment is the migration state; a password file, removed at each start
//! ```

pub(super) mod accounts;
mod blockers;
mod cleanup;
mod compare;
mod copy;
mod cutover;
mod definitions;
mod examine;
mod fence;
mod object_checks;
mod replicate;
mod slots;
mod state;
mod subscription;
mod write_guard;

use std::path::Path;
use std::time::Duration;

pub use compare::CompareProgress;
pub use examine::Survey;
use regent_core::MemberId;

use super::session::{Call, Row, SessionGuard, TOOL_OPTIONS, Target};
use super::{settings, tls};
use crate::config::Config;
use crate::error::EngineError;
use crate::external::SourceEndpoint;

/// The file in the data directory that holds the password for the source server.
pub(super) const PASS_FILE: &str = "regent_move_in.pgpass";
/// The source database for server-wide queries. The cutover never blocks connections to it.
const CONTROL_DB: &str = "template1";
/// The local database in which the migration state is read and written.
const DEFAULT_DB: &str = "postgres";
/// For queries and quick commands.
const SHORT_TIMEOUT: Duration = Duration::from_secs(30);
/// For dumping a schema, waiting for the source's running transactions, or decoding its WAL.
const LONG_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A logical migration from the source into the local server, which must be the cluster's primary. Every call is idempotent.
pub struct LogicalMigration {
    config: Config,
    endpoint: SourceEndpoint,
    /// The name of the migration's schemas, publications and subscriptions, and the prefix of its slots. It is unique per cluster.
    name: String,
    source: Target,
    local: Target,
}

impl LogicalMigration {
    pub(super) fn new(config: &Config, admin: &Target, endpoint: &SourceEndpoint, cluster_id: &str) -> Self {
        let id: String = cluster_id.chars().filter(char::is_ascii_hexdigit).take(8).collect();
        let source = Target::to_member(config, Some(MemberId::SOURCE), &endpoint.host, endpoint.port);
        // Omit `idle_session_timeout`: PostgreSQL 13 lacks it, and these sessions are never idle for long.
        let source = source.for_user(&endpoint.login, &endpoint.password).without_setting("idle_session_timeout");
        // `session_replication_role = replica` disables triggers, both Regent's and the user's.
        let local = admin.clone().with_setting("session_replication_role", "replica").with_setting("synchronous_commit", "on");
        Self {
            config: config.clone(),
            endpoint: endpoint.clone(),
            name: format!("{}_{}", state::ROLE, id.to_lowercase()),
            source: source
                .with_setting("synchronous_commit", "local")
                .with_setting("row_security", "off")
                .with_setting("client_min_messages", "error"),
            local: local.with_setting("client_min_messages", "error"),
        }
    }

    fn source(&self, database: &str) -> Target {
        self.source.clone().in_database(database)
    }

    fn local(&self, database: &str) -> Target {
        self.local.clone().in_database(database)
    }

    /// A libpq connection string to the source, with the password and CA files in `data_dir`. It turns `row_security` off, so
    /// that a policy causes an error instead of missing rows.
    fn conninfo(&self, database: &str, data_dir: &Path, options: &str) -> String {
        let quote = |text: &str| format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"));

        format!(
            "host={} port={} user={} dbname={} passfile={} {} gssencmode=disable connect_timeout=5 keepalives_idle=5 \
             keepalives_interval=2 keepalives_count=5 \
             options={}",
            quote(&self.endpoint.host),
            self.endpoint.port,
            quote(&self.endpoint.login),
            quote(database),
            quote(&data_dir.join(PASS_FILE).display().to_string()),
            tls::conninfo_options(
                &self.config,
                0,
                Some(MemberId::SOURCE),
                &crate::replication_tls::anchors_path(data_dir, MemberId::SOURCE)
            ),
            quote(&format!("{options}{TOOL_OPTIONS} -c row_security=off")),
        )
    }
}

/// Runs one statement or batch in a new session.
async fn query_once(target: Target, call: Call, sql: &str) -> Result<Vec<Row>, EngineError> {
    target.connect(call).await?.rows(sql).await
}

/// The column `name` of all rows.
async fn query_names(session: &mut SessionGuard<'_>, sql: &str) -> Result<Vec<String>, EngineError> {
    Ok(session.rows(sql).await?.iter().map(|row| row.text("name").to_owned()).collect())
}

/// Sets the statement and lock timeouts, for statements whose duration depends on the data size or on other transactions.
fn with_timeout(target: Target, timeout: Duration) -> Target {
    let timeout = timeout.as_millis().to_string();
    target.with_setting("statement_timeout", &timeout).with_setting("lock_timeout", &timeout)
}
