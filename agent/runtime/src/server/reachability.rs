//! Whether other members can connect to a server at its advertised address. Health probes use 127.0.0.1, and cannot tell.
//!
//! Only a failed connection counts. An agent that is unreachable or too old to probe proves nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join, join_all};
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::{MemberId, Reason, preflight};
use regent_node::external::split_address;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::ops::host_for_replication;
use crate::shared::Shared;
use crate::tick;

/// Long enough for one lost SYN, which the kernel sends again after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1200);
/// Includes the name lookup.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1800);
const PERIOD: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Keeps [`Shared::unreachable_reason`] current.
pub(crate) async fn watch(shared: Arc<Shared>) {
    let mut failed_before = false;
    loop {
        tick::sleep(if failed_before { RETRY_DELAY } else { PERIOD }).await;
        // Skip the probe in a stopped cluster: a server closes its port before it has shut down.
        let is_up = || shared.server_up.load(Relaxed) && !shared.state().stopped;
        let problem = if is_up() { probe_from_peers(&shared, shared.me).await.filter(|_| is_up()) } else { None };
        // Report a problem only after two failures in a row, because a single one may be a server restart.
        let is_confirmed = std::mem::replace(&mut failed_before, problem.is_some());
        let problem = problem.filter(|_| is_confirmed);
        if let (None, Some(problem)) = (shared.unreachable_reason.send_replace(problem.clone()), problem) {
            tracing::warn!(problem, "Needs attention");
        }
    }
}

/// Asks the other members to probe the server of `member`, and returns why it is unreachable.
pub(crate) async fn probe_from_peers(shared: &Shared, member: MemberId) -> Option<String> {
    let state = shared.state();
    let primary =
        state.primary.as_ref().map(|primary| primary.member).filter(|primary| *primary != member && !primary.is_source());
    let complaint = async |observer| {
        let problem = probe_from(shared, observer, member).await?;
        let Some(primary) = primary.filter(|primary| *primary != observer) else { return Some(problem) };
        // A replica that does not reach the primary either is itself at fault, unless the primary is down.
        let probes = join(probe_from(shared, observer, primary), probe_from(shared, member, primary)).await;
        (!matches!(probes, (Some(_), None))).then_some(problem)
    };
    let results = join_all(preflight::required_followers(&state, member).into_iter().map(complaint)).await;
    // If only some replicas cannot reach the primary, the fault is theirs.
    if state.is_primary_in(member, state.epoch) && results.contains(&None) {
        return None;
    }
    results.into_iter().flatten().next()
}

/// Why `observer` cannot connect to the server of `member`.
pub(crate) async fn probe_from(shared: &Shared, observer: MemberId, member: MemberId) -> Option<String> {
    if observer == shared.me {
        return probe(shared, member).await;
    }
    match shared.consensus().call(observer, PeerRequest::ProbeServer(member), PROBE_TIMEOUT).await {
        Ok(PeerReply::Obstacle(problem)) => problem,
        _ => None,
    }
}

/// Why this member cannot connect to the server of `member`.
pub(crate) async fn probe(shared: &Shared, member: MemberId) -> Option<String> {
    let state = shared.state();
    let advertised = &state.members.get(&member)?.database_address;
    let (host, port) = split_address(advertised).ok()?;
    let (host, _) = host_for_replication(shared, member, host).await;
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let connect_timeout = shared.deadline(CONNECT_TIMEOUT);
    let error =
        timeout(shared.deadline(PROBE_TIMEOUT), spawn_blocking(move || regent_sys::port::probe(&address, connect_timeout)))
            .await
            .ok()?
            .ok()?
            .err()?;
    Some(Reason::AddressUnreachable.tag(format!("{} cannot connect to its server at {advertised}: {error}", shared.me)))
}
