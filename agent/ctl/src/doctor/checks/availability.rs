//! Checks that the cluster accepts writes, and would do so after the loss of any one member.

use regent_core::health::{Answer, Health};
use regent_core::serving::Serving;
use regent_core::settings::Durability;
use regent_core::state::SyncMode;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Reason, versions};

use super::{START_AGENT_REMEDY, Verdicts, format_duration, is_standby, is_witness, remedy_for};
use crate::doctor::facts::{Fact, Facts, Missing};
use crate::doctor::report::{Status, Verdict, failed, ok, skipped, unknown, warning};
use crate::tables::not_serving;

/// The threshold of the alert `RegentReplicationLag`.
const LAG_MAX_MS: u64 = 30_000;
const REMEDY_REPAIR: &str = "Repair the members that the `members` check names.";
const REMEDY_SEE_DOCS: &str = "Look up the message in docs/troubleshoot/members.md, and read the member's logs.";

pub(super) fn check_primary(facts: &Facts, view: &ClusterView) -> Verdicts {
    let writers = facts.members().filter(|member| facts.own_view(member).is_ok_and(|own| own.says_writable));
    let writers: Vec<&str> = writers.map(|member| member.name.as_str()).collect();
    let serving = Serving::of(view);
    let failure = |serving: &Serving| failed(not_serving(serving), remedy_for(&format!("[{}]", serving.reason), REMEDY_SEE_DOCS));
    Ok(vec![match facts.members().find(|member| serving.ok && Some(member.id) == view.primary) {
        _ if writers.len() > 1 => failed(
            format!("several servers report that they are writable: {}", writers.join(", ")),
            "Run doctor again, because a switchover can look like this. If it persists, stop the server that is not the primary.",
        ),
        _ if is_standby(view) => skipped(format!("this is a standby cluster: {}", view.status)),
        // The primary's own agent must agree, because the leader's report of it may be old.
        Some(primary) => match Serving::of(facts.get(primary, |agent| &agent.cluster)?) {
            own if own.ok => ok(format!("{} accepts writes", primary.name)),
            own => failure(&own),
        },
        None => failure(&serving),
    }])
}

pub(super) fn check_quorum(facts: &Facts, view: &ClusterView) -> Verdicts {
    if view.leader.is_none() {
        let remedy = "Start a majority of the agents, and open the peer port between them. If they are permanently lost, see \
                      `regentctl recover --help`.";
        return Ok(vec![failed("no quorum: the agents that responded know no Raft leader", remedy)]);
    }
    let voters: Vec<_> = facts.members().filter(|member| matches!(member.standing.as_str(), "" | "leaving")).collect();
    let connected: Vec<_> = voters.iter().copied().filter(|member| is_connected(facts, member)).collect();
    let (majority, count) = (voters.len() / 2 + 1, format!("{} of {} voters are connected", connected.len(), voters.len()));
    let at_risk = format!("{count}: the loss of one stops all writes");
    Ok(vec![if super::fencing::replaces_third_vote(facts) {
        ok(format!("{count}: each can fence the other and continue alone"))
    } else if voters.len() < 3 {
        let message = match voters[..] {
            [only] => format!("only {} votes: there is no automatic failover if it is lost", only.name),
            _ => at_risk,
        };
        warning(message, "Add members or a witness until there are three: `regentctl member add-hint`.")
    } else if connected.len() <= majority {
        failed(at_risk, REMEDY_REPAIR)
    } else {
        require_direct_replies(facts, &connected, majority + 1)?;
        ok(format!("{count}: the quorum survives the loss of one"))
    }])
}

pub(super) fn check_stall_tolerance(facts: &Facts, _view: &ClusterView) -> Verdicts {
    let Some(settings) = facts.members().find_map(|member| facts.get(member, |agent| &agent.settings).ok()) else {
        return Ok(vec![skipped("no member reported the cluster's settings")]);
    };
    Ok(vec![match settings.stall_tolerance_ms {
        0 => warning(
            format!(
                "no stall tolerance is set: a primary whose host stalls for {} ms is replaced",
                settings.suspicion_timeout().as_millis()
            ),
            "Run `regentctl config set stall_tolerance_ms=5000`. All agents must be of version 0.2 or later.",
        ),
        ms => ok(format!("the primary rides through stalls of {ms} ms")),
    }])
}

