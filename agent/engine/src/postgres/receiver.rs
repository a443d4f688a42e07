//! Starts and stops streaming replication.
//!
//! `primary_conninfo` stands in a file of its own ([`settings`]), which is rewritten and loaded. The startup process alone
//! starts receivers, with the connection string that it last read; so "no receiver to be seen" proves nothing until it is
//! known to have read the new one:
//!
//! ```text
//!   file, reload ─► barrier: the postmaster has passed the signal on ─► pause replay ─► "paused": the startup
//!   process handles its signals before it says so ─► resume ─► wait until no receiver process exists
//! ```

use std::time::Duration;

use regent_core::{MemberId, Position};
use regent_supervisor::protocol::{Ask, Done};
use tokio::time::Instant;

use super::copy_slot::drop_slots;
use super::session::{Call, Lease, literal};
use super::wal::{self, Progress};
use super::{Postgres, reload, settings, sync_rule, tls};
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::types::{Held, SyncRule, Upstream};

/// Between two looks at the receiver.
const LOOK: Duration = Duration::from_millis(1);

/// Between two requests to mend the WAL.
const MEND_AGAIN: Duration = Duration::from_millis(5);

/// Clients may keep the replay from going on for so long: at a freeze, for which a failover waits, and at an order to follow.
const HOLD_UP: Duration = Duration::from_millis(50);
const HOLD_UP_FOLLOWER: Duration = Duration::from_secs(1);

/// What `freeze` keeps back of its deadline when it first has to reach a position.
const REST: Duration = Duration::from_millis(500);

/// A promotion waits for whoever copies people's slots, and that one for an answer of the primary: for seconds, where that one's machine is gone.
pub(super) const END_SLOT_SYNC: &str =
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'slotsync worker'";

/// Appended to the name of a member that must not acknowledge.
pub(super) const ASYNC_SUFFIX: &str = "_async";

// === impl Postgres ===

impl Postgres {
    pub(super) async fn freeze_now(&self, host: &dyn Host, reach: Option<&Position>, call: Call) -> Result<Held, EngineError> {
        let mut session = self.control.lock(call).await?;
        let progress = wal::progress(&mut session).await?;
        if !progress.in_recovery {
            return Err(call.error(Fault::Refused, "the server is a primary: stop it first"));
        }
        if let Some(Position::Postgres(reach)) = reach {
            wait_to_reach(&mut session, reach).await?;
        }
        // Always: an order that was given up may be at work on the file still.
        self.write_upstream(&mut session, &[]).await?;
        // Also when it is empty already: an earlier call may have been interrupted before the receiver was gone.
        let mut progress = self.come_to_rest(&mut session).await?;
        if progress.is_torn_between_segments() {
            mend(host, &call).await?;
            // A record that lacks nothing but zeros is whole now.
            progress = self.come_to_rest(&mut session).await?;
        }
        let (position, hidden) = wal::held_and_hidden(&mut session, &progress).await?;
        if hidden {
            mend(host, &call).await?;
        }
        self.memory().remember(&position);
        tracing::info!(%position, "frozen: nothing more is received");
        Ok(Held { position: Position::Postgres(position), origin: String::new(), unfit: None })
    }

    /// Of a server that was told to receive from nobody: until it does not, and has replayed all that it holds.
    async fn come_to_rest(&self, session: &mut Lease<'_>) -> Result<Progress, EngineError> {
        self.reread(session, HOLD_UP).await?;
        session.run(END_SLOT_SYNC).await?;
        // "Exhausted" and not only "replayed all": a receiver that was ordered but is not there yet is called off before that.
        let what = ("the receiver to end and all local WAL to be replayed", HOLD_UP);
        wait_for(session, what, |progress| !progress.receiver_exists && progress.conninfo.is_empty() && progress.exhausted).await
    }

