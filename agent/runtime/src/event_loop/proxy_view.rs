//! Publishes the router's route to proxies, with the other state that they need to move sessions.

use regent_core::member::{Input, Op, Output};
use regent_core::message::{Notice, NoticeKind, Order};
use regent_core::{Clocks, ClusterState};
use regent_proxyapi::Primary;
use regent_router::Route;

use super::Runtime;
use crate::proxies::lossless::LosslessTracker;

/// The state that is published to proxies in addition to the route.
#[derive(Debug, Default)]
pub(super) struct ProxyView {
    /// Tracks which changes of primary lost no writes.
    lossless: LosslessTracker,
    /// A demotion or its preparation is running. The flag is never seen cleared between the two, because one step of the state
    /// machine both ends the preparation and starts the demotion.
    demoting: bool,
    state_changed: bool,
}

impl ProxyView {
    /// Records the state changes and demotion progress that `input` reveals. Call it before the member processes `input`. `state`
    /// is the member's current state.
    pub(super) fn note_input(&mut self, state: &ClusterState, input: &Input) {
        match input {
            Input::State(next) => {
                self.lossless.on_state_change(state, next);
                self.state_changed = true;
            }
            Input::Order { order: Order::Freeze { epoch, reach: Some(position), .. }, .. } => {
                self.lossless.record_demotion(*epoch, position)
            }
            Input::OpDone { .. } => self.demoting = false,
            _ => {}
        }
    }

    pub(super) fn note_output(&mut self, output: &Output) {
        match output {
            Output::Op { op: Op::PrepareStop | Op::Demote, .. } => self.demoting = true,
            Output::Notice(Notice { epoch, what: NoticeKind::Vacated { position: Some(position), .. }, .. }) => {
                self.lossless.record_demotion(*epoch, position);
            }
            _ => {}
        }
    }
}

impl Runtime {
    pub(super) fn publish_view(&mut self, now: Clocks, route: &Route, route_changed: bool) {
        let (shared, state) = (&self.shared, self.member.state());
        let resumed = shared.proxies.is_draining() && !self.proxy_view.demoting && self.member.may_write(now);
        let (state_changed, trust_changed) = (std::mem::take(&mut self.proxy_view.state_changed), shared.db_tls.take_changed());
        if !(route_changed || resumed || state_changed || trust_changed) {
            return;
        }
        let primary = route.primary.clone().filter(|(member, _)| !member.is_source());
        let primary = primary.map(|(member, address)| Primary {
            member,
            address,
            writable: route.writable,
            trust: shared.server_trust(member),
        });
        shared.proxies.publish(|view| {
            if resumed || view.epoch != route.token.epoch {
                view.drain = None;
            }
            view.agents = state.members.values().map(|info| info.api_address.clone()).filter(|api| !api.is_empty()).collect();
            view.generation = route.token.generation;
            view.epoch = route.token.epoch;
            view.primary = primary;
            view.cut_off = route.refuse;
            // Omit this while the replicated state is at another epoch, because the primary's announcement can arrive first.
            view.lossless_since = self.proxy_view.lossless.lossless_since(state, shared.me).filter(|_| state.epoch == view.epoch);
        });
    }
}
