//! A PostgreSQL source server: see [`crate::external`].
//!
//! ```text
//!   close   pg_hba.conf kept beside it ─► rules that let only Regent in ─► read-only by default ─► in force
//!           ─► everybody's session is ended ─► a record after the last commit
//!   open    what was kept, again
//! ```
//!
//! A running primary cannot be made read-only, but it can reject clients. `pg_hba.conf` survives a restart and is not replicated
//! to members. A login in progress still uses the previous rules and is not visible yet, but it reads
//! `default_transaction_read_only` before its first statement.
//!
//! The rules begin with a marker, which is written first and removed last.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::position::Lsn;
use regent_core::{MemberId, Position};
use tokio::time::Instant;

use super::session::{Call, Lease, PersistentConnection, Target, literal};
use super::{Postgres, examine, sync_rule, wal};
use crate::config::{Config, replication_account};
use crate::error::{EngineError, Fault};
use crate::examine::Examined;
use crate::external::{ExternalServer, Look, Permit, Place};
use crate::host::Host;
use crate::replication_tls;

/// How the rules begin by which it is closed.
const MARK: &str = "# Closed by regent";
/// Appended to the name of the file with the rules: what stood there.
const KEPT: &str = ".regent-open";
/// Accounts and settings: somebody may hold a lock for a while.
const CHANGES: Duration = Duration::from_secs(30);
const LOOK_AGAIN: Duration = Duration::from_millis(5);
/// Regent's own account gets in within this, or the server is opened again.
const ENTERS: Duration = Duration::from_secs(2);

/// Everybody's sessions but this one. Members only ask there, and receive.
const SESSIONS: &str = "FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datid IS NOT NULL \
     AND backend_type NOT IN ('walsender', 'autovacuum worker') AND coalesce(usename, '') !~ '^regent_m[0-9]+$'";

pub(super) const RULES: &str = "SELECT current_setting('hba_file') AS file, \
     (pg_read_binary_file(current_setting('hba_file'), 0, 18, true) = '# Closed by regent'::bytea)::text AS closed";

/// What is on disk of the closing.
const SHUT: &str = "SELECT (SELECT setting FROM pg_file_settings WHERE name = 'default_transaction_read_only' \
     AND sourcefile LIKE '%postgresql.auto.conf' ORDER BY seqno DESC LIMIT 1) AS quiet, \
     (SELECT error FROM pg_hba_file_rules WHERE error IS NOT NULL LIMIT 1) AS wrong, \
     (SELECT subname::text FROM pg_stat_subscription WHERE pid IS NOT NULL LIMIT 1) AS subscription, \
     (SELECT count(*) > 0 FROM pg_roles WHERE rolname = 'regent')::text AS known";
const QUIET: &str = "ALTER SYSTEM SET default_transaction_read_only = on";
const NOT_QUIET: &str = "ALTER SYSTEM RESET default_transaction_read_only";

/// Over the network: by a person's account, and by Regent's own while it is closed.
pub(super) struct Server {
    config: Config,
    place: Place,
    target: Target,
    ours: Target,
    looks: PersistentConnection,
    looks_closed: PersistentConnection,
}

/// An SQL expression for a file as it is.
fn content(file: &str) -> String {
    format!("pg_read_binary_file({})", literal(file))
}

/// A batch that puts `text`, an SQL expression of type bytea, into the file. One transaction: what is exported is gone from the database again.
fn write_sql(file: &str, text: &str) -> String {
    let path = literal(file);
    format!(
        "SELECT set_config('regent.file', lo_from_bytea(0, {text})::text, true); \
         SELECT lo_export(current_setting('regent.file')::oid, {path}); SELECT lo_unlink(current_setting('regent.file')::oid); \
         SELECT (pg_read_binary_file({path}) = {text})::text AS written"
    )
}

/// For the server's shell: the file, and its name in its directory, are on disk when this has ended.
fn sync_command(file: &str) -> String {
    let quoted = |path: &str| format!("'{}'", path.replace('\'', r"'\''"));
    let directory = file.rsplit_once('/').map_or(".", |(directory, _)| directory);
    format!("cat > /dev/null; sync {} {} || sync", quoted(file), quoted(directory))
}

// === impl Server ===

