//! Starts and stops streaming replication.
//!
//! `primary_conninfo` has its own file ([`settings`]), which is rewritten and reloaded. Only the startup process starts
//! receivers, with the connection string that it last read. So streaming has stopped for good only once that process has read the
//! new value:
//!
//! ```text
//!   write the file, reload ─► wait until the postmaster has forwarded the signal ─► pause replay ─► wait for "paused",
//!   which the startup process reports only after handling signals ─► resume ─► wait until no receiver process exists
//! ```

use std::time::Duration;

use regent_core::{MemberId, Position};
use regent_supervisor::protocol::{Rpc, RpcReply};
use tokio::time::Instant;

use super::copy_slot::drop_slots;
use super::session::{Call, SessionGuard, is_recovery_conflict, literal};
use super::wal::{self, Progress};
use super::{Postgres, reload, settings, sync_rule, tls};
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::types::{FrozenState, SyncRule, Upstream};

const POLL_INTERVAL: Duration = Duration::from_millis(1);

const REPAIR_RETRY_DELAY: Duration = Duration::from_millis(5);

/// How long client queries may block WAL replay while streaming is stopped for a failover.
const FAILOVER_GRACE: Duration = Duration::from_millis(50);
/// How long client queries may block WAL replay while the replica switches to another primary.
const FOLLOW_GRACE: Duration = Duration::from_secs(1);

/// Time reserved for stopping the receiver, after waiting for a target position.
const STOP_TIME_RESERVE: Duration = Duration::from_millis(500);

/// Terminates the slot sync worker. A promotion would wait for it, for seconds if the primary's machine is gone.
pub(super) const END_SLOT_SYNC: &str =
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'slotsync worker'";

/// Gives the startup process 10 ms to confirm a pause. This is one batch, so the server resumes replay even if the agent ends or
/// times out meanwhile. No later call could do that, because it cannot tell the agent's pause from an operator's.
const PAUSE_AND_RESUME: &str = "SELECT pg_wal_replay_pause(); \
     SELECT EXISTS (SELECT FROM generate_series(1, 10) \
         WHERE CASE pg_get_wal_replay_pause_state() WHEN 'paused' THEN true ELSE pg_sleep(0.001) IS NULL END)::text AS paused; \
     SELECT pg_wal_replay_resume(); \
     SELECT wait_event AS startup_wait FROM pg_stat_activity WHERE backend_type = 'startup'";

/// A login takes about seven round trips and a password hash, so a slow member needs seconds. It does not delay the discovery of
/// a lost host, which [`TCP_TIMEOUT_MS`] limits.
const LOGIN_TIMEOUT_S: u32 = 20;
const TCP_TIMEOUT_MS: u32 = 5000;

/// The `application_name` of the agent's session while it writes the upstream.
const WRITER_NAME: &str = "regent_follow";

/// Appended to the `application_name` of a replica that must not acknowledge commits.
pub(super) const ASYNC_SUFFIX: &str = "_async";

impl Postgres {
    pub(super) async fn stop_streaming_at(
        &self,
        host: &dyn Host,
        target: Option<&Position>,
        call: Call,
    ) -> Result<FrozenState, EngineError> {
        let mut session = self.control.lock(call).await?;
        let progress = wal::progress(&mut session).await?;
        if !progress.in_recovery {
            return Err(call.error(Fault::Refused, "the server is a primary: stop it first"));
        }
        if let Some(Position::Postgres(target)) = target {
            wait_for_position(&mut session, target).await?;
        }
        // Clear `primary_conninfo` even if it looks empty, because an earlier call that timed out may still be writing it.
        self.write_upstream(&mut session, &[]).await?;
        // Wait even if no upstream was set: an earlier call may have been interrupted before the receiver exited.
        let mut progress = self.quiesce(&mut session).await?;
        if progress.is_torn_between_segments() {
            repair_wal(host, &call).await?;
            // Replay again, because the repair may have completed a record that lacked only zero bytes.
            progress = self.quiesce(&mut session).await?;
        }
        let (position, is_shadowed) = wal::locate_replayed(&mut session, &progress).await?;
        if is_shadowed {
            repair_wal(host, &call).await?;
        }
        self.state().cache_timeline(&position);
        tracing::info!(%position, "Stopped the WAL receiver for a failover");
        Ok(FrozenState { position: Position::Postgres(position), origin: String::new(), unfit: None })
    }

