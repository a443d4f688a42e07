//! Validates settings changes on a running cluster. Every agent must be able to read them, and no CDC slot may be orphaned.

use regent_api::{ActError, Backend as _};
use regent_core::EngineKind;
use regent_core::capture::{Capture, last_readers};
use regent_core::message::Memory;
use regent_core::settings::NO_BRAKE;
use regent_core::view::MemberView;

use super::AgentBackend;

// === impl AgentBackend ===

impl AgentBackend {
    /// Agents that do not know `acknowledge` could not read the log any more.
    pub(super) async fn check_memory(&self) -> Result<(), ActError> {
        if self.shared.consensus().state().borrow().state.engine() == Some(EngineKind::Postgres) {
            let why = "acknowledge is for MySQL and MariaDB: PostgreSQL syncs for many commits at once";
            return Err(ActError::Conflict(why.to_owned()));
        }
        self.check_known(|view| view.memory == Memory::Untold).await
    }

    /// The same of `change_data_capture`.
    pub(super) async fn check_capture(&self) -> Result<(), ActError> {
        if self.shared.consensus().state().borrow().state.engine() != Some(EngineKind::Postgres) {
            let why = "change_data_capture is for PostgreSQL: the binlogs of MySQL and MariaDB already contain all changes";
            return Err(ActError::Conflict(why.to_owned()));
        }
        self.check_known(|view| view.capture.is_none()).await
    }

    /// The same of `max_backlog_ms`.
    pub(super) async fn check_brake(&self) -> Result<(), ActError> {
        if self.shared.consensus().state().borrow().state.engine() == Some(EngineKind::Postgres) {
            return Err(ActError::Conflict(NO_BRAKE.to_owned()));
        }
        self.check_known(|view| !view.brakes && !view.id.is_outside()).await
    }

    /// Refuses a setting while any member's agent `is_older` than it, or is not heard.
    pub(super) async fn check_known(&self, is_older: impl Fn(&MemberView) -> bool) -> Result<(), ActError> {
        let members = self.told_cluster().await.members;
        let untold: Vec<&str> = members.iter().filter(|view| is_older(view)).map(|view| view.name.as_str()).collect();
        if untold.is_empty() {
            return Ok(());
        }
        let names = untold.join(", ");
        Err(ActError::Conflict(format!("an older agent cannot read this setting: start or upgrade the agents of {names} first")))
    }

    /// Whether `change_data_capture` can be switched off: copies of readers' slots would stay on replicas, where nobody can drop them, and keep WAL for ever.
    pub(super) async fn check_readers(&self) -> Result<(), ActError> {
        let members = self.told_cluster().await.members;
        let told: Vec<(&str, &Capture)> =
            members.iter().filter_map(|view| Some((view.name.as_str(), view.capture.as_deref()?))).collect();
        last_readers(&told).map_or(Ok(()), |why| Err(ActError::Conflict(why)))
    }
}
