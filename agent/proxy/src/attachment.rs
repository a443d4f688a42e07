//! How a session gets a server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use regent_core::MemberId;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::error::{Cause, Result};
use crate::peer::{Peer, Side};
use crate::route::{Route, Target, Token};
use crate::shared::{Shared, wait_for};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// The number of attachments to each member.
pub(crate) type Load = BTreeMap<MemberId, usize>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// The primary. An existing session needs one that has lost no commit `since` the epoch in which the session last ran.
    Primary { since: Option<Token> },
    /// The replica with the fewest sessions, or else the primary.
    Replica,
}

/// The right to send requests to a server. Its drain is complete when no session has this right.
pub(crate) struct Attachment {
    pub(crate) target: Arc<Target>,
    load: watch::Sender<Load>,
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.load.send_if_modified(|load| {
            let count = load.entry(self.target.member).or_insert(1);
            *count -= 1;
            *count == 0 && load.remove(&self.target.member).is_some()
        });
    }
}

impl Shared {
    /// Call it while the route is locked, so that no drain can begin without counting the attachment.
    pub(crate) fn attach_to(&self, target: &Arc<Target>) -> Attachment {
        self.load.send_modify(|load| *load.entry(target.member).or_default() += 1);
        Attachment { target: Arc::clone(target), load: self.load.clone() }
    }

    pub(crate) async fn wait_until_drained(&self, member: MemberId) {
        wait_for(&self.load, |load| (!load.contains_key(&member)).then_some(())).await;
    }

    fn choose(&self, route: &Route, wanted: Wanted, failed: &[MemberId]) -> Option<Result<Arc<Target>, Cause>> {
        let Wanted::Primary { since } = wanted else { return route.for_reader(&self.load.borrow(), failed).cloned().map(Ok) };
        let (target, is_lossless) = (route.target.clone()?, since.map_or(Some(true), |token| route.is_lossless_since(token))?);
        Some(is_lossless.then_some(target).ok_or(Cause::DataLoss))
    }

    /// Waits for a server. A reader avoids the replicas to which it has `failed` to connect.
    pub(crate) async fn attach(&self, wanted: Wanted, failed: &[MemberId], deadline: Instant) -> Result<Attachment> {
        let attaching =
            self.wait_for_route(|route| Some(self.choose(route, wanted, failed)?.map(|target| self.attach_to(&target))));
        tokio::select! {
            biased;
            attached = timeout_at(deadline, attaching) => Ok(attached.unwrap_or(Err(Cause::NoPrimary))?),
            () = self.stop.cancelled() => Err(Cause::Shutdown.into()),
        }
    }

    /// Like [`Self::attach`], and also connects. Retries, because the route may briefly point to a crashed server.
    pub(crate) async fn connect(&self, wanted: Wanted, deadline: Instant) -> Result<(Attachment, Peer)> {
        let (mut last_error, mut failed) = (None, Vec::new());
        while Instant::now() < deadline {
            let attachment = self.attach(wanted, &failed, deadline).await?;
            let target = Arc::clone(&attachment.target);
            let connecting = async { TcpStream::connect(&*self.dns.resolve(&target.address).await?).await };
            tokio::select! {
                () = self.wait_until_superseded(&target) => continue,
                connected = timeout(CONNECT_TIMEOUT, connecting) => match connected {
                    Ok(Ok(stream)) => return Ok((attachment, Peer::new(Side::Server, stream))),
                    Ok(Err(error)) => last_error = Some(format!("{}: {error}", target.address)),
                    Err(_) => last_error = Some(format!("{}: timed out", target.address)),
                },
            }
            failed.extend(target.token.is_none().then_some(target.member));
            drop(attachment);
            sleep(RECONNECT_PAUSE).await;
        }
        tracing::warn!(error = last_error, "Cannot connect to a server");
        Err(Cause::NoPrimary.into())
    }
}
