//! Builds the member's status report.

use super::{Goal, Member, Server, ServerMode};
use crate::Reason;
use crate::ids::Epoch;
use crate::message::{Report, Role};
use crate::position::Position;
use crate::state::Phase;
use crate::time::Clocks;

/// How long the result of a status poll is trusted when it says that the replica is receiving a transaction.
const RECEIVING_TTL_MS: u64 = 1000;

impl Member {
    /// The report that is sent with each renewal.
    #[must_use]
    pub fn report(&self, now: Clocks) -> Report {
        let facts = self.status.as_ref().map(|(_, facts)| facts);
        let age =
            self.status.as_ref().map_or(0, |(at, _)| u64::try_from(now.at_least_since(*at).as_millis()).unwrap_or(u64::MAX));
        // An idle server is polled less often. Do not count the longer poll interval as time without messages from the primary.
        let poll_slack = u64::try_from(self.poll_interval(now).saturating_sub(crate::pace::STATUS_POLL).as_millis()).unwrap_or(0);
        let running = matches!(self.server, Server::Up(_));
        // An order can name a new epoch before Raft does. The leader would then take this position for the new primary's.
        let primary_position = self.primary_position.as_ref().filter(|_| self.record.newest <= self.state.epoch);
        Report {
            server: self.server_status(now),
            role: self.role(),
            epoch: self.record.newest,
            vacated: self.stepped_down_epoch,
            vacated_reason: self.record.vacated_reason.clone(),
            frozen: self.record.frozen,
            position: facts.filter(|_| running).map(|facts| facts.position.clone()),
            primary_held: primary_position.map(|(_, position)| position.clone()),
            receiver: facts.filter(|_| running).and_then(|facts| facts.receiver).map(|receiver| crate::message::Receiver {
                silent_ms: receiver.silent_ms.saturating_add(age.saturating_sub(poll_slack)),
                // A server that no longer answers polls may have stopped receiving, so trust only a recent status.
                receives: receiver.receives && age < RECEIVING_TTL_MS,
                ..receiver
            }),
            sync_version: self.receiver_sync_version,
            // Without a status, assume that a running server still acknowledges.
            acknowledges: facts.map_or(running, |facts| facts.acknowledges),
            lag_ms: facts.filter(|_| running).map(|facts| self.lag_ms(now, facts)),
            unapplied: facts.filter(|_| running).and_then(|facts| facts.unapplied),
            apply_ms: facts
                .and_then(|_| self.apply_time.estimate())
                .map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            origin: facts.map(|facts| facts.origin.clone()).unwrap_or_default(),
            system_id: facts.map(|facts| facts.system_id.clone()).unwrap_or_default(),
            version: self.server_version.clone(),
            builds: None,
            warnings: self.sync.warnings(),
            memory: self.record.acked_writes(),
            write_obstacle: self.write_blocker(now),
            trouble: self.describe_problems(now),
            // Also set for lost data and during a data directory swap, so that the member leaves the sync set first.
            wants_reclone: self.reclone.reason.is_some()
                || self.record.exchange.is_some()
                || (self.record.has_data && self.server == Server::Down { empty: true }),
            discards: self.reclone.discarded_amount,
            empty: self.server == Server::Down { empty: true },
            rejoin: String::new(),
            election_max_ms: 0,
            wall_ms: 0,
            clock_ahead_ms: 0,
            hands_over: true,
            upgrades: true,
            brakes: true,
            knows_stall_tolerance: true,
            disk_stalled: self.stalls.disk_stalled && running,
            // A replica that has been disconnected for long knows nothing of the primary's present fate.
            stream_closed: self.stream_closed_at.is_some_and(|at| now.at_least_since(at) < self.state.settings.quorum_timeout()),
            last_writable: self.last_writable(now),
            leaving: self.reports_shutdown(),
            supports_stop: true,
            draining: self.is_draining(),
            service_pending: false,
            verify: None,
            certificate: None,
            capture: None,
            life: Some(self.record.life),
            not_restored: self.failed_restore(),
        }
    }

    #[must_use]
    pub fn role(&self) -> Role {
        if self.config.witness {
            return Role::Witness;
        }
        match &self.server {
            Server::Up(ServerMode::Serving(_) | ServerMode::Demoting(_)) => Role::Primary,
            Server::Up(ServerMode::Promoting(_)) => Role::Promoting,
            Server::Up(ServerMode::Frozen(..)) => Role::Frozen,
            Server::Up(ServerMode::Following { .. }) => Role::Replica,
            _ => Role::Detached,
        }
    }

