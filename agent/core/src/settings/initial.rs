//! The initial cluster settings in a member's configuration file, used for the bootstrap.

use std::ops::Deref;

use serde::Deserialize;

use super::{Acknowledge, DEFAULT_BACKLOG_MS, DEFAULT_STALL_TOLERANCE_MS, Settings, Written};
use crate::ids::EngineKind;

/// The settings of a new cluster. Omitted ones get the engine's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Written")]
pub struct InitialSettings {
    settings: Settings,
    acknowledge: Option<Acknowledge>,
    backlog_given: bool,
    timings_given: bool,
}

impl From<Written> for InitialSettings {
    fn from(raw: Written) -> Self {
        let Written { stall_tolerance_ms, lease_ms, rpc_timeout_ms, stop_budget_ms, kill_budget_ms, health_budget_ms, .. } = raw;
        let timings = [stall_tolerance_ms, lease_ms, rpc_timeout_ms, stop_budget_ms, kill_budget_ms, health_budget_ms];
        Self {
            acknowledge: raw.acknowledge,
            timings_given: timings.iter().any(Option::is_some),
            backlog_given: raw.max_backlog_ms.is_some(),
            settings: raw.into(),
        }
    }
}

/// Gives access to the settings, except that `acknowledge` lacks its engine-specific default.
impl Deref for InitialSettings {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.settings
    }
}

impl InitialSettings {
    #[must_use]
    pub fn for_engine(&self, engine: EngineKind) -> Settings {
        let acknowledge = self.acknowledge.unwrap_or_else(|| Acknowledge::best_for(engine));
        Settings { acknowledge, ..self.settings.clone() }
    }

    /// The settings for bootstrapping. They enable commit throttling (`max_backlog_ms`) and the stall tolerance unless configured
    /// otherwise. An existing cluster never gets these two by default.
    #[must_use]
    pub fn at_bootstrap(&self, engine: EngineKind) -> Settings {
        let mut settings = self.for_engine(engine);
        if !self.backlog_given && engine != EngineKind::Postgres {
            settings.max_backlog_ms = DEFAULT_BACKLOG_MS;
        }
        if self.timings_given { settings } else { settings.with_stall_tolerance(DEFAULT_STALL_TOLERANCE_MS) }
    }
}

impl Acknowledge {
    /// The default for a new cluster. Clusters that predate this setting sync each event to disk.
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

    fn bootstrap(text: &str, engine: EngineKind) -> Settings {
        serde_json::from_str::<InitialSettings>(text).expect("settings").at_bootstrap(engine)
    }

    #[test]
    fn new_cluster_acknowledges_from_memory_unless_disk_is_set() {
        assert_eq!(bootstrap("{}", EngineKind::Mysql).acknowledge, Acknowledge::Memory);
        assert_eq!(bootstrap(r#"{"acknowledge": "disk"}"#, EngineKind::Mariadb).acknowledge, Acknowledge::Disk);
        assert_eq!(bootstrap(r#"{"lease_ms": 1000}"#, EngineKind::Postgres), Settings::fast());
    }

    #[test]
    fn only_a_new_cluster_gets_flow_control_by_default() {
        assert_eq!(bootstrap("{}", EngineKind::Mariadb).max_backlog_ms, DEFAULT_BACKLOG_MS);
        assert_eq!(bootstrap(r#"{"max_backlog_ms": 0}"#, EngineKind::Mysql).max_backlog_ms, 0);
        assert_eq!(serde_json::from_str::<Settings>("{}").expect("settings").max_backlog_ms, 0);
    }

    #[test]
    fn only_a_new_cluster_without_timings_of_its_own_gets_a_stall_tolerance() {
        assert_eq!(bootstrap("{}", EngineKind::Postgres).stall_tolerance_ms, 5000);
        assert_eq!(bootstrap(r#"{"stall_tolerance_ms": 0}"#, EngineKind::Postgres), Settings::default());
        assert_eq!(bootstrap(r#"{"health_budget_ms": 1500}"#, EngineKind::Postgres), Settings::default());
        assert_eq!(serde_json::from_str::<Settings>("{}").expect("settings").stall_tolerance_ms, 0);
    }

    #[test]
    fn existing_cluster_keeps_acknowledging_from_disk() {
        assert_eq!(serde_json::from_str::<Settings>("{}").expect("settings").acknowledge, Acknowledge::Disk);
    }
}
