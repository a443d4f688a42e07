//! Reads and shows the cluster settings of `/config`.

use regent_core::settings::{DEFAULT_STALL_TOLERANCE_MS, DERIVED_TIMINGS, Durability, FirstSettings};
use regent_core::{EngineKind, Settings};
use serde_json::{Value, json};

use crate::ActError;

const TOLERANCE: &str = "stall_tolerance_ms";

/// Settings after `body` was laid over the current ones (`merge`: PATCH, null stands for the default) or over the defaults (PUT).
/// Who writes the whole and leaves `acknowledge` out may not know it: it stays as it is.
pub(crate) fn settings(body: Value, current: &Settings, engine: EngineKind, merge: bool) -> Result<Settings, ActError> {
    let tolerance = tolerance(&body, current);
    let mut defaults = json!(Settings::default());
    if tolerance != 0 {
        derive_timings(&mut defaults);
    }
    let mut whole = if merge { json!(current) } else { defaults.clone() };
    if tolerance != current.stall_tolerance_ms {
        derive_timings(&mut whole);
    }
    whole["acknowledge"] = json!(current.acknowledge);
    lay_over(&mut whole, body, &defaults);
    if whole.is_object() {
        let changes_mode = (whole["durability"] == "async") != (current.durability == Durability::Async);
        if changes_mode && tolerance != 0 && whole["lease_ms"] == current.lease_ms {
            whole["lease_ms"] = Value::Null;
        }
        whole[TOLERANCE] = tolerance;
    }
    let settings = parse(&whole)?.of(engine);
    settings.check().map_err(|unsafe_settings| ActError::Invalid(unsafe_settings.to_string()))?;
    Ok(settings)
}

/// Serde does not say which field has the wrong type. It is the one that fails in the same way on its own.
fn parse(whole: &Value) -> Result<FirstSettings, ActError> {
    let parse = |value: Value| serde_json::from_value::<FirstSettings>(value).map_err(|error| error.to_string());
    parse(whole.clone()).map_err(|error| {
        let mut fields = whole.as_object().into_iter().flatten();
        let culprit = fields.find(|(name, value)| parse(json!({ *name: value })).is_err_and(|own| own == error));
        ActError::Invalid(match culprit {
            Some((name, _)) if !error.contains(name.as_str()) => format!("{name}: {error}"),
            _ => error,
        })
    })
}

/// The stall tolerance after the change. A client that sets another lease without regard to the tolerance turns it off.
fn tolerance(body: &Value, current: &Settings) -> Value {
    let new_lease = body["lease_ms"].as_u64().filter(|ms| *ms != current.lease_ms);
    let is_too_short = new_lease.is_some_and(|ms| u128::from(ms) < current.quorum_timeout().as_millis());
    // Such a client may send back the whole document, with the tolerance as it found it.
    let is_whole = DERIVED_TIMINGS.iter().all(|name| body.get(name).is_some());
    match body.get(TOLERANCE) {
        None if new_lease.is_some() => json!(0),
        None => json!(current.stall_tolerance_ms),
        Some(Value::Null) => json!(DEFAULT_STALL_TOLERANCE_MS),
        Some(echoed) if *echoed == current.stall_tolerance_ms && is_too_short && is_whole => json!(0),
        Some(given) => given.clone(),
    }
}

fn derive_timings(settings: &mut Value) {
    DERIVED_TIMINGS.into_iter().for_each(|name| settings[name] = Value::Null);
}

/// Settings as people see them: with what is not written where older agents read.
/// A tolerance of 0 stays hidden, because older archivers and `regentctl doctor` reject unknown settings.
pub(crate) fn shown(settings: &Settings) -> Value {
    let mut shown = json!(settings);
    shown["acknowledge"] = json!(settings.acknowledge);
    shown["change_data_capture"] = json!(settings.change_data_capture);
    shown["max_backlog_ms"] = json!(settings.max_backlog_ms);
    shown
}

fn lay_over(whole: &mut Value, patch: Value, defaults: &Value) {
    match (whole, patch) {
        (Value::Object(fields), Value::Object(patches)) => {
            for (name, patch) in patches {
                let default = &defaults[&name];
                lay_over(fields.entry(name).or_insert(Value::Null), patch, default);
            }
        }
        (whole, Value::Null) => *whole = defaults.clone(),
        (whole, patch) => *whole = patch,
    }
}

#[cfg(test)]
mod tests {
    use regent_core::settings::Acknowledge;

    use super::*;

    fn tolerant(ms: u64) -> Settings {
        Settings::default().with_stall_tolerance(ms)
    }

    fn patched(current: &Settings, body: Value) -> Settings {
        settings(body, current, EngineKind::Postgres, true).expect("valid settings")
    }

