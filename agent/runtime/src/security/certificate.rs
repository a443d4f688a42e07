//! Reloads the member's certificate when its files change, without an agent restart.

use std::path::PathBuf;
use std::time::Duration;

use regent_consensus::{Tls, TlsError};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::tick;

/// Between two looks at the files.
const LOOK: Duration = Duration::from_secs(5);
/// One that the agent issues for itself is made anew after this, whatever its files say.
const RENEW: Duration = Duration::from_secs(24 * 3600);

/// Keeps `tls` as its files are. Files that do not fit together, since only some were replaced so far, change nothing.
pub(crate) fn keep(tls: Tls) {
    tokio::spawn(async move {
        let files = tls.files();
        let (mut taken, mut at) = (contents(&files).await, Instant::now());
        let mut said = String::new();
        loop {
            tick::rest(LOOK).await;
            let found = contents(&files).await;
            if found == taken && at.elapsed() < RENEW {
                continue;
            }
            match reload(&tls).await {
                Ok(()) => {
                    let view = tls.view();
                    tracing::info!(signed_by = view.signed_by, believes = view.believes.join(", "), "Reloaded the certificate");
                    (taken, at) = (found, Instant::now());
                    said.clear();
                }
                Err(why) if why != said => {
                    tracing::warn!(why, "Keeping the current certificate until the new files are consistent");
                    said = why;
                }
                Err(_) => {}
            }
        }
    });
}

/// A file that cannot be read is as good as another one: the reload says why.
async fn contents(files: &[PathBuf]) -> Vec<Option<Vec<u8>>> {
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
