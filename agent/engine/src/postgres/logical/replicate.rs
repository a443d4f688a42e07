//! Supplements a subscription: reports its progress and its last error, copies sequences and refreshes views.

use std::time::Duration;

use regent_core::logical::{MigrationRecord, Progress};
use regent_supervisor::protocol::{Rpc, RpcReply};

use super::super::session::{Call, SessionGuard, literal};
use super::{DEFAULT_DB, LogicalMigration, SHORT_TIMEOUT, definitions, query_names, query_once, with_timeout};
use crate::error::{EngineError, Fault};
use crate::error_text::without_values;
use crate::host::Host;

/// For refreshing all materialized views of a database.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// The server's log message for a failed subscription.
const DISABLED_MESSAGE: &str = "has been disabled because of an error";

impl LogicalMigration {
    /// The database's copy and replication progress, or `None` if it has no subscription.
    pub async fn progress(&self, database: &str) -> Result<Option<Progress>, EngineError> {
        let call = Call::new("inspect a copy", SHORT_TIMEOUT);
        let Some(subscription) = query_once(self.local(DEFAULT_DB), call, &self.subscription_sql(database)).await?.pop() else {
            return Ok(None);
        };
        let sql = format!(
            "SELECT * FROM (SELECT count(*) - 1 AS tables, greatest(count(*) FILTER (WHERE srsubstate = 'r') - 1, 0) AS copied \
             FROM pg_subscription_rel WHERE srsubid = {}) t, (SELECT count(*) AS marks, coalesce(max(number), 0) AS last FROM {}.marks) m",
            literal(subscription.text("oid")),
            self.name
        );
        let row = self.local(database).connect(call).await?.row(&sql).await?;
        let [tables, copied, marks, last_mark] =
            ["tables", "copied", "marks", "last"].map(|column| row.parse(column).unwrap_or(0));
        Ok(Some(Progress { tables, copied, last_mark, has_gap: marks != last_mark, has_stopped: !subscription.flag("enabled") }))
    }

    /// Copies what subscriptions omit (sequence values and roles), and inserts a marker row in each database to track progress.
    pub async fn follow(&self, state: &MigrationRecord) -> Result<(), EngineError> {
        for database in state.copies.keys() {
            let (source, local, call) =
                (self.source(database), self.local(database), Call::new("replicate from the source server", SHORT_TIMEOUT));
            let (mut source, mut local) = (source.connect(call).await?, local.connect(call).await?);
            self.insert_marker(&mut source).await?;
            copy_used_sequences(&mut source, &mut local).await?;
        }
        self.mirror_accounts(state, None, Call::new("copy the roles", SHORT_TIMEOUT)).await
    }

    /// The last error that disabled a subscription, if it is still in the local server's log tail.
    pub async fn last_error(&self, host: &dyn Host) -> Option<String> {
        let Ok(RpcReply::Said { words: log_tail }) = host.call_supervisor(Rpc::Listen, SHORT_TIMEOUT).await else { return None };
        subscription_error(&log_tail).map(without_values)
    }

    /// Refreshes the materialized views that are populated only on the source. Call it once the tables are copied.
    pub async fn refresh_views(&self, database: &str) -> Result<(), EngineError> {
        let (source, local, call) = (
            self.source(database),
            with_timeout(self.local(database), REFRESH_TIMEOUT),
            Call::new("refresh a materialized view", REFRESH_TIMEOUT),
        );
        let populated =
            query_names(&mut source.connect(call).await?, &definitions::names_sql("c.relkind = 'm' AND c.relispopulated"))
                .await?;
        let mut session = local.connect(call).await?;
        let mut pending = query_names(&mut session, &definitions::names_sql("c.relkind = 'm' AND NOT c.relispopulated")).await?;
        pending.retain(|view| populated.contains(view));
        // Retry while there is progress, because a view may depend on another.
        loop {
            let (before, mut failed) = (pending.len(), Ok(()));
            for view in std::mem::take(&mut pending) {
                if let Err(error) = session.run(&format!("SET search_path = public; REFRESH MATERIALIZED VIEW {view}")).await {
                    failed = Err(error);
                    pending.push(view);
                }
            }
            if pending.len() == before {
                return failed;
            }
        }
    }

    /// A query for the `oid` of the database's subscription, and whether it is `enabled`.
    fn subscription_sql(&self, database: &str) -> String {
        format!(
            "SELECT s.oid::text, subenabled::text AS enabled FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid \
             WHERE subname = '{}' AND datname = {}",
            self.name,
            literal(database)
        )
    }

    /// Inserts the next marker row on the source. Once it has replicated, so have all earlier commits.
    pub(super) async fn insert_marker(&self, source: &mut SessionGuard<'_>) -> Result<u64, EngineError> {
        let sql = format!("INSERT INTO {0}.marks SELECT coalesce(max(number), 0) + 1 FROM {0}.marks RETURNING number", self.name);
        Ok(source.row(&sql).await?.parse("number").unwrap_or(u64::MAX))
    }
}

/// Copies the values of sequences that have been used. Reads them by OID, because a user on the source could replace a sequence
/// with a view of the same name, whose query would then run with the agent's privileges.
async fn copy_used_sequences(source: &mut SessionGuard<'_>, local: &mut SessionGuard<'_>) -> Result<(), EngineError> {
    let steps = format!(
        "SELECT format('SELECT setval(%L, %L);', c.oid::regclass, pg_sequence_last_value(c.oid)) AS name FROM {} AND c.relkind = 'S'",
        definitions::user_relations_sql()
    );
    local.run(&query_names(source, &steps).await?.concat()).await
}

/// Copies the values of all sequences. It selects from each sequence, which is the only way to see a value that was set but never
/// used. The source must be fenced.
pub(super) async fn copy_sequences(source: &mut SessionGuard<'_>, local: &mut SessionGuard<'_>) -> Result<(), EngineError> {
    let sequences = query_names(source, &definitions::names_sql("c.relkind = 'S'")).await?;
    if sequences.is_empty() {
        return Ok(());
    }
    let select = |name: &String| format!("SELECT {} AS name, last_value, is_called FROM {name}", literal(name));
    let mut steps = Vec::new();
    for row in source.rows(&sequences.iter().map(select).collect::<Vec<_>>().join("; ")).await? {
        let name = row.text("name");
        let value: i64 = row
            .parse("last_value")
            .ok_or_else(|| source.call().error(Fault::Refused, format!("{name} is no longer a sequence")))?;
        steps.push(format!("SELECT setval({}, '{value}', {})", literal(name), row.flag("is_called")));
    }
    local.run(&steps.join("; ")).await
}

/// The last error in the log before the subscription was disabled.
fn subscription_error(log_tail: &str) -> Option<&str> {
    let mut before = log_tail.lines().rev().skip_while(|line| !line.contains(DISABLED_MESSAGE));
    before.find_map(|line| Some(line.split_once("ERROR:")?.1.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscription_error_is_reported_and_client_errors_are_ignored() {
        let log_tail = "[7] ERROR:  new row violates check constraint \"c\"\n[7] DETAIL:  Failing row contains (secret).\n\
             [7] LOG:  subscription \"s\" has been disabled because of an error\n[9] ERROR:  syntax error\n";
        assert_eq!(subscription_error(log_tail), Some("new row violates check constraint \"c\""));
        assert_eq!(subscription_error("[9] ERROR:  syntax error\n"), None);
    }
}
