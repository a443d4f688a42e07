//! The external MySQL server that a cluster migrates or replicates from: see [`crate::external`].
//!
//! Writes are blocked by `super_read_only`, which applies to all accounts, is persisted, and leaves replicas connected. Operators
//! set it too, so the agent records its own block in an account attribute, the marker. It sets the marker before it blocks
//! writes, and clears it after it unblocks them. On a managed service ([`crate::mysql_family::privileges`]) the operator blocks
//! writes, and the provider may offer only `read_only`.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{EngineKind, MemberId, Position};

use super::binlog_position::BinlogPosition;
use super::state::parse_gtids;
use super::{Mysql, accounts, dump, read_only_bypass};
use crate::config::{Config, replication_account};
use crate::error::{EngineError, Fault};
use crate::examine::{PreflightReport, family_source};
use crate::external::{ExternalServer, Permit, SourceEndpoint, SourceStatus};
use crate::host::Host;
use crate::mysql_family::dump::ACTION;
use crate::mysql_family::privileges::LoginPrivileges;
use crate::mysql_family::session::{Call, PersistentConnection, Row, Session, SqlError, Target, literal};
use crate::mysql_family::session_setup::NO_BINLOG;

/// Timeout for preparing the source. Changes to accounts and plugins may have to wait for a lock.
const DDL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

const STATUS_SQL: &str = "SELECT @@GLOBAL.gtid_executed AS executed, @@GLOBAL.version AS version, @@GLOBAL.read_only AS shut, \
    @@GLOBAL.super_read_only AS fenced, \
    (SELECT COUNT(*) FROM information_schema.USER_ATTRIBUTES WHERE USER = 'regent' AND HOST = 'localhost' AND ATTRIBUTE LIKE '%regent_closed%') \
    AS closed, \
    @@GLOBAL.gtid_mode <> 'ON' OR EXISTS (SELECT 1 FROM information_schema.USER_ATTRIBUTES \
      WHERE USER LIKE 'regent%' AND ATTRIBUTE LIKE '%moves in by position%') AS by_position, \
    (SELECT GROUP_CONCAT(CHANNEL_NAME, '.') FROM performance_schema.replication_applier_status WHERE SERVICE_STATE = 'ON') AS appliers";

const CAN_CLONE: &str =
    "SELECT COUNT(*) AS active FROM information_schema.PLUGINS WHERE PLUGIN_NAME = 'clone' AND PLUGIN_STATUS = 'ACTIVE'";

/// The operator's instructions for blocking writes. They ask for `super_read_only`, because `read_only` does not stop privileged
/// accounts.
const MANUAL_STEPS: &str =
    "block writes manually (`source.manual_fencing`): SET PERSIST super_read_only = ON, then repeat the cutover";

const PROVIDER_STEPS: &str = "block writes manually (`source.manual_fencing`): have its provider set read_only or super_read_only, then repeat \
     the cutover";

/// The comment that identifies this cluster's accounts on the source. It also records that replication uses binlog file and
/// position, so that members stay in that mode even if `gtid_mode` changes.
fn account_tag(by_position: bool) -> &'static str {
    if by_position { "of Regent, which moves in by position" } else { "of Regent, which moves in" }
}

/// Records that Regent blocked writes, in an attribute of its account on the source.
const SET_BLOCKED_MARKER: &str = "ALTER USER 'regent'@'localhost' ATTRIBUTE '{\"regent_closed\": true}'";
const CLEAR_BLOCKED_MARKER: &str = "ALTER USER 'regent'@'localhost' ATTRIBUTE '{\"regent_closed\": null}'";

/// Lists the migration login's other sessions. They could unblock writes, so they are killed.
const OTHER_SESSIONS: &str = "SELECT ID AS id FROM performance_schema.processlist WHERE ID <> CONNECTION_ID() AND USER = ";

/// The source server, reached over the network with the migration login.
pub(super) struct SourceServer {
    config: Config,
    endpoint: SourceEndpoint,
    target: Target,
    monitor: PersistentConnection,
}

