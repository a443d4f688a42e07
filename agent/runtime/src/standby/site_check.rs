//! Polls the other site, and resolves any conflict over which site accepts writes.
//!
//! Every agent polls, because any of them, even a witness, can become the Raft leader that decides a promotion. The primary acts on
//! the answer. Until it serves, the leader does, because the promotion waits for the fence.

use std::sync::Arc;
use std::time::Duration;

use regent_core::coordinator::SiteCheck;
use regent_core::standby::{OtherSite, Verdict};
use regent_core::state::{Command, Phase};
use regent_core::{ClusterState, Reason};
use regent_engine::Permit;
use regent_node::clock::wall_ms;
use regent_node::external::site::Site;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::permit::{EpochPermit, PrimaryPermit};
use super::{PROBE_TIMEOUT, PROPOSE_TIMEOUT, cluster_id, confirm_site_roles, is_serving_primary};
use crate::shared::Shared;

/// For this long after the agent's start, the other site may be starting too, so it is polled more often.
const START_PERIOD: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_millis(400);
/// The standby may stop replicating for this long without a warning, as it does in a failover at either site.
const REPLICATION_GAP_MAX: Duration = Duration::from_secs(30);

struct Round<'a> {
    shared: &'a Shared,
    site: &'a Site,
    /// As of before the poll, so that the answer is never older than this site's promotion.
    state: &'a ClusterState,
    /// Unix time of this agent's start.
    started_ms: u64,
}

pub(crate) fn start(shared: &Arc<Shared>) -> watch::Receiver<SiteCheck> {
    let has_site = shared.external.as_ref().is_some_and(|external| external.is_site());
    let (sender, receiver) = watch::channel(if has_site { SiteCheck::Pending } else { SiteCheck::Absent });
    crate::task::spawn(run(Arc::clone(shared), sender));
    receiver
}

async fn run(shared: Arc<Shared>, sender: watch::Sender<SiteCheck>) {
    let Some((external, site)) = shared.external.as_ref().and_then(|external| Some((external, external.site.as_ref()?))) else {
        return;
    };
    let (started, started_ms) = (Instant::now(), wall_ms());
    let mut replicated_at = started;
    loop {
        let is_starting = started.elapsed() < START_PERIOD;
        let was_absent = matches!(*sender.borrow(), SiteCheck::Absent);
        // An agent without a Raft leader takes seconds to answer.
        if is_starting && was_absent && site.is_reachable().await {
            sender.send_replace(SiteCheck::Pending);
        }
        let state = shared.state();
        let answer = site.fetch().await.map(|other| Arc::new(OtherSite { replicated: external.lineage(), ..other }));
        sender
            .send_replace(answer.as_ref().map_or(SiteCheck::Absent, |other| SiteCheck::Answered(Arc::clone(other), started_ms)));
        let round = Round { shared: &shared, site, state: &state, started_ms };
        let is_primary = is_serving_primary(&shared, &state);
        if state.is_standby() || answer.as_ref().is_ok_and(|other| other.is_replicating()) {
            replicated_at = Instant::now();
        }
        let conflict = match &answer {
            Ok(other) if is_primary => round.resolve(other).await,
            Ok(other) => round.fence_before_promotion(other).await,
            Err(error) => round.warn_of_silence(error).await,
        };
        let has_no_standby = is_primary && replicated_at.elapsed() > REPLICATION_GAP_MAX;
        external.warn(conflict.or_else(|| has_no_standby.then(|| no_standby_warning(answer.err()))));
        sleep(if is_starting { START_INTERVAL } else { PROBE_TIMEOUT }).await;
    }
}

