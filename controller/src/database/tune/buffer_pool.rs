//! The size of the InnoDB buffer pool.
//!
//! MySQL rounds the size up to a multiple of chunk size times instances, and derives the instances from the node's CPUs. On a
//! large node, a pool of 75 % of the pod's memory limit could grow to 100 %. So this module picks values that need no rounding.

use std::collections::BTreeMap;

use regent_core::server_settings::canonical_name;

use super::{CurrentTuning, GIB, MIB};

const SIZE_PARAM: &str = "innodb_buffer_pool_size";
const INSTANCES_PARAM: &str = "innodb_buffer_pool_instances";
const CHUNK_SIZE_PARAM: &str = "innodb_buffer_pool_chunk_size";
const DEFAULT_CHUNK: u64 = 128 * MIB;

/// The bytes of `memory` that the pool may use. Connections, threads and dictionaries need some hundred MiB on any server.
pub(super) fn budget(memory: u64) -> u64 {
    memory - (memory / 4).max(384 * MIB).min(memory / 4 * 3)
}

/// Leaves MySQL 512 MiB outside the pool. With [`budget`], a full pool takes it to 1,008 of 1,024 MiB. Servers that already
/// have that larger pool keep it, so that a controller upgrade changes nothing.
pub(super) fn mysql_settings(
    memory: u64,
    settings: &BTreeMap<String, String>,
    current: Option<&CurrentTuning>,
) -> Vec<(&'static str, u64)> {
    let larger = aligned_settings(budget(memory), settings);
    let size = current.and_then(|current| parse_number(current.settings.get(SIZE_PARAM)?));
    if size.is_some_and(|size| larger.contains(&(SIZE_PARAM, size))) {
        return larger;
    }
    aligned_settings(budget(memory).min(memory.saturating_sub(512 * MIB).max(DEFAULT_CHUNK)), settings)
}

/// The settings that keep MySQL's pool within `budget`. Empty if the user's `settings` choose the size.
fn aligned_settings(budget: u64, settings: &BTreeMap<String, String>) -> Vec<(&'static str, u64)> {
    let user_setting = |wanted: &str| {
        settings
            .iter()
            .find(|(name, _)| canonical_name(name).trim_start_matches("loose_") == wanted)
            .map(|(_, value)| value.as_str())
    };
    if user_setting(SIZE_PARAM).is_some() {
        return Vec::new();
    }
    // With 2 GiB per instance, rounding down costs at most a sixteenth of a large pool.
    let instances = user_setting(INSTANCES_PARAM).and_then(parse_number).unwrap_or_else(|| (budget / (2 * GIB)).clamp(1, 8));
    let chunk = user_setting(CHUNK_SIZE_PARAM).and_then(parse_number).unwrap_or(DEFAULT_CHUNK);
    // Below 1 GiB MySQL uses one instance. It shrinks chunks that do not fit.
    let unit = if budget < GIB { chunk } else { chunk.saturating_mul(instances) };
    let unit = if unit > budget { MIB } else { unit };
    let mut aligned = vec![(SIZE_PARAM, budget / unit * unit)];
    aligned.extend(user_setting(INSTANCES_PARAM).is_none().then_some((INSTANCES_PARAM, instances)));
    aligned
}

/// A positive number in MySQL's notation: `8`, `256M`.
fn parse_number(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_uppercase();
    let scaled =
        [('K', 1 << 10), ('M', MIB), ('G', GIB)].into_iter().find_map(|(suffix, unit)| Some((text.strip_suffix(suffix)?, unit)));
    let (digits, unit) = scaled.unwrap_or((&text, 1));
    digits.parse::<u64>().ok()?.checked_mul(unit).filter(|number| *number > 0)
}
