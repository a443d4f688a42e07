//! Marker rows that show when replicas have applied a run's writes. The benchmark waits for each marker. Otherwise lagging
//! replicas would leave the CPUs to their primary and do their work during the next run.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::workload::Session;
use tokio::time::{sleep, timeout};

const APPLY_TIMEOUT: Duration = Duration::from_secs(600);
const LAST_MARKER_SQL: &str = "SELECT COALESCE(MAX(number), 0) FROM bench_marks";

/// Sessions to the primary and the replicas of one benchmarked cluster.
pub(super) struct Markers {
    primary: Session,
    replicas: Vec<Session>,
}

impl Markers {
    pub(super) async fn new(mut primary: Session, replicas: Vec<Session>) -> Result<Self> {
        let table = "CREATE TABLE IF NOT EXISTS bench_marks (number bigint PRIMARY KEY)".to_owned();
        timeout(APPLY_TIMEOUT, primary.execute(table)).await.context("create a table")??;
        Ok(Self { primary, replicas })
    }

    /// MySQL, MariaDB: replicas keep receiving and acknowledging, but apply nothing to sysbench's table until
    /// [`Self::resume_apply`].
    pub(super) async fn pause_apply(&mut self) -> Result<()> {
        self.execute_on_replicas("LOCK TABLES sbtest1 READ").await
    }

    pub(super) async fn resume_apply(&mut self) -> Result<()> {
        self.execute_on_replicas("UNLOCK TABLES").await
    }

    async fn execute_on_replicas(&mut self, sql: &'static str) -> Result<()> {
        for replica in &mut self.replicas {
            timeout(APPLY_TIMEOUT, replica.execute(sql.to_owned())).await.context(sql)?.context(sql)?;
        }
        Ok(())
    }

    /// Commits a marker row and returns its number.
    pub(super) async fn write(&mut self) -> Result<u64> {
        let next = self.primary.query_number(LAST_MARKER_SQL, APPLY_TIMEOUT).await? + 1;
        timeout(APPLY_TIMEOUT, self.primary.execute(format!("INSERT INTO bench_marks VALUES ({next})")))
            .await
            .context("write a mark")??;
        Ok(next)
    }

    /// Waits until all replicas have the newest `marker`. Returns the time taken.
    pub(super) async fn wait_applied(&mut self, marker: u64) -> Result<Duration> {
        let started = Instant::now();
        for replica in &mut self.replicas {
            // Retry on errors too, because the replica may not have the marker table yet.
            while replica.query_number(LAST_MARKER_SQL, APPLY_TIMEOUT).await.ok() != Some(marker) {
                ensure!(started.elapsed() < APPLY_TIMEOUT, "a replica has not caught up after {APPLY_TIMEOUT:?}");
                sleep(Duration::from_millis(3)).await;
            }
        }
        Ok(started.elapsed())
    }
}
