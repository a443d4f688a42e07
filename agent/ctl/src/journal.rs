//! Collects the journals (logs of audit records and events) of all members.

use futures_util::future::join_all;
use jiff::Timestamp;
use regent_client::Method;
use regent_core::view::ClusterView;
use regent_journal::Page;
use regent_journal::cluster::{Journals, read_pages};
use serde::Serialize;

use crate::client::{Client, check_status};
use crate::failure::Failure;

/// A member's name and API address.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Agent {
    pub(crate) name: String,
    pub(crate) api_address: String,
}

pub(crate) fn now_ms() -> u64 {
    Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}

pub(crate) fn agents(view: &ClusterView) -> Vec<Agent> {
    let members = view.members.iter().filter(|member| view.named(&member.name).is_some_and(|newest| newest.id == member.id));
    members.map(|member| Agent { name: member.name.clone(), api_address: member.api_address.clone() }).collect()
}

async fn fetch_page(client: &Client, agent: &Agent, path: String) -> Result<Page, Failure> {
    let (status, body) = client.forward(&agent.api_address, &Method::GET, &path, None).await?;
    if status == 404 {
        return Err(Failure::Refused(format!("the agent of {} has no journal: upgrade it", agent.name)));
    }
    serde_json::from_value(check_status(status, body)?).map_err(|error| Failure::Refused(format!("invalid journal: {error}")))
}

/// Everything written since `from_ms`. Fails only if no member can be read.
pub(crate) async fn collect(client: &Client, agents: &[Agent], from_ms: u64) -> Result<Journals, Failure> {
    let (client, mut journals, mut failures) = (&client.authenticated(), Journals::default(), Vec::new());
    let results = join_all(agents.iter().map(|agent| read_pages(from_ms, move |path| fetch_page(client, agent, path)))).await;
    for (agent, result) in agents.iter().zip(results) {
        let result = result.map_err(|failure| {
            let error = failure.to_string();
            failures.push(failure);
            error
        });
        journals.add(&agent.name, result);
    }
    let failure = failures.into_iter().max_by_key(Failure::exit_code).filter(|_| journals.missing.len() == agents.len());
    failure.map_or(Ok(journals), Err)
}
