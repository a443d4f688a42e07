//! Partial restore through the engine's dump tool. [`Parts`] builds the supervisor jobs that dump and load, but does not run
//! them.

mod mysql_family;
mod postgres;

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use regent_supervisor::protocol::{FileContent, Job, Tool};

use crate::error::EngineError;
use crate::partial_restore::Part;

/// The timeout of a dump or a load.
const JOB_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

/// Dumps and loads one database or table. New code uses [`crate::PartialRestore`], which compares the copy with its source.
#[async_trait]
pub trait Parts: Send + Sync {
    /// On a temporary server: prepares `part` for restoring under the name `into`, and returns the job that dumps it to `to`. The
    /// server cannot be reused afterwards.
    ///
    /// # Errors
    /// [`crate::Fault::Refused`]: the database or table does not exist.
    #[deprecated(note = "use PartialRestore: a dump can round values, and this copy is not compared")]
    async fn take_out(&self, part: &Part, into: &str, to: &Path, deadline: Duration) -> Result<Job, EngineError>;

    /// On the temporary server: the size of `part` in bytes.
    async fn size(&self, part: &Part, deadline: Duration) -> Result<u64, EngineError>;

    /// On a primary: returns the job that loads the dump `from` into the target `into`. Changes nothing.
    ///
    /// # Errors
    /// [`crate::Fault::Refused`]: the target already exists.
    async fn put_in(&self, part: &Part, into: &str, from: &Path, deadline: Duration) -> Result<Job, EngineError>;

    /// Creates the target before the load, unless the job from [`Parts::put_in`] creates it.
    async fn begin(&self, _part: &Part, _into: &str, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Finishes a load. After a success, gives users the same privileges on the copy as on the original. After a failure, removes
    /// the incomplete copy.
    ///
    /// # Errors
    /// The error names what is left behind.
    async fn settle(&self, part: &Part, into: &str, succeeded: bool, deadline: Duration) -> Result<(), EngineError>;
}

/// A job that writes to `to`, or reads from `from`.
fn job(
    tool: Tool,
    args: Vec<String>,
    env: Vec<(String, String)>,
    secret: FileContent,
    (from, to): (Option<&Path>, Option<&Path>),
) -> Job {
    let timeout_ms = u64::try_from(JOB_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
    let (stdin, stdout) = (from.map(Path::to_owned), to.map(Path::to_owned));
    Job::Tool { tool, args, env, secrets: vec![secret], stdout, stdin, timeout_ms }
}
