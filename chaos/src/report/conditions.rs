//! On what machine, with what versions and settings a run was made: a figure without them says nothing.

use std::fs;

use regent_core::Settings;
use regent_core::settings::DEFAULT_STALL_TOLERANCE_MS;
use serde::{Deserialize, Serialize};

use crate::workload::Load;

/// The conditions of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Conditions {
    /// Version of Regent.
    pub regent: String,
    /// `debug` or `release`: of the program that measured.
    pub build: String,
    /// Version of the database server, as it says.
    pub server: String,
    /// `default` or `fast`.
    pub profile: String,
    /// Lease, ms.
    pub lease_ms: u64,
    /// `sync`, `strict`, `async`.
    pub durability: String,
    /// Members.
    pub members: usize,
    /// How the members are kept apart.
    pub isolation: String,
    /// Writers.
    pub writers: u32,
    /// Time between two writes of one writer, ms; 0: without pause.
    pub spacing_ms: f64,
    /// Processor model.
    pub cpu: String,
    /// How many of them.
    pub cores: usize,
    /// Memory, MiB.
    pub memory_mb: u64,
    /// Kernel.
    pub kernel: String,
    /// Load average of the last minute when the run began: others were at work too.
    pub load_before: f64,
    /// Seed of the run.
    pub seed: u64,
    /// When it began, UTC.
    pub began: String,
}

// === impl Conditions ===

impl Conditions {
    /// What this machine tells; the rest is for the caller to fill in.
    #[must_use]
    pub fn here() -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let field = |text: &str, name: &str| {
            let line = text.lines().find(|line| line.starts_with(name))?;
            Some(line.split_once(':')?.1.trim().to_owned())
        };
        let kilobytes = field(&read("/proc/meminfo"), "MemTotal").and_then(|text| text.split(' ').next()?.parse::<u64>().ok());
        Self {
            regent: env!("CARGO_PKG_VERSION").to_owned(),
            build: if cfg!(debug_assertions) { "debug" } else { "release" }.to_owned(),
            cpu: field(&read("/proc/cpuinfo"), "model name").unwrap_or_default(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_mb: kilobytes.unwrap_or_default() / 1024,
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            load_before: read("/proc/loadavg").split(' ').next().and_then(|text| text.parse().ok()).unwrap_or_default(),
            began: jiff::Timestamp::now().to_string(),
            ..Self::default()
        }
    }

    /// With the settings and the load of a run.
    #[must_use]
    pub fn with(mut self, settings: &Settings, load: Load, seed: u64) -> Self {
        self.profile = match settings.lease_ms {
            _ if settings.stall_tolerance_ms == DEFAULT_STALL_TOLERANCE_MS => "default".to_owned(),
            3000 => "classic".to_owned(),
            1000 => "fast".to_owned(),
            other => format!("lease {other} ms"),
        };
        self.lease_ms = settings.lease_ms;
        self.durability = format!("{:?}", settings.durability).to_lowercase();
        self.writers = load.writers;
        self.spacing_ms = load.spacing.as_secs_f64() * 1000.0;
        self.seed = seed;
        self
    }

    /// One line for people.
    #[must_use]
    pub fn line(&self) -> String {
        let Self { server, profile, durability, cores, cpu, kernel, writers, spacing_ms, build, load_before, seed, .. } = self;
        format!(
            "{server} · {profile} profile, {durability} · {writers} writer(s), one write each {spacing_ms} ms · \
             {cores} x {cpu}, Linux {kernel}, load {load_before} · {build} build · seed {seed}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_cores_memory_and_a_kernel() {
        let here = Conditions::here();
        assert!(here.cores > 0 && here.memory_mb > 0 && !here.kernel.is_empty(), "{here:?}");
    }
}
