//! The state machine. It must produce the same state on every member and in every release, so text that it stores is never
//! reworded.

use super::{
    Applied, ClusterState, Command, HistoryEntry, Outcome, Phase, Primary, PromotionDecision, PromotionReason, Rejection,
    Switchover, SyncChange, SyncMode,
};
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::position::Position;
use crate::settings::{Durability, Settings};

type ApplyResult = Result<Applied, Rejection>;

/// Timeline IDs to skip because an external primary that was declared lost may use them. The gap is small because replicas
/// request each skipped timeline.
const TIMELINE_GAP: u32 = 10;

impl ClusterState {
    /// Applies one committed command.
    pub fn apply(&mut self, command: Command) -> Applied {
        let before = (self.epoch, self.sync.version);
        let applied = self.try_apply(command).unwrap_or_else(Applied::Rejected);
        invariant!(self.epoch >= before.0, "epoch went back from {} to {}", before.0, self.epoch);
        invariant!(self.sync.version >= before.1, "sync version went back");
        invariant!(self.primary.as_ref().is_none_or(|primary| primary.epoch == self.epoch), "primary of an older epoch");
        applied
    }

    fn try_apply(&mut self, command: Command) -> ApplyResult {
        if let Command::Create { created, settings, members } = command {
            return self.create(created, settings, members);
        }
        if let Command::CreateStandby { created, settings, members } = command {
            self.create(created, settings, members)?;
            return Ok(self.init_standby());
        }
        if self.created.is_none() {
            return Err(Rejection::NotCreated);
        }
        self.check_not_stopped(&command)?;
        match command {
            Command::Create { .. } | Command::CreateStandby { .. } => Err(Rejection::AlreadyCreated),
            Command::Appoint(decision) => self.promote(decision),
            Command::Serving { member, epoch, phases_ms } => self.mark_serving(member, epoch, phases_ms),
            Command::CorrectLoss { epoch, lost } => Ok(self.correct_loss(epoch, lost)),
            Command::Vacate { member, epoch, reason, position } => {
                self.check_primary(member, epoch)?;
                if let Some(primary) = &mut self.primary {
                    if matches!(primary.phase, Phase::Vacated { .. }) {
                        return Ok(Applied::Unchanged);
                    }
                    primary.phase = Phase::Vacated { reason, position };
                }
                Ok(Applied::Changed)
            }
            Command::SetSync(change) => self.set_sync(change),
            Command::SetSettings { settings } => self.set_settings(settings),
            Command::Pause { paused } => Ok(set_if_changed(&mut self.paused, paused)),
            Command::SetStopped { stopped: true } if self.has_pending_request() => Err(Rejection::SwitchoverPending),
            Command::SetStopped { stopped } => Ok(set_if_changed(&mut self.stopped, stopped)),
            Command::RequestSwitchover { epoch, to, allow_data_loss, reason } => {
                self.request_switchover(epoch, to, allow_data_loss, reason)
            }
            Command::RequestHandOver { epoch, heir } => self.request_hand_over(epoch, heir),
            Command::HandOver { epoch, to, at_ms, phases_ms } => {
                self.check_epoch(epoch)?;
                self.hand_over(to, at_ms, phases_ms)
            }
            Command::Settle { epoch } => {
                self.check_epoch(epoch)?;
                Ok(self.confirm_cutover())
            }
            Command::EndSwitchover { id: super::operations::LOG_ENVELOPE, why, .. } => self.operations.apply_log(&why),
            Command::EndSwitchover { id, why, at_ms } => Ok(self.end_switchover(id, why, at_ms)),
            Command::AddMember { id, info, directory } => self.add_member(id, info, directory),
            Command::GoOnAlone { member } => self.recover_quorum(member),
            Command::Restore { member, epoch, back, why } => self.begin_restore(member, epoch, back, why),
            Command::Upgrade { member, epoch, back, why, limit_s } => self.begin_upgrade(member, epoch, back, why, limit_s),
            Command::EndRestore { number } => Ok(self.end_restore(number)),
            Command::RetireMember { id } => self.retire_member(id),
            Command::RemoveMember { id } => self.remove_member(id),
            Command::UpdateOperations(update) => self.operations.apply(*update),
        }
    }

