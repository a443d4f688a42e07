//! Coordinates a standby cluster and its cutover from the source server.
//!
//! ```text
//!   source is primary ── all members replicate from it; the first empty one clones it, the others clone a member
//!   asked to take over ──► Demote it ──► Vacate{its last position} ──► Freeze all, who receive up to there ──► Appoint
//!        └ not fenced, or no member catches up in time ──► the source is made primary again, and unfenced
//! ```
//!
//! The source has no agent, so the Raft leader acts and reports for it.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use super::choice::enough;
use super::housekeeping::PROMOTE_AGAIN;
use super::replacement::{ASYNC_PATIENCE, Stage};
use super::{Coordinator, Output};
use crate::ids::{EngineKind, MemberId};
use crate::message::{Report, Role, ServerStatus, Unfit};
use crate::position::Position;
use crate::state::{AppointReason, Command, HandedOver, Phase, Primary, Switchover, SyncMode};
use crate::time::Clocks;

/// The server outside is closed within this, or opened again.
const CLOSES: Duration = Duration::from_secs(6);
/// The same where another site's primary has to stop for it (PostgreSQL): before it was asked to, it wrote what it had in memory.
const STOPS: Duration = Duration::from_secs(16);
/// So long somebody may take to hold all that it wrote.
const REACHES: Duration = Duration::from_secs(5);
/// Nobody who receives from it has heard anything for so long: it is gone.
const SILENT: Duration = Duration::from_secs(5);
/// So long a person's word that it is gone waits for the proof: a look at a machine that is silent takes seconds.
const PROOF: Duration = Duration::from_secs(10);

// === impl Coordinator ===

impl Coordinator {
    /// Whoever is silent outside is not replaced: nobody here knows whether it takes writes. Only a person says when.
    pub(super) fn take_over_wanted(&mut self, now: Clocks, primary: &Primary) -> Option<(AppointReason, String)> {
        let forced = self.request().filter(|request| request.allow_data_loss).cloned();
        match (&primary.phase, forced) {
            // It is closed: whatever is lost was written before.
            (Phase::Vacated { .. }, Some(request)) => Some((AppointReason::Forced, request.reason)),
            // A coordinator before this one has come so far.
            (Phase::Vacated { reason, .. }, None) => Some((AppointReason::Switchover, reason.clone())),
            (_, Some(request)) => self.loss_wanted(now, &request),
            (Phase::Appointed, None) => None,
            (Phase::Serving, None) => self.switchover_wanted(now),
        }
    }

    fn loss_wanted(&mut self, now: Clocks, request: &Switchover) -> Option<(AppointReason, String)> {
        let Some(why) = self.outside_lives(now) else { return Some((AppointReason::Forced, request.reason.clone())) };
        self.switchover_waits.take_if(|(id, _)| *id != request.id);
        let (_, since) = *self.switchover_waits.get_or_insert((request.id, now));
        if now.at_least_since(since) > PROOF {
            self.end_switchover(now, &why);
        }
        None
    }

    /// Why its loss cannot be accepted: it may take writes, and nobody has closed it. Nothing heard is no proof.
    fn outside_lives(&self, now: Clocks) -> Option<String> {
        let Some(report) = self.fresh_report(now, MemberId::OUTSIDE) else {
            return Some("the Raft leader does not know yet whether the source server is down: try again shortly".to_owned());
        };
        if report.server != ServerStatus::Stopped {
            let trouble = if report.trouble.is_empty() { String::new() } else { format!(" ({})", report.trouble) };
            return Some(format!(
                "the source server is still up{trouble}: cut over without --lost, or stop it permanently first"
            ));
        }
        // A connection to a machine that has failed stays for long. Whoever lives there says something each second.
        let heard = |report: &Report| {
            let silent = Duration::from_millis(report.receiver.filter(|receiver| receiver.connected)?.silent_ms);
            SILENT.checked_sub(silent).filter(|left| !left.is_zero())
        };
        let last = self.state.databases().filter_map(|(id, _)| Some((heard(self.fresh_report(now, id)?)?, id))).max()?;
        let (left, member) = (last.0.as_secs() + 1, last.1);
        Some(format!(
            "{member} has just heard from the source server: stop the source permanently; if it is down, try again in {left} s"
        ))
    }

    /// Whether a request by force may change what is under way.
    pub(super) fn may_be_forced(&self, now: Clocks) -> bool {
        let vacated = self.replacement.as_ref().is_some_and(|replacement| replacement.vacated);
        !self.state.stands_by() || vacated || self.outside_lives(now).is_none()
    }

    /// Why nobody could take over now, as far as that is for the server outside.
    pub(super) fn outside_obstacle(&self, now: Clocks) -> Option<String> {
        match self.fresh_report(now, MemberId::OUTSIDE) {
            None => Some("the source server's status is not known yet: try again shortly".to_owned()),
            // One that runs may be for people to close.
            Some(report) if report.server != ServerStatus::Running || !report.trouble.is_empty() => Some(report.trouble.clone()),
            Some(_) => None,
        }
    }

