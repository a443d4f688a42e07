//! Notices changes of the members' health between two reconciles. Kubernetes has no event for a replica that stops streaming.
//!
//! It asks one agent per cluster, and the primary's for the state of the backups. It never asks the API server.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt as _, stream};

use super::agents;
use super::members::View;
use super::queue::Key;
use super::trust::Trust;

const PERIOD: Duration = Duration::from_secs(1);
/// Each poll costs a TLS handshake, so many clusters are polled less often.
const PAUSE_PER_CLUSTER: Duration = Duration::from_millis(20);
/// A primary that has just been lost must not delay the next poll, which shows that.
const BACKUPS_TIMEOUT: Duration = Duration::from_millis(500);
const CONCURRENCY: usize = 64;
/// Every cluster is reconciled once a minute, so one that was not has been deleted.
const FORGET_AFTER: Duration = Duration::from_secs(180);

#[derive(Default)]
pub(crate) struct Poller(Mutex<HashMap<Key, Target>>);

#[derive(Clone)]
struct Target {
    /// By pod name.
    addresses: BTreeMap<String, IpAddr>,
    port: u16,
    trust: Trust,
    polls_backups: bool,
    followed_at: Instant,
    /// The pod to ask next. The Raft leader is best, because the others would have to ask it.
    next_pod: String,
    last: Option<Summary>,
}

/// What labels, budgets and conditions depend on.
#[derive(Clone, PartialEq)]
struct Summary {
    primary: Option<u64>,
    is_serving: bool,
    /// Each member's state, whether it drains, and whether it votes.
    states: Vec<(String, bool, bool)>,
    are_backups_working: Option<bool>,
}

impl Poller {
    /// Call it in each reconcile.
    pub(crate) fn follow(&self, key: Key, addresses: BTreeMap<String, IpAddr>, port: u16, trust: Trust, polls_backups: bool) {
        let mut targets = self.lock();
        let (next_pod, last) = targets.remove(&key).map(|known| (known.next_pod, known.last)).unwrap_or_default();
        targets.insert(key, Target { addresses, port, trust, polls_backups, followed_at: Instant::now(), next_pod, last });
    }

    /// The clusters that need a reconcile. It never ends.
    pub(crate) fn changes(self: Arc<Self>) -> impl Stream<Item = Key> + Send {
        stream::repeat(self)
            .then(|poller| async move {
                let count = u32::try_from(poller.lock().len()).unwrap_or(u32::MAX);
                tokio::time::sleep(PERIOD.max(PAUSE_PER_CLUSTER * count)).await;
                poller.lock().retain(|_, target| target.followed_at.elapsed() < FORGET_AFTER);
                let keys: Vec<Key> = poller.lock().keys().cloned().collect();
                stream::iter(keys).map(move |key| Arc::clone(&poller).poll(key)).buffer_unordered(CONCURRENCY)
            })
            .flatten()
            .filter_map(std::future::ready)
    }

    async fn poll(self: Arc<Self>, key: Key) -> Option<Key> {
        let Target { addresses, port, trust, polls_backups, next_pod, last, .. } = self.lock().get(&key)?.clone();
        let mut pods = addresses.range(next_pod..).chain(&addresses);
        let view = agents::view(*pods.next()?.1, port, &trust).await.ok();
        let leader = view.as_ref().and_then(|view| view.members.iter().find(|member| Some(member.id) == view.leader));
        let next_pod = leader.map(|leader| &leader.name).or_else(|| Some(pods.next()?.0))?.clone();
        let mut are_backups_working = last.and_then(|last| last.are_backups_working);
        if let Some(primary) =
            view.as_ref().filter(|_| polls_backups).and_then(|view| addresses.get(&view.running_primary()?.name))
            && let Ok(reply) = tokio::time::timeout(BACKUPS_TIMEOUT, agents::backups(*primary, port, &trust)).await
        {
            are_backups_working = reply.ok().map(|status| status.trouble.is_empty() && status.restorable_ms.is_some());
        }
        let summary = view.as_ref().map(|view| Summary::of(view, are_backups_working));
        let mut targets = self.lock();
        let target = targets.get_mut(&key)?;
        target.next_pod = next_pod;
        (std::mem::replace(&mut target.last, summary) != target.last).then_some(key)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Key, Target>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Summary {
    fn of(view: &View, are_backups_working: Option<bool>) -> Self {
        let states =
            view.members.iter().map(|member| (member.state.clone(), member.draining, member.is_reachable_voter())).collect();
        Self { primary: view.primary, is_serving: view.not_serving().is_none(), states, are_backups_working }
    }
}
