//! Obtains the member's id, and checks that the member still belongs to the cluster.
//!
//! ```text
//!   directory already admitted ─────────────────────────────────► its id, immediately
//!   empty, in the initial `members` ── ask ─┬─ bound to us ─────► its id
//!                                           ├─ no cluster ──────► its id, with no vote until admission or bootstrap
//!                                           └─ bound elsewhere ─► join, or refuse to start
//!   empty, `join` ── ask until admitted ────────────────────────► a new id
//! ```
//!
//! An emptied directory never votes under its old id, because the cluster has bound that id to the lost directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use futures_util::future::join_all;
use regent_api::{Api, Backend, Metrics};
use regent_consensus::{Standing, Tls, ask};
use regent_core::MemberId;
use regent_core::message::{Join, JoinReply, PeerReply, PeerRequest};
use regent_node::config::{Config, TlsFiles};
use regent_node::logs::LogControl;
use regent_node::setup::load_tls;
use regent_sys::file::with_suffix;
use tokio::time::{Instant, sleep};

use super::leaving;
use super::newcomer::Newcomer;
use crate::event_loop::Event;
use crate::event_loop::start::die;
use crate::frontend::api_certificates::ApiCertificates;
use crate::frontend::backend;
use crate::shared::Shared;
use crate::tick;

/// One round of questions.
const ASK: Duration = Duration::from_secs(2);
/// Pause between two rounds of a member that was not taken in yet.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// How often a member makes sure that it belongs to the cluster still: nobody tells one that was removed.
const LOOK: Duration = Duration::from_secs(2);
/// What a newcomer waits for is said again after this.
const SAY_AGAIN: Duration = Duration::from_secs(10);
/// A founder whose directory was taken in before knows its voters within this.
const OWN_LOG: Duration = Duration::from_secs(5);
/// A removed member's server is stopped in order within this; else the process ends and its lease with it.
const STOP: Duration = Duration::from_secs(30);

/// A member's place in its cluster.
pub(crate) struct Membership {
    pub(crate) id: MemberId,
    /// Random number of its Raft directory.
    pub(crate) directory: u64,
    /// Whether it may take part in Raft already.
    pub(crate) admitted: bool,
    pub(crate) tls: Tls,
    /// Members that it was told of.
    pub(crate) peers: BTreeMap<MemberId, String>,
}

/// What a round of questions brought.
#[derive(Debug, Default)]
pub(crate) struct Round {
    taken: Option<(MemberId, BTreeMap<MemberId, String>)>,
    never: Option<String>,
    refused_by: Vec<String>,
    /// Never, for its id was removed.
    pub(crate) removed: bool,
    /// Who belongs to no cluster.
    without: BTreeSet<MemberId>,
    /// Why it is not now, and who did not answer.
    waits: Vec<String>,
}

pub(crate) fn raft_dir(config: &Config) -> PathBuf {
    config.directory.join("raft")
}

/// Finds out who this member is. A newcomer waits here until it is taken in, and its API says so.
pub(crate) async fn find_place(config: &Arc<Config>, figures: &Arc<Metrics>, logs: &LogControl) -> anyhow::Result<Membership> {
    let (dir, own) = (raft_dir(config), config.directory.clone());
    let standing = tokio::task::spawn_blocking(move || {
        let standing = Standing::of(&dir)?;
        let taken = standing.taken.as_ref().map(|identity| identity.member);
        if leaving::empty_removed(&own, &dir, taken)? { anyhow::Ok(Standing::of(&dir)?) } else { Ok(standing) }
    });
    let standing = standing.await??;
    let directory = standing.directory;
    let place = |id, admitted, tls, peers| Membership { id, directory, admitted, tls, peers };
    if let Some(identity) = standing.taken {
        let id = match config.written_id() {
            // Another id in the settings is a mistake, which the consensus names, unless it has joined under a new one.
            Some(written) if config.join.is_empty() => written,
            _ => identity.member,
        };
        return Ok(place(id, true, load_tls(config, Some(id))?, BTreeMap::new()));
    }
    if let Some(id) = config.written_id().filter(|_| config.is_first()) {
        let tls = load_tls(config, Some(id))?;
        let round = JoinClient { config, tls: tls.clone(), id: Some(id), directory }.round(&[]).await;
        if let Some(why) = round.missed_follow(config).filter(|_| config.join.is_empty()) {
            bail!(why);
        }
        match (round.taken, round.never) {
            (Some((_, peers)), _) => return Ok(place(id, true, tls, peers)),
            (None, Some(why)) if config.join.is_empty() => {
                bail!("{why}; set `join` to the other members' peer addresses, and it joins automatically")
            }
            (None, Some(why)) => tracing::warn!(why, "This directory is new to the cluster: joining as a new member"),
            (None, None) => return Ok(place(id, false, tls, BTreeMap::new())),
        }
    }
    join(config, directory, figures, logs).await
}