    fn create(
        &mut self,
        created: super::ClusterIdentity,
        settings: Settings,
        members: std::collections::BTreeMap<MemberId, super::MemberInfo>,
    ) -> ApplyResult {
        if self.created.is_some() {
            return Err(Rejection::AlreadyCreated);
        }
        settings.check().map_err(|error| Rejection::UnsafeSettings(error.to_string()))?;
        let mode = initial_mode(&settings);
        *self = Self { created: Some(created), settings, members, ..Self::default() };
        self.highest_id = self.highest_id();
        self.sync.mode = mode;
        self.sync.required_acks = self.wanted_acks();
        Ok(Applied::Changed)
    }

    pub(super) fn check_epoch(&self, epoch: Epoch) -> Result<(), Rejection> {
        if epoch == self.epoch { Ok(()) } else { Err(Rejection::StaleEpoch { expected: epoch, newest: self.epoch }) }
    }

    fn check_primary(&self, member: MemberId, epoch: Epoch) -> Result<(), Rejection> {
        self.check_epoch(epoch)?;
        match &self.primary {
            Some(primary) if primary.member == member => Ok(()),
            _ => Err(Rejection::NotPrimary { member, epoch }),
        }
    }

    fn check_sync_version(&self, version: u64) -> Result<(), Rejection> {
        if version == self.sync.version {
            Ok(())
        } else {
            Err(Rejection::StaleSync { expected: version, newest: self.sync.version })
        }
    }

    fn promote(&mut self, new: PromotionDecision) -> ApplyResult {
        self.check_epoch(new.epoch)?;
        self.check_sync_version(new.sync_version)?;
        if new.member.is_source() {
            return self.reinstate_source(new);
        }
        self.check_cutover(&new)?;
        if self.members.get(&new.member).is_none_or(|info| info.witness) {
            return Err(Rejection::NoSuchMember(new.member));
        }
        let incarnation = self.next_incarnation(&new)?;
        if let Some(floor) = &self.sync.floor
            && self.sync.mode != SyncMode::Async
            && !new.forced
            && incarnation.is_none()
            && !new.floor.contains(floor)
        {
            return Err(Rejection::BelowFloor(floor.to_string()));
        }
        let restart = self.primary.as_ref().is_some_and(|primary| primary.member == new.member);
        if self.sync.mode == SyncMode::Degraded && !restart && !new.forced {
            return Err(Rejection::UnsafeSync(format!("degraded: only the former primary can be promoted, not {}", new.member)));
        }
        let former = self.primary.as_ref().map(|primary| primary.member);
        let mut members = new.answered;
        members.remove(&new.member);
        let alone = members.is_empty();
        // If the promoted member was primary before, any replica may still point at its address and acknowledge its commits. So
        // all replicas join the sync set.
        let was_primary = !self.ever_primary.insert(new.member);
        if alone || was_primary {
            members = self.databases().map(|(id, _)| id).filter(|id| *id != new.member && !self.is_declared_lost(*id)).collect();
        }
        self.record_system_id(new.system_id, incarnation)?;
        self.epoch = self.epoch.next();
        self.start_incarnation(new.member, incarnation);
        if let Some(timeline) = new.floor.timeline() {
            // A source that was declared lost may keep running and create its own timelines, so skip some IDs.
            let gap = if new.forced && former.is_some_and(MemberId::is_source) { TIMELINE_GAP } else { 0 };
            self.record_timeline(timeline.saturating_add(1 + gap));
        }
        if self.engine() == Some(EngineKind::Mariadb) && former.is_some_and(|former| former != new.member) {
            self.beginnings.record(self.epoch, new.floor.clone());
        }
        self.primary = Some(Primary {
            member: new.member,
            epoch: self.epoch,
            phase: Phase::Appointed,
            origin: new.origin,
            alone,
            longest_lease_ms: self.settings.lease_ms,
            began_at: Some(new.floor.clone()),
            handed_over: None,
        });
        self.sync.version += 1;
        self.sync.members = members;
        self.sync.floor = Some(new.floor);
        if self.sync.mode == SyncMode::Outside {
            self.sync.mode = initial_mode(&self.settings);
        }
        if former.is_none_or(MemberId::is_source) && self.sync.mode != SyncMode::Async {
            self.sync.required_acks = self.wanted_acks();
        }
        self.record_outcome(Outcome::Failed);
        self.push_history(HistoryEntry {
            epoch: self.epoch,
            member: new.member,
            former,
            reason: new.reason,
            at_ms: new.at_ms,
            outcome: Outcome::Pending,
            phases_ms: new.phases_ms,
            lost: new.lost,
            why: new.why,
            in_vain: new.in_vain,
        });
        Ok(Applied::Changed)
    }

