//! An external MariaDB primary that the cluster replicates from until the cutover: see [`crate::external`].
//!
//! ```text
//!   block writes   create marker table ─► read_only ─► stop events ─► lock all accounts but the cluster's ─► end all sessions
//!   unblock        undo all of that, and drop the marker table last
//! ```
//!
//! `read_only` stops neither privileged accounts nor scheduled events, and is lost at a restart. So the agent also locks the
//! accounts, and those locks survive a restart. The marker table, `regent.closed`, lists the accounts to unlock later. Accounts
//! that the user had already locked are not listed there, and stay locked.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{EngineKind, MemberId, Position};

use super::state::parse_gtids;
use super::{accounts, dump, read_only_bypass, write};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::examine::{PreflightReport, family_source};
use crate::external::{ExternalServer, Permit, SourceEndpoint, SourceStatus};
use crate::host::Host;
use crate::mysql_family::privileges::LoginPrivileges;
use crate::mysql_family::session::{Call, PersistentConnection, Row, Session, SqlError, Target, literal};
use crate::mysql_family::session_setup::NO_BINLOG;
use crate::mysql_family::{is_member_account, is_regent_account};

/// Timeout for preflight queries and account changes. An account change may have to wait for a lock.
const DDL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time reserved for the steps after writes have stopped.
const TIME_RESERVE: Duration = Duration::from_secs(2);

const STATUS_SQL: &str = "SELECT @@GLOBAL.gtid_binlog_state AS state, @@version AS version, @@GLOBAL.read_only AS shut, \
    @@GLOBAL.event_scheduler AS events, \
    (SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'regent' AND TABLE_NAME = 'closed') AS closed, \
    (SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'regent' AND TABLE_NAME = 'closed_events') AS had_events";

/// The marker table lists the accounts that Regent has locked. It copies the server's column types, which vary by version.
const CREATE_MARKER: &str = "CREATE TABLE IF NOT EXISTS regent.closed (PRIMARY KEY (User, Host)) ENGINE=InnoDB \
    SELECT User, Host FROM mysql.global_priv LIMIT 0";
const STOP_EVENTS: &str = "CREATE TABLE IF NOT EXISTS regent.closed_events (id INT PRIMARY KEY) ENGINE=InnoDB; \
    SET GLOBAL event_scheduler = OFF";
const LOCK_ACCOUNTS: &str = "UPDATE mysql.global_priv p JOIN regent.closed c ON c.User = p.User AND c.Host = p.Host \
    SET p.Priv = JSON_SET(p.Priv, '$.account_locked', true); FLUSH PRIVILEGES";
const UNLOCK_ACCOUNTS: &str = "UPDATE mysql.global_priv p JOIN regent.closed c ON c.User = p.User AND c.Host = p.Host \
    SET p.Priv = JSON_REMOVE(p.Priv, '$.account_locked'); FLUSH PRIVILEGES; SET GLOBAL read_only = OFF";
const DROP_MARKER: &str = "DROP TABLE IF EXISTS regent.closed_events; DROP TABLE IF EXISTS regent.closed";

const MANUAL_STEPS: &str = "block writes manually (`source.manual_fencing`): SET GLOBAL read_only = ON, GLOBAL \
     event_scheduler = OFF (or through its provider), disconnect all clients, then repeat the cutover";

/// Matches unlocked accounts, but no roles.
pub(super) const IS_UNLOCKED: &str =
    "JSON_VALUE(Priv, '$.is_role') IS NULL AND COALESCE(JSON_VALUE(Priv, '$.account_locked'), '0') NOT IN ('1', 'true')";

/// All sessions except this one, system threads and replicas.
const CLIENT_SESSIONS: &str = concat!(
    "SELECT id FROM information_schema.PROCESSLIST WHERE id <> CONNECTION_ID() \
     AND user NOT IN ('system user', 'event_scheduler') AND NOT (",
    is_member_account!(),
    ") AND command NOT LIKE 'Binlog Dump%' AND command NOT IN ('Daemon', 'Slave_IO', 'Slave_SQL', 'Slave_worker')"
);

