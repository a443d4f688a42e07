//! Combines the agents' views into one route. It never returns to an older epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use regent_core::switchover::DRAIN_TIMEOUT_MAX;
use regent_core::{EngineKind, MemberId};
use regent_proxyapi::maintenance::{FullView, Step};
use regent_proxyapi::{Trust, View};
use tokio::time::Instant;

use crate::route::{Drain, Route, Target, Token};

/// What a view asks the proxy to do.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Task {
    Watch(String),
    Drain(MemberId, Drain),
    Step(MemberId, u64, Step),
    /// List the sessions that could not move to a new primary within this drain time.
    Survey(u64, Option<Duration>),
    Tally(u64),
}

#[derive(Default)]
pub(crate) struct Topology {
    watched_agents: BTreeSet<String>,
    /// Keyed by agent address. A member may be reachable at several addresses.
    views: BTreeMap<String, FullView>,
    token: Token,
    engine: Option<EngineKind>,
    /// `drain` and `trust` apply only to the epoch of `token`. They are retained if the agent that reported them becomes
    /// unreachable.
    drain: Option<Drain>,
    trust: Option<Trust>,
    /// `None` without a read-only port.
    max_lag: Option<Duration>,
    lagging: BTreeSet<MemberId>,
    evacuations: BTreeMap<MemberId, Drain>,
}

impl Topology {
    pub(crate) fn new(seeds: &[String], max_lag: Option<Duration>) -> Self {
        Self { watched_agents: seeds.iter().cloned().collect(), max_lag, ..Self::default() }
    }

    pub(crate) fn observe(&mut self, now: Instant, address: &str, view: impl Into<FullView>) -> Vec<Task> {
        let mut view = view.into();
        let known = self.views.values().find(|known| known.member == view.member);
        let (survey, tally, step) = known.map(|known| (known.survey, known.tally, known.step)).unwrap_or_default();
        if let Some(newer) =
            known.filter(|known| known.version.run == view.version.run && known.version.sequence > view.version.sequence)
        {
            view = newer.clone();
        }
        let mut tasks: Vec<_> =
            view.agents.iter().filter(|agent| self.watched_agents.insert((*agent).clone())).cloned().map(Task::Watch).collect();
        tasks.extend(view.survey.filter(|id| Some(*id) != survey).map(|id| Task::Survey(id, view.survey_budget_ms.map(budget))));
        tasks.extend(view.tally.filter(|id| Some(*id) != tally).map(Task::Tally));
        tasks.extend(view.step.filter(|new| Some(*new) != step).map(|(id, step)| Task::Step(view.member, id, step)));
        self.observe_replica(now, &view);
        if token(&view) > self.token {
            (self.token, self.drain, self.trust) = (token(&view), None, None);
        }
        if token(&view) == self.token {
            tasks.extend(self.observe_current(now, &view));
        }
        self.views.values_mut().filter(|known| known.member == view.member).for_each(|known| known.clone_from(&view));
        self.views.insert(address.to_owned(), view);
        tasks
    }

    fn observe_current(&mut self, now: Instant, view: &View) -> Option<Task> {
        self.engine = Some(view.engine);
        if let Some(trust) = &view.primary.as_ref()?.trust
            && (is_primary(view) || self.trust.is_none())
        {
            self.trust = Some(trust.clone());
        }
        if !is_primary(view) || view.drain.map(|drain| drain.id) == self.drain.map(|drain| drain.id) {
            return None;
        }
        self.drain = view.drain.map(|drain| Drain { id: drain.id, started: now, budget: budget(drain.budget_ms) });
        self.drain.map(|drain| Task::Drain(view.member, drain))
    }

    fn observe_replica(&mut self, now: Instant, view: &FullView) {
        let running = self.evacuations.remove(&view.member);
        if let Some((id, Step::Evacuate { budget_ms })) = view.step {
            let new = Drain { id, started: now, budget: budget(budget_ms) };
            self.evacuations.insert(view.member, running.filter(|drain| drain.id == id).unwrap_or(new));
        }
        // A replica returns only at half of the limit, so that sessions do not move back and forth.
        let divisor = if self.lagging.remove(&view.member) { 2 } else { 1 };
        if view
            .replica
            .as_ref()
            .zip(self.max_lag)
            .is_some_and(|(replica, max)| Duration::from_secs(replica.lag_s) >= max / divisor)
        {
            self.lagging.insert(view.member);
        }
    }

    fn replica(&self, view: &FullView) -> Option<Arc<Target>> {
        let (member, is_current) = (view.member, view.generation == self.token.0 && !view.cut_off && !is_primary(view));
        let is_usable = self.max_lag.is_some() && !self.lagging.contains(&member) && !self.evacuations.contains_key(&member);
        replica_target(view).filter(|_| is_current && is_usable)
    }

    pub(crate) fn mark_unreachable(&mut self, address: &str) {
        self.views.remove(address);
    }

    /// Stops watching `address`, and returns true, if its member has left the cluster.
    pub(crate) fn forget_if_removed(&mut self, address: &str) -> bool {
        let is_listed = self.views.values().flat_map(|view| &view.agents).any(|agent| agent == address);
        !is_listed && !self.views.is_empty() && self.watched_agents.remove(address)
    }

    pub(crate) fn route(&self, now: Instant) -> Route {
        let current = || self.views.iter().filter(|(_, view)| token(view) == self.token && !view.cut_off);
        let primary_view = current().find(|(_, view)| is_primary(view));
        // Prefer the view of the primary's own agent, because the other agents learn of a demotion later.
        let writable = current()
            .filter(|(_, view)| primary_view.is_none() || is_primary(view))
            .find_map(|(_, view)| view.primary.as_ref().filter(|primary| primary.writable));
        let drain = self.drain.filter(|drain| now < drain.expires());
        let step = primary_view.and_then(|(_, view)| view.step);
        let target =
            writable.filter(|_| drain.is_none() || matches!(step, Some((_, Step::Release { .. })))).zip(self.trust.clone());
        let agents: BTreeMap<_, _> = self.views.iter().map(|(address, view)| (view.member, address.clone())).collect();
        Route {
            token: self.token,
            engine: self.engine,
            target: target.map(|(primary, trust)| {
                Arc::new(Target { member: primary.member, token: Some(self.token), address: primary.address.clone(), trust })
            }),
            drain,
            lossless_since: current().filter_map(|(_, view)| view.lossless_since).min(),
            server_lacks_tls: self.trust == Some(Trust::NoTls),
            primary_agent: primary_view.map(|(address, _)| address.clone()),
            step,
            successor: self
                .views
                .values()
                .find(|view| step.is_some_and(|(_, step)| step == Step::Park { successor: Some(view.member) }))
                .and_then(replica_target),
            replicas: agents.values().filter_map(|address| self.replica(&self.views[address])).collect(),
            lagging: self.lagging.clone(),
            evacuations: self.evacuations.clone(),
            agents,
        }
    }
}

fn replica_target(view: &FullView) -> Option<Arc<Target>> {
    let replica = view.replica.clone()?;
    Some(Arc::new(Target { member: view.member, token: None, address: replica.address, trust: replica.trust }))
}

fn budget(ms: u64) -> Duration {
    DRAIN_TIMEOUT_MAX.min(Duration::from_millis(ms))
}

fn token(view: &View) -> Token {
    (view.generation, view.epoch)
}

fn is_primary(view: &View) -> bool {
    view.primary.as_ref().is_some_and(|primary| primary.member == view.member)
}

#[cfg(test)]
mod tests;
