//! The sync set on the serving primary: who is attached, how many must acknowledge, who is locked out.

use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::{MemberId, Position};

use super::primary::rule_sql;
use super::state::gtids;
use super::{Mysql, accounts};
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Row, STRANGER, Session, literal};
use crate::types::{Attached, SyncRule};

/// A replica tells by a variable of its session that it acknowledges.
const ATTACHED_SQL: &str = "SELECT t.PROCESSLIST_ID AS id, t.PROCESSLIST_USER AS user, t.PROCESSLIST_HOST AS host, t.PROCESSLIST_STATE AS state, \
     (SELECT v.VARIABLE_VALUE FROM performance_schema.user_variables_by_thread v WHERE v.THREAD_ID = t.THREAD_ID \
       AND v.VARIABLE_NAME IN ('rpl_semi_sync_replica', 'rpl_semi_sync_slave') LIMIT 1) AS acknowledges \
     FROM performance_schema.threads t \
     WHERE t.PROCESSLIST_COMMAND LIKE 'Binlog Dump%'";

/// How often a killed stream is looked for.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

impl Mysql {
    /// See [`crate::traits::SyncReplication::attached`].
    pub(super) async fn list_attached(&self, call: &Call) -> Result<Vec<Attached>, EngineError> {
        let mut session = self.control(call).await?;
        if self.channel_left.swap(false, Ordering::Relaxed)
            && let Err(failed) = session.run(call, "RESET REPLICA ALL").await
        {
            self.channel_left.store(true, Ordering::Relaxed);
            tracing::warn!(error = %failed, "the channel of the former replica could not be removed, trying again later");
        }
        let mut found: Vec<Attached> = Vec::new();
        for row in session.rows(call, ATTACHED_SQL).await? {
            let Some(replica) = attached(&row) else {
                end_stranger(&row, &mut session, call).await?;
                continue;
            };
            // A replica that came back may be listed twice, until the server has noticed that the old stream is dead.
            match found.iter_mut().find(|other| other.member == replica.member) {
                Some(other) => {
                    (other.acknowledges, other.seeks) = (other.acknowledges || replica.acknowledges, other.seeks && replica.seeks)
                }
                None => found.push(replica),
            }
        }
        found.sort_by_key(|replica| replica.member);
        Ok(found)
    }

    /// See [`crate::traits::SyncReplication::set_rule`].
    pub(super) async fn wait_for(&self, rule: &SyncRule, call: &Call) -> Result<(), EngineError> {
        let check = "SELECT @@GLOBAL.rpl_semi_sync_source_enabled AS enabled, \
             @@GLOBAL.rpl_semi_sync_source_wait_for_replica_count AS count";
        let row = self.control(call).await?.row(call, &format!("{}; {check}", rule_sql(rule))).await?.unwrap_or_default();
        let taken = match rule.required_acks {
            0 => !row.flag("enabled"),
            count => row.flag("enabled") && row.number("count") == Some(u64::from(count)),
        };
        if taken { Ok(()) } else { Err(call.error(Fault::Server, "the server did not keep the sync rule")) }
    }

    /// See [`crate::traits::SyncReplication::confirm_rule`]. The marker has a connection of its own: it may wait long, and `set_rule` must
    /// get through meanwhile. When an earlier marker still waits, this one fails on its row lock instead of piling up.
    pub(super) async fn commit_marker(&self, call: &Call) -> Result<Position, EngineError> {
        let mut session = self.marker.lock(call).await?;
        if let Err(failed) = session.run(call, accounts::MARKER).await {
            let waits = failed.number == 1205;
            let late = || call.error(Fault::Timeout, "an earlier marker still waits for an acknowledgement");
            return Err(if waits { late() } else { failed.into() });
        }
        let row = session.row(call, "SELECT @@GLOBAL.gtid_executed AS executed").await?.unwrap_or_default();
        Ok(Position::Mysql(gtids(row.text("executed"), call)?))
    }

    /// See [`crate::traits::SyncReplication::exclude`]. Also of a member without an account: there is nothing that could attach.
    pub(super) async fn lock_out(&self, member: MemberId, call: &Call) -> Result<(), EngineError> {
        let name = replication_account(member);
        let mut session = self.unlogged.lock(call).await?;
        session.run(call, &format!("ALTER USER IF EXISTS '{name}'@'%' ACCOUNT LOCK")).await?;
        let list = format!("SELECT ID AS id FROM performance_schema.processlist WHERE USER = {}", literal(&name));
        // Twice in a row: a login that was let in just before the lock shows up only when it is done.
        let mut clean = 0;
        while clean < 2 {
            let sessions = session.rows(call, &list).await?;
            clean = if sessions.is_empty() { clean + 1 } else { 0 };
            for id in sessions.iter().filter_map(|row| row.number("id")) {
                match session.run(call, &format!("KILL {id}")).await {
                    // It has ended by itself.
                    Err(failed) if failed.number != 1094 => return Err(failed.into()),
                    _ => {}
                }
            }
            if clean < 2 {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        }
        Ok(())
    }

    /// See [`crate::traits::SyncReplication::include`].
    pub(super) async fn let_in(&self, member: MemberId, call: &Call) -> Result<(), EngineError> {
        let mut session = self.unlogged.lock(call).await?;
        // A backup's lock may keep accounts from being changed for hours; most need no change.
        let name = literal(&replication_account(member));
        let known = format!("SELECT account_locked = 'Y' AS locked FROM mysql.user WHERE user = {name} AND host = '%'");
        match session.row(call, &known).await? {
            Some(account) if !account.flag("locked") => Ok(()),
            // Its password stays unsaid: a policy that came later may refuse it.
            Some(_) => Ok(session.run(call, &format!("ALTER USER {name}@'%' ACCOUNT UNLOCK")).await?),
            None => {
                let statements = accounts::replication(member, &self.config.replication_password);
                Ok(session.run(call, &statements.join("; ")).await?)
            }
        }
    }
}

/// A server that is none of the cluster's may read the binlog, but its acknowledgement would let a commit go of which no member has
/// a copy.
async fn end_stranger(row: &Row, session: &mut Session, call: &Call) -> Result<(), EngineError> {
    if !row.flag("acknowledges") {
        return Ok(());
    }
    let (user, host) = (row.text("user"), row.text("host"));
    tracing::warn!(user, host, "{STRANGER}");
    match session.run(call, &format!("KILL {}", row.text("id"))).await {
        Err(failed) if failed.number != 1094 => Err(failed.into()),
        _ => Ok(()),
    }
}

fn attached(row: &Row) -> Option<Attached> {
    let member = row.text("user").strip_prefix("regent_m")?.parse().ok().map(MemberId)?;
    // Before its first event a stream looks for the place to start from.
    let streaming = ["sent all", "Sending binlog"].iter().any(|words| row.text("state").contains(words));
    Some(Attached { member, acknowledges: row.flag("acknowledges"), streaming, seeks: !row.text("state").contains("sent all") })
}