    /// What the server outside held when it was last heard, while there is one.
    pub(super) fn outside_holds(&self) -> Option<Position> {
        if self.state.stands_by() { self.primary_position().cloned() } else { None }
    }

    /// From whom `id` copies if it must; `None`: it waits until there is somebody.
    pub(super) fn donor_for(&self, now: Clocks, id: MemberId, primary: MemberId) -> Option<MemberId> {
        if !primary.is_outside() {
            return Some(primary);
        }
        let streams = |report: &Report| {
            let connected = report.receiver.is_some_and(|receiver| receiver.connected);
            report.role == Role::Replica && report.server == ServerStatus::Running && connected && !report.wants_reclone
        };
        let reports = || self.state.staying_databases().filter_map(|(id, _)| Some((id, self.fresh_report(now, id)?)));
        if let Some((donor, _)) = reports().find(|(other, report)| *other != id && streams(report)) {
            return Some(donor);
        }
        // One at a time: the server outside has clients.
        let lacks = |report: &Report| report.empty || report.server == ServerStatus::Recloning;
        let has_data = self.fresh_report(now, id).is_some_and(|report| !lacks(report));
        let first = reports().find(|(_, report)| lacks(report)).map(|(first, _)| first);
        let answers = self.fresh_report(now, MemberId::OUTSIDE).is_some_and(|report| report.server == ServerStatus::Running);
        (has_data || (answers && first == Some(id))).then_some(primary)
    }

    /// While nothing else is asked for.
    pub(super) fn stand_by(&mut self, now: Clocks, primary: &Primary) {
        let report = self.fresh_report(now, MemberId::OUTSIDE);
        let trouble = report.map_or("its status is not known yet", |report| report.trouble.as_str());
        self.status = match (&primary.phase, trouble) {
            (Phase::Appointed, _) => "re-enabling writes on the source server".to_owned(),
            (_, "") => "standby of the source server: regentctl take-over promotes this cluster".to_owned(),
            (_, trouble) => format!("standby of the source server: {trouble}"),
        };
        let waits = self.promote_sent.is_some_and(|at| now.at_least_since(at) < PROMOTE_AGAIN);
        if primary.phase == Phase::Appointed && !waits {
            self.send_promote(now, primary.member, primary.epoch, None);
        }
        self.lead_beside_a_database(now);
        self.order_followers(now, false);
    }

    /// A witness has nothing by which it could speak to a database.
    fn lead_beside_a_database(&mut self, now: Clocks) {
        let witness = self.state.members.get(&self.me).is_some_and(|info| info.witness);
        if !witness || self.transfer_sent.is_some_and(|at| now.at_least_since(at) < CLOSES) {
            return;
        }
        let fit = self.state.staying_databases().map(|(id, _)| id).find(|id| self.fresh_report(now, *id).is_some());
        if let Some(to) = fit {
            self.transfer_sent = Some(now);
            self.log(format!("transferring Raft leadership to {to}: a witness cannot connect to the source server"));
            self.out.push_back(Output::Transfer { to });
        }
    }

    fn closes(&self) -> Duration {
        if self.state.engine() == Some(EngineKind::Postgres) { STOPS } else { CLOSES }
    }

    pub(super) fn drive_take_over(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let waited = now.at_least_since(replacement.began);
        let lost = replacement.forced && !replacement.vacated;
        match replacement.stage {
            Stage::Appointing { .. } => "waiting for Raft to commit the promotion".clone_into(&mut self.status),
            Stage::Demoting if waited > self.closes() => self.give_back(now, "the source server was not fenced in time"),
            Stage::Demoting => "cutover: blocking writes on the source server".clone_into(&mut self.status),
            Stage::Freezing if lost && self.outside_is_back(now) => {
                self.end_switchover(now, "the source server responds, so data loss is avoidable: cut over without --lost");
            }
            Stage::Freezing => {
                self.ask(now);
                self.choose_heir(now);
            }
        }
    }

    /// What is known of a loss that was accepted: nobody has counted what a server outside wrote last.
    pub(super) fn loss_words(&self, now: Clocks, former: MemberId, goes_on: &Position) -> String {
        match self.primary_held() {
            None => "; the amount of lost data is unknown".to_owned(),
            Some((told, held)) if former.is_outside() => {
                let age = now.at_least_since(told).as_secs_f64();
                format!("; the source was at {held} {age:.1} s earlier, and this cluster continues from {goes_on}")
            }
            Some(_) => String::new(),
        }
    }

    fn outside_is_back(&self, now: Clocks) -> bool {
        self.fresh_report(now, MemberId::OUTSIDE).is_some_and(|report| report.server != ServerStatus::Stopped)
    }

