//! Flow control: delays commits so that replicas keep up. It uses the group commit delay, and larger groups also apply faster.
//!
//! Two variables set the delay and the commit count that ends it. Regent's count doubles as a marker, by which an agent
//! recognizes a delay that its predecessor left. A server without the marker is changed only to throttle it.

use std::time::Duration;

use regent_core::EngineKind;
use regent_core::server_settings::plain_name;
use tokio::sync::Mutex;

use super::session::{Call, PersistentConnection};
use crate::config::Config;
use crate::error::{EngineError, Fault};

/// More commits than ever wait together, and no number that a person would choose.
const MARK: u64 = 99_997;

/// The delay of one server.
pub(crate) struct CommitThrottle {
    /// Of the number of commits, and of the time in µs.
    names: [&'static str; 2],
    known: Mutex<ThrottleState>,
}

/// What is people's of the two, and what Regent's.
struct ThrottleState {
    /// What people have set, as SQL: by the server's settings, until it was seen.
    own: [String; 2],
    /// The time that this agent has set, and the one before: it may not have been taken.
    set: Vec<u64>,
}

// === impl ThrottleState ===

impl ThrottleState {
    /// Notes what people have set, also while the brake is on; which of the two are Regent's.
    fn see(&mut self, commits: u64, us: u64) -> [bool; 2] {
        let is_marked = commits == MARK;
        let is_ours = [is_marked, if self.set.is_empty() { is_marked } else { self.set.contains(&us) }];
        for ((own, seen), _) in self.own.iter_mut().zip([commits, us]).zip(is_ours).filter(|(_, is_ours)| !is_ours) {
            *own = seen.to_string();
        }
        is_ours
    }
}

// === impl CommitThrottle ===

impl CommitThrottle {
    pub(crate) fn of(kind: EngineKind, config: &Config) -> Self {
        let names = match kind {
            EngineKind::Mariadb => ["binlog_commit_wait_count", "binlog_commit_wait_usec"],
            _ => ["binlog_group_commit_sync_no_delay_count", "binlog_group_commit_sync_delay"],
        };
        Self { names, known: Mutex::new(ThrottleState { own: names.map(|name| given(config, name)), set: Vec::new() }) }
    }

    /// See [`crate::traits::BinlogReplication::delay_commits`].
    pub(crate) async fn set(&self, kept: &PersistentConnection, delay: Duration, call: &Call) -> Result<(), EngineError> {
        let mut session = kept.lock(call).await?;
        let (mut known, [count, time]) = (self.known.lock().await, self.names);
        let row = session.row(call, &format!("SELECT @@GLOBAL.{count} AS commits, @@GLOBAL.{time} AS us")).await?;
        let Some((commits, before)) = row.and_then(|row| row.number("commits").zip(row.number("us"))) else {
            return Err(call.error(Fault::Server, "the server did not report its commit delay"));
        };
        let is_ours = known.see(commits, before);
        // The mark comes first and goes last.
        if delay.is_zero() {
            if is_ours.contains(&true) {
                session.run(call, &format!("SET GLOBAL {time} = {}, GLOBAL {count} = {}", known.own[1], known.own[0])).await?;
            }
            known.set.clear();
            return Ok(());
        }
        // MySQL waits in tenths of it.
        let us = u64::try_from(delay.as_micros().next_multiple_of(10)).unwrap_or(u64::MAX);
        known.set = if is_ours[1] { vec![before, us] } else { vec![us] };
        Ok(session.run(call, &format!("SET GLOBAL {count} = {MARK}, GLOBAL {time} = {us}")).await?)
    }
}

/// The number that people have given in the server's settings, or the server's own.
fn given(config: &Config, name: &str) -> String {
    let given = config.server_settings.iter().rfind(|(given, _)| plain_name(given).trim_start_matches("loose_") == name);
    given
        .and_then(|(_, value)| value.trim().parse::<u64>().ok())
        .map_or_else(|| "DEFAULT".to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn a_delay_that_another_agent_has_left_gives_way_to_the_servers_settings() {
        let brake = CommitThrottle::of(EngineKind::Mysql, &config(&[("loose-binlog-group-commit-sync-delay", "500")]));
        assert_eq!(brake.known.into_inner().own, ["DEFAULT", "500"]);
    }
}
