//! Exports the conditions of each `Database` to Prometheus.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use kube::ResourceExt;
use prometheus::{Encoder, IntGaugeVec, Opts, Registry, TextEncoder};

use super::kind::{Condition, Database};
pub use crate::compat::database_metrics::*;

/// Entries older than this are dropped. Every database is reconciled each minute, so an old entry belongs to a database that was
/// deleted or is now handled by another process.
const ENTRY_TTL: Duration = Duration::from_secs(300);

/// Metrics of the databases that this process has reconciled recently.
#[derive(Debug, Default)]
pub struct DatabaseMetrics {
    entries: Mutex<ConditionsByDatabase>,
}

/// By namespace and name: the time of the last reconcile, and the conditions.
type ConditionsByDatabase = BTreeMap<(String, String), (Instant, Vec<Condition>)>;

impl DatabaseMetrics {
    /// Records the conditions in the database's status.
    pub fn record(&self, database: &Database) {
        let key = (database.namespace().unwrap_or_default(), database.name_any());
        let conditions = database.status.as_ref().map(|status| status.conditions.clone()).unwrap_or_default();
        if let Ok(mut entries) = self.entries.lock() {
            match database.metadata.deletion_timestamp {
                Some(_) => drop(entries.remove(&key)),
                None => drop(entries.insert(key, (Instant::now(), conditions))),
            }
        }
    }

    /// The text that Prometheus scrapes.
    pub fn encode(&self) -> Result<Vec<u8>, prometheus::Error> {
        let help = "1 while a condition of a Database is true; the reason says why it is not.";
        let labels = ["namespace", "database", "condition", "reason"];
        let conditions = IntGaugeVec::new(Opts::new("regent_database_condition", help), &labels)?;
        if let Ok(mut entries) = self.entries.lock() {
            entries.retain(|_, (recorded_at, _)| recorded_at.elapsed() < ENTRY_TTL);
            for ((namespace, name), (_, recorded)) in &*entries {
                for condition in recorded {
                    let labels = [namespace.as_str(), name.as_str(), condition.type_.as_str(), condition.reason.as_str()];
                    conditions.with_label_values(&labels).set(i64::from(condition.status == "True"));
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
    fn conditions_are_exported_with_their_reason_until_the_database_is_deleted() {
        let metrics = DatabaseMetrics::default();
        let mut shop = Database::new("shop", serde_json::from_value(json!({ "engine": "mysql" })).unwrap());
        shop.metadata.namespace = Some("prod".to_owned());
        let settled = Condition {
            type_: "Settled".to_owned(),
            status: "False".to_owned(),
            reason: "RollingOut".to_owned(),
            ..Condition::default()
        };
        shop.status = Some(DatabaseStatus { conditions: vec![settled], ..DatabaseStatus::default() });
        let scrape = || String::from_utf8(metrics.encode().unwrap()).unwrap();
        metrics.record(&shop);
        let line = r#"regent_database_condition{condition="Settled",database="shop",namespace="prod",reason="RollingOut"} 0"#;
        assert!(scrape().contains(line), "{}", scrape());
        shop.metadata.deletion_timestamp = Some(serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap());
        metrics.record(&shop);
        assert!(!scrape().contains("shop"));
    }
}
