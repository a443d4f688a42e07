//! The size of the InnoDB buffer pool.
//!
//! MySQL rounds the size up to a multiple of chunk size times instances, and derives the instances from the node's CPUs. On a large node
//! that turns three quarters of the pod's memory limit into all of it.

use std::collections::BTreeMap;

use regent_core::server_settings::canonical_name;

use super::{GIB, MIB};

const SIZE: &str = "innodb_buffer_pool_size";
const INSTANCES: &str = "innodb_buffer_pool_instances";
const CHUNK: &str = "innodb_buffer_pool_chunk_size";
const DEFAULT_CHUNK: u64 = 128 * MIB;

/// The bytes of `memory` that the pool may use. Connections, threads and dictionaries need some hundred MiB on any server.
pub(super) fn budget(memory: u64) -> u64 {
    memory - (memory / 4).max(384 * MIB).min(memory / 4 * 3)
}

/// The settings that keep MySQL's pool within `budget`. Empty if the user's `settings` choose the size.
pub(super) fn exact(budget: u64, settings: &BTreeMap<String, String>) -> Vec<(&'static str, u64)> {
    let given = |wanted: &str| {
        settings
            .iter()
            .find(|(name, _)| canonical_name(name).trim_start_matches("loose_") == wanted)
            .map(|(_, value)| value.as_str())
    };
    if given(SIZE).is_some() {
        return Vec::new();
    }
    // With 2 GiB per instance, rounding down costs at most a sixteenth of a large pool.
    let instances = given(INSTANCES).and_then(number).unwrap_or_else(|| (budget / (2 * GIB)).clamp(1, 8));
    let chunk = given(CHUNK).and_then(number).unwrap_or(DEFAULT_CHUNK);
    // Below 1 GiB MySQL uses one instance. It shrinks chunks that do not fit.
    let unit = if budget < GIB { chunk } else { chunk.saturating_mul(instances) };
    let unit = if unit > budget { MIB } else { unit };
    let mut exact = vec![(SIZE, budget / unit * unit)];
    exact.extend(given(INSTANCES).is_none().then_some((INSTANCES, instances)));
    exact
}

/// A positive number in MySQL's notation: `8`, `256M`.
fn number(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_uppercase();
    let scaled =
        [('K', 1 << 10), ('M', MIB), ('G', GIB)].into_iter().find_map(|(suffix, unit)| Some((text.strip_suffix(suffix)?, unit)));
    let (digits, unit) = scaled.unwrap_or((&text, 1));
    digits.parse::<u64>().ok()?.checked_mul(unit).filter(|number| *number > 0)
}
