//! Cache warming: the primary lists what it has cached, and a replica reads the same data.
//!
//! ```text
//!   primary: list ──► HotSet ── part(n) ──► Part ──► replica: plan ──► Load ──► load
//! ```
//!
//! The list comes from the cache itself, so it covers every client, and no application's SQL is run.

use std::time::Duration;

use async_trait::async_trait;
use regent_supervisor::protocol::DataRead;
use serde::{Deserialize, Serialize};

use crate::{EngineError, Fault, Host};

/// The deadline of one query or file read.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// About how much one [`Load`] reads. The I/O limit applies between loads.
pub(crate) const LOAD_BYTES: u64 = 512 << 10;

/// Its connections close when it is dropped.
#[async_trait]
pub trait CacheWarmer: Send + Sync {
    async fn usage(&self) -> Result<CacheUsage, EngineError>;

    /// Lists the primary's cache.
    async fn list(&self, host: &dyn Host) -> Result<Box<dyn HotSet>, EngineError>;

    /// The queries that bring `part` into a replica's cache. If it `is_urgent`, they may leave out what is cached already.
    async fn plan(&self, host: &dyn Host, part: Part, is_urgent: bool) -> Vec<Load>;

    async fn load(&self, load: &Load) -> Result<Loaded, EngineError>;
}

/// What the primary had cached. Each part is computed on request, so the agent's memory hardly depends on the cache's size.
#[async_trait]
pub trait HotSet: Send + Sync {
    fn part_count(&self) -> usize;

    /// `None` if the table has changed since it was listed.
    async fn part(&self, host: &dyn Host, number: usize) -> Option<Part>;

    /// How much users' data the primary had cached, whether or not the parts cover it. 0 if they always do.
    fn bytes(&self) -> u64 {
        0
    }

    /// The cached indexes that cannot be warmed.
    fn skipped(&self) -> &[String];
}

#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CacheUsage {
    /// The size of the buffer pool, or of the shared buffers.
    pub size_bytes: u64,
    /// How much has entered it so far.
    pub loaded_bytes: u64,
}

/// It may contain key values, so it is never logged and never sent to a witness.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Part {
    /// InnoDB: scans of key ranges, because page numbers differ between members.
    Scans(Vec<Load>),
    /// PostgreSQL: one large file, or many small ones.
    Files(Vec<FileBlocks>),
}

#[derive(Clone, Serialize, Deserialize)]
pub struct FileBlocks {
    pub(crate) path: String,
    pub(crate) block_size: usize,
    /// One bit per block, in hex.
    pub(crate) bitmap: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Load {
    pub(crate) sql: String,
    /// How much of the primary's cache it stands for.
    pub bytes: u64,
}

#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Loaded {
    pub disk_bytes: u64,
    /// False if the load timed out, or if its table is locked or has changed.
    pub is_complete: bool,
}

/// Joins small queries, so that scattered pages need few round trips.
pub(crate) fn batches(queries: impl IntoIterator<Item = Load>) -> Vec<Load> {
    let mut batches: Vec<Load> = Vec::new();
    for query in queries {
        match batches.last_mut().filter(|batch| batch.bytes + query.bytes <= LOAD_BYTES) {
            Some(batch) => {
                batch.sql.extend(["; ", &query.sql]);
                batch.bytes += query.bytes;
            }
            None => batches.push(query),
        }
    }
    batches
}

pub(crate) async fn read_data(host: &dyn Host, request: DataRead) -> Result<Vec<u8>, EngineError> {
    let words = crate::host::request_data(host, request, STEP_TIMEOUT).await?;
    hex::decode(words).map_err(|_| EngineError::new("read a data file", Fault::Refused, "the supervisor's reply is malformed"))
}
