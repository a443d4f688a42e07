//! Connection slots for replicas on a primary whose clients have used them all.
//!
//! Replicas connect to the client port and count towards `max_connections`. If application pools exceed it, a disconnected
//! replica never gets back in, and commits wait for it. So the limit is raised while a replica is missing and the server rejects
//! connections. It rises in steps, because waiting clients take new slots too. It is restored once all replicas are connected,
//! and existing connections stay.

use regent_core::EngineKind;
use tokio::sync::Mutex;

use super::session::{Call, PersistentConnection};
use crate::error::{EngineError, Fault};

/// The first step: for replicas that come back into full pools, and some clients that are faster.
const STEP: u64 = 16;
/// Each connection costs memory: the limit grows to this many times what people have set.
const TIMES: u64 = 2;
/// The servers' own bound.
const MOST: u64 = 100_000;

/// The limit, where it is raised.
pub(crate) struct ConnectionReserve {
    /// Where the server counts whom it turns away.
    refused: &'static str,
    known: Mutex<ReserveState>,
}

#[derive(Default)]
struct ReserveState {
    raised: Option<Raised>,
    /// So many were refused by the last look, since when somebody stands outside.
    refused: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Raised {
    /// What people have set.
    own: u64,
    /// What it was raised to. If the server says otherwise, somebody has changed it since, or the server is another run.
    to: u64,
}

// === impl ConnectionReserve ===

impl ConnectionReserve {
    pub(crate) fn of(kind: EngineKind) -> Self {
        // MariaDB has the other name, too, and never counts there: only together with all others that do not get in.
        let refused = if kind == EngineKind::Mariadb { "Aborted_connects" } else { "Connection_errors_max_connections" };
        Self { refused, known: Mutex::default() }
    }

    /// See [`crate::traits::BinlogReplication::keep_places`].
    pub(crate) async fn keep(&self, kept: &PersistentConnection, outside: usize, call: &Call) -> Result<(), EngineError> {
        let mut known = self.known.lock().await;
        if outside == 0 {
            known.refused = None;
            if known.raised.is_none() {
                return Ok(());
            }
        }
        let mut session = kept.lock(call).await?;
        let look = format!(
            "SELECT @@GLOBAL.max_connections AS most; SHOW GLOBAL STATUS WHERE Variable_name IN ('Threads_connected', '{}')",
            self.refused
        );
        let rows = session.rows(call, &look).await?;
        let count = |name: &str| rows.iter().find(|row| row.text("Variable_name") == name)?.number("Value");
        let most = rows.iter().find_map(|row| row.number("most"));
        let (Some(most), Some(taken), Some(refused)) = (most, count("Threads_connected"), count(self.refused)) else {
            return Err(call.error(Fault::Server, "the server did not report its connection count"));
        };
        // Else they stand outside for another reason.
        let is_full = known.refused.replace(refused).is_some_and(|before| refused > before) && taken + outside as u64 >= most;
        let own = known.raised.filter(|raised| raised.to == most).map_or(most, |raised| raised.own);
        let next = match outside {
            0 => own,
            _ if is_full => more(own, most),
            _ => most,
        };
        if next != most {
            session.run(call, &format!("SET GLOBAL max_connections = {next}")).await?;
            if next > own {
                tracing::warn!(
                    own,
                    now = next,
                    "Clients use all connection slots and a replica has none: raising max_connections temporarily"
                );
            } else {
                tracing::info!(own, "All replicas are connected: max_connections is restored");
            }
        }
        known.raised = (next != own).then_some(Raised { own, to: next });
        Ok(())
    }
}

/// The next limit after `most`, where people have set `own`.
fn more(own: u64, most: u64) -> u64 {
    // Twice as many more each time.
    let highest = (own * TIMES + STEP).min(MOST);
    (most + (most - own).max(STEP)).min(highest).max(most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_grows_in_steps_to_about_twice_what_people_have_set() {
        assert_eq!([20, 36, 52, 56].map(|most| more(20, most)), [36, 52, 56, 56]);
        assert_eq!(more(MOST, MOST), MOST);
    }
}
