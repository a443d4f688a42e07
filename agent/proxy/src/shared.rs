//! What all sessions share, and how a session gets a server.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use regent_net::DnsCache;
use regent_proxyapi::UnmovableSession;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, broadcast, mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::agents::Agents;
use crate::args::Args;
use crate::error::{Cause, Result};
use crate::metrics::Metrics;
use crate::peer::{Peer, Side};
use crate::tls::Identity;
use crate::topology::{Route, Target, Token};
use crate::{mysql, postgres};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
const SURVEYS_MAX: usize = 4;
/// Limits concurrent reads of session state. If a switchover leaves too little time for all reads, most then finish rather than
/// none.
const CONCURRENT_CAPTURES: usize = 32;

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
    dns: Arc<DnsCache>,
    /// Counts the attachments. Each [`Attachment`] holds a receiver, so the channel is closed when none is left.
    attachments: watch::Sender<()>,
}

/// Asks each session whether it could move to a new primary, for a switchover's dry run.
#[derive(Clone)]
pub(crate) struct Survey {
    pub(crate) id: u64,
    pub(crate) findings: mpsc::Sender<UnmovableSession>,
}

/// The right to send requests to the primary. The drain before a switchover is complete when no session has this right.
pub(crate) struct Attachment {
    pub(crate) target: Arc<Target>,
    _counted: watch::Receiver<()>,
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
            attachments: watch::Sender::new(()),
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

    pub(crate) async fn wait_until_superseded(&self, token: Token) {
        self.wait_for_route(|route| (route.token != token).then_some(())).await;
    }

    /// Abandons `work` when a newer epoch begins. A dead host does not close its connections, so `work` could hang.
    pub(crate) async fn within_epoch<T>(&self, token: Token, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            () = self.wait_until_superseded(token) => Err(Cause::Failover.into()),
            result = work => result,
        }
    }

    pub(crate) async fn wait_until_drained(&self) {
        self.attachments.closed().await;
    }

    pub(crate) fn hold_deadline(&self) -> Instant {
        Instant::now() + self.args.hold_timeout
    }

    /// Waits for a primary. `previous` identifies the epoch in which an existing session last ran. Such a session needs a primary
    /// that has lost no commit since then.
    pub(crate) async fn attach(&self, previous: Option<Token>, deadline: Instant) -> Result<Attachment> {
        // The route is locked while this runs, so no drain can begin without counting the attachment.
        let attaching = self.wait_for_route(|route| {
            let target = route.target.clone()?;
            let is_lossless = previous.map_or(Some(true), |token| route.is_lossless_since(token))?;
            Some(is_lossless.then(|| Attachment { target, _counted: self.attachments.subscribe() }).ok_or(Cause::DataLoss))
        });
        tokio::select! {
            biased;
            attached = timeout_at(deadline, attaching) => Ok(attached.unwrap_or(Err(Cause::NoPrimary))?),
            () = self.stop.cancelled() => Err(Cause::Shutdown.into()),
        }
    }

    /// Like [`Self::attach`], and also connects. Retries, because the route may briefly point to a crashed server.
    pub(crate) async fn connect(&self, previous: Option<Token>, deadline: Instant) -> Result<(Attachment, Peer)> {
        let mut last_error = None;
        while Instant::now() < deadline {
            let attachment = self.attach(previous, deadline).await?;
            let target = Arc::clone(&attachment.target);
            let connecting = async { TcpStream::connect(&*self.dns.resolve(&target.address).await?).await };
            tokio::select! {
                () = self.wait_until_superseded(target.token) => continue,
                connected = timeout(CONNECT_TIMEOUT, connecting) => match connected {
                    Ok(Ok(stream)) => return Ok((attachment, Peer::new(Side::Server, stream))),
                    Ok(Err(error)) => last_error = Some(format!("{}: {error}", target.address)),
                    Err(_) => last_error = Some(format!("{}: timed out", target.address)),
                },
            }
            drop(attachment);
            sleep(RECONNECT_PAUSE).await;
        }
        tracing::warn!(error = last_error, "Cannot connect to the primary");
        Err(Cause::NoPrimary.into())
    }
}

async fn wait_for<V, T>(sender: &watch::Sender<V>, find: impl Fn(&V) -> Option<T>) -> T {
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
