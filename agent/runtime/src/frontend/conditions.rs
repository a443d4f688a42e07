//! Persistent error conditions that need an administrator: a full disk, a wrong password, another cluster's data, a missing
//! binary, or a lock that blocks all writes. Each appears in the member's status message and in `regent_errors`, and is logged
//! when it begins and ends.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use regent_api::Metrics as ApiMetrics;
use regent_api::metrics::ARCHIVE_HISTORY;
use regent_engine::{EngineError, Fault};

/// Faults that do not clear by themselves.
const PERSISTENT_FAULTS: [Fault; 13] = [
    Fault::DiskFull,
    Fault::DiskFailed,
    Fault::Denied,
    Fault::TooManyConnections,
    Fault::Locked,
    Fault::Wraparound,
    Fault::Collation,
    Fault::SystemTables,
    Fault::Foreign,
    Fault::Missing,
    Fault::Archive,
    Fault::Rules,
    Fault::Reader,
];
/// These faults should be fixed eventually, but neither make the member unhealthy nor raise an alert.
const MINOR_FAULTS: [Fault; 2] = [Fault::CrashUnsafe, Fault::SettingsFile];

/// The check that found a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// A probe of the server, by its name.
    Probe(&'static str),
    /// The probe of the data volume.
    Disk,
    /// The agent's login to a starting server.
    Account,
    /// The periodic inspection of the databases.
    DatabaseCheck,
    /// The last operation.
    Operation,
    /// The WAL archive.
    Archive,
    /// The user's client authentication rules.
    ClientRules,
    CdcConsumers,
}

pub(crate) struct Conditions {
    metrics: Arc<ApiMetrics>,
    active: Mutex<BTreeMap<Source, EngineError>>,
    /// What a long operation is waiting for, or empty.
    wait_reason: Mutex<String>,
    /// The resource that clients have used up, and its holders.
    exhaustion: Mutex<Option<String>>,
}

impl Conditions {
    pub(crate) fn new(metrics: Arc<ApiMetrics>) -> Self {
        Self { metrics, active: Mutex::default(), wait_reason: Mutex::default(), exhaustion: Mutex::default() }
    }

    pub(crate) fn metrics(&self) -> &ApiMetrics {
        &self.metrics
    }

    /// Records the latest result from `source`.
    pub(crate) fn record(&self, source: Source, error: Option<&EngineError>) {
        let error = error.filter(|error| PERSISTENT_FAULTS.contains(&error.fault) || MINOR_FAULTS.contains(&error.fault));
        let mut active = self.lock();
        let before = active.get(&source).map(|error| error.fault);
        if before == error.map(|error| error.fault) {
            // Update the message even if the fault is unchanged, because a database check's message lists the remaining problems.
            if let (Source::DatabaseCheck, Some(error)) = (source, error) {
                active.insert(source, error.clone());
            }
            return;
        }
        match error {
            Some(error) => {
                tracing::warn!(?source, %error, "Needs attention");
                active.insert(source, error.clone());
            }
            None => {
                tracing::info!(?source, was = before.map(Fault::as_str), "Condition resolved");
                active.remove(&source);
            }
        }
        for fault in PERSISTENT_FAULTS {
            self.metrics.member.set_error(fault.as_str(), active.values().any(|error| error.fault == fault));
        }
    }

    pub(crate) fn set_exhaustion(&self, message: Option<String>) {
        let before = std::mem::replace(&mut *self.exhaustion.lock().unwrap_or_else(PoisonError::into_inner), message.clone());
        match (before, message) {
            (None, Some(problem)) => tracing::warn!(problem, "Needs attention"),
            (Some(_), None) => tracing::info!(was = "resource_exhausted", "Condition resolved"),
            _ => {}
        }
    }

    pub(crate) fn set_wait_reason(&self, reason: &str) {
        reason.clone_into(&mut self.wait_reason.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Records the result of an operation on the local server.
    pub(crate) fn record_operation(&self, name: &'static str, error: Option<&EngineError>) {
        if error.is_some() {
            self.metrics.operations.failed(name);
        }
        self.record(Source::Operation, error);
    }

    /// Records the WAL archive's state. `skipped` counts the timeline history files that the archive refused.
    pub(crate) fn record_archive(&self, skipped: u32, error: Option<&EngineError>) {
        (0..skipped).for_each(|_| self.metrics.operations.failed(ARCHIVE_HISTORY));
        self.record(Source::Archive, error);
    }

    /// The fault that the last probe of the data volume found.
    pub(crate) fn disk_error(&self) -> Option<EngineError> {
        self.lock().get(&Source::Disk).cloned()
    }

    /// Appends the active conditions and the wait reason to the member's status message `reason`, unless it already has them.
    /// Skips minor faults and the error of the last operation.
    pub(crate) fn append_to(&self, mut reason: String) -> String {
        let applies = |source: &Source, error: &EngineError| *source != Source::Operation && !MINOR_FAULTS.contains(&error.fault);
        for (_, error) in self.lock().iter().filter(|(source, error)| applies(source, error)) {
            if !reason.contains(&error.detail) {
                reason = if reason.is_empty() { error.to_string() } else { format!("{reason}; {error}") };
            }
        }
        // It comes first, because it explains the probes' errors.
        if let Some(exhaustion) = &*self.exhaustion.lock().unwrap_or_else(PoisonError::into_inner) {
            reason = if reason.is_empty() { exhaustion.clone() } else { format!("{exhaustion}; {reason}") };
        }
        let wait = self.wait_reason.lock().unwrap_or_else(PoisonError::into_inner);
        if !wait.is_empty() && !reason.contains(wait.as_str()) {
            reason = if reason.is_empty() { wait.clone() } else { format!("{reason}; {wait}") };
        }
        reason
    }

    /// Problems that an operator should fix although the member works.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.lock().values().filter(|error| MINOR_FAULTS.contains(&error.fault)).map(ToString::to_string).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Source, EngineError>> {
        self.active.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