impl SourceServer {
    pub(super) fn new(config: &Config, endpoint: &SourceEndpoint) -> Self {
        let tunnel = config.wire.tunnel(EngineKind::Mysql, MemberId::SOURCE, &endpoint.host, endpoint.port);
        let target = Target::new(&endpoint.host, endpoint.port, &endpoint.login, &endpoint.password)
            .with_tunnel(tunnel)
            .only_verified(endpoint.is_site);
        Self { config: config.clone(), endpoint: endpoint.clone(), monitor: PersistentConnection::new(target.clone()), target }
    }

    fn with_address(&self, failed: SqlError) -> EngineError {
        let SourceEndpoint { host, port, login, .. } = &self.endpoint;
        EngineError { detail: format!("{host}:{port} as {login}: {}", failed.error.detail), ..failed.error }
    }

    async fn binlogged_session(&self, call: &Call) -> Result<Session, EngineError> {
        self.target.connect(call).await.map_err(|failed| self.with_address(failed))
    }

    async fn unlogged_session(&self, call: &Call) -> Result<Session, EngineError> {
        self.target.clone().unlogged().connect(call).await.map_err(|failed| self.with_address(failed))
    }

    /// Whether members replicate from the source by binlog file and position instead of GTIDs.
    fn is_by_position(&self, status: &Row) -> bool {
        status.flag("by_position") && !self.endpoint.is_site
    }

    /// A position that includes at least everything that the source had written when `status` was read.
    async fn position(&self, status: &Row, session: &mut Session, call: &Call) -> Result<Position, EngineError> {
        let executed = parse_gtids(status.text("executed"), call)?;
        Ok(Position::Mysql(match self.is_by_position(status) {
            true => executed.union(&BinlogPosition::end_of_log(session, call).await?.gtids()),
            false => executed,
        }))
    }

    /// The operator's remaining steps to block all writes.
    async fn manual_steps(status: &Row, session: &mut Session, call: &Call) -> Result<Option<String>, EngineError> {
        if status.flag("fenced") {
            return Ok(None);
        }
        if !LoginPrivileges::read(session, call).await?.lacks_super() {
            return Ok(Some(MANUAL_STEPS.to_owned()));
        }
        // Report accounts that bypass `read_only` first, because privileges cannot be revoked once the server is read-only.
        let bypass = read_only_bypass::describe_bypass(session, call).await?;
        Ok(bypass.or_else(|| (!status.flag("shut")).then(|| PROVIDER_STEPS.to_owned())))
    }

    /// Creates only the missing replication accounts, because these statements are binlogged.
    async fn create_accounts_binlogged(
        &self,
        members: &[MemberId],
        tag: &str,
        session: &mut Session,
        call: &Call,
    ) -> Result<(), EngineError> {
        let existing = "SELECT User AS name FROM mysql.user WHERE User LIKE 'regent%' AND Host = '%' AND Repl_slave_priv = 'Y'";
        let existing = session.rows(call, existing).await?;
        for member in
            members.iter().filter(|member| !existing.iter().any(|row| row.text("name") == replication_account(**member)))
        {
            session.run(call, &accounts::tagged_member_sql(*member, &self.config.replication_password, tag).join("; ")).await?;
        }
        Ok(())
    }

    /// Reads the status. Fails if the source replicates from another server.
    async fn standalone_status(session: &mut Session, call: &Call) -> Result<Row, EngineError> {
        let status = session.row(call, STATUS_SQL).await?.unwrap_or_default();
        if status.optional("appliers").is_some() {
            return Err(call.error(
                Fault::Refused,
                "it replicates from another server, whose writes cannot be blocked here: STOP REPLICA first",
            ));
        }
        Ok(status)
    }