pub(super) fn check_failover(facts: &Facts, view: &ClusterView) -> Verdicts {
    let replicas: Vec<_> = facts.members().filter(|member| !is_witness(member) && Some(member.id) != view.primary).collect();
    Ok(vec![match view.sync.mode {
        _ if is_standby(view) => skipped("a standby cluster is promoted only by `regentctl cutover`"),
        _ if view.leader.is_none() => failed("no replica can be promoted without a quorum", REMEDY_REPAIR),
        _ if replicas.is_empty() => warning("there is no replica to promote", "Add one: `regentctl member add-hint`."),
        SyncMode::Degraded => {
            failed("replication is degraded: commits wait for no replica, so none can be promoted", REMEDY_REPAIR)
        }
        _ if view.paused => warning("automatic failover is paused", "Run `regentctl resume` when the maintenance is over."),
        _ => check_candidates(facts, view, replicas)?,
    }])
}

fn check_candidates(facts: &Facts, view: &ClusterView, mut replicas: Vec<&MemberView>) -> Fact<Verdict> {
    let (is_sync, acks) = (view.sync.mode == SyncMode::Sync, view.sync.required_acks as usize);
    // A replica that must not be promoted still counts, because it can report its position.
    let is_healthy = |one: &MemberView| match Health::of(one, view).promotable {
        Answer::No(Reason::NotReady) => one.only_drains(),
        promotable => matches!(promotable, Answer::Yes | Answer::No(Reason::NotACandidate)),
    };
    replicas.retain(|one| is_connected(facts, one) && is_healthy(one));
    // Any `needed` members of the sync set (the synchronous replicas) include one that has every acknowledged write.
    let needed = if is_sync { view.sync.members.len().saturating_sub(acks) + 1 } else { 1 };
    if replicas.len() < needed {
        return Ok(failed(
            format!("a failover may fail: it needs {needed} healthy replicas, and has {}", replicas.len()),
            REMEDY_REPAIR,
        ));
    }
    require_direct_replies(facts, &replicas, needed)?;
    // Find a replica whose tags allow its promotion. The API does not show tags such as `nofailover`, but it gives a failover
    // time estimate only for such a replica.
    let Some(best) = replicas.iter().find(|member| member.estimated_failover_ms.is_some()) else {
        if facts.members().any(|member| facts.is_older_release(member)) {
            return Err(Missing::NotReported);
        }
        return Ok(failed("no healthy replica may be promoted", "Remove the tag `nofailover` from a replica."));
    };
    if let Some(at_risk) = check_quorum(facts, view)?.into_iter().find(|verdict| verdict.status > Status::Ok) {
        return Ok(Verdict { message: format!("without the primary's vote, no quorum could promote {}", best.name), ..at_risk });
    }
    Ok(match facts.get(best, |agent| &agent.settings)?.durability {
        Durability::Strict if replicas.len() <= acks => warning(
            "durability is strict, so the loss of one database server blocks commits",
            "Add a replica, or run `regentctl config set durability=sync`.",
        ),
        _ if is_sync => ok(format!("{} is in sync and can be promoted", best.name)),
        _ => ok(format!("{} can be promoted, but asynchronous replication may lose the latest writes", best.name)),
    })
}

