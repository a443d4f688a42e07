//! Gives swapped-in data the passwords and locks of the data that they replace, before any client is admitted.
//!
//! The archiver has done that for restored data too, but possibly hours earlier. The data of an undo have nothing else.

use std::path::Path;
use std::time::Duration;

use regent_engine::traits::DatabaseEngine;
use regent_engine::{AccountSnapshot, EngineError};
use regent_sys::file::write_private;
use regent_sys::fs;

use crate::operations::blocking;
use crate::shared::Shared;

/// The number of the swap, the incarnation of the data for which the snapshot is meant, and the snapshot.
type Saved = (u64, u64, AccountSnapshot);

const SNAPSHOT_FILE: &str = "restore-accounts.json";
const NOTES_FILE: &str = "restore-accounts.log";
const NO_SNAPSHOT: &str = "the replaced server did not list its accounts, so passwords and locks may be older ones: check them";
/// A damaged server must not hold up the restore that is to replace it.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// Call it before the server stops for a swap to the incarnation `life`. A repeated call keeps the first snapshot.
pub(crate) async fn save(shared: &Shared, engine: &dyn DatabaseEngine, life: u64) {
    let swap = shared.state().restoring.as_ref().filter(|restoring| restoring.life == life).map(|restoring| restoring.number);
    if swap.is_some() && read(shared).await.map(|(saved, ..)| saved) == swap {
        return;
    }
    let snapshot = async {
        let taken = AccountSnapshot::take(engine.user_accounts(), shared.accounts.configured());
        serde_json::to_vec(&(swap?, life, tokio::time::timeout(SNAPSHOT_TIMEOUT, taken).await.ok()?.ok()?)).ok()
    };
    let (dir, snapshot) = (shared.agent_dir.clone(), snapshot.await);
    let stored = blocking(move || {
        [NOTES_FILE, SNAPSHOT_FILE].into_iter().try_for_each(|file| fs::if_exists(fs::remove_file(dir.join(file))).map(drop))?;
        match snapshot {
            Some(json) => Ok(write_private(&dir.join(SNAPSHOT_FILE), json)?),
            None if swap.is_some() => {
                tracing::warn!("{NO_SNAPSHOT}");
                Ok(write_private(&dir.join(NOTES_FILE), format!("Note: {NO_SNAPSHOT}\n"))?)
            }
            None => Ok(()),
        }
    });
    if let Err(error) = stored.await {
        tracing::warn!(%error, "Cannot save the current passwords for the restored data");
    }
}

/// Call it before each promotion. It does nothing unless this is the first one after a swap.
///
/// # Errors
/// The server did not answer. The next promotion tries again.
pub(crate) async fn apply(shared: &Shared, engine: &dyn DatabaseEngine, deadline: Duration) -> Result<(), EngineError> {
    // An ordinary failover must not wait for a disk.
    if shared.state().restoring.is_none() && shared.state().before.is_none_or(|before| before.member != shared.me) {
        return Ok(());
    }
    let Some((_, life, snapshot)) = read(shared).await else { return Ok(()) };
    let mut notes = Vec::new();
    if life == shared.state().life {
        let changes = snapshot.compare(engine.user_accounts()).await?;
        notes.clone_from(&changes.notes);
        let changed =
            if changes.is_empty() { Ok(()) } else { engine.user_accounts().change_before_promotion(&changes, deadline).await };
        match changed {
            Err(error) if error.fault.is_refusal() || error.fault == regent_engine::Fault::Server => {
                tracing::error!(%error, "An account keeps its earlier password");
                notes.push(format!("an account keeps its earlier password: {error}"));
            }
            changed => changed?,
        }
    }
    let (dir, notes) = (shared.agent_dir.clone(), notes.iter().map(|note| format!("Note: {note}\n")).collect::<String>());
    let done = blocking(move || {
        Ok(fs::remove_file(dir.join(SNAPSHOT_FILE)).map(|()| drop(write_private(&dir.join(NOTES_FILE), notes)))?)
    });
    // Otherwise a later promotion would undo the changes that are made from now on.
    done.await.map_err(|error| EngineError::new("promote", regent_engine::Fault::Server, format!("{error:#}")))
}

/// What the last swap has found. Blocking I/O.
pub(super) fn notes(agent_dir: &Path) -> String {
    fs::read_to_string(agent_dir.join(NOTES_FILE)).unwrap_or_default()
}

async fn read(shared: &Shared) -> Option<Saved> {
    let path = shared.agent_dir.join(SNAPSHOT_FILE);
    blocking(move || Ok(serde_json::from_slice(&fs::read(path)?)?)).await.ok()
}
