//! Routine work while the primary is healthy: points replicas at the newest epoch, moves Raft leadership off the primary's host,
//! and validates switchover requests.

use std::collections::BTreeSet;
use std::time::Duration;

use super::choice::enough;
use super::{Coordinator, Output};
use crate::ids::MemberId;
use crate::message::{Order, Role, ServerStatus};
use crate::retry::{self, Policy};
use crate::state::{AppointReason, Phase, Primary, SyncMode};
use crate::time::Clocks;

/// An order to follow is sent again after this, while reports do not show its effect.
const FOLLOW_AGAIN: Duration = Duration::from_millis(500);
/// An order to promote is sent again after this.
pub(super) const PROMOTE_AGAIN: Duration = Duration::from_millis(300);
/// A new primary has had this time to serve before the leadership moves: replicas attach and clients come back meanwhile, and
/// an election in the middle of that only costs time.
const SETTLE: Duration = Duration::from_millis(1000);
/// A switchover is given up when what stands against it lasts: a replica that has just come back is known by its next report.
const JUST_BACK: Duration = Duration::from_secs(2);
/// Leadership is handed over at most this often.
const TRANSFER_AGAIN: Duration = Duration::from_secs(5);

// === impl Coordinator ===

impl Coordinator {
    pub(super) fn housekeep(&mut self, now: Clocks) {
        let Some(primary) = self.state.primary.clone() else { return };
        if primary.member.is_outside() {
            self.stand_by(now, &primary);
            return;
        }
        match primary.phase {
            Phase::Appointed => {
                self.status = format!("{} was selected as primary in {} and is being promoted", primary.member, primary.epoch);
                let waits = self.promote_sent.is_some_and(|at| now.at_least_since(at) < PROMOTE_AGAIN);
                if !waits {
                    self.send_promote(now, primary.member, primary.epoch, None);
                }
            }
            Phase::Serving if !self.state.paused => {
                let is_silent = self.seen.get(&primary.member).is_some_and(|seen| !self.is_fresh(now, seen));
                self.status = match self.state.sync.mode {
                    _ if is_silent => format!("{} is primary, but its agent does not report", primary.member),
                    SyncMode::Degraded => format!(
                        "{} serves without a synchronous replica: acknowledged writes have no second copy",
                        primary.member
                    ),
                    _ => format!("{} serves", primary.member),
                };
                self.keep_leadership_away(now, primary.member);
            }
            _ => {}
        }
        self.order_followers(now, false);
    }

    /// Orders every replica that does not follow the newest epoch to follow it: else replicas that a dead coordinator froze
    /// would stay so.
    pub(super) fn order_followers(&mut self, now: Clocks, at_once: bool) {
        let Some(primary) = self.state.primary.clone() else { return };
        if matches!(primary.phase, Phase::Vacated { .. }) {
            return;
        }
        let members: Vec<MemberId> = self.state.databases().map(|(id, _)| id).filter(|id| *id != primary.member).collect();
        for id in members {
            let strays = self
                .fresh_report(now, id)
                .is_none_or(|report| report.epoch < primary.epoch || report.role != Role::Replica || report.frozen.is_some());
            let sent = self.follow_sent.get(&id).copied();
            let waits = sent.is_some_and(|(ballot, epoch, at)| {
                ballot == self.ballot && epoch == primary.epoch && now.at_least_since(at) < FOLLOW_AGAIN
            });
            if at_once || (strays && !waits) {
                let Some(donor) = self.donor_for(now, id, primary.member) else { continue };
                self.follow_sent.insert(id, (self.ballot, primary.epoch, now));
                let order = Order::Follow {
                    ballot: self.ballot,
                    epoch: primary.epoch,
                    primary: primary.member,
                    sync_version: self.state.sync.version,
                    in_sync_set: self.state.sync.members.contains(&id),
                    primary_holds: self.outside_holds().or_else(|| self.state.sync.floor.clone()),
                    donor: Some(donor).filter(|donor| *donor != primary.member),
                };
                self.out.push_back(Output::Send { to: id, order });
            }
        }
    }

    /// The loss of the primary's machine should cost no election.
    fn keep_leadership_away(&mut self, now: Clocks, primary: MemberId) {
        let waits = self.transfer_sent.is_some_and(|at| now.at_least_since(at) < TRANSFER_AGAIN);
        let settles = self.appointed_at.is_some_and(|(_, at)| now.at_least_since(at) < SETTLE);
        if self.me != primary || waits || settles || now.at_least_since(self.elected_at) < self.state.settings.silence() {
            return;
        }
        let stays = |id: &MemberId| *id != primary && !self.state.retiring.contains(id);
        let fit = |id: &MemberId| stays(id) && self.fresh_report(now, *id).is_some_and(|report| !report.leaving);
        // The newest report: a member that died a moment ago still has one that counts as fresh.
        let others = self.seen.iter().filter(|(id, _)| fit(id)).min_by_key(|(id, seen)| (now.at_least_since(seen.at), **id));
        if let Some(to) = others.map(|(id, _)| *id) {
            self.transfer_sent = Some(now);
            self.log(format!("transferring Raft leadership to {to}: this member is primary"));
            self.out.push_back(Output::Transfer { to });
        }
    }