pub(super) fn check_member(facts: &Facts, member: &MemberView) -> Verdicts {
    let own = match facts.own_view(member) {
        Ok(own) => own,
        Err(error) => {
            let message = format!("no status from {}: {error}", member.api_address);
            return Ok(vec![match is_connected(facts, member) {
                true => unknown(format!("{message}, but the Raft leader heard from it lately"), START_AGENT_REMEDY),
                false => failed(message, START_AGENT_REMEDY),
            }]);
        }
    };
    let state = format!("role {}, server {}", own.role.as_str(), crate::tables::variant_name(&own.server));
    let health = facts.cluster.as_ref().map(|view| Health::of(own, view));
    let verdict = if !is_connected(facts, member) {
        failed("its agent runs, but reaches no Raft leader", "Start the other agents, and open the peer port in both directions.")
    } else if !own.why_not.is_empty() && !own.only_drains() {
        failed(&own.why_not, remedy_for(&own.why_not, REMEDY_SEE_DOCS))
    } else if health.is_some_and(|health| health.streaming == Answer::No(Reason::ReplicaDisconnected)) {
        let message = Reason::ReplicaDisconnected.tag("not connected to the primary");
        failed(&message, remedy_for(&message, REMEDY_SEE_DOCS))
    } else if !is_witness(own) && !health.is_some_and(|health| health.has_all_data.is_yes()) {
        failed(state, "Wait if it is starting or recloning. Otherwise read `journalctl -u regent-supervisor` or `kubectl logs`.")
    } else if !own.why_not.is_empty() {
        warning(&own.why_not, "Wait a few seconds: it was the primary until just now.")
    } else if !member.standing.is_empty() && (member.standing != "learner" || facts.members().count() > 2) {
        // In a two-member cluster the second member stays a Raft learner, so that case causes no warning.
        warning(format!("a membership change is unfinished: {}", member.standing), "Follow it with `regentctl member list`.")
    } else if let Some(lag_ms) = own.lag_ms.filter(|ms| *ms > LAG_MAX_MS) {
        warning(
            format!("replication lag is {}", format_duration(lag_ms)),
            "Look for a slow disk or a long transaction on this replica.",
        )
    } else {
        ok(own.role.as_str())
    };
    let warnings = own.typed_warnings().filter(|warning| !is_reported_elsewhere(facts, own, *warning));
    Ok([verdict].into_iter().chain(warnings.map(rate_warning)).collect())
}

fn rate_warning((reasons, text): (regent_core::Reasons, &String)) -> Verdict {
    let remedy = remedy_for(text, REMEDY_SEE_DOCS);
    if reasons.has_any(&[Reason::SiteSplitBrain, Reason::SiteSuperseded]) { failed(text, remedy) } else { warning(text, remedy) }
}

/// Whether another check already reports `warning`.
fn is_reported_elsewhere(facts: &Facts, member: &MemberView, (reasons, warning): (regent_core::Reasons, &String)) -> bool {
    let engine = facts.cluster.as_ref().and_then(|view| view.engine);
    reasons.has_any(&[Reason::CertificateExpiring, Reason::FencingNotReady, Reason::FenceDeviceFailed])
        || engine.is_some_and(|engine| versions::check_version(engine, &member.version).message == *warning)
}

/// Whether the Raft leader gets reports from `member`, and the member does not report a missing leader.
fn is_connected(facts: &Facts, member: &MemberView) -> bool {
    let mut views = facts.cluster.iter().chain(facts.get(member, |agent| &agent.cluster));
    let has_reported = member.age_ms.is_some() || (member.leader && facts.own_view(member).is_ok());
    let is_silent = facts.cluster.as_ref().is_some_and(|view| Health::of(member, view).reachable.known() == Some(false));
    views.all(|view| view.leader.is_some()) && has_reported && !is_silent
}

/// Fails unless at least `needed` of `members` replied directly to `regentctl`. The Raft leader's view is not enough to pass a
/// check, because the leader needs seconds to detect a lost member.
fn require_direct_replies(facts: &Facts, members: &[&MemberView], needed: usize) -> Fact<()> {
    let unreachable: Vec<&str> = members.iter().filter(|one| facts.own_view(one).is_err()).map(|one| one.name.as_str()).collect();
    let is_enough = members.len() - unreachable.len() >= needed;
    is_enough.then_some(()).ok_or_else(|| Missing::Unreachable(format!("no status from {}", unreachable.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_brain_is_a_failure_at_both_sites() {
        let status = |reason: Reason| rate_warning(([reason].into_iter().collect(), &reason.tag("x"))).status;
        let reasons = [Reason::SiteSplitBrain, Reason::SiteSuperseded, Reason::SiteForeign];
        assert_eq!(reasons.map(status), [Status::Failed, Status::Failed, Status::Warning]);
    }
}