    #[test]
    fn the_tolerance_alone_changes_all_timings_both_ways() {
        assert_eq!(patched(&Settings::with_lease(9000), json!({ TOLERANCE: 8000 })), tolerant(8000));
        assert_eq!(patched(&tolerant(8000), json!({ TOLERANCE: null })), tolerant(5000));
        assert_eq!(patched(&tolerant(8000), json!({ TOLERANCE: 0 })), Settings::default());
    }

    #[test]
    fn a_client_that_predates_the_tolerance_gets_what_it_asks_for() {
        assert_eq!(patched(&tolerant(5000), json!({ "lease_ms": 1000 })), Settings::fast());
        let mut edited = shown(&tolerant(5000));
        lay_over(&mut edited, json!(Settings::fast()), &Value::Null);
        for (body, expected) in [(edited, Settings::fast()), (json!({}), tolerant(5000))] {
            assert_eq!(settings(body, &tolerant(5000), EngineKind::Postgres, false).expect("valid settings"), expected);
        }
    }

    #[test]
    fn a_lease_that_is_too_short_for_the_named_tolerance_is_refused() {
        let patch = json!({ TOLERANCE: 5000, "lease_ms": 4000 });
        let error = settings(patch, &tolerant(5000), EngineKind::Mysql, true).expect_err("too short");
        assert!(error.to_string().contains("too short"), "{error}");
    }

    #[test]
    fn the_lease_follows_the_durability_and_other_timings_stay() {
        let tuned = patched(&tolerant(5000), json!({ "health_budget_ms": 9000 }));
        let unsynchronised = patched(&tuned, json!({ "durability": "async" }));
        assert_eq!((unsynchronised.lease_ms, unsynchronised.health_budget_ms), (7000, 9000));
        assert_eq!(patched(&unsynchronised, json!({ "durability": "sync" })), tuned);
    }

    #[test]
    fn a_patch_changes_what_it_names_and_null_restores_the_default() {
        let current = Settings { required_acks: 2, ..Settings::default() };
        let patch = json!({ "failover": { "max_lag": 7 }, "durability": "strict" });
        let patched = settings(patch, &current, EngineKind::Mysql, true).expect("safe");
        assert_eq!((patched.required_acks, patched.failover.max_lag), (2, 7));
        let restored = settings(json!({ "required_acks": null }), &patched, EngineKind::Mysql, true).expect("safe");
        assert_eq!((restored.required_acks, restored.failover.max_lag), (0, 7));
        let put = settings(json!({ "required_acks": 1 }), &patched, EngineKind::Mysql, false).expect("safe");
        assert_eq!((put.required_acks, put.failover.max_lag), (1, Settings::default().failover.max_lag));
    }

    #[test]
    fn what_an_acknowledgement_says_changes_only_where_it_is_named() {
        let disk = Settings::default();
        let acknowledge = |body: Value, current: &Settings, engine, merge| {
            shown(&settings(body, current, engine, merge).expect("safe"))["acknowledge"].clone()
        };
        assert_eq!(acknowledge(json!({ "required_acks": 1 }), &disk, EngineKind::Mysql, true), "disk");
        assert_eq!(acknowledge(json!({ "required_acks": 1 }), &disk, EngineKind::Mysql, false), "disk");
        assert_eq!(acknowledge(json!({ "acknowledge": null }), &disk, EngineKind::Mysql, true), "memory", "the default");
        assert_eq!(acknowledge(json!({ "acknowledge": null }), &disk, EngineKind::Postgres, true), "disk");
        let memory = Settings { acknowledge: Acknowledge::Memory, ..disk };
        assert_eq!(acknowledge(json!({ "acknowledge": "disk" }), &memory, EngineKind::Mariadb, true), "disk");
        assert_eq!(acknowledge(json!({}), &memory, EngineKind::Mariadb, false), "memory");
    }

    #[test]
    fn a_value_of_the_wrong_type_is_reported_with_its_key() {
        for key in [TOLERANCE, "required_acks", "durability"] {
            let error = settings(json!({ key: "5s" }), &tolerant(5000), EngineKind::Mysql, true).expect_err("a wrong type");
            assert!(error.to_string().starts_with(key), "{error}");
        }
    }

    #[test]
    fn unknown_and_unsafe_settings_are_refused() {
        let unknown = settings(json!({ "leese_ms": 1 }), &Settings::default(), EngineKind::Mysql, true).expect_err("unknown");
        assert!(unknown.to_string().contains("leese_ms"), "{unknown}");
        let patch = json!({ "stop_budget_ms": 2900 });
        let unsafe_lease = settings(patch, &Settings::default(), EngineKind::Mysql, true).expect_err("unsafe");
        assert!(unsafe_lease.to_string().contains("stop_budget 2900"), "{unsafe_lease}");
    }
}
