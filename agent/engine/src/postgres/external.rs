//! The external PostgreSQL server that a cluster migrates or replicates from: see [`crate::external`].
//!
//! ```text
//!   fence   back up pg_hba.conf ─► write rules that admit only Regent ─► read-only by default ─► reload
//!           ─► terminate all client sessions ─► write a WAL record after the last commit
//!   unfence restore the original pg_hba.conf
//! ```
//!
//! A running primary cannot be made read-only, but it can reject clients. `pg_hba.conf` survives a restart and is not replicated
//! to members. A login in progress still uses the previous rules, and cannot be terminated because `pg_stat_activity` does not
//! show it yet. So the fence also sets `default_transaction_read_only`, which that session reads before its first statement.
//!
//! The fencing `pg_hba.conf` begins with a marker comment, which shows that Regent fenced the server. It is written first and
//! removed last.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::position::Lsn;
use regent_core::{MemberId, Position};
use tokio::time::Instant;

use super::passwords::verifier;
use super::session::{Call, PersistentConnection, SessionGuard, Target, literal};
use super::settings::RESERVED_ROLES;
use super::{Postgres, examine, sync_rule, wal};
use crate::config::{Config, replication_account};
use crate::error::{EngineError, Fault};
use crate::examine::PreflightReport;
use crate::external::{ExternalServer, Permit, SourceEndpoint, SourceStatus};
use crate::host::Host;
use crate::replication_tls;

/// The start of a fenced server's `pg_hba.conf`.
const FENCE_MARKER: &str = "# Closed by regent";
/// The suffix of the backup of the original `pg_hba.conf`.
const BACKUP_SUFFIX: &str = ".regent-open";
/// For account and parameter changes, which may have to wait for a lock.
const DDL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// If Regent's account cannot log in within this time after fencing, the fence is removed.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A `FROM` clause for the sessions that a fence terminates. It excludes the sessions of cluster members, which only query and
/// stream WAL.
const OTHER_SESSIONS: &str = "FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datid IS NOT NULL \
     AND backend_type NOT IN ('walsender', 'autovacuum worker') AND coalesce(usename, '') !~ '^regent_m[0-9]+$'";

pub(super) const HBA_STATE: &str = "SELECT current_setting('hba_file') AS file, \
     (pg_read_binary_file(current_setting('hba_file'), 0, 18, true) = '# Closed by regent'::bytea)::text AS closed";

/// Reads the preconditions for fencing: the `default_transaction_read_only` value that `ALTER SYSTEM` stored (`quiet`), an error
/// in `pg_hba.conf` (`wrong`), a running subscription, and whether Regent's role exists (`known`).
const FENCE_STATE: &str = "SELECT (SELECT setting FROM pg_file_settings WHERE name = 'default_transaction_read_only' \
     AND sourcefile LIKE '%postgresql.auto.conf' ORDER BY seqno DESC LIMIT 1) AS quiet, \
     (SELECT error FROM pg_hba_file_rules WHERE error IS NOT NULL LIMIT 1) AS wrong, \
     (SELECT subname::text FROM pg_stat_subscription WHERE pid IS NOT NULL LIMIT 1) AS subscription, \
     (SELECT count(*) > 0 FROM pg_roles WHERE rolname = 'regent')::text AS known";
const SET_READ_ONLY: &str = "ALTER SYSTEM SET default_transaction_read_only = on";
const RESET_READ_ONLY: &str = "ALTER SYSTEM RESET default_transaction_read_only";

/// A remote source server. It is accessed with the operator's account, or with Regent's while it is fenced.
pub(super) struct Server {
    config: Config,
    endpoint: SourceEndpoint,
    operator_target: Target,
    regent_target: Target,
    operator_connection: PersistentConnection,
    regent_connection: PersistentConnection,
}

/// An SQL expression for a file's raw contents.
fn read_file_sql(file: &str) -> String {
    format!("pg_read_binary_file({})", literal(file))
}

