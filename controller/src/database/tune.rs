//! Database parameters derived from memory, CPU and volume size.
//!
//! Only parameters whose defaults are too small are set. A PostgreSQL standby needs as many connections and workers as its
//! primary: its agent ensures that during a rollout, and the old values stay when memory is reduced.

mod buffer_pool;

use std::collections::BTreeMap;

use super::kind::{DatabaseSpec, Engine};
pub use crate::compat::database_tune::*;
use crate::inject::parse_bytes;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// The database parameters of the pods, each with the spec field that it comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tuned {
    pub values: BTreeMap<String, String>,
    /// Each parameter's value and origin, as text for the status.
    pub told: BTreeMap<String, String>,
}

/// The CPU and parameters of the existing servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CurrentTuning {
    pub cpu: String,
    pub settings: BTreeMap<String, String>,
}

impl Tuned {
    /// Derives the parameters; `spec.settings` override them. `storage` is the initial volume size, so that an expansion restarts
    /// no server. If the `current` parameters are what an older controller derived from the same spec, they are kept. So a
    /// controller upgrade restarts no server either.
    #[must_use]
    pub fn of(spec: &DatabaseSpec, storage: &str, current: Option<&CurrentTuning>) -> Self {
        let memory = parse_bytes(&spec.memory).unwrap_or(2 * GIB);
        let mut params = size_params(spec.engine, memory, parse_bytes(storage).unwrap_or(10 * GIB));
        let matches_current = |tuned: &Self| {
            current.is_some_and(|current| current.settings == tuned.values && parse_cores(&current.cpu) == parse_cores(&spec.cpu))
        };
        let basic = Self::with_overrides(spec, &params);
        params.extend(
            concurrency_params(spec.engine, memory, parse_cores(&spec.cpu))
                .into_iter()
                .map(|(name, value, origin)| (name, value.to_string(), origin)),
        );
        let mut tuned = Self::with_overrides(spec, &params);
        if let Some(earlier) = [&basic, &tuned].into_iter().find(|earlier| matches_current(earlier)) {
            return earlier.clone();
        }
        if spec.engine == Engine::Mysql {
            for (name, value) in buffer_pool::mysql_settings(memory, &spec.settings, current) {
                tuned.set(name, value.to_string(), "memory");
            }
        }
        tuned
    }

    fn with_overrides(spec: &DatabaseSpec, derived: &[(&'static str, String, &'static str)]) -> Self {
        let mut tuned = Self::default();
        for (name, value, origin) in derived {
            tuned.set(name, value.clone(), origin);
        }
        for (name, value) in &spec.settings {
            // Normalized as the server does, so that two spellings do not set a parameter twice.
            let normalized = name.to_ascii_lowercase().replace('-', "_");
            tuned.set(if spec.engine == Engine::Postgres { name } else { &normalized }, value.clone(), "settings");
        }
        tuned
    }

    fn set(&mut self, name: &str, value: String, origin: &str) {
        self.told.insert(name.to_owned(), format!("{value} (from {origin})"));
        self.values.insert(name.to_owned(), value);
    }
}

fn size_params(engine: Engine, memory: u64, storage: u64) -> Vec<(&'static str, String, &'static str)> {
    // The WAL or redo log is for crash recovery. More than a tenth of the volume has no benefit.
    let log_mib = (storage / 10).clamp(GIB / 2, 8 * GIB) / MIB;
    // Cap the log to leave space for data on a small volume. A new MySQL member has two redo logs while it clones.
    let cap_mib = (storage / 8 / MIB).max(32);
    if engine == Engine::Postgres {
        let mib = |bytes: u64| format!("{}MB", bytes / MIB);
        return vec![
            ("shared_buffers", mib(memory / 4), "memory"),
            ("effective_cache_size", mib(memory / 4 * 3), "memory"),
            ("maintenance_work_mem", mib((memory / 16).clamp(64 * MIB, 2 * GIB)), "memory"),
            ("max_wal_size", format!("{}MB", log_mib.max(1024).min(cap_mib * 2)), "storage"),
        ];
    }
    let pool = buffer_pool::budget(memory);
    let capacity = if engine == Engine::Mysql { "innodb_redo_log_capacity" } else { "innodb_log_file_size" };
    vec![
        ("innodb_buffer_pool_size", (pool / MIB * MIB).to_string(), "memory"),
        (capacity, (log_mib.min(cap_mib).min((pool / MIB).max(128)) * MIB).to_string(), "storage"),
    ]
}

