//! The agent's CPU time, memory and file descriptors, from `/proc/self`.

use regent_sys::fs;
use std::sync::{Mutex, PoisonError};

use std::sync::Arc;

use prometheus::{Counter, Error, IntGauge, Registry};

use super::register::int_gauge;

#[derive(Clone, Debug)]
pub struct ProcessMetrics {
    cpu: Counter,
    memory: IntGauge,
    descriptors: IntGauge,
    /// Keeps concurrent scrapes from adding the same CPU time twice.
    scrape_lock: Arc<Mutex<()>>,
}

impl ProcessMetrics {
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let cpu = Counter::new("process_cpu_seconds_total", "Processor time that the agent has used.")?;
        registry.register(Box::new(cpu.clone()))?;
        Ok(Self {
            cpu,
            memory: int_gauge(registry, "process_resident_memory_bytes", "Resident memory of the agent.")?,
            descriptors: int_gauge(registry, "process_open_fds", "Open file descriptors of the agent.")?,
            scrape_lock: Arc::default(),
        })
    }

    /// Updates the metrics. A value that cannot be read stays unchanged.
    pub fn observe(&self) {
        let _guard = self.scrape_lock.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(seconds) = fs::read_to_string("/proc/self/stat").ok().and_then(|stat| cpu_seconds(&stat)) {
            self.cpu.inc_by((seconds - self.cpu.get()).max(0.0));
        }
        if let Some(pages) = fs::read_to_string("/proc/self/statm").ok().and_then(|statm| resident_pages(&statm)) {
            self.memory.set(pages.saturating_mul(i64::try_from(rustix::param::page_size()).unwrap_or(4096)));
        }
        if let Ok(entries) = fs::read_dir("/proc/self/fd") {
            self.descriptors.set(i64::try_from(entries.count()).unwrap_or(i64::MAX));
        }
    }
}

/// The sum of user and system CPU time in `/proc/self/stat`. Fields are counted from the end of the program's name, because that
/// name may contain spaces and parentheses.
fn cpu_seconds(stat: &str) -> Option<f64> {
    let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks: f64 = fields.get(11)?.parse::<f64>().ok()? + fields.get(12)?.parse::<f64>().ok()?;
    Some(ticks / rustix::param::clock_ticks_per_second() as f64)
}

fn resident_pages(statm: &str) -> Option<i64> {
    statm.split_whitespace().nth(1)?.parse().ok()
}
