//! Replication by file and position from a source server without GTIDs ([`super::binlog_position`]).
//!
//! ```text
//!   the dump's position ─► replicate from it ─► cutover ─► the position is added to gtid_purged ─► replicate by GTID
//! ```
//!
//! The member's position counts only applied transactions, because relay logs are discarded whenever the applier has stopped.
//! That is safe, because no commit on the source waits for a member.

use std::time::Duration;

use regent_core::Position;
use regent_core::position::GtidSet;

use super::Mysql;
use super::binlog_position::{self, BinlogPosition};
use super::primary::abort_partial_trx;
use super::replica::{ATTACH_TIMEOUT, TIME_RESERVE, await_receiver, semi_sync_sql};
use super::state::State;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Session, literal};
use crate::types::Upstream;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long to wait for the source after a cutover. Short, because if the source is gone, the next steps need the rest of the
/// deadline.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) const UNKNOWN_POSITION_ERROR: &str = "its position in the source server's binlog is unknown";

/// Whether there is a backlog. Transactions commit in order, so only the last completely received one is checked.
const BACKLOG_SQL: &str = "SELECT s.LAST_QUEUED_TRANSACTION <> '' AND NOT EXISTS (SELECT 1 \
    FROM performance_schema.replication_applier_status_by_worker w WHERE w.CHANNEL_NAME = '' \
    AND w.LAST_APPLIED_TRANSACTION_IMMEDIATE_COMMIT_TIMESTAMP = s.LAST_QUEUED_TRANSACTION_IMMEDIATE_COMMIT_TIMESTAMP) AS behind \
    FROM performance_schema.replication_connection_status s WHERE s.CHANNEL_NAME = ''";

/// Reads the applier's positions from its tables, because the replica status shows only the last checkpoint. Each worker records
/// a transaction's end position within that transaction, so the maximum is correct after a crash and in a clone. An XA
/// transaction is recorded just after its commit, so it may be repeated.
const POSITIONS_SQL: &str = "SELECT Master_log_name AS file, Master_log_pos AS offset FROM mysql.slave_relay_log_info WHERE Channel_name = '' \
    UNION ALL SELECT Master_log_name, Master_log_pos FROM mysql.slave_worker_info WHERE Channel_name = ''";

/// Returns the applied position in the source's binlog, and whether received transactions wait to be applied. `uuid` is the UUID
/// under which that position is encoded as GTIDs: see [`binlog_position`].
pub(super) async fn applied_position(
    uuid: &str,
    session: &mut Session,
    call: &Call,
) -> Result<(Option<BinlogPosition>, bool), EngineError> {
    // Query the backlog first, so that the position is final if there is no backlog.
    let rows = session.rows(call, &format!("{BACKLOG_SQL}; {POSITIONS_SQL}")).await?;
    let positions = rows.iter().filter_map(|row| BinlogPosition::new(uuid, row.text("file"), row.number("offset")?));
    Ok((positions.reduce(BinlogPosition::latest), rows.iter().any(|row| row.flag("behind"))))
}

