//! Exports the conditions of each `Database` to Prometheus.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use kube::ResourceExt;
use prometheus::{Encoder, IntGaugeVec, Opts, Registry, TextEncoder};

use super::kind::{Condition, Database};

/// Each database is looked at once a minute at least: one that was not is gone, or somebody else sees to it.
const GONE: Duration = Duration::from_secs(300);

/// Figures of all databases that this process has looked at lately.
#[derive(Debug, Default)]
pub struct Figures {
    seen: Mutex<Conditions>,
}

/// By namespace and name: when it was looked at, and what was found.
type Conditions = BTreeMap<(String, String), (Instant, Vec<Condition>)>;

// === impl Figures ===

impl Figures {
    /// Takes what the object says of itself.
    pub fn note(&self, database: &Database) {
        let key = (database.namespace().unwrap_or_default(), database.name_any());
        let conditions = database.status.as_ref().map(|status| status.conditions.clone()).unwrap_or_default();
        if let Ok(mut seen) = self.seen.lock() {
            match database.metadata.deletion_timestamp {
                Some(_) => drop(seen.remove(&key)),
                None => drop(seen.insert(key, (Instant::now(), conditions))),
            }
        }
    }

    /// The text that Prometheus scrapes.
    ///
    /// # Errors
    /// When a figure cannot be written as text: a defect.
    pub fn encode(&self) -> Result<Vec<u8>, prometheus::Error> {
        let help = "1 while a condition of a Database is true; the reason says why it is not.";
        let labels = ["namespace", "database", "condition", "reason"];
        let conditions = IntGaugeVec::new(Opts::new("regent_database_condition", help), &labels)?;
        if let Ok(mut seen) = self.seen.lock() {
            seen.retain(|_, (at, _)| at.elapsed() < GONE);
            for ((namespace, name), (_, known)) in &*seen {
                for one in known {
                    let labels = [namespace.as_str(), name.as_str(), one.type_.as_str(), one.reason.as_str()];
                    conditions.with_label_values(&labels).set(i64::from(one.status == "True"));
                }
            }
        }
        let registry = Registry::new();
        registry.register(Box::new(conditions))?;
        let mut text = Vec::new();
        TextEncoder::new().encode(&registry.gather(), &mut text)?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::database::kind::DatabaseStatus;

    #[test]
    fn each_condition_is_told_with_its_reason_until_the_database_ends() {
        let figures = Figures::default();
        let mut shop = Database::new("shop", serde_json::from_value(json!({ "engine": "mysql" })).unwrap());
        shop.metadata.namespace = Some("prod".to_owned());
        let settled = Condition {
            type_: "Settled".to_owned(),
            status: "False".to_owned(),
            reason: "RollingOut".to_owned(),
            ..Condition::default()
        };
        shop.status = Some(DatabaseStatus { conditions: vec![settled], ..DatabaseStatus::default() });
        let told = || String::from_utf8(figures.encode().unwrap()).unwrap();
        figures.note(&shop);
        let line = r#"regent_database_condition{condition="Settled",database="shop",namespace="prod",reason="RollingOut"} 0"#;
        assert!(told().contains(line), "{}", told());
        shop.metadata.deletion_timestamp = Some(serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap());
        figures.note(&shop);
        assert!(!told().contains("shop"));
    }
}