impl Round<'_> {
    /// The primary's part. Returns the warning to show.
    async fn resolve(&self, other: &OtherSite) -> Option<String> {
        let address = Site::primary_in(&other.view).unwrap_or_else(|| "a member".to_owned());
        match other.verdict(self.state, self.started_ms, wall_ms()) {
            Verdict::Idle => stranded_writes_warning(other),
            Verdict::Settle => {
                confirm_site_roles(self.shared, self.state.epoch).await;
                None
            }
            Verdict::Superseded => Some(Reason::SiteSuperseded.tag(format!(
                "split brain: {address} of the other site was promoted after this one, so this site may not fail over: let it fence \
                 this site, or stop all services of either site"
            ))),
            Verdict::Foreign => Some(
                Reason::SiteForeign
                    .tag(format!("another cluster answers at {address}, in place of the other site: correct `source.site`")),
            ),
            Verdict::StepDown => Some(Reason::SiteSteppedDown.tag(self.step_down(other, &address).await)),
            Verdict::Fence => self.fence(&PrimaryPermit(self.shared, self.state.epoch)).await,
            Verdict::SplitBrain => Some(Reason::SiteSplitBrain.tag(format!(
                "split brain: this cluster and {address} both accept writes: choose the site to keep, and stop the other"
            ))),
        }
    }

    /// The leader's part. Returns the warning to show.
    async fn fence_before_promotion(&self, other: &OtherSite) -> Option<String> {
        let selected = self.state.primary.as_ref().filter(|primary| primary.phase == Phase::Appointed)?;
        let is_leader = self.shared.consensus().leadership().borrow().is_leader;
        if !is_leader || other.verdict(self.state, self.started_ms, wall_ms()) != Verdict::Fence {
            return None;
        }
        self.fence(&EpochPermit { shared: self.shared, primary: selected.member, epoch: selected.epoch }).await
    }

    async fn warn_of_silence(&self, error: &anyhow::Error) -> Option<String> {
        let is_back =
            is_serving_primary(self.shared, self.state) && self.state.is_source_lost() && self.site.is_reachable().await;
        is_back.then(|| unfenced_warning(error))
    }

    async fn fence(&self, permit: &dyn Permit) -> Option<String> {
        if let Err(error) = self.site.demote(&cluster_id(self.state), permit).await {
            tracing::error!(%error, "The other site is reachable again and could not be fenced");
            return Some(unfenced_warning(&error));
        }
        tracing::warn!("Fenced the other site, which was declared lost and is reachable again");
        confirm_site_roles(self.shared, self.state.epoch).await;
        None
    }

    /// Stops writes on this site. No data are discarded until an operator chooses the site to keep.
    async fn step_down(&self, other: &OtherSite, address: &str) -> String {
        let request = Command::RequestHandOver { epoch: self.state.epoch, heir: other.view.cluster_id.clone() };
        let result = self.shared.consensus().propose(request, PROPOSE_TIMEOUT).await;
        let outcome = result.map_or_else(|error| error.to_string(), |applied| applied.to_string());
        tracing::warn!(address, outcome, "The other site had a primary while this one was down; stopping writes on this site");
        format!(
            "{address} of the other site was primary while this site was down: this site stops accepting writes and keeps its \
             data"
        )
    }
}

fn stranded_writes_warning(other: &OtherSite) -> Option<String> {
    let stranded = other.view.members.iter().filter(|member| member.warning_of(&[Reason::NeverFollowedSite]).is_some());
    let names = stranded.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| {
        Reason::NeverFollowedSite.tag(format!("{names} of the other site may hold acknowledged writes that this site lacks"))
    })
}

fn no_standby_warning(error: Option<anyhow::Error>) -> String {
    let cause = error.map_or_else(|| "see `regentctl list` there".to_owned(), |error| Reason::escape(&format!("{error:#}")));
    Reason::SiteNotReplicating.tag(format!("the other site does not replicate, so it lacks the latest writes: {cause}"))
}

fn unfenced_warning(error: &anyhow::Error) -> String {
    Reason::SiteSplitBrain
        .tag(format!("split brain: the lost site is back, cannot be fenced and may accept writes: stop that site ({error:#})"))
}