    /// After the upstream was cleared: waits until the receiver has exited and all local WAL is replayed.
    async fn quiesce(&self, session: &mut SessionGuard<'_>) -> Result<Progress, EngineError> {
        self.reload_conninfo(session, FAILOVER_GRACE).await?;
        session.run(END_SLOT_SYNC).await?;
        // Wait for `is_wal_exhausted`, not just `all_replayed`: only then is a requested but not yet started receiver cancelled.
        let wait = ("the receiver to end and all local WAL to be replayed", FAILOVER_GRACE);
        wait_for_progress(session, wait, |progress| {
            !progress.receiver_exists && progress.conninfo.is_empty() && progress.is_wal_exhausted
        })
        .await
    }

    pub(super) async fn follow_upstream(&self, upstream: &Upstream, call: Call) -> Result<(), EngineError> {
        let mut session = self.control.lock(call).await?;
        let progress = wal::progress(&mut session).await?;
        if !progress.in_recovery {
            return Err(call.error(Fault::Refused, "the server is a primary: stop it first"));
        }
        self.detect_major(&mut session);
        self.state().upstream = Some((upstream.host.clone(), upstream.port));
        self.config.wire.set_source(upstream.member);
        self.check_history(&mut session, upstream).await?;
        let conninfo = self.conninfo(&upstream.host, upstream.port, upstream.acknowledges);
        let rule = SyncRule {
            required_acks: upstream.required_acks,
            others: upstream.members.iter().copied().filter(|member| *member != self.config.member).collect(),
        };
        let timeout = format!("{}ms", (upstream.heartbeat_ms.saturating_mul(4)).clamp(2000, 60_000));
        let changed = sync_rule::write(&mut session, &sync_rule::standby_names(&rule)).await?;
        if changed {
            self.state().reset_sync_rule();
        }
        let mut params = vec![("primary_conninfo", conninfo.as_str()), ("wal_receiver_timeout", timeout.as_str())];
        let slots = self.slot_settings(upstream.member);
        params.extend(slots.iter().map(|(name, value)| (*name, value.as_str())));
        params.extend(self.hot_standby_feedback(upstream.member).map(|feedback| ("hot_standby_feedback", feedback)));
        self.write_pass_file(&mut session).await?;
        let is_new = self.write_upstream(&mut session, &params).await?;
        // Only a changed connection string restarts the receiver.
        if progress.conninfo != conninfo {
            self.state().reset_stream();
            // Drop the slots that retained WAL for new clones while this server was the primary.
            drop_slots(&mut session, "true").await;
            self.prepare_replica_slots(&mut session, &upstream.members).await;
            let old = receiver_pid(&mut session).await?;
            self.reload_conninfo(&mut session, FOLLOW_GRACE).await?;
            wait_for_receiver_exit(&mut session, &old, upstream, &self.application_name(upstream.acknowledges)).await?;
            tracing::info!(primary_id = %upstream.member, acknowledges = upstream.acknowledges, "following");
        } else if changed || is_new {
            self.reload(&mut session).await?;
            self.control.target().wait_for_postmaster(&call).await?;
        }
        // Open the test commit and status connections now, so that a later promotion does not have to wait for them.
        self.marker.lock(call).await?;
        self.status.lock(call).await?;
        Ok(())
    }

