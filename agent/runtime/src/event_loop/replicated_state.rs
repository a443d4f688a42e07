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

const MEMBER_INFO_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The delay before new Raft timings are applied, which causes an election. By then, all members should have the new settings,
/// and the primary should have a new lease.
const RAFT_RESTART_DELAY: Duration = Duration::from_secs(2);

impl Runtime {
    pub(crate) fn on_state(&mut self) {
        let state = Arc::clone(&self.state.borrow_and_update().state);
        self.state_tx.send_replace(Arc::clone(&state));
        // Forces a status refresh, because the next event may be a long time away.
        self.status_published_at = None;
        let before = self.member.state();
        let leader_moved = self.leader.is_some_and(|(leader, _)| before.members.get(&leader) != state.members.get(&leader));
        older_agents::on_settings_change(&self.shared, &before.settings, &state.settings);
        if before.stopped && !state.stopped {
            older_agents::compact_log(&self.shared);
        }
        self.routing.on_state(&state, &self.shared.external.as_ref().map(ExternalPrimary::address).unwrap_or_default());
        self.metrics.count_history(&state);
        match &mut self.kube {
            Some(kube) => kube.on_state(&state),
            None => self.record_publish_latency(&state),
        }
        self.member_step(member::Input::State(Arc::clone(&state)));
        if leader_moved {
            // Renew again, because the last lease renewal may have gone to the leader's old address.
            self.member_step(member::Input::Leader);
        }
        if self.coordinator.is_some() {
            self.coordinator_step(coordinator::Input::State(state));
        }
    }

    /// Applies the cluster's timing settings to Raft. The configuration file's timings apply only until the cluster's are known.
    pub(super) fn update_raft_timings(&mut self) {
        let (state, consensus, now) = (self.member.state(), self.shared.consensus(), clock::now());
        let desired = Timings::of(&state.settings);
        if state.created.is_none() || desired == consensus.timings() {
            self.timings_differ_since = None;
        } else if now.at_least_since(*self.timings_differ_since.get_or_insert(now)) >= RAFT_RESTART_DELAY
            && let Err(error) = consensus.set_timings(desired)
        {
            tracing::error!(%error, "Cannot change the Raft timings");
        }
    }

    /// Records the time from the first write to the Raft commit that publishes this member as primary.
    fn record_publish_latency(&mut self, state: &regent_core::ClusterState) {
        let serving = state
            .primary
            .as_ref()
            .filter(|primary| primary.member == self.shared.me && primary.phase == regent_core::state::Phase::Serving);
        let Some(epoch) = serving.map(|primary| primary.epoch).filter(|epoch| Some(*epoch) != self.published_epoch) else {
            return;
        };
        self.published_epoch = Some(epoch);
        // The commit counts as publication, because routers and load balancers switch when they see it.
        if let Some(since) = self.member.serving_since() {
            self.metrics.record_service_update(clock::now().at_least_since(since));
        }
    }

    /// Records in the metrics and the cluster history that the primary Service now points to this member.
    pub(crate) fn on_published(&mut self, epoch: Epoch, elapsed: Duration) {
        self.metrics.record_service_update(elapsed);
        let phases_ms = BTreeMap::from([("publish".to_owned(), elapsed.as_secs_f64() * 1000.0)]);
        let proposal = regent_core::state::Command::Serving { member: self.shared.me, epoch, phases_ms };
        self.execute(member::Output::Propose { id: 0, proposal: Box::new(proposal) });
    }

    /// Proposes this member's configured addresses and tags, and the random ID of its Raft directory, if the replicated state has
    /// other values.
    pub(crate) fn propose_member_info(&mut self) {
        let info = self.config.own_info();
        let directory = Some(self.shared.directory_id);
        let now = clock::now();
        let is_pending = self.member_info_proposed_at.is_some_and(|at| now.at_least_since(at) < MEMBER_INFO_RETRY_DELAY);
        let state = self.member.state();
        let is_bound = state.directories.get(&self.shared.me) == directory.as_ref();
        let is_current = state.members.get(&self.shared.me).is_none_or(|known| *known == info && is_bound);
        if is_pending || is_current || !self.shared.consensus().is_admitted() {
            return;
        }
        self.member_info_proposed_at = Some(now);
        self.execute(member::Output::Propose {
            id: 0,
            proposal: Box::new(regent_core::state::Command::AddMember { id: self.shared.me, info, directory }),
        });
    }
}
