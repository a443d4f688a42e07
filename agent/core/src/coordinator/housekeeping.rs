//! Routine work while the primary is healthy: points replicas at the newest epoch, moves Raft leadership off the primary's host,
//! and validates switchover requests.

use std::collections::BTreeSet;
use std::time::Duration;

use super::choice::enough_answers;
use super::{Coordinator, Output};
use crate::Reason;
use crate::ids::MemberId;
use crate::message::{Order, Report, Role, ServerStatus};
use crate::retry::{self, Policy};
use crate::state::{Phase, Primary, PromotionReason, SyncMode};
use crate::time::Clocks;

/// A `Follow` order is repeated at this interval until the replica reports that it replicates from the primary.
const FOLLOW_RETRY: Duration = Duration::from_millis(500);
pub(super) const PROMOTE_RETRY: Duration = Duration::from_millis(300);
/// Raft leadership moves no sooner than this after a promotion. An election would delay reconnecting replicas and clients.
const LEADERSHIP_TRANSFER_DELAY: Duration = Duration::from_millis(1000);
/// A switchover is aborted after being blocked this long. It gives a replica that has just returned time to report.
const SWITCHOVER_BLOCKED_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum interval between transfers of the Raft leadership.
const LEADERSHIP_TRANSFER_RETRY: Duration = Duration::from_secs(5);

impl Coordinator {
    pub(super) fn housekeep(&mut self, now: Clocks) {
        let Some(primary) = self.state.primary.clone() else { return };
        if primary.member.is_source() {
            self.housekeep_standby(now, &primary);
            return;
        }
        match primary.phase {
            Phase::Appointed => {
                self.status = format!("{} was selected as primary in {} and is being promoted", primary.member, primary.epoch);
                let just_sent = self.promote_sent_at.is_some_and(|at| now.at_least_since(at) < PROMOTE_RETRY);
                if !just_sent {
                    self.send_promote(now, primary.member, primary.epoch, None);
                }
            }
            Phase::Serving if !self.state.paused => {
                let is_stale = self.reports.get(&primary.member).is_some_and(|last| !self.is_fresh(now, last));
                self.status = match self.state.sync.mode {
                    _ if is_stale => format!("{} is primary, but its agent does not report", primary.member),
                    SyncMode::Degraded => format!(
                        "{} serves without a synchronous replica: acknowledged writes have no second copy",
                        primary.member
                    ),
                    _ => crate::serving::serves(primary.member),
                };
                self.move_leadership(now, primary.member);
            }
            _ => {}
        }
        self.send_follow_orders(now, false);
    }

    /// Orders every replica to follow the newest epoch if it does not yet. This also resumes replicas that an earlier coordinator
    /// stopped for a failover.
    pub(super) fn send_follow_orders(&mut self, now: Clocks, at_once: bool) {
        let Some(primary) = self.state.primary.clone() else { return };
        if matches!(primary.phase, Phase::Vacated { .. }) {
            return;
        }
        let members: Vec<MemberId> = self.state.databases().map(|(id, _)| id).filter(|id| *id != primary.member).collect();
        for id in members {
            let needs_order = self
                .fresh_report(now, id)
                .is_none_or(|report| report.epoch < primary.epoch || report.role != Role::Replica || report.frozen.is_some());
            let sent = self.follow_sent.get(&id).copied();
            let just_sent = sent.is_some_and(|(ballot, epoch, at)| {
                ballot == self.ballot && epoch == primary.epoch && now.at_least_since(at) < FOLLOW_RETRY
            });
            if at_once || (needs_order && !just_sent) {
                let Some(donor) = self.donor_for(now, id, primary.member) else { continue };
                self.follow_sent.insert(id, (self.ballot, primary.epoch, now));
                let order = Order::Follow {
                    ballot: self.ballot,
                    epoch: primary.epoch,
                    primary: primary.member,
                    sync_version: self.state.sync.version,
                    in_sync_set: self.state.sync.members.contains(&id),
                    primary_holds: self.source_position().or_else(|| self.state.sync.floor.clone()),
                    donor: Some(donor).filter(|donor| *donor != primary.member),
                };
                self.outputs.push_back(Output::Send { to: id, order });
            }
        }
    }

