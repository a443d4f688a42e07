//! Applies a restarted replica's relay logs before anything else, because the server would discard them.
//!
//! In GTID mode START SLAVE discards relay logs and asks the primary again; if the primary is gone, acknowledged transactions are
//! lost. So the applier alone is started at the first unapplied relay event, in file-position mode, which keeps the files.
//! Transactions keep their GTIDs, and `gtid_slave_pos` advances with them.
//!
//! ```text
//!   relay.000002  … 0-1-6 | 0-1-7      applied: gtid_slave_pos = 0-1-7
//!   relay.000003  0-1-8 | 0-1-9 | 0-1-…(torn)
//!                 ^ start   ^ target; what follows was never acknowledged
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use regent_supervisor::relay::RELAY_LOG;

use super::launch::PARALLEL_APPLY;
use super::memory_tables;
use super::state::{AppliedGtids, ServerState, has_reached, sequence_per_domain};
use crate::error::{EngineError, Fault};
use crate::failed_transaction::FailedTransaction;
use crate::mysql_family::session::{Call, Row, Session, literal};

/// Timeout for statements that wait only for the server itself.
pub(super) const SQL_TIMEOUT: Duration = Duration::from_secs(10);
/// For reading one page of events.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// After this many consecutive unreadable or empty files, the relay logs count as unreadable.
const MAX_TORN_FILES: u32 = 3;
const FILES_TO_NEXT_TRANSACTION: usize = 8;
/// Events read at a time.
const PAGE_SIZE: usize = 20_000;

/// The unapplied part of the relay logs.
#[derive(Debug, Default)]
struct Backlog {
    /// File and offset of the first event group that is not applied.
    first_unapplied: Option<(String, String)>,
    /// The newest complete GTID of each domain beyond what was applied.
    target_gtids: BTreeMap<u64, (u64, String)>,
    applied: AppliedGtids,
    /// The group that is being read.
    current_group: Option<EventGroup>,
}

#[derive(Debug)]
struct EventGroup {
    domain: u64,
    sequence: u64,
    gtid: String,
    /// One statement that commits by itself (DDL).
    standalone: bool,
}

/// Applies the relay logs of a server that has not started a receiver or an applier yet. Safe to repeat.
pub(super) async fn replay(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    let state = ServerState::read(sql, &call.within(SQL_TIMEOUT)).await?;
    let Some(channel) = state.channel.as_ref().filter(|channel| !channel.relay_log.is_empty()) else { return Ok(()) };
    if !channel.receiver_stopped() || (channel.applying && channel.using_gtid != "No") {
        return Ok(());
    }
    sql.run(&call.within(SQL_TIMEOUT), "STOP SLAVE").await?;
    // Reads the state again, because the applier of an earlier replay may have run until now.
    let state = ServerState::read(sql, &call.within(SQL_TIMEOUT)).await?;
    let backlog = Backlog::read(sql, call, &state).await?;
    let Some((file, offset)) = &backlog.first_unapplied else { return Ok(()) };
    let target = backlog.target_gtids.values().map(|(_, gtid)| gtid.as_str()).collect::<Vec<_>>().join(",");
    if target.is_empty() {
        return Ok(());
    }
    memory_tables::open(sql, call).await;
    tracing::info!(from = state.slave_pos, to = target, file, "applying the relay logs from before the restart");
    // Use one applier thread and a dummy `MASTER_LOG_FILE`. A parallel applier that starts in the middle of a relay log compares
    // that name, and crashes the server with signal 11 if it is empty (seen on MariaDB 11.8.6).
    let from =
        format!("MASTER_LOG_FILE='binlog.000001', MASTER_LOG_POS=4, RELAY_LOG_FILE={}, RELAY_LOG_POS={offset}", literal(file));
    let batch = format!("SET GLOBAL slave_parallel_threads=0; CHANGE MASTER TO MASTER_USE_GTID=no, {from}");
    sql.run(&call.within(SQL_TIMEOUT), &batch).await?;
    super::receive::start_applier(sql, &call.within(SQL_TIMEOUT), channel, &target).await?;
    wait_until_applied(sql, call, &target).await?;
    // Stopping the applier rolls back an incomplete last transaction, which was never acknowledged.
    Ok(sql.run(&call.within(SQL_TIMEOUT), &format!("STOP SLAVE SQL_THREAD; {PARALLEL_APPLY}")).await?)
}

