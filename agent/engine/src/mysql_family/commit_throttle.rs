//! Flow control: delays commits so that replicas keep up. It uses the group commit delay, and larger groups also apply faster.
//!
//! One variable sets the delay, and another the commit count that ends it early. Regent sets a distinctive count, by which a
//! restarted agent recognizes a leftover delay. If the agent finds any other count, it treats both values as the user's, and
//! changes them only when it needs to throttle.

use std::time::Duration;

use regent_core::EngineKind;
use regent_core::server_settings::canonical_name;
use tokio::sync::Mutex;

use super::session::{Call, PersistentConnection};
use crate::config::Config;
use crate::error::{EngineError, Fault};

/// The commit count that marks a delay as Regent's: larger than any commit group, and a number that no user would choose.
const MARKER_COUNT: u64 = 99_997;

pub(crate) struct CommitThrottle {
    /// The variables for the commit count and for the delay in µs.
    variable_names: [&'static str; 2],
    state: Mutex<ThrottleState>,
}

/// Distinguishes the user's values of the two variables from Regent's.
struct ThrottleState {
    /// The user's values, as SQL. They come from the configuration until they are read from the server.
    user_values: [String; 2],
    /// The last delay that this agent set, and the previous one, in case the last did not take effect.
    own_delays: Vec<u64>,
}

impl ThrottleState {
    /// Remembers any value that the user has set, even during throttling. Returns, for the count and for the delay, whether the
    /// current value is Regent's.
    fn observe(&mut self, commits: u64, us: u64) -> [bool; 2] {
        let is_marked = commits == MARKER_COUNT;
        let is_ours = [is_marked, if self.own_delays.is_empty() { is_marked } else { self.own_delays.contains(&us) }];
        for ((saved, value), _) in self.user_values.iter_mut().zip([commits, us]).zip(is_ours).filter(|(_, is_ours)| !is_ours) {
            *saved = value.to_string();
        }
        is_ours
    }
}

impl CommitThrottle {
    pub(crate) fn new(kind: EngineKind, config: &Config) -> Self {
        let names = match kind {
            EngineKind::Mariadb => ["binlog_commit_wait_count", "binlog_commit_wait_usec"],
            _ => ["binlog_group_commit_sync_no_delay_count", "binlog_group_commit_sync_delay"],
        };
        Self {
            variable_names: names,
            state: Mutex::new(ThrottleState {
                user_values: names.map(|name| configured_value(config, name)),
                own_delays: Vec::new(),
            }),
        }
    }

    /// See [`crate::traits::BinlogReplication::delay_commits`].
    pub(crate) async fn set(&self, connection: &PersistentConnection, delay: Duration, call: &Call) -> Result<(), EngineError> {
        let mut session = connection.lock(call).await?;
        let (mut state, [count, time]) = (self.state.lock().await, self.variable_names);
        let row = session.row(call, &format!("SELECT @@GLOBAL.{count} AS commits, @@GLOBAL.{time} AS us")).await?;
        let Some((commits, before)) = row.and_then(|row| row.number("commits").zip(row.number("us"))) else {
            return Err(call.error(Fault::Server, "the server did not report its commit delay"));
        };
        let is_ours = state.observe(commits, before);
        // Set the marker count first and remove it last, so that Regent's delay is always recognizable.
        if delay.is_zero() {
            if is_ours.contains(&true) {
                session
                    .run(
                        call,
                        &format!("SET GLOBAL {time} = {}, GLOBAL {count} = {}", state.user_values[1], state.user_values[0]),
                    )
                    .await?;
            }
            state.own_delays.clear();
            return Ok(());
        }
        // Round up to a multiple of 10 µs, because MySQL waits in steps of a tenth of the delay.
        let us = u64::try_from(delay.as_micros().next_multiple_of(10)).unwrap_or(u64::MAX);
        state.own_delays = if is_ours[1] { vec![before, us] } else { vec![us] };
        Ok(session.run(call, &format!("SET GLOBAL {count} = {MARKER_COUNT}, GLOBAL {time} = {us}")).await?)
    }
}

/// The user's configured value, or `DEFAULT`.
fn configured_value(config: &Config, name: &str) -> String {
    let setting =
        config.server_settings.iter().rfind(|(setting, _)| canonical_name(setting).trim_start_matches("loose_") == name);
    setting
        .and_then(|(_, value)| value.trim().parse::<u64>().ok())
        .map_or_else(|| "DEFAULT".to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn throttle_reads_the_users_initial_group_commit_settings_from_the_configuration() {
        let throttle = CommitThrottle::new(EngineKind::Mysql, &config(&[("loose-binlog-group-commit-sync-delay", "500")]));
        assert_eq!(throttle.state.into_inner().user_values, ["DEFAULT", "500"]);
    }
}
