//! Collects the facts from all members at once. It only reads, and each request has the client's timeout.

use futures_util::future::join_all;
use regent_client::{Reply, StatusCode};
use regent_core::message::ServerStatus;
use regent_core::view::{ClusterView, MemberView};
use serde::de::DeserializeOwned;

use super::facts::{Agent, ClockOffset, Fact, Facts, Missing, Port};
use super::probe;
use crate::client::{Client, check_status};
use crate::failure::Failure;
use crate::journal::now_ms;

pub(super) async fn collect_facts(client: &Client) -> Facts {
    let given = client.addresses();
    let agents = query_all(client, &given).await;
    let mut facts = Facts {
        now_ms: now_ms().cast_signed(),
        cluster: best_view(&agents),
        agents,
        ports: None,
        parameters: Err(Missing::NotReported),
    };

    let remaining = facts.members().filter(|member| facts.agent(member).is_err() && !given.contains(&member.api_address));
    let remaining: Vec<String> = remaining.map(|member| member.api_address.clone()).collect();
    facts.agents.extend(query_all(client, &remaining).await);
    facts.cluster = best_view(&facts.agents);

    // One agent reports the parameters of all members.
    let reporter = facts.members().find_map(|member| facts.agent(member).ok()).map(|agent| agent.address.clone());
    if let Some(address) = reporter {
        facts.parameters = parse(get(&client.authenticated(), &address, "/parameters").await);
    }
    if probe::IS_SUPPORTED && !client.is_tunneled() {
        let probes = facts.members().flat_map(|member| ports(&facts, member)).map(async |port| Port {
            error: probe::connect(&port.address, client.timeout()).await.err().map(|error| error.to_string()),
            ..port
        });
        facts.ports = Some(join_all(probes).await);
    }
    facts
}

/// Returns the most current view of the cluster. The first agent that reports a cluster ID determines which cluster that is. That
/// agent may be partitioned, so all views of its cluster are ranked: by generation (which each recovery from quorum loss raises),
/// then by epoch, then by whether they have a Raft leader.
fn best_view(agents: &[Agent]) -> Option<ClusterView> {
    let views = agents.iter().filter_map(|agent| agent.cluster.as_ref().ok());
    let first = views.clone().min_by_key(|view| view.cluster_id.is_empty())?;
    let same = views.filter(|view| view.cluster_id == first.cluster_id);
    same.max_by_key(|view| (view.generation, view.epoch, view.leader.is_some())).cloned()
}

async fn query_all(client: &Client, addresses: &[String]) -> Vec<Agent> {
    // Fetch `/cluster` first: the first request opens the tunnel to a pod, and that delay would distort the clock reading.
    let views = join_all(addresses.iter().map(|address| get(client, address, "/cluster"))).await;
    join_all(addresses.iter().zip(views).map(|(address, view)| query_agent(client, address, view))).await
}

async fn query_agent(client: &Client, address: &str, cluster: Fact<Reply>) -> Agent {
    let read = async |client: &Client, path: &str| match &cluster {
        Ok(_) => get(client, address, path).await,
        Err(missing) => Err(missing.clone()),
    };
    let (sent_ms, own, received_ms) = (now_ms().cast_signed(), read(client, "/patroni").await, now_ms().cast_signed());
    let date = own.as_ref().map_err(Clone::clone).and_then(|reply| reply.date.ok_or(Missing::NotReported));
    Agent {
        address: address.to_owned(),
        // The `Date` header is rounded down to the second, so assume the middle of that second.
        clock: date.map(|date| ClockOffset {
            ahead_ms: date.as_millisecond() + 500 - sent_ms.midpoint(received_ms),
            error_ms: 500 + (received_ms - sent_ms).abs() / 2,
        }),
        own_status: parse(own),
        settings: parse(read(client, "/config").await),
        address_rules: parse(read(&client.authenticated(), "/address-rules").await),
        backups: parse(read(client, "/backups").await),
        router: parse(read(&client.authenticated(), "/endpoints").await),
        fencing: parse(read(&client.authenticated().with_min_timeout(crate::fencing::STATUS_TIMEOUT), "/fencing").await),
        cluster: parse(cluster),
    }
}

/// The ports that `member` should listen on, apart from its API.
fn ports(facts: &Facts, member: &MemberView) -> Vec<Port> {
    let mut ports = vec![("peer", member.peer_address.clone())];
    // The check `members` reports a server that does not run.
    if !matches!(member.server, ServerStatus::Stopped | ServerStatus::Starting | ServerStatus::Recloning) {
        ports.push(("database", member.database_address.clone()));
    }
    if let (Ok(router), Some((host, _))) = (facts.get(member, |agent| &agent.router), member.api_address.rsplit_once(':')) {
        ports.extend(router.read_write_port.map(|port| ("read-write", format!("{host}:{port}"))));
        let shared = router
            .virtual_ip
            .as_ref()
            .map(|virtual_ip| virtual_ip.address)
            .zip(router.read_write_port)
            .map(std::net::SocketAddr::from);
        ports.extend(shared.map(|address| ("virtual IP", address.to_string())));
        ports.extend(router.read_only_port.map(|port| ("read-only", format!("{host}:{port}"))));
    }
    let known = ports.into_iter().filter(|(_, address)| !address.is_empty());
    known.map(|(purpose, address)| Port { member: member.id, purpose, address, error: None }).collect()
}

/// Sends a GET request. Any status other than success becomes the reason why the fact is missing.
pub(super) async fn get(client: &Client, address: &str, path: &str) -> Fact<Reply> {
    let missing = |failure| match failure {
        Failure::Denied(reason) => Missing::Denied(reason),
        Failure::Unreachable(reason) => Missing::Unreachable(reason),
        other => Missing::BadReply(other.to_string()),
    };
    let reply = client.get_raw(address, path).await.map_err(missing)?;
    match reply.status {
        StatusCode::OK => Ok(reply),
        StatusCode::NOT_FOUND => Err(Missing::NotReported),
        status => check_status(status, reply.json().unwrap_or_default()).map(|_| reply).map_err(missing),
    }
}

pub(super) fn parse<T: DeserializeOwned>(reply: Fact<Reply>) -> Fact<T> {
    reply?.json().map_err(|error| Missing::BadReply(format!("cannot parse the response: {error}")))
}
