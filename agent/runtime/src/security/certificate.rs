//! Reloads the member's certificate when its files change, without an agent restart.

use std::path::PathBuf;
use std::time::Duration;

use regent_consensus::{Tls, TlsError};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::tick;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A self-issued certificate is reissued this often, even if the files are unchanged.
const RENEW_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Reloads `tls` when its files change. A partly replaced, inconsistent set of files is ignored.
pub(crate) fn watch(tls: Tls) {
    crate::task::spawn(async move {
        let files = tls.files();
        let (mut loaded, mut loaded_at) = (read_files(&files).await, Instant::now());
        let mut last_error = String::new();
        loop {
            tick::sleep(POLL_INTERVAL).await;
            let current = read_files(&files).await;
            if current == loaded && loaded_at.elapsed() < RENEW_INTERVAL {
                continue;
            }
            match reload(&tls).await {
                Ok(()) => {
                    let view = tls.view();
                    tracing::info!(signed_by = view.signed_by, believes = view.believes.join(", "), "Reloaded the certificate");
                    (loaded, loaded_at) = (current, Instant::now());
                    last_error.clear();
                }
                Err(error) if error != last_error => {
                    tracing::warn!(error, "Keeping the current certificate until the new files are consistent");
                    last_error = error;
                }
                Err(_) => {}
            }
        }
    });
}

/// Reads the files to detect changes. A file that becomes unreadable yields `None`. That counts as a change, so the reload runs
/// and reports the error.
async fn read_files(files: &[PathBuf]) -> Vec<Option<Vec<u8>>> {
    let files = files.to_vec();
    #[allow(clippy::disallowed_methods, reason = "the administrator controls these files")]
    let read = move || files.iter().map(|file| std::fs::read(file).ok()).collect();
    spawn_blocking(read).await.unwrap_or_default()
}

async fn reload(tls: &Tls) -> Result<(), String> {
    let tls = tls.clone();
    let reloaded = spawn_blocking(move || tls.reload()).await.map_err(|error| error.to_string())?;
    reloaded.map_err(|error: TlsError| error.to_string())
}
