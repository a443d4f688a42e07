//! Obtains the member's id, and checks that the member still belongs to the cluster.
//!
//! ```text
//!   Raft directory already admitted ────────────────────────────► its id, immediately
//!   empty, in the initial `members` ── ask ─┬─ bound to us ─────► its id
//!                                           ├─ no cluster ──────► its id, with no vote until admission or bootstrap
//!                                           └─ bound elsewhere ─► join, or refuse to start
//!   empty, `join` ── ask until admitted ────────────────────────► a new id
//! ```
//!
//! A member whose Raft directory was emptied never votes under its old ID, which stays bound to the lost directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use futures_util::future::join_all;
use regent_api::{Api, Backend, Metrics};
use regent_consensus::{DirStatus, Tls, call_address};
use regent_core::MemberId;
use regent_core::message::{Join, JoinReply, PeerReply, PeerRequest};
use regent_node::config::{Config, TlsFiles};
use regent_node::logs::LogControl;
use regent_node::setup::load_tls;
use tokio::time::{Instant, sleep};

use super::joining_api::JoiningBackend;
use super::leaving;
use crate::event_loop::Event;
use crate::event_loop::start::fence_and_exit;
use crate::frontend::api_certificates::ApiCertificates;
use crate::frontend::backend;
use crate::shared::Shared;
use crate::tick;

/// The timeout for one round of join requests to the peers.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between rounds until the member is admitted.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How often a member checks that it still belongs to the cluster. A removed member is not notified.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often a joining member logs what it waits for.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a restarted bootstrap member may take to load the voters from its Raft log.
const RAFT_LOAD_WAIT: Duration = Duration::from_secs(5);
/// Time for a removed member's server to shut down cleanly. Then the process exits, which ends its lease.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A member's identity in its cluster.
pub(crate) struct Membership {
    pub(crate) id: MemberId,
    /// The random ID of its Raft directory.
    pub(crate) directory_id: u64,
    /// Whether it may take part in Raft already.
    pub(crate) admitted: bool,
    pub(crate) tls: Tls,
    /// The peer addresses received on admission.
    pub(crate) peers: BTreeMap<MemberId, String>,
}

/// The combined replies to one round of join requests.
#[derive(Debug, Default)]
pub(crate) struct JoinRound {
    admitted: Option<(MemberId, BTreeMap<MemberId, String>)>,
    /// Why the member can never be admitted.
    refusal: Option<String>,
    refused_by: Vec<String>,
    /// The refusal is because this ID was removed.
    pub(crate) removed: bool,
    /// Peers that replied that they belong to no cluster.
    unclustered: BTreeSet<MemberId>,
    /// Temporary refusals and unreachable peers.
    blockers: Vec<String>,
}

pub(crate) fn raft_dir(config: &Config) -> PathBuf {
    config.directory.join("raft")
}

/// Determines this member's identity. A joining member waits here for admission, and its API reports that.
pub(crate) async fn resolve_identity(
    config: &Arc<Config>,
    metrics: &Arc<Metrics>,
    logs: &LogControl,
) -> anyhow::Result<Membership> {
    let (dir, agent_dir) = (raft_dir(config), config.directory.clone());
    let stored = tokio::task::spawn_blocking(move || {
        let stored = DirStatus::of(&dir)?;
        let stored_id = stored.taken.as_ref().map(|identity| identity.member);
        if leaving::reset_if_removed(&agent_dir, &dir, stored_id)? { anyhow::Ok(DirStatus::of(&dir)?) } else { Ok(stored) }
    });
    let stored = stored.await??;
    let directory_id = stored.directory;
    let membership = |id, admitted, tls, peers| Membership { id, directory_id, admitted, tls, peers };
    if let Some(identity) = stored.taken {
        let id = match config.configured_id() {
            // A different configured ID is an error that the consensus layer reports, unless the member rejoined under a new ID.
            Some(configured) if config.join.is_empty() => configured,
            _ => identity.member,
        };
        return Ok(membership(id, true, load_tls(config, Some(id))?, BTreeMap::new()));
    }
    if let Some(id) = config.configured_id().filter(|_| config.is_bootstrap_member()) {
        let tls = load_tls(config, Some(id))?;
        let round = JoinClient { config, tls: tls.clone(), id: Some(id), directory_id }.query_peers(&[]).await;
        if let Some(reason) = round.missed_restore_hint(config).filter(|_| config.join.is_empty()) {
            bail!(reason);
        }
        match (round.admitted, round.refusal) {
            (Some((_, peers)), _) => return Ok(membership(id, true, tls, peers)),
            (None, Some(reason)) if config.join.is_empty() => {
                bail!("{reason}; set `join` to the other members' peer addresses, and it joins automatically")
            }
            (None, Some(reason)) => tracing::warn!(reason, "This directory is new to the cluster: joining as a new member"),
            (None, None) => return Ok(membership(id, false, tls, BTreeMap::new())),
        }
    }
    join(config, directory_id, metrics, logs).await
}