    pub(super) async fn follow_now(&self, upstream: &Upstream, call: Call) -> Result<(), EngineError> {
        let mut session = self.control.lock(call).await?;
        let now = wal::progress(&mut session).await?;
        if !now.in_recovery {
            return Err(call.error(Fault::Refused, "the server is a primary: stop it first"));
        }
        self.note_major(&mut session);
        self.memory().upstream = Some((upstream.host.clone(), upstream.port));
        self.config.wire.follows(upstream.member);
        self.compare(&mut session, upstream).await?;
        let conninfo = self.conninfo(&upstream.host, upstream.port, upstream.acknowledges);
        let rule = SyncRule {
            required_acks: upstream.required_acks,
            others: upstream.members.iter().copied().filter(|member| *member != self.config.member).collect(),
        };
        let timeout = format!("{}ms", (upstream.heartbeat_ms.saturating_mul(4)).clamp(2000, 60_000));
        let changed = sync_rule::write(&mut session, &sync_rule::names(&rule)).await?;
        if changed {
            self.memory().forget_rule();
        }
        let mut upstreams = vec![("primary_conninfo", conninfo.as_str()), ("wal_receiver_timeout", timeout.as_str())];
        let slots = self.slot_settings(upstream.member);
        upstreams.extend(slots.iter().map(|(name, value)| (*name, value.as_str())));
        upstreams.extend(self.feedback(upstream.member).map(|feedback| ("hot_standby_feedback", feedback)));
        self.write_pass_file(&mut session).await?;
        let is_new = self.write_upstream(&mut session, &upstreams).await?;
        // Only another connection string ends the receiver.
        if now.conninfo != conninfo {
            self.memory().forget_stream();
            // Of copies that were made from it while it was primary.
            drop_slots(&mut session, "true").await;
            self.yield_slots(&mut session, &upstream.members).await;
            let old = receiver_pid(&mut session).await?;
            self.reread(&mut session, HOLD_UP_FOLLOWER).await?;
            wait_for_end_of(&mut session, &old, upstream, &self.application_name(upstream.acknowledges)).await?;
            tracing::info!(primary = %upstream.member, acknowledges = upstream.acknowledges, "following");
        } else if changed || is_new {
            self.reload(&mut session).await?;
            self.control.target().barrier(&call).await?;
        }
        // A promotion shall find them open.
        self.marker.lock(call).await?;
        self.status.lock(call).await?;
        Ok(())
    }

    /// Refuses to follow a primary whose history is not ours. Records, not bytes: what was received of a record that no
    /// longer continues is overwritten.
    async fn compare(&self, session: &mut Lease<'_>, upstream: &Upstream) -> Result<(), EngineError> {
        let Some(Position::Postgres(theirs)) = &upstream.primary_position else { return Ok(()) };
        let progress = wal::progress(session).await?;
        let progress = match progress.conninfo.is_empty() {
            true => {
                let what = ("all local WAL to be replayed", HOLD_UP_FOLLOWER);
                wait_for(session, what, Progress::all_replayed).await.map_err(not_yet)?
            }
            false => progress,
        };
        let ours = wal::held(session, &progress).await?;
        if wal::can_follow(&ours, theirs) {
            self.memory().diverged = None;
            return Ok(());
        }
        let detail = format!("this server's history ends at {ours}, which is not on that of {} at {theirs}", upstream.member);
        self.memory().diverged = Some(detail.clone());
        Err(session.call().error(Fault::Diverged, detail))
    }

    /// Writes whom to receive from: nobody without any settings. In force after a reload. Returns whether it is new.
    async fn write_upstream(&self, session: &mut Lease<'_>, upstream: &[(&str, &str)]) -> Result<bool, EngineError> {
        let path = settings::receiver_file(&self.config);
        let lines: Vec<String> = upstream.iter().map(|(name, value)| settings::setting(name, value)).collect();
        // `COPY` doubles backslashes, and the server's reader of settings takes two for one.
        let text: String = lines.iter().map(|line| format!("{}\n", line.replace('\\', "\\\\"))).collect();
        let file = literal(&path.display().to_string());
        let known = session.row(&format!("SELECT pg_read_file({file}, 0, 65536, true) AS text")).await?;
        let is_new = known.text("text") != text;
        // Also nobody when it is nobody already: a call that was given up may have written since.
        if is_new || upstream.is_empty() {
            reload::write(session, &path, &lines).await?;
        }
        Ok(is_new)
    }

