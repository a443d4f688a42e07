//! The sync set, as the serving primary sees and changes it.

use std::time::Duration;

use regent_core::{MemberId, Position};

use super::accounts::{admit_member, member_of, receiver_account, set_lock};
use super::state::Snapshot;
use super::write::waits;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, STRANGER, Session, literal};
use crate::types::{Attached, SyncRule};

/// How often a dump thread that must end is looked for.
const LOOK: Duration = Duration::from_millis(3);

/// A thread that sends a replica its stream.
struct DumpThread {
    id: u64,
    user: String,
    /// The member that it is for; none for a server outside of the cluster.
    replica: Option<Attached>,
}

async fn dump_threads(sql: &mut Session, call: &Call) -> Result<Vec<DumpThread>, EngineError> {
    let query =
        "SELECT id, user, IFNULL(state, '') AS state FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'";
    let rows = sql.rows(call, query).await?;
    Ok(rows
        .iter()
        .map(|row| {
            let state = row.text("state");
            let streaming = state.contains("sent all binlog") || state.contains("Sending binlog event");
            let replica = |(member, acknowledges)| Attached { member, acknowledges, streaming, seeks: false };
            let user = row.text("user");
            DumpThread { id: row.number("id").unwrap_or(0), user: user.to_owned(), replica: member_of(user).map(replica) }
        })
        .collect())
}

/// All sessions of a member's accounts, whatever they do.
async fn sessions_of(sql: &mut Session, call: &Call, member: MemberId) -> Result<Vec<u64>, EngineError> {
    let rows = sql.rows(call, "SELECT id, user FROM information_schema.processlist").await?;
    let its = |row: &&crate::mysql_family::session::Row| member_of(row.text("user")).is_some_and(|(of, _)| of == member);
    Ok(rows.iter().filter(its).filter_map(|row| row.number("id")).collect())
}

/// See [`crate::traits::SyncReplication::attached`].
pub(super) async fn attached(sql: &mut Session, call: &Call) -> Result<Vec<Attached>, EngineError> {
    let mut replicas: Vec<Attached> = Vec::new();
    let threads = dump_threads(sql, call).await?;
    end_strangers(sql, call, &threads).await?;
    for replica in threads.into_iter().filter_map(|thread| thread.replica) {
        // The thread of an earlier connection may still be dying: a member counts once, by the most it could do.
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

/// A server that is none of the cluster's may read the binlog, but its acknowledgement would let a commit go of which no member has
/// a copy. This server tells only how many acknowledge, not which.
async fn end_strangers(sql: &mut Session, call: &Call, threads: &[DumpThread]) -> Result<(), EngineError> {
    let strangers: Vec<&DumpThread> = threads.iter().filter(|thread| thread.replica.is_none()).collect();
    if strangers.is_empty() {
        return Ok(());
    }
    let ours = threads.iter().filter(|thread| thread.replica.as_ref().is_some_and(|replica| replica.acknowledges)).count();
    let count = sql.row(call, "SHOW GLOBAL STATUS LIKE 'Rpl\\_semi\\_sync\\_master\\_clients'").await?;
    if count.and_then(|row| row.number("Value")).unwrap_or(0) <= ours as u64 {
        return Ok(());
    }
    for DumpThread { id, user, .. } in strangers {
        tracing::warn!(user, "{STRANGER}");
        match sql.run(call, &format!("KILL CONNECTION {id}")).await {
            Err(failed) if failed.number != 1094 => return Err(failed.into()),
            _ => {}
        }
    }
    Ok(())
}

/// See [`crate::traits::SyncReplication::set_rule`].
pub(super) async fn set_rule(sql: &mut Session, call: &Call, rule: &SyncRule) -> Result<(), EngineError> {
    let waits = waits(call, rule)?;
    Ok(sql.run(call, &format!("SET GLOBAL rpl_semi_sync_master_enabled={waits}")).await?)
}

/// The marker of [`crate::traits::SyncReplication::confirm_rule`].
///
/// Transactions that were flushed before the rule was in force never wait. The marker is flushed after them, and its
/// acknowledgement covers them, for a replica receives in order; the position is read after that.
pub(super) const MARKER: &str = "REPLACE INTO regent.marker VALUES (1, NOW(6))";

/// Checks that a rule is set on this primary, and tells the position.
pub(super) async fn position_under_rule(sql: &mut Session, call: &Call) -> Result<Position, EngineError> {
    let now = Snapshot::read(sql, call).await?;
    let status = sql.row(call, "SHOW GLOBAL STATUS LIKE 'Rpl\\_semi\\_sync\\_master\\_status'").await?;
    if now.read_only {
        return Err(call.error(Fault::ReadOnly, "only a serving primary has a sync rule"));
    }
    if !now.waits || !status.is_some_and(|row| row.flag("Value")) {
        return Err(call.error(Fault::Refused, "no sync rule is in force"));
    }
    Ok(Position::Mariadb(now.executed()?))
}

/// See [`crate::traits::SyncReplication::exclude`].
pub(super) async fn exclude(sql: &mut Session, call: &Call, member: MemberId) -> Result<(), EngineError> {
    sql.run(call, &set_lock(member, "LOCK")).await?;
    // All its sessions, not only dump threads: one that logged in just before the lock may ask for the stream a moment later.
    // Two clean looks: a session that is being set up may be in no list yet.
    let mut clean = 0;
    while clean < 2 {
        let sessions = sessions_of(sql, call, member).await?;
        clean = if sessions.is_empty() { clean + 1 } else { 0 };
        for id in sessions {
            match sql.run(call, &format!("KILL CONNECTION {id}")).await {
                // It has ended meanwhile.
                Err(failed) if failed.number == 1094 => {}
                other => other?,
            }
        }
        tokio::time::sleep(LOOK.min(call.left())).await;
    }
    Ok(())
}

/// See [`crate::traits::SyncReplication::include`].
pub(super) async fn include(sql: &mut Session, call: &Call, config: &Config, member: MemberId) -> Result<(), EngineError> {
    let names = [true, false].map(|acknowledges| literal(&receiver_account(member, acknowledges))).join(", ");
    let known = format!("SELECT COUNT(*) AS accounts FROM mysql.global_priv WHERE User IN ({names}) AND Host = '%'");
    let both = sql.row(call, &known).await?.and_then(|row| row.number("accounts")) == Some(2);
    Ok(sql.run(call, &if both { set_lock(member, "UNLOCK") } else { admit_member(config, member) }).await?)
}
