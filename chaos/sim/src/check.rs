//! Checks of the invariants in ARCHITECTURE.md. They observe behaviour, and do not trust the tested code's own state.

pub mod epochs_grow;
pub mod fenced_before_promote;
pub mod freeze_kept;
pub mod liveness;
pub mod no_acked_loss;
pub mod one_writer;
pub mod same_contents;
pub mod vacated_is_final;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    pub message: String,
}

/// The state of all checks.
#[derive(Debug, Default)]
pub struct Checks {
    pub epochs: epochs_grow::EpochsGrow,
    pub acked_writes: no_acked_loss::NoAckedLoss,
    pub freezes: freeze_kept::FreezeKept,
    pub vacated_epochs: vacated_is_final::VacatedIsFinal,
    /// The first violation; a run ends with it.
    pub violation: Option<Violation>,
}

impl Checks {
    /// Records a violation, unless there is an earlier one.
    pub fn fail(&mut self, invariant: &'static str, message: String) {
        self.violation.get_or_insert(Violation { invariant, message });
    }

    /// Records the result of a check.
    pub fn record(&mut self, invariant: &'static str, result: Result<(), String>) {
        if let Err(message) = result {
            self.fail(invariant, message);
        }
    }
}
