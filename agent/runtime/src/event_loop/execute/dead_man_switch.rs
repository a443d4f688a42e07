//! Sends lease deadlines, in order, to the supervisor's dead-man's switch, which fences the server when a deadline passes.

use std::sync::Arc;
use std::time::Duration;

use regent_core::member::Fence;
use regent_core::settings::SUSPENSION_LIMIT;
use regent_core::{Clocks, Deadline, Epoch, member};
use regent_supervisor::protocol::{Expiry, Rpc};
use tokio::sync::mpsc;

use super::RPC_TIMEOUT;
use crate::event_loop::{Event, Runtime};
use crate::shared::Shared;

pub(crate) enum DeadManRequest {
    Arm { epoch: Epoch, deadline: Deadline, request: Box<Rpc> },
    Suspend(Epoch),
    Disarm(Epoch),
}

impl Runtime {
    pub(super) fn arm(&mut self, epoch: Epoch, deadline: Deadline) {
        let Some(nonce) = self.member.supervisor() else { return };
        let kill_budget_ms = self.member.state().settings.kill_budget_ms;
        let ns = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let Deadline(Clocks { boot, raw }) = deadline;
        let expiry = match self.member.fence_action() {
            Fence::Never => Expiry::Ignore,
            Fence::Suspend => Expiry::Suspend { limit_ms: SUSPENSION_LIMIT.as_secs() * 1000 },
            _ => Expiry::Kill,
        };
        let request = Rpc::Arm { nonce: nonce.0, epoch: epoch.0, boot_ns: ns(boot), raw_ns: ns(raw), kill_budget_ms, expiry };
        self.send_to_dead_man_switch(DeadManRequest::Arm { epoch, deadline, request: Box::new(request) });
    }

    /// Queues `request` for the supervisor. One queue keeps all requests in order, because an `Arm` that overtook a `Disarm`
    /// would kill the next server process at the old deadline.
    pub(super) fn send_to_dead_man_switch(&mut self, request: DeadManRequest) {
        if let Err(error) = self.dead_man_tx.try_send(request) {
            tracing::error!(%error, "Cannot send a lease deadline: the supervisor is too slow");
        }
    }
}

/// Sends the queued requests to the supervisor, one at a time.
pub(crate) async fn drive_dead_man_switch(shared: Arc<Shared>, mut requests: mpsc::Receiver<DeadManRequest>) {
    while let Some(request) = requests.recv().await {
        // Skip a deadline that has newer requests behind it, so that a slow supervisor gets the newest one next.
        if matches!(request, DeadManRequest::Arm { .. }) && !requests.is_empty() {
            continue;
        }
        match request {
            DeadManRequest::Arm { epoch, deadline, request } => {
                let result = shared.host().call_supervisor(*request, shared.state().settings.patience()).await;
                if let Err(error) = &result {
                    tracing::warn!(%epoch, %error, "The supervisor did not accept the lease deadline");
                    // That is no refusal, and the next renewal brings another deadline.
                    if error.fault == regent_engine::Fault::Timeout {
                        continue;
                    }
                }
                let input = member::Input::Armed { epoch, deadline, ok: result.is_ok() };
                shared.send(Event::Member(Box::new(input))).await;
            }
            DeadManRequest::Suspend(epoch) => {
                tracing::warn!(%epoch, "Suspending the server: its lease was not renewed");
                if let Err(error) = shared.host().call_supervisor(Rpc::Suspend { epoch: epoch.0 }, RPC_TIMEOUT).await {
                    tracing::warn!(%epoch, %error, "The supervisor did not suspend the server. It fences it at the lease deadline");
                }
            }
            DeadManRequest::Disarm(epoch) => {
                if let Err(error) = shared.host().call_supervisor(Rpc::Disarm { epoch: epoch.0 }, RPC_TIMEOUT).await {
                    tracing::warn!(%epoch, %error, "The supervisor did not disarm the dead-man's switch");
                }
            }
        }
    }
}
