//! Annotations for large databases: the kind of base backup, its limits, and the size of the archive container.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use regent_core::EngineKind;
use serde_json::{Value, json};

use super::backup::{BackupPolicy, MEMORY, invalid_annotation};
use super::refusal::Refusal;
use super::resources::{parse_bytes, parse_millionths};

const FULL_EVERY_DAYS: &str = "regent.dev/backup-full-every-days";
const METHOD: &str = "regent.dev/backup-method";
const THREADS: &str = "regent.dev/backup-threads";
const MAX_RATE: &str = "regent.dev/backup-max-rate-mb";
const SCRUB_RATE: &str = "regent.dev/backup-scrub-rate-mb";
const REPLAY_CACHE: &str = "regent.dev/backup-replay-cache-mb";
const CPU: &str = "regent.dev/backup-cpu";
pub(super) const ANNOTATIONS: [&str; 7] = [FULL_EVERY_DAYS, METHOD, THREADS, MAX_RATE, SCRUB_RATE, REPLAY_CACHE, CPU];

/// Annotation, key in the configuration file, and valid values.
const NUMERIC_ANNOTATIONS: [(&str, &str, RangeInclusive<u64>); 5] = [
    (FULL_EVERY_DAYS, "full_every_days", 1..=365),
    (THREADS, "threads", 1..=64),
    (MAX_RATE, "max_rate_mb", 1..=1_000_000),
    (SCRUB_RATE, "scrub_rate_mb", 1..=1_000_000),
    (REPLAY_CACHE, "replay_cache_mb", 32..=1_000_000),
];
const MIB_PER_THREAD: u64 = 50;
const REQUESTED_MIB: u64 = 128;
const REQUESTED_CPU: &str = "50m";

/// Adds the tuning annotations to `policy`.
pub(super) fn parse(all: &BTreeMap<String, String>, mut policy: BackupPolicy) -> Result<BackupPolicy, Refusal> {
    for (name, key, range) in NUMERIC_ANNOTATIONS {
        let Some(text) = all.get(name) else { continue };
        let invalid = || invalid_annotation(name, text, format!("give a number from {} to {}", range.start(), range.end()));
        policy.settings[key] = json!(text.parse().ok().filter(|number: &u64| range.contains(number)).ok_or_else(invalid)?);
    }
    match all.get(METHOD).map(String::as_str) {
        Some(method @ ("copy" | "stream")) => policy.settings["method"] = json!(method),
        Some(other) => return Err(invalid_annotation(METHOD, other, "use copy or stream")),
        None => {}
    }
    policy.cpu = all.get(CPU).cloned();
    if let Some(cpu) = policy.cpu.as_ref().filter(|cpu| parse_millionths(&json!(cpu)) < parse_millionths(&json!(REQUESTED_CPU))) {
        return Err(invalid_annotation(CPU, cpu, format!("use a CPU limit such as 4, at least {REQUESTED_CPU}")));
    }
    Ok(policy)
}

impl BackupPolicy {
    /// Refuses combinations with which the archiver would not start, or would be killed for its memory use.
    pub(super) fn check(&self, engine: EngineKind) -> Result<(), Refusal> {
        if engine == EngineKind::Mysql && self.settings["method"] == "stream" {
            return Err(invalid_annotation(METHOD, "stream", "MySQL cannot stream a backup: use copy, with a scratch volume"));
        }
        let keep_days = self.settings["keep"]["days"].as_u64().unwrap_or(7);
        if let Some((full, deadline)) =
            self.settings["full_every_days"].as_u64().zip(self.settings["dispose_after_days"].as_u64())
            && deadline <= keep_days + full
        {
            let hint = format!("use a disposal deadline above {} days, or take full backups more often", keep_days + full);
            return Err(invalid_annotation(FULL_EVERY_DAYS, &full.to_string(), hint));
        }
        let min_mib = REQUESTED_MIB + self.extra_mib();
        match self.memory.as_ref().filter(|memory| self.extra_mib() > 0 && parse_bytes(memory) < Some(min_mib << 20)) {
            Some(memory) => Err(invalid_annotation(
                MEMORY,
                memory,
                format!("give at least {min_mib}Mi for these threads and this replay cache"),
            )),
            None => Ok(()),
        }
    }

    /// The archive container's resources. The memory limit also covers the small server that it starts on each backup copy.
    pub(super) fn resources(&self, engine: EngineKind) -> Value {
        let mib = self.extra_mib() + if engine == EngineKind::Postgres { 512 } else { 1024 };
        let derived = if mib == 1024 { "1Gi".to_owned() } else { format!("{mib}Mi") };
        json!({
            "requests": { "cpu": REQUESTED_CPU, "memory": format!("{REQUESTED_MIB}Mi") },
            "limits": { "cpu": self.cpu.as_deref().unwrap_or("1"), "memory": self.memory.as_ref().unwrap_or(&derived) },
        })
    }

    /// Extra memory for explicitly set threads and replay cache. Defaults need none, because the archiver fits them to the
    /// container.
    fn extra_mib(&self) -> u64 {
        let number = |key: &str| self.settings[key].as_u64().unwrap_or(0);
        number("threads") * MIB_PER_THREAD + number("replay_cache_mb")
    }
}
