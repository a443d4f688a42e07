//! Collects the journals of all members.

use std::ops::Range;

use futures_util::future::join_all;
use jiff::Timestamp;
use regent_client::Method;
use regent_core::view::ClusterView;
use regent_journal::report::{Report, Targets};
use regent_journal::{Entry, Event, Page, export, merge};
use serde::Serialize;

use crate::client::{Client, answer};
use crate::failure::Failure;

/// More than a full journal has.
const PAGES_MAX: usize = 1000;

/// A member's API.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Agent {
    pub(crate) name: String,
    pub(crate) api_address: String,
}

/// A member whose journal could not be read.
#[derive(Debug, Serialize)]
pub(crate) struct Missing {
    pub(crate) member: String,
    pub(crate) error: String,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Journals {
    pub(crate) entries: Vec<Entry>,
    pub(crate) missing: Vec<Missing>,
}

#[derive(Debug, Serialize)]
pub(crate) struct ClusterReport {
    #[serde(flatten)]
    pub(crate) report: Report,
    pub(crate) missing: Vec<Missing>,
}

pub(crate) fn now_ms() -> u64 {
    Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}

pub(crate) fn agents(view: &ClusterView) -> Vec<Agent> {
    let members = view.members.iter().filter(|member| view.named(&member.name).is_some_and(|newest| newest.id == member.id));
    members.map(|member| Agent { name: member.name.clone(), api_address: member.api_address.clone() }).collect()
}

async fn read(client: &Client, agent: &Agent, from_ms: u64) -> Result<Vec<Entry>, Failure> {
    let (mut entries, mut after) = (Vec::new(), from_ms.saturating_mul(1000).saturating_sub(1));
    for _ in 0..PAGES_MAX {
        let (status, body) = client.forward(&agent.api_address, &Method::GET, &format!("/journal?after={after}"), None).await?;
        if status == 404 {
            return Err(Failure::Refused(format!("the agent of {} has no journal: upgrade it", agent.name)));
        }
        let page: Page = serde_json::from_value(answer(status, body)?)
            .map_err(|error| Failure::Refused(format!("invalid journal: {error}")))?;
        entries.extend(page.entries);
        let Some(next) = page.next else { return Ok(entries) };
        after = next;
    }
    Err(Failure::Refused(format!("the journal of {} has more than {PAGES_MAX} pages", agent.name)))
}

impl Journals {
    /// Everything written since `from_ms`. Fails only if no member can be read.
    pub(crate) async fn collect(client: &Client, agents: &[Agent], from_ms: u64) -> Result<Self, Failure> {
        let (client, mut journals, mut failures) = (client.authenticated(), Self::default(), Vec::new());
        let results = join_all(agents.iter().map(|agent| read(&client, agent, from_ms))).await;
        for (agent, result) in agents.iter().zip(results) {
            match result {
                Ok(entries) => journals.entries.extend(entries),
                Err(failure) => {
                    journals.missing.push(Missing { member: agent.name.clone(), error: failure.to_string() });
                    failures.push(failure);
                }
            }
        }
        let failure = failures.into_iter().max_by_key(Failure::code).filter(|_| journals.missing.len() == agents.len());
        failure.map_or(Ok(journals), Err)
    }

    /// The events of `period`, without the evidence that only the report needs.
    pub(crate) fn audit(self, period: &Range<u64>) -> Self {
        let mut entries = merge(self.entries);
        entries.retain(|entry| {
            period.contains(&entry.at_ms) && !matches!(entry.event, Event::Writable(_) | Event::BackupDue { .. })
        });
        Self { entries, ..self }
    }

    pub(crate) fn rows(&self) -> Vec<[String; 5]> {
        let missing = self
            .missing
            .iter()
            .map(|Missing { member, error }| ["", member, "", "", &format!("Journal missing: {error}")].map(str::to_owned));
        export::audit_rows(&self.entries).into_iter().chain(missing).collect()
    }

    /// `asked_ms` is the time before the journals were collected.
    pub(crate) fn report(self, period: Range<u64>, asked_ms: u64, targets: Targets) -> ClusterReport {
        ClusterReport { report: Report::new(&merge(self.entries), period, asked_ms, targets), missing: self.missing }
    }
}

impl ClusterReport {
    pub(crate) fn rows(&self) -> Vec<[String; 6]> {
        let missing = self
            .missing
            .iter()
            .map(|Missing { member, error }| ["journal missing", "", "", "", member, error].map(str::to_owned));
        export::report_rows(&self.report).into_iter().chain(missing).collect()
    }
}
