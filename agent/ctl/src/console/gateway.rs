//! Forwards the console's requests to the members. It tracks their addresses, so the console keeps working if the first member
//! fails.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper::{Method, StatusCode};
use regent_access::{Identity, Role};
use regent_core::serving::Serving;
use regent_core::view::ClusterView;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::client::Client;
use crate::failure::Failure;
use crate::journal::{Agent, agents};

/// Longer than the 10 s after which an agent gives up on a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(11);
/// Longer than the 1.5 s that an agent may wait for the Raft leader's status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(2500);

pub(super) struct Gateway {
    pub(super) cluster: String,
    agents: watch::Sender<Vec<Agent>>,
}

impl Gateway {
    pub(super) fn new(view: &ClusterView) -> Self {
        Self { cluster: view.name.clone(), agents: watch::Sender::new(agents(view)) }
    }

    pub(super) fn agents(&self) -> Vec<Agent> {
        self.agents.borrow().clone()
    }

    /// Authenticates `client` with all members in parallel, so that a login needs only one of them to respond.
    pub(super) async fn identify(&self, client: &Client) -> Result<Identity, Failure> {
        let clients: Vec<Client> = self.agents().iter().map(|agent| client.for_members(&[&agent.api_address])).collect();
        let mut replies: FuturesUnordered<_> = clients.iter().map(|client| client.get::<Identity>("/whoami")).collect();
        let mut failure = Failure::Unreachable("the cluster has no members yet".to_owned());
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(identity) => return identity.require(Role::View).map(|()| identity).map_err(Failure::Denied),
                Err(other) if !matches!(failure, Failure::Denied(_)) => failure = other,
                Err(_) => {}
            }
        }
        Err(failure)
    }

    pub(super) async fn forward(
        &self,
        client: &Client,
        member: &str,
        method: &Method,
        path: &str,
        body: &Value,
    ) -> Result<(StatusCode, Value), Failure> {
        let agent = self.agents().into_iter().find(|agent| agent.name == member);
        let address = agent.ok_or_else(|| Failure::Usage(format!("there is no member '{member}'")))?.api_address;
        if method != Method::GET {
            return client.with_min_timeout(CHANGE_TIMEOUT).forward(&address, method, path, Some(body)).await;
        }
        let reply = client.forward(&address, method, path, None);
        if path != "/cluster" {
            return reply.await;
        }
        let (status, mut reply) = timeout(STATUS_TIMEOUT, reply)
            .await
            .map_err(|_| Failure::Unreachable(format!("{address}: no answer within {STATUS_TIMEOUT:?}")))??;
        let Some(view) = serde_json::from_value::<ClusterView>(reply.clone()).ok().filter(|_| reply.is_object()) else {
            return Ok((status, reply));
        };
        // Compute `serving` here, because older agents do not send it.
        reply["serving"] = serde_json::json!(Serving::of(&view));
        // Update the addresses only from a member that has a leader, because others may have a stale membership.
        if view.leader.is_some() && view.name == self.cluster {
            self.agents.send_replace(agents(&view));
        }
        Ok((status, reply))
    }
}
