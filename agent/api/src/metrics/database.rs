//! The database server's own counters. Unknown values are absent, never zero.

use prometheus::{Error, GaugeVec, IntCounter, Registry};
use regent_core::counts::ServerCounters;
use regent_core::view::{MemberView, VolumeView};

use super::register::{counter, gauges, mirror_counter};

/// Statistics of the database server and its data volume.
#[derive(Clone, Debug)]
pub struct DatabaseMetrics {
    connections: GaugeVec,
    connections_max: GaugeVec,
    transactions: IntCounter,
    oldest_transaction: GaugeVec,
    longest_statement: GaugeVec,
    waiting_sessions: GaugeVec,
    cache_hits: IntCounter,
    cache_misses: IntCounter,
    temp_files: IntCounter,
    xid_age: GaugeVec,
    size: GaugeVec,
    volume_size: GaugeVec,
    volume_free: GaugeVec,
}

impl DatabaseMetrics {
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let optional = |name: &str, help: &str| gauges(registry, name, help, &[]);
        let total = |name: &str, help: &str| counter(registry, name, help);
        Ok(Self {
            connections: optional("regent_db_connections", "Client sessions on the server.")?,
            connections_max: optional("regent_db_connections_max", "Maximum number of sessions.")?,
            transactions: total("regent_db_transactions_total", "Transactions that have ended.")?,
            oldest_transaction: optional("regent_db_oldest_transaction_seconds", "Age of the oldest open transaction.")?,
            longest_statement: optional("regent_db_longest_statement_seconds", "Duration of the longest running statement.")?,
            waiting_sessions: optional("regent_db_waiting_sessions", "Sessions that wait for a lock.")?,
            cache_hits: total("regent_db_cache_hits_total", "Pages that were found in the server's cache.")?,
            cache_misses: total("regent_db_cache_misses_total", "Pages that were not found in the server's cache.")?,
            temp_files: total("regent_db_temporary_files_total", "Temporary files or tables that were written to disk.")?,
            xid_age: optional("regent_db_transaction_id_age", "PostgreSQL: transactions since the oldest row was frozen.")?,
            size: gauges(registry, "regent_db_size_bytes", "Size of a database on disk.", &["database"])?,
            volume_size: optional("regent_volume_size_bytes", "Size of the volume with the data.")?,
            volume_free: optional("regent_volume_free_bytes", "Free space on the data volume.")?,
        })
    }

    /// Updates the metrics from a sample of the server's counters. `counts` is `None` if the server does not respond.
    pub fn update(&self, counts: Option<&ServerCounters>) {
        let float = |value: Option<u64>| value.map(|value| value as f64);
        set(&self.connections, float(counts.and_then(|counts| counts.connections)));
        set(&self.connections_max, float(counts.and_then(|counts| counts.connections_max)));
        set(&self.oldest_transaction, counts.and_then(|counts| counts.oldest_transaction_s));
        set(&self.longest_statement, counts.and_then(|counts| counts.longest_statement_s));
        set(&self.waiting_sessions, float(counts.and_then(|counts| counts.waiting)));
        set(&self.xid_age, float(counts.and_then(|counts| counts.id_age)));
        let Some(counts) = counts else { return };
        mirror_counter(&self.transactions, counts.transactions);
        mirror_counter(&self.cache_hits, counts.cache_hits);
        mirror_counter(&self.cache_misses, counts.cache_misses);
        mirror_counter(&self.temp_files, counts.temporary);
        // Keep the previous database sizes if this sample has none.
        if !counts.databases.is_empty() {
            self.size.reset();
            counts.databases.iter().for_each(|(name, bytes)| self.size.with_label_values(&[name]).set(*bytes as f64));
        }
    }

    /// Updates the volume gauges.
    pub fn observe(&self, member: &MemberView) {
        let volume = |field: fn(&VolumeView) -> u64| member.volume.as_ref().map(|volume| field(volume) as f64);
        set(&self.volume_size, volume(|volume| volume.size_bytes));
        set(&self.volume_free, volume(|volume| volume.free_bytes));
    }
}

fn set(gauge: &GaugeVec, value: Option<f64>) {
    match value {
        Some(value) => gauge.with_label_values::<&str>(&[]).set(value),
        None => gauge.reset(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_reset_on_server_restart_and_gauges_are_omitted_while_it_is_unreachable() {
        let metrics = DatabaseMetrics::register(&Registry::new()).expect("registered");
        let sample = |transactions: u64| ServerCounters {
            connections: Some(3),
            transactions: Some(transactions),
            ..ServerCounters::default()
        };
        for transactions in [10, 25, 4] {
            metrics.update(Some(&sample(transactions)));
            assert_eq!(metrics.transactions.get(), transactions);
        }
        metrics.update(None);
        assert_eq!(metrics.transactions.get(), 4);
        let families = prometheus::core::Collector::collect(&metrics.connections);
        assert!(families.iter().all(|family| family.get_metric().is_empty()));
    }
}
