//! Remembers crashes, failed starts, applier errors and reclones. Each is over within moments, so a member that has them all the
//! time would otherwise look healthy nearly all the time.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use regent_core::message::{Report, Role, ServerStatus};
use regent_core::view::MemberView;
use regent_core::{Clocks, Reason};
use regent_node::clock;
use regent_node::state::configuration::{read_json, write_json};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::shared::Shared;

/// This many incidents of one kind within [`WINDOW`] are no accident.
const REPEATED: usize = 3;
const WINDOW: Duration = Duration::from_secs(600);
/// After this long without a crash, the member counts as healthy again, with a warning.
const QUIET: Duration = Duration::from_secs(60);
const REMEMBERED_MAX: usize = 1000;
/// It has each incident with its Unix time in ms. What ends the server may end the agent too.
const FILE: &str = "incidents.json";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Incident {
    Crash,
    FailedStart,
    ApplierError,
    Reclone,
}

#[derive(Debug, Default)]
pub(crate) struct Incidents {
    /// Newest first.
    recent: Mutex<VecDeque<(Incident, Clocks)>>,
    is_applier_stopped: AtomicBool,
    /// An operator has asked for the next reclone, so it is no incident.
    is_reclone_requested: AtomicBool,
    changed: Notify,
}

impl Incident {
    const ALL: [Self; 4] = [Self::Crash, Self::FailedStart, Self::ApplierError, Self::Reclone];

    fn describe(self) -> (Reason, &'static str) {
        match self {
            Self::Crash => (Reason::ServerCrashing, "the server crashed"),
            Self::FailedStart => (Reason::StartFailing, "the server failed to start"),
            Self::ApplierError => (Reason::ApplierFailing, "the applier stopped"),
            Self::Reclone => (Reason::RecloneRepeated, "the data were recloned"),
        }
    }

    /// A clone can take longer than the usual window.
    fn window(self) -> Duration {
        if matches!(self, Self::ApplierError | Self::Reclone) { 6 * WINDOW } else { WINDOW }
    }
}

impl Shared {
    /// Counts an incident, and journals it unless it has become the rule. An alert covers those.
    pub(crate) fn record_incident(&self, incident: Incident, cause: &str) {
        let count = self.incidents.record(incident, clock::now());
        match incident {
            Incident::Crash => self.conditions.metrics().member.count_crash(),
            Incident::ApplierError => self.conditions.metrics().member.count_applier_error(),
            // The metrics of operations and of rejoins count these.
            Incident::FailedStart | Incident::Reclone => {}
        }
        if let Some(journal) = self.operations.journal.get().filter(|_| count <= REPEATED) {
            journal.record_note(format!("On {}, {}: {}", self.name_of(self.me), incident.describe().1, self.with_names(cause)));
        }
    }

    /// Call it with each new status of this member.
    pub(crate) fn watch_incidents(&self, own: &MemberView) {
        if own.role == Role::Primary {
            // A promotion cancels the request.
            self.incidents.take_reclone_request();
        }
        let (problems, was_stopped) = (own.problems(), &self.incidents.is_applier_stopped);
        if problems.has(Reason::ApplierStopped) {
            if !was_stopped.swap(true, Ordering::Relaxed) {
                self.record_incident(Incident::ApplierError, &own.why_not);
            }
        } else if own.server == ServerStatus::Running && !problems.has(Reason::RecloneNeeded) {
            was_stopped.store(false, Ordering::Relaxed);
        }
    }
}

/// Runs until the agent exits.
pub(crate) async fn keep_saved(shared: Arc<Shared>) {
    loop {
        shared.incidents.changed.notified().await;
        let (path, stored) = (shared.agent_dir.join(FILE), shared.incidents.stored(clock::now(), clock::wall_ms()));
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || write_json(&path, &stored)).await {
            tracing::debug!(%error, "Cannot save the incidents");
        }
    }
}

impl Incidents {
    pub(crate) fn load(agent_dir: &Path) -> Self {
        Self::from_stored(read_json(&agent_dir.join(FILE)).ok().flatten().unwrap_or_default(), clock::now(), clock::wall_ms())
    }

    /// The clocks begin at the host's start, so an incident from before it is dated to that moment.
    fn from_stored(stored: Vec<(Incident, u64)>, now: Clocks, wall_ms: u64) -> Self {
        let recent = stored.into_iter().filter_map(|(incident, at_ms)| {
            let age = Duration::from_millis(wall_ms.checked_sub(at_ms)?);
            (age < incident.window())
                .then(|| (incident, Clocks { boot: now.boot.saturating_sub(age), raw: now.raw.saturating_sub(age) }))
        });
        Self { recent: Mutex::new(recent.collect()), ..Self::default() }
    }

