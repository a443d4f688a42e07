//! Validates settings changes on a running cluster. Every agent must be able to read them, and no CDC slot may be orphaned.

use regent_api::{ActError, Backend as _};
use regent_core::EngineKind;
use regent_core::capture::{ServerCdc, disable_refusal_reason};
use regent_core::message::AckedWrites;
use regent_core::operation::{Kind, Refusal};
use regent_core::settings::THROTTLE_UNSUPPORTED;
use regent_core::view::MemberView;

use super::AgentBackend;
use crate::operations::record::{self, RecordError};

impl AgentBackend {
    /// Checks that `acknowledge` can be set to `memory`. An agent that does not support it could no longer read the Raft log.
    pub(super) async fn check_memory_ack(&self) -> Result<(), ActError> {
        if self.shared.consensus().state().borrow().state.engine() == Some(EngineKind::Postgres) {
            let reason = "acknowledge is for MySQL and MariaDB: PostgreSQL syncs for many commits at once";
            return Err(ActError::Conflict(reason.to_owned()));
        }
        self.check_supported(|view| view.memory == AckedWrites::Untold).await
    }

    /// Checks that `durability` can be set to `strict`. It could not hold after a data swap, and would block that swap's undo.
    pub(super) fn check_strict(&self) -> Result<(), ActError> {
        let log = record::local(&self.shared);
        let swap = log.running().find(|operation| operation.kind.is_restore() && operation.kind != Kind::Rehearsal);
        swap.map_or(Ok(()), |swap| Err(RecordError::from(Refusal::Blocked { id: swap.id, kind: swap.kind }).into()))
    }

    /// Checks that `change_data_capture` can be enabled.
    pub(super) async fn check_cdc_on(&self) -> Result<(), ActError> {
        if self.shared.consensus().state().borrow().state.engine() != Some(EngineKind::Postgres) {
            let reason = "change_data_capture is for PostgreSQL: the binlogs of MySQL and MariaDB already contain all changes";
            return Err(ActError::Conflict(reason.to_owned()));
        }
        self.check_supported(|view| view.capture.is_none()).await
    }

    /// Checks that `max_backlog_ms` can be set.
    pub(super) async fn check_throttle(&self) -> Result<(), ActError> {
        if self.shared.consensus().state().borrow().state.engine() == Some(EngineKind::Postgres) {
            return Err(ActError::Conflict(THROTTLE_UNSUPPORTED.to_owned()));
        }
        self.check_supported(|view| !view.brakes && !view.id.is_source()).await
    }

    /// Refuses a setting while any agent is too old for it, or has not reported.
    pub(super) async fn check_supported(&self, is_older: impl Fn(&MemberView) -> bool) -> Result<(), ActError> {
        let members = self.told_cluster().await.members;
        let older: Vec<&str> = members.iter().filter(|view| is_older(view)).map(|view| view.name.as_str()).collect();
        if older.is_empty() {
            return Ok(());
        }
        let names = older.join(", ");
        Err(ActError::Conflict(format!("an older agent cannot read this setting: start or upgrade the agents of {names} first")))
    }

    /// Checks that no CDC consumer's slot remains before `change_data_capture` is disabled. Its copies on the replicas could not
    /// be dropped, and would retain WAL forever.
    pub(super) async fn check_cdc_off(&self) -> Result<(), ActError> {
        let members = self.told_cluster().await.members;
        let captures: Vec<(&str, &ServerCdc)> =
            members.iter().filter_map(|view| Some((view.name.as_str(), view.capture.as_deref()?))).collect();
        disable_refusal_reason(&captures).map_or(Ok(()), |reason| Err(ActError::Conflict(reason)))
    }
}