    /// Moves Raft leadership off the primary's host, so that losing that host costs no election.
    fn move_leadership(&mut self, now: Clocks, primary: MemberId) {
        let just_sent = self.leadership_transfer_sent_at.is_some_and(|at| now.at_least_since(at) < LEADERSHIP_TRANSFER_RETRY);
        let just_promoted = self.promoted_at.is_some_and(|(_, at)| now.at_least_since(at) < LEADERSHIP_TRANSFER_DELAY);
        let is_blocked = self.fresh_report(now, primary).is_some_and(|report| report.write_obstacle.is_some());
        if self.me != primary
            || is_blocked
            || just_sent
            || just_promoted
            || now.at_least_since(self.elected_at) < self.state.settings.suspicion_timeout()
        {
            return;
        }
        let stays = |id: &MemberId| *id != primary && !self.state.retiring.contains(id);
        // An election costs flushes, which a replica with a slow disk needs for attaching to its new primary.
        let is_settled = |report: &Report| !report.leaving && report.receiver.is_none_or(|receiver| receiver.connected);
        let is_eligible = |id: &MemberId| stays(id) && self.fresh_report(now, *id).is_some_and(is_settled);
        // Choose the member that reported last, because the report of a member that has just died still counts as fresh.
        let newest =
            self.reports.iter().filter(|(id, _)| is_eligible(id)).min_by_key(|(id, last)| (now.at_least_since(last.at), **id));
        if let Some(to) = newest.map(|(id, _)| *id) {
            self.leadership_transfer_sent_at = Some(now);
            self.outputs.push_back(Output::Transfer { to });
        }
    }

    /// Starts a switchover on request, or when the primary is shutting down, provided that there is a successor.
    pub(super) fn switchover_trigger(&mut self, now: Clocks) -> Option<(PromotionReason, String)> {
        let primary = self.state.primary.clone()?;
        if let Some(request) = self.pending_switchover().cloned() {
            if request.allow_data_loss {
                return Some((PromotionReason::Forced, request.reason));
            }
            let is_handover = request.to.is_some_and(MemberId::is_source);
            // An earlier coordinator may have recorded the step-down of a handover.
            let is_resumed = is_handover && matches!(primary.phase, Phase::Vacated { position: Some(_), .. });
            if primary.phase != Phase::Serving && !is_resumed {
                return None;
            }
            self.switchover_blocked.take_if(|(id, _)| *id != request.id);
            // A handover also fences a site that was declared lost, so nothing may block it. A planned one is checked beforehand.
            return match self.switchover_obstacle(now, request.to).filter(|_| !is_handover) {
                None => Some((PromotionReason::Switchover, request.reason)),
                Some(reason) => {
                    let (_, since) = *self.switchover_blocked.get_or_insert((request.id, now));
                    if now.at_least_since(since) > self.deadline(SWITCHOVER_BLOCKED_TIMEOUT) {
                        self.abort_switchover(now, &reason);
                    }
                    None
                }
            };
        }
        let leaving = self.may_demote(now, retry::SHUTDOWN_DEMOTION)
            && self.fresh_report(now, primary.member).is_some_and(|report| report.leaving);
        let possible = leaving && primary.phase == Phase::Serving && self.switchover_obstacle(now, None).is_none();
        possible.then(|| (PromotionReason::Switchover, format!("{} is shutting down", primary.member)))
    }

    /// Whether `policy` allows another demotion attempt. Each refused attempt stalls writes, so retries are limited.
    pub(super) fn may_demote(&self, now: Clocks, policy: Policy) -> bool {
        self.switchover_aborted_at.is_none_or(|at| policy.allows(self.demotions_refused, now.at_least_since(at)))
    }