/// Requests admission until it is granted. Serves the API while it waits.
async fn join(config: &Arc<Config>, directory_id: u64, metrics: &Arc<Metrics>, logs: &LogControl) -> anyhow::Result<Membership> {
    let has_own_certificate = matches!(config.tls, TlsFiles::Files { .. });
    let tls = load_tls(config, None)?;
    let id = if has_own_certificate { tls.member() } else { config.configured_id().filter(|_| !config.is_bootstrap_member()) };
    let joining = Arc::new(JoiningBackend::new(config, logs));
    let mut api: Option<Api> = None;
    let client = JoinClient { config, tls, id, directory_id };
    let mut logged: Option<(String, Instant)> = None;
    loop {
        let round = client.query_peers(&[]).await;
        if let Some((id, peers)) = round.admitted {
            tracing::info!(member_id = %id, "Admitted to the cluster");
            if let Some(api) = api {
                api.shutdown().await;
            }
            return Ok(Membership { id, directory_id, admitted: true, tls: load_tls(config, Some(id))?, peers });
        }
        if let Some(reason) = round.refusal {
            return Err(anyhow!(reason));
        }
        let remedy = config.join_remedy.as_ref().map(|remedy| format!("; {remedy}")).unwrap_or_default();
        let blockers = round.summary() + &remedy;
        joining.record_attempt(&blockers);
        if api.is_none() {
            let backend = Arc::clone(&joining) as Arc<dyn Backend>;
            let certificates = ApiCertificates::new(client.tls.clone());
            api = Some(backend::serve(config, certificates, backend, Arc::clone(metrics), None, None)?);
        }
        if logged.as_ref().is_none_or(|(last, at)| *last != blockers || at.elapsed() > LOG_INTERVAL) {
            tracing::info!(blockers, "Waiting for admission to the cluster");
            logged = Some((blockers, Instant::now()));
        }
        sleep(RETRY_DELAY * 2).await;
    }
}

/// Sends join requests to the peers.
pub(crate) struct JoinClient<'a> {
    pub(crate) config: &'a Config,
    pub(crate) tls: Tls,
    pub(crate) id: Option<MemberId>,
    pub(crate) directory_id: u64,
}

impl JoinClient<'_> {
    fn request(&self) -> PeerRequest {
        let (info, engine) = (self.config.own_info(), self.config.engine);
        PeerRequest::Join(Box::new(Join {
            directory: self.directory_id,
            id: self.id,
            info,
            engine,
            reads_all_settings: true,
            brakes: true,
            knows_stall_tolerance: true,
        }))
    }

    /// Whether the Raft leader confirms that this member belongs to the cluster. False if no leader is known.
    async fn is_confirmed(&self, shared: &Shared) -> bool {
        let leader = shared.consensus().leadership().borrow().leader;
        let Some(leader) = leader else { return false };
        if leader == shared.me {
            return true;
        }
        let reply = shared.consensus().call(leader, self.request(), RPC_TIMEOUT).await;
        matches!(reply, Ok(PeerReply::Join(JoinReply::Taken { .. })))
    }

    /// Sends a join request to all configured peers, and to the `extra` addresses from the replicated state.
    pub(crate) async fn query_peers(&self, extra: &[String]) -> JoinRound {
        let config = self.config;
        let own_address = config.own_info().peer_address;
        let configured = config.members.iter().filter(|member| Some(member.id) != config.member.id).map(|member| &member.peer);
        let mut addresses: BTreeSet<String> = configured.chain(&config.join).chain(extra).cloned().collect();
        addresses.remove(&own_address);
        let request = self.request();
        let replies = join_all(addresses.iter().map(|address| call_address(&self.tls, address, &request, RPC_TIMEOUT))).await;
        let mut round = JoinRound::default();
        for result in replies {
            match result {
                Ok(replies) => replies.into_iter().for_each(|(peer, reply)| round.add_reply(self.id, peer, reply)),
                Err(reason) => round.blockers.push(reason),
            }
        }
        round
    }
}

impl JoinRound {
    fn add_reply(&mut self, own_id: Option<MemberId>, peer: Option<MemberId>, reply: Result<PeerReply, String>) {
        let name = peer.map_or_else(|| "somebody".to_owned(), |peer| peer.to_string());
        match reply {
            // Ignore this agent's own reply: a DNS name for all agents also resolves to it.
            _ if peer.is_some() && peer == own_id => {}
            Ok(PeerReply::Join(JoinReply::Taken { id, peers, .. })) => self.admitted = Some((id, peers)),
            Ok(PeerReply::Join(JoinReply::NoCluster)) => {
                self.unclustered.extend(peer);
                self.blockers.push(format!("{name} belongs to no cluster"));
            }
            Ok(PeerReply::Join(JoinReply::NotYet(reason))) => self.blockers.push(format!("{name}: {reason}")),
            Ok(PeerReply::Join(JoinReply::Never(reason))) => {
                self.refusal = Some(reason);
                self.refused_by.push(name);
            }
            Ok(PeerReply::Join(JoinReply::Removed(reason))) => (self.refusal, self.removed) = (Some(reason), true),
            Ok(other) => self.blockers.push(format!("{name} answered {other:?}")),
            Err(reason) => self.blockers.push(reason),
        }
    }

