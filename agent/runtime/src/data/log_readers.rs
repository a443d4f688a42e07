//! Finds out how far the members, the archive and outside consumers have read the binlog or WAL.
//!
//! A server knows a reader without a slot only while it is connected. So each agent remembers those that it has seen, and tells
//! the other members, whose logs the reader needs after a failover.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use regent_core::position::{Lsn, WalPosition};
use regent_core::{MemberId, Position};
use regent_engine::config::replication_account;
use regent_node::clock;
use regent_node::state::configuration::{read_json, write_json};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::log_purge::{old_logs, position_of};
use super::log_retention::{is_archiving, reaches, read_archive_progress};
use crate::operations::peer::{self, Request};
use crate::server::probes::Prober;
use crate::shared::Shared;
use crate::tick;

const FILE: &str = "log-readers.json";
const PERIOD: Duration = Duration::from_secs(5);
/// In periods.
const ASK_EVERY: u8 = 4;
/// An older record only keeps more.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The default expiry of binlogs.
const DAY_MS: u64 = 24 * 3600 * 1000;
/// PostgreSQL's clients choose their own names.
const CONSUMERS_MAX: usize = 100;

/// By account, or on PostgreSQL by `application_name`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sightings(BTreeMap<String, Sighting>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Sighting {
    /// `None` until it is known, so that the consumer counts as needing everything.
    position: Option<Position>,
    at_ms: u64,
    /// A member needs nothing once it has been removed.
    is_member: bool,
}

/// One member's answer to [`Request::LogProgress`].
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    held: Option<Position>,
    seen: Sightings,
}

/// The positions of all that may still read this member's logs.
pub(super) struct Readers {
    members_and_archive: Vec<Position>,
    consumers: Sightings,
}

impl Readers {
    /// `None` if the position of a member or of the archive is unknown.
    pub(super) async fn gather(shared: &Arc<Shared>) -> Option<Self> {
        let held = ask_others(shared).await;
        let mut consumers = shared.log_readers.borrow().clone();
        // For a member whose agent is away or older, the last sighting counts.
        let sighted = |id: &MemberId| consumers.0.get(&replication_account(*id))?.position.clone();
        let positions = held.into_iter().map(|(id, held)| held.or_else(|| sighted(&id)));
        let mut members_and_archive: Vec<Position> = positions.collect::<Option<_>>()?;
        if is_archiving(shared).await {
            members_and_archive.push(read_archive_progress(shared).await?.position);
        }
        consumers.0.retain(|_, seen| !seen.is_member);
        Some(Self { members_and_archive, consumers })
    }

    /// The name of a consumer that needs the log up to `end`.
    pub(super) fn consumer_lacking(&self, end: &Position) -> Option<&str> {
        let has = |seen: &Sighting| seen.position.as_ref().is_some_and(|position| reaches(position, end));
        self.consumers.0.iter().find(|(_, seen)| !has(seen)).map(|(name, _)| name.as_str())
    }

    pub(super) fn members_and_archive_have(&self, end: &Position) -> bool {
        self.members_and_archive.iter().all(|position| reaches(position, end))
    }
}

/// Takes over the other members' sightings, and returns what each of them holds.
async fn ask_others(shared: &Arc<Shared>) -> Vec<(MemberId, Option<Position>)> {
    let others: Vec<MemberId> =
        shared.state().databases().map(|(id, _)| id).filter(|id| *id != shared.me && !id.is_source()).collect();
    let answers = join_all(others.iter().map(|id| peer::call::<Progress>(shared, *id, Request::LogProgress, TIMEOUT))).await;
    let (held, seen): (Vec<_>, Vec<_>) =
        answers.into_iter().map(Result::unwrap_or_default).map(|answer| (answer.held, answer.seen)).unzip();
    shared.log_readers.send_modify(|own| {
        seen.into_iter().for_each(|seen| own.merge(seen));
        own.forget_old(clock::wall_ms(), expiry_ms(shared));
    });
    others.into_iter().zip(held).collect()
}

/// A consumer that is away for longer is forgotten, because the server itself then deletes its binlogs.
fn expiry_ms(shared: &Shared) -> u64 {
    let parameters = shared.operations.config().parameters();
    let number = |name: &str| parameters.get(name)?.trim().parse::<u64>().ok().filter(|number| *number > 0);
    let seconds = number("binlog_expire_logs_seconds").map(|seconds| seconds.saturating_mul(1000));
    seconds.or_else(|| Some(number("expire_logs_days")?.saturating_mul(DAY_MS))).unwrap_or(DAY_MS)
}

/// Answers another member. While the server is down, its files tell what it holds at least.
pub(crate) async fn own_progress(shared: &Shared) -> Progress {
    let in_files = async || position_of(shared.state().engine()?, &old_logs(shared).await.ok()?.held?);
    let held = if let Some(held) = own_position(shared) { Some(held) } else { in_files().await };
    Progress { held, seen: shared.log_readers.borrow().clone() }
}

