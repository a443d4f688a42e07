//! Manages the primary's semi-sync replicas: which are connected, how many must acknowledge, and which are locked out.

use std::time::Duration;

use regent_core::{MemberId, Position};
use tokio::time::Instant;

use super::primary::sync_rule_sql;
use super::state::parse_gtids;
use super::{Mysql, accounts};
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::mysql_family::clients;
use crate::mysql_family::session::{Call, NONMEMBER_ACK_WARNING, Row, Session, literal};
use crate::types::{Attached, SyncRule};

/// Lists the connected binlog readers. A semi-sync replica is recognized by a user variable in its session.
const BINLOG_READERS_SQL: &str = "SELECT t.PROCESSLIST_ID AS id, t.PROCESSLIST_USER AS user, t.PROCESSLIST_HOST AS host, t.PROCESSLIST_STATE AS state, \
     (SELECT v.VARIABLE_VALUE FROM performance_schema.user_variables_by_thread v WHERE v.THREAD_ID = t.THREAD_ID \
       AND v.VARIABLE_NAME IN ('rpl_semi_sync_replica', 'rpl_semi_sync_slave') LIMIT 1) AS acknowledges \
     FROM performance_schema.threads t \
     WHERE t.PROCESSLIST_COMMAND LIKE 'Binlog Dump%'";

const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Mysql {
    /// See [`crate::traits::SyncReplication::connected_replicas`].
    pub(super) async fn list_replicas(&self, call: &Call) -> Result<Vec<Attached>, EngineError> {
        let mut session = self.control(call).await?;
        self.readmit_clients(&mut session, call).await?;
        let due = self.stale_channel().take_if(|due| *due <= Instant::now());
        if due.is_some()
            && let Err(failed) = session.run(call, "RESET REPLICA ALL").await
        {
            *self.stale_channel() = due;
            tracing::warn!(error = %failed, "the channel of the former replica could not be removed, trying again later");
        }
        let mut replicas: Vec<Attached> = Vec::new();
        for row in session.rows(call, BINLOG_READERS_SQL).await? {
            let Some(replica) = parse_replica(&row) else {
                kill_nonmember_semi_sync(&row, &mut session, call).await?;
                continue;
            };
            // Merge duplicates: a reconnected replica is listed twice until the server notices that the old stream is dead.
            match replicas.iter_mut().find(|other| other.member == replica.member) {
                Some(other) => {
                    (other.acknowledges, other.seeks) = (other.acknowledges || replica.acknowledges, other.seeks && replica.seeks)
                }
                None => replicas.push(replica),
            }
        }
        replicas.sort_by_key(|replica| replica.member);
        Ok(replicas)
    }

    /// See [`crate::traits::SyncReplication::set_sync_rule`].
    pub(super) async fn apply_sync_rule(&self, rule: &SyncRule, call: &Call) -> Result<(), EngineError> {
        let check = "SELECT @@GLOBAL.rpl_semi_sync_source_enabled AS enabled, \
             @@GLOBAL.rpl_semi_sync_source_wait_for_replica_count AS count";
        let row = self.control(call).await?.row(call, &format!("{}; {check}", sync_rule_sql(rule))).await?.unwrap_or_default();
        let is_set = match rule.required_acks {
            0 => !row.flag("enabled"),
            count => row.flag("enabled") && row.number("count") == Some(u64::from(count)),
        };
        if is_set {
            Ok(())
        } else {
            Err(call.error(Fault::Server, "the server did not keep the semi-synchronous replication settings"))
        }
    }

    /// Commits a binlogged marker row, which waits for acknowledgements like any commit: see
    /// [`crate::traits::SyncReplication::confirm_sync_rule`]. It has its own connection, so that a long wait does not block
    /// changes to semi-sync. If an earlier marker still waits, this one fails on its row lock instead of queueing.
    pub(super) async fn commit_marker(&self, call: &Call) -> Result<Position, EngineError> {
        let mut session = self.marker.lock(call).await?;
        if let Err(failed) = session.run(call, accounts::MARKER).await {
            let is_blocked = failed.number == 1205;
            let timeout = || call.error(Fault::Timeout, "an earlier marker transaction still waits for an acknowledgement");
            return Err(if is_blocked { timeout() } else { failed.into() });
        }
        let row = session.row(call, "SELECT @@GLOBAL.gtid_executed AS executed").await?.unwrap_or_default();
        Ok(Position::Mysql(parse_gtids(row.text("executed"), call)?))
    }

    /// See [`crate::traits::SyncReplication::exclude_replica`]. Also succeeds for a member without an account, which cannot
    /// connect anyway.
    pub(super) async fn lock_member_account(&self, member: MemberId, call: &Call) -> Result<(), EngineError> {
        let name = replication_account(member);
        let mut session = self.unlogged.lock(call).await?;
        session.run(call, &format!("ALTER USER IF EXISTS '{name}'@'%' ACCOUNT LOCK")).await?;
        let list = format!("SELECT ID AS id FROM performance_schema.processlist WHERE USER = {}", literal(&name));
        // Requires two empty polls, because a login that was accepted just before the lock is listed only once it completes.
        let mut empty_polls = 0;
        while empty_polls < 2 {
            let sessions = session.rows(call, &list).await?;
            empty_polls = if sessions.is_empty() { empty_polls + 1 } else { 0 };
            for id in sessions.iter().filter_map(|row| row.number("id")) {
                clients::run_kill(&mut session, call, &format!("KILL {id}")).await?;
            }
            if empty_polls < 2 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// See [`crate::traits::SyncReplication::include_replica`].
    pub(super) async fn unlock_member_account(&self, member: MemberId, call: &Call) -> Result<(), EngineError> {
        let mut session = self.unlogged.lock(call).await?;
        // Read the account before changing it, because a backup's lock can block account changes for hours, and most accounts
        // need no change.
        let name = literal(&replication_account(member));
        let query = format!("SELECT account_locked = 'Y' AS locked FROM mysql.user WHERE user = {name} AND host = '%'");
        match session.row(call, &query).await? {
            Some(account) if !account.flag("locked") => Ok(()),
            // Unlock without setting the password again, because a password policy added since may refuse it.
            Some(_) => Ok(session.run(call, &format!("ALTER USER {name}@'%' ACCOUNT UNLOCK")).await?),
            None => {
                let statements = accounts::member_sql(member, &self.config.replication_password);
                Ok(session.run(call, &statements.join("; ")).await?)
            }
        }
    }
}

/// Disconnects a non-member binlog reader if it uses semi-sync: its acknowledgement could release a commit that no member has.
async fn kill_nonmember_semi_sync(row: &Row, session: &mut Session, call: &Call) -> Result<(), EngineError> {
    if !row.flag("acknowledges") {
        return Ok(());
    }
    let (user, host) = (row.text("user"), row.text("host"));
    tracing::warn!(user, host, "{NONMEMBER_ACK_WARNING}");
    clients::run_kill(session, call, &format!("KILL {}", row.text("id"))).await
}

fn parse_replica(row: &Row) -> Option<Attached> {
    let member = row.text("user").strip_prefix("regent_m")?.parse().ok().map(MemberId)?;
    // A dump thread that is still searching for its start position does not count as streaming.
    let streaming = ["sent all", "Sending binlog"].iter().any(|text| row.text("state").contains(text));
    Some(Attached { member, acknowledges: row.flag("acknowledges"), streaming, seeks: !row.text("state").contains("sent all") })
}
