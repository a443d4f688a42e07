//! A writer whose result depends on the order of its commits, and the check of that result.
//!
//! The other writers only insert, so they cannot show that a replica or a restore reordered transactions. This one inserts a row,
//! updates it a few times, and moves on. A replayed row image hides earlier damage, so only a row that is left alone keeps the
//! evidence. The benchmarks do not run this writer.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::verify::execute_on_primary;
use super::{CancelledWaits, Session, TABLE_TIMEOUT, Targets};
use crate::record::WriteLog;

const TABLE: &str = "regent_values";
const WRITES_PER_ROW: usize = 6;
/// Keeps a digest below 2^32, so that one number holds a row's ID and digest.
const MODULUS: u64 = 1_000_000_007;
const ROW_PAUSE: Duration = Duration::from_millis(100);
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// One statement, with times on the clock of the write log.
#[derive(Clone, Copy, Debug)]
struct Write {
    /// The row's value after it.
    digest: u64,
    sent_ns: u64,
    /// `None` if the outcome is unknown.
    acked_ns: Option<u64>,
}

/// The record of all writes to [`TABLE`].
#[derive(Clone)]
pub(crate) struct Values {
    targets: Arc<Targets>,
    clock: Arc<WriteLog>,
    /// The writes of each row, by its ID.
    rows: Arc<Mutex<BTreeMap<u64, Vec<Write>>>>,
}

impl Values {
    pub(crate) fn new(targets: &Arc<Targets>, clock: &Arc<WriteLog>) -> Self {
        Self { targets: Arc::clone(targets), clock: Arc::clone(clock), rows: Arc::default() }
    }

    /// Creates the table if needed, and writes until the returned set is shut down or dropped.
    pub(crate) async fn start(&self) -> Result<JoinSet<()>> {
        let sql = format!("CREATE TABLE IF NOT EXISTS {TABLE} (id bigint PRIMARY KEY, digest bigint NOT NULL)");
        if self.rows().is_empty() {
            execute_on_primary(&self.targets, &sql, TABLE_TIMEOUT).await.with_context(|| format!("create table {TABLE}"))?;
        }
        let mut writer = JoinSet::new();
        writer.spawn(self.clone().write());
        Ok(writer)
    }

    /// Requires that each of `members` has the values of the time `target_ns`, once it has caught up.
    pub(crate) async fn check(&self, members: &[u64], target_ns: u64) -> Result<()> {
        ensure!(self.rows().values().flatten().any(|write| write.acked_ns.is_some()), "no write to {TABLE} was acknowledged");
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        for member in members {
            while let Err(error) = self.read(*member).await.and_then(|stored| compare(&self.rows(), &stored, target_ns)) {
                if Instant::now() > deadline {
                    return Err(error.context(format!("compare the values of m{member}")));
                }
                sleep(Duration::from_millis(200)).await;
            }
        }
        Ok(())
    }

    async fn write(self) {
        for target in self.targets.members.iter().cycle() {
            if let Ok(mut session) = Session::open(&self.targets, target.router, WRITE_TIMEOUT).await {
                while self.write_row(&mut session).await {
                    sleep(ROW_PAUSE).await;
                }
            }
            sleep(ROW_PAUSE).await;
        }
    }

    /// Returns `false` at the first write that is not acknowledged. The row gets no further write, so its order stays known.
    async fn write_row(&self, session: &mut Session) -> bool {
        let id = self.rows().len() as u64 + 1;
        let (mut sql, mut digest) = (format!("INSERT INTO {TABLE} VALUES ({id}, {id})"), id);
        for salt in (1..).take(WRITES_PER_ROW) {
            self.rows().entry(id).or_default().push(Write { digest, sent_ns: self.clock.now_ns(), acked_ns: None });
            let reply = timeout(WRITE_TIMEOUT, CancelledWaits::watch(session.execute(sql))).await;
            if !matches!(reply, Ok((Ok(()), false))) {
                return false;
            }
            if let Some(write) = self.rows().entry(id).or_default().last_mut() {
                write.acked_ns = Some(self.clock.now_ns());
            }
            sql = format!("UPDATE {TABLE} SET digest = (digest * 31 + {salt}) % {MODULUS} WHERE id = {id}");
            digest = (digest * 31 + salt) % MODULUS;
        }
        true
    }

    async fn read(&self, member: u64) -> Result<BTreeMap<u64, u64>> {
        let target = self.targets.members.iter().find(|target| target.member == member).context("find its database")?;
        let mut session = Session::open(&self.targets, target.database, QUERY_TIMEOUT).await?;
        let packed = session.query_numbers(&format!("SELECT (id << 32) | digest FROM {TABLE}"), QUERY_TIMEOUT).await?;
        Ok(packed.into_iter().map(|row| (row >> 32, row & 0xffff_ffff)).collect())
    }

    fn rows(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<Write>>> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Each row must have the value of its last write that was acknowledged by `target_ns`, or of the one that was then in flight.
fn compare(rows: &BTreeMap<u64, Vec<Write>>, stored: &BTreeMap<u64, u64>, target_ns: u64) -> Result<()> {
    ensure!(stored.keys().all(|id| rows.contains_key(id)), "{TABLE} has a row that no client wrote");
    for (id, writes) in rows {
        let acked = writes.iter().rfind(|write| write.acked_ns.is_some_and(|at| at <= target_ns)).map(|write| write.digest);
        let sent = writes.iter().rfind(|write| write.sent_ns <= target_ns).map(|write| write.digest);
        let found = stored.get(id).copied();
        ensure!(found == acked || found == sent, "row {id} of {TABLE} has the wrong value {found:?}, after {writes:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compare_rejects_stale_late_lost_and_invented_values() {
        let write = |digest, sent_ns| Write { digest, sent_ns, acked_ns: Some(sent_ns + 5) };
        let rows = BTreeMap::from([(1, vec![write(1, 10), write(32, 20), write(994, 30), write(30_817, 40)])]);
        let passes = |stored: &[(u64, u64)]| compare(&rows, &stored.iter().copied().collect(), 32).is_ok();
        assert!(passes(&[(1, 32)]) && passes(&[(1, 994)]));
        for wrong in [&[(1, 1)][..], &[(1, 30_817)], &[(1, 33)], &[], &[(1, 32), (2, 2)]] {
            assert!(!passes(wrong), "{wrong:?}");
        }
    }
}
