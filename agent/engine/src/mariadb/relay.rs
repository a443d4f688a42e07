//! The relay logs of a restarted replica: applied before anything else, for the server would throw them away.
//!
//! In GTID mode START SLAVE discards relay logs and asks the primary again; if that is gone, acknowledged transactions are lost.
//! So the applier alone is started at the first relay event that is not applied, in the file-position mode, which keeps the
//! files: transactions keep their GTIDs, and `gtid_slave_pos` moves with them.
//!
//! ```text
//!   relay.000002  … 0-1-6 | 0-1-7      applied: gtid_slave_pos = 0-1-7
//!   relay.000003  0-1-8 | 0-1-9 | 0-1-…(torn)
//!                 ^ start   ^ goal; what follows was never acknowledged
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use regent_supervisor::relay::RELAY_LOG;

use super::launch::PARALLEL;
use super::memory_tables;
use super::state::{Applied, Snapshot, numbers, reached};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Row, Session, literal};

/// Longest statement here that waits for nothing but the server itself.
pub(super) const STATEMENT: Duration = Duration::from_secs(10);
/// Longest reading of one page of events.
const READ: Duration = Duration::from_secs(60);
/// Unreadable or empty files in a row before the relay logs as a whole are called unreadable.
const TORN: u32 = 3;
/// Events read at a time.
const PAGE: usize = 20_000;

/// What the relay logs hold beyond what was applied.
#[derive(Debug, Default)]
struct Backlog {
    /// File and offset of the first event group that is not applied.
    first: Option<(String, String)>,
    /// The newest complete GTID of each domain beyond what was applied.
    goal: BTreeMap<u64, (u64, String)>,
    applied: Applied,
    /// The group that is being read.
    group: Option<Group>,
}

#[derive(Debug)]
struct Group {
    domain: u64,
    number: u64,
    gtid: String,
    /// One statement that commits by itself (DDL).
    standalone: bool,
}

/// Applies what the relay logs hold. For a server that has started no receiver and no applier yet; safe to repeat.
pub(super) async fn replay(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    let now = Snapshot::read(sql, &call.within(STATEMENT)).await?;
    let Some(channel) = now.channel.as_ref().filter(|channel| !channel.relay_log.is_empty()) else { return Ok(()) };
    if !channel.receiver_stopped() || (channel.applier && channel.using_gtid != "No") {
        return Ok(());
    }
    sql.run(&call.within(STATEMENT), "STOP SLAVE").await?;
    // Read again: an applier that was left by an earlier replay may have gone on until now.
    let now = Snapshot::read(sql, &call.within(STATEMENT)).await?;
    let backlog = Backlog::read(sql, call, &now).await?;
    let Some((file, offset)) = &backlog.first else { return Ok(()) };
    let goal = backlog.goal.values().map(|(_, gtid)| gtid.as_str()).collect::<Vec<_>>().join(",");
    if goal.is_empty() {
        return Ok(());
    }
    memory_tables::open(sql, call).await;
    tracing::info!(from = now.slave_pos, to = goal, file, "applying the relay logs from before the restart");
    // One applier thread, and a name for the source's binlog: a parallel applier that starts in the middle of a relay log
    // compares that name, and ends the server with signal 11 when it is empty (11.8.6).
    let from =
        format!("MASTER_LOG_FILE='binlog.000001', MASTER_LOG_POS=4, RELAY_LOG_FILE={}, RELAY_LOG_POS={offset}", literal(file));
    let batch =
        format!("SET GLOBAL slave_parallel_threads=0; CHANGE MASTER TO MASTER_USE_GTID=no, {from}; START SLAVE SQL_THREAD");
    sql.run(&call.within(STATEMENT), &batch).await?;
    wait_for(sql, call, &goal).await?;
    // A torn last group is rolled back here: it was never acknowledged.
    Ok(sql.run(&call.within(STATEMENT), &format!("STOP SLAVE SQL_THREAD; {PARALLEL}")).await?)
}

