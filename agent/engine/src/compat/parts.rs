//! Partial restore through the engine's dump tool, as jobs that the caller runs.

mod mysql_family;
mod postgres;

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use regent_supervisor::protocol::{FileContent, Job, Tool};

use crate::error::EngineError;
use crate::partial_restore::Part;

/// The timeout of a dump or a load.
const LONGEST: Duration = Duration::from_secs(7 * 24 * 3600);

/// Dumps and loads one database or table. New code uses [`crate::PartialRestore`], which compares the copy with its source.
#[async_trait]
pub trait Parts: Send + Sync {
    /// On a private server: makes `part` ready for its name `into`, and returns the job that writes it to `to`. The server is of no other
    /// use afterwards.
    ///
    /// # Errors
    /// [`crate::Fault::Refused`]: there is no such thing.
    #[deprecated(note = "use PartialRestore: a dump can round values, and this copy is not compared")]
    async fn take_out(&self, part: &Part, into: &str, to: &Path, deadline: Duration) -> Result<Job, EngineError>;

    /// On that server: what the part takes there, bytes.
    ///
    /// # Errors
    /// It cannot be read.
    async fn size(&self, part: &Part, deadline: Duration) -> Result<u64, EngineError>;

    /// On a primary: the job that fills the place `into` with what comes from `from`. Changes nothing.
    ///
    /// # Errors
    /// [`crate::Fault::Refused`]: there is something of that name.
    async fn put_in(&self, part: &Part, into: &str, from: &Path, deadline: Duration) -> Result<Job, EngineError>;

    /// Makes the place, where the job does not do it.
    ///
    /// # Errors
    /// The server did not make it.
    async fn begin(&self, _part: &Part, _into: &str, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// After that job: gives the copy the rights that people have on the original, or removes what a failed one has left.
    ///
    /// # Errors
    /// Something stays; it is named.
    async fn settle(&self, part: &Part, into: &str, is_good: bool, deadline: Duration) -> Result<(), EngineError>;
}

/// A job that writes to `to`, or reads from `from`.
fn job(
    tool: Tool,
    args: Vec<String>,
    env: Vec<(String, String)>,
    secret: FileContent,
    (from, to): (Option<&Path>, Option<&Path>),
) -> Job {
    let timeout_ms = u64::try_from(LONGEST.as_millis()).unwrap_or(u64::MAX);
    let (stdin, stdout) = (from.map(Path::to_owned), to.map(Path::to_owned));
    Job::Tool { tool, args, env, secrets: vec![secret], stdout, stdin, timeout_ms }
}
