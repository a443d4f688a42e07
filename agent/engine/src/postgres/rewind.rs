//! Rejoins a former primary with `pg_rewind`, which copies only the differences.
//!
//! ```text
//!   the primary lets us in ─► DoubtData ─► pg_rewind ─► start, receiving ─► consistent ─► stop ─► EndData
//! ```
//!
//! Rewound data are consistent only after receiving the WAL that the primary wrote meanwhile. A normal start does not stream
//! until told to, so the first start happens here. Its receiver never acknowledges commits. After an interruption the data
//! directory counts as empty and is recloned.

use std::time::Duration;

use regent_supervisor::protocol::{Ask, FileContent, Job, Tool};
use tokio::time::{Instant, sleep};

use super::copy_watch::{Reads, watch};
use super::directory::{WATCHED, ask, locked_out, run_tool, stop_cleanly};
use super::inquiry::Verdict;
use super::pending::opened;
use super::session::{Call, Lease, Target};
use super::{Postgres, settings};
use crate::bootstrap::SYNCED;
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::types::Donor;

const DOING: &str = "rewind";

/// The primary answers within this.
const CONNECT: Duration = Duration::from_secs(10);

/// So long a member that is locked out knocks.
const LET_IN: Duration = Duration::from_secs(2);

/// Whether pg_rewind finds the primary's timeline. Before PostgreSQL 16 it reads only the last checkpoint's, and takes that of a new
/// primary for the old one until its first checkpoint has ended.
const CHECKPOINTED: &str = "\
    SELECT (current_setting('server_version_num')::int >= 160000 \
            OR lpad(upper(to_hex(timeline_id)), 8, '0') = substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::text AS checkpointed \
    FROM pg_control_checkpoint()";

/// A copy gets the history of the timeline on which it is made, and WAL from there on.
fn history_of(timeline: u32) -> String {
    format!("SELECT 1 FROM pg_ls_waldir() WHERE name = '{timeline:08X}.history'")
}

/// For what takes no time.
const SHORT: Duration = Duration::from_secs(30);

/// A member that has left the sync set is let in again with its next report or the one after: the server is not started for that time.
async fn let_in(primary: &Target) -> Result<Lease<'_>, EngineError> {
    let until = Instant::now() + LET_IN;
    loop {
        match primary.connect(Call::new(DOING, CONNECT)).await.map_err(locked_out) {
            Err(error) if error.fault == Fault::Refused && Instant::now() < until => sleep(LET_IN / 20).await,
            session => return session,
        }
    }
}

// === impl Postgres ===

impl Postgres {
    pub(super) async fn rewind_now(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        let account = replication_account(self.config.member);
        let primary = Target::to_member(&self.config, Some(donor.member), &donor.host, donor.port);
        if let Some(Verdict::Recycled(why)) = &self.memory().verdict {
            return Err(EngineError::new(DOING, Fault::Diverged, why.clone()));
        }
        // Nothing was changed yet: it is asked again.
        let away = |error: EngineError| EngineError::new(DOING, Fault::Refused, locked_out(error).detail);
        let mut session = let_in(&primary).await.map_err(away)?;
        let row = session.row(CHECKPOINTED).await.map_err(away)?;
        if !row.flag("checkpointed") {
            return Err(EngineError::new(DOING, Fault::Refused, "the primary has not finished its first checkpoint yet"));
        }
        let ours = self.memory().newest.as_ref().map_or(1, |(timeline, _)| *timeline);
        if ours > 1 && session.rows(&history_of(ours)).await.map_err(away)?.is_empty() {
            let why = format!("the primary was itself cloned after timeline {ours} had ended, and lacks the WAL that follows it");
            return Err(EngineError::new(DOING, Fault::Diverged, why));
        }
        drop(session);
        ask(host, Ask::Run(Job::DoubtData), SHORT).await?;
        // From here on nothing is as it was: no error may say so.
        self.change(host, donor, &account).await.map_err(|error| match error.fault.is_refusal() {
            true => EngineError { fault: Fault::Server, ..error },
            false => error,
        })
    }

    async fn change(&self, host: &dyn Host, donor: &Donor, account: &str) -> Result<(), EngineError> {
        let source = Target::to_member(&self.config, Some(donor.member), &donor.host, donor.port);
        // It reads all that was written since the histories parted.
        watch(host, &source, Reads::Rewind, self.run_pg_rewind(host, donor, account)).await?;
        host.progress(0.9, "receiving what the primary wrote meanwhile");
        let started = self.become_consistent(host, donor).await;
        let stopped = stop_cleanly(host, DOING).await;
        started?;
        stopped?;
        ask(host, Ask::Run(Job::EndData), SYNCED).await?;
        host.progress(1.0, "rewound");
        Ok(())
    }

    async fn run_pg_rewind(&self, host: &dyn Host, donor: &Donor, account: &str) -> Result<(), EngineError> {
        let secret = self.config.run_dir.join("rewind.pgpass");
        let source = format!("{} dbname=postgres", self.donor_conninfo(donor, account));
        let mut args = vec!["-D".to_owned(), self.config.data_dir.display().to_string(), format!("--source-server={source}")];
        // Our own stop was clean; single-user mode would know none of our settings.
        // The start that follows syncs every file, on whatever volume, and the data count only after that.
        args.extend(["--no-ensure-shutdown", "--no-sync", "--progress"].map(str::to_owned));
        let env = [("PGPASSFILE", secret.display().to_string()), ("LC_ALL", "C".to_owned())];
        let env = env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let mut secrets =
            vec![FileContent { path: secret, text: settings::pass_line(account, &self.config.replication_password) }];
        secrets.extend(self.donor_anchors(donor));
        // "No rewind required": nothing was written apart, and another start finds the way that the last one missed.
        run_tool(host, "run pg_rewind", Tool::PgRewind, args, env, secrets, WATCHED).await.map(drop)
    }

    async fn become_consistent(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.config.wire.follows(donor.member);
        let mut start = settings::receiving(&self.config, self.major(), &self.conninfo(&donor.host, donor.port, false));
        self.write_changes(&mut start);
        ask(host, Ask::Start(start), SHORT).await?;
        let target = self.control.target().clone();
        let source = Target::to_member(&self.config, Some(donor.member), &donor.host, donor.port);
        opened(host, &target, Some(&source)).await
    }
}
