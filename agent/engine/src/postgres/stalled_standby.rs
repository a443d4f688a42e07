//! Handles a standby that has replayed all its WAL but still accepts no connections.
//!
//! The WAL periodically lists the running transactions. That list is incomplete for a transaction with more than 64
//! subtransactions. A standby that starts from such a record cannot build a snapshot, and waits for a later record, which only a
//! primary writes:
//!
//! ```text
//!   a primary exists  ──► the standby streams from it, without acknowledging, and accepts connections once that transaction ends
//!   no primary        ──► the former primary ends its recovery on its own, since its transactions ended when it stopped
//! ```
//!
//! A normal recovery may take hours and is left alone: both remedies start only when the server repeatedly reports that it waits
//! for more WAL. Also, a standby that streams before all local WAL is replayed could no longer be compared with its primary.

use std::time::Duration;

use regent_supervisor::protocol::{Rpc, RpcReply, StopMode};
use tokio::time::Instant;

use super::diagnosis::{Diagnosis, QUERY_TIMEOUT};
use super::directory::{call_supervisor, stop_cleanly};
use super::session::{Call, Target, literal};
use super::{Postgres, server_log, settings};
use crate::error::{EngineError, Fault};
use crate::host::Host;

const ACTION: &str = "end the recovery";

const START_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the upstream may be unreachable.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(60);
const SOURCE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Long enough for the server to stop or be killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(70);
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// Logged every `wal_retrieve_retry_interval` by a server that has replayed all its WAL and receives none.
const WAITING_FOR_WAL: &str = "waiting for WAL to become available";

/// The number of polls that must find the server waiting, because it may start to accept connections right after the first such
/// poll.
const MIN_WAIT_POLLS: u32 = 2;

/// Logged once when the server is consistent. It may still refuse connections.
const CONSISTENT_MESSAGE: &str = "consistent recovery state reached";

/// The number of log lines searched. A few suffice, because a stuck standby logs the cause more often than refused connections.
const TAIL_LINES: usize = 6;

/// Logged if the upstream has removed the WAL that the standby needs next.
const WAL_REMOVED_MESSAGE: &str = "has already been removed";

/// Logged if the upstream lacks an old history file, as a clone may. Both strings must match, because a lost connection also logs
/// the first one.
const MISSING_HISTORY_MESSAGE: [&str; 2] = ["could not receive timeline history file", "No such file"];

/// Logged repeatedly by a standby whose history has diverged from its upstream's.
const DIVERGENCE_MESSAGES: [&str; 3] =
    ["before current recovery point", "is not a child of database system timeline", "is not in this server's history"];

/// How the startup process and the receiver begin those messages.
const RECOVERY_MESSAGE_STARTS: [&str; 4] = ["new timeline ", "requested ", "could not start WAL streaming", "could not receive "];

/// Tracks a standby that accepts no connections yet.
#[derive(Debug, Default)]
pub(super) struct StallState {
    /// The number of polls that found it waiting for WAL.
    wait_polls: u32,
    /// The number of polls in a row that found its upstream not streaming to it.
    refused_polls: u32,
    /// The `primary_conninfo` that was written (empty once cleared again), and whether the reload was requested.
    written_conninfo: Option<(String, bool)>,
}

impl Postgres {
    pub(super) async fn unblock_standby(&self, host: &dyn Host, source: Option<(&str, u16)>) -> Result<bool, EngineError> {
        let RpcReply::Said { words: log_tail } = call_supervisor(host, Rpc::Listen, REPLY_TIMEOUT).await? else {
            return Ok(false);
        };
        let is_waiting = waits_for_wal(&log_tail);
        let conninfo = source.map(|(name, port)| self.conninfo(name, port, false)).unwrap_or_default();
        if self.state().stall.written_conninfo.as_ref().is_some_and(|(current, is_loaded)| *is_loaded && *current == conninfo) {
            let Some(source) = source else { return Ok(is_waiting) };
            return self.check_refusal(source, &log_tail).await.map(|()| false);
        }
        {
            let stall = &mut self.state().stall;
            // Stream only once all local WAL is replayed. Unreplayed WAL could not be compared with the primary's history.
            if stall.written_conninfo.is_none() {
                stall.wait_polls += u32::from(is_waiting);
                if stall.wait_polls < MIN_WAIT_POLLS || source.is_none() {
                    return Ok(stall.wait_polls >= MIN_WAIT_POLLS);
                }
            }
            stall.written_conninfo = Some((conninfo.clone(), false));
        }
        call_supervisor(host, Rpc::Write { files: vec![settings::upstream_config(&conninfo)] }, REPLY_TIMEOUT).await?;
        call_supervisor(host, Rpc::Reload, REPLY_TIMEOUT).await?;
        if let Some((name, port)) = source {
            tracing::info!(
                from = name,
                port,
                "the server accepts no connections until it has received the list of running transactions"
            );
        }
        self.state().stall.written_conninfo = Some((conninfo, true));
        Ok(false)
    }

