//! The holder's side of the lease: renew it, and arm the dead-man's switch.

use std::time::Duration;

use super::{Goal, Member, Output, Server, What};
use crate::compat::BEING_REPLACED;
use crate::ids::Epoch;
use crate::message::{Renew, RenewReply};
use crate::time::{Clocks, Deadline};

// === impl Member ===

impl Member {
    /// The epoch for which a lease is wanted: appointed, not vacated, not doomed.
    pub(super) fn lease_wanted(&self) -> Option<Epoch> {
        if self.dying || self.server == Server::Up(What::Doomed) {
            return None;
        }
        let appointed = match &self.goal {
            Goal::Serve { epoch, .. } => Some(*epoch),
            _ => self.live_epoch(),
        };
        appointed.filter(|epoch| *epoch > self.record.vacated && *epoch >= self.state.epoch)
    }

    /// Sends a report at each renew interval, and at once after an appointment. A lease is asked only while a supervisor
    /// is there to enforce it.
    pub(super) fn renew(&mut self, now: Clocks) {
        let interval = self.holder.scaled(self.state.settings.renew_interval(), self.state.settings.lease());
        // After a stall, a failover may be close.
        let interval = if self.is_serving() && self.misses_renewals(now) { interval / 2 } else { interval };
        if self.last_renew.is_some_and(|last| now.at_most_since(last) < interval) {
            return;
        }
        self.last_renew = Some(now);
        let lease_for = self.lease_wanted().filter(|_| self.supervisor.is_some());
        let request = self.holder.request(now);
        let renew = Renew {
            from: self.config.id,
            incarnation: self.config.incarnation,
            request,
            nonce: self.supervisor,
            lease_for,
            report: self.report(now),
        };
        self.out.push_back(Output::Renew(Box::new(renew)));
    }

    /// An idle member reports with the last look at its server before the report is due: that is fresher, and spares a wake-up.
    pub(super) fn renew_with_status(&mut self, now: Clocks) {
        let (interval, pace) = (self.state.settings.renew_interval(), self.status_pace(now));
        let is_last = |since: Duration| since + pace > interval + interval / 10;
        if pace > crate::pace::LOOK && self.last_renew.is_some_and(|last| is_last(now.at_least_since(last))) {
            self.last_renew = None;
        }
    }

    pub(super) fn renewed(&mut self, now: Clocks, reply: RenewReply) {
        self.answered = Some(now);
        match reply {
            RenewReply::Granted { request, epoch, lease_ms, peers, sole_voter } => {
                self.take_grant(now, request, epoch, lease_ms, sole_voter);
                // Replicas show the progress of a server that is too busy to report it.
                let received = peers.iter().filter(|peer| peer.followed == epoch).filter_map(|peer| peer.position.as_ref());
                received.for_each(|position| self.note_position(now, position));
                self.sync.peers(now, peers, &self.state.settings);
                self.watch_backlog(now);
            }
            RenewReply::Noted { primary_holds, service_pending, successor_soon, writable_ago_ms, .. } => {
                self.primary_held = primary_holds.map(|position| (now, position));
                self.hear_last_writable(now, writable_ago_ms);
                if service_pending {
                    self.extend_drain(now);
                }
                if successor_soon {
                    self.await_successor(now);
                }
            }
            RenewReply::Denied { reason, .. } if reason == BEING_REPLACED => self.fencing.denied(now),
            RenewReply::Denied { .. } => {}
        }
    }

    /// Takes a grant, and arms the switch with it *before* anything that could make the server writable.
    pub(super) fn take_grant(&mut self, now: Clocks, request: u64, epoch: Epoch, lease_ms: u64, sole_voter: bool) {
        if self.lease_wanted() != Some(epoch) {
            return;
        }
        let Some(deadline) = self.holder.granted(request, epoch, Duration::from_millis(lease_ms)) else { return };
        if !deadline.over_for_holder(now) {
            self.fencing.granted(now, deadline, sole_voter && self.state.members.len() == 1);
            self.out.push_back(Output::Arm { epoch, deadline });
        }
    }

    pub(super) fn armed(&mut self, epoch: Epoch, deadline: Deadline, ok: bool) {
        if self.lease_wanted() != Some(epoch) {
            return;
        }
        if ok {
            let later = self.armed.filter(|(armed, _)| *armed == epoch).map_or(deadline, |(_, old)| old.later(deadline));
            self.armed = Some((epoch, later));
            self.fencing.armed(deadline);
        } else if self.live_epoch() != Some(epoch) {
            // Not writable yet, and nobody would stop it: give the appointment back.
            self.vacate(epoch, "the supervisor refused the deadline", None, None);
        }
    }

    /// An appointment that gets no lease in time is given back: the coordinator may be replacing it already, and would wait for
    /// its end for ever.
    pub(super) fn give_back(&mut self, now: Clocks) {
        let Goal::Serve { epoch, .. } = self.goal else { return };
        let patience = Duration::from_millis(self.state.settings.failover.serving_timeout_ms);
        // A doomed server may be writable until its end is told: that end vacates the epoch, nothing earlier.
        let doomed = self.server == Server::Up(What::Doomed);
        if doomed || self.op.is_some() || self.appointed_at.is_none_or(|at| now.at_least_since(at) < patience) {
            return;
        }
        self.decline(epoch, "no lease was granted in time");
    }

    /// Vacates an epoch in which the server was never promoted.
    pub(super) fn decline(&mut self, epoch: Epoch, why: &str) {
        if let Some((armed, _)) = self.armed.take() {
            self.out.push_back(Output::Disarm { epoch: armed });
        }
        self.holder.clear();
        self.vacate(epoch, why, None, None);
    }
}
