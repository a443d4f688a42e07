//! Lease renewals: records the report, and grants the lease after a read-index round.

use std::time::Duration;

use super::{Coordinator, Output, PendingRead, Seen};
use crate::compat::BEING_REPLACED;
use crate::ids::{Epoch, MemberId};
use crate::message::{PeerSummary, Renew, RenewReply, Report, ServerStatus};
use crate::position::Position;
use crate::state::{AppointReason, Command as Proposal, SyncMode};
use crate::time::Clocks;

/// Read-index rounds under way at once; more are refused.
const READS_MAX: usize = 64;

/// A switchover would wait longer than its patience for a replica that is so far behind.
const LATE: Duration = Duration::from_millis(2500);

// === impl Coordinator ===

impl Coordinator {
    pub(super) fn renew(&mut self, now: Clocks, token: u64, renew: Renew) {
        let Renew { from, request, nonce, lease_for, report, .. } = renew;
        if self.state.is_spent(from) {
            self.reply(token, RenewReply::Denied { request, reason: format!("{from} was removed from the cluster") });
            return;
        }
        self.note_growth(now, from, &report);
        self.note_held(now, from, &report);
        self.note_loss(from, &report);
        self.note_signs_of_life(now, from, lease_for, &report);
        let is_late = |report: &Report| report.lag_ms.is_some_and(|lag| Duration::from_millis(lag) > LATE);
        let late = is_late(&report) && self.seen.get(&from).is_some_and(|before| is_late(&before.report));
        self.seen.insert(from, Seen { at: now, nonce, report, late });
        let (Some(epoch), Some(nonce)) = (lease_for, nonce) else {
            self.reply(token, self.noted(now, request));
            return;
        };
        self.call_off_silent(now, from, epoch);
        if let Err(reason) = self.may_grant(now, from, epoch, nonce) {
            self.reply(token, RenewReply::Denied { request, reason });
            return;
        }
        if self.reads.len() >= READS_MAX {
            self.reply(token, RenewReply::Denied { request, reason: "too many lease renewals in progress".to_owned() });
            return;
        }
        self.next += 1;
        self.reads.insert(self.next, PendingRead { token, from, request, epoch, nonce });
        self.out.push_back(Output::Read { id: self.next });
    }

    /// The reply to a member that asks for no lease.
    fn noted(&self, now: Clocks, request: u64) -> RenewReply {
        let primary = self.state.primary.as_ref().and_then(|primary| self.fresh_report(now, primary.member));
        RenewReply::Noted {
            request,
            quorum_age_ms: None,
            primary_holds: self.primary_position().cloned(),
            service_pending: primary.is_some_and(|report| report.service_pending),
            successor_soon: self.successor_soon(now),
            writable_ago_ms: self.observed_writable_ago_ms(now),
        }
    }

    /// A primary that ended and starts again tells less until it has replayed what it holds.
    fn note_held(&mut self, now: Clocks, from: MemberId, report: &Report) {
        let primary = self.state.primary.as_ref().is_some_and(|primary| primary.member == from);
        let Some(position) = report.position.as_ref().filter(|_| primary) else { return };
        let less = |(_, held): &(Clocks, Position)| held.contains(position) && !position.contains(held);
        if !self.held.as_ref().is_some_and(less) {
            self.held = Some((now, position.clone()));
        }
    }

    /// Only the former primary knows what it wrote last. In `sync` nobody was told that it was written.
    fn note_loss(&mut self, from: MemberId, report: &Report) {
        let (Some(lost), Some(newest)) = (report.discards, self.state.newest_appointment()) else { return };
        let may_lose = newest.reason == AppointReason::Forced || self.state.sync.mode == SyncMode::Async;
        if may_lose && newest.former == Some(from) && newest.lost < lost {
            let epoch = newest.epoch;
            self.propose(Proposal::CorrectLoss { epoch, lost });
        }
    }

    /// The fastest of late, slowly forgotten.
    fn note_growth(&mut self, now: Clocks, from: MemberId, report: &Report) {
        let primary = self.state.primary.as_ref().is_some_and(|primary| primary.member == from);
        let before = self.seen.get(&from).filter(|_| primary);
        let Some((before, new)) = before.zip(report.position.as_ref()) else { return };
        let grown = before.report.position.as_ref().and_then(|old| old.missing_from(new)).unwrap_or(0);
        let seconds = now.at_least_since(before.at).as_secs_f64().max(0.01);
        // Figures for people: precision does not matter here.
        #[allow(clippy::cast_precision_loss)]
        let speed = grown as f64 / seconds;
        self.growth = speed.max(self.growth * 0.8);
    }

