//! Reads digests from the primary, through this member's agent.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use regent_core::Position;
use regent_core::position::{Lsn, WalPosition};
use regent_core::verify::{ChunkDigest, ChunkRead, Reply, TableChunk, Tables, VerifyRequest};
use regent_node::config::Config;
use regent_node::state::sockets::{self, DrillRequest};
use tokio::time::{Instant, sleep, timeout};

/// How long one request may be put off, while the replicas' checks use up the primary's `verify_percent`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a repetition of all reads may take. The other chunks leave the sample.
const SWEEP_TIME: Duration = Duration::from_secs(60);
/// How often [`Primary::shows`] looks, and the pause in between.
const LOOKS: u32 = 20;
const LOOK_INTERVAL: Duration = Duration::from_millis(170);

#[derive(Clone)]
pub(super) struct Primary {
    exchange: PathBuf,
    digest_version: u8,
}

impl Primary {
    pub(super) fn new(config: &Config) -> anyhow::Result<Self> {
        let reader = crate::live::engine(config)?.checksum_reader();
        Ok(Self { exchange: config.exchange().to_owned(), digest_version: reader.map_or(0, |reader| reader.digest_version()) })
    }

    /// The first page of the tables.
    pub(super) async fn tables(&self) -> anyhow::Result<Tables> {
        match self.ask(&DrillRequest::Verify(Box::new(VerifyRequest::Tables(None)))).await? {
            Reply::Tables(tables) => Ok(tables),
            other => bail!("the primary cannot list its tables: {other:?}"),
        }
    }

    /// `None` if the chunk cannot be compared. Every commit that was logged before the call is visible to the read.
    pub(super) async fn read(&self, chunk: &TableChunk) -> anyhow::Result<Option<ChunkRead>> {
        let look = VerifyRequest::Look { piece: chunk.clone(), settled: true, reach: None, digest_version: self.digest_version };
        match self.ask(&DrillRequest::Verify(Box::new(look))).await {
            Ok(Reply::Look(read @ ChunkRead { seen: ChunkDigest::Rows { .. }, .. })) => Ok(Some(read)),
            Ok(_) => Ok(None),
            // If the primary still lists its tables, only this one is in the way, for example with a lock.
            Err(error) => self.tables().await.map(|_| None).map_err(|_| error),
        }
    }

    pub(super) async fn retain_unchanged(&self, chunks: &mut Vec<(TableChunk, ChunkDigest)>) -> anyhow::Result<()> {
        let deadline = Instant::now() + SWEEP_TIME;
        for (chunk, digest) in std::mem::take(chunks) {
            if Instant::now() < deadline && self.read(&chunk).await?.is_some_and(|read| read.seen == digest) {
                chunks.push((chunk, digest));
            }
        }
        Ok(())
    }

    /// Whether the chunk takes on `digest` soon, as rows do that go back and forth.
    pub(super) async fn shows(&self, chunk: &TableChunk, digest: &ChunkDigest) -> bool {
        for _ in 0..LOOKS {
            match self.read(chunk).await {
                Ok(Some(read)) if read.seen == *digest => return true,
                Ok(Some(_)) => sleep(LOOK_INTERVAL).await,
                _ => break,
            }
        }
        false
    }

    pub(super) async fn upload(&self) -> anyhow::Result<()> {
        self.ask(&DrillRequest::Upload).await.map(drop)
    }

    async fn ask(&self, request: &DrillRequest) -> anyhow::Result<Reply> {
        let attempts = async {
            loop {
                let mut agent =
                    sockets::call(&self.exchange, sockets::DRILLS, request).await.context("the agent does not answer")?;
                match sockets::receive(&mut agent).await.context("the agent does not answer")? {
                    Reply::Later { ms } => sleep(Duration::from_millis(ms)).await,
                    Reply::Not(reason) => bail!(reason),
                    reply => return Ok(reply),
                }
            }
        };
        timeout(REQUEST_TIMEOUT, attempts).await.context("the primary is busy with other checks")?
    }
}

/// Parses [`ChunkRead::position`] for the engine of `sample`.
pub(super) fn parse_position(text: &str, sample: &Position) -> anyhow::Result<Position> {
    let position = match sample {
        Position::Mysql(_) => text.parse().ok().map(Position::Mysql),
        Position::Mariadb(_) => text.parse().ok().map(Position::Mariadb),
        Position::Postgres(wal) => text.parse().ok().map(|lsn| Position::Postgres(WalPosition { lsn: Lsn(lsn), ..wal.clone() })),
    };
    position.with_context(|| format!("the primary has reported the position '{text}'"))
}
