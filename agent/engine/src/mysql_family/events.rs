//! Keeps the status of scheduled events across promotions and restores.
//!
//! A replica gives enabled and disabled events the same status. So the primary lists the disabled ones in a view, which replicates.
//! A view is replaced by one statement that needs no earlier state, so no replica can fail to apply it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout_at;

use super::session::{Call, PersistentConnection, Row, Session, Target, identifier, literal};
use crate::error::{EngineError, Fault};
use crate::temporary::Handover;

/// For all events together. Each change waits for a replica, like any commit.
const TIMEOUT: Duration = Duration::from_secs(60);
const RECORD_ACTION: &str = "record the disabled events";

const LIST: &str = "SELECT EVENT_SCHEMA AS db, EVENT_NAME AS name, STATUS AS status, DEFINER AS definer, \
     CHARACTER_SET_CLIENT AS characters, COLLATION_CONNECTION AS collation FROM information_schema.EVENTS";

/// Database and name, in lower case.
type Name = (String, String);

/// The scheduled events of a member's server.
#[derive(Clone)]
pub(crate) struct Events {
    /// Its sessions write the binlog.
    logged: Target,
    /// Held during each write, and during a MariaDB demotion.
    lock: Arc<Mutex<()>>,
    /// The statuses for which the view is known to be right.
    recorded_for: Arc<Mutex<BTreeSet<(Name, String)>>>,
}

impl Events {
    pub(crate) fn new(logged: Target, lock: Arc<Mutex<()>>) -> Self {
        Self { logged, lock, recorded_for: Arc::default() }
    }

    /// After a promotion, gives each event the status that it had on the former primary. Runs in the background.
    pub(crate) fn resume_later(&self) {
        let this = self.clone();
        tokio::spawn(async move {
            if let Err(error) = this.resume(&Call::new("enable the scheduled events", TIMEOUT)).await {
                tracing::warn!(%error, "Scheduled events are still disabled: enable them with ALTER EVENT … ENABLE");
            }
        });
    }

    async fn resume(&self, call: &Call) -> Result<(), EngineError> {
        self.recorded_for.lock().await.clear();
        let mut session = self.logged.connect(call).await?;
        let disabled = read_disabled(&mut session, call).await?;
        for event in session.rows(call, LIST).await?.iter().filter(|event| is_replicated(event)) {
            let Some(_guard) = self.lock_if_primary(&mut session, call).await? else { break };
            let status = if is_disabled(event, &disabled) { "DISABLE" } else { "ENABLE" };
            alter(&mut session, call, event, &alter_sql(event, status)).await?;
            tracing::info!(database = event.text("db"), event = event.text("name"), status, "Restored the status of an event");
        }
        Ok(())
    }

    /// See [`crate::traits::BinlogReplication::record_events`].
    pub(crate) async fn record(&self, status: &PersistentConnection, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new(RECORD_ACTION, deadline);
        let timeout = |_| call.error(Fault::Timeout, "the write waits for a replica or a lock");
        let mut recorded_for = timeout_at(call.deadline, Arc::clone(&self.recorded_for).lock_owned()).await.map_err(timeout)?;
        let events = status.lock(&call).await?.rows(&call, LIST).await?;
        let statuses = events.iter().map(|event| (name(event), event.text("status").to_owned())).collect();
        if *recorded_for == statuses {
            return Ok(());
        }
        // The write keeps its locks even if the caller stops waiting.
        let this = self.clone();
        let write = tokio::spawn(async move { this.update_view(&events).await.map(|()| *recorded_for = statuses) });
        timeout_at(call.deadline, write).await.map_err(timeout)?.map_err(|error| call.error(Fault::Server, error.to_string()))?
    }

    async fn update_view(&self, events: &[Row]) -> Result<(), EngineError> {
        let call = Call::new(RECORD_ACTION, TIMEOUT);
        let mut session = self.logged.connect(&call).await?;
        session.run(&call, "SET SESSION lock_wait_timeout = 1").await?;
        let before = read_disabled(&mut session, &call).await?;
        let disabled = events.iter().filter(|event| is_disabled(event, &before)).map(name).collect();
        if before != disabled {
            let lock = self.lock_if_primary(&mut session, &call).await?;
            let _guard = lock.ok_or_else(|| call.error(Fault::ReadOnly, "the server is not the primary"))?;
            session.run(&call, &view_sql(&disabled)).await?;
        }
        Ok(())
    }

    /// `None` after a demotion, when MariaDB would still let the agent write.
    async fn lock_if_primary(&self, session: &mut Session, call: &Call) -> Result<Option<MutexGuard<'_, ()>>, EngineError> {
        let result = timeout_at(call.deadline, self.lock.lock()).await;
        let lock = result.map_err(|_| call.error(Fault::Timeout, "another agent write is waiting for a replica"))?;
        Ok(session.is_writable(call).await?.then_some(lock))
    }
}

