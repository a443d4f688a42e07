//! Renews the primary's lease, and arms the supervisor's dead-man's switch, which fences the server when the lease expires.

use std::time::Duration;

use super::{Goal, Member, Output, Server, ServerMode};
use crate::compat::BEING_REPLACED;
use crate::ids::Epoch;
use crate::message::{Renew, RenewReply};
use crate::time::{Clocks, Deadline};

impl Member {
    /// The epoch that needs a lease: the member is its primary, has not stepped down, and is not killing its server.
    pub(super) fn lease_epoch(&self) -> Option<Epoch> {
        if self.dying || self.server == Server::Up(ServerMode::Doomed) {
            return None;
        }
        let current = match &self.goal {
            Goal::Serve { epoch, .. } => Some(*epoch),
            _ => self.writable_epoch(),
        };
        current.filter(|epoch| *epoch > self.record.vacated && *epoch >= self.state.epoch)
    }

    /// Sends a report every renewal interval, and immediately after a promotion. Requests a lease only while a supervisor can
    /// enforce it.
    pub(super) fn renew(&mut self, now: Clocks) {
        let interval = self.lease.scale_to_grant(self.state.settings.renew_interval(), self.state.settings.lease());
        // After missed renewals a failover may be close, so renew twice as often.
        let interval = if self.is_serving() && self.misses_renewals(now) { interval / 2 } else { interval };
        if self.last_renew.is_some_and(|last| now.at_most_since(last) < interval) {
            return;
        }
        self.last_renew = Some(now);
        let lease_for = self.lease_epoch().filter(|_| self.supervisor.is_some());
        let request = self.lease.request(now);
        let renew = Renew {
            from: self.config.id,
            incarnation: self.config.incarnation,
            request,
            nonce: self.supervisor,
            lease_for,
            report: self.report(now),
        };
        self.outputs.push_back(Output::Renew(Box::new(renew)));
    }

    /// Makes an idle member report right after the last status poll of each renewal interval. The report then has fresh data, and
    /// needs no timer wake-up of its own.
    pub(super) fn renew_after_poll(&mut self, now: Clocks) {
        let (interval, poll) = (self.state.settings.renew_interval(), self.poll_interval(now));
        let is_last = |since: Duration| since + poll > interval + interval / 10;
        if poll > crate::pace::STATUS_POLL && self.last_renew.is_some_and(|last| is_last(now.at_least_since(last))) {
            self.last_renew = None;
        }
    }

    pub(super) fn on_renew_reply(&mut self, now: Clocks, reply: RenewReply) {
        self.last_reply = Some(now);
        match reply {
            RenewReply::Granted { request, epoch, lease_ms, peers, sole_voter } => {
                self.accept_grant(now, request, epoch, lease_ms, sole_voter);
                // A primary may be too busy to report its position, so also count the replicas' positions as its progress.
                let received = peers.iter().filter(|peer| peer.followed == epoch).filter_map(|peer| peer.position.as_ref());
                received.for_each(|position| self.record_position(now, position));
                self.sync.set_peers(now, peers, &self.state.settings);
                self.watch_backlog(now);
            }
            RenewReply::Noted { request, quorum_age_ms, primary_holds, service_pending, successor_soon, writable_ago_ms } => {
                if self.last_request_of_former_epoch < Some(request) {
                    self.primary_position = primary_holds.map(|position| (now, position));
                }
                self.on_last_writable(now, writable_ago_ms);
                self.count_primary_silence(now, quorum_age_ms);
                if service_pending {
                    self.extend_drain(now);
                }
                if successor_soon {
                    self.extend_successor_wait(now);
                }
            }
            RenewReply::Denied { reason, .. } if reason == BEING_REPLACED => self.fencing.on_lease_denied(now),
            RenewReply::Denied { .. } => {}
        }
    }

    /// Arms the dead-man's switch with the grant *before* anything can make the server writable.
    pub(super) fn accept_grant(&mut self, now: Clocks, request: u64, epoch: Epoch, lease_ms: u64, sole_voter: bool) {
        if self.lease_epoch() != Some(epoch) {
            return;
        }
        let Some(deadline) = self.lease.granted(request, epoch, Duration::from_millis(lease_ms)) else { return };
        if !deadline.over_for_holder(now) {
            self.fencing.on_lease_granted(now, deadline, sole_voter && self.state.members.len() == 1);
            self.outputs.push_back(Output::Arm { epoch, deadline });
        }
    }

    pub(super) fn on_armed(&mut self, epoch: Epoch, deadline: Deadline, ok: bool) {
        if self.lease_epoch() != Some(epoch) {
            return;
        }
        if ok {
            let later = self.armed_deadline.filter(|(armed, _)| *armed == epoch).map_or(deadline, |(_, old)| old.later(deadline));
            self.armed_deadline = Some((epoch, later));
            self.fencing.on_deadline_armed(deadline);
        } else if self.writable_epoch() != Some(epoch) {
            // The server is not writable yet, and nothing would fence it. Decline the promotion.
            self.step_down(epoch, "the supervisor refused the lease deadline", None, None);
        }
    }

    /// Declines a promotion that gets no lease in time. A coordinator that is already replacing this member would otherwise wait
    /// forever for it to step down.
    pub(super) fn expire_promotion(&mut self, now: Clocks) {
        let Goal::Serve { epoch, .. } = self.goal else { return };
        let timeout = self.state.settings.serving_timeout();
        // A server that is being killed may be writable until its exit is reported. Only that exit ends the epoch.
        let is_killing = self.server == Server::Up(ServerMode::Doomed);
        if is_killing || self.running_op.is_some() || self.promoted_at.is_none_or(|at| now.at_least_since(at) < timeout) {
            return;
        }
        self.decline_promotion(epoch, "no lease was granted in time");
    }

    /// Steps down from an epoch in which the server was never promoted.
    pub(super) fn decline_promotion(&mut self, epoch: Epoch, reason: &str) {
        if let Some((armed, _)) = self.armed_deadline.take() {
            self.outputs.push_back(Output::Disarm { epoch: armed });
        }
        self.lease.clear();
        self.step_down(epoch, reason, None, None);
    }
}
