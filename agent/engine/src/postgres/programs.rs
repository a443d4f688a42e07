//! Checks before a start: the version of the binaries, and the origin of the data. Settings depend on the version, and one that
//! is too old is refused before it changes anything.

use std::time::Duration;

use regent_core::EngineKind;
use regent_core::versions::{self, Version};
use regent_supervisor::protocol::Tool;
use tokio::time::sleep;

use super::Postgres;
use super::directory::{run_tool_for_output, was_primary};
use crate::error::{EngineError, Fault};
use crate::host::Host;

/// How often it is tried, and the pause between.
const ATTEMPTS: u32 = 5;
const AGAIN: Duration = Duration::from_millis(100);

const DOING: &str = "inspect the server's version";

// === impl Postgres ===

impl Postgres {
    /// Before each start, as the programs may have been exchanged since the last one. `new`: the data are still to be made. What
    /// cannot be found out is no obstacle.
    pub(super) async fn look_at_programs(&self, host: &dyn Host, new: bool) -> Result<(), EngineError> {
        // Of the same package as the server; unlike that it needs no data directory and none of its rights.
        let said = match controldata(host, vec!["--version".to_owned()]).await {
            Ok(said) => said,
            Err(error) => {
                tracing::warn!(%error, "the server's version is not known: settings that only some versions have are not forced");
                return Ok(());
            }
        };
        let major = Version::of(&said).map_or(0, |version| version.0);
        let before = std::mem::replace(&mut self.memory().major, major);
        let verdict = versions::judge(EngineKind::Postgres, &said);
        if verdict.refuses(new) {
            return Err(EngineError::new(DOING, Fault::Refused, verdict.message));
        }
        if before != major && !verdict.message.is_empty() {
            tracing::warn!("{}", verdict.message);
        }
        Ok(())
    }

    /// Before each start that readers of changes need: of a server that was primary slots may be left, of no use to a replica.
    pub(super) async fn look_who_served(&self, host: &dyn Host) {
        if !self.has_readers() {
            return;
        }
        let args = vec!["-D".to_owned(), self.config.data_dir.display().to_string()];
        match controldata(host, args).await {
            Ok(text) if was_primary(&text) => self.memory().changes.note_served(),
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "it is not known whether the server was a primary"),
        }
    }
}

async fn controldata(host: &dyn Host, args: Vec<String>) -> Result<String, EngineError> {
    let mut attempts = 0..ATTEMPTS;
    loop {
        match run_tool_for_output(host, DOING, Tool::PgControldata, args.clone()).await {
            // Another job may be ending.
            Err(error) if error.fault == Fault::Tool && attempts.next().is_some() => sleep(AGAIN).await,
            result => return result,
        }
    }
}
