//! Polls every server directly to see whether it is writable.
//!
//! Two writable servers are not a failure. A primary whose replicas have stopped receiving stays writable until its lease
//! expires, but acknowledges nothing. A separate split-brain check decides whether two servers *acknowledged* writes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use regent_core::EngineKind;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::session::{Session, SessionError};
use super::targets::{Target, Targets};
use crate::record::WriteLog;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// Samples retained per server for comparison with the other servers.
const MAX_SAMPLES: usize = 64;

/// A period in which two servers reported being writable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BothWritable {
    /// The member that was writable in two consecutive samples.
    pub enclosing_member: u64,
    /// The member that was writable between those samples.
    pub enclosed_member: u64,
    /// Start of the period, in ns since the write log began.
    pub from_ns: u64,
    pub to_ns: u64,
}

/// The polling tasks, one per server.
pub struct Observer {
    stop: CancellationToken,
    samples: Arc<Mutex<Samples>>,
    tasks: JoinSet<()>,
}

/// The samples in which a server was writable.
#[derive(Default)]
struct Samples {
    /// Per member: the times of request and reply, oldest first.
    writable: BTreeMap<u64, VecDeque<(u64, u64)>>,
    overlaps: Vec<BothWritable>,
}

impl Observer {
    #[must_use]
    pub fn start(targets: &Arc<Targets>, write_log: &Arc<WriteLog>) -> Self {
        let (stop, samples) = (CancellationToken::new(), Arc::new(Mutex::new(Samples::default())));
        let mut tasks = JoinSet::new();
        for target in targets.members.iter().copied() {
            let (targets, write_log, samples, stop) =
                (Arc::clone(targets), Arc::clone(write_log), Arc::clone(&samples), stop.clone());
            tasks.spawn(async move {
                let _stopped = stop.run_until_cancelled(poll_server(targets, target, write_log, samples)).await;
            });
        }
        Self { stop, samples, tasks }
    }

    /// The periods in which two servers reported being writable.
    #[must_use]
    pub fn both_writable(&self) -> Vec<BothWritable> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner).overlaps.clone()
    }

    pub async fn stop(mut self) -> Vec<BothWritable> {
        self.stop.cancel();
        while self.tasks.join_next().await.is_some() {}
        self.both_writable()
    }
}

async fn poll_server(targets: Arc<Targets>, target: Target, write_log: Arc<WriteLog>, samples: Arc<Mutex<Samples>>) {
    let sql = match targets.engine {
        EngineKind::Postgres => "SELECT CASE WHEN pg_is_in_recovery() THEN 0 ELSE 1 END::bigint",
        _ => "SELECT CAST(@@global.read_only = 0 AS SIGNED)",
    };
    loop {
        let result: Result<(), SessionError> = async {
            let mut session = Session::open(&targets, target.database, QUERY_TIMEOUT).await?;
            loop {
                let sent = write_log.now_ns();
                let writable = session.query_number(sql, QUERY_TIMEOUT).await? == 1;
                let received = write_log.now_ns();
                samples.lock().unwrap_or_else(PoisonError::into_inner).add(target.member, writable.then_some((sent, received)));
                sleep(POLL_INTERVAL).await;
            }
        }
        .await;
        if let Err(error) = result {
            tracing::trace!(member = target.member, %error, "server cannot be observed");
        }
        samples.lock().unwrap_or_else(PoisonError::into_inner).add(target.member, None);
        sleep(RECONNECT_DELAY).await;
    }
}

impl Samples {
    /// Adds a sample: the request and reply times if the server was writable, `None` if it was read-only or unreachable.
    fn add(&mut self, member: u64, writable: Option<(u64, u64)>) {
        let Some((sent, received)) = writable else {
            self.writable.remove(&member);
            return;
        };
        let before = self.writable.get(&member).and_then(VecDeque::back).copied();
        if let Some((_, before)) = before {
            // This member was writable in its previous sample and in this one. Any other member that was writable between the two
            // samples overlaps with it.
            let inner: Vec<(u64, u64)> = self
                .writable
                .iter()
                .filter(|(other, _)| **other != member)
                .flat_map(|(other, history)| history.iter().map(|sample| (*other, *sample)))
                .filter(|(_, (from, to))| *from >= before && *to <= sent)
                .map(|(other, (from, _))| (other, from))
                .collect();
            for (other, at) in inner {
                self.add_overlap(member, other, at);
            }
        }
        let history = self.writable.entry(member).or_default();
        if history.len() == MAX_SAMPLES {
            history.pop_front();
        }
        history.push_back((sent, received));
    }

    /// Extends the last overlap of this pair, or starts a new one.
    fn add_overlap(&mut self, outer: u64, inner: u64, at: u64) {
        let same_pair = |overlap: &&mut BothWritable| {
            [(outer, inner), (inner, outer)].contains(&(overlap.enclosing_member, overlap.enclosed_member))
        };
        match self.overlaps.last_mut().filter(same_pair) {
            Some(last) if at.saturating_sub(last.to_ns) < 1_000_000_000 => last.to_ns = last.to_ns.max(at),
            _ => self.overlaps.push(BothWritable { enclosing_member: outer, enclosed_member: inner, from_ns: at, to_ns: at }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_samples_show_that_two_servers_were_writable_at_once() {
        let mut samples = Samples::default();
        samples.add(1, Some((10, 11)));
        samples.add(2, Some((12, 13)));
        assert!(samples.overlaps.is_empty(), "m1 may have stopped at 11");
        samples.add(1, Some((14, 15)));
        assert_eq!(samples.overlaps, vec![BothWritable { enclosing_member: 1, enclosed_member: 2, from_ns: 12, to_ns: 12 }]);
    }

    #[test]
    fn no_overlap_if_the_first_server_was_read_only_in_between() {
        let mut samples = Samples::default();
        samples.add(1, Some((10, 11)));
        samples.add(1, None);
        samples.add(2, Some((12, 13)));
        samples.add(1, Some((14, 15)));
        assert!(samples.overlaps.is_empty(), "m1 was read-only in between");
    }
}
