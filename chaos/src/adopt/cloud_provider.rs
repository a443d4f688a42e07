//! Imitates a cloud provider of MySQL or MariaDB. It withholds `SUPER`, writes to its own heartbeat table, and sets `read_only`
//! on request.

use anyhow::{Context as _, Result};
use regent_core::EngineKind;

use super::old_server::OldServer;

/// Privileges of a managed database's admin account that both engines share.
const PRIVILEGES: &str = "SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, PROCESS, INDEX, ALTER, SHOW DATABASES, LOCK TABLES, EXECUTE, \
    REPLICATION SLAVE, REPLICATION CLIENT, CREATE VIEW, SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, CREATE USER, EVENT, TRIGGER";

/// Grants `login` only the privileges of a managed admin account, and creates the heartbeat table.
pub(super) async fn set_up(old: &OldServer<'_>, login: &str) -> Result<()> {
    let is_mysql = old.cluster.engine() == EngineKind::Mysql;
    let grant =
        format!("GRANT {PRIVILEGES}{} ON *.* TO {login}@'%' WITH GRANT OPTION", if is_mysql { "" } else { ", SLAVE MONITOR" });
    let table = "CREATE TABLE mysql.provider_heartbeat (id INT PRIMARY KEY, beats INT) ENGINE=InnoDB";
    // On MySQL, revoke the privileges that bypass `read_only` from root too, because the source's stored routines run as root.
    let revoke = if is_mysql { "REVOKE SUPER, CONNECTION_ADMIN ON *.* FROM root@localhost" } else { "DO 0" };
    execute_all(old, &[&grant, table, "INSERT INTO mysql.provider_heartbeat VALUES (1, 0)", revoke]).await
}

/// Updates the heartbeat table. The update goes to the binlog, so members must be able to apply it.
pub(super) async fn write_heartbeat(old: &OldServer<'_>) -> Result<()> {
    execute_all(old, &["UPDATE mysql.provider_heartbeat SET beats = beats + 1"]).await
}

pub(super) async fn block_writes(old: &OldServer<'_>) -> Result<()> {
    if old.cluster.engine() == EngineKind::Mysql {
        return execute_all(old, &["SET GLOBAL read_only = ON"]).await;
    }
    // On MariaDB, also disconnect the clients.
    let user = &old.cluster.app_account().user;
    let (lock, kill) = (format!("ALTER USER {user}@'%' ACCOUNT LOCK"), format!("KILL USER {user}"));
    execute_all(old, &["SET SESSION sql_log_bin = 0", &lock, &kill, "SET GLOBAL read_only = ON, GLOBAL event_scheduler = OFF"])
        .await
}

async fn execute_all(old: &OldServer<'_>, statements: &[&str]) -> Result<()> {
    let mut session = old.admin().connect().await?;
    for statement in statements {
        session.execute(statement).await.with_context(|| (*statement).to_owned())?;
    }
    Ok(())
}
