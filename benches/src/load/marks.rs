//! When replicas have applied what a run has written. Those that fall behind leave the processors to their primary, and do their work in the
//! time of the next run.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::workload::Session;
use tokio::time::{sleep, timeout};

/// For replicas to catch up.
const APPLIES: Duration = Duration::from_secs(600);
const NEWEST: &str = "SELECT COALESCE(MAX(number), 0) FROM bench_marks";

/// Sessions at the three servers of one side.
pub(super) struct Marks {
    primary: Session,
    replicas: Vec<Session>,
}

// === impl Marks ===

impl Marks {
    pub(super) async fn new(mut primary: Session, replicas: Vec<Session>) -> Result<Self> {
        let table = "CREATE TABLE IF NOT EXISTS bench_marks (number bigint PRIMARY KEY)".to_owned();
        timeout(APPLIES, primary.execute(table)).await.context("make a table")??;
        Ok(Self { primary, replicas })
    }

    /// MySQL, MariaDB: the replicas go on receiving and acknowledging, and apply nothing to sysbench's table until [`Self::release`].
    pub(super) async fn hold(&mut self) -> Result<()> {
        self.on_replicas("LOCK TABLES sbtest1 READ").await
    }

    pub(super) async fn release(&mut self) -> Result<()> {
        self.on_replicas("UNLOCK TABLES").await
    }

    async fn on_replicas(&mut self, sql: &'static str) -> Result<()> {
        for replica in &mut self.replicas {
            timeout(APPLIES, replica.execute(sql.to_owned())).await.context(sql)?.context(sql)?;
        }
        Ok(())
    }

    /// Commits a row; its number.
    pub(super) async fn write(&mut self) -> Result<u64> {
        let next = self.primary.number(NEWEST, APPLIES).await? + 1;
        timeout(APPLIES, self.primary.execute(format!("INSERT INTO bench_marks VALUES ({next})")))
            .await
            .context("write a mark")??;
        Ok(next)
    }

    /// Waits until all replicas show the newest `mark`; how long that took.
    pub(super) async fn applied(&mut self, mark: u64) -> Result<Duration> {
        let began = Instant::now();
        for replica in &mut self.replicas {
            // It may not have the table yet.
            while replica.number(NEWEST, APPLIES).await.ok() != Some(mark) {
                ensure!(began.elapsed() < APPLIES, "a replica has not caught up after {APPLIES:?}");
                sleep(Duration::from_millis(3)).await;
            }
        }
        Ok(began.elapsed())
    }
}
