//! Builds the member's status report.

use super::{Goal, Member, Server, What};
use crate::Reason;
use crate::ids::Epoch;
use crate::message::{Report, Role};
use crate::position::Position;
use crate::state::Phase;
use crate::time::Clocks;

/// How long a status tells that a transaction is on its way, ms.
const RECEIVES_FOR: u64 = 1000;

// === impl Member ===

impl Member {
    /// The report that travels in renewals.
    #[must_use]
    pub fn report(&self, now: Clocks) -> Report {
        let facts = self.status.as_ref().map(|(_, facts)| facts);
        let age =
            self.status.as_ref().map_or(0, |(at, _)| u64::try_from(now.at_least_since(*at).as_millis()).unwrap_or(u64::MAX));
        // For so much longer an idle server is left alone: that is no silence of its primary's.
        let unasked = u64::try_from(self.status_pace(now).saturating_sub(crate::pace::LOOK).as_millis()).unwrap_or(0);
        let running = matches!(self.server, Server::Up(_));
        Report {
            server: self.server_status(now),
            role: self.role(),
            epoch: self.record.newest,
            vacated: self.vacated_durable,
            vacated_reason: self.record.vacated_reason.clone(),
            frozen: self.record.frozen,
            position: facts.filter(|_| running).map(|facts| facts.position.clone()),
            primary_held: self.primary_held.as_ref().map(|(_, position)| position.clone()),
            receiver: facts.filter(|_| running).and_then(|facts| facts.receiver).map(|receiver| crate::message::Receiver {
                silent_ms: receiver.silent_ms.saturating_add(age.saturating_sub(unasked)),
                // A server that does not answer may receive nothing any more.
                receives: receiver.receives && age < RECEIVES_FOR,
                ..receiver
            }),
            sync_version: self.receiver_version,
            // Not known is not no: a receiver that was on stays on until it is seen off.
            acknowledges: facts.map_or(running, |facts| facts.acknowledges),
            lag_ms: facts.filter(|_| running).map(|facts| self.lag_ms(now, facts)),
            unapplied: facts.filter(|_| running).and_then(|facts| facts.unapplied),
            apply_ms: facts
                .and_then(|_| self.apply_time.estimate())
                .map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            origin: facts.map(|facts| facts.origin.clone()).unwrap_or_default(),
            system_id: facts.map(|facts| facts.system_id.clone()).unwrap_or_default(),
            version: self.version.clone(),
            builds: None,
            warnings: self.sync.warnings(),
            memory: self.record.memory(),
            write_obstacle: self.write_obstacle(now),
            trouble: self.words(),
            // Data that were there and are gone count like data that are wrong: the member must leave the set first.
            // So do data of which nobody can say whose they are.
            wants_reclone: self.reclone.wanted.is_some()
                || self.record.exchange.is_some()
                || (self.record.has_data && self.server == Server::Down { empty: true }),
            discards: self.reclone.discards,
            empty: self.server == Server::Down { empty: true },
            rejoin: String::new(),
            election_max_ms: 0,
            wall_ms: 0,
            clock_ahead_ms: 0,
            hands_over: true,
            upgrades: true,
            brakes: true,
            knows_stall_tolerance: true,
            disk_stalled: self.stalls.disk && running,
            stream_closed: self.stream_closed,
            last_writable: self.last_writable(now),
            leaving: self.reports_leaving(),
            supports_stop: true,
            draining: self.is_draining(),
            service_pending: false,
            verify: None,
            certificate: None,
            capture: None,
            life: Some(self.record.life),
            not_restored: self.not_restored(),
        }
    }

    /// What the server does.
    #[must_use]
    pub fn role(&self) -> Role {
        if self.config.witness {
            return Role::Witness;
        }
        match &self.server {
            Server::Up(What::Serving(_) | What::Demoting(_)) => Role::Primary,
            Server::Up(What::Promoting(_)) => Role::Promoting,
            Server::Up(What::Frozen(..)) => Role::Frozen,
            Server::Up(What::Following { .. }) => Role::Replica,
            _ => Role::Detached,
        }
    }

    pub(super) fn known_sync_version(&self) -> u64 {
        match self.sync_hint {
            Some((_, version, _)) => version.max(self.state.sync.version),
            None => self.state.sync.version,
        }
    }

    fn words(&self) -> String {
        let mut words = Vec::new();
        if self.supervisor.is_none() && !self.config.witness {
            words.push("the supervisor does not answer".to_owned());
        }
        if self.is_suspended() {
            words.push(Reason::ServerSuspended.tag("the server is suspended until a majority renews its lease"));
        }
        if !self.trouble.is_empty() {
            words.push(self.trouble.clone());
        }
        if let Some(reason) = &self.reclone.wanted {
            words.push(format!("must be recloned: {reason}"));
            // Between two copies the old data are started, and its trouble is another.
            if !self.reclone.failed.is_empty() && self.trouble != self.reclone.failed {
                words.push(format!("the last clone failed: {}", self.reclone.failed));
            }
            if self.holds_up_strict() {
                words.push(
                    "durability is strict and too few other replicas could acknowledge, so it stays in the sync set and keeps \
                     its data: add a replica, or config set durability=sync until it is recloned"
                        .to_owned(),
                );
            }
        }
        words.extend(self.clone_refusal());
        let health = self.health.words();
        if !health.is_empty() && matches!(self.server, Server::Up(_)) {
            words.push(health);
        }
        if let Some((_, facts)) = &self.status
            && !facts.error.is_empty()
            && matches!(self.server, Server::Up(What::Following { .. }))
        {
            words.push(facts.error.clone());
        }
        words.join("; ")
    }

