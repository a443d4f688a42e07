//! Chains of a full backup and its incremental backups. Pure.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use crate::catalogue::BaseBackup;
use crate::layout::BaseId;

/// The most backups that one restore reads.
pub(crate) const CHAIN_MAX: usize = 200;
/// A scheduled backup that starts a little earlier than last week's is still the weekly full backup.
const SLACK: SignedDuration = SignedDuration::from_mins(30);

/// Backups by name.
pub(crate) struct Chains<'a>(BTreeMap<&'a BaseId, &'a BaseBackup>);

impl<'a> Chains<'a> {
    pub(crate) fn new(bases: impl IntoIterator<Item = &'a BaseBackup>) -> Self {
        Self(bases.into_iter().map(|base| (&base.id, base)).collect())
    }

    /// A backup and its ancestors, newest first, as far as they exist.
    pub(crate) fn of(&self, id: &BaseId) -> impl Iterator<Item = &'a BaseBackup> {
        let parent = |base: &&'a BaseBackup| self.0.get(base.manifest.parent.as_ref()?).copied();
        std::iter::successors(self.0.get(id).copied(), parent).take(CHAIN_MAX)
    }

    fn full_of(&self, id: &BaseId) -> Option<&'a BaseBackup> {
        self.of(id).find(|base| base.manifest.parent.is_none())
    }

    /// The parent of `member`'s next backup, or `None` if a full backup is due. Only the newest backup qualifies, because retention
    /// keeps that one. Another member's pages differ even where its rows do not.
    pub(super) fn next_parent(&self, member: &str, full_every_days: u32, now: Timestamp) -> Option<&'a BaseBackup> {
        let newest = *self.0.values().max_by_key(|base| base.manifest.at)?;
        let age = now.duration_since(self.full_of(&newest.id)?.id.time()?);
        let is_recent = age.abs() + SLACK < SignedDuration::from_hours(24 * i64::from(full_every_days));
        let can_extend = self.of(&newest.id).count() < CHAIN_MAX;
        (newest.id.is_paged() && newest.manifest.member == member && is_recent && can_extend).then_some(newest)
    }
}

/// Omits the backups that have lost an ancestor. Deleting one manifest thus withdraws all its descendants atomically, and an
/// expiry can be interrupted at any point.
pub(crate) fn restorable(bases: &[BaseBackup]) -> Vec<BaseBackup> {
    let chains = Chains::new(bases);
    bases.iter().filter(|base| chains.full_of(&base.id).is_some()).cloned().collect()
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
            let id = BaseId::new(at, 0).paged(parent.is_some());
            let manifest = Manifest { parent, ..Manifest::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql), at) };
            bases.push(BaseBackup { id, manifest, verified: None });
        }
        bases
    }

    fn days_left(days: i64, expired: impl Fn(&Catalogue, &[BaseId]) -> Vec<BaseId>) -> Vec<i64> {
        let bases = daily_backups(days);
        let names: Vec<BaseId> = bases.iter().map(|base| base.id.clone()).collect();
        let expired = expired(&Catalogue::new(bases, BTreeMap::new(), BTreeMap::new()), &names);
        (0..).zip(names).filter(|(_, name)| !expired.contains(name)).map(|(day, _)| day).collect()
    }

    #[test]
    fn a_full_backup_is_due_each_week_and_on_another_member() {
        let bases = daily_backups(16);
        let full: Vec<_> = bases.iter().filter(|base| base.manifest.parent.is_none()).map(|base| base.manifest.at).collect();
        assert_eq!(full, [0, 7, 14].map(day));
        assert!(Chains::new(&bases).next_parent("m2", 7, day(16)).is_none());
    }

    #[test]
    fn retention_keeps_ancestors_and_prefers_full_weekly_backups() {
        let policy = RetentionPolicy { days: 1, weeks: 3, months: 0 };
        assert_eq!(days_left(25, |all, names| policy.expired(all, names, day(24)).bases), [7, 14, 21, 22, 23, 24]);
    }

    #[test]
    fn disposal_of_a_full_backup_deletes_its_chain() {
        assert_eq!(days_left(9, |all, names| disposal::due(all, names, day(1), true).bases), [7, 8]);
    }
}
