//! Handles starts and exits of the server process and its supervisor.

use std::time::Duration;

use super::{Goal, Member, Op, Output, Server, What};
use crate::ids::{Epoch, Nonce};
use crate::message::{Notice, NoticeKind};
use crate::time::{Clocks, Deadline};

/// A server that ran for less than this did not stay up.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// So long a former primary waits for its successor to serve. The leader extends it while a replica applies its backlog.
const SUCCESSOR: Duration = Duration::from_secs(3);

// === impl Member ===

impl Member {
    pub(super) fn supervisor_up(
        &mut self,
        now: Clocks,
        nonce: Nonce,
        running: bool,
        armed: Option<(Epoch, Deadline)>,
        empty: bool,
    ) {
        let known = self.supervisor.replace(nonce);
        self.empty_dir = empty;
        // Renewals without a supervisor asked for no lease, and a primary's old one is running out.
        self.last_renew = self.last_renew.filter(|_| armed.is_none());
        let unfinished = self.record.appointed.filter(|(epoch, _)| *epoch > self.record.vacated);
        if !running {
            // Its agent has died with it, or before it: what it wrote last is as open as if we had seen its end.
            let wrote = unfinished.is_some_and(|(epoch, _)| self.record.promoted == Some(epoch));
            self.armed = self.armed.or(armed);
            self.exited(now, "the server was found stopped");
            self.server = Server::Down { empty };
            let successor_by = wrote.then(|| now.plus(SUCCESSOR));
            self.starts = super::StartLimiter { successor_by, ..super::StartLimiter::default() };
            return;
        }
        match (&self.server, unfinished) {
            (Server::Up(What::Doomed), _) => self.doom("a kill was pending"),
            // Only the connection was lost, while the server starts.
            (Server::Down { .. }, _) if known.is_none_or(|old| old == nonce) && self.is_opening() => {}
            (Server::Up(what), _) if known.is_none_or(|old| old == nonce) => {
                // Only the connection was lost. If others have begun to replace it, their freeze or the missing lease ends it.
                if std::mem::take(&mut self.dying)
                    && let What::Serving(epoch) = *what
                {
                    self.announce(epoch, true);
                }
            }
            (_, Some((epoch, under)))
                if under == nonce
                    && armed.is_some_and(|(of, _)| of == epoch)
                    && self.record.promoted == Some(epoch)
                    && self.state.epoch <= epoch =>
            {
                self.adopt(now, epoch, armed);
            }
            (_, Some((epoch, _))) => {
                self.server = Server::Up(What::Doomed);
                self.doom(&format!("{epoch} ended with its supervisor"));
            }
            _ if empty && self.op.is_none() => {
                // An agent died in a first start or a rewind: what runs there is worth nothing.
                self.server = Server::Up(What::Doomed);
                self.doom("its data directory is incomplete");
            }
            _ => {
                self.came_up(now, What::Found);
            }
        }
    }

    /// A former primary that still waits for its successor waits longer.
    pub(super) fn await_successor(&mut self, now: Clocks) {
        if self.expects_successor(now) {
            self.starts.successor_by = Some(now.plus(SUCCESSOR));
        }
    }

    pub(super) fn came_up(&mut self, now: Clocks, what: What) {
        self.server = Server::Up(what);
        self.started_at = Some(now);
        self.health.reset();
    }

    /// A healthy server outlives its agent: the next one takes over the lease as the supervisor has it.
    fn adopt(&mut self, now: Clocks, epoch: Epoch, armed: Option<(Epoch, Deadline)>) {
        let Some((_, deadline)) = armed else { return };
        self.server = Server::Up(What::Serving(epoch));
        self.goal = Goal::Serve { epoch, required_acks: self.state.sync.required_acks };
        self.holder.adopt(epoch, deadline);
        self.armed = armed;
        self.serving_since = Some(now);
        self.started_at = Some(now);
        self.health.reset();
        self.fencing.adopted(now);
        self.sync.adopted();
        self.announce(epoch, true);
    }

    /// Its server dies with it, and nobody else tells of that: a hint, as when the server itself is seen dying.
    pub(super) fn supervisor_down(&mut self) {
        self.supervisor = None;
        self.dying(NoticeKind::Lost { reason: format!("the supervisor of {} is gone", self.config.id) });
    }

    /// The server's time is over: kill it, whatever it does. Its end vacates the epoch.
    pub(super) fn doom(&mut self, reason: &str) {
        if self.server != Server::Up(What::Doomed) {
            self.trouble = format!("killed: {reason}");
            reason.clone_into(&mut self.doomed_for);
        }
        self.server = Server::Up(What::Doomed);
        self.out.push_back(Output::Kill { reason: reason.to_owned() });
    }

    /// A live server will end in a moment: others may begin to replace it. Nothing is vacated, and nothing rests on this but that
    /// beginning: the answers to the freeze fence the epoch, or its end does.
    pub(super) fn dying(&mut self, what: NoticeKind) {
        let Server::Up(What::Serving(epoch) | What::Promoting(epoch)) = self.server else { return };
        if !std::mem::replace(&mut self.dying, true) {
            // First whoever replaces it, then the routers.
            self.out.push_back(Output::Notice(Notice { from: self.config.id, epoch, what }));
            self.announce(epoch, false);
        }
    }

    pub(super) fn exited(&mut self, now: Clocks, reason: &str) {
        // One that was doomed is live no more, and has served all the same.
        let was_live = std::mem::take(&mut self.dying) || self.live_epoch().is_some() || self.serving_since.is_some();
        let demoting = self.is_demoting();
        let killed_for = std::mem::take(&mut self.doomed_for);
        let reason = &if killed_for.is_empty() { reason.to_owned() } else { format!("{killed_for} ({reason})") };
        if self.op.as_ref().is_some_and(|running| running.op == Op::Start) {
            self.start_ended = Some(reason.to_owned());
        }
        self.server = Server::Down { empty: self.empty_dir };
        (self.status, self.applied_at) = (None, None);
        if let Some((epoch, _)) = self.armed.take() {
            // The switch outlives the server: an old deadline must not kill the next run.
            self.out.push_back(Output::Disarm { epoch });
        }
        self.serving_since = None;
        self.sync.reset();
        if self.started_at.take().is_some_and(|at| now.at_least_since(at) > STABLE_AFTER) {
            self.starts = super::StartLimiter::default();
        } else if !was_live && self.op.is_none() {
            self.starts.failed(now);
        }
        if was_live && self.is_dispensable() {
            self.starts.yields(now);
            self.starts.successor_by = Some(now.plus(SUCCESSOR));
        }
        if demoting && self.op.as_ref().is_some_and(|running| running.op == Op::Demote) {
            return; // The operation itself reports the final position.
        }
        self.holder.clear();
        if let Some((epoch, _)) = self.record.appointed
            && epoch > self.record.vacated
        {
            let what = NoticeKind::Exited { reason: reason.to_owned() };
            self.out.push_back(Output::Notice(Notice { from: self.config.id, epoch, what }));
            self.vacate(epoch, reason, None, None);
        }
    }
}