    /// Fails with [`Fault::Diverged`] if the upstream, asked repeatedly, does not stream to this standby. The log only tells why.
    async fn check_refusal(&self, (host, port): (&str, u16), log_tail: &str) -> Result<(), EngineError> {
        let Some(line) = divergence_line(log_tail) else { return Ok(()) };
        let upstream = Target::to_member(&self.config, self.config.wire.source(), host, port);
        let name = literal(&self.application_name(false));
        let sql =
            format!("SELECT 1 FROM pg_stat_replication WHERE application_name = {name} AND state IN ('catchup', 'streaming')");
        let streams = upstream.connect(Call::new("ask the primary whether it streams", QUERY_TIMEOUT)).await?.rows(&sql).await?;
        let mut state = self.state();
        state.stall.refused_polls = if streams.is_empty() { state.stall.refused_polls + 1 } else { 0 };
        if state.stall.refused_polls < MIN_WAIT_POLLS {
            return Ok(());
        }
        state.diagnosis = is_wal_removed(line).then(|| Diagnosis::WalRemoved(line.to_owned()));
        Err(EngineError::new("receive", Fault::Diverged, line))
    }

    /// Stops any streaming that was started to unblock the standby, and waits until all its WAL is replayed.
    pub(super) async fn stop_startup_streaming(&self, host: &dyn Host, call: Call) -> Result<(), EngineError> {
        if self.state().stall.written_conninfo.is_none() {
            return Ok(());
        }
        // Write through the supervisor again, because an abandoned write may still be in progress there.
        let detach = Rpc::Write { files: vec![settings::upstream_config("")] };
        while let Err(error) = call_supervisor(host, detach.clone(), REPLY_TIMEOUT).await {
            call.pause(POLL_INTERVAL, &error.detail).await?;
        }
        self.stop_streaming_at(host, None, call).await?;
        self.state().stall = StallState::default();
        Ok(())
    }

    pub(super) async fn finish_crash_recovery(&self, host: &dyn Host) -> Result<(), EngineError> {
        call_supervisor(host, Rpc::Stop { how: StopMode::Fast, kill_after_ms: 60_000 }, STOP_TIMEOUT).await?;
        self.check_version(host, false).await?;
        let mut start = settings::recovery_only_start(&self.repair_config(), self.major(), &self.state().min_settings);
        self.add_cdc_args(&mut start);
        call_supervisor(host, Rpc::Start(start), Duration::from_secs(30)).await?;
        let target = self.control.target().clone();
        // This may take as long as any start: the server replays WAL and writes a checkpoint.
        let result = wait_until_ready(host, &target, None).await;
        stop_cleanly(host, ACTION).await?;
        result
    }
}

/// Waits until a started server accepts connections. If the server streams from `source`, the wait already ends when recovery
/// reaches a consistent state, and fails if `source` stays unreachable.
pub(super) async fn wait_until_ready(host: &dyn Host, target: &Target, source: Option<&Target>) -> Result<(), EngineError> {
    let call = Call::new("wait for a server that was started", START_TIMEOUT);
    let (mut polled_at, mut reached_at) = (Instant::now(), Instant::now());
    loop {
        let error = match target.connect(Call::new(call.action, REPLY_TIMEOUT)).await {
            Err(error) if matches!(error.fault, Fault::Unreachable | Fault::Timeout) => error,
            result => return result.map(drop),
        };
        // The supervisor refuses this request if the server has exited.
        let RpcReply::Said { words: log_tail } = call_supervisor(host, Rpc::Listen, REPLY_TIMEOUT).await? else {
            return Err(error);
        };
        if let Some(source) = source {
            if server_log::messages(&log_tail).any(|message| message.starts_with(CONSISTENT_MESSAGE)) {
                return Ok(());
            }
            if let Some(line) = divergence_line(&log_tail) {
                return Err(call.error(Fault::Server, line));
            }
            if polled_at.elapsed() > SOURCE_POLL_INTERVAL {
                polled_at = Instant::now();
                if source.connect(Call::new(call.action, REPLY_TIMEOUT)).await.is_ok() {
                    reached_at = polled_at;
                } else if reached_at.elapsed() > SOURCE_TIMEOUT {
                    return Err(call.error(Fault::Unreachable, "its upstream server is gone"));
                }
            }
        }
        call.pause(POLL_INTERVAL, &error.detail).await?;
    }
}

/// Whether the log shows that the server has replayed all its WAL.
fn waits_for_wal(log_tail: &str) -> bool {
    server_log::messages(log_tail).any(|message| message.starts_with(WAITING_FOR_WAL))
}

fn divergence_line(log_tail: &str) -> Option<&str> {
    server_log::messages(log_tail)
        .rev()
        .take(TAIL_LINES)
        .filter(|message| RECOVERY_MESSAGE_STARTS.iter().any(|start| message.starts_with(start)))
        .find(|line| is_wal_removed(line) || DIVERGENCE_MESSAGES.iter().any(|part| line.contains(part)))
}

fn is_wal_removed(line: &str) -> bool {
    line.contains(WAL_REMOVED_MESSAGE) || MISSING_HISTORY_MESSAGE.iter().all(|part| line.contains(part))
}
