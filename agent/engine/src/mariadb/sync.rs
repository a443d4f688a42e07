//! Reads and changes the sync set on the primary: the replicas whose semi-sync acknowledgements release commits.

use std::time::Duration;

use regent_core::{MemberId, Position};

use super::accounts::{lock_sql, member_of, member_sql, receiver_account};
use super::state::ServerState;
use super::write::semi_sync_value;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::clients;
use crate::mysql_family::session::{Call, NONMEMBER_ACK_WARNING, Session, literal};
use crate::types::{Attached, SyncRule};

const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// A thread that sends the binlog to a replica.
struct DumpThread {
    id: u64,
    user: String,
    /// `None` for a server that is not a member.
    replica: Option<Attached>,
}

async fn dump_threads(sql: &mut Session, call: &Call) -> Result<Vec<DumpThread>, EngineError> {
    let query = "SELECT id, user, command, state FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'";
    let rows = match sql.rows(call, query).await {
        Err(failed) if failed.number != 0 => sql.rows(call, clients::SHOW_PROCESSLIST).await?,
        rows => rows?,
    };
    Ok(rows
        .iter()
        .filter(|row| row.text("command").starts_with("Binlog Dump"))
        .map(|row| {
            let state = row.text("state");
            let streaming = state.contains("sent all binlog") || state.contains("Sending binlog event");
            let replica = |(member, acknowledges)| Attached { member, acknowledges, streaming, seeks: false };
            let user = row.text("user");
            DumpThread { id: row.number("id").unwrap_or(0), user: user.to_owned(), replica: member_of(user).map(replica) }
        })
        .collect())
}

/// All sessions of a member's accounts, in any state.
async fn sessions_of(sql: &mut Session, call: &Call, member: MemberId) -> Result<Vec<u64>, EngineError> {
    let rows = sql.rows(call, "SELECT id, user FROM information_schema.processlist").await?;
    let is_match =
        |row: &&crate::mysql_family::session::Row| member_of(row.text("user")).is_some_and(|(owner, _)| owner == member);
    Ok(rows.iter().filter(is_match).filter_map(|row| row.number("id")).collect())
}

/// See [`crate::traits::SyncReplication::connected_replicas`].
pub(super) async fn list_replicas(sql: &mut Session, call: &Call) -> Result<Vec<Attached>, EngineError> {
    let mut replicas: Vec<Attached> = Vec::new();
    let threads = dump_threads(sql, call).await?;
    kill_nonmember_semisync(sql, call, &threads).await?;
    for replica in threads.into_iter().filter_map(|thread| thread.replica) {
        // An earlier connection's thread may still be exiting. List each member once: it acknowledges or streams if any of its
        // threads does.
        match replicas.iter_mut().find(|known| known.member == replica.member) {
            Some(known) => {
                known.acknowledges |= replica.acknowledges;
                known.streaming |= replica.streaming;
            }
            None => replicas.push(replica),
        }
    }
    replicas.sort_by_key(|replica| replica.member);
    Ok(replicas)
}

/// Kills the dump threads of all non-members if any of them uses semi-sync, because MariaDB reports only how many replicas
/// acknowledge, not which. A non-member may read the binlog, but its acknowledgement would release a commit that no member has.
async fn kill_nonmember_semisync(sql: &mut Session, call: &Call, threads: &[DumpThread]) -> Result<(), EngineError> {
    let nonmembers: Vec<&DumpThread> = threads.iter().filter(|thread| thread.replica.is_none()).collect();
    if nonmembers.is_empty() {
        return Ok(());
    }
    let members = threads.iter().filter(|thread| thread.replica.as_ref().is_some_and(|replica| replica.acknowledges)).count();
    let count = sql.row(call, "SHOW GLOBAL STATUS LIKE 'Rpl\\_semi\\_sync\\_master\\_clients'").await?;
    if count.and_then(|row| row.number("Value")).unwrap_or(0) <= members as u64 {
        return Ok(());
    }
    for DumpThread { id, user, .. } in nonmembers {
        tracing::warn!(user, "{NONMEMBER_ACK_WARNING}");
        clients::run_kill(sql, call, &format!("KILL CONNECTION {id}")).await?;
    }
    Ok(())
}

/// See [`crate::traits::SyncReplication::set_sync_rule`].
pub(super) async fn set_semi_sync(sql: &mut Session, call: &Call, rule: &SyncRule) -> Result<(), EngineError> {
    let value = semi_sync_value(call, rule)?;
    Ok(sql.run(call, &format!("SET GLOBAL rpl_semi_sync_master_enabled={value}")).await?)
}

/// The binlogged write whose acknowledgement proves that semi-sync is in force.
///
/// Transactions that were flushed before semi-sync was enabled never wait. The marker is flushed after them, and its
/// acknowledgement covers them, because a replica receives in order. The position is read after that acknowledgement.
pub(super) const MARKER: &str = "REPLACE INTO regent.marker VALUES (1, NOW(6))";

/// Checks that semi-sync is active on this primary, and returns its position.
pub(super) async fn semi_sync_position(sql: &mut Session, call: &Call) -> Result<Position, EngineError> {
    let state = ServerState::read(sql, call).await?;
    let status = sql.row(call, "SHOW GLOBAL STATUS LIKE 'Rpl\\_semi\\_sync\\_master\\_status'").await?;
    if state.read_only {
        return Err(call.error(Fault::ReadOnly, "semi-synchronous replication needs a writable primary"));
    }
    if !state.waits_for_acks || !status.is_some_and(|row| row.flag("Value")) {
        return Err(call.error(Fault::Refused, "semi-synchronous replication is not active"));
    }
    Ok(Position::Mariadb(state.executed()?))
}

/// Locks a member's replication accounts and ends its sessions, so that it can no longer acknowledge.
pub(super) async fn exclude(sql: &mut Session, call: &Call, member: MemberId) -> Result<(), EngineError> {
    sql.run(call, &lock_sql(member, "LOCK")).await?;
    // End all the member's sessions, because one that logged in just before the lock may become a dump thread later. Require two
    // empty polls, because a new session may not be listed yet.
    let mut empty_polls = 0;
    while empty_polls < 2 {
        let sessions = sessions_of(sql, call, member).await?;
        empty_polls = if sessions.is_empty() { empty_polls + 1 } else { 0 };
        for id in sessions {
            clients::run_kill(sql, call, &format!("KILL CONNECTION {id}")).await?;
        }
        tokio::time::sleep(POLL_INTERVAL.min(call.remaining())).await;
    }
    Ok(())
}

/// Unlocks a member's replication accounts, or creates them if they are missing.
pub(super) async fn include(sql: &mut Session, call: &Call, config: &Config, member: MemberId) -> Result<(), EngineError> {
    let names = [true, false].map(|acknowledges| literal(&receiver_account(member, acknowledges))).join(", ");
    let query = format!("SELECT COUNT(*) AS accounts FROM mysql.global_priv WHERE User IN ({names}) AND Host = '%'");
    let has_both = sql.row(call, &query).await?.and_then(|row| row.number("accounts")) == Some(2);
    Ok(sql.run(call, &if has_both { lock_sql(member, "UNLOCK") } else { member_sql(config, member) }).await?)
}