    /// A switchover that was asked for, or a primary that wants to leave, if there is somebody to take over.
    pub(super) fn switchover_wanted(&mut self, now: Clocks) -> Option<(AppointReason, String)> {
        let primary = self.state.primary.clone()?;
        if let Some(request) = self.request().cloned() {
            if request.allow_data_loss {
                return Some((AppointReason::Forced, request.reason));
            }
            if primary.phase != Phase::Serving {
                return None;
            }
            self.switchover_waits.take_if(|(id, _)| *id != request.id);
            return match self.switchover_obstacle(now, request.to) {
                None => Some((AppointReason::Switchover, request.reason)),
                Some(why) => {
                    let (_, since) = *self.switchover_waits.get_or_insert((request.id, now));
                    if now.at_least_since(since) > JUST_BACK {
                        self.end_switchover(now, &why);
                    }
                    None
                }
            };
        }
        let leaving = self.may_demote(now, retry::SHUTDOWN_DEMOTION)
            && self.fresh_report(now, primary.member).is_some_and(|report| report.leaving);
        let possible = leaving && primary.phase == Phase::Serving && self.switchover_obstacle(now, None).is_none();
        possible.then(|| (AppointReason::Switchover, format!("{} is shutting down", primary.member)))
    }

    /// Each refused demotion has stalled writes.
    pub(super) fn may_demote(&self, now: Clocks, policy: Policy) -> bool {
        self.switchover_given_up.is_none_or(|at| policy.allows(self.demotions_refused, now.at_least_since(at)))
    }

    /// Why a switchover would not succeed, before anything is changed.
    #[must_use]
    pub fn switchover_obstacle(&self, now: Clocks, to: Option<MemberId>) -> Option<String> {
        let Some(primary) = self.state.primary.as_ref() else { return Some("there is no primary".to_owned()) };
        if to == Some(primary.member) {
            return Some(format!("{} is the primary", primary.member));
        }
        // Another cluster takes over from whoever could here.
        let hands_over = to.is_some_and(MemberId::is_outside);
        let to = to.filter(|to| !to.is_outside());
        if primary.member.is_outside()
            && let Some(why) = self.outside_obstacle(now)
        {
            return Some(why);
        }
        if self.state.sync.mode == SyncMode::Degraded {
            // Whoever serves alone holds everything itself: another site may have it, or give it back.
            let why = "the cluster is degraded: no replica is known to hold all acknowledged writes";
            return (!hands_over).then(|| why.to_owned());
        }
        let forgot = |id: &&MemberId| self.seen.get(id).is_some_and(|seen| !seen.report.memory.is_whole());
        if self.state.sync.mode == SyncMode::Sync
            && let Some(id) = self.state.sync.members.iter().find(forgot)
        {
            return Some(format!("the host of {id} rebooted and is recovering possibly lost writes from the primary: try again"));
        }
        self.target_obstacle(now, primary, to).or_else(|| self.missing_answers(now).filter(|_| !hands_over))
    }

    /// A promotion needs the positions of enough of the sync set. Without them the primary would stop only to be promoted again.
    fn missing_answers(&self, now: Clocks) -> Option<String> {
        let runs = |server| matches!(server, ServerStatus::Running | ServerStatus::Unhealthy);
        let answers = |id: &MemberId| self.fresh_report(now, *id).is_some_and(|report| runs(report.server));
        let (present, absent): (BTreeSet<_>, BTreeSet<_>) = self.state.sync.members.iter().copied().partition(answers);
        (self.state.sync.mode == SyncMode::Sync && !absent.is_empty() && !enough(&self.state, &present)).then(|| {
            let names: Vec<String> = absent.iter().map(ToString::to_string).collect();
            format!("a promotion needs the position of {}, whose agent or server is down", names.join(", "))
        })
    }

    fn target_obstacle(&self, now: Clocks, primary: &Primary, to: Option<MemberId>) -> Option<String> {
        let fits = |id: MemberId| {
            let info = self.state.members.get(&id)?;
            let everybody = matches!(self.state.sync.mode, SyncMode::Async | SyncMode::Outside);
            let counts = everybody || self.state.sync.members.contains(&id);
            let report = self.fresh_report(now, id)?;
            let streams = report.receiver.is_some_and(|receiver| receiver.connected);
            let stays = !self.state.retiring.contains(&id) && !report.leaving;
            let fit = !info.witness && stays && !info.tags.nofailover && counts && report.role == Role::Replica && streams;
            (fit && report.epoch == primary.epoch && self.unreachable(id).is_none()).then_some(id)
        };
        let late = |id: MemberId| self.seen.get(&id).is_some_and(|seen| seen.late);
        let is_wrong = |id: MemberId| self.wrong_table(id).is_some();
        match to {
            Some(to) if let Some(problem) = self.unreachable(to) => Some(format!("{to}: {problem}")),
            Some(to) if is_wrong(to) => {
                let table = self.wrong_table(to).unwrap_or_default();
                Some(format!("{to} has incorrect rows in {table}: reclone it with `regentctl reinit {to}`"))
            }
            Some(to) if fits(to).is_some() && late(to) => {
                let lag_s = self.seen.get(&to).and_then(|seen| seen.report.lag_ms).unwrap_or(0) / 1000;
                Some(format!("{to} is {lag_s} s behind in applying, and writes would wait until it has caught up"))
            }
            Some(to) if fits(to).is_none() => {
                Some(format!("{to} is not a healthy replica of the sync set that is eligible for promotion"))
            }
            None => {
                let good = |id: MemberId| id != primary.member && fits(id).is_some() && !late(id) && !is_wrong(id);
                let nobody = || "no healthy replica of the sync set is caught up and eligible for promotion".to_owned();
                (!self.state.databases().any(|(id, _)| good(id))).then(nobody)
            }
            Some(_) => None,
        }
    }
}