    /// Refuses to follow a primary whose history has diverged. Only complete records count, because a partial record is
    /// overwritten.
    async fn check_history(&self, session: &mut SessionGuard<'_>, upstream: &Upstream) -> Result<(), EngineError> {
        let Some(Position::Postgres(primary)) = &upstream.primary_position else { return Ok(()) };
        let progress = wal::progress(session).await?;
        let progress = match progress.conninfo.is_empty() {
            true => {
                let wait = ("all local WAL to be replayed", FOLLOW_GRACE);
                upstream
                    .unless_superseded(wait_for_progress(session, wait, Progress::all_replayed))
                    .await
                    .map_err(as_retryable)?
            }
            false => progress,
        };
        let local = wal::replayed_position(session, &progress).await?;
        if wal::can_follow(&local, primary) {
            self.state().divergence_reason = None;
            return Ok(());
        }
        let detail = format!("this server's history ends at {local}, which is not on that of {} at {primary}", upstream.member);
        self.state().divergence_reason = Some(detail.clone());
        Err(session.call().error(Fault::Diverged, detail))
    }

    /// Writes the upstream's settings, which apply after a reload. An empty list stops streaming. Returns whether they changed.
    async fn write_upstream(&self, session: &mut SessionGuard<'_>, upstream: &[(&str, &str)]) -> Result<bool, EngineError> {
        let path = settings::receiver_file(&self.config);
        let lines: Vec<String> = upstream.iter().map(|(name, value)| settings::config_line(name, value)).collect();
        // `COPY` doubles backslashes, and the configuration parser unescapes them.
        let text: String = lines.iter().map(|line| format!("{}\n", line.replace('\\', "\\\\"))).collect();
        let file = literal(&path.display().to_string());
        wait_for_earlier_writer(session).await?;
        let current = session.row(&format!("SELECT pg_read_file({file}, 0, 65536, true) AS text")).await?;
        let is_new = current.text("text") != text;
        // Always rewrite when clearing the upstream, because an abandoned call may have written the file since.
        if is_new || upstream.is_empty() {
            session.run(&format!("SET application_name = '{WRITER_NAME}'")).await?;
            let written = reload::write(session, &path, &lines).await;
            let reset = session.run("RESET application_name").await;
            written.and(reset)?;
        }
        Ok(is_new)
    }

    /// Reloads, and waits until the startup process has reread `primary_conninfo`.
    async fn reload_conninfo(&self, session: &mut SessionGuard<'_>, grace: Duration) -> Result<(), EngineError> {
        let call = session.call();
        self.reload(session).await?;
        self.control.target().wait_for_postmaster(&call).await?;
        let mut blockers = ReplayBlockers { grace, blocked_since: None };
        loop {
            match session.rows(PAUSE_AND_RESUME).await {
                Ok(rows) if rows.iter().any(|row| row.flag("paused")) => return Ok(()),
                Ok(rows) => {
                    let is_blocked = rows.iter().any(|row| wal::is_replay_blocked(row.text("startup_wait")));
                    blockers.terminate_if_overdue(session, is_blocked).await?;
                }
                // The server ends a terminated session's batch, too.
                Err(error) if error.fault == Fault::Unreachable => {
                    self.control.target().connect(call).await?.run("SELECT pg_wal_replay_resume()").await?;
                    return Err(error);
                }
                Err(error) if error.sqlstate().is_none() => return Err(error),
                Err(error) => {
                    // The server has skipped the rest of the batch. A lagging standby does that at a recovery conflict.
                    session.run("SELECT pg_wal_replay_resume()").await?;
                    if !is_recovery_conflict(&error) {
                        return Err(error);
                    }
                }
            }
            call.pause(POLL_INTERVAL, "the startup process to load the settings").await?;
        }
    }

    pub(super) fn application_name(&self, acknowledges: bool) -> String {
        format!("{}{}", replication_account(self.config.member), if acknowledges { "" } else { ASYNC_SUFFIX })
    }