    /// The server has applied all that it received, and lacks nothing of what its primary held a moment ago.
    pub(super) fn note_applied(&mut self, now: Clocks, facts: &super::ServerFacts) {
        let age_max = self.state.settings.quorum_timeout();
        let held = self.primary_held.as_ref().filter(|(at, _)| now.at_most_since(*at) < age_max);
        if !facts.streams() {
            self.applied_at = None;
        } else if facts.lag_ms == 0 && held.is_some_and(|(_, held)| facts.position.contains(held)) {
            self.applied_at = Some(now);
        }
    }

    /// The server compares the clocks of two machines, which may be minutes apart. But what it has yet to apply came after it had
    /// applied everything.
    fn lag_ms(&self, now: Clocks, facts: &super::ServerFacts) -> u64 {
        let since = self.applied_at.map(|at| u64::try_from(now.at_least_since(at).as_millis()).unwrap_or(u64::MAX));
        facts.lag_ms.min(since.map_or(u64::MAX, |since| since.max(1)))
    }

    /// `strict` lets nobody leave the sync set whose acknowledgement is needed, and a copy discards what was acknowledged.
    fn holds_up_strict(&self) -> bool {
        let sync = &self.state.sync;
        let strict = self.state.settings.durability == crate::settings::Durability::Strict;
        strict && sync.members.contains(&self.config.id) && sync.members.len() as u64 <= u64::from(sync.required_acks)
    }

    /// The newest status of the server.
    #[must_use]
    pub fn facts(&self) -> Option<&super::ServerFacts> {
        self.status.as_ref().map(|(_, facts)| facts)
    }

    /// What the primary holds, as far as this member knows. What the leader said counts for a short time: nobody knows what was
    /// written since, nor whether there is a primary still.
    #[must_use]
    pub fn primary_position(&self, now: Clocks) -> Option<&Position> {
        if self.state.primary.as_ref().is_some_and(|primary| primary.member == self.config.id) {
            return self.facts().map(|facts| &facts.position);
        }
        let age_max = self.state.settings.quorum_timeout();
        self.primary_held.as_ref().filter(|(at, _)| now.at_most_since(*at) < age_max).map(|(_, position)| position)
    }

    /// How long ago the leader answered this member's last report, ms; `None` before it ever did.
    #[must_use]
    pub fn answered_age_ms(&self, now: Clocks) -> Option<u64> {
        self.answered.map(|at| u64::try_from(now.at_least_since(at).as_millis()).unwrap_or(u64::MAX))
    }

    /// Left of the lease, ms, while the server is or may be writable.
    #[must_use]
    pub fn lease_left_ms(&self, now: Clocks) -> Option<u64> {
        let epoch = self.live_epoch()?;
        u64::try_from(self.holder.left(epoch, now).as_millis()).ok()
    }

    /// Whether the server is writable under an unexpired lease of the newest epoch that this member knows.
    #[must_use]
    pub fn may_write(&self, now: Clocks) -> bool {
        match &self.server {
            Server::Up(What::Serving(epoch)) => {
                !self.dying
                    && !self.is_suspended()
                    && !self.is_cut_off(now)
                    && *epoch >= self.newest_epoch()
                    && !self.holder.left(*epoch, now).is_zero()
                    && !matches!(self.state.phase_of(*epoch), Some(Phase::Vacated { .. }))
            }
            _ => false,
        }
    }

    /// The sync rule that serves now needs these polls; see the runtime.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        matches!(self.server, Server::Up(What::Serving(_)))
    }

    /// Whether a planned demotion is running. It may still be refused.
    #[must_use]
    pub fn is_demoting(&self) -> bool {
        matches!(self.server, Server::Up(What::Demoting(_)))
    }

    /// How many members of the sync set receive from this member's server; `None` while it does not serve.
    #[must_use]
    pub fn sync_attached(&self) -> Option<u64> {
        self.is_serving().then(|| self.sync.attached_of(&self.state.sync.members)).flatten()
    }

    /// Whether the server said last that it is writable, whatever it was ordered to be.
    #[must_use]
    pub fn says_writable(&self) -> bool {
        matches!(self.server, Server::Up(_)) && self.facts().is_some_and(|facts| facts.writable)
    }

    /// The epoch to which the member is appointed, until the cluster knows that it serves.
    #[must_use]
    pub fn begins(&self) -> Option<Epoch> {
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
        matches!(&self.server, Server::Up(what) if *what != What::Doomed)
    }

    /// The connected supervisor's incarnation.
    #[must_use]
    pub fn supervisor(&self) -> Option<crate::ids::Nonce> {
        self.supervisor
    }

    /// The durable record.
    #[must_use]
    pub fn record(&self) -> &super::Record {
        &self.record
    }

    /// The applied state that the member knows.
    #[must_use]
    pub fn state(&self) -> &crate::state::ClusterState {
        &self.state
    }
}
