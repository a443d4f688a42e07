//! Demotes, fences, stops or kills the server.

use std::pin::pin;
use std::time::Duration;

use regent_core::member::OpOutcome;
use regent_core::settings::Acknowledge;
use regent_core::state::SyncMode;
use regent_core::{EngineKind, Position};
use regent_engine::{Demoted, EngineError, Fault};
use regent_proxyapi::DRAIN_BUDGET;
use regent_supervisor::protocol::{Exited, Rpc, RpcReply};
use tokio::time::{Instant, sleep, timeout};

use super::{DEMOTE_TIMEOUT, Executor, TIMEOUT};
use crate::shared::Shared;

/// How often the agent closes its own connections while the server stops.
const DISCONNECT_INTERVAL: Duration = Duration::from_millis(200);
/// Proxies hold their sessions for about 5 s, so a demotion that locks prevent must be refused before that.
const REFUSAL_DEADLINE: Duration = Duration::from_millis(4500);

/// The shortest deadline of a demotion. It must exceed MySQL's minimum lock timeout of one second, because the server is killed
/// if the demotion misses its deadline.
pub(super) const MIN_DEMOTE_TIMEOUT: Duration = Duration::from_secs(2);

impl Executor {
    /// Prepares the server for demotion, and drains the proxies. This never delays fencing, which kills the server and thereby
    /// cancels the preparation.
    pub(super) async fn prepare_stop(&self) -> Result<OpOutcome, EngineError> {
        if self.shared.proxies.take_early_drain() {
            self.shared.demotion_prepare_time.send_replace(Duration::ZERO);
            return Ok(OpOutcome::Done);
        }
        let limit = self.state.borrow().settings.slow_step_timeout();
        match self.engine.prepare_stop(limit).await {
            Err(error) if error.fault == Fault::Timeout && self.needs_clean_shutdown() => {
                let detail = format!("its checkpoint has not finished in {} s, and goes on: try again", limit.as_secs());
                return Err(EngineError::new(error.doing, Fault::Refused, detail));
            }
            Err(error) => tracing::warn!(%error, "The demotion may be slow"),
            Ok(()) => {}
        }
        let started = Instant::now();
        let has_proxies = !self.shared.proxies.drain(DRAIN_BUDGET).await.is_empty();
        self.shared.preparation.cancel();
        self.shared.demotion_prepare_time.send_replace(if has_proxies { started.elapsed() } else { Duration::ZERO });
        Ok(OpOutcome::Done)
    }

    /// Whether a kill would roll a switchover back. It leaves no final position, and no replica is known to have all writes.
    fn needs_clean_shutdown(&self) -> bool {
        self.engine.kind() == EngineKind::Postgres && self.state.borrow().sync.mode != SyncMode::Sync
    }

    pub(super) async fn demote(&self) -> Result<OpOutcome, EngineError> {
        let waits_for_locks = self.engine.kind() != EngineKind::Postgres;
        let deadline =
            if waits_for_locks { demotion_deadline(*self.shared.demotion_prepare_time.borrow()) } else { DEMOTE_TIMEOUT };
        match self.engine.demote(self.shared.deadline(deadline)).await? {
            Demoted::Fenced(position) => Ok(OpOutcome::Final { position: Some(position), stopped: false }),
            Demoted::StopIt => {
                let host = self.shared.host();
                let mode = self.engine.stop_mode();
                let is_patient = self.needs_clean_shutdown();
                let limit = self.state.borrow().settings.deadline(DEMOTE_TIMEOUT, is_patient);
                let limit = limit.max(self.shared.deadline(DEMOTE_TIMEOUT));
                host.call_supervisor(Rpc::Stop { how: mode, kill_after_ms: millis(limit) }, limit + self.timeout()).await?;
                Ok(OpOutcome::Final { position: self.stopped_position().await, stopped: true })
            }
        }
    }

