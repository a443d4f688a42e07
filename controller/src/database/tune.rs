//! Database parameters derived from memory, CPU and volume size.
//!
//! Only parameters whose defaults are too small are set. A PostgreSQL standby needs as many connections and workers as its
//! primary: its agent ensures that during a rollout, and the old values stay when memory is reduced.

mod buffer_pool;

use std::collections::BTreeMap;

use super::kind::{DatabaseSpec, Engine};
use crate::inject::bytes;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// The settings that the pods get, and where each comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tuned {
    /// By name.
    pub values: BTreeMap<String, String>,
    /// By name: value and origin, for people.
    pub told: BTreeMap<String, String>,
}

/// What the servers have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Had {
    /// Processors.
    pub cpu: String,
    /// Settings, by name.
    pub settings: BTreeMap<String, String>,
}

// === impl Tuned ===

impl Tuned {
    /// What `spec` means: its own settings win. `storage` is the size that the volumes began with: one that grows restarts no server.
    /// Neither does a newer version of this program: servers keep the settings that an earlier version derived (`had`) until
    /// their spec changes.
    #[must_use]
    pub fn of(spec: &DatabaseSpec, storage: &str, had: Option<&Had>) -> Self {
        let memory = bytes(&spec.memory).unwrap_or(2 * GIB);
        let mut first = derived(spec.engine, memory, bytes(storage).unwrap_or(10 * GIB));
        let is_running =
            |tuned: &Self| had.is_some_and(|had| had.settings == tuned.values && cores(&had.cpu) == cores(&spec.cpu));
        let plain = Self::with(spec, &first);
        first.extend(
            more(spec.engine, memory, cores(&spec.cpu)).into_iter().map(|(name, value, by)| (name, value.to_string(), by)),
        );
        let mut tuned = Self::with(spec, &first);
        if let Some(earlier) = [&plain, &tuned].into_iter().find(|earlier| is_running(earlier)) {
            return earlier.clone();
        }
        if spec.engine == Engine::Mysql {
            for (name, value) in buffer_pool::exact(buffer_pool::budget(memory), &spec.settings) {
                tuned.note(name, value.to_string(), "memory");
            }
        }
        tuned
    }

    fn with(spec: &DatabaseSpec, derived: &[(&'static str, String, &'static str)]) -> Self {
        let mut tuned = Self::default();
        for (name, value, origin) in derived {
            tuned.note(name, value.clone(), origin);
        }
        for (name, value) in &spec.settings {
            // As the server reads it: the same name in another form must not be said twice.
            let plain = name.to_ascii_lowercase().replace('-', "_");
            tuned.note(if spec.engine == Engine::Postgres { name } else { &plain }, value.clone(), "settings");
        }
        tuned
    }

    fn note(&mut self, name: &str, value: String, origin: &str) {
        self.told.insert(name.to_owned(), format!("{value} (from {origin})"));
        self.values.insert(name.to_owned(), value);
    }
}

fn derived(engine: Engine, memory: u64, storage: u64) -> Vec<(&'static str, String, &'static str)> {
    // A crash is recovered from the log: more of it than a tenth of the volume serves nobody.
    let log = (storage / 10).clamp(GIB / 2, 8 * GIB) / MIB;
    // A small volume has room for data, too; and a new member of MySQL has two such logs while it copies.
    let fits = (storage / 8 / MIB).max(32);
    if engine == Engine::Postgres {
        let mib = |bytes: u64| format!("{}MB", bytes / MIB);
        return vec![
            ("shared_buffers", mib(memory / 4), "memory"),
            ("effective_cache_size", mib(memory / 4 * 3), "memory"),
            ("maintenance_work_mem", mib((memory / 16).clamp(64 * MIB, 2 * GIB)), "memory"),
            ("max_wal_size", format!("{}MB", log.max(1024).min(fits * 2)), "storage"),
        ];
    }
    let pool = buffer_pool::budget(memory);
    let capacity = if engine == Engine::Mysql { "innodb_redo_log_capacity" } else { "innodb_log_file_size" };
    vec![
        ("innodb_buffer_pool_size", (pool / MIB * MIB).to_string(), "memory"),
        (capacity, (log.min(fits).min((pool / MIB).max(128)) * MIB).to_string(), "storage"),
    ]
}

/// Whole processors: "2", "1.5", "500m".
fn cores(text: &str) -> u64 {
    let milli = text.strip_suffix('m').and_then(|milli| milli.parse::<u64>().ok());
    let whole = text.split_once('.').map_or(text, |(whole, _)| whole);
    milli.map_or_else(|| whole.parse().unwrap_or(1), |milli| milli / 1000)
}

