//! Keeps the WAL archive restorable across failovers.
//!
//! A restore probes timelines in order and silently stops before the first that the archive lacks. It cannot pass a missing
//! segment either. But a server archives only its own WAL, so a dead primary's backlog would never be archived. Also, an archive
//! that never overwrites rejects duplicates: a placeholder for a timeline whose history it has, or the rest of a segment in which
//! two primaries began. The archiver then retries that file forever and archives no later WAL.
//!
//! ```text
//!   primary of timeline 9; the archive is known to have everything up to 6 and segment A2:
//!                  offer the histories 7, 8 and the segments A3, A4 ─► all are taken ─► known up to 9 and A4
//!   a file fails ─► withdraw it ─► are others taken? ─┬─ yes ─► offer it again; when that fails ROUNDS times: leave it out
//!                                                    └─ no  ─► the archive is away, and nothing can be concluded
//! ```
//!
//! The confirmed progress is stored in the settings of Regent's role, so it replicates to every successor.

use std::time::Duration;

use regent_supervisor::protocol::Ask;
use tokio::time::Instant;

use super::session::{Call, Lease};
use super::{Postgres, wal};
use crate::error::{EngineError, Fault};
use crate::host::Host;

mod memory;
mod offers;
mod progress;

use memory::ArchiveAction;
pub(super) use memory::Memory;
use offers::{exists, offer};
use progress::ArchiverStatus;

/// A new primary is left alone for so long: its first writes need the disk.
const SETTLES: Duration = Duration::from_secs(2);

/// Longest look.
const LOOKS: Duration = Duration::from_millis(500);

/// What became of the archive.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Archiving {
    /// Files that the archive refuses and that were just left out.
    pub left_out: u32,
    /// What a human should know.
    pub trouble: Option<EngineError>,
}

// === impl Postgres ===

impl Postgres {
    pub(super) async fn tend_archive_now(&self, host: &dyn Host, call: Call) -> Result<Archiving, EngineError> {
        if self.memory().archive_is_off {
            return Ok(Archiving::default());
        }
        // Probes of the server's health need the connection.
        let mut session = self.status.lock(Call::new(call.doing, LOOKS)).await?;
        let Some(look) = self.look_at_archive(&mut session).await? else { return Ok(Archiving::default()) };
        drop(session);
        let act = self.memory().archive.decide(&look);
        let done = self.act(host, call, &look, &act).await;
        let mut memory = self.memory();
        let left_out = match done {
            Ok(lost) => memory.archive.done(&act, &lost),
            Err(error) => {
                tracing::info!(?act, %error, "WAL archive maintenance is postponed");
                memory.archive.failed(act);
                0
            }
        };
        Ok(Archiving { left_out, trouble: memory.archive.trouble(&look) })
    }

    /// `None`: nothing is archived here, or not yet.
    async fn look_at_archive(&self, session: &mut Lease<'_>) -> Result<Option<ArchiverStatus>, EngineError> {
        let rows = session.often(LOOK).await?;
        let row = session.first(rows)?;
        if row.text("mode") == "off" || (row.flag("recovery") && row.text("mode") != "always") {
            return Ok(None);
        }
        let mut look = ArchiverStatus::read(&row);
        if let Some(own) = look.own {
            if self.memory().archive.serves_for(own) < SETTLES {
                return Ok(None);
            }
            if look.known.as_ref().is_none_or(|known| known.timeline != own) {
                let ancestors = wal::ancestors(session, own).await?;
                look.find_gap(own, &ancestors, row.parse("segment").unwrap_or(16 << 20));
            }
        }
        let in_question: Vec<&String> = look.gap.iter().chain(&look.failing).collect();
        look.ready = exists(session, &in_question, "ready").await?;
        Ok(Some(look))
    }

    /// The WAL that should be offered, and that nobody has any more.
    async fn act(
        &self,
        host: &dyn Host,
        call: Call,
        look: &ArchiverStatus,
        act: &ArchiveAction,
    ) -> Result<Vec<String>, EngineError> {
        if *act == ArchiveAction::Nothing {
            return Ok(Vec::new());
        }
        let left = || call.until.saturating_duration_since(Instant::now());
        let mut session = self.status.target().connect(call).await?;
        let mut lost = Vec::new();
        match act {
            ArchiveAction::Nothing => {}
            ArchiveAction::Know(known) => return session.run(&known.sql()).await.map(|()| lost),
            ArchiveAction::Offer(names) => {
                let offer = offer(&mut session, names, look.own).await?;
                lost = offer.lost;
                if offer.files.is_empty() {
                    return Ok(lost);
                }
                tracing::info!(?names, "archiving files that other members may not archive");
                host.ask(Ask::Write { files: offer.files }, left()).await?;
            }
            ArchiveAction::Withdraw(name) => {
                host.ask(Ask::PassTimelines { next: 0, archive: false, withdraw: vec![name.clone()] }, left()).await?;
                if !exists(&mut session, &[name], "ready").await?.is_empty() {
                    return Err(call
                        .error(Fault::Tool, "the supervisor is older than the agent, and cannot withdraw files from archiving"));
                }
            }
        }
        // The archiver sleeps for a minute unless there is a new segment; which also shows whether the archive takes anything.
        if look.own.is_some() {
            session.run("SELECT pg_logical_emit_message(false, 'regent', 'archive'); SELECT pg_switch_wal()").await?;
        }
        Ok(lost)
    }
}

const LOOK: &str = "\
    SELECT current_setting('archive_mode') AS mode, pg_is_in_recovery()::text AS recovery, \
    (SELECT setting FROM pg_settings WHERE name = 'wal_segment_size') AS segment, \
    CASE WHEN NOT pg_is_in_recovery() THEN substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) END AS timeline, \
    archived_count::text AS archived, failed_count::text AS failed, last_archived_wal AS newest, \
    CASE WHEN last_failed_time > coalesce(last_archived_time, '-infinity') THEN last_failed_wal END AS failing, \
    (SELECT split_part(c, '=', 2) FROM pg_db_role_setting, unnest(setconfig) c \
     WHERE setrole = 'regent'::regrole AND setdatabase = 0 AND c LIKE 'regent.archived=%' \
     AND split_part(c, '@', 2) = (SELECT system_identifier::text FROM pg_control_system())) AS known \
    FROM pg_stat_archiver";
