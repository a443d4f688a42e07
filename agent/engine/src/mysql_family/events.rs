//! Keeps the status of scheduled events across promotions and restores.
//!
//! A replica gives enabled and disabled events the same status. So the primary lists the disabled ones in the replicated view
//! `regent.disabled_events`. A view is replaced by one statement that needs no earlier state, so no replica can fail to apply it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout_at;

use super::session::{Call, PersistentConnection, Row, Session, Target, identifier, literal};
use crate::error::{EngineError, Fault};
use crate::temporary::Handover;

/// Timeout for changing all events. Each change waits for a replica, like any commit.
const TIMEOUT: Duration = Duration::from_secs(60);
const RECORD_ACTION: &str = "record the disabled events";

const LIST_EVENTS_SQL: &str = "SELECT EVENT_SCHEMA AS db, EVENT_NAME AS name, STATUS AS status, DEFINER AS definer, \
     CHARACTER_SET_CLIENT AS characters, COLLATION_CONNECTION AS collation FROM information_schema.EVENTS";

/// Database and name, in lower case.
type EventName = (String, String);

/// The scheduled events of a member's server.
#[derive(Clone)]
pub(crate) struct Events {
    /// Opens sessions with binary logging on.
    binlogged_target: Target,
    /// Held while this module alters an event or replaces the view. A MariaDB demotion holds it too, so that the two never
    /// overlap.
    write_lock: Arc<Mutex<()>>,
    /// The event statuses for which `regent.disabled_events` is known to be up to date.
    recorded_statuses: Arc<Mutex<BTreeSet<(EventName, String)>>>,
}

impl Events {
    pub(crate) fn new(binlogged_target: Target, lock: Arc<Mutex<()>>) -> Self {
        Self { binlogged_target, write_lock: lock, recorded_statuses: Arc::default() }
    }

    /// After a promotion, gives each event the status that it had on the former primary. Runs in the background.
    pub(crate) fn spawn_restore_statuses(&self) {
        let this = self.clone();
        tokio::spawn(async move {
            if let Err(error) = this.restore_statuses(&Call::new("enable the scheduled events", TIMEOUT)).await {
                tracing::warn!(%error, "Scheduled events are still disabled: enable them with ALTER EVENT … ENABLE");
            }
        });
    }

    async fn restore_statuses(&self, call: &Call) -> Result<(), EngineError> {
        self.recorded_statuses.lock().await.clear();
        let mut session = self.binlogged_target.connect(call).await?;
        let disabled = read_disabled(&mut session, call).await?;
        for event in session.rows(call, LIST_EVENTS_SQL).await?.iter().filter(|event| is_replica_disabled(event)) {
            let Some(_guard) = self.lock_if_primary(&mut session, call).await? else { break };
            let status = if is_disabled(event, &disabled) { "DISABLE" } else { "ENABLE" };
            alter(&mut session, call, event, &alter_sql(event, status)).await?;
            tracing::info!(database = event.text("db"), event = event.text("name"), status, "Restored the status of an event");
        }
        Ok(())
    }

    /// See [`crate::traits::BinlogReplication::record_disabled_events`].
    pub(crate) async fn record_disabled(&self, status: &PersistentConnection, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new(RECORD_ACTION, deadline);
        let timeout = |_| call.error(Fault::Timeout, "the write waits for a replica or a lock");
        let mut recorded_for =
            timeout_at(call.deadline, Arc::clone(&self.recorded_statuses).lock_owned()).await.map_err(timeout)?;
        let events = status.lock(&call).await?.rows(&call, LIST_EVENTS_SQL).await?;
        let statuses = events.iter().map(|event| (name(event), event.text("status").to_owned())).collect();
        if *recorded_for == statuses {
            return Ok(());
        }
        // Run the write as its own task, so that it keeps its locks even if the caller stops waiting.
        let this = self.clone();
        let write = tokio::spawn(async move { this.update_view(&events).await.map(|()| *recorded_for = statuses) });
        timeout_at(call.deadline, write).await.map_err(timeout)?.map_err(|error| call.error(Fault::Server, error.to_string()))?
    }

    async fn update_view(&self, events: &[Row]) -> Result<(), EngineError> {
        let call = Call::new(RECORD_ACTION, TIMEOUT);
        let mut session = self.binlogged_target.connect(&call).await?;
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

    /// Takes the write lock, or returns `None` if the server is read-only. The check is needed because MariaDB lets the agent's
    /// account write despite `read_only`.
    async fn lock_if_primary(&self, session: &mut Session, call: &Call) -> Result<Option<MutexGuard<'_, ()>>, EngineError> {
        let result = timeout_at(call.deadline, self.write_lock.lock()).await;
        let lock = result.map_err(|_| call.error(Fault::Timeout, "another agent write is waiting for a replica"))?;
        Ok(session.is_writable(call).await?.then_some(lock))
    }
}

