//! The cache size of temporary servers, in MiB.

use regent_core::EngineKind;
use regent_core::server_settings::variable_name;
use regent_node::config::Config;

use crate::available_memory::{self, Memory};

/// Memory parameters sized for client load. They are removed for a temporary server, which has no clients.
const MEMORY_PARAMETERS: [&str; 13] = [
    "aria_pagecache_buffer_size",
    "huge_pages",
    "innodb_buffer_pool_chunk_size",
    "innodb_buffer_pool_instances",
    "innodb_buffer_pool_size",
    "innodb_dedicated_server",
    "innodb_log_buffer_size",
    "key_buffer_size",
    "large_pages",
    "maintenance_work_mem",
    "query_cache_size",
    "shared_buffers",
    "wal_buffers",
];
const SMALL_CACHE_MB: u64 = 64;
/// What a temporary server and this process need besides the cache.
const OVERHEAD_MB: u64 = 480;

/// The inputs for sizing the cache of a WAL or binlog replay.
pub(crate) struct ReplaySizing {
    /// A live server may be running on this machine.
    pub(crate) has_live_server: bool,
    /// Size of the data and the log. A larger cache would not help.
    pub(crate) bytes: u64,
    /// Disk space that remains after the download.
    pub(crate) spare_bytes: u64,
}

/// Returns `config` with a small cache, which is enough for a temporary server that reads the data only once.
pub(crate) fn with_small_cache(config: &Config) -> Config {
    with_cache(config, config.database.as_ref().map_or(SMALL_CACHE_MB, |database| database.cache_mb.min(SMALL_CACHE_MB)))
}

fn with_cache(config: &Config, cache_mb: u64) -> Config {
    let mut config = config.clone();
    if let Some(database) = &mut config.database {
        database.cache_mb = cache_mb;
        database.server_settings.retain(|name, _| !MEMORY_PARAMETERS.contains(&variable_name(name).as_str()));
    }
    config
}

impl ReplaySizing {
    /// Returns `config` with the cache sized for the replay.
    pub(crate) fn configure(&self, config: &Config) -> Config {
        self.configure_with_minimum(config, 0)
    }

    /// Like [`Self::configure`], for a replay while the member's server is stopped. Uses at least that server's cache size.
    pub(crate) fn configure_offline(&self, config: &Config) -> Config {
        self.configure_with_minimum(config, live_cache_mb(config, 0))
    }

    fn configure_with_minimum(&self, config: &Config, min_mb: u64) -> Config {
        let given = config.backup.as_ref().and_then(|backup| backup.replay_cache_mb);
        let cache_mb = given.unwrap_or_else(|| self.cache_mb(config.engine, self.free_mb(config)).max(min_mb));
        eprintln!("replay cache: {cache_mb} MiB");
        with_cache(config, cache_mb)
    }

    fn free_mb(&self, config: &Config) -> u64 {
        let machine = available_memory::of_machine();
        let live = if self.has_live_server { live_cache_mb(config, machine.total) } else { 0 };
        // In a pod, the live server runs in another container, so its cache does not count against this cgroup.
        let in_cgroup = if config.namespace.is_some() { 0 } else { live };
        available_memory::of_cgroups().into_iter().map(|group| free_mb(group, in_cgroup)).fold(free_mb(machine, live), u64::min)
    }

    fn cache_mb(&self, engine: EngineKind, free_mb: u64) -> u64 {
        let share = free_mb.saturating_sub(OVERHEAD_MB) / if self.has_live_server { 4 } else { 2 };
        let mut cache = share.min((self.bytes >> 20).next_power_of_two());
        // MySQL's redo log takes half the cache size on disk, up to 4 GiB, so limit the cache if disk space is short.
        if engine == EngineKind::Mysql && self.spare_bytes < 8 << 30 {
            cache = cache.min(self.spare_bytes >> 20);
        }
        // Round down to a power of two, because InnoDB would round other sizes up.
        1 << cache.max(SMALL_CACHE_MB).ilog2()
    }
}

/// Available memory, excluding the live server's whole cache. The kernel counts cache that is still untouched as available.
fn free_mb(memory: Memory, live_cache_mb: u64) -> u64 {
    memory.available.min(memory.total.saturating_sub(live_cache_mb))
}

/// The cache size of the member's own server. Returns `machine_mb` if the configured size cannot be parsed.
fn live_cache_mb(config: &Config, machine_mb: u64) -> u64 {
    let Some(database) = &config.database else { return 0 };
    let given = database.server_settings.iter().filter_map(|(name, value)| match variable_name(name).as_str() {
        "shared_buffers" => Some(parse_mb(value, 8192)),
        "innodb_buffer_pool_size" => Some(parse_mb(value, 1)),
        "innodb_dedicated_server" => Some(Some(machine_mb / 4 * 3)),
        _ => None,
    });
    given.map(|size| size.unwrap_or(machine_mb)).max().unwrap_or(database.cache_mb)
}

/// Reads `8G` or `512 MB`. A bare number counts units of `unit` bytes.
fn parse_mb(value: &str, unit: u64) -> Option<u64> {
    let value = value.trim().to_ascii_lowercase();
    let (number, suffix) = value.split_at(value.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(value.len()));
    let unit = match suffix.trim().chars().next() {
        None => unit,
        Some(letter) => 1 << (10 * "bkmgt".find(letter)?),
    };
    Some(number.parse::<u64>().ok()?.checked_mul(unit)? >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_cache_is_limited_by_free_memory_data_size_and_disk_space() {
        let with_live_server = ReplaySizing { has_live_server: true, bytes: 1 << 40, spare_bytes: 1 << 40 };
        assert_eq!([0, 500, 1010, 17_000].map(|free| with_live_server.cache_mb(EngineKind::Mysql, free)), [64, 64, 128, 4096]);
        let cache = |replay: ReplaySizing| replay.cache_mb(EngineKind::Mysql, 17_000);
        assert_eq!(cache(ReplaySizing { has_live_server: false, ..with_live_server }), 8192);
        assert_eq!(cache(ReplaySizing { bytes: 200 << 20, ..with_live_server }), 256);
        assert_eq!(cache(ReplaySizing { spare_bytes: 600 << 20, ..with_live_server }), 512);
    }

    #[test]
    fn configured_cache_size_of_a_running_server_does_not_count_as_free_memory() {
        assert_eq!(["12G", "12288 MB", "1572864"].map(|size| parse_mb(size, 8192)), [Some(12_288); 3]);
        assert_eq!(parse_mb("1.5GB", 1), None);
        assert_eq!(free_mb(Memory { total: 16_384, available: 15_000 }, 12_288), 4096);
    }
}
