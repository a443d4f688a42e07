//! Repairs a replica's errant transactions that changed no data, by committing empty ones with the same GTIDs on the primary.
//!
//! Otherwise, once that replica is promoted, the other members would request those GTIDs from a binlog that may have expired.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::Position;
use regent_core::position::GtidSet;

use super::Mysql;
use super::state::parse_gtids;
use crate::error::{EngineError, Fault};
use crate::mysql_family::binlog_tail::BinlogTail;
use crate::mysql_family::session::{Call, Session, literal};
use crate::traits::ErrantTransactions;

/// The longest that one empty transaction may delay a change of role.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(300);

#[async_trait]
impl ErrantTransactions for Mysql {
    async fn inspect(&self, primary: &Position, origin: &str, deadline: Duration) -> Result<Option<Position>, EngineError> {
        let Position::Mysql(primary) = primary else { return Ok(None) };
        let call = &Call::new("inspect errant transactions", deadline);
        let sql = &mut self.admin_port.connect(call).await?;
        let errant = executed_gtids(sql, call).await?.minus(primary).without_server(origin);
        if errant.count() == 0 {
            return Ok(None);
        }
        check_harmless(sql, call, errant.clone()).await?;
        Ok(Some(Position::Mysql(errant)))
    }

    async fn repair(&self, found: &Position, _primary: &Position, deadline: Duration) -> Result<(), EngineError> {
        let Position::Mysql(found) = found else { return Ok(()) };
        let call = &Call::new("inject empty transactions for errant GTIDs", deadline);
        let sql = &mut self.admin_port.connect(call).await?;
        let missing = found.minus(&executed_gtids(sql, call).await?);
        for (source, number) in missing.gtids() {
            // `super_read_only` allows empty transactions, so hold the control connection until the commit. A demotion needs that
            // connection, so it cannot run in between.
            let _control_guard = self.control(call).await?;
            let call = &call.within(COMMIT_TIMEOUT);
            let busy = format!("SELECT @@GLOBAL.read_only OR LOCATE({}, @@GLOBAL.gtid_owned) AS busy", literal(source));
            if sql.row(call, &busy).await?.is_none_or(|row| row.flag("busy")) {
                return Err(call.error(Fault::Refused, "the server is read-only, or an earlier attempt waits for a replica"));
            }
            let gtid = literal(&format!("{source}:{number}"));
            sql.run(call, &format!("SET gtid_next = {gtid}; BEGIN; COMMIT; SET gtid_next = AUTOMATIC")).await?;
        }
        Ok(())
    }
}

/// Fails with [`Fault::Diverged`] unless the binlog shows that none of the `unread` transactions changed data.
pub(super) async fn check_harmless(sql: &mut Session, call: &Call, mut unread: GtidSet) -> Result<(), EngineError> {
    let mut tail = BinlogTail::open(sql, call).await?;
    while unread.count() > 0 {
        tail.skip_files(sql, call, |before| parse_gtids(before, call).is_ok_and(|before| before.contains(&unread))).await?;
        unread = unread.minus(&check_previous_errant(&unread, &mut tail, sql, call).await?);
    }
    Ok(())
}

async fn executed_gtids(sql: &mut Session, call: &Call) -> Result<GtidSet, EngineError> {
    parse_gtids(sql.row(call, "SELECT @@GLOBAL.gtid_executed").await?.unwrap_or_default().first(), call)
}

/// Reads the binlog backwards to the next transaction in `wanted`, and returns its GTID. Fails if it may have changed data.
async fn check_previous_errant(
    wanted: &GtidSet,
    tail: &mut BinlogTail,
    sql: &mut Session,
    call: &Call,
) -> Result<GtidSet, EngineError> {
    while let Some(transaction) = tail.previous_transaction(sql, call).await? {
        let gtid = parse_gtids(&transaction.gtid, call)?;
        match (gtid.count() == 1 && wanted.contains(&gtid), transaction.is_harmless) {
            (true, true) => return Ok(gtid),
            (true, false) => return Err(call.error(Fault::Diverged, format!("{gtid} may have changed data"))),
            (false, _) => {}
        }
    }
    Err(call.error(Fault::Diverged, format!("{wanted} is no longer in the binlog")))
}