/// SQL that writes `text`, a bytea expression, to the file through a large object. It runs as one transaction, so no large object
/// is left behind.
fn write_file_sql(file: &str, text: &str) -> String {
    let path = literal(file);
    format!(
        "SELECT set_config('regent.file', lo_from_bytea(0, {text})::text, true); \
         SELECT lo_export(current_setting('regent.file')::oid, {path}); SELECT lo_unlink(current_setting('regent.file')::oid); \
         SELECT (pg_read_binary_file({path}) = {text})::text AS written"
    )
}

/// A shell command for the server's host that syncs the file and its directory entry.
fn sync_command(file: &str) -> String {
    let quoted = |path: &str| format!("'{}'", path.replace('\'', r"'\''"));
    let directory = file.rsplit_once('/').map_or(".", |(directory, _)| directory);
    format!("cat > /dev/null; sync {} {} || sync", quoted(file), quoted(directory))
}

impl Server {
    pub(super) fn new(config: &Config, endpoint: &SourceEndpoint) -> Self {
        let target =
            Target::to_member(config, Some(MemberId::SOURCE), &endpoint.host, endpoint.port).with_setting("lc_messages", "C");
        let target = target.only_verified(endpoint.is_site);
        let admin = target.clone().for_user("regent", &config.admin_password).for_superuser();
        let target = target.for_user(&endpoint.login, &endpoint.password);
        let status = |target: &Target| PersistentConnection::new(target.clone().with_setting("statement_timeout", "5000"));
        let (status, admin_status) = (status(&target), status(&admin));
        Self {
            config: config.clone(),
            endpoint: endpoint.clone(),
            operator_target: target,
            regent_target: admin,
            operator_connection: status,
            regent_connection: admin_status,
        }
    }

    /// Connects with the operator's account, or with Regent's if that is denied.
    async fn connect(&self, call: Call) -> Result<(SessionGuard<'_>, &Target), EngineError> {
        match self.operator_target.connect(call).await {
            Ok(session) => Ok((session, &self.operator_target)),
            Err(refused) if refused.fault == Fault::Denied => {
                let fallback = self.regent_target.connect(call).await;
                fallback.map(|session| (session, &self.regent_target)).map_err(|_| self.with_context(refused))
            }
            Err(error) => Err(self.with_context(error)),
        }
    }

    fn with_context(&self, error: EngineError) -> EngineError {
        let SourceEndpoint { host, port, login, .. } = &self.endpoint;
        EngineError { detail: format!("{host}:{port} as {login}: {}", error.detail), ..error }
    }

    async fn read_status(&self, connection: &PersistentConnection, call: Call) -> Result<SourceStatus, EngineError> {
        let mut session = connection.lock(call).await?;
        let progress = wal::progress(&mut session).await?;
        let position = wal::reported_position(&mut session, &progress).await?;
        let facts = "SELECT (SELECT system_identifier::text FROM pg_control_system()) AS system_id, current_setting('server_version') AS version";
        let (facts, rules) = (session.row(facts).await?, session.row(HBA_STATE).await?);
        let standby = "it is a standby of another server: set `source.from` to its primary, or promote it";
        Ok(SourceStatus {
            position: Position::Postgres(position),
            system_id: facts.text("system_id").to_owned(),
            version: facts.text("version").to_owned(),
            closed: rules.flag("closed"),
            writable: !rules.flag("closed") && !progress.in_recovery,
            trouble: if progress.in_recovery { standby.to_owned() } else { String::new() },
            to_do: String::new(),
        })
    }

    /// Writes a file on the server durably.
    async fn write_file(&self, session: &mut SessionGuard<'_>, file: &str, text: &str) -> Result<(), EngineError> {
        let rows = session.rows(&write_file_sql(file, text)).await?;
        if !rows.last().is_some_and(|row| row.flag("written")) {
            return Err(session.call().error(Fault::Server, format!("{file} was not written correctly")));
        }
        session.run(&format!("COPY (SELECT 1) TO PROGRAM {}", literal(&sync_command(file)))).await
    }