/// The source server, reached over the network with a user account.
pub(super) struct SourceServer {
    config: Config,
    endpoint: SourceEndpoint,
    target: Target,
    monitor: PersistentConnection,
}

/// The comment on the `regent` schema that identifies the accounts on the source as this cluster's.
fn schema_comment(cluster: &str) -> String {
    format!("of the cluster {cluster}, which moves in")
}

/// Locks all unlocked accounts except the migration `login`, which operators need to unblock the server.
fn lock_sql(login: &str) -> String {
    format!(
        "INSERT IGNORE INTO regent.closed SELECT User, Host FROM mysql.global_priv WHERE NOT {} AND User <> {} \
         AND {IS_UNLOCKED}; {LOCK_ACCOUNTS}",
        is_regent_account("user"),
        literal(login)
    )
}

impl SourceServer {
    pub(super) fn new(config: &Config, endpoint: &SourceEndpoint) -> Self {
        let tunnel = config.wire.tunnel(EngineKind::Mariadb, MemberId::SOURCE, &endpoint.host, endpoint.port);
        let target = Target::new(&endpoint.host, endpoint.port, &endpoint.login, &endpoint.password)
            .with_tunnel(tunnel)
            .only_verified(endpoint.is_site);
        Self { config: config.clone(), endpoint: endpoint.clone(), monitor: PersistentConnection::new(target.clone()), target }
    }

    fn with_address(&self, failed: SqlError) -> EngineError {
        let SourceEndpoint { host, port, login, .. } = &self.endpoint;
        EngineError { detail: format!("{host}:{port} as {login}: {}", failed.error.detail), ..failed.error }
    }

    async fn connect(&self, call: &Call) -> Result<Session, EngineError> {
        self.target.connect(call).await.map_err(|failed| self.with_address(failed))
    }

    /// Opens a session, and disables its binary logging if the login has the privilege. Also returns whether the session's
    /// changes are still logged. If the source is another Regent cluster, logging stays on, so that accounts reach all its
    /// servers.
    async fn admin_session(&self, call: &Call) -> Result<(Session, bool), EngineError> {
        let mut session = self.connect(call).await?;
        let is_logged = self.endpoint.is_site || LoginPrivileges::read(&mut session, call).await?.lacks_super();
        if !is_logged {
            session.run(call, NO_BINLOG).await?;
        }
        Ok((session, is_logged))
    }

    /// Like [`Self::admin_session`], but fails if the authority to block or unblock writes has passed to another agent.
    async fn permitted_session(&self, call: &Call, permit: &dyn Permit) -> Result<(Session, bool), EngineError> {
        let connected = self.admin_session(call).await?;
        match permit.is_still_valid().await {
            true => Ok(connected),
            false => Err(call.error(Fault::Refused, "another agent is now the coordinator")),
        }
    }

    /// Reads the status. Fails if the source replicates from another server.
    async fn standalone_status(session: &mut Session, call: &Call) -> Result<Row, EngineError> {
        let status = session.row(call, STATUS_SQL).await?.unwrap_or_default();
        let channels = session.rows(call, "SHOW ALL SLAVES STATUS").await?;
        if channels.iter().any(|row| row.text("Slave_IO_Running") != "No" || row.text("Slave_SQL_Running") == "Yes") {
            let detail = "it replicates from another server, whose writes cannot be blocked here: STOP ALL SLAVES first";
            return Err(call.error(Fault::Refused, detail));
        }
        Ok(status)
    }

    async fn block_writes(&self, session: &mut Session, call: &Call) -> Result<Position, EngineError> {
        let status = Self::standalone_status(session, call).await?;
        if status.flag("shut") && !status.flag("closed") {
            let detail = "read_only was set outside Regent: SET GLOBAL read_only = OFF, then repeat the cutover";
            return Err(call.error(Fault::Refused, detail));
        }
        // Create the marker table first, so that a partly failed attempt can be undone.
        session.run(call, CREATE_MARKER).await?;
        write::set_read_only(session, call, call.remaining().saturating_sub(TIME_RESERVE)).await?;
        self.evict_clients(session, call, status.flag("events")).await?;
        let last = session.row(call, STATUS_SQL).await?.unwrap_or_default();
        if !last.flag("shut") || !last.flag("closed") {
            return Err(call.error(Fault::Refused, "another session re-enabled writes concurrently"));
        }
        Ok(Position::Mariadb(parse_gtids(last.text("state"))?))
    }