impl Server {
    pub(super) fn new(config: &Config, place: &Place) -> Self {
        let target = Target::to_member(config, Some(MemberId::OUTSIDE), &place.host, place.port).with("lc_messages", "C");
        let target = target.only_verified(place.is_site);
        let ours = target.clone().for_user("regent", &config.admin_password).for_superuser();
        let target = target.for_user(&place.login, &place.password);
        let looks = |target: &Target| PersistentConnection::new(target.clone().with("statement_timeout", "5000"));
        let (looks, looks_closed) = (looks(&target), looks(&ours));
        Self { config: config.clone(), place: place.clone(), target, ours, looks, looks_closed }
    }

    /// By the person's account; where only Regent gets in, by its own.
    async fn connect(&self, call: Call) -> Result<(Lease<'_>, &Target), EngineError> {
        match self.target.connect(call).await {
            Ok(session) => Ok((session, &self.target)),
            Err(refused) if refused.fault == Fault::Denied => {
                let entered = self.ours.connect(call).await;
                entered.map(|session| (session, &self.ours)).map_err(|_| self.not_in(refused))
            }
            Err(error) => Err(self.not_in(error)),
        }
    }

    fn not_in(&self, error: EngineError) -> EngineError {
        let Place { host, port, login, .. } = &self.place;
        EngineError { detail: format!("{host}:{port} as {login}: {}", error.detail), ..error }
    }

    async fn look_by(&self, looks: &PersistentConnection, call: Call) -> Result<Look, EngineError> {
        let mut session = looks.lock(call).await?;
        let progress = wal::progress(&mut session).await?;
        let position = wal::reported(&mut session, &progress).await?;
        let facts = "SELECT (SELECT system_identifier::text FROM pg_control_system()) AS system_id, current_setting('server_version') AS version";
        let (facts, rules) = (session.row(facts).await?, session.row(RULES).await?);
        let standby = "it is a standby of another server: set `move_in.from` to its primary, or promote it";
        Ok(Look {
            position: Position::Postgres(position),
            system_id: facts.text("system_id").to_owned(),
            version: facts.text("version").to_owned(),
            closed: rules.flag("closed"),
            writable: !rules.flag("closed") && !progress.in_recovery,
            trouble: if progress.in_recovery { standby.to_owned() } else { String::new() },
            to_do: String::new(),
        })
    }

    /// It is on disk when this returns.
    async fn write(&self, session: &mut Lease<'_>, file: &str, text: &str) -> Result<(), EngineError> {
        let rows = session.rows(&write_sql(file, text)).await?;
        if !rows.last().is_some_and(|row| row.flag("written")) {
            return Err(session.call().error(Fault::Server, format!("{file} was not written correctly")));
        }
        session.run(&format!("COPY (SELECT 1) TO PROGRAM {}", literal(&sync_command(file)))).await
    }

    /// Only Regent gets in, and members, who receive the rest.
    fn closed_rules(&self, file: &str) -> String {
        format!(
            "{MARK}: its clients go to the cluster {}.\n# To open it again: cp '{file}{KEPT}' '{file}'; pg_ctl reload; then, as superuser,\n\
             # {NOT_QUIET}; SELECT pg_reload_conf()\n\
             host all regent all md5\nhost replication +regent_replicas all md5\nhost postgres +regent_replicas all md5\n",
            self.config.cluster.replace(|letter: char| letter.is_control(), " "),
        )
    }

    /// Before anything is changed. Returns the file with the rules.
    async fn may_shut(&self, session: &mut Lease<'_>) -> Result<(String, bool), EngineError> {
        let (rules, now, call) = (session.row(RULES).await?, session.row(SHUT).await?, session.call());
        let (file, closed) = (rules.text("file").to_owned(), rules.flag("closed"));
        let refuse = |detail: String| Err(call.error(Fault::Refused, detail));
        if let Some(name) = now.optional("subscription") {
            return refuse(format!("the subscription {name} writes to it: ALTER SUBSCRIPTION … DISABLE first"));
        }
        if let Some(wrong) = now.optional("wrong") {
            return refuse(format!("{file} has an error, and could not be restored: correct it first ({wrong})"));
        }
        if !closed && now.optional("quiet").is_some() {
            return refuse(format!("default_transaction_read_only was set outside Regent: run {NOT_QUIET} first"));
        }
        if !now.flag("known") {
            return refuse("it has no Regent account yet: that is created when members are admitted".to_owned());
        }
        Ok((file, closed))
    }