    /// A `pg_hba.conf` that admits only Regent and the members, which still need the remaining WAL.
    fn fenced_rules(&self, file: &str) -> String {
        format!(
            "{FENCE_MARKER}: its clients go to the cluster {}.\n# To open it again: cp '{file}{BACKUP_SUFFIX}' '{file}'; pg_ctl reload; then, as superuser,\n\
             # {RESET_READ_ONLY}; SELECT pg_reload_conf()\n\
             host all regent all md5\nhost replication +regent_replicas all md5\nhost postgres +regent_replicas all md5\n",
            self.config.cluster.replace(|letter: char| letter.is_control(), " "),
        )
    }

    /// Checks the preconditions, changing nothing. Returns the path of `pg_hba.conf`, and whether the server is already fenced.
    async fn check_can_fence(&self, session: &mut SessionGuard<'_>) -> Result<(String, bool), EngineError> {
        let (rules, state, call) = (session.row(HBA_STATE).await?, session.row(FENCE_STATE).await?, session.call());
        let (file, is_fenced) = (rules.text("file").to_owned(), rules.flag("closed"));
        let refuse = |detail: String| Err(call.error(Fault::Refused, detail));
        if let Some(name) = state.optional("subscription") {
            return refuse(format!("the subscription {name} writes to it: ALTER SUBSCRIPTION … DISABLE first"));
        }
        if let Some(error) = state.optional("wrong") {
            return refuse(format!("{file} has an error, and could not be restored: correct it first ({error})"));
        }
        if !is_fenced && state.optional("quiet").is_some() {
            return refuse(format!("default_transaction_read_only was set outside Regent: run {RESET_READ_ONLY} first"));
        }
        if !state.flag("known") {
            return refuse("it has no Regent account yet: that is created when members are admitted".to_owned());
        }
        Ok((file, is_fenced))
    }

    /// Blocks client logins, and returns a new session of Regent's account.
    async fn block_logins(&self, session: &mut SessionGuard<'_>, file: &str) -> Result<SessionGuard<'_>, EngineError> {
        let rules = format!("convert_to({}, 'UTF8')", literal(&self.fenced_rules(file)));
        self.write_file(session, file, &rules).await?;
        // `ALTER SYSTEM` cannot run in a batch.
        session.run(SET_READ_ONLY).await?;
        session.run("SELECT pg_reload_conf()").await?;
        let call = session.call();
        self.operator_target.wait_for_postmaster(&call).await?;
        let mut admin =
            self.regent_target.connect(Call { deadline: call.deadline.min(Instant::now() + LOGIN_TIMEOUT), ..call }).await?;
        admin.set_call(call);
        Ok(admin)
    }

    /// Removes the fence through an existing session.
    async fn unfence(&self, session: &mut SessionGuard<'_>, file: &str) -> Result<(), EngineError> {
        session.run(RESET_READ_ONLY).await?;
        // Restore the file and reload in one batch. Otherwise an agent crash between the two would leave the restored rules
        // unloaded, and nothing would detect that.
        let restore = write_file_sql(file, &read_file_sql(&format!("{file}{BACKUP_SUFFIX}")));
        let rows = session.rows(&format!("{restore}; SELECT pg_reload_conf()")).await?;
        let call = session.call();
        if !rows.iter().any(|row| row.flag("written")) {
            return Err(call.error(Fault::Server, format!("{file} was not written correctly")));
        }
        self.operator_target.wait_for_postmaster(&call).await
    }

    async fn fence(&self, mut session: SessionGuard<'_>) -> Result<Position, EngineError> {
        let call = session.call();
        let (file, is_fenced) = self.check_can_fence(&mut session).await?;
        if !is_fenced {
            self.write_file(&mut session, &format!("{file}{BACKUP_SUFFIX}"), &read_file_sql(&file)).await?;
        }
        let mut admin = match self.block_logins(&mut session, &file).await {
            Ok(admin) => admin,
            Err(error) => {
                // Undo the fence through this session, because new logins may all be rejected by now.
                session.set_call(Call::new("unblock the source server", DDL_TIMEOUT));
                if let Err(error) = self.unfence(&mut session, &file).await {
                    tracing::warn!(%error, "The changes to the source server could not be undone immediately");
                }
                return Err(error);
            }
        };
        drop(session);
        loop {
            admin.run(&format!("SELECT pg_terminate_backend(pid) {OTHER_SESSIONS}")).await?;
            if admin.rows(&format!("SELECT 1 {OTHER_SESSIONS} LIMIT 1")).await?.is_empty() {
                break;
            }
            call.pause(POLL_INTERVAL, "its clients' sessions to end").await?;
        }
        // Check again: an agent that no longer coordinates the cutover may have removed the fence before its session was
        // terminated.
        if !admin.row(HBA_STATE).await?.flag("closed") || admin.row(FENCE_STATE).await?.optional("quiet").is_none() {
            return Err(call.error(Fault::Refused, "another session re-enabled writes concurrently"));
        }
        // Write a WAL record as the final position: every acknowledged commit precedes it, and its LSN is at a record boundary.
        let last = admin.row("SELECT pg_logical_emit_message(true, 'regent', 'closed')::text AS lsn").await?;
        let last: Lsn = last.parse("lsn").ok_or_else(|| call.error(Fault::Server, "it reported no position"))?;
        Ok(Position::Postgres(wal::position_on_primary(&mut admin, last).await?))
    }
}

#[async_trait]
impl ExternalServer for Server {
    async fn run_preflight(&self, members: &[MemberId]) -> Result<PreflightReport, EngineError> {
        let call = Call::new("query the source server", Duration::from_secs(300));
        let target = self.operator_target.clone().with_setting("statement_timeout", "300000");
        let session = target.connect(call).await.map_err(|error| self.with_context(error))?;
        examine::source::run_preflight(&target, session, &self.endpoint, members).await
    }