async fn wait_for(sql: &mut Session, call: &Call, goal: &str) -> Result<(), EngineError> {
    loop {
        let slice = call.left().saturating_sub(Duration::from_millis(20)).min(Duration::from_millis(500)).as_secs_f64();
        let step = &call.within(STATEMENT);
        sql.run(step, &format!("SELECT MASTER_GTID_WAIT({}, {slice:.3})", literal(goal))).await?;
        let now = Snapshot::read(sql, step).await?;
        if reached(&now.slave_pos, goal) {
            return Ok(());
        }
        let applying = now.channel.as_ref().is_some_and(|channel| channel.applier);
        if !applying {
            let channel = now.channel.unwrap_or_default();
            let fault = if channel.diverged() { Fault::Diverged } else { Fault::Server };
            return Err(call.error(fault, format!("the relay logs could not be applied up to {goal}: {}", channel.error())));
        }
        if call.left() < Duration::from_millis(50) {
            return Err(call.error(Fault::Timeout, format!("the relay logs are applied only up to {}", now.slave_pos)));
        }
    }
}

/// The name of the file after this one.
fn next_file(file: &str) -> Option<String> {
    let (base, number) = file.rsplit_once('.')?;
    let next = number.parse::<u64>().ok()? + 1;
    Some(format!("{base}.{next:0width$}", width = number.len()))
}

// === impl Backlog ===

impl Backlog {
    /// Reads all relay logs from the one on that the applier reads.
    async fn read(sql: &mut Session, call: &Call, now: &Snapshot) -> Result<Self, EngineError> {
        let mut backlog = Self { applied: now.applied()?, ..Self::default() };
        let file = now.channel.as_ref().map_or("", |channel| &channel.relay_log);
        let mut file = file.rsplit('/').next().unwrap_or(file).to_owned();
        if !file.starts_with(RELAY_LOG) {
            return Err(call.error(Fault::Server, format!("'{file}' is not one of Regent's relay logs")));
        }
        let mut torn = 0;
        loop {
            match backlog.read_file(sql, call, &file).await {
                Ok(true) => torn = 0,
                // Of a server that opened no relay log, all are empty, whatever their number.
                Ok(false) if torn == TORN => {
                    return Err(call.error(Fault::Server, "the server opened no relay log: see the server log"));
                }
                Ok(false) => torn += 1,
                // "Could not find target log": the last one was read.
                Err(failed) if failed.number == 1220 && failed.error.detail.contains("find target log") => return Ok(backlog),
                // A torn end (power loss): what lies behind it was never acknowledged. A later file is empty.
                Err(failed) if failed.number == 1220 && torn < TORN => {
                    torn += 1;
                    tracing::warn!(file, error = %failed, "a relay log is torn");
                }
                Err(failed) => return Err(failed.into()),
            }
            file = next_file(&file).ok_or_else(|| call.error(Fault::Server, format!("'{file}' has no number")))?;
        }
    }

    /// Whether there was any event: a log begins with one of its own.
    async fn read_file(
        &mut self,
        sql: &mut Session,
        call: &Call,
        file: &str,
    ) -> Result<bool, crate::mysql_family::session::SqlError> {
        let mut offset = None;
        loop {
            let page = match &offset {
                None => format!("LIMIT {PAGE}"),
                Some(offset) => format!("FROM {offset} LIMIT 1, {PAGE}"),
            };
            let events = format!("SHOW RELAYLOG EVENTS IN {} {page}", literal(file));
            let (rows, ended) = sql.rows_before_end(&call.within(READ), &events).await;
            // Before a torn end lies what was acknowledged.
            rows.iter().for_each(|row| self.take(file, row));
            ended?;
            match rows.last() {
                Some(last) if rows.len() == PAGE => offset = Some(last.text("Pos").to_owned()),
                last => return Ok(last.is_some() || offset.is_some()),
            }
        }
    }

    /// One event.
    fn take(&mut self, file: &str, event: &Row) {
        self.take_event(file, event.text("Pos"), event.text("Event_type"), event.text("Info"));
    }

