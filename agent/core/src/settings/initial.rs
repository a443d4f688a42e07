//! The initial cluster settings in a member's configuration file, used for the bootstrap.

use std::ops::Deref;

use serde::Deserialize;

use super::{Acknowledge, DEFAULT_BACKLOG_MS, DEFAULT_STALL_TOLERANCE_MS, Settings, Written};
use crate::ids::EngineKind;

/// Settings of a cluster that is to be made. What a person has left out becomes what suits the engine best.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Written")]
pub struct FirstSettings {
    settings: Settings,
    acknowledge: Option<Acknowledge>,
    backlog_given: bool,
    timings_given: bool,
}

// === impl FirstSettings ===

impl From<Written> for FirstSettings {
    fn from(written: Written) -> Self {
        let Written { stall_tolerance_ms, lease_ms, rpc_timeout_ms, stop_budget_ms, kill_budget_ms, health_budget_ms, .. } =
            written;
        let timings = [stall_tolerance_ms, lease_ms, rpc_timeout_ms, stop_budget_ms, kill_budget_ms, health_budget_ms];
        Self {
            acknowledge: written.acknowledge,
            timings_given: timings.iter().any(Option::is_some),
            backlog_given: written.max_backlog_ms.is_some(),
            settings: written.into(),
        }
    }
}

/// All but `acknowledge`, which depends on the engine.
impl Deref for FirstSettings {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.settings
    }
}

impl FirstSettings {
    /// For a cluster of this engine.
    #[must_use]
    pub fn of(&self, engine: EngineKind) -> Settings {
        let acknowledge = self.acknowledge.unwrap_or_else(|| Acknowledge::best_for(engine));
        Settings { acknowledge, ..self.settings.clone() }
    }

    /// The same at bootstrap, which turns on flow control and the stall tolerance unless the settings say otherwise. An existing
    /// cluster never gets them by default.
    #[must_use]
    pub fn at_bootstrap(&self, engine: EngineKind) -> Settings {
        let mut settings = self.of(engine);
        if !self.backlog_given && engine != EngineKind::Postgres {
            settings.max_backlog_ms = DEFAULT_BACKLOG_MS;
        }
        if self.timings_given { settings } else { settings.with_stall_tolerance(DEFAULT_STALL_TOLERANCE_MS) }
    }
}

// === impl Acknowledge ===

impl Acknowledge {
    /// What a new cluster has unless a person chooses. Clusters that were made before this could be chosen sync each event.
    #[must_use]
    pub fn best_for(engine: EngineKind) -> Self {
        match engine {
            EngineKind::Mysql | EngineKind::Mariadb => Self::Memory,
            EngineKind::Postgres => Self::Disk,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str, engine: EngineKind) -> Settings {
        serde_json::from_str::<FirstSettings>(text).expect("settings").at_bootstrap(engine)
    }

    #[test]
    fn a_new_cluster_acknowledges_from_memory_unless_a_person_says_disk() {
        assert_eq!(of("{}", EngineKind::Mysql).acknowledge, Acknowledge::Memory);
        assert_eq!(of(r#"{"acknowledge": "disk"}"#, EngineKind::Mariadb).acknowledge, Acknowledge::Disk);
        assert_eq!(of(r#"{"lease_ms": 1000}"#, EngineKind::Postgres), Settings::fast());
    }

    #[test]
    fn only_a_new_cluster_gets_flow_control_by_default() {
        assert_eq!(of("{}", EngineKind::Mariadb).max_backlog_ms, DEFAULT_BACKLOG_MS);
        assert_eq!(of(r#"{"max_backlog_ms": 0}"#, EngineKind::Mysql).max_backlog_ms, 0);
        assert_eq!(serde_json::from_str::<Settings>("{}").expect("settings").max_backlog_ms, 0);
    }

    #[test]
    fn only_a_new_cluster_without_timings_of_its_own_gets_a_stall_tolerance() {
        assert_eq!(of("{}", EngineKind::Postgres).stall_tolerance_ms, 5000);
        assert_eq!(of(r#"{"stall_tolerance_ms": 0}"#, EngineKind::Postgres), Settings::default());
        assert_eq!(of(r#"{"health_budget_ms": 1500}"#, EngineKind::Postgres), Settings::default());
        assert_eq!(serde_json::from_str::<Settings>("{}").expect("settings").stall_tolerance_ms, 0);
    }

    #[test]
    fn a_cluster_that_exists_keeps_what_it_has() {
        assert_eq!(serde_json::from_str::<Settings>("{}").expect("settings").acknowledge, Acknowledge::Disk);
    }
}
