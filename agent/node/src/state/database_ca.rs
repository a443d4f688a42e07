//! The database CA in the agent's directory.

use std::io;
use std::path::Path;
use std::time::Duration;

use regent_engine::DatabaseCa;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

pub const DISK_DEADLINE: Duration = Duration::from_secs(5);

/// The CA that is saved in the agent's `directory`.
pub async fn load(directory: &Path) -> io::Result<Option<DatabaseCa>> {
    let directory = directory.to_owned();
    timeout(DISK_DEADLINE, spawn_blocking(move || DatabaseCa::load(&directory))).await??
}