    /// Records the current primary's timeline, so that later epochs get higher IDs.
    fn record_timeline(&mut self, timeline: u32) {
        self.timeline_base = self.timeline_base.max(i64::from(timeline).checked_sub_unsigned(self.epoch.0));
    }

    fn last_promotion_mut(&mut self) -> Option<&mut HistoryEntry> {
        self.history.iter_mut().rfind(|entry| entry.outcome != Outcome::GivenUp)
    }

    pub(super) fn record_outcome(&mut self, outcome: Outcome) {
        if let Some(entry) = self.last_promotion_mut().filter(|entry| entry.outcome == Outcome::Pending) {
            entry.outcome = outcome;
        }
    }

    fn mark_serving(
        &mut self,
        member: MemberId,
        epoch: Epoch,
        phases_ms: std::collections::BTreeMap<String, f64>,
    ) -> ApplyResult {
        self.check_primary(member, epoch)?;
        match self.primary.as_mut().map(|primary| &mut primary.phase) {
            Some(phase @ Phase::Appointed) => *phase = Phase::Serving,
            Some(Phase::Serving) => return Ok(self.add_late_phases(epoch, phases_ms)),
            _ => return Err(Rejection::Vacated(epoch)),
        }
        if let Some(entry) = self.last_promotion_mut() {
            entry.phases_ms.extend(phases_ms);
        }
        self.record_outcome(Outcome::Served);
        self.switchover = None;
        Ok(Applied::Changed)
    }

    /// Records the durations of promotion phases that end after the first `Serving` command, such as `publish`. Each is recorded
    /// only once.
    fn add_late_phases(&mut self, epoch: Epoch, phases_ms: std::collections::BTreeMap<String, f64>) -> Applied {
        let Some(entry) = self.last_promotion_mut().filter(|entry| entry.epoch == epoch) else { return Applied::Unchanged };
        let before = entry.phases_ms.len();
        for (name, ms) in phases_ms {
            entry.phases_ms.entry(name).or_insert(ms);
        }
        if entry.phases_ms.len() == before { Applied::Unchanged } else { Applied::Changed }
    }

    fn correct_loss(&mut self, epoch: Epoch, lost: u64) -> Applied {
        match self.last_promotion_mut().filter(|entry| entry.epoch == epoch && entry.lost < lost) {
            Some(entry) => set_if_changed(&mut entry.lost, lost),
            None => Applied::Unchanged,
        }
    }