    /// Reloads, and returns when the startup process has read `primary_conninfo` anew.
    async fn reread(&self, session: &mut Lease<'_>, hold_up: Duration) -> Result<(), EngineError> {
        let call = session.call();
        self.reload(session).await?;
        self.control.target().barrier(&call).await?;
        session.run("SELECT pg_wal_replay_pause()").await?;
        let mut obstacle = Obstacle { hold_up, since: None };
        let paused = loop {
            let state = "SELECT pg_get_wal_replay_pause_state() AS state, \
                 (SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup' LIMIT 1) AS startup_wait";
            let looked = match session.row(state).await {
                Ok(row) if row.text("state") == "paused" => break Ok(()),
                Ok(row) => obstacle.look(session, wal::is_held_up(row.text("startup_wait"))).await,
                Err(error) => Err(error),
            };
            if looked.is_err() {
                break looked;
            }
            if let Err(error) = call.pause(LOOK, "the startup process to load the settings").await {
                break Err(error);
            }
        };
        // Replay must go on whatever happened; a promotion resumes it as well.
        session.run("SELECT pg_wal_replay_resume()").await?;
        paused
    }

    fn application_name(&self, acknowledges: bool) -> String {
        format!("{}{}", replication_account(self.config.member), if acknowledges { "" } else { ASYNC_SUFFIX })
    }

    /// The connection string. The password is in a file, so that it is in no setting, statement or log.
    pub(super) fn conninfo(&self, host: &str, port: u16, acknowledges: bool) -> String {
        let account = replication_account(self.config.member);
        let name = self.application_name(acknowledges);
        let source = self.config.wire.source();
        let anchors = crate::replication_tls::anchors_path(&self.config.data_dir, source.unwrap_or_default());
        let value = |text: &str| format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"));
        format!(
            "host={} port={port} user={account} application_name={name} passfile={} dbname={} {} \
             gssencmode=disable connect_timeout=2 keepalives=1 keepalives_idle=2 keepalives_interval=1 keepalives_count=3 \
             tcp_user_timeout=5000 options='-c wal_sender_timeout=5s -c tcp_user_timeout=10s'",
            value(host),
            value(&settings::pass_file(&self.config).display().to_string()),
            // Whoever copies people's slots opens a session there.
            if self.keeps_slots() { "postgres" } else { "replication" },
            tls::words(&self.config, self.major(), source, &anchors),
        )
    }
}

/// Has the supervisor complete a segment that hides what we hold (else the promotion panics, and a restart holds less), or begin one that the
/// server would wait for in vain.
async fn mend(host: &dyn Host, call: &Call) -> Result<(), EngineError> {
    let pages = ask_to_mend(host, call, Ask::MendWal).await?;
    if pages > 0 {
        tracing::info!(pages, "completed a partly received WAL segment");
    }
    Ok(())
}

/// How many parts were mended.
pub(super) async fn ask_to_mend(host: &dyn Host, call: &Call, ask: Ask) -> Result<usize, EngineError> {
    loop {
        match host.ask(ask.clone(), call.until.saturating_duration_since(Instant::now())).await {
            Ok(Done::Mended { parts }) => return Ok(parts),
            Ok(other) => return Err(call.error(Fault::Tool, format!("the supervisor answered {other:?}"))),
            // A disk probe may be under way, or the server may have removed a segment meanwhile.
            Err(error) if error.fault == Fault::Tool => call.pause(MEND_AGAIN, &error.detail).await?,
            Err(error) => return Err(error),
        }
    }
}

/// The member and whether it may acknowledge, from an `application_name`.
pub(super) fn member_of(application_name: &str) -> Option<(MemberId, bool)> {
    let (name, acknowledges) = match application_name.strip_suffix(ASYNC_SUFFIX) {
        Some(name) => (name, false),
        None => (application_name, true),
    };
    let number = name.strip_prefix("regent_m")?;
    let plain = !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit());
    plain.then(|| number.parse().ok()).flatten().map(|number| (MemberId(number), acknowledges))
}

