//! Reports whether a session could move to a new primary, for `regentctl switchover --dry-run` (a survey).

use std::time::Duration;

use regent_proxyapi::{DRAIN_BUDGET, UnmovableSession};
use tokio::time::timeout;

use super::Session;
use crate::error::{Cause, Result};
use crate::protocol::Protocol;
use crate::shared::Survey;
use crate::tracker::{Gate, Phase};

/// The minimum wait for a session's transaction to end, however old it seems. A client that pipelines requests without a pause
/// looks like one long transaction until the proxy holds its new requests.
const MIN_WAIT: Duration = Duration::from_millis(200);

impl<P: Protocol> Session<'_, P> {
    pub(super) async fn answer_survey(&mut self, survey: Survey) -> Result<()> {
        if let Err(cause) = self.could_move(survey.id).await? {
            let (user, id) = self.protocol.user_and_id();
            let (reason, detail) = (cause.label().to_owned(), cause.detail().to_owned());
            let finding = UnmovableSession { id, user: user.to_owned(), client: self.client_address.to_string(), reason, detail };
            let _survey_may_have_ended = survey.findings.send(finding).await;
        }
        Ok(())
    }

    async fn could_move(&mut self, round: u64) -> Result<Result<(), Cause>> {
        if self.phase() == Phase::Replication {
            return Ok(Err(Cause::Replication));
        }
        let age = self.relay.busy_since.map(|since| since.elapsed()).unwrap_or_default();
        match timeout(DRAIN_BUDGET.saturating_sub(age).max(MIN_WAIT), self.relay_until(Gate::FinishTransaction)).await {
            Ok(reached) => reached?,
            Err(_) => return Ok(Err(Cause::Transaction)),
        }
        self.protocol.set_held(true);
        let inspected = timeout(self.shared.args.hold_timeout, self.protocol.ensure_movable(&mut self.relay, round)).await;
        self.protocol.set_held(false);
        self.split_unmovable(inspected.map_err(|_| Cause::UnknownState)?)
    }
}