    async fn block_writes(&self, session: &mut Session, call: &Call) -> Result<Position, EngineError> {
        let status = Self::standalone_status(session, call).await?;
        if status.flag("shut") && !status.flag("closed") {
            return Err(call
                .error(Fault::Refused, "read_only was set outside Regent: SET GLOBAL read_only = OFF, then repeat the cutover"));
        }
        if !status.flag("closed") {
            // The marker comes first, so that a partly failed attempt can be undone.
            session.run(call, SET_BLOCKED_MARKER).await?;
        }
        let wait = call.remaining().as_secs().saturating_sub(2).max(1);
        let sql = format!(
            "SET PERSIST_ONLY super_read_only = ON; SET SESSION lock_wait_timeout = {wait}; SET GLOBAL super_read_only = ON; \
             SET SESSION lock_wait_timeout = 2"
        );
        session.run(call, &sql).await?;
        let others = session.rows(call, &format!("{OTHER_SESSIONS}{}", literal(&self.endpoint.login))).await?;
        let others: Vec<String> = others.iter().map(|other| other.text("id").to_owned()).collect();
        for other in &others {
            // The session may already have ended.
            let _gone = session.run(call, &format!("KILL {other}")).await;
        }
        let remaining = format!("SELECT 1 FROM performance_schema.processlist WHERE ID IN (0, {}) LIMIT 1", others.join(", "));
        while !others.is_empty() && session.row(call, &remaining).await?.is_some() {
            if call.remaining() < POLL_INTERVAL * 2 {
                return Err(call.error(Fault::Timeout, "sessions of other agents did not end"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let last = session.row(call, STATUS_SQL).await?.unwrap_or_default();
        if !last.flag("fenced") {
            return Err(call.error(Fault::Server, "it is still writable after super_read_only"));
        }
        self.position(&last, session, call).await
    }
}

#[async_trait]
impl ExternalServer for SourceServer {
    async fn run_preflight(&self, members: &[MemberId]) -> Result<PreflightReport, EngineError> {
        let call = Call::new("query the source server", DDL_TIMEOUT);
        let sql = "SELECT COUNT(*) > 0 AS ours FROM information_schema.USER_ATTRIBUTES WHERE USER LIKE 'regent%' AND ATTRIBUTE LIKE '%moves in%'";
        let is_prepared = self.binlogged_session(&call).await?.row(&call, sql).await?.unwrap_or_default().flag("ours");
        family_source::examine(EngineKind::Mysql, &self.target, &self.config, members, is_prepared, &self.endpoint).await
    }

    async fn create_member_accounts(&self, members: &[MemberId]) -> Result<(), EngineError> {
        let call = Call::new("create accounts on the source server", DDL_TIMEOUT);
        if self.endpoint.is_site {
            let accounts = members.iter().flat_map(|member| accounts::member_sql(*member, &self.config.replication_password));
            // Also unlock the accounts: one that was locked while this cluster took the writes may have been cloned to the other
            // cluster, which is now the source.
            let unlock =
                |member: &MemberId| format!("ALTER USER IF EXISTS '{}'@'%' ACCOUNT UNLOCK", replication_account(*member));
            let statements: Vec<String> = accounts.chain(members.iter().map(unlock)).collect();
            return Ok(self.binlogged_session(&call).await?.run(&call, &statements.join("; ")).await?);
        }
        let mut session = self.binlogged_session(&call).await?;
        let by_position = self.is_by_position(&session.row(&call, STATUS_SQL).await?.unwrap_or_default());
        if LoginPrivileges::read(&mut session, &call).await?.lacks_super() {
            return self.create_accounts_binlogged(members, account_tag(by_position), &mut session, &call).await;
        }
        let mut session = self.unlogged_session(&call).await?;
        // Cloning is the fast method. Without the plugin, members load a dump.
        if !by_position
            && !session.row(&call, CAN_CLONE).await?.unwrap_or_default().flag("active")
            && let Err(failed) = session.run(&call, "INSTALL PLUGIN clone SONAME 'mysql_clone.so'").await
        {
            tracing::info!(error = %failed, "The source server cannot be cloned");
        }
        let lines = accounts::source_sql(&self.config, members).join("; ");
        let tag_sql = format!("ALTER USER 'regent'@'localhost' COMMENT {}", literal(account_tag(by_position)));
        Ok(session.run(&call, &format!("{lines}; {tag_sql}")).await?)
    }

    async fn source_status(&self, deadline: Duration) -> Result<SourceStatus, EngineError> {
        let call = Call::new("inspect the source server", deadline);
        let mut session = self.monitor.lock(&call).await.map_err(|failed| self.with_address(failed))?;
        let row = session.row(&call, STATUS_SQL).await?.unwrap_or_default();
        let (closed, by_hand) = (row.flag("closed"), self.endpoint.closed_by_hand);
        let problem = "it is not writable (read_only): set `source.from` to the writable server";
        let to_do = if by_hand { Self::manual_steps(&row, &mut session, &call).await? } else { None };
        Ok(SourceStatus {
            position: self.position(&row, &mut session, &call).await?,
            system_id: String::new(),
            version: row.text("version").to_owned(),
            closed,
            writable: !row.flag("shut"),
            trouble: if row.flag("shut") && !closed && !by_hand { problem.to_owned() } else { String::new() },
            to_do: to_do.unwrap_or_default(),
        })
    }

    /// Loads a dump of the source. Returns `false` instead if the source can be cloned like any primary.
    async fn copy(&self, host: &dyn Host, members: &[MemberId]) -> Result<bool, EngineError> {
        if self.endpoint.is_site {
            return Ok(false);
        }
        let call = Call::new(ACTION, DDL_TIMEOUT);
        let mut session = self.binlogged_session(&call).await?;
        let has_plugin = session.row(&call, CAN_CLONE).await?.unwrap_or_default().flag("active");
        let by_position = self.is_by_position(&session.row(&call, STATUS_SQL).await?.unwrap_or_default());
        drop(session);
        let report = family_source::examine(EngineKind::Mysql, &self.target, &self.config, members, true, &self.endpoint).await?;
        let profile = report.heritage;
        let local = Mysql::new(self.config.clone())?;
        let versions = crate::mysql_family::dump::check_versions(host, EngineKind::Mysql, &profile.version).await?;
        if has_plugin && !by_position && !profile.is_dumped && versions.is_none_or(|(local, old)| local.can_clone(old)) {
            return Ok(false);
        }
        if !profile.of_a_dump.is_empty() {
            let refusals: Vec<String> = profile.of_a_dump.iter().map(ToString::to_string).collect();
            return Err(call.error(Fault::Refused, refusals.join(". ")));
        }
        let options = dump::DumpOptions { members, by_position, needs_upgrade: versions.is_none_or(|(local, old)| local != old) };
        local.copy_source(host, (&self.endpoint, &self.target), &options).await.map(|()| true)
    }

    /// Nothing to do: database parameters are not copied, and the operator configures them on the members.
    async fn import_settings(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Ok(())
    }

    async fn block_source_writes(&self, permit: &dyn Permit, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("block writes on the source server", deadline);
        let mut session = self.unlogged_session(&call).await?;
        if !permit.is_still_valid().await {
            return Err(call.error(Fault::Refused, "another agent is now the coordinator"));
        }
        self.block_writes(&mut session, &call).await
    }

    async fn closed(&self, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("verify that writes have stopped on the source server", deadline);
        let mut session = self.binlogged_session(&call).await?;
        let mut last = Row::default();
        // Checks twice, because the first status may predate the last write.
        for _ in 0..2 {
            last = Self::standalone_status(&mut session, &call).await?;
            if let Some(steps) = Self::manual_steps(&last, &mut session, &call).await? {
                return Err(call.error(Fault::Refused, steps));
            }
        }
        self.position(&last, &mut session, &call).await
    }

    /// Nothing to do: `super_read_only` also stops the writes of connected sessions.
    async fn enforce_write_block(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    async fn unblock_source_writes(&self, permit: &dyn Permit, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("unblock the source server", deadline);
        let mut session = self.binlogged_session(&call).await?;
        if !permit.is_still_valid().await {
            return Err(call.error(Fault::Refused, "another agent is now the coordinator"));
        }
        if session.row(&call, STATUS_SQL).await?.unwrap_or_default().flag("closed") {
            let unblock = "SET GLOBAL super_read_only = OFF; SET GLOBAL read_only = OFF; RESET PERSIST IF EXISTS super_read_only";
            session.run(&call, &format!("{NO_BINLOG}; {unblock}; {CLEAR_BLOCKED_MARKER}")).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;
    use crate::config::tests::config;

    #[tokio::test]
    async fn unverified_server_of_another_site_gets_no_password() {
        let (login, password) = ("root".to_owned(), Secret::new("x"));
        let endpoint =
            SourceEndpoint { host: "127.0.0.1".to_owned(), port: 1, login, password, is_site: true, closed_by_hand: false };
        let refused = SourceServer::new(&config(&[]), &endpoint)
            .source_status(Duration::from_secs(1))
            .await
            .expect_err("query an unverified server");
        assert_eq!(refused.fault, Fault::Refused, "{refused}");
    }
}
