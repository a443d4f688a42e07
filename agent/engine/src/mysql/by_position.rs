//! Replication by file and position from a source server without GTIDs ([`super::binlog_position`]).
//!
//! ```text
//!   the dump's position ─► receive from there ─► … ─► a cutover ─► the position becomes a part of its GTIDs, for good ─► as any member
//! ```
//!
//! The member's position counts only applied transactions, because relay logs are discarded whenever the applier has stopped. No
//! commit waits for them.

use std::time::Duration;

use regent_core::Position;
use regent_core::position::GtidSet;

use super::Mysql;
use super::binlog_position::{self, BinlogPosition};
use super::primary::end_torn_group;
use super::replica::{ATTACH, RESERVE, replica_flag, see_attached};
use super::state::State;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Session, literal};
use crate::types::Upstream;

const LOOK_AGAIN: Duration = Duration::from_millis(5);
/// The old server after a take-over, if it is still there. The rest of the call is for what follows if not.
const ANSWERS: Duration = Duration::from_secs(1);

pub(super) const NO_PLACE: &str = "its position in the source server's binlog is unknown";

/// Whether the last transaction that came whole is still to be applied. They commit in their order.
const BEHIND: &str = "SELECT s.LAST_QUEUED_TRANSACTION <> '' AND NOT EXISTS (SELECT 1 \
    FROM performance_schema.replication_applier_status_by_worker w WHERE w.CHANNEL_NAME = '' \
    AND w.LAST_APPLIED_TRANSACTION_IMMEDIATE_COMMIT_TIMESTAMP = s.LAST_QUEUED_TRANSACTION_IMMEDIATE_COMMIT_TIMESTAMP) AS behind \
    FROM performance_schema.replication_connection_status s WHERE s.CHANNEL_NAME = ''";

/// Each worker notes a transaction's end in that transaction, so the latest of all is true after a crash and in a clone, too. The
/// server's own status tells the last checkpoint only. Of XA transactions it is noted just after the commit: one may come again.
const PLACES: &str = "SELECT Master_log_name AS file, Master_log_pos AS offset FROM mysql.slave_relay_log_info WHERE Channel_name = '' \
    UNION ALL SELECT Master_log_name, Master_log_pos FROM mysql.slave_worker_info WHERE Channel_name = ''";

/// How far a channel that counts as `name` has applied, and whether more waits.
pub(super) async fn applied(
    name: &str,
    session: &mut Session,
    call: &Call,
) -> Result<(Option<BinlogPosition>, bool), EngineError> {
    // In this order: where nothing waits, the place is the last one.
    let rows = session.rows(call, &format!("{BEHIND}; {PLACES}")).await?;
    let places = rows.iter().filter_map(|row| BinlogPosition::new(name, row.text("file"), row.number("offset")?));
    Ok((places.reduce(BinlogPosition::or_later), rows.iter().any(|row| row.flag("behind"))))
}

/// Waits for `reach` as long as there is time, and says so; `false` at once where this server has no such channel.
pub(super) async fn wait_for(reach: &GtidSet, session: &mut Session, call: &Call) -> Result<bool, EngineError> {
    loop {
        let state = State::read(session, call).await?;
        if state.place().is_none() {
            return Ok(false);
        }
        if state.held().contains(reach) || call.left() <= RESERVE {
            return Ok(true);
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

/// Why a member that is beyond the last write is no heir: a log that was reset has begun with lower places.
pub(super) fn overshoots(state: &State, reach: &Position) -> Option<String> {
    let (place, Position::Mysql(reach)) = (state.place()?, reach) else { return None };
    let why = "it is beyond the end of the source server's binlog: repeat the cutover; if that binlog was reset, run `regentctl \
         reinit --force` for each member";
    (!reach.contains(&place.gtids())).then(|| why.to_owned())
}

/// Whether a server without such a channel lacks what only a place could ask for. By GTIDs it would be passed over.
pub(super) fn has_lost_its_place(state: &State, outside: &Upstream) -> bool {
    let Some(Position::Mysql(position)) = &outside.primary_position else { return false };
    binlog_position::is_mentioned(&position.minus(&state.held()).to_string())
}

/// Ends the channel: its place counts as executed from here on. Safe to repeat. A member that stopped earlier lacks what no log has,
/// and is copied anew.
pub(super) async fn settle(session: &mut Session, call: &Call) -> Result<(), EngineError> {
    let state = stand_still(session, call).await?;
    let skipped = state.held().minus(&state.executed);
    if skipped.count() > 0 {
        session.run(call, &format!("SET GLOBAL gtid_purged = {}", literal(&format!("+{skipped}")))).await?;
    }
    Ok(session.run(call, "RESET REPLICA ALL").await?)
}

async fn stand_still(session: &mut Session, call: &Call) -> Result<State, EngineError> {
    session.run(call, "STOP REPLICA IO_THREAD").await?;
    end_torn_group(session, call).await?;
    State::read_after("STOP REPLICA", session, call).await
}

impl Mysql {
    /// See [`crate::traits::Replication::follow`], of the server outside; `near` is the way there.
    pub(super) async fn go_on_by_position(
        &self,
        state: &State,
        near: &Upstream,
        session: &mut Session,
        call: &Call,
    ) -> Result<(), EngineError> {
        let flag = replica_flag(near);
        match state.channel.as_ref().filter(|channel| channel.applier_on && self.points_at(channel, near)) {
            Some(channel) if channel.receiver == "ON" => return Ok(()),
            Some(_) => session.run(call, &format!("STOP REPLICA IO_THREAD; {flag}; START REPLICA IO_THREAD")).await?,
            None => {
                // Any server's log has such a place; only a position tells that it is the same server.
                if near.primary_position.is_none() {
                    return Err(call.error(Fault::Refused, "the Raft leader has not reported the source server's position yet"));
                }
                let state = stand_still(session, call).await?;
                let lost = || call.error(Fault::Diverged, NO_PLACE);
                let (options, place) = (self.receiver_options(near), state.place().ok_or_else(lost)?.options());
                let sql = format!("RESET REPLICA ALL; {flag}; CHANGE REPLICATION SOURCE TO {options}, {place}; START REPLICA");
                session.run(call, &sql).await?;
                self.config.replication_password.give();
            }
        }
        see_attached(session, &near.superseded, ATTACH, call).await
    }
}

/// Before it follows a member. What it lacks of the old server's log only that one can give, and does while it runs.
pub(super) async fn leave(state: &State, primary: &Upstream, session: &mut Session, call: &Call) -> Result<(), EngineError> {
    let lacks = match (state.place(), &primary.primary_position) {
        (Some(place), Some(Position::Mysql(position))) => place.is_short_of(position),
        _ => false,
    };
    if lacks && state.channel.as_ref().is_some_and(|channel| channel.applier_on && !channel.diverged()) {
        session.run(call, "SET @started = NOW(6); START REPLICA IO_THREAD").await?;
        if let Err(error) = see_attached(session, &primary.superseded, ANSWERS, call).await {
            tracing::debug!(%error, "Cannot receive more from the source server");
        }
        let now = State::read(session, call).await?;
        if now.channel.as_ref().is_some_and(|channel| channel.receiver == "ON" || !channel.drained(&now.executed)) {
            return Err(call.error(Fault::Refused, "it must first receive the rest of the source server's binlog"));
        }
    }
    settle(session, call).await
}
