//! Moves a read-only session away from a server that lags, has become the primary, or has more than its share.

use std::time::{Duration, UNIX_EPOCH};

use regent_proxyapi::DRAIN_BUDGET;
use tokio::time::{Instant, timeout, timeout_at};

use super::Session;
use crate::attachment::{CONNECT_TIMEOUT, Wanted};
use crate::error::{Cause, Error, Result};
use crate::protocol::Protocol;
use crate::route::Drain;
use crate::tracker::Phase;

/// Random, so that the sessions do not all decide from the same counts.
const REVIEW_INTERVAL_MS: std::ops::Range<u64> = 1000..2000;
/// A session that could not move tries again after this time, unless its replica lags.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The state of a session on the read-only port.
pub(super) struct Reader {
    pub(super) next_review: Instant,
    failed_at: Option<Instant>,
}

impl Reader {
    pub(super) fn new(failed_at: Option<Instant>) -> Self {
        Self { next_review: Instant::now() + Duration::from_millis(rand::random_range(REVIEW_INTERVAL_MS)), failed_at }
    }
}

impl<P: Protocol> Session<'_, P> {
    pub(super) async fn review_server(&mut self) -> Result<()> {
        let mut failed_at = self.reader.as_ref().and_then(|reader| reader.failed_at);
        let is_lagging = self.is_lagging();
        let is_due = is_lagging || failed_at.is_none_or(|at| at.elapsed() > RETRY_DELAY);
        if is_due && self.phase() != Phase::Replication && self.has_better_server() {
            let _turn = self.idle_turn().await?;
            match self.try_move().await? {
                // A transaction reads from its own snapshot, and may finish.
                Ok(()) | Err(Cause::Transaction) => {}
                Err(cause) if is_lagging => return Err(cause.into()),
                Err(_) => failed_at = Some(Instant::now()),
            }
            self.resume().await;
        }
        self.reader = Some(Reader::new(failed_at));
        Ok(())
    }

    pub(super) fn is_lagging(&self) -> bool {
        self.reader.is_some() && self.shared.route.borrow().lagging.contains(&self.target.member)
    }

    fn has_better_server(&self) -> bool {
        self.shared.route.borrow().has_better_server(self.target.member, &self.shared.load.borrow())
    }

    /// Keeps the old connection until the login on the new server has succeeded.
    async fn try_move(&mut self) -> Result<Result<(), Cause>> {
        let (shared, old) = (self.shared, self.target());
        if !self.has_better_server() {
            return Ok(Ok(()));
        }
        // Sessions that leave one server in the same second share their catalog lookups.
        let id = old.member.0 << 40 | UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let drain = Drain { id, started: Instant::now(), budget: DRAIN_BUDGET };
        let state = match shared.within_epoch(&old, self.stop_at_boundary(drain, None)).await? {
            Some(Ok(state)) => state,
            other => return Ok(other.transpose().map(drop)),
        };
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let connecting = Box::pin(async {
            let (attachment, mut server) = shared.connect(Wanted::Replica, deadline).await?;
            let login = self.protocol.log_in_again(&mut server, &attachment.target, self.relay.client.is_tls()).await?;
            Ok::<_, Error>((attachment, server, login))
        });
        let Ok(Ok((attachment, server, login))) = timeout_at(deadline, connecting).await else {
            return Ok(Err(Cause::RestoreFailed));
        };
        self.leave_server().await;
        let restored = timeout(shared.args.hold_timeout, Box::pin(self.restore(attachment, server, login, &state))).await;
        restored.map_err(|_| Cause::RestoreFailed)?.map(Ok).map_err(|error| self.restore_failure(error))
    }
}
