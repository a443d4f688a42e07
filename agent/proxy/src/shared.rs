//! What all sessions share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use regent_net::DnsCache;
use regent_proxyapi::UnmovableSession;
use tokio::sync::{Semaphore, broadcast, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::agents::Agents;
use crate::args::Args;
use crate::attachment::Load;
use crate::casualties::Casualties;
use crate::error::{Cause, Result};
use crate::metrics::Metrics;
use crate::route::{Route, Target};
use crate::tls::Identity;
use crate::{mysql, postgres};

const SURVEYS_MAX: usize = 4;
/// Limits concurrent reads of session state. If a switchover leaves too little time for all reads, most then finish rather than
/// none.
const CONCURRENT_CAPTURES: usize = 32;
/// Limits the work on idle sessions, which runs beside the applications.
const CONCURRENT_IDLE_SESSIONS: usize = 4;

pub(crate) struct Shared {
    pub(crate) args: Args,
    pub(crate) agents: Agents,
    pub(crate) metrics: Metrics,
    pub(crate) route: watch::Sender<Route>,
    pub(crate) tls_identity: watch::Sender<Option<Arc<Identity>>>,
    pub(crate) surveys: broadcast::Sender<Survey>,
    pub(crate) stop: CancellationToken,
    pub(crate) postgres: postgres::SharedState,
    pub(crate) mysql: mysql::SharedState,
    pub(crate) capture_permits: Semaphore,
    /// Shared with `agents`. Watching an agent keeps its host name cached, so a database server with the same host name is cached
    /// too.
    pub(crate) dns: Arc<DnsCache>,
    pub(crate) idle_permits: Semaphore,
    pub(crate) reconnect_turn: Arc<Semaphore>,
    pub(crate) load: watch::Sender<Load>,
    /// The transactions that wait for their client during the primary's drain.
    pub(crate) stalled: Counter,
    /// The drained sessions that have neither moved, nor been parked or closed.
    pub(crate) moving: Counter,
    /// The held sessions that cannot move.
    pub(crate) unmovable: Mutex<Casualties>,
    /// The sessions that the proxy has closed since the last switchover began.
    pub(crate) closed: Mutex<Casualties>,
}

/// A request to each session on the primary. It is complete when every session has dropped its copy.
#[derive(Clone)]
pub(crate) struct Survey {
    pub(crate) id: u64,
    pub(crate) purpose: Purpose,
    pub(crate) findings: mpsc::Sender<UnmovableSession>,
}

#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// Report if a drain of this length would close the session.
    Check {
        budget: Duration,
    },
    Park,
}

#[derive(Default)]
pub(crate) struct Counter(watch::Sender<usize>);

/// Counts until it is dropped.
pub(crate) struct Counted<'a>(&'a Counter);

impl Counter {
    pub(crate) fn enter(&self) -> Counted<'_> {
        self.0.send_modify(|count| *count += 1);
        Counted(self)
    }

    pub(crate) async fn until(&self, condition: impl Fn(usize) -> bool) {
        wait_for(&self.0, |count| condition(*count).then_some(())).await;
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}

impl Shared {
    pub(crate) fn new(args: Args) -> anyhow::Result<Self> {
        let dns = DnsCache::new();
        Ok(Self {
            agents: Agents::new(&args, Arc::clone(&dns))?,
            metrics: Metrics::new()?,
            route: watch::Sender::default(),
            tls_identity: watch::Sender::new(Identity::from_files(&args).transpose()?.map(Arc::new)),
            surveys: broadcast::Sender::new(SURVEYS_MAX),
            stop: CancellationToken::new(),
            postgres: postgres::SharedState::default(),
            mysql: mysql::SharedState::default(),
            capture_permits: Semaphore::new(CONCURRENT_CAPTURES),
            dns,
            idle_permits: Semaphore::new(CONCURRENT_IDLE_SESSIONS),
            reconnect_turn: Arc::new(Semaphore::new(1)),
            load: watch::Sender::default(),
            stalled: Counter::default(),
            moving: Counter::default(),
            unmovable: Mutex::default(),
            closed: Mutex::default(),
            args,
        })
    }

    pub(crate) fn route(&self) -> Route {
        self.route.borrow().clone()
    }

    pub(crate) async fn wait_for_route<T>(&self, find: impl Fn(&Route) -> Option<T>) -> T {
        wait_for(&self.route, find).await
    }

    pub(crate) async fn tls_identity(&self) -> Arc<Identity> {
        wait_for(&self.tls_identity, Option::clone).await
    }

    pub(crate) async fn wait_until_superseded(&self, target: &Target) {
        self.wait_for_route(|route| route.supersedes(target).then_some(())).await;
    }

    /// Abandons `work` when the primary `target` is replaced. A dead host does not close its connections, so `work` could hang.
    pub(crate) async fn within_epoch<T>(&self, target: &Target, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            () = self.wait_until_superseded(target) => Err(Cause::Failover.into()),
            result = work => result,
        }
    }

    pub(crate) fn hold_deadline(&self) -> Instant {
        Instant::now() + self.args.hold_timeout
    }
}

pub(crate) async fn wait_for<V, T>(sender: &watch::Sender<V>, find: impl Fn(&V) -> Option<T>) -> T {
    let mut receiver = sender.subscribe();
    loop {
        if let Some(found) = find(&receiver.borrow_and_update()) {
            return found;
        }
        receiver.changed().await.expect("the sender is borrowed");
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
