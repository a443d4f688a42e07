//! Reports in the `Settled` condition what a reconcile could not do.

use jiff::{SignedDuration, Timestamp};

use super::apply::api_message;
use super::kind::Condition;
use super::plan::{FAST_REQUEUE, Plan};
use super::readiness::is_stalled;
use crate::client::ApiError;
use crate::cluster::objects::Kind;

/// A tool such as cert-manager creates a Secret within this time.
const SECRET_WAIT: SignedDuration = SignedDuration::from_mins(2);
const WAITS_FOR_SECRET: &str = "WaitsForSecret";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Problem {
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Problem {
    pub(super) fn new(reason: &'static str, message: String) -> Self {
        Self { reason, message }
    }

    pub(super) fn invalid(message: String) -> Self {
        Self::new("InvalidSpec", message)
    }

    pub(super) fn missing_secret(message: String) -> Self {
        Self::new(WAITS_FOR_SECRET, message)
    }

    pub(super) fn bad_secret(message: String) -> Self {
        Self::new("SecretUnusable", message)
    }

    pub(super) fn name_taken(kind: Kind, name: &str) -> Self {
        Self::new("NameTaken", format!("{} {name} was not created for this Database: remove or rename it", kind.as_str()))
    }

    pub(super) fn about(self, subject: &str) -> Self {
        Self { message: format!("{subject}: {}", self.message), ..self }
    }
}

impl From<ApiError> for Problem {
    fn from(error: ApiError) -> Self {
        let message = api_message(&error);
        // The API server answers 500 to an unknown field in a server-side apply.
        let is_invalid = matches!(error.code(), Some(400 | 403 | 422)) || message.contains("typed patch object");
        if is_invalid { Self::invalid(message) } else { Self::new("Refused", message) }
    }
}

impl Plan {
    /// Shows the first problem that needs the user, or else the first one. A missing Secret precedes its consequences.
    pub(super) fn with_problems(mut self, problems: Vec<Problem>, stored: &[Condition], now: Timestamp) -> Self {
        let is_unsettled = |condition: &&Condition| condition.type_ == "Settled" && condition.status == "False";
        let since = stored.iter().find(is_unsettled).and_then(|condition| condition.last_transition_time.parse().ok());
        let is_late = since.is_some_and(|since| now.duration_since(since) > SECRET_WAIT);
        let is_urgent = |reason: &str| is_stalled(reason) || reason == WAITS_FOR_SECRET;
        let Some(mut problem) = problems.into_iter().min_by_key(|problem| !is_urgent(problem.reason)) else { return self };
        if problem.reason == WAITS_FOR_SECRET && is_late {
            problem = Problem::bad_secret(problem.message);
        }
        let current = self.status.conditions.iter().find(is_unsettled);
        let requeue = if is_late { self.again } else { FAST_REQUEUE };
        if current.is_none_or(|current| is_urgent(problem.reason) && !is_stalled(&current.reason)) {
            self = self.with_problem(&problem, &now.to_string());
        }
        self.again = requeue;
        self
    }

    pub(super) fn with_problem(self, problem: &Problem, now: &str) -> Self {
        let mut plan = self.with_failure(&problem.message, now);
        for settled in plan.status.conditions.iter_mut().filter(|condition| condition.type_ == "Settled") {
            problem.reason.clone_into(&mut settled.reason);
        }
        plan
    }
}