    /// All hold a part of one history, and whoever reached its end holds all of it. Of these the most advanced, which all can follow.
    fn choose_heir(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let waited = now.at_least_since(replacement.freezing_since);
        let (to, forced) = (replacement.to, replacement.forced);
        let candidates = self.candidates(now, replacement);
        let info = |id: &MemberId| self.state.members.get(id);
        let may = |id: &MemberId| info(id).is_some_and(|info| !info.tags.nofailover) && !self.state.retiring.contains(id);
        let priority = |id: &MemberId| info(id).map_or(0, |info| info.tags.priority);
        let heir = candidates
            .iter()
            .filter(|(id, candidate)| candidate.unfit.is_none() && may(id) && to.is_none_or(|to| to == **id))
            .max_by_key(|(id, candidate)| (candidate.position.amount(), !candidate.outruns, priority(id), Reverse(**id)));
        let silent = |id: MemberId| !replacement.answers.contains_key(&id) && !replacement.refused.contains_key(&id);
        let others =
            self.state.databases().any(|(id, _)| replacement.applies(id) || (silent(id) && self.fresh_report(now, id).is_some()));
        // Until it is late, and unfit for that.
        let applies_more = |held: &Position| {
            let mut appliers = candidates.iter().filter(|(id, candidate)| may(id) && candidate.unfit == Some(Unfit::Applies));
            forced && to.is_none() && appliers.any(|(_, candidate)| candidate.position.amount() > held.amount())
        };
        match heir.map(|(id, candidate)| (*id, candidate.position.clone())) {
            Some(_) if others && waited < ASYNC_PATIENCE => {}
            Some((_, held)) if applies_more(&held) => {
                "cutover: the most advanced member is still applying transactions".clone_into(&mut self.status);
            }
            Some((heir, position)) => {
                let counted: BTreeSet<MemberId> = candidates.keys().copied().collect();
                self.appoint(now, heir, counted, Some(position), forced);
            }
            None if waited < REACHES => {
                "cutover: members are receiving the source server's last writes".clone_into(&mut self.status)
            }
            None => {
                let why = |(id, candidate): (&MemberId, &super::Candidate)| {
                    let unfit = candidate.unfit.clone().map(String::from);
                    format!("{id}: {}", unfit.unwrap_or_else(|| "is not eligible for promotion".to_owned()))
                };
                let why = candidates.iter().map(why).collect::<Vec<_>>().join("; ");
                let why = if why.is_empty() { "no member has answered".to_owned() } else { why };
                if replacement.vacated { self.give_back(now, &why) } else { self.end_switchover(now, &why) }
            }
        }
    }

    /// Another cluster is to take the writes: it may as soon as all that was written last is held here, too. Whether that goes on; else this
    /// is a change of primary like any other.
    pub(super) fn hands_over(&mut self, now: Clocks) -> bool {
        let Some(replacement) = self.replacement.as_ref().filter(|one| one.to == Some(MemberId::OUTSIDE)) else { return false };
        let heir = self.request().map(|request| request.heir.clone()).filter(|heir| !heir.is_empty());
        let waits = replacement.vacated && now.at_least_since(replacement.freezing_since) < REACHES;
        let (Some(heir), Some(held), true) = (heir, replacement.reach.clone(), waits) else {
            if let Some(replacement) = self.replacement.as_mut() {
                replacement.to = None;
            }
            return false;
        };
        let (former, epoch, proposed) = (replacement.former, replacement.epoch, replacement.end_proposed);
        let is_agreed = self.state.primary.as_ref().is_some_and(|primary| matches!(primary.phase, Phase::Vacated { .. }));
        let candidates = self.candidates(now, replacement);
        let phases_ms = replacement.phases_ms.clone();
        let holds = candidates.iter().filter(|(_, candidate)| candidate.unfit.is_none() && !candidate.forgot);
        let holders: BTreeSet<MemberId> = holds.map(|(id, _)| *id).collect();
        let is_held = match self.state.sync.mode {
            SyncMode::Sync => enough(&self.state, &holders),
            SyncMode::Degraded => true,
            _ => !holders.is_empty(),
        };
        "the standby cluster takes over".clone_into(&mut self.status);
        if !is_agreed && !proposed {
            let reason = format!("the cluster {heir} takes over");
            self.insist(Command::Vacate { member: former, epoch, reason, position: Some(held.clone()) });
            if let Some(replacement) = self.replacement.as_mut() {
                replacement.end_proposed = true;
            }
        }
        if is_held && is_agreed {
            let at_ms = self.wall_ms;
            self.log(format!("handing {epoch} over to the cluster {heir}, at {held}"));
            let id = self.insist(Command::HandOver { epoch, to: HandedOver { heir, held }, at_ms, phases_ms });
            if let Some(replacement) = self.replacement.as_mut() {
                replacement.stage = Stage::Appointing { id, member: MemberId::OUTSIDE };
            }
        }
        true
    }

    /// The take-over has failed: the server outside goes on, in a new epoch, so that no late order for its end counts.
    fn give_back(&mut self, now: Clocks, why: &str) {
        let reach = self.replacement.as_ref().and_then(|replacement| replacement.reach.clone());
        let Some(held) = reach.or_else(|| self.primary_position().cloned()) else {
            self.status = format!("cutover: {why}");
            return;
        };
        if let Some(replacement) = self.replacement.as_mut() {
            why.clone_into(&mut replacement.refusal);
        }
        self.log(format!("cutover aborted: {why}"));
        self.appoint(now, MemberId::OUTSIDE, BTreeSet::new(), Some(held), false);
    }
}