/// Asks to be taken in, until it is. Who must wait opens the API meanwhile.
async fn join(config: &Arc<Config>, directory: u64, figures: &Arc<Metrics>, logs: &LogControl) -> anyhow::Result<Membership> {
    let own_certificate = matches!(config.tls, TlsFiles::Files { .. });
    let tls = load_tls(config, None)?;
    let id = if own_certificate { tls.member() } else { config.written_id().filter(|_| !config.is_first()) };
    let newcomer = Arc::new(Newcomer::new(config, logs));
    let mut api: Option<Api> = None;
    let asker = JoinClient { config, tls, id, directory };
    let mut said: Option<(String, Instant)> = None;
    loop {
        let round = asker.round(&[]).await;
        if let Some((id, peers)) = round.taken {
            tracing::info!(member = %id, "Admitted to the cluster");
            if let Some(api) = api {
                api.shutdown().await;
            }
            return Ok(Membership { id, directory, admitted: true, tls: load_tls(config, Some(id))?, peers });
        }
        if let Some(why) = round.never {
            return Err(anyhow!(why));
        }
        let remedy = config.join_remedy.as_ref().map(|remedy| format!("; {remedy}")).unwrap_or_default();
        let waits = round.words() + &remedy;
        newcomer.asked(&waits);
        if api.is_none() {
            let backend = Arc::clone(&newcomer) as Arc<dyn Backend>;
            let certificates = ApiCertificates::new(asker.tls.clone());
            api = Some(backend::serve(config, certificates, backend, Arc::clone(figures), None, None)?);
        }
        if said.as_ref().is_none_or(|(words, at)| *words != waits || at.elapsed() > SAY_AGAIN) {
            tracing::info!(waits, "Waiting for admission to the cluster");
            said = Some((waits, Instant::now()));
        }
        sleep(ASK_AGAIN * 2).await;
    }
}

/// Asks around.
pub(crate) struct JoinClient<'a> {
    pub(crate) config: &'a Config,
    pub(crate) tls: Tls,
    pub(crate) id: Option<MemberId>,
    pub(crate) directory: u64,
}

// === impl JoinClient ===

impl JoinClient<'_> {
    fn request(&self) -> PeerRequest {
        let (info, engine) = (self.config.own_info(), self.config.engine);
        PeerRequest::Join(Box::new(Join {
            directory: self.directory,
            id: self.id,
            info,
            engine,
            reads_all_settings: true,
            brakes: true,
            knows_stall_tolerance: true,
        }))
    }

    /// Whether the leader, if one is known, still counts this member in; what it would say otherwise a round brings.
    async fn leader_knows_us(&self, shared: &Shared) -> bool {
        let leader = shared.consensus().leadership().borrow().leader;
        let Some(leader) = leader else { return false };
        if leader == shared.me {
            return true;
        }
        let reply = shared.consensus().call(leader, self.request(), ASK).await;
        matches!(reply, Ok(PeerReply::Join(JoinReply::Taken { .. })))
    }

    /// One question to everybody whose address is known, `more` of them from the state.
    pub(crate) async fn round(&self, more: &[String]) -> Round {
        let config = self.config;
        let own_address = config.own_info().peer_address;
        let written = config.members.iter().filter(|member| Some(member.id) != config.member.id).map(|member| &member.peer);
        let mut addresses: BTreeSet<String> = written.chain(&config.join).chain(more).cloned().collect();
        addresses.remove(&own_address);
        let request = self.request();
        let answers = join_all(addresses.iter().map(|address| ask(&self.tls, address, &request, ASK))).await;
        let mut round = Round::default();
        for answer in answers {
            match answer {
                Ok(answers) => answers.into_iter().for_each(|(who, reply)| round.take(self.id, who, reply)),
                Err(why) => round.waits.push(why),
            }
        }
        round
    }
}

// === impl Round ===

impl Round {
    fn take(&mut self, own: Option<MemberId>, who: Option<MemberId>, reply: Result<PeerReply, String>) {
        let name = who.map_or_else(|| "somebody".to_owned(), |who| who.to_string());
        match reply {
            // A name that stands for all agents stands for this one as well.
            _ if who.is_some() && who == own => {}
            Ok(PeerReply::Join(JoinReply::Taken { id, peers, .. })) => self.taken = Some((id, peers)),
            Ok(PeerReply::Join(JoinReply::NoCluster)) => {
                self.without.extend(who);
                self.waits.push(format!("{name} belongs to no cluster"));
            }
            Ok(PeerReply::Join(JoinReply::NotYet(why))) => self.waits.push(format!("{name}: {why}")),
            Ok(PeerReply::Join(JoinReply::Never(why))) => {
                self.never = Some(why);
                self.refused_by.push(name);
            }
            Ok(PeerReply::Join(JoinReply::Removed(why))) => (self.never, self.removed) = (Some(why), true),
            Ok(other) => self.waits.push(format!("{name} answered {other:?}")),
            Err(why) => self.waits.push(why),
        }
    }

