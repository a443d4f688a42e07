//! Scheduled events after a change of primary. A replica has its primary's events switched off, and nobody but us switches them on.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use crate::alone::Handover;
use crate::error::{EngineError, Fault};
use crate::my_session::{Call, Row, Session, Target, identifier, literal};

/// For all of them; each waits for a replica as any commit does.
const LIMIT: Duration = Duration::from_secs(60);

const LIST: &str = "SELECT EVENT_SCHEMA AS db, EVENT_NAME AS name, DEFINER AS definer, CHARACTER_SET_CLIENT AS characters, \
     COLLATION_CONNECTION AS collation FROM information_schema.EVENTS \
     WHERE STATUS IN ('SLAVESIDE_DISABLED', 'REPLICA_SIDE_DISABLED')";

/// Switches on what replication has switched off, beside whatever else goes on. `logged` writes the binlog: so the others,
/// the former primary too, switch them off. Each write takes its `turn`.
pub(crate) fn enable_later(logged: Target, turn: Arc<Mutex<()>>) {
    tokio::spawn(async move {
        let call = Call::new("switch on the scheduled events", LIMIT);
        let enabled = match logged.connect(&call).await {
            Ok(mut session) => enable(&mut session, &call, &turn).await,
            Err(failed) => Err(failed.into()),
        };
        match enabled {
            Ok(0) => {}
            Ok(count) => tracing::info!(count, "Scheduled events run here now"),
            Err(error) => tracing::warn!(%error, "Scheduled events are off still: ALTER EVENT … ENABLE switches them on"),
        }
    });
}

async fn enable(session: &mut Session, call: &Call, turn: &Mutex<()>) -> Result<usize, EngineError> {
    let events = session.rows(call, LIST).await?;
    for event in &events {
        let taken = tokio::time::timeout_at(call.until, turn.lock()).await;
        let _turn = taken.map_err(|_| call.error(Fault::Timeout, "another write of the agent waits for a replica"))?;
        // MariaDB lets the agent write on a server that was demoted meanwhile.
        if session.row(call, "SELECT @@GLOBAL.read_only AS closed").await?.is_none_or(|row| row.flag("closed")) {
            break;
        }
        alter(session, call, event, &statement(event, "ENABLE")).await?;
    }
    Ok(events.len())
}

/// On restored data: names each event that would run on a primary, and disables it if it is to be held.
pub(crate) async fn hand_over(session: &mut Session, call: &Call, handover: &Handover) -> Result<Vec<String>, EngineError> {
    let mut notes = Vec::new();
    for event in session.rows(call, &format!("{LIST} OR STATUS = 'ENABLED'")).await? {
        let name = format!("{}.{}", event.text("db"), event.text("name"));
        let was_disabled =
            handover.disabled_events.contains(&(event.text("db").to_lowercase(), event.text("name").to_lowercase()));
        if was_disabled || handover.hold_events {
            session.run(call, "SET GLOBAL read_only = OFF").await?;
            alter(session, call, &event, &statement(&event, "DISABLE")).await?;
            notes.extend(
                (!was_disabled).then(|| format!("event {name} is disabled. To release it: {}", statement(&event, "ENABLE"))),
            );
        } else {
            notes.push(format!(
                "event {name} runs as soon as the restored data serve. The server setting `event_scheduler: \"OFF\"` holds it"
            ));
        }
    }
    Ok(notes)
}

/// An event takes over the character set of whoever alters it, and its text would be read by that from then on.
async fn alter(session: &mut Session, call: &Call, event: &Row, statement: &str) -> Result<(), EngineError> {
    let characters = if statement.is_ascii() { event.text("characters") } else { "utf8mb4" };
    session
        .run(
            call,
            &format!("SET SESSION character_set_client = {characters}, collation_connection = {}", event.text("collation")),
        )
        .await?;
    Ok(session.run(call, statement).await?)
}

/// With its definer: whoever alters an event takes it over otherwise.
fn statement(event: &Row, status: &str) -> String {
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
        assert_eq!(statement(&event, "ENABLE"), "ALTER DEFINER = 'a@b'@'10.%' EVENT `shop`.`clean``up` ENABLE");
    }
}