/// Nothing was changed: it is asked again, and the server goes on replaying.
fn not_yet(error: EngineError) -> EngineError {
    let fault = if error.fault == Fault::Timeout { Fault::Refused } else { error.fault };
    EngineError { fault, ..error }
}

/// Queries of clients that keep the replay from going on, a dump's against a change of its table. The server lets them for seconds, or for
/// ever if it is set so; but nobody can be appointed before every replica has told what it holds.
struct Obstacle {
    /// Let be for so long.
    hold_up: Duration,
    since: Option<Instant>,
}

// === impl Obstacle ===

impl Obstacle {
    /// Ends the sessions of clients when they have held the replay up for too long.
    async fn look(&mut self, session: &mut Lease<'_>, held_up: bool) -> Result<(), EngineError> {
        if !held_up {
            self.since = None;
        } else if self.since.get_or_insert_with(Instant::now).elapsed() >= self.hold_up {
            self.since = None;
            let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                 WHERE backend_type = 'client backend' AND usename IS DISTINCT FROM 'regent'";
            let ended = session.rows(sql).await?.len();
            tracing::warn!(ended, "Terminated client sessions whose queries blocked WAL replay on this replica");
        }
        Ok(())
    }
}

/// Waits until the server says of itself what `enough` wants.
pub(super) async fn wait_for(
    session: &mut Lease<'_>,
    (what, hold_up): (&'static str, Duration),
    enough: impl Fn(&Progress) -> bool + Send,
) -> Result<Progress, EngineError> {
    let mut obstacle = Obstacle { hold_up, since: None };
    loop {
        let progress = wal::progress(session).await?;
        if enough(&progress) {
            return Ok(progress);
        }
        obstacle.look(session, progress.held_up).await?;
        session.call().pause(LOOK, what).await?;
    }
}

/// Receives until `reach` is held, or until only the rest of the deadline is left.
async fn wait_to_reach(session: &mut Lease<'_>, reach: &regent_core::position::WalPosition) -> Result<(), EngineError> {
    let until = session.call().until.checked_sub(REST).unwrap_or_else(Instant::now);
    loop {
        let progress = wal::progress(session).await?;
        let replayed = progress.replayed.unwrap_or_default();
        // Cheap look first: the timeline takes two more queries.
        if replayed >= reach.lsn && wal::held(session, &progress).await?.contains(reach) {
            return Ok(());
        }
        if Instant::now() + LOOK >= until {
            return Ok(());
        }
        tokio::time::sleep(LOOK).await;
    }
}

async fn receiver_pid(session: &mut Lease<'_>) -> Result<String, EngineError> {
    let sql = "SELECT coalesce(max(pid), 0)::text AS pid FROM pg_stat_activity WHERE backend_type = 'walreceiver'";
    Ok(session.row(sql).await?.text("pid").to_owned())
}

/// Waits until the receiver with the old settings is gone: it acknowledges under its old name until then.
///
/// A concurrent reload, as for a renewed certificate, can apply the new settings early. `old` is then the new receiver, and stays.
async fn wait_for_end_of(session: &mut Lease<'_>, old: &str, upstream: &Upstream, name: &str) -> Result<(), EngineError> {
    let new_receiver = format!(
        "SELECT pid FROM pg_stat_wal_receiver WHERE sender_host = {} AND sender_port = {} AND strpos(conninfo, {}) > 0",
        literal(&upstream.host),
        upstream.port,
        literal(&format!(" application_name={name} ")),
    );
    while old != "0" && receiver_pid(session).await? == old && session.rows(&new_receiver).await?.is_empty() {
        session.call().pause(LOOK, "the old receiver to end").await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_members_own_name_acknowledges() {
        assert_eq!(member_of("regent_m3"), Some((MemberId(3), true)));
        assert_eq!(member_of("regent_m3_async"), Some((MemberId(3), false)));
        for other in ["regent_m", "regent_m+3", "regent_mx", "pg_basebackup", "regent_m3_asyncx", ""] {
            assert_eq!(member_of(other), None, "{other}");
        }
    }
}