    /// The connection string. The password is in a file, so that it is in no setting, statement or log.
    pub(super) fn conninfo(&self, host: &str, port: u16, acknowledges: bool) -> String {
        let account = replication_account(self.config.member);
        let name = self.application_name(acknowledges);
        let source = self.config.wire.source();
        let ca_file = crate::replication_tls::anchors_path(&self.config.data_dir, source.unwrap_or_default());
        let quote = |text: &str| format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"));
        format!(
            "host={} port={port} user={account} application_name={name} passfile={} dbname={} {} \
             gssencmode=disable connect_timeout={LOGIN_TIMEOUT_S} keepalives=1 keepalives_idle=2 keepalives_interval=1 keepalives_count=3 \
             tcp_user_timeout={TCP_TIMEOUT_MS} options='-c wal_sender_timeout=5s -c tcp_user_timeout=10s'",
            quote(host),
            quote(&settings::pass_file(&self.config).display().to_string()),
            // The slot sync worker connects to this database.
            if self.syncs_slots() { "postgres" } else { "replication" },
            tls::conninfo_options(&self.config, self.major(), source, &ca_file),
        )
    }
}

/// Asks the supervisor to complete a new timeline's partly received first segment. The server reads that file instead of the old
/// timeline's complete segment, so a promotion would panic and a restart would lose WAL. The supervisor also creates a missing
/// segment that the server would wait for forever.
async fn repair_wal(host: &dyn Host, call: &Call) -> Result<(), EngineError> {
    let pages = request_repair(host, call, Rpc::MendWal).await?;
    if pages > 0 {
        tracing::info!(pages, "completed a partly received WAL segment");
    }
    Ok(())
}

/// Sends `request` to the supervisor, with retries. For `MendWal`, returns the number of WAL pages repaired. For `PassTimelines`,
/// returns the number of timeline IDs that the next promotion will skip.
pub(super) async fn request_repair(host: &dyn Host, call: &Call, request: Rpc) -> Result<usize, EngineError> {
    loop {
        match host.call_supervisor(request.clone(), call.deadline.saturating_duration_since(Instant::now())).await {
            Ok(RpcReply::Mended { parts }) => return Ok(parts),
            Ok(other) => return Err(call.error(Fault::Tool, format!("the supervisor answered {other:?}"))),
            // Retry: the supervisor may be busy with a disk probe, or the server may have removed a segment meanwhile.
            Err(error) if error.fault == Fault::Tool => call.pause(REPAIR_RETRY_DELAY, &error.detail).await?,
            Err(error) => return Err(error),
        }
    }
}

/// Parses a replica's `application_name` into its member ID, and whether it may acknowledge commits.
pub(super) fn parse_application_name(application_name: &str) -> Option<(MemberId, bool)> {
    let (name, acknowledges) = match application_name.strip_suffix(ASYNC_SUFFIX) {
        Some(name) => (name, false),
        None => (application_name, true),
    };
    let number = name.strip_prefix("regent_m")?;
    let is_numeric = !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit());
    is_numeric.then(|| number.parse().ok()).flatten().map(|number| (MemberId(number), acknowledges))
}

/// Turns a timeout while waiting for WAL replay into [`Fault::Refused`], which means that nothing was changed. The agent then
/// retries following the primary, while the server keeps replaying.
fn as_retryable(error: EngineError) -> EngineError {
    let fault = if error.fault == Fault::Timeout { Fault::Refused } else { error.fault };
    EngineError { fault, ..error }
}

/// Tracks client queries that block WAL replay, such as a dump that conflicts with DDL. The server tolerates them for seconds, or
/// forever if so configured. The agent ends them sooner, because a failover waits until every replica has reported its position.
struct ReplayBlockers {
    grace: Duration,
    blocked_since: Option<Instant>,
}

/// A stalled server runs the last statement of a dead agent late. It must not set an upstream that a failover has cleared.
async fn wait_for_earlier_writer(session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
    let writers = format!(
        "SELECT pid FROM pg_stat_activity \
         WHERE application_name = '{WRITER_NAME}' AND usename = current_user AND pid <> pg_backend_pid()"
    );
    while !session.rows(&writers).await?.is_empty() {
        session.call().pause(POLL_INTERVAL, "an earlier session of the agent to end").await?;
    }
    Ok(())
}

