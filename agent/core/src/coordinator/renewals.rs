//! Handles the members' periodic `Renew` messages. The coordinator records the status report in each. If the primary requests its
//! lease, the coordinator grants it after a Raft read-index round has confirmed that this agent is still the leader.

use std::time::Duration;

use super::reports::ReceivedReport;
use super::{Coordinator, LastReport, Output, PendingRead};
use crate::compat::BEING_REPLACED;
use crate::ids::{Epoch, MemberId};
use crate::message::{PeerSummary, Renew, RenewReply, Report, ServerStatus};
use crate::position::Position;
use crate::state::{Command as Proposal, PromotionReason, SyncMode};
use crate::time::Clocks;

/// The limit of concurrent read-index rounds. Further renewals are denied.
const MAX_PENDING_READS: usize = 64;

/// The highest apply lag that a switchover's target may have. With more, the switchover would time out.
const MAX_SWITCHOVER_LAG: Duration = Duration::from_millis(2500);

impl Coordinator {
    pub(super) fn on_renew(&mut self, now: Clocks, token: u64, renew: Renew) {
        let Renew { from, incarnation, request, nonce, lease_for, report } = renew;
        // A report on the former source server may still be under way after the cutover.
        if self.state.is_removed(from) || (from.is_source() && !self.state.is_standby()) {
            self.reply(token, RenewReply::Denied { request, reason: format!("{from} was removed from the cluster") });
            return;
        }
        let is_overtaken = self.newest_requests.get(&from).is_some_and(|newest| newest.0 == incarnation && newest.1 > request);
        if is_overtaken {
            self.reply(token, RenewReply::Denied { request, reason: "a newer request has arrived first".to_owned() });
            return;
        }
        self.newest_requests.insert(from, (incarnation, request));
        self.record_apply_progress(now, from, &report);
        self.record_write_rate(now, from, &report);
        self.record_primary_position(now, from, &report);
        self.correct_loss_estimate(from, &report);
        self.record_signs_of_life(now, from, lease_for, &report);
        let lags = |report: &Report| report.lag_ms.is_some_and(|lag| Duration::from_millis(lag) > MAX_SWITCHOVER_LAG);
        let late = lags(&report) && self.reports.get(&from).is_some_and(|before| lags(&before.report));
        self.reports.insert(from, ReceivedReport::new(LastReport { at: now, nonce, report, late }));
        let (Some(epoch), Some(nonce)) = (lease_for, nonce) else {
            self.reply(token, self.reply_without_lease(now, request));
            return;
        };
        self.cancel_failover(now, from, epoch);
        if let Err(reason) = self.may_grant(now, from, epoch, nonce) {
            self.reply(token, RenewReply::Denied { request, reason });
            return;
        }
        if self.pending_reads.len() >= MAX_PENDING_READS {
            self.reply(token, RenewReply::Denied { request, reason: "too many lease renewals in progress".to_owned() });
            return;
        }
        self.last_id += 1;
        self.pending_reads.insert(self.last_id, PendingRead { token, from, request, epoch, nonce });
        self.outputs.push_back(Output::Read { id: self.last_id });
    }

    /// The reply to a member that asks for no lease.
    fn reply_without_lease(&self, now: Clocks, request: u64) -> RenewReply {
        let primary = self.state.primary.as_ref().and_then(|primary| self.fresh_report(now, primary.member));
        RenewReply::Noted {
            request,
            quorum_age_ms: None,
            primary_holds: self.primary_position().cloned(),
            service_pending: primary.is_some_and(|report| report.service_pending),
            successor_soon: self.is_successor_imminent(now),
            writable_ago_ms: self.observed_writable_ago_ms(now),
        }
    }

    /// Records the primary's position, but never a lower one: a restarted primary reports a lower position until its recovery ends.
    fn record_primary_position(&mut self, now: Clocks, from: MemberId, report: &Report) {
        let is_primary = self.state.primary.as_ref().is_some_and(|primary| primary.member == from);
        let Some(position) = report.position.as_ref().filter(|_| is_primary) else { return };
        let went_back = |(_, last): &(Clocks, Position)| last.contains(position) && !position.contains(last);
        if !self.last_position.as_ref().is_some_and(went_back) {
            self.last_position = Some((now, position.clone()));
        }
    }

    /// Corrects the data loss estimate from the former primary's report, since only it knows its last writes. Skipped after an
    /// unforced failover in `sync` mode, where those writes were not acknowledged.
    fn correct_loss_estimate(&mut self, from: MemberId, report: &Report) {
        let (Some(lost), Some(newest)) = (report.discards, self.state.last_promotion()) else { return };
        let may_lose = newest.reason == PromotionReason::Forced || self.state.sync.mode == SyncMode::Async;
        if may_lose && newest.former == Some(from) && newest.lost < lost {
            let epoch = newest.epoch;
            self.propose(Proposal::CorrectLoss { epoch, lost });
        }
    }