    /// After an offline restore, a member of the previous cluster would advise removing the member that has the restored data.
    fn missed_follow(&self, config: &Config) -> Option<String> {
        let why = self.never.as_ref().filter(|_| self.taken.is_none() && !self.refused_by.is_empty())?;
        with_suffix(&config.directory, ".before").exists().then(|| {
            format!(
                "this member has an unconfirmed restore or upgrade: if {} missed the --follow step, stop Regent there and run \
                 it; otherwise {why}",
                self.refused_by.join(", ")
            )
        })
    }

    fn words(&self) -> String {
        if self.waits.is_empty() { "no peer to contact".to_owned() } else { self.waits.join("; ") }
    }
}

/// Founds the cluster, if that is for this member to do; is taken in; and, whenever no leader is found for long, asks whether
/// this member was moved or removed. One that was removed and `returns` is a new member after its next start.
pub(crate) fn belong(config: &Arc<Config>, place: &Membership, shared: &Arc<Shared>, returns: bool) {
    let (config, shared) = (Arc::clone(config), Arc::clone(shared));
    let (tls, directory) = (place.tls.clone(), place.directory);
    tokio::spawn(async move {
        let asker = JoinClient { config: &config, tls, id: Some(shared.me), directory };
        let begun = Instant::now();
        loop {
            let consensus = shared.consensus();
            let admitted = consensus.is_admitted();
            let founds = is_founder(&config, &shared) && consensus.metrics().voters.is_empty();
            if admitted && !founds && asker.leader_knows_us(&shared).await {
                tick::rest(LOOK).await;
                continue;
            }
            let round = asker.round(&addresses(&shared)).await;
            if let Some((_, peers)) = &round.taken {
                consensus.learn_addresses(peers);
                if !admitted && let Err(error) = consensus.admit().await {
                    die(&shared, &format!("cannot record this member's admission: {error}")).await;
                }
            } else if let Some(why) = &round.never {
                if round.removed && returns {
                    leaving::note(&config.directory, shared.me);
                }
                let missed_follow = round.missed_follow(&config).filter(|_| !admitted);
                leave(&shared, missed_follow.as_ref().unwrap_or(why)).await;
                return;
            }
            if founds && consensus.metrics().voters.is_empty() && may_found(&config, &shared, &round, begun) {
                found(&config, &shared).await;
            }
            tracing::debug!(?round, "Queried the peers");
            match admitted && !founds {
                true => tick::rest(LOOK).await,
                false => sleep(ASK_AGAIN).await,
            }
        }
    });
}

pub(crate) fn addresses(shared: &Shared) -> Vec<String> {
    let state = Arc::clone(&shared.consensus().state().borrow().state);
    let others = state.members.iter().filter(|(id, _)| **id != shared.me);
    others.map(|(_, info)| info.peer_address.clone()).filter(|address| !address.is_empty()).collect()
}

/// The lowest of the first members founds.
fn is_founder(config: &Config, shared: &Shared) -> bool {
    config.is_first() && config.members.iter().map(|member| MemberId(member.id)).min() == Some(shared.me)
}

/// Only while *every* other one says that it knows of no cluster: an emptied directory must never found a second one.
fn may_found(config: &Config, shared: &Shared, round: &Round, begun: Instant) -> bool {
    // Our own log may be on its way still: a restarted founder has voters a moment later.
    let settled = !shared.consensus().is_admitted() || shared.consensus().was_empty() || begun.elapsed() > OWN_LOG;
    let mut others = config.members.iter().map(|member| MemberId(member.id)).filter(|id| *id != shared.me);
    settled && round.taken.is_none() && others.all(|other| round.without.contains(&other))
}

/// One voter; the others are taken in one after the other.
async fn found(config: &Config, shared: &Shared) {
    let members = BTreeMap::from([(shared.me, config.own_info().peer_address)]);
    match shared.consensus().initialise(members).await {
        Ok(()) => tracing::info!("Bootstrapped the cluster's Raft group"),
        Err(error) => tracing::error!(%error, "Cannot bootstrap the cluster's Raft group"),
    }
}

/// This member does not belong here any more: it stops its server in order, and ends.
async fn leave(shared: &Arc<Shared>, why: &str) {
    tracing::error!(why, "This member does not belong to the cluster (any more): stopping");
    shared.send(Event::Stop).await;
    sleep(STOP).await;
    die(shared, why).await;
}
