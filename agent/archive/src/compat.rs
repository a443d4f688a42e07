//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

use std::sync::Arc;

use jiff::Timestamp;
use object_store::ObjectStore;
use regent_core::Position;

use crate::catalogue::{AmbiguousTime, BaseBackup};
use crate::retention::{Expired, RetentionPeriods};
use crate::{
    BackupHistory, BaseId, Catalogue, Error, HistoryPlan, HistoryRecord, HistorySelector, Incarnation, Key, Outline, Piece, Plan,
    RecoveryTarget, Refusal, Repository, RetentionPolicy, Schedule, Span, Verified,
};

pub(crate) mod catalogue {
    pub use crate::catalogue::{AmbiguousTime as Twice, BaseBackup as Base, RecoveryTarget as Wish};
}

pub(crate) mod layout {
    pub use crate::layout::{
        EpochId as Reign, EpochStart as Began, HistoryRecord as Founding, history_id as founding_id,
        split_history_id as cluster_and_life,
    };
}

pub(crate) mod root {
    pub use crate::{
        BackupHistory as Place, EpochId as Reign, EpochStart as Began, HistoryPlan as Answer, HistoryRecord as Founding,
        HistorySelector as Whose, Incarnation as Life, PrimaryInfo as Serving, ProgressFn as Told, RecoveryTarget as Wish,
        Repository as Store, RetentionPolicy as Keep, fuzzing as passing, has_reached as has, history_id as founding_id,
        selection as lives,
    };
}

pub(crate) mod selection {
    pub use crate::selection::{HistoryPlan as Answer, HistorySelector as Whose};
}

pub(crate) mod replay {
    pub use crate::replay::{inherit_owner as give, install as lay, remove_identity as forget_owner};
}

pub(crate) mod restore {
    pub use crate::restore::check_position as judge;
}

pub(crate) mod retention {
    pub use crate::retention::{RetentionPeriods as Spans, RetentionPolicy as Keep};
}

#[doc(hidden)]
impl Catalogue {
    pub fn twice(&self, at: Timestamp) -> Option<AmbiguousTime> {
        self.ambiguity(at)
    }
    pub fn after(&self, piece: &Piece) -> Option<Position> {
        self.required_position(piece)
    }
    pub fn line(&self) -> &[Piece] {
        self.lineage()
    }
    pub fn out_of_reach(&self) -> Option<Span> {
        self.unrestorable_tail()
    }
    pub fn leave_out(&mut self, base: &BaseId) {
        self.exclude(base)
    }
    pub fn last_seen(&self) -> Option<Timestamp> {
        self.last_written()
    }
    pub fn answer(&self, target: &RecoveryTarget) -> Result<Plan, Refusal> {
        self.plan_restore(target)
    }
    pub fn go_on(self, copy: BaseBackup, target: &RecoveryTarget) -> Result<Plan, Refusal> {
        self.plan_from(copy, target)
    }
}

#[doc(hidden)]
impl BaseId {
    pub fn unused() -> Self {
        Self::generate()
    }
}

#[doc(hidden)]
impl HistorySelector {
    pub fn may_be(&self, history: &str) -> bool {
        self.matches(history)
    }
    pub fn is_first(&self, history: &str) -> bool {
        self.is_current(history)
    }
}

#[doc(hidden)]
impl RetentionPolicy {
    pub fn spans<'a>(&self, bases: impl IntoIterator<Item = &'a BaseBackup>, now: Timestamp) -> RetentionPeriods {
        self.periods(bases, now)
    }
}

#[doc(hidden)]
impl Schedule {
    pub fn read(text: Option<&str>, cluster: &str) -> Result<Self, String> {
        Self::parse(text, cluster)
    }
    pub fn kept(&self, from: Timestamp, now: Timestamp, bases: &[Timestamp]) -> (u64, u64) {
        self.adherence(from, now, bases)
    }
}

#[doc(hidden)]
impl Error {
    pub fn may_pass(&self) -> bool {
        self.is_transient()
    }
}

#[doc(hidden)]
impl Incarnation {
    pub async fn look(
        &self,
        periods: &RetentionPeriods,
        is_current: bool,
        visit: impl FnOnce(&Catalogue),
    ) -> Result<Expired, Error> {
        self.inspect(periods, is_current, visit).await
    }
}

#[doc(hidden)]
impl Outline {
    pub async fn answer(&mut self, record: HistoryRecord, target: &RecoveryTarget) -> Result<HistoryPlan, Error> {
        self.plan_restore(record, target).await
    }
    pub fn out_of_reach(&self) -> Option<Span> {
        self.unrestorable_tail()
    }
    pub fn leave_out(&mut self, base: &BaseId) {
        self.exclude(base)
    }
}

#[doc(hidden)]
impl BackupHistory {
    pub async fn verified(&self, base: &BaseId, verified: &Verified) -> Result<(), Error> {
        self.record_verification(base, verified).await
    }
    pub async fn found(&self, record: &HistoryRecord) -> Result<(), Error> {
        self.initialize(record).await
    }
    pub async fn see_key(&self, plan: &Plan) -> Result<(), Error> {
        self.check_key(plan).await
    }
}

#[doc(hidden)]
impl Key {
    pub fn opens(&self) -> bool {
        self.can_decrypt()
    }
}

#[doc(hidden)]
impl Repository {
    pub fn of(inner: Arc<dyn ObjectStore>, key: Option<Arc<Key>>) -> Self {
        Self::from_object_store(inner, key)
    }

    pub async fn foundings(&self, cluster: &str) -> Result<Vec<HistoryRecord>, Error> {
        self.histories(cluster).await
    }
}
