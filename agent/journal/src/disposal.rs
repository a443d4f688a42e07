//! Disposal is the deletion of backups that exceed a maximum age (the deadline). Validates that age and records deletions.

use serde::{Deserialize, Serialize};

use crate::export::time;

/// The deletion of one backup history's expired backups. It is recorded twice: before the first deletion, and after the last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disposal {
    /// The backup history ID.
    pub history: String,
    /// The age at which backups are deleted.
    pub after_days: u32,
    /// The names of the base backups.
    pub bases: Vec<String>,
    /// The names of the logical dumps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dumps: Vec<String>,
    /// The number of WAL or binlog objects.
    pub log_objects: u64,
    /// The total size of these backups and objects.
    pub bytes: u64,
    /// The start time of WAL or binlog that is kept for newer backups, although it is over a day past the maximum age.
    pub overdue_ms: Option<u64>,
    /// Whether everything listed here was deleted.
    pub finished: bool,
}

impl Disposal {
    /// Describes the affected backups, for use in messages.
    #[must_use]
    pub fn scope(&self) -> String {
        let Self { history, after_days, log_objects, .. } = self;
        let bases = if self.bases.is_empty() { "none".to_owned() } else { self.bases.join(", ") };
        let bases = if self.dumps.is_empty() { bases } else { format!("{bases}; dumps: {}", self.dumps.join(", ")) };
        let overdue =
            self.overdue_ms.map(|ms| format!(". WAL or binlog since {} stays, because younger backups need it", time(ms)));
        let overdue = overdue.unwrap_or_default();
        format!("backups older than {after_days} days in {history} (base backups: {bases}; log objects: {log_objects}){overdue}")
    }

    /// The outcome in one word.
    #[must_use]
    pub fn result(&self) -> &'static str {
        match (self.finished, self.overdue_ms) {
            (false, _) => "unfinished",
            (true, Some(_)) => "overdue",
            (true, None) => "deleted",
        }
    }
}

/// Parses a maximum backup age such as `90d`. Requires 2 days or more, as one day is too short for any retention.
pub fn parse_deadline(text: &str) -> Result<u32, String> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok());
    days.filter(|days| *days >= 2).ok_or_else(|| "give at least 2 days, for example 90d".to_owned())
}

/// Rejects a maximum age that would delete backups that the retention policy keeps.
pub fn check_deadline(after_days: u32, [days, weeks, months]: [u64; 3]) -> Result<(), String> {
    // Add a day, because the first day of the recovery window needs the base backup of the day before.
    let min_days = (days + 1).max(7 * weeks).max(30 * months);
    if u64::from(after_days) >= min_days {
        return Ok(());
    }
    Err(format!(
        "{after_days} days contradict the retention of {days} days, {weeks} weeks and {months} months: give at least {min_days} \
         days, or shorten `keep`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maximum_backup_age_is_in_days_and_must_cover_the_retention() {
        assert_eq!(["90d", "90", "3m", "1d", "-9d"].map(|text| parse_deadline(text).ok()), [Some(90), None, None, None, None]);
        let fits = [[89, 12, 3], [90, 0, 0], [7, 13, 0], [7, 4, 12]].map(|keep| check_deadline(90, keep).is_ok());
        assert_eq!(fits, [true, false, false, false]);
    }
}
