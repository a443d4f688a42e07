//! Reads and shows the cluster settings of `/config`.

use regent_core::settings::{DEFAULT_STALL_TOLERANCE_MS, DERIVED_TIMINGS, Durability, InitialSettings};
use regent_core::{EngineKind, Settings};
use serde_json::{Value, json};

use crate::ActError;

const STALL_TOLERANCE: &str = "stall_tolerance_ms";

/// Builds and validates the new settings. With `merge` (PATCH), `body` is applied to the current settings, and null resets a
/// setting to its default. Otherwise (PUT), `body` is applied to the defaults. A PUT that omits `acknowledge` keeps the current
/// value, because the client may predate that setting.
pub(crate) fn apply(body: Value, current: &Settings, engine: EngineKind, merge: bool) -> Result<Settings, ActError> {
    let tolerance = new_stall_tolerance(&body, current);
    let mut defaults = json!(Settings::default());
    if tolerance != 0 {
        clear_derived_timings(&mut defaults);
    }
    let mut merged = if merge { json!(current) } else { defaults.clone() };
    if tolerance != current.stall_tolerance_ms || body.get(STALL_TOLERANCE).is_some_and(Value::is_null) {
        clear_derived_timings(&mut merged);
    }
    merged["acknowledge"] = json!(current.acknowledge);
    merge_patch(&mut merged, body, &defaults);
    if merged.is_object() {
        let changes_mode = (merged["durability"] == "async") != (current.durability == Durability::Async);
        if changes_mode && tolerance != 0 && merged["lease_ms"] == current.lease_ms {
            merged["lease_ms"] = Value::Null;
        }
        merged[STALL_TOLERANCE] = tolerance;
    }
    let settings = parse(&merged)?.for_engine(engine);
    settings.check_new().map_err(ActError::Invalid)?;
    Ok(settings)
}

/// Parses the settings. Serde's type errors name no field, so the field is found by parsing each one alone.
fn parse(merged: &Value) -> Result<InitialSettings, ActError> {
    let parse = |value: Value| serde_json::from_value::<InitialSettings>(value).map_err(|error| InitialSettings::explain(&error));
    parse(merged.clone()).map_err(|error| {
        let mut fields = merged.as_object().into_iter().flatten();
        let culprit = fields.find(|(name, value)| parse(json!({ *name: value })).is_err_and(|own| own == error));
        ActError::Invalid(match culprit {
            Some((name, _)) if !error.contains(name.as_str()) => format!("{name}: {error}"),
            _ => error,
        })
    })
}

/// The stall tolerance after the change. It becomes 0 (off) if a client that predates this setting changes the lease.
fn new_stall_tolerance(body: &Value, current: &Settings) -> Value {
    let new_lease = body["lease_ms"].as_u64().filter(|ms| *ms != current.lease_ms);
    let is_too_short = new_lease.is_some_and(|ms| u128::from(ms) < current.quorum_timeout().as_millis());
    // An older client may send back the whole document, with the tolerance unchanged.
    let is_whole_document = DERIVED_TIMINGS.iter().all(|name| body.get(name).is_some());
    match body.get(STALL_TOLERANCE) {
        None if new_lease.is_some() => json!(0),
        None => json!(current.stall_tolerance_ms),
        Some(Value::Null) => json!(DEFAULT_STALL_TOLERANCE_MS),
        Some(echoed) if *echoed == current.stall_tolerance_ms && is_too_short && is_whole_document => json!(0),
        Some(given) => given.clone(),
    }
}

fn clear_derived_timings(settings: &mut Value) {
    DERIVED_TIMINGS.into_iter().for_each(|name| settings[name] = Value::Null);
}

/// The settings as `/config` shows them, including the fields that the stored form omits for older agents. A stall tolerance of 0
/// stays hidden, because older archivers and `regentctl doctor` reject unknown settings.
pub(crate) fn to_json(settings: &Settings) -> Value {
    let mut document = json!(settings);
    document["acknowledge"] = json!(settings.acknowledge);
    document["change_data_capture"] = json!(settings.change_data_capture);
    document["max_backlog_ms"] = json!(settings.max_backlog_ms);
    document
}

fn merge_patch(merged: &mut Value, patch: Value, defaults: &Value) {
    match (merged, patch) {
        (Value::Object(fields), Value::Object(patches)) => {
            for (name, patch) in patches {
                let default = &defaults[&name];
                merge_patch(fields.entry(name).or_insert(Value::Null), patch, default);
            }
        }
        (merged, Value::Null) => *merged = defaults.clone(),
        (merged, patch) => *merged = patch,
    }
}

#[cfg(test)]
mod tests {
    use regent_core::settings::Acknowledge;

    use super::*;

    fn settings_with_tolerance(ms: u64) -> Settings {
        Settings::default().with_stall_tolerance(ms)
    }

    fn patched(current: &Settings, body: Value) -> Settings {
        apply(body, current, EngineKind::Postgres, true).expect("valid settings")
    }

    #[test]
    fn changing_the_stall_tolerance_recomputes_all_timings() {
        assert_eq!(patched(&Settings::with_lease(9000), json!({ STALL_TOLERANCE: 8000 })), settings_with_tolerance(8000));
        assert_eq!(patched(&settings_with_tolerance(8000), json!({ STALL_TOLERANCE: null })), settings_with_tolerance(5000));
        assert_eq!(patched(&settings_with_tolerance(8000), json!({ STALL_TOLERANCE: 0 })), Settings::default());
    }