async fn wait_until_applied(sql: &mut Session, call: &Call, target: &str) -> Result<(), EngineError> {
    loop {
        let slice = call.remaining().saturating_sub(Duration::from_millis(20)).min(Duration::from_millis(500)).as_secs_f64();
        let step = &call.within(SQL_TIMEOUT);
        sql.run(step, &format!("SELECT MASTER_GTID_WAIT({}, {slice:.3})", literal(target))).await?;
        let state = ServerState::read(sql, step).await?;
        if has_reached(&state.slave_pos, target) {
            return Ok(());
        }
        let applying = state.channel.as_ref().is_some_and(|channel| channel.applying);
        if !applying {
            let channel = state.channel.unwrap_or_default();
            let fault = if channel.diverged() { Fault::Diverged } else { Fault::Server };
            return Err(call.error(fault, format!("the relay logs could not be applied up to {target}: {}", channel.error())));
        }
        if call.remaining() < Duration::from_millis(50) {
            return Err(call.error(Fault::Timeout, format!("the relay logs are applied only up to {}", state.slave_pos)));
        }
    }
}

/// See [`crate::traits::BinlogReplication::failed_transaction`]. The server does not name it. It is the first that is not
/// applied, because transactions commit in order.
pub(super) async fn failed_transaction(sql: &mut Session, call: &Call) -> Result<Option<FailedTransaction>, EngineError> {
    let state = ServerState::read(sql, call).await?;
    let stopped =
        state.channel.as_ref().filter(|channel| !channel.applying && FailedTransaction::can_cause(channel.applier_errno));
    let Some(channel) = stopped else { return Ok(None) };
    let (applied, mut offset) = (state.applied()?, channel.relay_offset);
    let first = channel.relay_log.rsplit('/').next().map(str::to_owned);
    // The applier's position may be at the end of a file, and the next files may hold only headers.
    for file in std::iter::successors(first, |file| next_file(file)).take(FILES_TO_NEXT_TRANSACTION) {
        let from = std::mem::take(&mut offset);
        let events = sql.rows(call, &format!("SHOW RELAYLOG EVENTS IN {} FROM {from} LIMIT 100", literal(&file))).await?;
        let starts = events.iter().filter(|event| event.text("Event_type") == "Gtid");
        if let Some(group) =
            starts.filter_map(|event| EventGroup::parse(event.text("Info"))).find(|group| !applied.contains(&group.gtid))
        {
            return Ok(Some(FailedTransaction::new(&group.gtid, &channel.error())));
        }
    }
    Ok(None)
}

/// Counts `gtid` as applied, so that the next [`replay`] begins after it.
pub(super) async fn skip(sql: &mut Session, call: &Call, gtid: &str) -> Result<(), EngineError> {
    let position = super::state::parse_gtids(&format!("{},{gtid}", ServerState::read(sql, call).await?.newest_gtids()?))?;
    Ok(sql.run(call, &format!("STOP SLAVE; SET GLOBAL gtid_slave_pos = {}", literal(&position.newest_per_domain()))).await?)
}

fn next_file(file: &str) -> Option<String> {
    let (base, number) = file.rsplit_once('.')?;
    let next = number.parse::<u64>().ok()? + 1;
    Some(format!("{base}.{next:0width$}", width = number.len()))
}

impl Backlog {
    /// Reads all relay logs, starting with the applier's current one.
    async fn read(sql: &mut Session, call: &Call, state: &ServerState) -> Result<Self, EngineError> {
        let mut backlog = Self { applied: state.applied()?, ..Self::default() };
        let file = state.channel.as_ref().map_or("", |channel| &channel.relay_log);
        let mut file = file.rsplit('/').next().unwrap_or(file).to_owned();
        if !file.starts_with(RELAY_LOG) {
            return Err(call.error(Fault::Server, format!("'{file}' is not one of Regent's relay logs")));
        }
        let mut torn = 0;
        loop {
            match backlog.read_file(sql, call, &file).await {
                Ok(true) => torn = 0,
                // If the server has opened no relay log, every file number appears empty, so give up after a few.
                Ok(false) if torn == MAX_TORN_FILES => {
                    return Err(call.error(Fault::Server, "the server opened no relay log: see the server log"));
                }
                Ok(false) => torn += 1,
                // "Could not find target log": all relay logs have been read.
                Err(failed) if failed.number == 1220 && failed.error.detail.contains("find target log") => return Ok(backlog),
                // Tolerate a torn end after a power loss. Nothing after it was acknowledged, and any later file is empty.
                Err(failed) if failed.number == 1220 && torn < MAX_TORN_FILES => {
                    torn += 1;
                    tracing::warn!(file, error = %failed, "a relay log is torn");
                }
                Err(failed) => return Err(failed.into()),
            }
            file = next_file(&file).ok_or_else(|| call.error(Fault::Server, format!("'{file}' has no number")))?;
        }
    }