    pub(super) fn read_done(&mut self, now: Clocks, id: u64, ok: bool) {
        let Some(read) = self.reads.remove(&id) else { return };
        let PendingRead { token, from, request, epoch, nonce } = read;
        // Checked again at the instant of remembering: a replacement may have begun during the round.
        let granted =
            if ok { self.may_grant(now, from, epoch, nonce) } else { Err("no majority confirmed the leader".to_owned()) };
        if let Err(reason) = granted {
            self.reply(token, RenewReply::Denied { request, reason });
            return;
        }
        let lease = self.state.settings.lease();
        self.grantor.remember(epoch, nonce, lease, now);
        self.renewed = Some((epoch, now));
        let lease_ms = self.state.settings.lease_ms;
        let peers = self.summaries(now, from);
        self.reply(token, RenewReply::Granted { request, epoch, lease_ms, peers, sole_voter: self.state.members.len() == 1 });
    }

    pub(super) fn may_grant(&self, now: Clocks, from: MemberId, epoch: Epoch, nonce: crate::ids::Nonce) -> Result<(), String> {
        if !self.state.names(from, epoch) {
            return Err(format!("{from} is not the primary of {epoch}, or has stepped down"));
        }
        if self.seen.get(&from).is_some_and(|seen| seen.report.vacated >= epoch) {
            return Err(format!("{from} has stepped down in {epoch}"));
        }
        if self.replacement.as_ref().is_some_and(|replacement| replacement.denies(from)) {
            return Err(BEING_REPLACED.to_owned());
        }
        if !self.grantor.may_grant(epoch, nonce, now) {
            return Err("the lease of another supervisor has not expired".to_owned());
        }
        Ok(())
    }

    /// A primary that was taken for dead and renews before anything was decided stays; what was frozen is thawed under a
    /// newer ballot, so that late answers count for nothing.
    fn call_off_silent(&mut self, now: Clocks, from: MemberId, epoch: Epoch) {
        let names = self.state.names(from, epoch);
        let undecided = self.replacement.as_ref().is_some_and(|replacement| replacement.may_be_called_off());
        if names && undecided {
            self.replacement = None;
            self.ballot = self.ballot.next();
            self.renewed = Some((epoch, now));
            self.log(format!(
                "{from} renews its lease again: the failover of {epoch} is cancelled ({:?})",
                AppointReason::Silent
            ));
        }
    }

    fn summaries(&self, now: Clocks, but: MemberId) -> Vec<PeerSummary> {
        let summary = |(member, seen): (&MemberId, &Seen)| PeerSummary {
            member: *member,
            age_ms: u64::try_from(now.at_most_since(seen.at).as_millis()).unwrap_or(u64::MAX),
            sync_version: seen.report.sync_version,
            acknowledges: seen.report.acknowledges,
            followed: seen.report.epoch,
            wants_reclone: seen.report.wants_reclone,
            position: seen.report.position.clone(),
            lag_ms: seen.report.lag_ms,
            unapplied: seen.report.unapplied,
            receives: seen.report.receiver.is_some_and(|receiver| receiver.connected && receiver.receives),
            memory: seen.report.memory,
            stalled: seen.report.disk_stalled || seen.report.server == ServerStatus::Unhealthy,
            wrong: self.wrong_table(*member).is_some(),
        };
        self.seen.iter().filter(|(member, _)| **member != but).map(summary).collect()
    }

    fn reply(&mut self, token: u64, reply: RenewReply) {
        self.out.push_back(Output::Reply { token, reply });
    }

    /// How long until every grant of the newest epoch is over, whoever gave it.
    pub(super) fn lease_wait(&self, now: Clocks) -> Duration {
        let Some(primary) = &self.state.primary else { return Duration::ZERO };
        self.grantor.wait_left(primary.epoch, Duration::from_millis(primary.longest_lease_ms), now)
    }

    /// Whether every grant of the newest epoch is over.
    pub(super) fn lease_over(&self, now: Clocks) -> bool {
        let Some(primary) = &self.state.primary else { return true };
        self.grantor.all_over(primary.epoch, Duration::from_millis(primary.longest_lease_ms), now)
    }
}
