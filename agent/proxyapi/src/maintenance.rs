//! What agents and proxies since 0.8 add to a [`View`]: the steps of planned maintenance, and the state of replicas.
//!
//! ```text
//!   Park ──► Hold ──► demotion
//!            ▲  │ a transaction waits for its client, which may wait for a held session
//!            │  ▼
//!           Release
//! ```

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use regent_core::MemberId;
use serde::{Deserialize, Serialize};

use crate::{Trust, View};

/// A proxy that knows this module sets this field of its [`crate::Watch`] to `true`.
pub const CAPABILITY: &str = "maintenance";
/// How long a proxy may take to examine all its idle sessions for a survey.
pub const IDLE_SESSIONS_TIMEOUT: Duration = Duration::from_secs(25);
/// How long it may take to park them.
pub const PARK_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a proxy waits for sessions that are still moving before it answers a tally.
pub const TALLY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullView {
    #[serde(flatten)]
    pub view: View,
    /// The ID of the current step, and the step. A proxy reports that ID when it has completed the step.
    pub step: Option<(u64, Step)>,
    /// The drain time that [`View::survey`] assumes.
    pub survey_budget_ms: Option<u64>,
    /// A request ID. The proxy reports the sessions that it has closed since the last [`Step::Park`] as `unmovable`.
    pub tally: Option<u64>,
    /// Set while the agent's own server is a replica that admits clients.
    pub replica: Option<Replica>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Step {
    /// Save the state of idle sessions and close their server connections, while the other sessions keep running. Those log in
    /// to the likely `successor` ahead of time.
    Park { successor: Option<MemberId> },
    /// Hold every session, and report those that cannot move. If a transaction stalls first, report `stalled_id` instead.
    Hold { stalled_id: Option<u64> },
    /// Let single statements run until no transaction is stalled. With `transactions`, short transactions may run too.
    Release { transactions: bool },
    /// Move the read-only sessions away from this replica, which is about to stop.
    Evacuate { budget_ms: u64 },
    /// A step of a later release.
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replica {
    /// `host:port`.
    pub address: String,
    pub trust: Trust,
    /// In whole seconds, so that the view of a healthy replica does not change.
    pub lag_s: u64,
}

impl Replica {
    #[must_use]
    pub fn new(address: String, trust: Trust, lag_s: u64) -> Self {
        Self { address, trust, lag_s }
    }
}

impl From<View> for FullView {
    fn from(view: View) -> Self {
        Self { view, step: None, survey_budget_ms: None, tally: None, replica: None }
    }
}

impl Deref for FullView {
    type Target = View;

    fn deref(&self) -> &View {
        &self.view
    }
}

impl DerefMut for FullView {
    fn deref_mut(&mut self) -> &mut View {
        &mut self.view
    }
}