    fn stored(&self, now: Clocks, wall_ms: u64) -> Vec<(Incident, u64)> {
        let age_ms = |at| u64::try_from(now.at_least_since(at).as_millis()).unwrap_or(u64::MAX);
        self.lock().iter().map(|(incident, at)| (*incident, wall_ms.saturating_sub(age_ms(*at)))).collect()
    }

    /// Returns how many there have been lately.
    fn record(&self, incident: Incident, now: Clocks) -> usize {
        let mut recent = self.lock();
        if incident == Incident::Reclone {
            // These say nothing about the new data.
            recent.retain(|(other, _)| !matches!(other, Incident::Crash | Incident::FailedStart));
        }
        recent.push_front((incident, now));
        recent.truncate(REMEMBERED_MAX);
        drop(recent);
        self.changed.notify_one();
        self.count(incident, now)
    }

    /// Call it when an operator has asked for a reclone.
    pub(crate) fn forget(&self) {
        self.lock().clear();
        self.is_reclone_requested.store(true, Ordering::Relaxed);
        self.changed.notify_one();
    }

    /// Whether an operator has asked for a reclone since the last call.
    pub(crate) fn take_reclone_request(&self) -> bool {
        self.is_reclone_requested.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn last_crash(&self) -> Option<Clocks> {
        self.lock().iter().find(|(incident, _)| *incident == Incident::Crash).map(|(_, at)| *at)
    }

    /// A single crash is a problem if it came in the check of the table `crashed_in`, because the next read may repeat it.
    pub(crate) fn add_to(&self, report: &mut Report, now: Clocks, crashed_in: Option<&str>) {
        let has_just_crashed = self.last_crash().is_some_and(|at| now.at_least_since(at) < QUIET);
        for incident in Incident::ALL {
            let (count, (reason, what)) = (self.count(incident, now), incident.describe());
            let is_problem = incident == Incident::Crash && has_just_crashed;
            let message = reason.tag(match crashed_in {
                Some(table) if is_problem && count > 0 => format!("{what} in a read of {}", Reason::escape(table)),
                _ if count >= REPEATED => format!("{what} {count} times in {} minutes", incident.window().as_secs() / 60),
                _ => continue,
            });
            match report.trouble.as_str() {
                _ if !is_problem => report.warnings.push(message),
                "" => report.trouble = message,
                other => report.trouble = format!("{message}; {other}"),
            }
        }
    }

    fn count(&self, incident: Incident, now: Clocks) -> usize {
        let recent = self.lock();
        let within = recent.iter().take_while(|(_, at)| now.at_least_since(*at) < incident.window());
        within.filter(|(other, _)| *other == incident).count()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(Incident, Clocks)>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Clocks {
        Clocks { boot: Duration::from_secs(seconds), raw: Duration::from_secs(seconds) }
    }

    fn shown(incidents: &Incidents, seconds: u64) -> (String, String) {
        let mut report = Report::default();
        incidents.add_to(&mut report, at(seconds), None);
        (report.trouble, report.warnings.concat())
    }

    #[test]
    fn repeated_crashes_are_a_problem_then_a_warning_and_then_forgotten() {
        let incidents = Incidents::default();
        let (message, none) = ("the server crashed 3 times in 10 minutes [ServerCrashing]".to_owned(), String::new());
        incidents.record(Incident::Crash, at(0));
        incidents.record(Incident::Crash, at(30));
        assert_eq!(shown(&incidents, 31), (none.clone(), none.clone()));
        incidents.record(Incident::Crash, at(60));
        assert_eq!(shown(&incidents, 61), (message.clone(), none.clone()));
        let incidents = Incidents::from_stored(incidents.stored(at(61), 1_000_000), at(71), 1_010_000);
        assert_eq!(shown(&incidents, 71), (message.clone(), none.clone()));
        assert_eq!(shown(&incidents, 200), (none.clone(), message));
        assert_eq!(shown(&incidents, 700), (none.clone(), none));
    }

    #[test]
    fn reclone_clears_the_crashes_and_is_counted_itself() {
        let incidents = Incidents::default();
        for (seconds, incident) in (0..).zip([[Incident::Crash; 3], [Incident::Reclone; 3]].concat()) {
            incidents.record(incident, at(seconds));
        }
        assert_eq!(
            shown(&incidents, 10),
            (String::new(), "the data were recloned 3 times in 60 minutes [RecloneRepeated]".to_owned())
        );
    }
}
