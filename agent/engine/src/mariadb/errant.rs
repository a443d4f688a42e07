//! Removes a replica's errant transactions if they are harmless, which means that they changed no data.
//!
//! An errant transaction takes the sequence number of the primary's next transaction, so in GTID strict mode the applier stops
//! there. The primary cannot add that GTID to its own history, and only `RESET MASTER` removes a GTID. That statement keeps the
//! data and the relay logs.

use std::ops::RangeInclusive;
use std::time::Duration;

use async_trait::async_trait;
use regent_core::Position;
use regent_core::position::MariadbGtids;

use super::Mariadb;
use super::state::{ServerState, parse_gtids, sequence_per_domain};
use crate::error::{EngineError, Fault};
use crate::mysql_family::binlog_tail::BinlogTail;
use crate::mysql_family::session::{Call, Session, literal};
use crate::traits::ErrantTransactions;

/// `ER_BINLOG_MUST_BE_EMPTY`: a client has logged another statement since `RESET MASTER`.
const BINLOG_NOT_EMPTY: u16 = 1956;

#[async_trait]
impl ErrantTransactions for Mariadb {
    async fn inspect(&self, primary: &Position, _origin: &str, deadline: Duration) -> Result<Option<Position>, EngineError> {
        let Position::Mariadb(primary) = primary else { return Ok(None) };
        let call = &Call::new("inspect errant transactions", deadline);
        let sql = &mut self.binlog_target.connect(call).await?;
        let state = ServerState::read(sql, call).await?;
        let (own_id, logged) = (self.server_id(), parse_gtids(&state.binlog_state)?);
        // In strict mode no replicated transaction can follow errant ones, so they are at the end of the binlog.
        let shared = without_errant(&state.executed()?, own_id, primary).into_iter().filter(|(domain, ..)| *domain == 0);
        let last_shared = shared.map(|(.., number)| number).max().unwrap_or(0);
        let errant = last_shared.saturating_add(1)..=logged.newest_of(0, own_id);
        if errant.is_empty() {
            return Ok(None);
        }
        check_harmless(sql, call, own_id, errant).await?;
        Ok(Some(Position::Mariadb(logged)))
    }

    async fn repair(&self, found: &Position, primary: &Position, deadline: Duration) -> Result<(), EngineError> {
        let (Position::Mariadb(found), Position::Mariadb(primary)) = (found, primary) else { return Ok(()) };
        let call = &Call::new("remove errant transactions", deadline);
        let sql = &mut *self.control(call).await?;
        // A long statement may delay the stop. Nothing has changed yet, so report a refusal: after a timeout, whose outcome is
        // unknown, the agent would kill the server.
        sql.run(call, "STOP SLAVE SQL_THREAD").await.map_err(|failed| call.error(Fault::Refused, failed.to_string()))?;
        let state = ServerState::read(sql, call).await?;
        if state.channel.as_ref().is_some_and(|channel| channel.failed_in_statement) {
            return Err(call.error(Fault::Diverged, "an errant transaction interrupted a statement that cannot be rolled back"));
        }
        if !state.read_only || parse_gtids(&state.binlog_state)? != *found {
            return Err(call.error(Fault::Refused, "clients are still logging statements on this replica"));
        }
        reset_binlog(sql, call, &state.binlog_state, &without_errant(found, self.server_id(), primary)).await?;
        // Restart the applier only while the receiver runs, or the relay logs would be discarded. Otherwise the next failover or
        // `follow` call replays them.
        if ServerState::read(sql, call).await?.channel.is_some_and(|channel| !channel.receiver_stopped()) {
            sql.run(call, "START SLAVE SQL_THREAD").await?;
        }
        Ok(())
    }
}

impl Mariadb {
    fn server_id(&self) -> u32 {
        u32::try_from(self.config.member.0).unwrap_or(u32::MAX)
    }
}

/// Returns `state` as (domain, server ID, sequence number), without the GTIDs of `own_id` that the primary lacks. The result is
/// sorted, because the server treats a domain's last entry as its newest.
fn without_errant(state: &MariadbGtids, own_id: u32, primary: &MariadbGtids) -> Vec<(u32, u32, u64)> {
    let limit = |domain, server| if (domain, server) == (0, own_id) { primary.newest_of(0, own_id) } else { u64::MAX };
    let mut kept: Vec<_> =
        state.origins().map(|(domain, server, number)| (domain, server, number.min(limit(domain, server)))).collect();
    kept.retain(|(.., number)| *number > 0);
    kept.sort_by_key(|(domain, _, number)| (*domain, *number));
    kept
}

async fn check_harmless(sql: &mut Session, call: &Call, own_id: u32, errant: RangeInclusive<u64>) -> Result<(), EngineError> {
    let (mut tail, mut next) = (BinlogTail::open(sql, call).await?, *errant.end());
    while errant.contains(&next) {
        let gtid = format!("0-{own_id}-{next}");
        match tail.previous_transaction(sql, call).await? {
            // Skip a transaction that belongs to another domain, or was logged after the state was read.
            Some(other) if sequence_per_domain(&other.gtid).get(&0).is_none_or(|number| number > errant.end()) => {}
            Some(transaction) if transaction.gtid == gtid && transaction.is_harmless => next -= 1,
            _ => return Err(call.error(Fault::Diverged, format!("{gtid} may have changed data"))),
        }
    }
    Ok(())
}

/// Runs `RESET MASTER` and sets the GTID state to `kept`. It is one compound statement, so that the server restores the state
/// even if the agent dies after the reset.
async fn reset_binlog(sql: &mut Session, call: &Call, expected_state: &str, kept: &[(u32, u32, u64)]) -> Result<(), EngineError> {
    let after = kept.iter().map(|(domain, server, number)| format!("{domain}-{server}-{number}")).collect::<Vec<_>>().join(",");
    let statement = format!(
        "BEGIN NOT ATOMIC DECLARE tries, failures INT DEFAULT 0; \
         DECLARE CONTINUE HANDLER FOR {BINLOG_NOT_EMPTY} SET failures = failures + 1; \
         IF @@GLOBAL.gtid_binlog_state = {} THEN \
         REPEAT SET tries = tries + 1; RESET MASTER; SET GLOBAL gtid_binlog_state = {}; \
         UNTIL failures < tries OR tries = 1000 END REPEAT; END IF; END",
        literal(expected_state),
        literal(&after)
    );
    match sql.run(call, &statement).await {
        // The server refuses `RESET MASTER` while a CDC consumer or a standby cluster reads the binlog, so report a divergence.
        Err(failed) if failed.fault() == Fault::Server => return Err(call.error(Fault::Diverged, failed.to_string())),
        other => other?,
    }
    let is_restored = parse_gtids(&ServerState::read(sql, call).await?.binlog_state)?.contains(&parse_gtids(&after)?);
    is_restored.then_some(()).ok_or_else(|| call.error(Fault::Diverged, "the GTID state was not restored after the reset"))
}