    /// Returns a session that gets in although nobody else does.
    async fn bar(&self, session: &mut Lease<'_>, file: &str) -> Result<Lease<'_>, EngineError> {
        let closed = format!("convert_to({}, 'UTF8')", literal(&self.closed_rules(file)));
        self.write(session, file, &closed).await?;
        // Not in a batch.
        session.run(QUIET).await?;
        session.run("SELECT pg_reload_conf()").await?;
        let call = session.call();
        self.target.barrier(&call).await?;
        let mut ours = self.ours.connect(Call { until: call.until.min(Instant::now() + ENTERS), ..call }).await?;
        ours.go_on(call);
        Ok(ours)
    }

    /// Takes everything back by a session that is there.
    async fn unbar(&self, session: &mut Lease<'_>, file: &str) -> Result<(), EngineError> {
        session.run(NOT_QUIET).await?;
        // One batch: whoever dies in between would leave rules that are in no force, and nobody would see that.
        let before = write_sql(file, &content(&format!("{file}{KEPT}")));
        let rows = session.rows(&format!("{before}; SELECT pg_reload_conf()")).await?;
        let call = session.call();
        if !rows.iter().any(|row| row.flag("written")) {
            return Err(call.error(Fault::Server, format!("{file} was not written correctly")));
        }
        self.target.barrier(&call).await
    }

    async fn shut(&self, mut session: Lease<'_>) -> Result<Position, EngineError> {
        let call = session.call();
        let (file, closed) = self.may_shut(&mut session).await?;
        if !closed {
            self.write(&mut session, &format!("{file}{KEPT}"), &content(&file)).await?;
        }
        let mut ours = match self.bar(&mut session, &file).await {
            Ok(ours) => ours,
            Err(error) => {
                // Nobody may get in any more, but this session is there.
                session.go_on(Call::new("unblock the source server", CHANGES));
                if let Err(error) = self.unbar(&mut session, &file).await {
                    tracing::warn!(%error, "The changes to the source server could not be undone immediately");
                }
                return Err(error);
            }
        };
        drop(session);
        loop {
            ours.run(&format!("SELECT pg_terminate_backend(pid) {SESSIONS}")).await?;
            if ours.rows(&format!("SELECT 1 {SESSIONS} LIMIT 1")).await?.is_empty() {
                break;
            }
            call.pause(LOOK_AGAIN, "its clients' sessions to end").await?;
        }
        // An agent that was replaced may have opened it meanwhile. Its session has ended.
        if !ours.row(RULES).await?.flag("closed") || ours.row(SHUT).await?.optional("quiet").is_none() {
            return Err(call.error(Fault::Refused, "another session re-enabled writes concurrently"));
        }
        // Whoever was told that his commit is done has it before this record, which is whole.
        let last = ours.row("SELECT pg_logical_emit_message(true, 'regent', 'closed')::text AS lsn").await?;
        let last: Lsn = last.parse("lsn").ok_or_else(|| call.error(Fault::Server, "it reported no position"))?;
        Ok(Position::Postgres(wal::on_primary(&mut ours, last).await?))
    }
}

#[async_trait]
impl ExternalServer for Server {
    async fn examine(&self, members: &[MemberId]) -> Result<Examined, EngineError> {
        let call = Call::new("query the source server", Duration::from_secs(300));
        let target = self.target.clone().with("statement_timeout", "300000");
        let session = target.connect(call).await.map_err(|error| self.not_in(error))?;
        examine::outside::examine(&target, session, &self.place, members).await
    }

    async fn admit(&self, members: &[MemberId]) -> Result<(), EngineError> {
        let target = self.target.clone().for_superuser();
        let mut session = target
            .connect(Call::new("create accounts on the source server", CHANGES))
            .await
            .map_err(|error| self.not_in(error))?;
        let known = session.rows("SELECT rolname::text AS name FROM pg_roles WHERE rolname ~ '^regent(_|$)'").await?;
        let is_known = |name: &str| known.iter().any(|row| row.text("name") == name);
        if !is_known("regent") {
            let password = literal(self.config.admin_password.reveal());
            let agent = format!("CREATE ROLE regent SUPERUSER LOGIN REPLICATION PASSWORD {password};");
            let ours = Postgres::new(self.config.clone())?.own_roles(members);
            let remark = literal(&examine::outside::remark(&self.config.cluster));
            return session.run(&format!("BEGIN; {agent} COMMENT ON ROLE regent IS {remark}; {ours} COMMIT")).await;
        }
        // All members of a cluster have one password; and whoever follows another cluster has that one's.
        let others = known.iter().filter_map(|row| Some(MemberId(row.text("name").strip_prefix("regent_m")?.parse().ok()?)));
        let own = self.config.member;
        let like = if is_known(&replication_account(own)) { own } else { others.min().unwrap_or(own) };
        // That a member was locked out here, when this cluster served, went there with the data.
        let lacks = |member: &&MemberId| self.place.is_site || !is_known(&replication_account(**member));
        for member in members.iter().filter(lacks) {
            session.run(&sync_rule::include_sql(*member, like)).await?;
        }
        Ok(())
    }

