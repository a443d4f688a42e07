//! What a session on the primary does before a switchover: it reports whether it could move, is parked, or logs in ahead.

use std::time::Duration;

use regent_proxyapi::maintenance::IDLE_SESSIONS_TIMEOUT;
use tokio::time::{Instant, timeout, timeout_at};

use super::Session;
use crate::error::{Cause, Result};
use crate::protocol::Protocol;
use crate::route::Drain;
use crate::shared::{Purpose, Survey};
use crate::tracker::{Gate, Phase};

impl<P: Protocol> Session<'_, P> {
    /// Returns the session's state if it has left its server.
    pub(super) async fn answer_survey(&mut self, survey: Survey) -> Result<Option<P::State>> {
        if self.target.token.is_none() {
            return Ok(None);
        }
        let turn = tokio::select! {
            biased;
            () = survey.findings.closed() => return Ok(None),
            turn = self.idle_turn() => turn?,
        };
        let drain = |budget: Duration| Drain { id: survey.id, started: Instant::now(), budget };
        match survey.purpose {
            Purpose::Park if turn.is_some() => return self.park(drain(IDLE_SESSIONS_TIMEOUT)).await,
            Purpose::Park => self.log_in_ahead(survey.id).await?,
            Purpose::Check { budget } => {
                if let Err(cause) = self.could_move(drain(budget)).await? {
                    let _survey_may_have_ended = survey.findings.send(self.describe(cause)).await;
                }
            }
        }
        Ok(None)
    }

    async fn park(&mut self, drain: Drain) -> Result<Option<P::State>> {
        self.protocol.set_held(true);
        let state = self.capture(drain).await?.ok();
        if state.is_some() {
            self.leave_server().await;
        } else {
            self.resume().await;
        }
        Ok(state)
    }

    /// Rehearses `drain` for this session alone.
    async fn could_move(&mut self, drain: Drain) -> Result<Result<(), Cause>> {
        if self.phase() == Phase::Replication {
            return Ok(Err(Cause::Replication));
        }
        loop {
            self.end_stalled_request();
            match timeout_at(drain.started + drain.budget, self.relay_until(Gate::FinishTransaction)).await {
                Ok(reached) => reached?,
                Err(_) => return Ok(Err(Cause::Transaction)),
            }
            self.protocol.set_held(true);
            let inspected = timeout(self.shared.args.hold_timeout, self.protocol.ensure_movable(&mut self.relay, drain.id)).await;
            self.protocol.set_held(false);
            let verdict = self.split_unmovable(inspected.map_err(|_| Cause::UnknownState)?)?;
            if !self.may_let_go(verdict.err(), drain).await? {
                return Ok(verdict);
            }
            self.admit_request().await?;
        }
    }
}