    /// Tracks the primary's recent peak write rate, with a slow decay.
    fn record_write_rate(&mut self, now: Clocks, from: MemberId, report: &Report) {
        let is_primary = self.state.primary.as_ref().is_some_and(|primary| primary.member == from);
        let before = self.reports.get(&from).filter(|_| is_primary);
        let Some((before, new)) = before.zip(report.position.as_ref()) else { return };
        let written = before.report.position.as_ref().and_then(|old| old.missing_from(new)).unwrap_or(0);
        let seconds = now.at_least_since(before.at).as_secs_f64().max(0.01);
        // The rate is only informational, so precision does not matter.
        #[allow(clippy::cast_precision_loss)]
        let speed = written as f64 / seconds;
        self.write_rate = speed.max(self.write_rate * 0.8);
    }

    pub(super) fn on_read_done(&mut self, now: Clocks, id: u64, ok: bool) {
        let Some(read) = self.pending_reads.remove(&id) else { return };
        let PendingRead { token, from, request, epoch, nonce } = read;
        // Check again before the grant is recorded: a failover or switchover may have begun during the read-index round.
        let granted =
            if ok { self.may_grant(now, from, epoch, nonce) } else { Err("no majority confirmed the leader".to_owned()) };
        if let Err(reason) = granted {
            self.reply(token, RenewReply::Denied { request, reason });
            return;
        }
        let lease = self.state.settings.lease();
        self.grantor.remember(epoch, nonce, lease, now);
        self.lease_renewed_at = Some((epoch, now));
        let lease_ms = self.state.settings.lease_ms;
        let peers = self.peer_summaries(now, from);
        self.reply(token, RenewReply::Granted { request, epoch, lease_ms, peers, sole_voter: self.state.members.len() == 1 });
    }

    pub(super) fn may_grant(&self, now: Clocks, from: MemberId, epoch: Epoch, nonce: crate::ids::Nonce) -> Result<(), String> {
        if let Some(reason) = &self.hold_reason {
            return Err(reason.clone());
        }
        if !self.state.is_primary_in(from, epoch) {
            return Err(format!("{from} is not the primary of {epoch}, or has stepped down"));
        }
        if self.reports.get(&from).is_some_and(|last| last.report.vacated >= epoch) {
            return Err(format!("{from} has stepped down in {epoch}"));
        }
        if self.replacement.as_ref().is_some_and(|replacement| replacement.denies_lease(from)) {
            return Err(BEING_REPLACED.to_owned());
        }
        if !self.grantor.may_grant(epoch, nonce, now) {
            return Err("the lease of another supervisor has not expired".to_owned());
        }
        Ok(())
    }

    /// Cancels a failover if the unreachable primary renews its lease before a successor is proposed. The replicas are then
    /// ordered to resume replication. Those orders carry a newer ballot (sequence number), so late answers to the cancelled
    /// failover are ignored.
    fn cancel_failover(&mut self, now: Clocks, from: MemberId, epoch: Epoch) {
        let is_primary = self.state.is_primary_in(from, epoch);
        let undecided = self.replacement.as_ref().is_some_and(|replacement| replacement.is_cancellable());
        if is_primary && undecided {
            self.replacement = None;
            self.ballot = self.ballot.next();
            self.lease_renewed_at = Some((epoch, now));
            self.log(format!(
                "{from} renews its lease again: the failover of {epoch} is cancelled ({:?})",
                PromotionReason::Silent
            ));
        }
    }

    fn peer_summaries(&self, now: Clocks, except: MemberId) -> Vec<PeerSummary> {
        let summary = |(member, last): (&MemberId, &ReceivedReport)| PeerSummary {
            member: *member,
            age_ms: u64::try_from(now.at_most_since(last.at).as_millis()).unwrap_or(u64::MAX),
            sync_version: last.report.sync_version,
            acknowledges: last.report.acknowledges,
            followed: last.report.epoch,
            wants_reclone: last.report.wants_reclone,
            position: last.report.position.clone(),
            lag_ms: last.report.lag_ms,
            unapplied: last.report.unapplied,
            receives: last.report.receiver.is_some_and(|receiver| receiver.connected && receiver.receives),
            memory: last.report.memory,
            stalled: last.report.disk_stalled || last.report.server == ServerStatus::Unhealthy,
            wrong: self.mismatched_table(*member).is_some(),
        };
        self.reports.iter().filter(|(member, _)| **member != except).map(summary).collect()
    }

    fn reply(&mut self, token: u64, reply: RenewReply) {
        self.outputs.push_back(Output::Reply { token, reply });
    }

    /// How long until every lease of the newest epoch has expired, including those from earlier leaders.
    pub(super) fn lease_expiry_wait(&self, now: Clocks) -> Duration {
        let Some(primary) = &self.state.primary else { return Duration::ZERO };
        self.grantor.wait_left(primary.epoch, Duration::from_millis(primary.longest_lease_ms), now)
    }

    /// Whether every lease of the newest epoch has expired.
    pub(super) fn lease_expired(&self, now: Clocks) -> bool {
        let Some(primary) = &self.state.primary else { return true };
        self.grantor.all_expired(primary.epoch, Duration::from_millis(primary.longest_lease_ms), now)
    }
}