    #[test]
    fn resetting_the_stall_tolerance_resets_an_overridden_lease() {
        let tuned = patched(&settings_with_tolerance(5000), json!({ STALL_TOLERANCE: 5000, "lease_ms": 20_000 }));
        assert_eq!(patched(&tuned, json!({ STALL_TOLERANCE: null })), settings_with_tolerance(5000));
    }

    #[test]
    fn timings_from_a_client_that_predates_stall_tolerance_are_applied() {
        assert_eq!(patched(&settings_with_tolerance(5000), json!({ "lease_ms": 1000 })), Settings::fast());
        let mut edited = to_json(&settings_with_tolerance(5000));
        merge_patch(&mut edited, json!(Settings::fast()), &Value::Null);
        for (body, expected) in [(edited, Settings::fast()), (json!({}), settings_with_tolerance(5000))] {
            assert_eq!(
                apply(body, &settings_with_tolerance(5000), EngineKind::Postgres, false).expect("valid settings"),
                expected
            );
        }
    }

    #[test]
    fn lease_too_short_for_an_explicit_stall_tolerance_is_refused() {
        let patch = json!({ STALL_TOLERANCE: 5000, "lease_ms": 4000 });
        let error = apply(patch, &settings_with_tolerance(5000), EngineKind::Mysql, true).expect_err("too short");
        assert!(error.to_string().contains("too short"), "{error}");
    }

    #[test]
    fn changing_durability_recomputes_only_the_lease() {
        let tuned = patched(&settings_with_tolerance(5000), json!({ "health_budget_ms": 9000 }));
        let async_mode = patched(&tuned, json!({ "durability": "async" }));
        assert_eq!((async_mode.lease_ms, async_mode.health_budget_ms), (7000, 9000));
        assert_eq!(patched(&async_mode, json!({ "durability": "sync" })), tuned);
    }

    #[test]
    fn patch_changes_only_given_keys_and_null_restores_the_default() {
        let current = Settings { required_acks: 2, ..Settings::default() };
        let patch = json!({ "failover": { "max_lag": 7 }, "durability": "strict" });
        let patched = apply(patch, &current, EngineKind::Mysql, true).expect("valid settings");
        assert_eq!((patched.required_acks, patched.failover.max_lag), (2, 7));
        let restored = apply(json!({ "required_acks": null }), &patched, EngineKind::Mysql, true).expect("valid settings");
        assert_eq!((restored.required_acks, restored.failover.max_lag), (0, 7));
        let put = apply(json!({ "required_acks": 1 }), &patched, EngineKind::Mysql, false).expect("valid settings");
        assert_eq!((put.required_acks, put.failover.max_lag), (1, Settings::default().failover.max_lag));
    }

    #[test]
    fn acknowledge_setting_changes_only_when_set_explicitly() {
        let disk = Settings::default();
        let acknowledge = |body: Value, current: &Settings, engine, merge| {
            to_json(&apply(body, current, engine, merge).expect("valid settings"))["acknowledge"].clone()
        };
        assert_eq!(acknowledge(json!({ "required_acks": 1 }), &disk, EngineKind::Mysql, true), "disk");
        assert_eq!(acknowledge(json!({ "required_acks": 1 }), &disk, EngineKind::Mysql, false), "disk");
        assert_eq!(
            acknowledge(json!({ "acknowledge": null }), &disk, EngineKind::Mysql, true),
            "memory",
            "null resets to the default"
        );
        assert_eq!(acknowledge(json!({ "acknowledge": null }), &disk, EngineKind::Postgres, true), "disk");
        let memory = Settings { acknowledge: Acknowledge::Memory, ..disk };
        assert_eq!(acknowledge(json!({ "acknowledge": "disk" }), &memory, EngineKind::Mariadb, true), "disk");
        assert_eq!(acknowledge(json!({}), &memory, EngineKind::Mariadb, false), "memory");
    }

    #[test]
    fn a_value_of_the_wrong_type_is_reported_with_its_key() {
        for key in [STALL_TOLERANCE, "required_acks", "durability"] {
            let error = apply(json!({ key: "5s" }), &settings_with_tolerance(5000), EngineKind::Mysql, true)
                .expect_err("apply a value of the wrong type");
            assert!(error.to_string().starts_with(key), "{error}");
            assert!(!["u32", "u64"].iter().any(|name| error.to_string().contains(name)), "{error}");
        }
    }

    #[test]
    fn unknown_and_unsafe_settings_are_refused() {
        let unknown = apply(json!({ "leese_ms": 1 }), &Settings::default(), EngineKind::Mysql, true).expect_err("unknown");
        assert!(unknown.to_string().contains("leese_ms"), "{unknown}");
        let patch = json!({ "stop_budget_ms": 2900 });
        let unsafe_lease = apply(patch, &Settings::default(), EngineKind::Mysql, true).expect_err("unsafe");
        assert!(unsafe_lease.to_string().contains("stop_budget 2900"), "{unsafe_lease}");
    }
}
