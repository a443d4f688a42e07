//! Two checks before the server starts: the PostgreSQL version, which determines the parameters to pass, and whether the server
//! last ran as a primary. A version that is too old is refused before it can change the data directory.

use std::time::Duration;

use regent_core::EngineKind;
use regent_core::versions::{self, Version};
use regent_supervisor::protocol::Tool;
use tokio::time::sleep;

use super::Postgres;
use super::directory::{run_tool_for_output, was_primary};
use crate::error::{EngineError, Fault};
use crate::host::Host;

const ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(100);

const ACTION: &str = "inspect the server's version";

impl Postgres {
    /// Records the major version of the binaries, and refuses an unsupported one. Runs before each start, since the binaries may
    /// have been replaced. `is_new`: no data exists yet. An unknown version is not an error.
    pub(super) async fn check_version(&self, host: &dyn Host, is_new: bool) -> Result<(), EngineError> {
        // `pg_controldata` ships with the server, and needs neither a data directory nor the server's privileges.
        let output = match run_pg_controldata(host, vec!["--version".to_owned()]).await {
            Ok(output) => output,
            Err(error) => {
                tracing::warn!(%error, "the server's version is not known: settings that only some versions have are not forced");
                return Ok(());
            }
        };
        let major = Version::of(&output).map_or(0, |version| version.0);
        let before = std::mem::replace(&mut self.state().major, major);
        let verdict = versions::check_version(EngineKind::Postgres, &output);
        if verdict.refuses(is_new) {
            return Err(EngineError::new(ACTION, Fault::Refused, verdict.message));
        }
        if before != major && !verdict.message.is_empty() {
            tracing::warn!("{}", verdict.message);
        }
        Ok(())
    }

    /// If change data capture is in use, records before each start whether the server last ran as a primary. The logical slots of
    /// a former primary are useless once it is a replica.
    pub(super) async fn detect_former_primary(&self, host: &dyn Host) {
        if !self.uses_cdc() {
            return;
        }
        let args = vec!["-D".to_owned(), self.config.data_dir.display().to_string()];
        match run_pg_controldata(host, args).await {
            Ok(text) if was_primary(&text) => self.state().cdc.set_was_primary(),
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "it is not known whether the server was a primary"),
        }
    }
}

async fn run_pg_controldata(host: &dyn Host, args: Vec<String>) -> Result<String, EngineError> {
    let mut attempts = 0..ATTEMPTS;
    loop {
        match run_tool_for_output(host, ACTION, Tool::PgControldata, args.clone()).await {
            // Retry, because the supervisor may still be finishing another job.
            Err(error) if error.fault == Fault::Tool && attempts.next().is_some() => sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
}