/// Reports each restored event that would run on a primary, and disables it if `hold_events` is set.
pub(crate) async fn review_restored(session: &mut Session, call: &Call, handover: &Handover) -> Result<Vec<String>, EngineError> {
    let mut disabled = read_disabled(session, call).await?;
    let events = session.rows(call, &format!("{LIST_EVENTS_SQL} WHERE STATUS <> 'DISABLED'")).await?;
    // `regent.disabled_events` lags behind the binlog, so remove the events that a replayed statement enabled.
    if disabled.iter().any(|name| handover.is_event_disabled.get(name) == Some(&false)) {
        disabled.retain(|name| handover.is_event_disabled.get(name) != Some(&false));
        session.run(call, &format!("SET GLOBAL read_only = OFF; {}", view_sql(&disabled))).await?;
    }
    let mut notes = Vec::new();
    for event in events {
        if is_disabled(&event, &disabled) || handover.is_event_disabled.get(&name(&event)) == Some(&true) {
            disable(session, call, &event).await?;
        } else {
            let warning = "runs as soon as the restored database accepts writes. Set `event_scheduler: \"OFF\"` to prevent that";
            notes.push(disable_or_warn(session, call, &event, handover.hold_events, warning).await?);
        }
    }
    Ok(notes)
}

/// Reports the enabled events of a partially restored database, and disables them if `should_disable` is set. Call it after
/// [`review_restored`].
pub(crate) async fn review_database(
    session: &mut Session,
    call: &Call,
    database: &str,
    should_disable: bool,
) -> Result<Vec<String>, EngineError> {
    let (events, mut notes) = (session.rows(call, &format!("{LIST_EVENTS_SQL} WHERE STATUS <> 'DISABLED'")).await?, Vec::new());
    for event in events.iter().filter(|event| event.text("db") == database) {
        notes.push(
            disable_or_warn(session, call, event, should_disable, "runs as soon as it is restored. --hold-events disables it")
                .await?,
        );
    }
    Ok(notes)
}

async fn disable_or_warn(
    session: &mut Session,
    call: &Call,
    event: &Row,
    should_disable: bool,
    warning: &str,
) -> Result<String, EngineError> {
    let name = format!("event {}.{}", event.text("db"), event.text("name"));
    if !should_disable {
        return Ok(format!("{name} {warning}"));
    }
    disable(session, call, event).await?;
    Ok(format!("{name} is disabled. To enable it: {}", alter_sql(event, "ENABLE")))
}

/// Disables an event. Only for a temporary server, because it turns `read_only` off.
async fn disable(session: &mut Session, call: &Call, event: &Row) -> Result<(), EngineError> {
    session.run(call, "SET GLOBAL read_only = OFF").await?;
    alter(session, call, event, &alter_sql(event, "DISABLE")).await
}

fn name(event: &Row) -> EventName {
    (event.text("db").to_lowercase(), event.text("name").to_lowercase())
}

/// `SLAVESIDE_DISABLED` or `REPLICA_SIDE_DISABLED`.
fn is_replica_disabled(event: &Row) -> bool {
    event.text("status").ends_with("SIDE_DISABLED")
}

fn is_disabled(event: &Row, recorded: &BTreeSet<EventName>) -> bool {
    event.text("status") == "DISABLED" || (is_replica_disabled(event) && recorded.contains(&name(event)))
}

/// Reads `regent.disabled_events`, which exists only once an event has been disabled.
async fn read_disabled(session: &mut Session, call: &Call) -> Result<BTreeSet<EventName>, EngineError> {
    let exists = "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'regent' AND TABLE_NAME = 'disabled_events'";
    if session.row(call, exists).await?.is_none() {
        return Ok(BTreeSet::new());
    }
    Ok(session.rows(call, "SELECT db, name FROM regent.disabled_events").await?.iter().map(name).collect())
}

fn view_sql(disabled: &BTreeSet<EventName>) -> String {
    let row = |(db, name): &EventName| format!(" UNION ALL SELECT {} AS db, {} AS name", literal(db), literal(name));
    format!(
        "CREATE OR REPLACE SQL SECURITY INVOKER VIEW regent.disabled_events AS SELECT '' AS db, '' AS name FROM DUAL WHERE FALSE{}",
        disabled.iter().map(row).collect::<String>()
    )
}

/// Runs an `ALTER EVENT` statement in the event's own character set. An event takes on the character set of the session that
/// alters it, and a different one would change how the server reads the event's body.
async fn alter(session: &mut Session, call: &Call, event: &Row, statement: &str) -> Result<(), EngineError> {
    let charset = if statement.is_ascii() { event.text("characters") } else { "utf8mb4" };
    session
        .run(call, &format!("SET SESSION character_set_client = {charset}, collation_connection = {}", event.text("collation")))
        .await?;
    Ok(session.run(call, statement).await?)
}

/// The `ALTER EVENT` statement that sets the event's status. It names the definer, because the altering account would otherwise
/// become the definer.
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
    fn altering_an_event_keeps_its_definer() {
        let text = |name: &str, value: &str| (name.to_owned(), Some(value.to_owned()));
        let event = Row::new(vec![text("db", "shop"), text("name", "clean`up"), text("definer", "a@b@10.%")]);
        assert_eq!(alter_sql(&event, "ENABLE"), "ALTER DEFINER = 'a@b'@'10.%' EVENT `shop`.`clean``up` ENABLE");
    }
}
