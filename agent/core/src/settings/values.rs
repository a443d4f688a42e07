//! The settings as keys of the cluster configuration, so that one history, export and rollback covers both.

use serde_json::{Value, json};

use super::{InitialSettings, Settings};
use crate::configuration::{Values, flatten};
use crate::ids::EngineKind;

/// The other settings are derived from these, so a reader should always see them.
const ALWAYS_LISTED: [&str; 2] = ["settings.durability", "settings.stall_tolerance_ms"];

impl InitialSettings {
    /// A parse error without the names of Rust's types.
    #[must_use]
    pub fn explain(error: &serde_json::Error) -> String {
        ["u64", "u32"]
            .iter()
            .fold(error.to_string(), |text, name| text.replace(&format!("expected {name}"), "expected a whole number"))
    }
}

impl Settings {
    /// The settings that differ from their default or derived values, with keys such as `settings.failover.max_lag`.
    #[must_use]
    pub fn to_values(&self, engine: EngineKind) -> Values {
        let mut document = json!(self);
        // The stored form omits these for older agents.
        document["acknowledge"] = json!(self.acknowledge);
        document["max_backlog_ms"] = json!(self.max_backlog_ms);
        document["stall_tolerance_ms"] = json!(self.stall_tolerance_ms);
        let mut values = Values::new();
        flatten("settings", &document, &mut values);
        for key in values.clone().into_keys().filter(|key| !ALWAYS_LISTED.contains(&key.as_str())) {
            let mut fewer = values.clone();
            fewer.remove(&key);
            if Self::from_values(&fewer, engine).as_ref() == Ok(self) {
                values = fewer;
            }
        }
        values
    }

    /// Reads the keys below `settings`. The omitted ones get the values of a new cluster. It does not check their ranges.
    pub fn from_values(values: &Values, engine: EngineKind) -> Result<Self, String> {
        let settings: InitialSettings =
            serde_json::from_value(Self::initial_document(values)?).map_err(|error| format!("settings: {error}"))?;
        Ok(settings.at_bootstrap(engine))
    }

    /// The `settings` section of a configuration file that bootstraps a cluster with the keys below `settings`.
    pub fn initial_document(values: &Values) -> Result<Value, String> {
        let mut document = json!({});
        for (key, text) in values {
            let Some(name) = key.strip_prefix("settings.") else { continue };
            let value = serde_json::from_str(text).unwrap_or_else(|_| json!(text));
            let alone = name.rsplit('.').fold(value.clone(), |inner, name| json!({ name: inner }));
            // Serde's type errors name no field. This also rules out a key below a plain value.
            serde_json::from_value::<InitialSettings>(alone)
                .map_err(|error| format!("{key}: {}", InitialSettings::explain(&error)))?;
            if value.is_object() || value.is_array() {
                return Err(format!("{key}: set each key below it"));
            }
            *name.split('.').fold(&mut document, |node, name| &mut node[name]) = value;
        }
        Ok(document)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(pairs: &[(&str, &str)]) -> Values {
        pairs.iter().map(|(name, value)| (format!("settings.{name}"), (*value).to_owned())).collect()
    }

    #[test]
    fn settings_of_every_release_survive_the_round_trip() {
        let tuned = values(&[("durability", "async"), ("failover.max_lag", "7"), ("health_budget_ms", "9000")]);
        for engine in [EngineKind::Postgres, EngineKind::Mysql] {
            let new = InitialSettings::default().at_bootstrap(engine);
            let cdc = Settings { change_data_capture: true, ..new.clone() };
            for settings in [Settings::default(), Settings::fast(), new, cdc, Settings::from_values(&tuned, engine).unwrap()] {
                assert_eq!(Settings::from_values(&settings.to_values(engine), engine), Ok(settings));
            }
        }
    }

    #[test]
    fn derived_timings_are_not_listed() {
        let listed = values(&[("durability", "async"), ("stall_tolerance_ms", "8000")]);
        assert_eq!(Settings::from_values(&listed, EngineKind::Mysql).unwrap().to_values(EngineKind::Mysql), listed);
    }

    #[test]
    fn bad_value_is_refused_by_name() {
        for (name, value) in [("lease_ms", "soon"), ("durability.x", "1"), ("failover", "3"), ("failover", "[]"), ("nope", "1")] {
            let error = Settings::from_values(&values(&[(name, value)]), EngineKind::Mysql).unwrap_err();
            assert!(error.starts_with(&format!("settings.{name}: ")), "{error}");
        }
    }
}