    async fn look(&self, deadline: Duration) -> Result<Look, EngineError> {
        let call = Call::new("inspect the source server", deadline);
        match self.look_by(&self.looks, call).await {
            Err(refused) if refused.fault == Fault::Denied => {
                self.look_by(&self.looks_closed, call).await.map_err(|_| self.not_in(refused))
            }
            looked => looked.map_err(|error| self.not_in(error)),
        }
    }

    async fn inherit(&self, host: &dyn Host) -> Result<(), EngineError> {
        if self.place.is_site {
            // They lie in the data, or are said on the members.
            return Ok(());
        }
        let call = Call::new("read the source server's parameters", CHANGES);
        let (session, target) = self.connect(call).await?;
        let file = examine::outside::settings(target, session, &self.place).await?;
        replication_tls::write(host, vec![file]).await
    }

    /// A site's primary stops, and writes first what it has only in memory.
    async fn prepare(&self, deadline: Duration) -> Result<(), EngineError> {
        let target = self.target.clone().for_superuser();
        let call = Call::new("prepare to stop writes on the other site", deadline);
        target.connect(call).await.map_err(|error| self.not_in(error))?.run("CHECKPOINT").await
    }

    async fn close(&self, permit: &dyn Permit, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("block writes on the source server", deadline);
        let (session, _) = self.connect(call).await?;
        if !permit.holds().await {
            return Err(call.error(Fault::Refused, "another agent is now the coordinator"));
        }
        self.shut(session).await
    }

    async fn keep_out(&self, deadline: Duration) -> Result<(), EngineError> {
        let mut session = self.looks_closed.lock(Call::new("block clients on the old server", deadline)).await?;
        if session.row(RULES).await?.flag("closed") {
            session.run(&format!("SELECT pg_terminate_backend(pid) {SESSIONS}")).await?;
        }
        Ok(())
    }

    async fn open(&self, permit: &dyn Permit, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("unblock the source server", deadline);
        let (mut session, _) = self.connect(call).await?;
        if !permit.holds().await {
            return Err(call.error(Fault::Refused, "another agent is now the coordinator"));
        }
        let rules = session.row(RULES).await?;
        if rules.flag("closed") { self.unbar(&mut session, rules.text("file")).await } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;
    use crate::config::tests::config;

    #[test]
    fn a_closed_server_lets_only_regent_in_and_says_how_to_open_it() {
        let (login, password) = ("postgres".to_owned(), Secret::new("x"));
        let place = Place { host: "old".to_owned(), port: 5432, login, password, is_site: false, closed_by_hand: false };
        let server = Server::new(&Config { cluster: "a\nb".to_owned(), ..config(&[]) }, &place);
        let rules = server.closed_rules("/etc/pg_hba.conf");
        let accounts: Vec<&str> =
            rules.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(' ').nth(2)).collect();
        assert_eq!(accounts, ["regent", "+regent_replicas", "+regent_replicas"]);
        assert!(rules.starts_with(MARK) && rules.contains("cp '/etc/pg_hba.conf.regent-open' '/etc/pg_hba.conf'"));
        assert_eq!(MARK.len(), 18, "so much is read of the file");
    }

    #[tokio::test]
    async fn a_server_of_another_site_that_nothing_verifies_is_not_spoken_to() {
        let (login, password) = ("postgres".to_owned(), Secret::new("x"));
        let place = Place { host: "127.0.0.1".to_owned(), port: 1, login, password, is_site: true, closed_by_hand: false };
        let refused = Server::new(&config(&[]), &place).look(Duration::from_secs(1)).await.expect_err("nobody was verified");
        assert_eq!(refused.fault, Fault::Refused, "{refused}");
    }

    #[test]
    fn a_file_is_on_disk_whatever_its_name_is() {
        let command = sync_command("/etc/it's/pg_hba.conf");
        assert_eq!(command, r"cat > /dev/null; sync '/etc/it'\''s/pg_hba.conf' '/etc/it'\''s' || sync");
    }
}
