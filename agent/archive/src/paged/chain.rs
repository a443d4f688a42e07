//! Chains of a full backup and its incremental backups. No I/O.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use crate::catalogue::BaseBackup;
use crate::layout::BaseId;

/// The most backups that one restore reads.
pub(crate) const MAX_CHAIN_LEN: usize = 200;
/// A scheduled backup that starts a little earlier than last week's is still the weekly full backup.
const SCHEDULE_TOLERANCE: SignedDuration = SignedDuration::from_mins(30);

/// Backups by name.
pub(crate) struct Chains<'a>(BTreeMap<&'a BaseId, &'a BaseBackup>);

impl<'a> Chains<'a> {
    pub(crate) fn new(bases: impl IntoIterator<Item = &'a BaseBackup>) -> Self {
        Self(bases.into_iter().map(|base| (&base.id, base)).collect())
    }

    /// A backup and its ancestors, newest first, as far as they exist.
    pub(crate) fn chain_of(&self, id: &BaseId) -> impl Iterator<Item = &'a BaseBackup> {
        let parent = |base: &&'a BaseBackup| self.0.get(base.manifest.parent.as_ref()?).copied();
        std::iter::successors(self.0.get(id).copied(), parent).take(MAX_CHAIN_LEN)
    }

    fn full_backup_of(&self, id: &BaseId) -> Option<&'a BaseBackup> {
        self.chain_of(id).find(|base| base.manifest.parent.is_none())
    }

    /// The parent of `member`'s next backup, or `None` if a full backup is due. Only the newest backup qualifies, because
    /// retention always keeps it. It must be from the same member, because members' pages differ even where their rows do not.
    pub(super) fn next_parent(&self, member: &str, full_every_days: u32, now: Timestamp) -> Option<&'a BaseBackup> {
        let newest = *self.0.values().max_by_key(|base| base.manifest.at)?;
        let age = now.duration_since(self.full_backup_of(&newest.id)?.id.time()?);
        let is_recent = age.abs() + SCHEDULE_TOLERANCE < SignedDuration::from_hours(24 * i64::from(full_every_days));
        let can_extend = self.chain_of(&newest.id).count() < MAX_CHAIN_LEN;
        (newest.id.is_paged() && newest.manifest.member == member && is_recent && can_extend).then_some(newest)
    }
}

/// Omits the backups that have lost an ancestor. Deleting one manifest thus atomically hides all incremental backups that depend
/// on it, and an expiry can be interrupted at any point.
pub(crate) fn restorable(bases: &[BaseBackup]) -> Vec<BaseBackup> {
    let chains = Chains::new(bases);
    bases.iter().filter(|base| chains.full_backup_of(&base.id).is_some()).cloned().collect()
}

#[cfg(test)]
mod tests {
    use regent_core::{EngineKind, Position};

    use super::*;
    use crate::{Catalogue, Manifest, RetentionPolicy, disposal};

    fn day(day: i64) -> Timestamp {
        Timestamp::from_second(day * 86_400).unwrap()
    }

    fn daily_backups(days: i64) -> Vec<BaseBackup> {
        let mut bases = Vec::new();
        for at in (0..days).map(day) {
            let parent = Chains::new(&bases).next_parent("", 7, at).map(|parent| parent.id.clone());
            let id = BaseId::new(at, 0).with_type_suffix(parent.is_some());
            let manifest = Manifest { parent, ..Manifest::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql), at) };
            bases.push(BaseBackup { id, manifest, verified: None });
        }
        bases
    }

    fn retained_days(days: i64, expired: impl Fn(&Catalogue, &[BaseId]) -> Vec<BaseId>) -> Vec<i64> {
        let bases = daily_backups(days);
        let names: Vec<BaseId> = bases.iter().map(|base| base.id.clone()).collect();
        let expired = expired(&Catalogue::new(bases, BTreeMap::new(), BTreeMap::new()), &names);
        (0..).zip(names).filter(|(_, name)| !expired.contains(name)).map(|(day, _)| day).collect()
    }

    #[test]
    fn full_backup_is_due_weekly_or_when_another_member_takes_the_backup() {
        let bases = daily_backups(16);
        let full: Vec<_> = bases.iter().filter(|base| base.manifest.parent.is_none()).map(|base| base.manifest.at).collect();
        assert_eq!(full, [0, 7, 14].map(day));
        assert!(Chains::new(&bases).next_parent("m2", 7, day(16)).is_none());
    }

    #[test]
    fn retention_keeps_ancestors_and_prefers_full_weekly_backups() {
        let policy = RetentionPolicy { days: 1, weeks: 3, months: 0 };
        assert_eq!(retained_days(25, |all, names| policy.expired(all, names, day(24)).bases), [7, 14, 21, 22, 23, 24]);
    }

    #[test]
    fn full_backup_past_maximum_age_is_deleted_with_its_incrementals() {
        assert_eq!(retained_days(9, |all, names| disposal::due(all, names, day(1), true).bases), [7, 8]);
    }
}
