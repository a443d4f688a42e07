//! The server purges unarchived WAL or binlog during a repository outage. The gap must be reported, and a new base backup must
//! start automatically.
//!
//! ```text
//!   archived ▪▪▪▪│ repository down ─────────│ healthy
//!   server log   ▪▪▪▪ purged  │▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪
//!                  ▲ not restorable          ▲ new base backup: PITR works again from here
//! ```

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use regent_core::{EngineKind, MemberId};
use tokio::time::sleep;

use super::{BACKUP_TIMEOUT, BucketMode, Soak, run_regent};
use crate::capture::admin_targets;
use crate::ensure_in_time;
use crate::restore::archivers::Archivers;
use crate::workload::{Session, Targets};

/// Pause between the steps that create the gap. The archiver buffers the WAL or binlog that it read before the repository outage.
/// Writes made this long after the outage began are not in that buffer, so they fall into the gap.
const ARCHIVER_DELAY: Duration = Duration::from_secs(3);
/// Time for replicas to switch to a new log file, and for an upload to reach the repository.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

impl Soak<'_> {
    /// Creates a gap in the archive, and checks that PITR is refused inside the gap and works after it. Returns a summary.
    pub(super) async fn check_archive_gap(&mut self, archivers: &mut Archivers, targets: &Targets) -> Result<String> {
        // Restart the archivers, because a running one waits some minutes after a base backup before it starts another.
        let members: Vec<MemberId> = self.cluster.database_members().map(|member| member.id).collect();
        members.into_iter().try_for_each(|member| archivers.restart(self.cluster, member))?;
        sleep(ARCHIVER_DELAY).await;
        self.bucket.set_mode(BucketMode::Unavailable)?;
        sleep(ARCHIVER_DELAY).await;
        let now = Timestamp::now();
        let in_gap = self.random_time(now, now);
        sleep(ARCHIVER_DELAY).await;
        self.purge_log(targets).await.context("remove the log")?;
        self.bucket.set_mode(BucketMode::Healthy)?;
        let started = Instant::now();
        let after_gap = self.first_restorable_time().await?;
        let elapsed = started.elapsed();
        let (restorable, output) = self.dry_run(in_gap).await?;
        ensure!(!restorable && output.contains("nearest restorable time"), "{in_gap} lies in a gap: {output}");
        Ok(format!("a new backup after {:.1} s; {}", elapsed.as_secs_f64(), self.verify_restore(after_gap).await?))
    }

    /// Waits for the first restorable time after the gap.
    async fn first_restorable_time(&mut self) -> Result<Timestamp> {
        let deadline = Instant::now() + BACKUP_TIMEOUT;
        loop {
            let now = Timestamp::now();
            let at = self.random_time(now, now);
            // Wait until the WAL or binlog past `at` is archived.
            sleep(ARCHIVER_DELAY + SETTLE_TIME).await;
            let (restorable, output) = self.dry_run(at).await?;
            if restorable {
                return Ok(at);
            }
            ensure_in_time!(Instant::now() < deadline, "there is no new backup after {} s: {output}", BACKUP_TIMEOUT.as_secs());
        }
    }

    async fn dry_run(&self, at: Timestamp) -> Result<(bool, String)> {
        let config_file = self.cluster.config_file(self.cluster.database_members().next().context("a member")?.id)?;
        // Ignore the exit status: a dry run fails on a member that has data. It prints a plan only if the backups cover `at`.
        let (_, output) = run_regent(self.cluster, &config_file, &["restore", "--dry-run", &format!("--at={at}")]).await?;
        Ok((output.contains("To be restored"), output))
    }

    /// Purges the primary's WAL or binlog, as the server eventually does even if a reader still needs it.
    async fn purge_log(&self, targets: &Targets) -> Result<()> {
        let primary = self.cluster.primary().await?;
        let target = targets.members.iter().find(|target| target.member == primary.0).context("the primary's address")?;
        let mut session = Session::open(&admin_targets(self.cluster, targets)?, target.database, QUERY_TIMEOUT).await?;
        if self.cluster.engine() != EngineKind::Postgres {
            session.execute("FLUSH BINARY LOGS".to_owned()).await?;
            sleep(SETTLE_TIME).await;
            return Ok(session.execute("PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY".to_owned()).await?);
        }
        session.execute("SELECT pg_switch_wal()".to_owned()).await?;
        session.execute("CHECKPOINT".to_owned()).await?;
        sleep(SETTLE_TIME).await;
        // The number of the first WAL segment that crash recovery needs. Only older segments are deleted.
        let needed = "SELECT ('x' || substr(pg_walfile_name(redo_lsn), 9))::bit(64)::bigint FROM pg_control_checkpoint()";
        let needed = session.query_number(needed, QUERY_TIMEOUT).await?;
        for entry in std::fs::read_dir(self.cluster.data_dir(primary)?.join("pg_wal"))? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()).filter(|name| name.len() == 24).unwrap_or_default();
            if name.get(8..).and_then(|number| u64::from_str_radix(number, 16).ok()).is_some_and(|number| number < needed) {
                std::fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
            }
        }
        Ok(())
    }
}
