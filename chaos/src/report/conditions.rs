//! The machine, versions and settings of a run, which are needed to interpret its measurements.

use std::fs;

use regent_core::Settings;
use regent_core::settings::DEFAULT_STALL_TOLERANCE_MS;
use serde::{Deserialize, Serialize};

use crate::workload::Load;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunConditions {
    #[serde(rename = "regent")]
    pub regent_version: String,
    /// Build profile of the measuring binary: `debug` or `release`.
    pub build: String,
    /// The version that the database server reports.
    #[serde(rename = "server")]
    pub server_version: String,
    /// The timing profile, such as `default` or `fast`.
    pub profile: String,
    pub lease_ms: u64,
    /// `sync`, `strict`, `async`.
    pub durability: String,
    pub members: usize,
    /// Network isolation between members.
    pub isolation: String,
    pub writers: u32,
    /// Interval between two writes of one writer. 0 means no pause.
    #[serde(rename = "spacing_ms")]
    pub write_interval_ms: f64,
    /// Processor model.
    pub cpu: String,
    pub cores: usize,
    /// Memory, MiB.
    pub memory_mb: u64,
    pub kernel: String,
    /// The one-minute load average at the start of the run, which shows other work on the machine.
    pub load_before: f64,
    pub seed: u64,
    /// Start time in UTC.
    #[serde(rename = "began")]
    pub started_at: String,
}

impl RunConditions {
    /// Collects this machine's properties, the Regent version, the build profile and the current time. The fields that describe
    /// the cluster and its load keep their default values.
    #[must_use]
    pub fn detect() -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let field = |text: &str, name: &str| {
            let line = text.lines().find(|line| line.starts_with(name))?;
            Some(line.split_once(':')?.1.trim().to_owned())
        };
        let kilobytes = field(&read("/proc/meminfo"), "MemTotal").and_then(|text| text.split(' ').next()?.parse::<u64>().ok());
        Self {
            regent_version: env!("CARGO_PKG_VERSION").to_owned(),
            build: if cfg!(debug_assertions) { "debug" } else { "release" }.to_owned(),
            cpu: field(&read("/proc/cpuinfo"), "model name").unwrap_or_default(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_mb: kilobytes.unwrap_or_default() / 1024,
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            load_before: read("/proc/loadavg").split(' ').next().and_then(|text| text.parse().ok()).unwrap_or_default(),
            started_at: jiff::Timestamp::now().to_string(),
            ..Self::default()
        }
    }

    /// Adds the settings, load and seed of a run.
    #[must_use]
    pub fn with_run(mut self, settings: &Settings, load: Load, seed: u64) -> Self {
        self.profile = match settings.lease_ms {
            _ if settings.stall_tolerance_ms == DEFAULT_STALL_TOLERANCE_MS => "default".to_owned(),
            3000 => "classic".to_owned(),
            1000 => "fast".to_owned(),
            other => format!("lease {other} ms"),
        };
        self.lease_ms = settings.lease_ms;
        self.durability = format!("{:?}", settings.durability).to_lowercase();
        self.writers = load.writers;
        self.write_interval_ms = load.write_interval.as_secs_f64() * 1000.0;
        self.seed = seed;
        self
    }

    /// A one-line description.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self {
            server_version,
            profile,
            durability,
            cores,
            cpu,
            kernel,
            writers,
            write_interval_ms,
            build,
            load_before,
            seed,
            ..
        } = self;
        format!(
            "{server_version} · {profile} profile, {durability} · {writers} writer(s), one write each {write_interval_ms} ms · \
             {cores} x {cpu}, Linux {kernel}, load {load_before} · {build} build · seed {seed}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_conditions_include_cores_memory_and_kernel_version() {
        let conditions = RunConditions::detect();
        assert!(conditions.cores > 0 && conditions.memory_mb > 0 && !conditions.kernel.is_empty(), "{conditions:?}");
    }
}