/// Waits until `target` is applied or the deadline passes, and returns `true`. Returns `false` at once if the server does not
/// replicate by position.
pub(super) async fn wait_until_applied(target: &GtidSet, session: &mut Session, call: &Call) -> Result<bool, EngineError> {
    loop {
        let state = State::read(session, call).await?;
        if state.file_pos().is_none() {
            return Ok(false);
        }
        if state.all_gtids().contains(target) || call.remaining() <= TIME_RESERVE {
            return Ok(true);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The reason to refuse a promotion if this member is ahead of the source's final position. That can happen after a reset of the
/// source's binlog, which restarts at lower positions.
pub(super) fn ahead_of_source(state: &State, source_position: &Position) -> Option<String> {
    let (applied, Position::Mysql(source_position)) = (state.file_pos()?, source_position) else { return None };
    let reason = "it is beyond the end of the source server's binlog: repeat the cutover; if that binlog was reset, run `regentctl \
         reinit --force` for each member";
    (!source_position.contains(&applied.gtids())).then(|| reason.to_owned())
}

/// Whether this server still needs anonymous transactions (those without a GTID) from the source. Call it for a server that has
/// no file-position channel. Such a server cannot get them, because replication by GTID would skip them.
pub(super) fn is_position_lost(state: &State, source: &Upstream) -> bool {
    let Some(Position::Mysql(position)) = &source.primary_position else { return false };
    binlog_position::has_pseudo_uuid(&position.minus(&state.all_gtids()).to_string())
}

/// Removes the channel, and records its position as executed GTIDs. Safe to repeat. A member that stopped before the new
/// primary's position in the source's binlog is recloned, because no binlog has the GTIDs that it lacks.
pub(super) async fn convert_to_gtids(session: &mut Session, call: &Call) -> Result<(), EngineError> {
    let state = stop_channel(session, call).await?;
    let skipped = state.all_gtids().minus(&state.executed);
    if skipped.count() > 0 {
        session.run(call, &format!("SET GLOBAL gtid_purged = {}", literal(&format!("+{skipped}")))).await?;
    }
    Ok(session.run(call, "RESET REPLICA ALL").await?)
}

async fn stop_channel(session: &mut Session, call: &Call) -> Result<State, EngineError> {
    session.run(call, "STOP REPLICA IO_THREAD").await?;
    abort_partial_trx(session, call).await?;
    State::run_and_read("STOP REPLICA", session, call).await
}

impl Mysql {
    /// [`crate::traits::Replication::follow`] for the source server. `endpoint` has the address that the receiver connects to.
    pub(super) async fn resume_by_position(
        &self,
        state: &State,
        endpoint: &Upstream,
        session: &mut Session,
        call: &Call,
    ) -> Result<(), EngineError> {
        let ack_sql = semi_sync_sql(endpoint);
        match state.channel.as_ref().filter(|channel| channel.applier_on && self.is_configured_for(channel, endpoint)) {
            Some(channel) if channel.receiver_state == "ON" => return Ok(()),
            Some(_) => session.run(call, &format!("STOP REPLICA IO_THREAD; {ack_sql}; START REPLICA IO_THREAD")).await?,
            None => {
                // A file and offset can exist in any server's binlog, so resume only once a reported position shows that the
                // source is the same server.
                if endpoint.primary_position.is_none() {
                    return Err(call.error(Fault::Refused, "the Raft leader has not reported the source server's position yet"));
                }
                let state = stop_channel(session, call).await?;
                let lost = || call.error(Fault::Diverged, UNKNOWN_POSITION_ERROR);
                let (options, applied) =
                    (self.receiver_options(endpoint), state.file_pos().ok_or_else(lost)?.change_source_options());
                let sql =
                    format!("RESET REPLICA ALL; {ack_sql}; CHANGE REPLICATION SOURCE TO {options}, {applied}; START REPLICA");
                session.run_with_secret(call, &sql).await?;
                self.config.replication_password.mark_on_receiver();
            }
        }
        await_receiver(session, &endpoint.superseded, ATTACH_TIMEOUT, call).await
    }
}

/// Ends replication by position before this server follows a member. Only the source can supply the rest of its binlog, so the
/// rest is received first if the source still runs.
pub(super) async fn switch_to_gtids(
    state: &State,
    primary: &Upstream,
    session: &mut Session,
    call: &Call,
) -> Result<(), EngineError> {
    let is_behind = match (state.file_pos(), &primary.primary_position) {
        (Some(applied), Some(Position::Mysql(position))) => applied.is_behind(position),
        _ => false,
    };
    if is_behind && state.channel.as_ref().is_some_and(|channel| channel.applier_on && !channel.diverged()) {
        session.run(call, "SET @started = NOW(6); START REPLICA IO_THREAD").await?;
        if let Err(error) = await_receiver(session, &primary.superseded, SOURCE_TIMEOUT, call).await {
            tracing::debug!(%error, "Cannot receive more from the source server");
        }
        let current = State::read(session, call).await?;
        if current
            .channel
            .as_ref()
            .is_some_and(|channel| channel.receiver_state == "ON" || !channel.is_drained(&current.executed))
        {
            return Err(call.error(Fault::Refused, "it must first receive the rest of the source server's binlog"));
        }
    }
    convert_to_gtids(session, call).await
}