/// Parses a CPU quantity ("2", "1.5", "500m") into whole cores, rounding down.
fn parse_cores(text: &str) -> u64 {
    let milli = text.strip_suffix('m').and_then(|milli| milli.parse::<u64>().ok());
    let whole = text.split_once('.').map_or(text, |(whole, _)| whole);
    milli.map_or_else(|| whole.parse().unwrap_or(1), |milli| milli / 1000)
}

/// As many connections as the memory outside the caches allows, and one worker per core.
fn concurrency_params(engine: Engine, memory: u64, cores: u64) -> Vec<(&'static str, u64, &'static str)> {
    let (per_conn, default, max) = if engine == Engine::Postgres { (20 * MIB, 100, 2000) } else { (12 * MIB, 200, 4000) };
    let connections = (memory / per_conn / 100 * 100).min(max);
    let mut params = Vec::new();
    params.extend((connections > default).then_some(("max_connections", connections, "memory")));
    let (workers, default_workers) = match engine {
        Engine::Postgres => (["max_worker_processes", "max_parallel_workers"], 8),
        Engine::Mysql | Engine::Mariadb => (["innodb_read_io_threads", "innodb_write_io_threads"], 4),
    };
    if cores > default_workers {
        params.extend(workers.map(|name| (name, cores.min(64), "cpu")));
    }
    params
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn tuned(spec: serde_json::Value) -> Tuned {
        Tuned::of(&serde_json::from_value(spec).unwrap(), "10Gi", None)
    }

    #[test]
    fn cache_sizes_follow_memory_and_leave_headroom_for_connections() {
        let pool = |memory: &str| {
            let tuned = tuned(json!({ "engine": "mysql", "memory": memory }));
            tuned.values["innodb_buffer_pool_size"].parse::<u64>().unwrap() / MIB
        };
        assert_eq!(["512Mi", "1Gi", "2Gi", "16Gi"].map(pool), [128, 512, 1536, 12288]);
        let postgres = tuned(json!({ "engine": "postgres" }));
        assert_eq!((postgres.values["shared_buffers"].as_str(), postgres.values["max_wal_size"].as_str()), ("512MB", "1024MB"));
    }

    /// MySQL 9.7 rounds 1536 MiB in 8 instances up to 2048 MiB, and 700 MiB in one instance up to 768 MiB.
    #[test]
    fn mysql_buffer_pool_size_needs_no_rounding() {
        for (memory, settings, mib, instances) in [
            ("2Gi", json!({}), 1536, "1"),
            ("1212Mi", json!({}), 640, "1"),
            ("7Gi", json!({}), 5376, "2"),
            ("30Gi", json!({}), 22528, "8"),
            ("2Gi", json!({ "innodb-buffer-pool-instances": "8" }), 1024, "8"),
            ("2Gi", json!({ "innodb_buffer_pool_chunk_size": "1G" }), 1024, "1"),
        ] {
            let values = tuned(json!({ "engine": "mysql", "memory": memory, "settings": settings })).values;
            assert_eq!(values["innodb_buffer_pool_size"], (mib * MIB).to_string(), "{memory} {settings}");
            assert_eq!(values["innodb_buffer_pool_instances"], instances, "{memory} {settings}");
        }
    }

    #[test]
    fn a_running_mysql_keeps_the_larger_pool_of_an_earlier_release() {
        let spec = json!({ "engine": "mysql", "cpu": "1", "memory": "1Gi" });
        let mut settings = tuned(spec.clone()).values;
        settings.insert("innodb_buffer_pool_size".to_owned(), (640 * MIB).to_string());
        let current = CurrentTuning { cpu: "1".to_owned(), settings };
        assert_eq!(Tuned::of(&serde_json::from_value(spec).unwrap(), "10Gi", Some(&current)).values, current.settings);
    }

    #[test]
    fn a_controller_upgrade_does_not_restart_mysql_to_resize_its_buffer_pool() {
        let spec = json!({ "engine": "mysql", "cpu": "1", "memory": "16Gi" });
        let mut settings = tuned(spec.clone()).values;
        settings.remove("innodb_buffer_pool_instances");
        let current = CurrentTuning { cpu: "1".to_owned(), settings };
        assert_eq!(Tuned::of(&serde_json::from_value(spec).unwrap(), "10Gi", Some(&current)).values, current.settings);
    }

    #[test]
    fn large_servers_get_more_connections_and_workers_and_small_ones_keep_their_defaults() {
        let limits = |engine: &str, memory: &str, cpu: &str| {
            let values = tuned(json!({ "engine": engine, "memory": memory, "cpu": cpu })).values;
            let value = |name: &str| values.get(name).cloned().unwrap_or_default();
            (value("max_connections"), value("max_parallel_workers") + &value("innodb_write_io_threads"))
        };
        for (engine, memory, cpu, connections, workers) in [
            ("postgres", "2Gi", "1", "", ""),
            ("postgres", "16Gi", "12", "800", "12"),
            ("postgres", "512Gi", "8.5", "2000", ""),
            ("mysql", "2Gi", "500m", "", ""),
            ("mariadb", "16Gi", "9000m", "1300", "9"),
        ] {
            let expected = (connections.to_owned(), workers.to_owned());
            assert_eq!(limits(engine, memory, cpu), expected, "{engine} {memory} {cpu}");
        }
    }

    #[test]
    fn running_servers_get_concurrency_params_only_with_the_next_spec_change() {
        let tune = |cpu: &str, memory: &str, settings: serde_json::Value, current: Option<&CurrentTuning>| {
            let spec = json!({ "engine": "postgres", "cpu": cpu, "memory": memory, "settings": settings });
            Tuned::of(&serde_json::from_value(spec).unwrap(), "10Gi", current).values
        };
        let new = tune("2", "16Gi", json!({}), None);
        let mut settings = new.clone();
        assert_eq!(settings.remove("max_connections").as_deref(), Some("800"));
        let old = CurrentTuning { cpu: "2".to_owned(), settings: settings.clone() };
        assert_eq!(tune("2000m", "16Gi", json!({}), Some(&old)), settings, "a newer controller restarts nothing");
        for (cpu, memory, settings) in
            [("4", "16Gi", json!({})), ("2", "8Gi", json!({})), ("2", "16Gi", json!({ "work_mem": "8MB" }))]
        {
            assert!(tune(cpu, memory, settings.clone(), Some(&old)).contains_key("max_connections"), "{cpu} {memory} {settings}");
        }
        assert_eq!(
            tune("2", "16Gi", json!({}), Some(&CurrentTuning { settings: new.clone(), ..old })),
            new,
            "existing values are kept"
        );
    }

    #[test]
    fn user_settings_win_and_each_value_reports_its_origin() {
        let spec = json!({ "engine": "mariadb", "settings": { "innodb-buffer-pool-size": "1G", "max_connections": "500" } });
        let tuned = tuned(spec);
        assert_eq!(tuned.values["innodb_buffer_pool_size"], "1G");
        assert_eq!(tuned.told["max_connections"], "500 (from settings)");
        assert_eq!(tuned.told["innodb_buffer_pool_size"], "1G (from settings)");
        assert!(tuned.told["innodb_log_file_size"].ends_with("(from storage)"));
    }

    #[test]
    fn wal_and_redo_log_leave_most_of_a_small_volume_for_data() {
        let log = |engine: &str, name: &str| {
            Tuned::of(&serde_json::from_value(json!({ "engine": engine })).unwrap(), "1Gi", None).values[name].clone()
        };
        assert_eq!(log("mysql", "innodb_redo_log_capacity"), (128 * MIB).to_string());
        assert_eq!(log("postgres", "max_wal_size"), "256MB");
    }
}