    fn set_sync(&mut self, change: SyncChange) -> ApplyResult {
        self.check_primary(change.member, change.epoch)?;
        self.check_sync_version(change.version)?;
        if let Some(Phase::Vacated { .. }) = self.phase_of(change.epoch) {
            return Err(Rejection::Vacated(change.epoch));
        }
        self.check_sync_change(&change)?;
        self.sync.version += 1;
        self.sync.mode = change.mode;
        self.sync.members = change.members;
        self.sync.required_acks = change.required_acks;
        if let Some(timeline) = change.floor.as_ref().and_then(Position::timeline) {
            self.record_timeline(timeline);
        }
        if change.floor.is_some() {
            self.sync.floor = change.floor;
            self.sync.recalled = change.recalled;
        }
        Ok(Applied::Changed)
    }

    fn check_sync_change(&self, change: &SyncChange) -> Result<(), Rejection> {
        let unsafe_sync = |reason: String| Err(Rejection::UnsafeSync(reason));
        for member in &change.members {
            if *member == change.member || self.members.get(member).is_none_or(|info| info.witness) {
                return Err(Rejection::NoSuchMember(*member));
            }
        }
        if change.mode == SyncMode::Sync {
            if change.required_acks == 0 || (change.members.len() as u64) < u64::from(change.required_acks) {
                return unsafe_sync(format!("{} members for {} acknowledgements", change.members.len(), change.required_acks));
            }
            match (&change.floor, &self.sync.floor) {
                (None, _) => return unsafe_sync("no minimum promotion position".to_owned()),
                (Some(new), Some(old)) if !new.contains(old) => {
                    return unsafe_sync(format!("minimum promotion position {new} lacks {old}"));
                }
                _ => {}
            }
        }
        // If commits do not wait for a replica yet, degrading weakens nothing, so allow it even under `strict`.
        let commits_wait = self.sync.mode == SyncMode::Sync && self.sync.required_acks > 0;
        if change.mode == SyncMode::Degraded && commits_wait && self.settings.durability == Durability::Strict {
            return unsafe_sync("durability is strict".to_owned());
        }
        Ok(())
    }

    fn set_settings(&mut self, settings: Settings) -> ApplyResult {
        settings.check().map_err(|error| Rejection::UnsafeSettings(error.to_string()))?;
        if let Some(primary) = &mut self.primary {
            primary.longest_lease_ms = primary.longest_lease_ms.max(settings.lease_ms);
        }
        Ok(set_if_changed(&mut self.settings, settings))
    }

    fn request_switchover(&mut self, epoch: Epoch, to: Option<MemberId>, allow_data_loss: bool, reason: String) -> ApplyResult {
        self.check_epoch(epoch)?;
        // A forced failover is a last resort, so a pending request does not block it.
        if !allow_data_loss && self.has_pending_request() {
            return Err(Rejection::SwitchoverPending);
        }
        if let Some(to) = to
            && self.members.get(&to).is_none_or(|info| info.witness)
        {
            return Err(Rejection::NoSuchMember(to));
        }
        self.switchovers += 1;
        self.switchover = Some(Switchover { id: self.switchovers, epoch, to, allow_data_loss, reason, heir: String::new() });
        Ok(Applied::Changed)
    }

    fn end_switchover(&mut self, id: u64, why: String, at_ms: u64) -> Applied {
        let Some(request) = self.switchover.take_if(|request| request.id == id) else { return Applied::Unchanged };
        if let Some(primary) = self.primary.as_ref().filter(|primary| primary.epoch == request.epoch) {
            self.push_history(HistoryEntry {
                epoch: primary.epoch,
                member: primary.member,
                former: Some(primary.member),
                reason: PromotionReason::Switchover,
                at_ms,
                outcome: Outcome::GivenUp,
                phases_ms: std::collections::BTreeMap::new(),
                lost: 0,
                why,
                in_vain: 0,
            });
        }
        Applied::Changed
    }
}

fn initial_mode(settings: &Settings) -> SyncMode {
    if settings.durability == Durability::Async { SyncMode::Async } else { SyncMode::Sync }
}

fn set_if_changed<T: PartialEq>(slot: &mut T, value: T) -> Applied {
    if *slot == value {
        return Applied::Unchanged;
    }
    *slot = value;
    Applied::Changed
}