fn own_position(shared: &Shared) -> Option<Position> {
    let held = || shared.status().0.held.clone();
    shared.server_up.load(Ordering::Relaxed).then(held)?
}

pub(super) fn at_lsn(lsn: u64) -> Position {
    Position::Postgres(WalPosition { lsn: Lsn(lsn), ..WalPosition::default() })
}

impl Prober {
    /// Runs until the agent exits.
    pub(crate) async fn watch_log_readers(self) {
        let (path, seen) = (self.shared.agent_dir.join(FILE), &self.shared.log_readers);
        let stored = spawn_blocking({
            let path = path.clone();
            move || read_json(&path).ok().flatten()
        });
        seen.send_replace(stored.await.ok().flatten().unwrap_or_default());
        let mut saved = (0, Instant::now());
        for round in (0..ASK_EVERY).cycle() {
            tick::sleep(PERIOD).await;
            self.record_readers().await;
            // The member that has seen a consumer may be lost.
            if round == 0 {
                ask_others(&self.shared).await;
            }
            let (path, seen) = (path.clone(), seen.borrow().clone());
            if seen.0.len() != saved.0 || (!seen.0.is_empty() && saved.1.elapsed() > SAVE_INTERVAL) {
                saved = (seen.0.len(), Instant::now());
                if let Ok(Err(error)) = spawn_blocking(move || write_json(&path, &seen)).await {
                    tracing::debug!(%error, "Cannot record the positions of the log's readers");
                }
            }
        }
    }

    async fn record_readers(&self) {
        let Some(own) = own_position(&self.shared).filter(|_| self.shared.may_poll_server()) else { return };
        let readers = self.engine.log_readers(&own, TIMEOUT).await.unwrap_or_default();
        let readers = readers.into_iter().map(|(name, position)| (name.trim_end_matches("_async").to_owned(), position));
        let members: Vec<String> = self.shared.state().members.keys().map(|id| replication_account(*id)).collect();
        self.shared.log_readers.send_modify(|seen| seen.record(readers.collect(), &members, clock::wall_ms()));
    }
}

impl Sightings {
    /// Several readers may share a name. The one that is furthest behind counts.
    fn record(&mut self, mut readers: Vec<(String, Option<Position>)>, members: &[String], at_ms: u64) {
        readers.sort_by_key(|(name, position)| (name.clone(), position.as_ref().map(Position::amount)));
        readers.dedup_by(|(name, _), (earlier, _)| name == earlier);
        for (name, position) in readers {
            let known = self.0.remove(&name).and_then(|seen| seen.position);
            if self.0.len() < CONSUMERS_MAX {
                let is_member = members.contains(&name);
                self.0.insert(name, Sighting { position: position.or(known), at_ms, is_member });
            }
        }
    }

    /// A consumer that has moved to another member is where that one last saw it.
    fn merge(&mut self, other: Self) {
        for (name, seen) in other.0 {
            let (older, newer) = match self.0.remove(&name) {
                Some(own) if own.at_ms > seen.at_ms => (Some(seen), own),
                own => (own, seen),
            };
            self.0.insert(name, Sighting { position: newer.position.or_else(|| older?.position), ..newer });
        }
    }

    fn forget_old(&mut self, now_ms: u64, expiry_ms: u64) {
        self.0.retain(|_, seen| now_ms.saturating_sub(seen.at_ms) < if seen.is_member { DAY_MS } else { expiry_ms });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(consumers: &mut Sightings, positions: &[Option<u64>], at_ms: u64) {
        consumers.record(positions.iter().map(|lsn| ("cdc".to_owned(), lsn.map(at_lsn))).collect(), &[], at_ms);
    }

    fn spare_up_to(consumers: &Sightings) -> Option<u64> {
        let readers = Readers { members_and_archive: Vec::new(), consumers: consumers.clone() };
        (0..=90).rfind(|lsn| readers.consumer_lacking(&at_lsn(*lsn)).is_none())
    }

    #[test]
    fn consumer_keeps_its_logs_from_where_it_was_last_known_to_be() {
        let (mut here, mut there) = (Sightings::default(), Sightings::default());
        seen(&mut here, &[None], 1);
        assert_eq!(spare_up_to(&here), None);
        seen(&mut here, &[Some(30), Some(20)], 2);
        seen(&mut here, &[Some(40), None], 3);
        assert_eq!(spare_up_to(&here), Some(20));
        seen(&mut there, &[Some(50)], 4);
        here.merge(there);
        assert_eq!(spare_up_to(&here), Some(50));
        here.forget_old(4 + DAY_MS, 2 * DAY_MS);
        assert_eq!(spare_up_to(&here), Some(50));
        here.forget_old(4 + DAY_MS, DAY_MS);
        assert_eq!(spare_up_to(&here), Some(90));
    }
}