    async fn create_member_accounts(&self, members: &[MemberId]) -> Result<(), EngineError> {
        let target = self.operator_target.clone().for_superuser();
        let mut session = target
            .connect(Call::new("create accounts on the source server", DDL_TIMEOUT))
            .await
            .map_err(|error| self.with_context(error))?;
        let roles = session.rows(RESERVED_ROLES).await?;
        let exists = |name: &str| roles.iter().any(|row| row.text("name") == name);
        if !exists("regent") {
            let password = verifier(self.config.admin_password.reveal());
            let agent = format!("CREATE ROLE regent SUPERUSER LOGIN REPLICATION PASSWORD {password};");
            let member_roles = Postgres::new(self.config.clone())?.member_roles_sql(members);
            let comment = literal(&examine::source::role_comment(&self.config.cluster));
            return session.run(&format!("BEGIN; {agent} COMMENT ON ROLE regent IS {comment}; {member_roles} COMMIT")).await;
        }
        // Copy the password hash from any member's role: all members share one replication password, and a standby cluster uses
        // the same password as its source cluster.
        let others = roles.iter().filter_map(|row| Some(MemberId(row.text("name").strip_prefix("regent_m")?.parse().ok()?)));
        let local = self.config.member;
        let template = if exists(&replication_account(local)) { local } else { others.min().unwrap_or(local) };
        // If the source is another Regent cluster, also re-enable existing roles. This cluster may have set `NOLOGIN` on them
        // while it was the active site, and that change has replicated to the source.
        let needs_login = |member: &&MemberId| self.endpoint.is_site || !exists(&replication_account(**member));
        for member in members.iter().filter(needs_login) {
            session.run(&sync_rule::enable_login_sql(*member, template)).await?;
        }
        Ok(())
    }

    async fn source_status(&self, deadline: Duration) -> Result<SourceStatus, EngineError> {
        let call = Call::new("inspect the source server", deadline);
        match self.read_status(&self.operator_connection, call).await {
            Err(refused) if refused.fault == Fault::Denied => {
                self.read_status(&self.regent_connection, call).await.map_err(|_| self.with_context(refused))
            }
            result => result.map_err(|error| self.with_context(error)),
        }
    }

