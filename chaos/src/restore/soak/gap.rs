//! The store is away for so long that a server removes log which was never stored. The hole is said, and a new backup comes by itself.
//!
//! ```text
//!   stored ▪▪▪▪▪▪│ store away ──────────────│ well
//!   the log      ▪▪▪▪ removed │▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪
//!                  ▲ cannot be had           ▲ a new base: from here on to any second again
//! ```

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use regent_core::{EngineKind, MemberId};
use tokio::time::sleep;

use super::{Mood, STORED, Soak, regent};
use crate::capture::admin;
use crate::ensure_in_time;
use crate::restore::archives::Archives;
use crate::workload::{Session, Targets};

/// What was read before the store went away waits in memory; this is read later.
const READ: Duration = Duration::from_secs(3);
/// For replicas to read on in a new file, and for the log to come into the store.
const FOLLOWED: Duration = Duration::from_secs(1);
const SQL: Duration = Duration::from_secs(20);

// === impl Soak ===

impl Soak<'_> {
    /// Returns what was seen.
    pub(super) async fn lose_log(&mut self, archives: &mut Archives, targets: &Targets) -> Result<String> {
        // Whoever has just made a backup makes no other for some minutes; a new process does not know of it.
        let members: Vec<MemberId> = self.cluster.databases().map(|member| member.id).collect();
        members.into_iter().try_for_each(|member| archives.replace(self.cluster, member))?;
        sleep(READ).await;
        self.bucket.set(Mood::Away);
        sleep(READ).await;
        let now = Timestamp::now();
        let lost = self.instant(now, now);
        sleep(READ).await;
        self.remove_log(targets).await.context("remove the log")?;
        self.bucket.set(Mood::Well);
        let began = Instant::now();
        let after = self.instant_after().await?;
        let took = began.elapsed();
        let (good, said) = self.ask(lost).await?;
        ensure!(!good && said.contains("nearest restorable time"), "{lost} lies in a gap: {said}");
        Ok(format!("a new backup after {:.1} s; {}", took.as_secs_f64(), self.judge(after).await?))
    }

    /// The first one that can be had again.
    async fn instant_after(&mut self) -> Result<Timestamp> {
        let until = Instant::now() + STORED;
        loop {
            let now = Timestamp::now();
            let at = self.instant(now, now);
            // The log behind it must come into the store first.
            sleep(READ + FOLLOWED).await;
            let (good, said) = self.ask(at).await?;
            if good {
                return Ok(at);
            }
            ensure_in_time!(Instant::now() < until, "there is no new backup after {} s: {said}", STORED.as_secs());
        }
    }

    async fn ask(&self, at: Timestamp) -> Result<(bool, String)> {
        let settings = self.cluster.settings_file(self.cluster.databases().next().context("a member")?.id)?;
        // The dry run itself fails on a member that has data. It prints a plan only if the backups reach that time.
        let (_, said) = regent(self.cluster, &settings, &["restore", "--dry-run", &format!("--at={at}")]).await?;
        Ok((said.contains("To be restored"), said))
    }

    /// As the primary's server does it in the end, whoever still wants it.
    async fn remove_log(&self, targets: &Targets) -> Result<()> {
        let primary = self.cluster.primary().await?;
        let target = targets.members.iter().find(|target| target.member == primary.0).context("the primary's address")?;
        let mut session = Session::open(&admin(self.cluster, targets)?, target.database, SQL).await?;
        if self.cluster.engine() != EngineKind::Postgres {
            session.execute("FLUSH BINARY LOGS".to_owned()).await?;
            sleep(FOLLOWED).await;
            return Ok(session.execute("PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY".to_owned()).await?);
        }
        session.execute("SELECT pg_switch_wal()".to_owned()).await?;
        session.execute("CHECKPOINT".to_owned()).await?;
        sleep(FOLLOWED).await;
        // The number in the name of the segment with which a recovery would begin.
        let needed = "SELECT ('x' || substr(pg_walfile_name(redo_lsn), 9))::bit(64)::bigint FROM pg_control_checkpoint()";
        let needed = session.number(needed, SQL).await?;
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