    /// Why a switchover would not succeed, before anything is changed.
    #[must_use]
    pub fn switchover_obstacle(&self, now: Clocks, to: Option<MemberId>) -> Option<String> {
        let Some(primary) = self.state.primary.as_ref() else { return Some("there is no primary".to_owned()) };
        if to == Some(primary.member) {
            return (!self.state.plans_restart_in_place(primary.member)).then(|| format!("{} is the primary", primary.member));
        }
        // A handover to another cluster has the same preconditions as a switchover without a named target.
        let is_handover = to.is_some_and(MemberId::is_source);
        let to = to.filter(|to| !to.is_source());
        if primary.member.is_source()
            && let Some(reason) = self.source_refusal_reason(now)
        {
            return Some(reason);
        }
        if is_handover && self.is_only_database() {
            return None;
        }
        if self.state.sync.mode == SyncMode::Degraded {
            // A degraded primary commits without a synchronous replica, but has every write itself. So a handover to another
            // cluster is safe, and so is the rollback of that handover.
            let reason = "the cluster is degraded: no replica is known to hold all acknowledged writes";
            return (!is_handover).then(|| reason.to_owned());
        }
        let lost_writes = |id: &&MemberId| self.reports.get(id).is_some_and(|last| !last.report.memory.is_intact());
        if self.state.sync.mode == SyncMode::Sync
            && let Some(id) = self.state.sync.members.iter().find(lost_writes)
        {
            return Some(format!("the host of {id} rebooted and is recovering possibly lost writes from the primary: try again"));
        }
        self.target_refusal_reason(now, primary, to).or_else(|| self.missing_answers_reason(now).filter(|_| !is_handover))
    }

    /// Refuses a switchover if too few synchronous replicas can report their position. No replica could be promoted, so the
    /// primary would stop writes only to be promoted again.
    fn missing_answers_reason(&self, now: Clocks) -> Option<String> {
        let runs = |server| matches!(server, ServerStatus::Running | ServerStatus::Unhealthy);
        let can_answer = |id: &MemberId| self.fresh_report(now, *id).is_some_and(|report| runs(report.server));
        let (present, absent): (BTreeSet<_>, BTreeSet<_>) = self.state.sync.members.iter().copied().partition(can_answer);
        (self.state.sync.mode == SyncMode::Sync && !absent.is_empty() && !enough_answers(&self.state, &present)).then(|| {
            let names: Vec<String> = absent.iter().map(ToString::to_string).collect();
            format!("a promotion needs the position of {}, whose agent or server is down", names.join(", "))
        })
    }

    fn target_refusal_reason(&self, now: Clocks, primary: &Primary, to: Option<MemberId>) -> Option<String> {
        let eligible = |id: MemberId| {
            let info = self.state.members.get(&id)?;
            let any_replica = matches!(self.state.sync.mode, SyncMode::Async | SyncMode::Outside);
            let counts = any_replica || self.state.sync.members.contains(&id);
            let last = self.fresh(now, id)?;
            let stays = !self.state.retiring.contains(&id) && !last.report.leaving;
            let is_ready = !info.witness && stays && !info.tags.nofailover && counts && last.is_current_replica(primary.epoch);
            (is_ready && last.report.epoch == primary.epoch && self.address_problem(id).is_none()).then_some(id)
        };
        let lags = |id: MemberId| self.reports.get(&id).is_some_and(|last| last.late);
        let has_bad_rows = |id: MemberId| self.mismatched_table(id).is_some();
        match to {
            Some(to) if let Some(problem) = self.address_problem(to) => Some(format!("{to}: {problem}")),
            Some(to) if has_bad_rows(to) => {
                let table = self.mismatched_table(to).unwrap_or_default();
                Some(format!("{to} has incorrect rows in {table}: reclone it with `regentctl reclone {to}`"))
            }
            Some(to) if eligible(to).is_some() && lags(to) => {
                let lag_s = self.reports.get(&to).and_then(|last| last.report.lag_ms).unwrap_or(0) / 1000;
                Some(format!("{to} is {lag_s} s behind in applying, and writes would wait until it has caught up"))
            }
            Some(to) if eligible(to).is_none() => {
                Some(format!("{to} is not a healthy replica of the sync set that is eligible for promotion"))
            }
            None => {
                let good = |id: MemberId| id != primary.member && eligible(id).is_some() && !lags(id) && !has_bad_rows(id);
                let refusal =
                    || Reason::NoCandidate.tag("no healthy replica of the sync set is caught up and eligible for promotion");
                (!self.state.databases().any(|(id, _)| good(id))).then(refusal)
            }
            Some(_) => None,
        }
    }
}
