//! Who runs an old server of MySQL's family for others, as clouds do: he keeps `SUPER`, writes to a table of his own, and closes the
//! server by `read_only` when he is asked.

use anyhow::{Context as _, Result};
use regent_core::EngineKind;

use super::old::OldServer;

/// What the first account of such a database may, on both engines and on each.
const RIGHTS: &str = "SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, PROCESS, INDEX, ALTER, SHOW DATABASES, LOCK TABLES, EXECUTE, \
    REPLICATION SLAVE, REPLICATION CLIENT, CREATE VIEW, SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, CREATE USER, EVENT, TRIGGER";

/// Gives `login` those rights and no more.
pub(super) async fn admit(old: &OldServer<'_>, login: &str) -> Result<()> {
    let is_mysql = old.cluster.engine() == EngineKind::Mysql;
    let grant =
        format!("GRANT {RIGHTS}{} ON *.* TO {login}@'%' WITH GRANT OPTION", if is_mysql { "" } else { ", SLAVE MONITOR" });
    let table = "CREATE TABLE mysql.provider_heartbeat (id INT PRIMARY KEY, beats INT) ENGINE=InnoDB";
    // People's routines run in this name.
    let bound = if is_mysql { "REVOKE SUPER, CONNECTION_ADMIN ON *.* FROM root@localhost" } else { "DO 0" };
    say(old, &[&grant, table, "INSERT INTO mysql.provider_heartbeat VALUES (1, 0)", bound]).await
}

/// It is in the binary log, and members must be able to apply it.
pub(super) async fn beat(old: &OldServer<'_>) -> Result<()> {
    say(old, &["UPDATE mysql.provider_heartbeat SET beats = beats + 1"]).await
}

/// Ends all writes.
pub(super) async fn close(old: &OldServer<'_>) -> Result<()> {
    if old.cluster.engine() == EngineKind::Mysql {
        return say(old, &["SET GLOBAL read_only = ON"]).await;
    }
    // Clients go away.
    let user = &old.cluster.application().user;
    let (lock, end) = (format!("ALTER USER {user}@'%' ACCOUNT LOCK"), format!("KILL USER {user}"));
    say(old, &["SET SESSION sql_log_bin = 0", &lock, &end, "SET GLOBAL read_only = ON, GLOBAL event_scheduler = OFF"]).await
}

async fn say(old: &OldServer<'_>, statements: &[&str]) -> Result<()> {
    let mut session = old.way()?.open().await?;
    for statement in statements {
        session.run(statement).await.with_context(|| (*statement).to_owned())?;
    }
    Ok(())
}