    pub(super) fn known_sync_version(&self) -> u64 {
        match self.sync_set_from_order {
            Some((_, version, _)) => version.max(self.state.sync.version),
            None => self.state.sync.version,
        }
    }

    fn describe_problems(&self, now: Clocks) -> String {
        let mut problems = Vec::new();
        if self.supervisor.is_none() && !self.config.witness {
            problems.push(Reason::SupervisorFailed.tag("the supervisor does not answer"));
        }
        if self.is_suspended() {
            problems.push(Reason::ServerSuspended.tag("the server is suspended until a majority renews its lease"));
        }
        if !self.problem.is_empty() {
            problems.push(self.problem.clone());
        }
        if let Some(reason) = &self.reclone.reason {
            problems.push(Reason::RecloneNeeded.tag(format!("must be recloned: {reason}")));
            // Between two clone attempts the server starts on the old data. That overwrites `problem`, so report the clone's
            // error separately.
            if !self.reclone.last_error.is_empty() && self.problem != self.reclone.last_error {
                problems.push(format!("the last clone failed: {}", self.reclone.last_error));
            }
            if self.strict_blocks_reclone() {
                problems.push(
                    "durability is strict and too few other replicas could acknowledge, so it stays in the sync set and keeps \
                     its data: add a replica, or config set durability=sync until it is recloned"
                        .to_owned(),
                );
            }
        }
        problems.extend(self.clone_refusal());
        let health = self.health.describe();
        if !health.is_empty() && matches!(self.server, Server::Up(_)) {
            problems.push(health);
        }
        // The error that requires a reclone is already part of its reason.
        problems.extend(self.replication_problems(now).into_iter().filter(|error| self.reclone.reason.as_ref() != Some(error)));
        if self.awaits_admission() {
            problems.push(Reason::NotAdmitted.tag("it admits no clients yet"));
        }
        problems.join("; ")
    }

