//! Where sessions go.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use regent_core::{EngineKind, Epoch, MemberId};
use regent_proxyapi::Trust;
use regent_proxyapi::maintenance::Step;
use tokio::time::Instant;

use crate::attachment::Load;

/// A demotion ends or fails within this time after a drain's time limit. Held sessions are then released.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The fencing token: generation and epoch.
pub(crate) type Token = (u64, Epoch);

/// A server that accepts sessions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) member: MemberId,
    /// The epoch in which it is the primary. `None` for a replica.
    pub(crate) token: Option<Token>,
    pub(crate) address: String,
    pub(crate) trust: Trust,
}

/// A request to stop a server's sessions at a transaction boundary.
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
    /// The primary. `None` while a drain holds the sessions, and while no primary is writable.
    pub(crate) target: Option<Arc<Target>>,
    pub(crate) drain: Option<Drain>,
    /// The primary's current step of a switchover, with its ID.
    pub(crate) step: Option<(u64, Step)>,
    /// During [`Step::Park`], the replica that is likely to be promoted.
    pub(crate) successor: Option<Arc<Target>>,
    /// The primary has every commit that was acknowledged in this epoch or a later one. `None` until that is known.
    pub(crate) lossless_since: Option<Epoch>,
    pub(crate) server_lacks_tls: bool,
    /// The replicas that take read-only sessions.
    pub(crate) replicas: Vec<Arc<Target>>,
    /// The replicas that exceed the lag limit.
    pub(crate) lagging: BTreeSet<MemberId>,
    /// The replicas that are about to stop.
    pub(crate) evacuations: BTreeMap<MemberId, Drain>,
    pub(crate) primary_agent: Option<String>,
    /// One address for each reachable agent.
    pub(crate) agents: BTreeMap<MemberId, String>,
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

    pub(crate) fn has_server(&self) -> bool {
        self.target.is_some() || !self.replicas.is_empty()
    }

    pub(crate) fn supersedes(&self, target: &Target) -> bool {
        target.token.is_some_and(|token| token != self.token)
    }

    pub(crate) fn drain_of(&self, target: &Target) -> Option<Drain> {
        if target.token.is_some() { self.drain } else { self.evacuations.get(&target.member).copied() }
    }

    /// During a [`Step::Release`], whether transactions may begin.
    pub(crate) fn release(&self) -> Option<bool> {
        if let Some((_, Step::Release { transactions })) = self.step { Some(transactions) } else { None }
    }

    pub(crate) fn for_reader(&self, load: &Load, avoided: &[MemberId]) -> Option<&Arc<Target>> {
        let replicas = self.replicas.iter().filter(|replica| !avoided.contains(&replica.member));
        // Choose at random among equals, or short sessions would all go to the same replica.
        replicas.min_by_key(|replica| (load.get(&replica.member), rand::random::<u8>())).or(self.target.as_ref())
    }

    /// Whether a read-only session on `member` belongs elsewhere. The tolerance keeps a pool's usual churn from moving sessions.
    pub(crate) fn has_better_server(&self, member: MemberId, load: &Load) -> bool {
        let Some(best) = self.for_reader(load, &[]).filter(|best| best.member != member) else { return false };
        let [own, least] = [member, best.member].map(|member| load.get(&member).copied().unwrap_or(0));
        own > least + least / 4 + 1 || self.replicas.iter().all(|replica| replica.member != member)
    }
}
