//! Combines the agents' views into one route. It never returns to an older epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use regent_core::{EngineKind, Epoch};
use regent_proxyapi::{DRAIN_BUDGET, Trust, View};
use tokio::time::Instant;

/// A demotion ends or fails within this time after a drain's time limit. Held sessions are then released.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The fencing token: generation and epoch.
pub(crate) type Token = (u64, Epoch);

/// A primary that accepts sessions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) token: Token,
    pub(crate) address: String,
    pub(crate) trust: Trust,
}

/// A request to hold all sessions at a transaction boundary before a switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Drain {
    pub(crate) id: u64,
    pub(crate) started: Instant,
    pub(crate) budget: Duration,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) token: Token,
    pub(crate) engine: Option<EngineKind>,
    /// `None` during a drain and while no primary is writable.
    pub(crate) target: Option<Arc<Target>>,
    pub(crate) drain: Option<Drain>,
    /// The primary has every commit that was acknowledged in this epoch or a later one. `None` until that is known.
    pub(crate) lossless_since: Option<Epoch>,
    pub(crate) server_lacks_tls: bool,
    pub(crate) primary_agent: Option<String>,
    /// One address for each reachable agent.
    pub(crate) agents: Vec<String>,
}

/// What a view asks the proxy to do.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Task {
    Watch(String),
    Drain(Drain),
    /// List the sessions that could not move to a new primary, for a switchover's dry run.
    Survey(u64),
}

#[derive(Default)]
pub(crate) struct Topology {
    watched_agents: BTreeSet<String>,
    /// Keyed by agent address. A member may be reachable at several addresses.
    views: BTreeMap<String, View>,
    token: Token,
    engine: Option<EngineKind>,
    /// `drain` and `trust` apply only to the epoch of `token`. They are retained if the agent that reported them becomes
    /// unreachable.
    drain: Option<Drain>,
    trust: Option<Trust>,
}

impl Drain {
    pub(crate) fn expires(self) -> Instant {
        self.started + self.budget + DEMOTION_TIMEOUT
    }
}

impl Route {
    /// Whether the primary has every commit that a session saw under `token`. `None` until that is known.
    pub(crate) fn is_lossless_since(&self, token: Token) -> Option<bool> {
        if self.token == token || self.token.0 != token.0 {
            return Some(self.token == token);
        }
        self.lossless_since.map(|since| since <= token.1)
    }
}

impl Topology {
    pub(crate) fn new(seeds: &[String]) -> Self {
        Self { watched_agents: seeds.iter().cloned().collect(), ..Self::default() }
    }

    pub(crate) fn observe(&mut self, now: Instant, address: &str, mut view: View) -> Vec<Task> {
        let known = self.views.values().find(|known| known.member == view.member);
        let known_survey = known.and_then(|known| known.survey);
        if let Some(newer) =
            known.filter(|known| known.version.run == view.version.run && known.version.sequence > view.version.sequence)
        {
            view = newer.clone();
        }
        let mut tasks: Vec<_> =
            view.agents.iter().filter(|agent| self.watched_agents.insert((*agent).clone())).cloned().map(Task::Watch).collect();
        tasks.extend(view.survey.filter(|id| Some(*id) != known_survey).map(Task::Survey));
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
        self.drain = view.drain.map(|drain| Drain {
            id: drain.id,
            started: now,
            budget: DRAIN_BUDGET.min(Duration::from_millis(drain.budget_ms)),
        });
        self.drain.map(Task::Drain)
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
        let target = writable.filter(|_| drain.is_none()).zip(self.trust.clone());
        let agents: BTreeMap<_, _> = self.views.iter().map(|(address, view)| (view.member, address.clone())).collect();
        Route {
            token: self.token,
            engine: self.engine,
            target: target
                .map(|(primary, trust)| Arc::new(Target { token: self.token, address: primary.address.clone(), trust })),
            drain,
            lossless_since: current().filter_map(|(_, view)| view.lossless_since).min(),
            server_lacks_tls: self.trust == Some(Trust::NoTls),
            primary_agent: primary_view.map(|(address, _)| address.clone()),
            agents: agents.into_values().collect(),
        }
    }
}

fn token(view: &View) -> Token {
    (view.generation, view.epoch)
}

fn is_primary(view: &View) -> bool {
    view.primary.as_ref().is_some_and(|primary| primary.member == view.member)
}

#[cfg(test)]
mod tests;
