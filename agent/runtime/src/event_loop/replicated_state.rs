//! Applies the replicated state to this member, and proposes the member's own details if the state lacks them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use regent_consensus::Timings;
use regent_core::{Epoch, coordinator, member};
use regent_node::clock;
use regent_node::external::ExternalPrimary;

use super::Runtime;
use crate::compat::older_agents;

/// A changed description of this member is proposed again after this.
const DESCRIBE_AGAIN: Duration = Duration::from_secs(5);
/// New Raft timings cause an election. Before it, all members should have the new settings, and the primary the new lease.
const RAFT_RESTART_DELAY: Duration = Duration::from_secs(2);

// === impl Runtime ===

impl Runtime {
    pub(crate) fn take_state(&mut self) {
        let state = Arc::clone(&self.state.borrow_and_update().state);
        self.plain_state.send_replace(Arc::clone(&state));
        // The next event may be long in coming.
        self.wanted = None;
        let before = self.member.state();
        let leader_moved = self.leader.is_some_and(|(leader, _)| before.members.get(&leader) != state.members.get(&leader));
        older_agents::can_read(&self.shared, &before.settings, &state.settings);
        if before.stopped && !state.stopped {
            older_agents::forget(&self.shared);
        }
        self.routing.state(&state, &self.shared.outside.as_ref().map(ExternalPrimary::address).unwrap_or_default());
        self.metrics.history(&state);
        match &mut self.outside {
            Some(outside) => outside.state(&state),
            None => self.time_publication(&state),
        }
        self.member_step(member::Input::State(Arc::clone(&state)));
        if leader_moved {
            // The last renewal may have gone to its old address.
            self.member_step(member::Input::Leader);
        }
        if self.coordinator.is_some() {
            self.coordinator_step(coordinator::Input::State(state));
        }
    }

    /// Gives Raft the timings of the cluster's settings. The configuration file's count only until those are known.
    pub(super) fn update_raft_timings(&mut self) {
        let (state, consensus, now) = (self.member.state(), self.shared.consensus(), clock::now());
        let wanted = Timings::of(&state.settings);
        if state.created.is_none() || wanted == consensus.timings() {
            self.raft_timings_differ = None;
        } else if now.at_least_since(*self.raft_timings_differ.get_or_insert(now)) >= RAFT_RESTART_DELAY
            && let Err(error) = consensus.set_timings(wanted)
        {
            tracing::error!(%error, "Cannot change the Raft timings");
        }
    }

    /// How long it took from the first write to the commit that the outside goes by.
    fn time_publication(&mut self, state: &regent_core::ClusterState) {
        let serves = state
            .primary
            .as_ref()
            .filter(|primary| primary.member == self.shared.me && primary.phase == regent_core::state::Phase::Serving);
        let Some(epoch) = serves.map(|primary| primary.epoch).filter(|epoch| Some(*epoch) != self.published) else { return };
        self.published = Some(epoch);
        // Routers and load balancers go by the commit.
        if let Some(since) = self.member.serving_since() {
            self.metrics.published(clock::now().at_least_since(since));
        }
    }

    /// The Service names this member: for the metrics, and for the history where everybody can read it.
    pub(crate) fn publication_known(&mut self, epoch: Epoch, took: Duration) {
        self.metrics.published(took);
        let phases_ms = BTreeMap::from([("publish".to_owned(), took.as_secs_f64() * 1000.0)]);
        let proposal = regent_core::state::Command::Serving { member: self.shared.me, epoch, phases_ms };
        self.act(member::Output::Propose { id: 0, proposal: Box::new(proposal) });
    }

    /// This member's address and tags are as its settings file says, and its id is bound to its directory: what differs is
    /// proposed.
    pub(crate) fn describe(&mut self) {
        let info = self.config.own_info();
        let directory = Some(self.shared.directory);
        let now = clock::now();
        let waits = self.described.is_some_and(|at| now.at_least_since(at) < DESCRIBE_AGAIN);
        let state = self.member.state();
        let bound = state.directories.get(&self.shared.me) == directory.as_ref();
        let same = state.members.get(&self.shared.me).is_none_or(|known| *known == info && bound);
        if waits || same || !self.shared.consensus().is_admitted() {
            return;
        }
        self.described = Some(now);
        self.act(member::Output::Propose {
            id: 0,
            proposal: Box::new(regent_core::state::Command::AddMember { id: self.shared.me, info, directory }),
        });
    }
}