    async fn import_settings(&self, host: &dyn Host) -> Result<(), EngineError> {
        if self.endpoint.is_site {
            // Nothing to copy from another Regent site: its parameters are in the data directory, or in the members' configuration.
            return Ok(());
        }
        let call = Call::new("read the source server's parameters", DDL_TIMEOUT);
        let (session, target) = self.connect(call).await?;
        let file = examine::source::settings(target, session, &self.endpoint).await?;
        replication_tls::write(host, vec![file]).await
    }

    /// Runs a checkpoint, so that the other site's primary has fewer buffers to flush when it stops.
    async fn prepare(&self, deadline: Duration) -> Result<(), EngineError> {
        let target = self.operator_target.clone().for_superuser();
        let call = Call::new("prepare to stop writes on the other site", deadline);
        target.connect(call).await.map_err(|error| self.with_context(error))?.run("CHECKPOINT").await
    }

    async fn block_source_writes(&self, permit: &dyn Permit, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("block writes on the source server", deadline);
        let (session, _) = self.connect(call).await?;
        if !permit.is_still_valid().await {
            return Err(call.error(Fault::Refused, "another agent is now the coordinator"));
        }
        self.fence(session).await
    }

    async fn enforce_write_block(&self, deadline: Duration) -> Result<(), EngineError> {
        let mut session = self.regent_connection.lock(Call::new("block clients on the old server", deadline)).await?;
        if session.row(HBA_STATE).await?.flag("closed") {
            session.run(&format!("SELECT pg_terminate_backend(pid) {OTHER_SESSIONS}")).await?;
        }
        Ok(())
    }

    async fn unblock_source_writes(&self, permit: &dyn Permit, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("unblock the source server", deadline);
        let (mut session, _) = self.connect(call).await?;
        if !permit.is_still_valid().await {
            return Err(call.error(Fault::Refused, "another agent is now the coordinator"));
        }
        let rules = session.row(HBA_STATE).await?;
        if rules.flag("closed") { self.unfence(&mut session, rules.text("file")).await } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;
    use crate::config::tests::config;

    #[test]
    fn hba_file_of_a_fenced_source_admits_only_regent_and_explains_how_to_unfence() {
        let (login, password) = ("postgres".to_owned(), Secret::new("x"));
        let endpoint =
            SourceEndpoint { host: "old".to_owned(), port: 5432, login, password, is_site: false, closed_by_hand: false };
        let server = Server::new(&Config { cluster: "a\nb".to_owned(), ..config(&[]) }, &endpoint);
        let rules = server.fenced_rules("/etc/pg_hba.conf");
        let accounts: Vec<&str> =
            rules.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(' ').nth(2)).collect();
        assert_eq!(accounts, ["regent", "+regent_replicas", "+regent_replicas"]);
        assert!(rules.starts_with(FENCE_MARKER) && rules.contains("cp '/etc/pg_hba.conf.regent-open' '/etc/pg_hba.conf'"));
        assert_eq!(FENCE_MARKER.len(), 18, "the marker length must match the bytes read from the file");
    }

    #[tokio::test]
    async fn unverified_server_of_another_site_is_not_contacted() {
        let (login, password) = ("postgres".to_owned(), Secret::new("x"));
        let endpoint =
            SourceEndpoint { host: "127.0.0.1".to_owned(), port: 1, login, password, is_site: true, closed_by_hand: false };
        let refused = Server::new(&config(&[]), &endpoint)
            .source_status(Duration::from_secs(1))
            .await
            .expect_err("query an unverified server");
        assert_eq!(refused.fault, Fault::Refused, "{refused}");
    }

    #[test]
    fn sync_command_quotes_the_file_name() {
        let command = sync_command("/etc/it's/pg_hba.conf");
        assert_eq!(command, r"cat > /dev/null; sync '/etc/it'\''s/pg_hba.conf' '/etc/it'\''s' || sync");
    }
}