    pub(super) async fn stopped_position(&self) -> Option<Position> {
        self.engine.stopped_position(self.shared.host()).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "The final position cannot be read");
            None
        })
    }

    pub(super) async fn soft_fence(&self) -> Result<OpOutcome, EngineError> {
        let settings = self.state.borrow().settings.clone();
        let budget = Duration::from_millis(settings.stop_budget_ms.saturating_sub(settings.kill_budget_ms));
        self.engine.soft_fence(budget).await.map(|()| OpOutcome::Done)
    }

    /// Stops the server. With `acknowledge: memory`, it first applies the received transactions. They may be only in the page
    /// cache, and would otherwise not survive a reboot.
    pub(super) async fn apply_and_stop(&self) -> Result<OpOutcome, EngineError> {
        if let Some(binlog) = self.engine.binlog_replication()
            && let Err(error) = binlog.prepare_agent_handover(false, TIMEOUT).await
        {
            tracing::debug!(%error, "An older agent might not recover this server automatically");
        }
        let unsynced = self.state.borrow().settings.acknowledge == Acknowledge::Memory;
        let applied = if unsynced { self.stop_replication(None).await.ok() } else { None };
        if let RpcReply::Stopped(Some(Exited { signal: Some(signal), .. })) = self.request_stop().await? {
            let detail = format!("the server ended by signal {signal}, and will run crash recovery");
            return Err(EngineError::new("shut down", Fault::Server, detail));
        }
        Ok(applied.unwrap_or(OpOutcome::Done))
    }

    pub(super) async fn stop(&self) -> Result<(), EngineError> {
        self.request_stop().await.map(drop)
    }

    async fn request_stop(&self) -> Result<RpcReply, EngineError> {
        let mode = self.engine.stop_mode();
        let kill_after_ms = millis(self.stop_timeout);
        let mut stopped =
            pin!(self.shared.host().call_supervisor(Rpc::Stop { how: mode, kill_after_ms }, self.stop_timeout + TIMEOUT));
        loop {
            // Close the agent's connections repeatedly, because a probe may reconnect before the server stops listening.
            match timeout(DISCONNECT_INTERVAL, &mut stopped).await {
                Ok(result) => return result,
                Err(_) => {
                    self.engine.disconnect();
                    self.shared.verify.disconnect();
                }
            }
        }
    }
}

/// Has the supervisor kill the server, with retries, because fencing must not fail. Returns whether a server was running, in
/// which case its exit event follows. `None` if all attempts failed.
pub(crate) async fn kill(shared: &Shared) -> Option<bool> {
    let mut pause = Duration::from_millis(20);
    for _ in 0..20 {
        match timeout(TIMEOUT, shared.host().call_supervisor(Rpc::Kill, TIMEOUT)).await {
            Ok(Ok(RpcReply::Stopped(exited))) => return Some(exited.is_some()),
            Ok(Ok(_)) => return Some(true),
            Ok(Err(error)) => tracing::error!(%error, "The supervisor failed to kill the server"),
            Err(_) => tracing::error!("The supervisor does not answer"),
        }
        sleep(pause).await;
        pause = (pause * 2).min(Duration::from_secs(1));
    }
    None
}

/// The time left for the demotion, after the proxy drain took `spent`. It is rounded down to whole seconds,
/// the unit of MySQL's lock timeout, so that a full second remains after the lock wait.
fn demotion_deadline(spent: Duration) -> Duration {
    Duration::from_secs(REFUSAL_DEADLINE.saturating_sub(spent).as_secs()).clamp(MIN_DEMOTE_TIMEOUT, DEMOTE_TIMEOUT)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_drain_plus_mysql_lock_wait_fit_within_the_deadline_for_refusing_a_demotion() {
        assert_eq!(demotion_deadline(Duration::ZERO), DEMOTE_TIMEOUT);
        for spent in (0..=100).map(|percent| DRAIN_BUDGET * percent / 100) {
            let lock_wait = demotion_deadline(spent) - Duration::from_secs(1);
            assert!(spent + lock_wait <= REFUSAL_DEADLINE, "{spent:?}");
        }
    }
}
