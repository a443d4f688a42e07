//! Online migration by logical replication, from a source that has an older major version or allows no physical replica. The
//! stages are those of [`regent_core::logical`].
//!
//! ```text
//!   there, in each database    a publication of the user's tables, two slots, a table of numbered marks
//!   here, in each database     its definitions by pg_dump, triggers that refuse clients' writes, a subscription
//!   here, once                 the role regent_move_in, whose comment is the note; a password file, which each start removes
//! ```

pub(super) mod accounts;
mod cleanup;
mod compare;
mod copy;
mod definitions;
mod examine;
mod follow;
mod guard;
mod judge;
mod note;
mod shut;
mod slots;
mod subscription;
mod take_over;
mod traits;

use std::path::Path;
use std::time::Duration;

pub use compare::Compared;
pub use examine::Survey;
use regent_core::MemberId;

use super::session::{Call, Lease, Row, TOOL_OPTIONS, Target};
use super::{settings, tls};
use crate::config::Config;
use crate::error::EngineError;
use crate::external::Place;

/// The old server's password, in the data directory.
pub(super) const PASS_FILE: &str = "regent_move_in.pgpass";
/// Where the old server is asked about all its databases: this one is never closed.
const CONTROL: &str = "template1";
/// Where the note is read and written.
const HOME: &str = "postgres";
/// Questions and small orders.
const SHORT: Duration = Duration::from_secs(30);
/// Longest dump of definitions, wait for the transactions that run there, or reading of its log.
const LONG: Duration = Duration::from_secs(600);
/// Between two looks at something that sends no event.
const LOOK: Duration = Duration::from_millis(5);

/// The old server and the member's own, while that is the primary. Every call may be repeated.
pub struct Logical {
    config: Config,
    place: Place,
    /// Of schemas, publications and subscriptions; slots begin with it. What another cluster has left is not this one's.
    name: String,
    there: Target,
    here: Target,
}

// === impl Logical ===

impl Logical {
    pub(super) fn new(config: &Config, own: &Target, place: &Place, cluster_id: &str) -> Self {
        let id: String = cluster_id.chars().filter(char::is_ascii_hexdigit).take(8).collect();
        let there = Target::to_member(config, Some(MemberId::OUTSIDE), &place.host, place.port);
        // PostgreSQL 13 does not know it; these sessions are never idle for long.
        let there = there.for_user(&place.login, &place.password).without("idle_session_timeout");
        // No trigger fires, ours or people's.
        let here = own.clone().with("session_replication_role", "replica").with("synchronous_commit", "on");
        Self {
            config: config.clone(),
            place: place.clone(),
            name: format!("{}_{}", note::ROLE, id.to_lowercase()),
            there: there.with("synchronous_commit", "local").with("row_security", "off").with("client_min_messages", "error"),
            here: here.with("client_min_messages", "error"),
        }
    }

    fn there(&self, database: &str) -> Target {
        self.there.clone().in_database(database)
    }

    fn here(&self, database: &str) -> Target {
        self.here.clone().in_database(database)
    }

    /// For libpq, which finds the data directory at `data`. A row that a policy hides is an error, and no row less.
    fn conninfo(&self, database: &str, data: &Path, options: &str) -> String {
        let value = |text: &str| format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"));

        format!(
            "host={} port={} user={} dbname={} passfile={} {} gssencmode=disable connect_timeout=5 keepalives_idle=5 \
             keepalives_interval=2 keepalives_count=5 \
             options={}",
            value(&self.place.host),
            self.place.port,
            value(&self.place.login),
            value(database),
            value(&data.join(PASS_FILE).display().to_string()),
            tls::words(&self.config, 0, Some(MemberId::OUTSIDE), &crate::replication_tls::anchors_path(data, MemberId::OUTSIDE)),
            value(&format!("{options}{TOOL_OPTIONS} -c row_security=off")),
        )
    }
}

/// One statement or batch, in a session of its own.
async fn once(target: Target, call: Call, sql: &str) -> Result<Vec<Row>, EngineError> {
    target.connect(call).await?.rows(sql).await
}

/// The column `name` of all rows.
async fn names(session: &mut Lease<'_>, sql: &str) -> Result<Vec<String>, EngineError> {
    Ok(session.rows(sql).await?.iter().map(|row| row.text("name").to_owned()).collect())
}

/// For statements that take as long as the data are large, or as somebody's transaction lasts.
fn patient(target: Target, limit: Duration) -> Target {
    let limit = limit.as_millis().to_string();
    target.with("statement_timeout", &limit).with("lock_timeout", &limit)
}
