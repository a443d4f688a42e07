//! The reasons of a problem, as a value.
//!
//! The released messages between agents have only text fields, so a code crosses the network inside its sentence. Decisions take
//! [`Reasons`]. `chaos/compat/messages.py` lists the files where text arrives, and forbids reading codes from it elsewhere.

use std::fmt;

use crate::member::Record;
use crate::message::Report;
use crate::reason::bracketed_codes;
use crate::state::{HistoryEntry, Phase};
use crate::view::{ClusterView, MemberView, ProbeView};
use crate::{Reason, compat};

const _: () = assert!(Reason::CATALOG.len() <= u128::BITS as usize);

/// A set of reasons.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Reasons(u128);

impl Reasons {
    /// Reads a message that has just arrived from another process, or from a file. That may be of a release without codes.
    #[must_use]
    pub fn parse(message: &str) -> Self {
        bracketed_codes(message).filter_map(Reason::from_code).chain(compat::reasons_by_wording(message)).collect()
    }

    #[must_use]
    pub fn has(self, reason: Reason) -> bool {
        self.0 >> (reason as u32) & 1 == 1
    }

    /// The first of `reasons` that is in the set.
    #[must_use]
    pub fn find(self, reasons: &[Reason]) -> Option<Reason> {
        reasons.iter().copied().find(|reason| self.has(*reason))
    }

    #[must_use]
    pub fn has_any(self, reasons: &[Reason]) -> bool {
        self.find(reasons).is_some()
    }

    /// In the order of [`Reason::CATALOG`].
    pub fn iter(self) -> impl Iterator<Item = Reason> {
        Reason::CATALOG.iter().map(|(reason, ..)| *reason).filter(move |reason| self.has(*reason))
    }
}

impl FromIterator<Reason> for Reasons {
    fn from_iter<I: IntoIterator<Item = Reason>>(reasons: I) -> Self {
        Self(reasons.into_iter().fold(0, |bits, reason| bits | 1 << (reason as u32)))
    }
}

impl fmt::Debug for Reasons {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.iter()).finish()
    }
}

impl Report {
    /// The reasons of `trouble`.
    #[must_use]
    pub fn problems(&self) -> Reasons {
        Reasons::parse(&self.trouble)
    }

    /// The reasons of `trouble`, and those of each warning.
    pub(crate) fn problems_and_warnings(&self) -> (Reasons, Vec<Reasons>) {
        (self.problems(), self.warnings.iter().map(|warning| Reasons::parse(warning)).collect())
    }
}

impl MemberView {
    /// The reasons of `why_not`.
    #[must_use]
    pub fn problems(&self) -> Reasons {
        Reasons::parse(&self.why_not)
    }

    /// Whether it is healthy, except that it still closes the sessions that it had as primary.
    #[must_use]
    pub fn only_drains(&self) -> bool {
        self.draining && self.why_not.starts_with("draining")
    }

    /// The reason that `why_not` names first.
    #[must_use]
    pub(crate) fn main_problem(&self) -> Option<Reason> {
        Reason::of(&self.why_not)
    }

    /// Each warning with its reasons.
    pub fn typed_warnings(&self) -> impl Iterator<Item = (Reasons, &String)> {
        self.warnings.iter().map(|warning| (Reasons::parse(warning), warning))
    }

    /// The first warning that has one of `reasons`.
    #[must_use]
    pub fn warning_of(&self, reasons: &[Reason]) -> Option<&String> {
        self.typed_warnings().find(|(own, _)| own.has_any(reasons)).map(|(_, warning)| warning)
    }
}

impl ProbeView {
    #[must_use]
    pub fn problems(&self) -> Reasons {
        Reasons::parse(&self.error)
    }
}

impl ClusterView {
    /// The reasons of `status`.
    pub(crate) fn problems(&self) -> Reasons {
        Reasons::parse(&self.status)
    }
}

impl HistoryEntry {
    /// Why the former primary was replaced.
    pub(crate) fn causes(&self) -> Reasons {
        Reasons::parse(&self.why)
    }

    /// Whether writes may be lost beyond those that `lost` counts.
    #[must_use]
    pub fn has_uncounted_loss(&self) -> bool {
        self.causes().has_any(&[Reason::LossUnknown, Reason::TransactionSkipped])
    }
}

impl Phase {
    /// Why the primary has stepped down, if it has.
    pub(crate) fn causes(&self) -> Reasons {
        if let Self::Vacated { reason, .. } = self { Reasons::parse(reason) } else { Reasons::default() }
    }
}

impl Record {
    pub(crate) fn step_down_causes(&self) -> Reasons {
        Reasons::parse(&self.vacated_reason)
    }
}
