//! Retains unarchived binlogs beyond their configured expiry.
//!
//! ```text
//!   all is stored        binlog_expire_logs_seconds = as the settings say: the server removes old logs by itself
//!   archiving fails      … = as long as that lasts, and an hour or two more, while the logs take no more than a third of the space
//! ```

use std::sync::atomic::{AtomicU64, Ordering};

use regent_core::server_settings::plain_name;

use super::session::{Call, Session};
use crate::config::Config;
use crate::error::EngineError;
use crate::log_retention::Stored;

/// What Regent starts its servers with.
const USUAL: u64 = 86_400;
const HOUR: u64 = 3600;
/// MariaDB knows no longer time: 99 days.
const LONGEST: u64 = 99 * 86_400;
/// By these seconds beyond the hour a value is known to be ours, by the next agent, too.
const OURS: u64 = 7;

/// What people want, as it was found last; 0: it was never seen.
#[derive(Debug, Default)]
pub(crate) struct ConfiguredExpiry(AtomicU64);

/// Has the server keep what `stored` lacks. What people have set is changed for no other reason, and comes back.
pub(crate) async fn keep(
    sql: &mut Session,
    call: &Call,
    config: &Config,
    found: &ConfiguredExpiry,
    stored: Option<&Stored>,
) -> Result<(), EngineError> {
    let now = sql.row(call, "SELECT @@GLOBAL.binlog_expire_logs_seconds AS now").await?.and_then(|row| row.number("now"));
    // Kept for ever.
    let Some(now) = now.filter(|now| *now > 0) else { return Ok(()) };
    let is_ours = now % HOUR == OURS;
    if !is_ours {
        found.0.store(now, Ordering::Relaxed);
    }
    let usual = Some(found.0.load(Ordering::Relaxed)).filter(|seen| *seen > 0).unwrap_or_else(|| told(&config.server_settings));
    let mut wanted = stored.map_or(usual, |stored| wanted(usual, stored));
    if let Some(stored) = stored.filter(|_| wanted > usual) {
        let logs = sql.rows(call, "SHOW BINARY LOGS").await?.iter().filter_map(|row| row.number("File_size")).sum();
        if !stored.affords(logs) {
            if is_ours {
                tracing::error!(logs, "Releasing binary logs that are not archived: they would fill the volume");
            }
            wanted = usual;
        }
    }
    if now == wanted {
        return Ok(());
    }
    tracing::info!(seconds = wanted, "Binary log retention changed");
    Ok(sql.run(call, &format!("SET GLOBAL binlog_expire_logs_seconds = {wanted}")).await?)
}

/// How long the settings keep them, s.
fn told(settings: &[(String, String)]) -> u64 {
    let of = |wanted: &str| {
        settings.iter().rfind(|(name, _)| plain_name(name) == wanted).and_then(|(_, value)| value.trim().parse::<u64>().ok())
    };
    of("binlog_expire_logs_seconds").or_else(|| Some(of("expire_logs_days")? * 86_400)).filter(|told| *told > 0).unwrap_or(USUAL)
}

/// In whole hours, so that it is seldom changed.
fn wanted(usual: u64, stored: &Stored) -> u64 {
    let needed = stored.age.as_secs() + HOUR;
    if needed <= usual { usual } else { (needed.next_multiple_of(HOUR) + HOUR).min(LONGEST - HOUR) + OURS }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use regent_core::{EngineKind, Position};

    use super::*;

    #[test]
    fn logs_outlive_their_time_only_while_the_store_is_away_for_nearly_as_long() {
        let away = |hours: u64| Stored {
            position: Position::empty(EngineKind::Mysql),
            age: Duration::from_secs(hours * HOUR + 1),
            room: None,
        };
        assert_eq!(wanted(USUAL, &away(0)), USUAL);
        assert_eq!(wanted(USUAL, &away(22)), USUAL);
        assert_eq!(wanted(USUAL, &away(23)), 26 * HOUR + OURS);
        assert_eq!(wanted(USUAL, &away(24 * 365)), LONGEST - HOUR + OURS);
    }

    #[test]
    fn what_the_settings_say_counts_where_nobody_has_seen_the_server_before() {
        let told = |name: &str, value: &str| told(&[(name.to_owned(), value.to_owned())]);
        assert_eq!(told("binlog-expire-logs-seconds", "604800"), 604_800);
        assert_eq!(told("expire_logs_days", "3"), 3 * 86_400);
        assert_eq!(told("max_connections", "3"), USUAL);
    }
}