    /// The error to show if peers refuse this member after an offline restore or upgrade. They may have missed the step
    /// `regent restore --follow`. Their own refusal advises removing this member, although it has the restored data.
    fn missed_restore_hint(&self, config: &Config) -> Option<String> {
        let reason = self.refusal.as_ref().filter(|_| self.admitted.is_none() && !self.refused_by.is_empty())?;
        regent_node::state::configuration::previous_dir(&config.directory).exists().then(|| {
            format!(
                "this member has an unconfirmed restore or upgrade: if {} missed the --follow step, stop Regent there and run \
                 it; otherwise {reason}",
                self.refused_by.join(", ")
            )
        })
    }

    fn summary(&self) -> String {
        if self.blockers.is_empty() { "no peer to contact".to_owned() } else { self.blockers.join("; ") }
    }
}

/// Spawns the task that bootstraps the cluster if this member must, and obtains admission. Whenever no leader confirms the
/// membership, it asks the peers whether this member was moved or removed. With `rejoins`, a removed member joins as a new one at
/// its next start.
pub(crate) fn maintain_membership(config: &Arc<Config>, membership: &Membership, shared: &Arc<Shared>, rejoins: bool) {
    let (config, shared) = (Arc::clone(config), Arc::clone(shared));
    let (tls, directory_id) = (membership.tls.clone(), membership.directory_id);
    crate::task::spawn(async move {
        let client = JoinClient { config: &config, tls, id: Some(shared.me), directory_id };
        let started = Instant::now();
        loop {
            let consensus = shared.consensus();
            let admitted = consensus.is_admitted();
            let bootstraps = is_bootstrapper(&config, &shared) && consensus.metrics().voters.is_empty();
            if admitted && !bootstraps && client.is_confirmed(&shared).await {
                tick::sleep(CHECK_INTERVAL).await;
                continue;
            }
            let round = client.query_peers(&peer_addresses(&shared)).await;
            if let Some((_, peers)) = &round.admitted {
                consensus.learn_addresses(peers);
                if !admitted && let Err(error) = consensus.admit().await {
                    fence_and_exit(&shared, &format!("cannot record this member's admission: {error}")).await;
                }
            } else if let Some(reason) = &round.refusal {
                if round.removed && rejoins {
                    leaving::mark_removed(&config.directory, shared.me);
                }
                let missed_restore = round.missed_restore_hint(&config).filter(|_| !admitted);
                leave(&shared, missed_restore.as_ref().unwrap_or(reason)).await;
                return;
            }
            if bootstraps && consensus.metrics().voters.is_empty() && may_bootstrap(&config, &shared, &round, started) {
                bootstrap(&config, &shared).await;
            }
            tracing::debug!(?round, "Queried the peers");
            match admitted && !bootstraps {
                true => tick::sleep(CHECK_INTERVAL).await,
                false => sleep(RETRY_DELAY).await,
            }
        }
    });
}

pub(crate) fn peer_addresses(shared: &Shared) -> Vec<String> {
    let state = shared.state();
    let others = state.members.iter().filter(|(id, _)| **id != shared.me);
    others.map(|(_, info)| info.peer_address.clone()).filter(|address| !address.is_empty()).collect()
}

/// The initial member with the lowest ID bootstraps the cluster.
fn is_bootstrapper(config: &Config, shared: &Shared) -> bool {
    config.is_bootstrap_member() && config.members.iter().map(|member| MemberId(member.id)).min() == Some(shared.me)
}

/// Whether this member may bootstrap the cluster now. *Every* other initial member must report that it belongs to no cluster,
/// because a member whose Raft directory was emptied must never bootstrap a second cluster.
fn may_bootstrap(config: &Config, shared: &Shared, round: &JoinRound, started: Instant) -> bool {
    // After a restart the Raft log may still be loading, and the voters appear a moment later.
    let log_loaded = !shared.consensus().is_admitted() || shared.consensus().was_empty() || started.elapsed() > RAFT_LOAD_WAIT;
    let mut others = config.members.iter().map(|member| MemberId(member.id)).filter(|id| *id != shared.me);
    log_loaded && round.admitted.is_none() && others.all(|other| round.unclustered.contains(&other))
}

/// Starts Raft with one voter. The others are admitted one at a time.
async fn bootstrap(config: &Config, shared: &Shared) {
    let members = BTreeMap::from([(shared.me, config.own_info().peer_address)]);
    match shared.consensus().initialise(members).await {
        Ok(()) => tracing::info!("Bootstrapped the cluster's Raft group"),
        Err(error) => tracing::error!(%error, "Cannot bootstrap the cluster's Raft group"),
    }
}

/// Shuts down the server and exits, because this member no longer belongs to the cluster.
async fn leave(shared: &Arc<Shared>, reason: &str) {
    tracing::error!(reason, "This member does not belong to the cluster (any more): stopping");
    shared.send(Event::Stop).await;
    sleep(STOP_TIMEOUT).await;
    fence_and_exit(shared, reason).await;
}