    fn take_event(&mut self, file: &str, offset: &str, kind: &str, info: &str) {
        if kind == "Gtid" {
            self.group = Group::read(info);
            if self.first.is_none() && self.group.as_ref().is_some_and(|group| !self.applied.has(&group.gtid)) {
                self.first = Some((file.to_owned(), offset.to_owned()));
            }
            return;
        }
        let ends = match kind {
            "Xid" | "XA_prepare" => true,
            "Query" => {
                let word = info.rsplit("; ").next().unwrap_or(info).trim();
                self.group.as_ref().is_some_and(|group| group.standalone) || word == "COMMIT" || word == "ROLLBACK"
            }
            _ => false,
        };
        let ended = if ends { self.group.take() } else { None };
        if let Some(group) = ended.filter(|group| !self.applied.has(&group.gtid)) {
            self.goal.insert(group.domain, (group.number, group.gtid));
        }
    }
}

// === impl Group ===

impl Group {
    /// From "BEGIN GTID 0-1-7" or "GTID 0-1-7", with more words behind.
    fn read(info: &str) -> Option<Self> {
        let gtid = info.split("GTID ").nth(1)?.split_whitespace().next()?.to_owned();
        let (domain, number) = numbers(&gtid).into_iter().next()?;
        Some(Self { domain, number, gtid, standalone: !info.starts_with("BEGIN") && !info.starts_with("XA") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(applied: &str, events: &[(&str, &str, &str)]) -> Backlog {
        let now = Snapshot { slave_pos: applied.to_owned(), ..Snapshot::default() };
        let mut backlog = Backlog { applied: now.applied().expect("GTIDs"), ..Backlog::default() };
        events.iter().for_each(|(offset, kind, info)| backlog.take_event("relay.000003", offset, kind, info));
        backlog
    }

    #[test]
    fn only_complete_groups_beyond_the_position_are_a_goal() {
        let events = [
            ("4", "Format_desc", ""),
            ("300", "Gtid", "BEGIN GTID 0-1-7"),
            ("340", "Xid", "COMMIT /* xid=1 */"),
            ("400", "Gtid", "GTID 0-1-8"),
            ("440", "Query", "use `app`; create table t (a int)"),
            ("500", "Gtid", "BEGIN GTID 0-1-9 cid=4"),
            ("540", "Write_rows_v1", "table_id: 18"),
        ];
        let backlog = read("0-1-7", &events);
        assert_eq!(backlog.first, Some(("relay.000003".to_owned(), "400".to_owned())));
        assert_eq!(backlog.goal.values().map(|(_, gtid)| gtid.as_str()).collect::<Vec<_>>(), ["0-1-8"]);
    }

    #[test]
    fn nothing_is_replayed_when_all_was_applied() {
        let backlog = read("0-2-12", &[("300", "Gtid", "BEGIN GTID 0-1-7"), ("340", "Xid", "")]);
        assert!(backlog.first.is_none());
    }

    #[test]
    fn a_number_that_the_replica_took_itself_is_replayed_all_the_same() {
        let now = Snapshot { binlog_state: "0-1-912,0-2-913".to_owned(), slave_pos: "0-1-912".to_owned(), ..Snapshot::default() };
        let mut backlog = Backlog { applied: now.applied().expect("GTIDs"), ..Backlog::default() };
        backlog.take_event("relay.000003", "300", "Gtid", "GTID 0-1-913");
        backlog.take_event("relay.000003", "340", "Query", "drop table a, b");
        backlog.take_event("relay.000003", "400", "Gtid", "BEGIN GTID 0-1-914");
        assert_eq!(backlog.first, Some(("relay.000003".to_owned(), "300".to_owned())));
    }

    #[test]
    fn relay_logs_are_counted_on() {
        assert_eq!(next_file("relay.000009").as_deref(), Some("relay.000010"));
        assert_eq!(next_file("relay.999999").as_deref(), Some("relay.1000000"));
    }
}