    /// Records when the server has applied all that it received, and has the primary's recent position.
    pub(super) fn record_caught_up(&mut self, now: Clocks, facts: &super::ServerFacts) {
        let age_max = self.state.settings.quorum_timeout();
        let primary = self.primary_position.as_ref().filter(|(at, _)| now.at_most_since(*at) < age_max);
        let is_behind = primary.is_some_and(|(_, primary)| !facts.position.contains(primary));
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now));
        if !facts.streams() {
            self.caught_up_at = None;
        } else if facts.lag_ms == 0 && primary.is_some_and(|(_, primary)| facts.position.contains(primary)) {
            self.caught_up_at = Some(now);
        }
    }

    /// The apply lag, capped by the time since the server was last caught up. The cap is needed because the lag that the server
    /// reports compares two hosts' clocks, which may be minutes apart. MariaDB's lag stands still while its applier does, so the
    /// time without progress is the minimum. A disconnected replica that lacks writes lags since its last message.
    fn lag_ms(&self, now: Clocks, facts: &super::ServerFacts) -> u64 {
        let since = self.caught_up_at.map(|at| u64::try_from(now.at_least_since(at).as_millis()).unwrap_or(u64::MAX));
        let stalled = u64::try_from(self.apply_time.stalled().as_millis()).unwrap_or(u64::MAX);
        let lag_ms = if facts.lag_ms == 0 { 0 } else { facts.lag_ms.max(stalled) };
        // A standby cannot see the writes of a source that it does not reach.
        let may_lack_writes = self.behind_since.is_some() || self.state.is_standby();
        let unheard = self.disconnected_for(now).filter(|_| may_lack_writes).unwrap_or_default();
        lag_ms.min(since.map_or(u64::MAX, |since| since.max(1))).max(u64::try_from(unheard.as_millis()).unwrap_or(u64::MAX))
    }

    /// Whether `strict` durability prevents this member's reclone. A replica must leave the sync set before a reclone discards
    /// its acknowledged writes. In `strict` mode it cannot leave while commits need it.
    fn strict_blocks_reclone(&self) -> bool {
        let sync = &self.state.sync;
        let strict = self.state.settings.durability == crate::settings::Durability::Strict;
        let streams = self.facts().is_some_and(super::ServerFacts::streams);
        strict && streams && sync.members.contains(&self.config.id) && sync.members.len() as u64 <= u64::from(sync.required_acks)
    }

    /// The newest status of the server.
    #[must_use]
    pub fn facts(&self) -> Option<&super::ServerFacts> {
        self.status.as_ref().map(|(_, facts)| facts)
    }

    /// The primary's position, as far as this member knows. A position learned from the Raft leader is used only briefly, because
    /// the primary may have advanced or failed since.
    #[must_use]
    pub fn primary_position(&self, now: Clocks) -> Option<&Position> {
        if self.state.primary.as_ref().is_some_and(|primary| primary.member == self.config.id) {
            return self.facts().map(|facts| &facts.position);
        }
        let age_max = self.state.settings.quorum_timeout();
        self.primary_position.as_ref().filter(|(at, _)| now.at_most_since(*at) < age_max).map(|(_, position)| position)
    }

    /// The time since the leader last replied to a report. `None` before the first reply.
    #[must_use]
    pub fn reply_age_ms(&self, now: Clocks) -> Option<u64> {
        self.last_reply.map(|at| u64::try_from(now.at_least_since(at).as_millis()).unwrap_or(u64::MAX))
    }

    /// The remaining lease time, while the server is or may be writable.
    #[must_use]
    pub fn lease_left_ms(&self, now: Clocks) -> Option<u64> {
        let epoch = self.writable_epoch()?;
        u64::try_from(self.lease.left(epoch, now).as_millis()).ok()
    }

    /// Whether the server is writable under an unexpired lease of the newest epoch that this member knows.
    #[must_use]
    pub fn may_write(&self, now: Clocks) -> bool {
        match &self.server {
            Server::Up(ServerMode::Serving(epoch)) => {
                !self.dying
                    && !self.is_suspended()
                    && !self.is_isolated(now)
                    && *epoch >= self.newest_epoch()
                    && !self.lease.left(*epoch, now).is_zero()
                    && !matches!(self.state.phase_of(*epoch), Some(Phase::Vacated { .. }))
            }
            _ => false,
        }
    }

    /// Whether the server runs as primary. The runtime then polls its replicas for the sync set.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        matches!(self.server, Server::Up(ServerMode::Serving(_)))
    }

    /// Whether a planned demotion is running. It may still be refused.
    #[must_use]
    pub fn is_demoting(&self) -> bool {
        matches!(self.server, Server::Up(ServerMode::Demoting(_)))
    }

    /// Whether a demotion is being prepared, or is running.
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        matches!(self.goal, Goal::Demote { .. }) || self.is_demoting()
    }

    /// How many members of the sync set stream from this server. `None` unless it is primary.
    #[must_use]
    pub fn sync_attached(&self) -> Option<u64> {
        self.is_serving().then(|| self.sync.count_streaming(&self.state.sync.members)).flatten()
    }

    /// Whether the server last reported itself writable, regardless of its goal. A suspended server takes no write.
    #[must_use]
    pub fn reports_writable(&self) -> bool {
        matches!(self.server, Server::Up(_)) && !self.is_suspended() && self.facts().is_some_and(|facts| facts.writable)
    }

    /// The epoch in which the member is being promoted, until Raft has committed `Serving`.
    #[must_use]
    pub fn pending_epoch(&self) -> Option<Epoch> {
        match &self.goal {
            Goal::Serve { epoch, .. } if self.state.phase_of(*epoch) != Some(&Phase::Serving) => Some(*epoch),
            _ => None,
        }
    }

    /// Since when the server has been writable, in the newest epoch.
    #[must_use]
    pub fn serving_since(&self) -> Option<Clocks> {
        self.serving_since.filter(|_| self.is_serving())
    }

    /// Whether the server should be probed.
    #[must_use]
    pub fn wants_probes(&self) -> bool {
        matches!(&self.server, Server::Up(mode) if *mode != ServerMode::Doomed)
    }

    /// The ID of the connected supervisor's current run.
    #[must_use]
    pub fn supervisor(&self) -> Option<crate::ids::Nonce> {
        self.supervisor
    }

    #[must_use]
    pub fn record(&self) -> &super::Record {
        &self.record
    }

    /// The newest cluster state that Raft has applied on this member.
    #[must_use]
    pub fn state(&self) -> &crate::state::ClusterState {
        &self.state
    }
}