    /// Adds the events of one relay log to the backlog. Returns whether the file has any event. A valid log starts with a header
    /// event.
    async fn read_file(
        &mut self,
        sql: &mut Session,
        call: &Call,
        file: &str,
    ) -> Result<bool, crate::mysql_family::session::SqlError> {
        let mut offset = None;
        loop {
            let page = match &offset {
                None => format!("LIMIT {PAGE_SIZE}"),
                Some(offset) => format!("FROM {offset} LIMIT 1, {PAGE_SIZE}"),
            };
            let events = format!("SHOW RELAYLOG EVENTS IN {} {page}", literal(file));
            let (rows, result) = sql.partial_rows(&call.within(PAGE_TIMEOUT), &events).await;
            // Keep the rows even on an error, because the events before a torn end may have been acknowledged.
            rows.iter().for_each(|row| self.add_row(file, row));
            result?;
            match rows.last() {
                Some(last) if rows.len() == PAGE_SIZE => offset = Some(last.text("Pos").to_owned()),
                last => return Ok(last.is_some() || offset.is_some()),
            }
        }
    }

    fn add_row(&mut self, file: &str, event: &Row) {
        self.add_event(file, event.text("Pos"), event.text("Event_type"), event.text("Info"));
    }

    fn add_event(&mut self, file: &str, offset: &str, kind: &str, info: &str) {
        if kind == "Gtid" {
            self.current_group = EventGroup::parse(info);
            if self.first_unapplied.is_none()
                && self.current_group.as_ref().is_some_and(|group| !self.applied.contains(&group.gtid))
            {
                self.first_unapplied = Some((file.to_owned(), offset.to_owned()));
            }
            return;
        }
        let ends_group = match kind {
            "Xid" | "XA_prepare" => true,
            "Query" => {
                let word = info.rsplit("; ").next().unwrap_or(info).trim();
                self.current_group.as_ref().is_some_and(|group| group.standalone) || word == "COMMIT" || word == "ROLLBACK"
            }
            _ => false,
        };
        let ended = if ends_group { self.current_group.take() } else { None };
        if let Some(group) = ended.filter(|group| !self.applied.contains(&group.gtid)) {
            self.target_gtids.insert(group.domain, (group.sequence, group.gtid));
        }
    }
}

impl EventGroup {
    /// Parses "BEGIN GTID 0-1-7" or "GTID 0-1-7", ignoring trailing words.
    fn parse(info: &str) -> Option<Self> {
        let gtid = info.split("GTID ").nth(1)?.split_whitespace().next()?.to_owned();
        let (domain, number) = sequence_per_domain(&gtid).into_iter().next()?;
        Some(Self { domain, sequence: number, gtid, standalone: !info.starts_with("BEGIN") && !info.starts_with("XA") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(applied: &str, events: &[(&str, &str, &str)]) -> Backlog {
        let state = ServerState { slave_pos: applied.to_owned(), ..ServerState::default() };
        let mut backlog = Backlog { applied: state.applied().expect("GTIDs"), ..Backlog::default() };
        events.iter().for_each(|(offset, kind, info)| backlog.add_event("relay.000003", offset, kind, info));
        backlog
    }

    #[test]
    fn replay_target_covers_only_complete_unapplied_transactions() {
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
        assert_eq!(backlog.first_unapplied, Some(("relay.000003".to_owned(), "400".to_owned())));
        assert_eq!(backlog.target_gtids.values().map(|(_, gtid)| gtid.as_str()).collect::<Vec<_>>(), ["0-1-8"]);
    }

    #[test]
    fn nothing_is_replayed_when_all_was_applied() {
        let backlog = read("0-2-12", &[("300", "Gtid", "BEGIN GTID 0-1-7"), ("340", "Xid", "")]);
        assert!(backlog.first_unapplied.is_none());
    }

    #[test]
    fn sequence_number_used_by_a_local_write_is_still_replayed() {
        let state =
            ServerState { binlog_state: "0-1-912,0-2-913".to_owned(), slave_pos: "0-1-912".to_owned(), ..ServerState::default() };
        let mut backlog = Backlog { applied: state.applied().expect("GTIDs"), ..Backlog::default() };
        backlog.add_event("relay.000003", "300", "Gtid", "GTID 0-1-913");
        backlog.add_event("relay.000003", "340", "Query", "drop table a, b");
        backlog.add_event("relay.000003", "400", "Gtid", "BEGIN GTID 0-1-914");
        assert_eq!(backlog.first_unapplied, Some(("relay.000003".to_owned(), "300".to_owned())));
    }

    #[test]
    fn next_relay_log_name_increments_the_numeric_suffix() {
        assert_eq!(next_file("relay.000009").as_deref(), Some("relay.000010"));
        assert_eq!(next_file("relay.999999").as_deref(), Some("relay.1000000"));
    }
}