impl ReplayBlockers {
    /// Terminates the client sessions once they have blocked replay for longer than `grace`.
    async fn terminate_if_overdue(&mut self, session: &mut SessionGuard<'_>, is_blocked: bool) -> Result<(), EngineError> {
        if !is_blocked {
            self.blocked_since = None;
        } else if self.blocked_since.get_or_insert_with(Instant::now).elapsed() >= self.grace {
            self.blocked_since = None;
            let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                 WHERE backend_type = 'client backend' AND usename IS DISTINCT FROM 'regent'";
            let terminated = session.rows(sql).await?.len();
            tracing::warn!(terminated, "Terminated client sessions whose queries blocked WAL replay on this replica");
        }
        Ok(())
    }
}

/// Polls the server's WAL progress until `is_done` accepts it.
pub(super) async fn wait_for_progress(
    session: &mut SessionGuard<'_>,
    (description, grace): (&'static str, Duration),
    is_done: impl Fn(&Progress) -> bool + Send,
) -> Result<Progress, EngineError> {
    let mut blockers = ReplayBlockers { grace, blocked_since: None };
    loop {
        let progress = wal::progress(session).await?;
        if is_done(&progress) {
            return Ok(progress);
        }
        blockers.terminate_if_overdue(session, progress.is_blocked).await?;
        session.call().pause(POLL_INTERVAL, description).await?;
    }
}

/// Keeps streaming until `target` is replayed, or only [`STOP_TIME_RESERVE`] of the deadline remains.
async fn wait_for_position(
    session: &mut SessionGuard<'_>,
    target: &regent_core::position::WalPosition,
) -> Result<(), EngineError> {
    let until = session.call().deadline.checked_sub(STOP_TIME_RESERVE).unwrap_or_else(Instant::now);
    loop {
        let progress = wal::progress(session).await?;
        let replayed = progress.replayed.unwrap_or_default();
        // Compare the LSN first, because the timeline takes two more queries.
        if replayed >= target.lsn && wal::replayed_position(session, &progress).await?.contains(target) {
            return Ok(());
        }
        if Instant::now() + POLL_INTERVAL >= until {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn receiver_pid(session: &mut SessionGuard<'_>) -> Result<String, EngineError> {
    let sql = "SELECT coalesce(max(pid), 0)::text AS pid FROM pg_stat_activity WHERE backend_type = 'walreceiver'";
    Ok(session.row(sql).await?.text("pid").to_owned())
}

/// Waits until the receiver with the old settings is gone: until then it acknowledges under its old `application_name`.
///
/// A concurrent reload, as for a renewed certificate, can apply the new settings early. `old` is then the new receiver's PID, so
/// the wait also ends once a receiver has the new settings.
async fn wait_for_receiver_exit(
    session: &mut SessionGuard<'_>,
    old: &str,
    upstream: &Upstream,
    name: &str,
) -> Result<(), EngineError> {
    let new_receiver = format!(
        "SELECT pid FROM pg_stat_wal_receiver WHERE sender_host = {} AND sender_port = {} AND strpos(conninfo, {}) > 0",
        literal(&upstream.host),
        upstream.port,
        literal(&format!(" application_name={name} ")),
    );
    while old != "0" && receiver_pid(session).await? == old && session.rows(&new_receiver).await?.is_empty() {
        session.call().pause(POLL_INTERVAL, "the old receiver to end").await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn application_name_identifies_the_member_and_whether_it_acknowledges() {
        assert_eq!(parse_application_name("regent_m3"), Some((MemberId(3), true)));
        assert_eq!(parse_application_name("regent_m3_async"), Some((MemberId(3), false)));
        for other in ["regent_m", "regent_m+3", "regent_mx", "pg_basebackup", "regent_m3_asyncx", ""] {
            assert_eq!(parse_application_name(other), None, "{other}");
        }
    }
}