    /// Blocks new logins and ends all client sessions.
    async fn evict_clients(&self, session: &mut Session, call: &Call, scheduler_is_on: bool) -> Result<(), EngineError> {
        if scheduler_is_on {
            session.run(call, STOP_EVENTS).await?;
        }
        session.run(call, &lock_sql(&self.endpoint.login)).await?;
        // Requires two empty polls, because a session that has just logged in may not be listed yet.
        let mut empty_polls = 0;
        while empty_polls < 2 {
            let clients = session.rows(call, CLIENT_SESSIONS).await?;
            empty_polls = if clients.is_empty() { empty_polls + 1 } else { 0 };
            for client in &clients {
                // The session may already have ended.
                let _gone = session.run(call, &format!("KILL CONNECTION {}", client.text("id"))).await;
            }
            if call.remaining() < POLL_INTERVAL * 2 {
                return Err(call.error(Fault::Timeout, "its client sessions did not end"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

#[async_trait]
impl ExternalServer for SourceServer {
    async fn run_preflight(&self, members: &[MemberId]) -> Result<PreflightReport, EngineError> {
        let call = Call::new("query the source server", DDL_TIMEOUT);
        let prepared = format!(
            "SELECT COUNT(*) AS ours FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = 'regent' AND SCHEMA_COMMENT = {}",
            literal(&schema_comment(&self.config.cluster))
        );
        let prepared = self.connect(&call).await?.row(&call, &prepared).await?.unwrap_or_default().flag("ours");
        family_source::examine(EngineKind::Mariadb, &self.target, &self.config, members, prepared, &self.endpoint).await
    }

    async fn create_member_accounts(&self, members: &[MemberId]) -> Result<(), EngineError> {
        let call = Call::new("create accounts on the source server", DDL_TIMEOUT);
        let (mut session, is_logged) = self.admin_session(&call).await?;
        let build_sql = match (self.endpoint.is_site, is_logged) {
            (true, _) => accounts::member_sql_logged,
            (false, true) => accounts::member_sql_unprivileged,
            (false, false) => accounts::member_sql,
        };
        let accounts_sql: String = members.iter().map(|member| build_sql(&self.config, *member)).collect();
        if self.endpoint.is_site {
            return Ok(session.run(&call, &accounts_sql).await?);
        }
        let schema_sql =
            format!("CREATE DATABASE IF NOT EXISTS regent COMMENT {}", literal(&schema_comment(&self.config.cluster)));
        Ok(session.run(&call, &format!("{schema_sql}; {accounts_sql}")).await?)
    }

    async fn source_status(&self, deadline: Duration) -> Result<SourceStatus, EngineError> {
        let call = Call::new("inspect the source server", deadline);
        let mut session = self.monitor.lock(&call).await.map_err(|failed| self.with_address(failed))?;
        let row = session.row(&call, STATUS_SQL).await?.unwrap_or_default();
        let (read_only, closed, by_hand) = (row.flag("shut"), row.flag("closed"), self.endpoint.closed_by_hand);
        let problem = "it is not writable (read_only): set `source.from` to the writable server";
        let to_do = match by_hand {
            true if !read_only || row.flag("events") => MANUAL_STEPS.to_owned(),
            true => {
                read_only_bypass::describe_accounts(&mut session, &call, &self.endpoint.login, &row).await?.unwrap_or_default()
            }
            false => String::new(),
        };
        Ok(SourceStatus {
            position: Position::Mariadb(parse_gtids(row.text("state"))?),
            system_id: String::new(),
            version: row.text("version").to_owned(),
            closed,
            writable: !read_only && !closed,
            trouble: if read_only && !closed && !by_hand { problem.to_owned() } else { String::new() },
            to_do,
        })
    }

    async fn copy(&self, host: &dyn Host, members: &[MemberId]) -> Result<bool, EngineError> {
        dump::copy_source(host, &self.config, &self.endpoint, &self.target, members).await.map(|()| true)
    }

    /// Nothing to import: the operator configures the parameters on the members.
    async fn import_settings(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Ok(())
    }

    async fn block_source_writes(&self, permit: &dyn Permit, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("block writes on the source server", deadline);
        let (mut session, is_logged) = self.permitted_session(&call, permit).await?;
        // In another Regent cluster everything is binlogged, so `is_logged` does not reveal the privileges. Read them.
        let is_limited =
            if self.endpoint.is_site { LoginPrivileges::read(&mut session, &call).await?.lacks_super() } else { is_logged };
        if is_limited {
            // Fails before creating anything, because that would be binlogged.
            return Err(call.error(Fault::Refused, "the login has no SUPER, and cannot block writes: stop the server"));
        }
        self.block_writes(&mut session, &call).await
    }

    /// Verifies that writes have stopped, and returns the source's final position. Fails while a client is connected, because
    /// `read_only` stops neither privileged accounts nor running statements.
    async fn closed(&self, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("verify that writes have stopped on the source server", deadline);
        let mut session = self.connect(&call).await?;
        let mut clients_sql = format!("{CLIENT_SESSIONS} AND user <> {}", literal(&self.endpoint.login));
        if LoginPrivileges::read(&mut session, &call).await?.lacks_super() {
            // Ignore local sessions: they belong to the managed database's provider, and cannot be ended.
            clients_sql += " AND host NOT REGEXP '^(localhost|127[.]0[.]0[.]1|::1)(:|$)'";
        }
        let mut last = Row::default();
        // Checks twice: a new session may not be listed yet, and the first status may predate the last write.
        for _ in 0..2 {
            last = Self::standalone_status(&mut session, &call).await?;
            if !last.flag("shut") || last.flag("events") {
                return Err(call.error(Fault::Refused, MANUAL_STEPS));
            }
            // Checks the accounts before the sessions, because an application may connect for each write.
            if let Some(problem) = read_only_bypass::describe_accounts(&mut session, &call, &self.endpoint.login, &last).await? {
                return Err(call.error(Fault::Refused, problem));
            }
            let count = session.rows(&call, &clients_sql).await?.len();
            if count > 0 {
                return Err(call.error(Fault::Refused, format!("{count} of its clients are still connected: {MANUAL_STEPS}")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(Position::Mariadb(parse_gtids(last.text("state"))?))
    }

    /// Blocks writes again if a restart has reset `read_only` or the event scheduler.
    async fn enforce_write_block(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("block clients on the old server", deadline);
        let (mut session, _) = self.admin_session(&call).await?;
        let status = session.row(&call, STATUS_SQL).await?.unwrap_or_default();
        if status.flag("closed") && (!status.flag("shut") || status.flag("events")) {
            session.run(&call, "SET GLOBAL read_only = ON").await?;
            self.evict_clients(&mut session, &call, status.flag("events")).await?;
        }
        Ok(())
    }

    async fn unblock_source_writes(&self, permit: &dyn Permit, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("unblock the source server", deadline);
        let (mut session, _) = self.permitted_session(&call, permit).await?;
        let status = session.row(&call, STATUS_SQL).await?.unwrap_or_default();
        if !status.flag("closed") {
            return Ok(());
        }
        let events = if status.flag("had_events") { "; SET GLOBAL event_scheduler = ON" } else { "" };
        Ok(session.run(&call, &format!("{UNLOCK_ACCOUNTS}{events}; {DROP_MARKER}")).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migration_login_is_not_locked() {
        let sql = lock_sql("it's me");
        assert!(sql.contains("User <> 'it''s me'") && sql.contains(&format!("WHERE NOT {}", is_regent_account("user"))), "{sql}");
    }
}