/// For restored data: reports each event that would run on a primary, and disables it if events are to be held.
pub(crate) async fn review_restored(session: &mut Session, call: &Call, handover: &Handover) -> Result<Vec<String>, EngineError> {
    let mut disabled = read_disabled(session, call).await?;
    let events = session.rows(call, &format!("{LIST} WHERE STATUS <> 'DISABLED'")).await?;
    // The view lags behind the statements in the binlog.
    if disabled.iter().any(|name| handover.is_event_disabled.get(name) == Some(&false)) {
        disabled.retain(|name| handover.is_event_disabled.get(name) != Some(&false));
        session.run(call, &format!("SET GLOBAL read_only = OFF; {}", view_sql(&disabled))).await?;
    }
    let mut notes = Vec::new();
    for event in events {
        if is_disabled(&event, &disabled) || handover.is_event_disabled.get(&name(&event)) == Some(&true) {
            disable(session, call, &event).await?;
        } else {
            let warning = "runs as soon as the restored data serve. The server setting `event_scheduler: \"OFF\"` holds it";
            notes.push(hold_or_report(session, call, &event, handover.hold_events, warning).await?);
        }
    }
    Ok(notes)
}

/// After [`review_restored`]: the same for the one database of a partial restore.
pub(crate) async fn review_database(
    session: &mut Session,
    call: &Call,
    database: &str,
    hold: bool,
) -> Result<Vec<String>, EngineError> {
    let (events, mut notes) = (session.rows(call, &format!("{LIST} WHERE STATUS <> 'DISABLED'")).await?, Vec::new());
    for event in events.iter().filter(|event| event.text("db") == database) {
        notes
            .push(hold_or_report(session, call, event, hold, "runs as soon as it is restored. --hold-events disables it").await?);
    }
    Ok(notes)
}

async fn hold_or_report(
    session: &mut Session,
    call: &Call,
    event: &Row,
    hold: bool,
    warning: &str,
) -> Result<String, EngineError> {
    let name = format!("event {}.{}", event.text("db"), event.text("name"));
    if !hold {
        return Ok(format!("{name} {warning}"));
    }
    disable(session, call, event).await?;
    Ok(format!("{name} is disabled. To release it: {}", alter_sql(event, "ENABLE")))
}

/// On a temporary server.
async fn disable(session: &mut Session, call: &Call, event: &Row) -> Result<(), EngineError> {
    session.run(call, "SET GLOBAL read_only = OFF").await?;
    alter(session, call, event, &alter_sql(event, "DISABLE")).await
}

fn name(event: &Row) -> Name {
    (event.text("db").to_lowercase(), event.text("name").to_lowercase())
}

/// `SLAVESIDE_DISABLED` or `REPLICA_SIDE_DISABLED`.
fn is_replicated(event: &Row) -> bool {
    event.text("status").ends_with("SIDE_DISABLED")
}

fn is_disabled(event: &Row, recorded: &BTreeSet<Name>) -> bool {
    event.text("status") == "DISABLED" || (is_replicated(event) && recorded.contains(&name(event)))
}

/// The view exists only once an event has been disabled.
async fn read_disabled(session: &mut Session, call: &Call) -> Result<BTreeSet<Name>, EngineError> {
    let exists = "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'regent' AND TABLE_NAME = 'disabled_events'";
    if session.row(call, exists).await?.is_none() {
        return Ok(BTreeSet::new());
    }
    Ok(session.rows(call, "SELECT db, name FROM regent.disabled_events").await?.iter().map(name).collect())
}

fn view_sql(disabled: &BTreeSet<Name>) -> String {
    let row = |(db, name): &Name| format!(" UNION ALL SELECT {} AS db, {} AS name", literal(db), literal(name));
    format!(
        "CREATE OR REPLACE SQL SECURITY INVOKER VIEW regent.disabled_events AS SELECT '' AS db, '' AS name FROM DUAL WHERE FALSE{}",
        disabled.iter().map(row).collect::<String>()
    )
}

/// An event inherits the character set of the session that alters it, which would change how its text is read.
async fn alter(session: &mut Session, call: &Call, event: &Row, statement: &str) -> Result<(), EngineError> {
    let charset = if statement.is_ascii() { event.text("characters") } else { "utf8mb4" };
    session
        .run(call, &format!("SET SESSION character_set_client = {charset}, collation_connection = {}", event.text("collation")))
        .await?;
    Ok(session.run(call, statement).await?)
}

/// Names the definer, because the altering account would otherwise become the definer.
fn alter_sql(event: &Row, status: &str) -> String {
    let definer = event.text("definer");
    let (user, host) = definer.rsplit_once('@').unwrap_or((definer, "%"));
    let name = format!("{}.{}", identifier(event.text("db")), identifier(event.text("name")));
    format!("ALTER DEFINER = {}@{} EVENT {name} {status}", literal(user), literal(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_keeps_its_definer() {
        let text = |name: &str, value: &str| (name.to_owned(), Some(value.to_owned()));
        let event = Row::new(vec![text("db", "shop"), text("name", "clean`up"), text("definer", "a@b@10.%")]);
        assert_eq!(alter_sql(&event, "ENABLE"), "ALTER DEFINER = 'a@b'@'10.%' EVENT `shop`.`clean``up` ENABLE");
    }
}
