//! Persistent error conditions that need an administrator: a full disk, a wrong password, another cluster's data, a missing
//! binary, or a lock that blocks all writes. Each appears in the member's reason and in `regent_errors`, and is logged when it
//! begins and ends.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use regent_api::Metrics as Figures;
use regent_api::metrics::ARCHIVE_HISTORY;
use regent_engine::{EngineError, Fault};

/// The faults that do not pass by themselves.
const LASTING: [Fault; 13] = [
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
/// A person should mend them some day: nothing stands against the member, and nobody is woken.
const SHOWN: [Fault; 2] = [Fault::CrashUnsafe, Fault::SettingsFile];

/// Where something was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// A probe of the server, by its name.
    Probe(&'static str),
    /// The probe of the data volume.
    Disk,
    /// The agent's account, on a server that is not to be stopped for it.
    Account,
    /// A look at the databases.
    Review,
    /// The last operation.
    Operation,
    /// The archive of the WAL.
    Archive,
    /// People's own rules for clients.
    Clients,
    /// Readers of changes.
    Readers,
}

/// The conditions of one member.
pub(crate) struct Conditions {
    figures: Arc<Figures>,
    found: Mutex<BTreeMap<Source, EngineError>>,
    /// What an operation that takes long waits for, for people; empty: for nothing.
    waits: Mutex<String>,
}

// === impl Conditions ===

impl Conditions {
    pub(crate) fn new(figures: Arc<Figures>) -> Self {
        Self { figures, found: Mutex::default(), waits: Mutex::default() }
    }

    /// The figures of this member.
    pub(crate) fn metrics(&self) -> &Figures {
        &self.figures
    }

    /// The newest result from one source.
    pub(crate) fn note(&self, source: Source, error: Option<&EngineError>) {
        let error = error.filter(|error| LASTING.contains(&error.fault) || SHOWN.contains(&error.fault));
        let mut found = self.lock();
        let before = found.get(&source).map(|error| error.fault);
        if before == error.map(|error| error.fault) {
            // A review names what is left.
            if let (Source::Review, Some(error)) = (source, error) {
                found.insert(source, error.clone());
            }
            return;
        }
        match error {
            Some(error) => {
                tracing::warn!(?source, %error, "Needs attention");
                found.insert(source, error.clone());
            }
            None => {
                tracing::info!(?source, was = before.map(Fault::as_str), "Condition resolved");
                found.remove(&source);
            }
        }
        for fault in LASTING {
            self.figures.member.set_error(fault.as_str(), found.values().any(|error| error.fault == fault));
        }
    }

    /// An operation takes long, for this reason.
    pub(crate) fn waits_for(&self, reason: &str) {
        reason.clone_into(&mut self.waits.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// An operation on the local server ended.
    pub(crate) fn operation(&self, name: &'static str, error: Option<&EngineError>) {
        if error.is_some() {
            self.figures.operations.failed(name);
        }
        self.note(Source::Operation, error);
    }

    /// The archive of the WAL: how many histories it refused and that were left out, and what a human should know.
    pub(crate) fn archive(&self, left_out: u32, trouble: Option<&EngineError>) {
        (0..left_out).for_each(|_| self.figures.operations.failed(ARCHIVE_HISTORY));
        self.note(Source::Archive, trouble);
    }

    /// What the data volume's probe found last.
    pub(crate) fn disk(&self) -> Option<EngineError> {
        self.lock().get(&Source::Disk).cloned()
    }

    /// The member's reason, with what the judgement of its health leaves out.
    pub(crate) fn beside(&self, mut reason: String) -> String {
        let counts = |source: &Source, error: &EngineError| *source != Source::Operation && !SHOWN.contains(&error.fault);
        for (_, error) in self.lock().iter().filter(|(source, error)| counts(source, error)) {
            if !reason.contains(&error.detail) {
                reason = if reason.is_empty() { error.to_string() } else { format!("{reason}; {error}") };
            }
        }
        let waits = self.waits.lock().unwrap_or_else(PoisonError::into_inner);
        if !waits.is_empty() && !reason.contains(waits.as_str()) {
            reason = if reason.is_empty() { waits.clone() } else { format!("{reason}; {waits}") };
        }
        reason
    }

    /// What a person should mend though the member works.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.lock().values().filter(|error| SHOWN.contains(&error.fault)).map(ToString::to_string).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Source, EngineError>> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