/// Connections that the memory beside the caches bears, and as many workers as processors.
fn more(engine: Engine, memory: u64, cores: u64) -> Vec<(&'static str, u64, &'static str)> {
    let (each, usual, most) = if engine == Engine::Postgres { (20 * MIB, 100, 2000) } else { (12 * MIB, 200, 4000) };
    let connections = (memory / each / 100 * 100).min(most);
    let mut more = Vec::new();
    more.extend((connections > usual).then_some(("max_connections", connections, "memory")));
    let (workers, enough) = match engine {
        Engine::Postgres => (["max_worker_processes", "max_parallel_workers"], 8),
        Engine::Mysql | Engine::Mariadb => (["innodb_read_io_threads", "innodb_write_io_threads"], 4),
    };
    if cores > enough {
        more.extend(workers.map(|name| (name, cores.min(64), "cpu")));
    }
    more
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn tuned(spec: serde_json::Value) -> Tuned {
        Tuned::of(&serde_json::from_value(spec).unwrap(), "10Gi", None)
    }

    #[test]
    fn caches_follow_from_memory_and_leave_room_for_connections() {
        let pool = |memory: &str| {
            let tuned = tuned(json!({ "engine": "mysql", "memory": memory }));
            tuned.values["innodb_buffer_pool_size"].parse::<u64>().unwrap() / MIB
        };
        assert_eq!(["512Mi", "1Gi", "2Gi", "16Gi"].map(pool), [128, 640, 1536, 12288]);
        let postgres = tuned(json!({ "engine": "postgres" }));
        assert_eq!((postgres.values["shared_buffers"].as_str(), postgres.values["max_wal_size"].as_str()), ("512MB", "1024MB"));
    }

    /// MySQL 9.7 turns 1536 MiB in 8 instances into 2048 MiB, and 700 MiB in one instance into 768 MiB.
    #[test]
    fn mysql_has_nothing_to_round_up() {
        for (memory, settings, mib, instances) in [
            ("2Gi", json!({}), 1536, "1"),
            ("1084Mi", json!({}), 640, "1"),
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
    fn a_controller_upgrade_does_not_restart_mysql_to_resize_its_buffer_pool() {
        let spec = json!({ "engine": "mysql", "cpu": "1", "memory": "16Gi" });
        let mut settings = tuned(spec.clone()).values;
        settings.remove("innodb_buffer_pool_instances");
        let had = Had { cpu: "1".to_owned(), settings };
        assert_eq!(Tuned::of(&serde_json::from_value(spec).unwrap(), "10Gi", Some(&had)).values, had.settings);
    }

    #[test]
    fn large_servers_get_more_connections_and_workers_and_small_ones_keep_their_defaults() {
        let more = |engine: &str, memory: &str, cpu: &str| {
            let values = tuned(json!({ "engine": engine, "memory": memory, "cpu": cpu })).values;
            let said = |name: &str| values.get(name).cloned().unwrap_or_default();
            (said("max_connections"), said("max_parallel_workers") + &said("innodb_write_io_threads"))
        };
        for (engine, memory, cpu, connections, workers) in [
            ("postgres", "2Gi", "1", "", ""),
            ("postgres", "16Gi", "12", "800", "12"),
            ("postgres", "512Gi", "8.5", "2000", ""),
            ("mysql", "2Gi", "500m", "", ""),
            ("mariadb", "16Gi", "9000m", "1300", "9"),
        ] {
            let expected = (connections.to_owned(), workers.to_owned());
            assert_eq!(more(engine, memory, cpu), expected, "{engine} {memory} {cpu}");
        }
    }

    #[test]
    fn servers_that_run_without_them_get_connections_and_workers_with_the_next_change() {
        let of = |cpu: &str, memory: &str, settings: serde_json::Value, had: Option<&Had>| {
            let spec = json!({ "engine": "postgres", "cpu": cpu, "memory": memory, "settings": settings });
            Tuned::of(&serde_json::from_value(spec).unwrap(), "10Gi", had).values
        };
        let new = of("2", "16Gi", json!({}), None);
        let mut settings = new.clone();
        assert_eq!(settings.remove("max_connections").as_deref(), Some("800"));
        let old = Had { cpu: "2".to_owned(), settings: settings.clone() };
        assert_eq!(of("2000m", "16Gi", json!({}), Some(&old)), settings, "a newer controller restarts nothing");
        for (cpu, memory, settings) in
            [("4", "16Gi", json!({})), ("2", "8Gi", json!({})), ("2", "16Gi", json!({ "work_mem": "8MB" }))]
        {
            assert!(of(cpu, memory, settings.clone(), Some(&old)).contains_key("max_connections"), "{cpu} {memory} {settings}");
        }
        assert_eq!(of("2", "16Gi", json!({}), Some(&Had { settings: new.clone(), ..old })), new, "who has them keeps them");
    }

    #[test]
    fn what_people_say_wins_and_each_value_tells_its_origin() {
        let said = json!({ "engine": "mariadb", "settings": { "innodb-buffer-pool-size": "1G", "max_connections": "500" } });
        let tuned = tuned(said);
        assert_eq!(tuned.values["innodb_buffer_pool_size"], "1G");
        assert_eq!(tuned.told["max_connections"], "500 (from settings)");
        assert_eq!(tuned.told["innodb_buffer_pool_size"], "1G (from settings)");
        assert!(tuned.told["innodb_log_file_size"].ends_with("(from storage)"));
    }

    #[test]
    fn the_log_leaves_most_of_a_small_volume_to_the_data() {
        let log = |engine: &str, name: &str| {
            Tuned::of(&serde_json::from_value(json!({ "engine": engine })).unwrap(), "1Gi", None).values[name].clone()
        };
        assert_eq!(log("mysql", "innodb_redo_log_capacity"), (128 * MIB).to_string());
        assert_eq!(log("postgres", "max_wal_size"), "256MB");
    }
}
