//! Online migration by logical replication ([`regent_core::logical`]), driven in rounds by the primary's agent. Each round first
//! reads the stored migration state and observes both servers, so any agent can resume another's work.

mod backoff;
mod cutover;
mod migration;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

pub(crate) use cutover::take_over;
use migration::Migration;
use regent_engine::traits::DatabaseEngine;
use regent_node::config::MoveIn;
use regent_supervisor::protocol::Ask;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{sleep, timeout};

use crate::shared::Shared;

/// Between two looks whether this member serves.
const LOOK: Duration = Duration::from_millis(250);
/// After a turn that has failed.
const AGAIN: Duration = Duration::from_secs(3);

/// Idle unless the settings say `logical`.
#[derive(Default)]
pub(crate) struct MigrationHandle {
    /// Held for a turn, and for a take-over.
    mover: OnceLock<Mutex<Migration>>,
    /// How far it is, or what is wrong.
    words: RwLock<Option<String>>,
    /// Something has happened that the next turn goes on with.
    due: Notify,
    /// Whether a take-over waits for the turn to end.
    is_awaited: watch::Sender<bool>,
}

/// Files that the settings name may have gone long after the take-over, and no database stands still for that.
pub(crate) fn keep(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>, move_in: &MoveIn) {
    let place = match move_in.anchors().and_then(|_| move_in.place()) {
        Ok(place) => place,
        Err(why) => return shared.moving_in.say(Some(format!("{why}: fix that and restart the agent, or remove `move_in`"))),
    };
    let _first = shared.moving_in.mover.set(Mutex::new(Migration::new(engine, place)));
    let shared = Arc::clone(shared);
    tokio::spawn(async move {
        loop {
            until(&shared, true).await;
            tokio::select! {
                () = turns(&shared) => {}
                () = until(&shared, false) => {}
            }
            shared.moving_in.say(None);
            if let Some(mover) = shared.moving_in.mover.get()
                && std::mem::take(&mut mover.lock().await.is_copying)
            {
                // Its tool would keep the supervisor from all that the member needs now.
                let _ended = shared.host().ask(Ask::CancelJob, AGAIN).await;
            }
        }
    });
}

async fn until(shared: &Shared, serves: bool) {
    while shared.serving.load(Relaxed) != serves {
        sleep(LOOK).await;
    }
}

async fn turns(shared: &Shared) {
    let Some(mover) = shared.moving_in.mover.get() else { return };
    mover.lock().await.reset_after_promotion();
    loop {
        let turned = mover.lock().await.turn(shared).await;
        let pause = turned.unwrap_or_else(|error| {
            let words = Some(format!("online migration: {error}"));
            if shared.moving_in.warning() != words {
                tracing::warn!(%error, "The online migration is stalled");
            }
            shared.moving_in.say(words);
            AGAIN
        });
        let _or_due = timeout(pause, shared.moving_in.due.notified()).await;
    }
}

// === impl MigrationHandle ===

impl MigrationHandle {
    /// Whether this cluster moves in so, or did.
    pub(crate) fn is_wanted(&self) -> bool {
        self.mover.get().is_some()
    }

    pub(crate) fn warning(&self) -> Option<String> {
        self.words.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn say(&self, words: Option<String>) {
        *self.words.write().unwrap_or_else(PoisonError::into_inner) = words;
    }
}
