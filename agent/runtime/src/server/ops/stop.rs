//! Demotes, fences, stops or kills the server.

use std::pin::pin;
use std::time::Duration;

use regent_core::EngineKind;
use regent_core::member::OpOutcome;
use regent_core::settings::Acknowledge;
use regent_engine::{Demoted, EngineError, Fault};
use regent_proxyapi::DRAIN_BUDGET;
use regent_supervisor::protocol::{Ask, Done, Exited};
use tokio::time::{Instant, sleep, timeout};

use super::{DEMOTE, Operator, SHORT};
use crate::shared::Shared;

/// While a server stops, the agent's own connections are ended this often.
const DISCONNECT_EACH: Duration = Duration::from_millis(200);
/// The coordinator turns a switchover into a failover after 5 s. A refusal must reach it before that.
const REFUSE_WITHIN: Duration = Duration::from_millis(4500);
/// MySQL waits at least a second for locks. A demotion that misses its deadline ends with a killed server.
pub(super) const DEMOTE_MIN: Duration = Duration::from_secs(2);

// === impl Operator ===

impl Operator {
    /// No fence waits for the drain: the member kills the server without waiting for an operation, and the exit cancels this one.
    pub(super) async fn prepare_stop(&self) -> Result<OpOutcome, EngineError> {
        let began = Instant::now();
        // The demotion follows even if this fails.
        let prepared = self.engine.prepare_stop(DEMOTE).await;
        let has_proxies = self.shared.proxies.drain(drain_budget(began.elapsed())).await;
        self.shared.prepared_in.send_replace(if has_proxies { began.elapsed() } else { Duration::ZERO });
        prepared.map(|()| OpOutcome::Done)
    }

    pub(super) async fn demote(&self) -> Result<OpOutcome, EngineError> {
        let waits_for_locks = self.engine.kind() != EngineKind::Postgres;
        let deadline = if waits_for_locks { demotion_deadline(*self.shared.prepared_in.borrow()) } else { DEMOTE };
        match self.engine.demote(deadline).await? {
            Demoted::Fenced(position) => Ok(OpOutcome::Final { position: Some(position), stopped: false }),
            Demoted::StopIt => {
                let host = self.shared.host();
                let how = self.engine.stop_mode();
                let kill_after_ms = millis(DEMOTE);
                host.ask(Ask::Stop { how, kill_after_ms }, DEMOTE + SHORT).await?;
                let position = self.engine.stopped_position(host).await.unwrap_or_else(|error| {
                    tracing::warn!(%error, "The final position cannot be read");
                    None
                });
                Ok(OpOutcome::Final { position, stopped: true })
            }
        }
    }

    pub(super) async fn soft_fence(&self) -> Result<OpOutcome, EngineError> {
        let settings = self.state.borrow().settings.clone();
        let time = Duration::from_millis(settings.stop_budget_ms.saturating_sub(settings.kill_budget_ms));
        self.engine.soft_fence(time).await.map(|()| OpOutcome::Done)
    }

    /// Where only the kernel may have what was received: what is applied is on disk, and needs no memory after the machine's restart.
    pub(super) async fn settle_and_stop(&self) -> Result<OpOutcome, EngineError> {
        if let Some(binlog) = self.engine.binlog_replication()
            && let Err(error) = binlog.hand_on(false, SHORT).await
        {
            tracing::debug!(%error, "An older agent might not recover this server automatically");
        }
        let unsynced = self.state.borrow().settings.acknowledge == Acknowledge::Memory;
        let settled = if unsynced { self.freeze(None).await.ok() } else { None };
        if let Done::Stopped(Some(Exited { signal: Some(signal), .. })) = self.ask_to_stop().await? {
            let detail = format!("the server ended by signal {signal}, and will run crash recovery");
            return Err(EngineError::new("shut down", Fault::Server, detail));
        }
        Ok(settled.unwrap_or(OpOutcome::Done))
    }

    pub(super) async fn stop(&self) -> Result<(), EngineError> {
        self.ask_to_stop().await.map(drop)
    }

    async fn ask_to_stop(&self) -> Result<Done, EngineError> {
        let how = self.engine.stop_mode();
        let kill_after_ms = millis(self.stop_patience);
        let mut stopped = pin!(self.shared.host().ask(Ask::Stop { how, kill_after_ms }, self.stop_patience + SHORT));
        loop {
            // Again and again: a probe may have come back in before the server's doors were shut.
            match timeout(DISCONNECT_EACH, &mut stopped).await {
                Ok(result) => return result,
                Err(_) => {
                    self.engine.disconnect();
                    self.shared.verify.disconnect();
                }
            }
        }
    }
}

/// Asks the supervisor to kill, until it has: nothing may keep a fence from happening. Returns whether there was a server, whose
/// exit follows then; `None` if the supervisor did not do it.
pub(crate) async fn kill(shared: &Shared) -> Option<bool> {
    let mut pause = Duration::from_millis(20);
    for _ in 0..20 {
        match timeout(SHORT, shared.host().ask(Ask::Kill, SHORT)).await {
            Ok(Ok(Done::Stopped(exited))) => return Some(exited.is_some()),
            Ok(Ok(_)) => return Some(true),
            Ok(Err(error)) => tracing::error!(%error, "The supervisor failed to kill the server"),
            Err(_) => tracing::error!("The supervisor does not answer"),
        }
        sleep(pause).await;
        pause = (pause * 2).min(Duration::from_secs(1));
    }
    None
}

/// Half of what the checkpoint has left. The rest is for the demotion and for the target to catch up.
fn drain_budget(spent: Duration) -> Duration {
    DRAIN_BUDGET.min(DEMOTE.saturating_sub(spent) / 2)
}

/// In whole seconds like MySQL's lock wait, so that a full second remains after that wait.
fn demotion_deadline(spent: Duration) -> Duration {
    Duration::from_secs(REFUSE_WITHIN.saturating_sub(spent).as_secs()).clamp(DEMOTE_MIN, DEMOTE)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mysql_refuses_in_time_after_a_slow_preparation_and_a_full_drain() {
        assert_eq!((drain_budget(Duration::ZERO), demotion_deadline(Duration::ZERO)), (DRAIN_BUDGET, DEMOTE));
        for preparation in (0..=3000).step_by(100).map(Duration::from_millis) {
            let spent = preparation + drain_budget(preparation);
            let lock_wait = demotion_deadline(spent) - Duration::from_secs(1);
            assert!(spent + lock_wait <= REFUSE_WITHIN, "{preparation:?}");
        }
    }
}
