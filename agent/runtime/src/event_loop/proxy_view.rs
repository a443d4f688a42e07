//! Publishes the router's route to proxies, with the other state that they need to move sessions.

use regent_core::member::{Input, Output};
use regent_core::message::{Notice, NoticeKind, Order};
use regent_core::{Clocks, ClusterState};
use regent_proxyapi::Primary;
use regent_proxyapi::maintenance::{Replica, Step};
use regent_router::Route;

use super::Runtime;
use crate::proxies::lossless::LosslessTracker;

/// The state that is published to proxies in addition to the route.
#[derive(Debug, Default)]
pub(super) struct ProxyView {
    /// Tracks which changes of primary lost no writes.
    lossless: LosslessTracker,
    state_changed: bool,
    /// When this replica last received the primary's log.
    streamed_at: Option<Clocks>,
    published_lag_s: Option<u64>,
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
            _ => {}
        }
    }

    pub(super) fn note_output(&mut self, output: &Output) {
        if let Output::Notice(Notice { epoch, what: NoticeKind::Vacated { position: Some(position), .. }, .. }) = output {
            self.lossless.record_demotion(*epoch, position);
        }
    }
}

impl Runtime {
    /// `None` unless clients may read from this replica. One that has stopped receiving falls behind by the second.
    fn readable_lag_s(&mut self, now: Clocks) -> Option<u64> {
        if self.member.facts().is_some_and(|facts| facts.streams()) {
            self.proxy_view.streamed_at = Some(now);
        }
        let streamed_at = self.proxy_view.streamed_at.filter(|_| self.is_readable(now, self.shared.me))?;
        let lag_ms = self.shared.status().0.lag_ms;
        let lag_s = lag_ms.map(|ms| ms / 1000).or(self.proxy_view.published_lag_s)?;
        Some(lag_s.max(now.at_least_since(streamed_at).as_secs()))
    }

    pub(super) fn publish_view(&mut self, now: Clocks, route: &Route, route_changed: bool) {
        let lag_s = self.readable_lag_s(now);
        let lag_changed = std::mem::replace(&mut self.proxy_view.published_lag_s, lag_s) != lag_s;
        let (shared, state) = (&self.shared, self.member.state());
        let resumed = shared.proxies.is_draining()
            && !self.member.is_handing_over()
            && !shared.proxies.awaits_demotion()
            && self.member.may_write(now);
        let (state_changed, trust_changed) = (std::mem::take(&mut self.proxy_view.state_changed), shared.db_tls.take_changed());
        if !(route_changed || resumed || state_changed || trust_changed || lag_changed) {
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
                view.step.take_if(|(_, step)| !matches!(step, Step::Evacuate { .. }));
            }
            let replica = lag_s.zip(shared.server_trust(shared.me));
            view.replica = replica.map(|(lag_s, trust)| Replica::new(self.config.database_address(), trust, lag_s));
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
