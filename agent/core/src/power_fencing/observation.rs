//! What the fencing decisions need to know about the local member.

use std::time::Duration;

use super::{HEARTBEAT_MARGIN, SUSPICION_TIMEOUT, Voters};
use crate::coordinator::SERVER_ALIVE_MARGIN;
use crate::member::Member;
use crate::message::{Report, Role, ServerStatus};
use crate::state::SyncMode;
use crate::{Clocks, ClusterState, MemberId, Nonce};

#[derive(Clone, Debug)]
pub struct Observation {
    pub(super) now: Clocks,
    pub(super) me: MemberId,
    pub(super) voters: Voters,
    pub(super) supervisor: Option<Nonce>,
    /// 0 if unknown.
    pub(super) wall_ms: u64,
    /// Identifies this run of the agent.
    pub(super) run: u64,
    pub(super) has_quorum: bool,
    pub(super) is_disk_stalled: bool,
    /// The agent is shutting down, and its server takes no writes.
    pub(super) is_leaving: bool,
    /// How many fencing delays this member waits, or why it must not fence.
    pub(super) rank: Result<u32, &'static str>,
    /// `None` in a standby cluster.
    pub(super) primary: Option<MemberId>,
    /// The sync set and the tags allow the replica's promotion.
    pub(super) has_candidate: bool,
    /// An operator has paused or stopped the cluster.
    pub(super) is_paused: bool,
    pub(super) tolerance: Duration,
    pub(super) agent_restart_timeout: Duration,
    /// The time since this replica last received anything from the primary's server.
    pub(super) stream_silence: Option<Duration>,
}

impl Observation {
    /// `state` includes all entries of the local Raft log, because the peer may know that they are committed. `disk_wait` is the
    /// age of the unfinished write to that log.
    #[must_use]
    pub fn new(now: Clocks, member: &Member, state: &ClusterState, voters: Voters, disk_wait: Duration) -> Self {
        let (me, report, settings) = (member.config.id, member.report(now), &state.settings);
        Self {
            now,
            me,
            voters,
            supervisor: member.supervisor(),
            wall_ms: 0,
            run: member.config.incarnation,
            has_quorum: true,
            is_disk_stalled: disk_wait > SUSPICION_TIMEOUT,
            is_leaving: member.is_exiting() && member.writable_epoch().is_none(),
            rank: if member.is_exiting() { Err("it is shutting down") } else { rank(me, &report, state) },
            primary: state.primary.as_ref().map(|primary| primary.member).filter(|primary| !primary.is_source()),
            has_candidate: state.databases().any(|(id, _)| state.is_candidate(id)),
            is_paused: state.paused || state.stopped,
            tolerance: if settings.tolerates_stalls() {
                Duration::from_millis(settings.stall_tolerance_ms)
            } else {
                settings.lease()
            },
            agent_restart_timeout: settings.agent_restart_timeout().unwrap_or_default(),
            stream_silence: report
                .receiver
                .filter(|stream| stream.connected)
                .map(|stream| Duration::from_millis(stream.silent_ms)),
        }
    }

    /// Adds the Unix time, and how long ago a majority last confirmed a Raft leader.
    #[must_use]
    pub fn with_history(self, wall_ms: u64, quorum_age: Duration) -> Self {
        Self { wall_ms, has_quorum: quorum_age < self.tolerance, ..self }
    }

    /// How long the peer may be unreachable. A primary whose server has outlived its agent gets the time for an agent restart.
    pub(super) fn timeout(&self, silence: Duration) -> Duration {
        let timeout = self.tolerance + HEARTBEAT_MARGIN;
        let hears_server = self.stream_silence.is_some_and(|stream| stream + SERVER_ALIVE_MARGIN < silence && stream < timeout);
        if hears_server { timeout.max(self.agent_restart_timeout) } else { timeout }
    }
}

/// The serving primary fences first, then a replica that can be promoted, then a primary whose server is down.
fn rank(me: MemberId, report: &Report, state: &ClusterState) -> Result<u32, &'static str> {
    let has_min_position = || state.sync.floor.as_ref().zip(report.position.as_ref()).is_some_and(|(min, own)| own.contains(min));
    if state.paused || state.stopped {
        Err("the cluster is paused or stopped")
    } else if report.empty || report.wants_reclone {
        Err("it needs a reclone")
    } else if state.primary.as_ref().is_some_and(|primary| primary.member == me) {
        Ok(if report.role == Role::Primary { 0 } else { 2 })
    } else if state.sync.mode != SyncMode::Sync || state.sync.required_acks == 0 {
        Err("replication is not synchronous, so it may lack acknowledged writes")
    } else if !state.is_candidate(me) || state.restoring.is_some() || report.life != Some(state.life) {
        Err("it is not eligible for promotion")
    } else if report.server != ServerStatus::Running {
        Err("its server is not running")
    } else if !report.memory.is_intact() || !has_min_position() {
        Err("it has not caught up, so it may lack acknowledged writes")
    } else {
        Ok(1)
    }
}
