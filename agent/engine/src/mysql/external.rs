//! A MySQL source server: see [`crate::external`].
//!
//! Writes are blocked by `super_read_only`, which applies to all accounts, is persisted, and leaves replicas connected. Operators
//! set it too, so the agent writes a marker first and removes it last. On a managed server ([`crate::mysql_family::privileges`])
//! the operator blocks writes, and the provider may offer only `read_only`.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{EngineKind, MemberId, Position};

use super::binlog_position::BinlogPosition;
use super::state::gtids;
use super::{Mysql, accounts, dump, read_only_bypass};
use crate::config::{Config, replication_account};
use crate::error::{EngineError, Fault};
use crate::examine::{Examined, family_outside};
use crate::external::{ExternalServer, Look, Permit, Place};
use crate::host::Host;
use crate::mysql_family::dump::DOING;
use crate::mysql_family::privileges::LoginPrivileges;
use crate::mysql_family::session::{Call, PersistentConnection, Row, Session, SqlError, Target, literal};
use crate::mysql_family::setup::SILENT;

/// Accounts and plugins: somebody may hold a lock for a while.
const CHANGES: Duration = Duration::from_secs(30);
const LOOK_AGAIN: Duration = Duration::from_millis(5);

const LOOK: &str = "SELECT @@GLOBAL.gtid_executed AS executed, @@GLOBAL.version AS version, @@GLOBAL.read_only AS shut, \
    @@GLOBAL.super_read_only AS fenced, \
    (SELECT COUNT(*) FROM information_schema.USER_ATTRIBUTES WHERE USER = 'regent' AND HOST = 'localhost' AND ATTRIBUTE LIKE '%regent_closed%') \
    AS closed, \
    @@GLOBAL.gtid_mode <> 'ON' OR EXISTS (SELECT 1 FROM information_schema.USER_ATTRIBUTES \
      WHERE USER LIKE 'regent%' AND ATTRIBUTE LIKE '%moves in by position%') AS by_position, \
    (SELECT GROUP_CONCAT(CHANNEL_NAME, '.') FROM performance_schema.replication_applier_status WHERE SERVICE_STATE = 'ON') AS appliers";

const CAN_CLONE: &str =
    "SELECT COUNT(*) AS active FROM information_schema.PLUGINS WHERE PLUGIN_NAME = 'clone' AND PLUGIN_STATUS = 'ACTIVE'";

/// `read_only` alone does not bind who has all rights.
const TO_DO: &str = "block writes manually (`move_in.closed_by_hand`): SET PERSIST super_read_only = ON, then repeat the cutover";

const TO_DO_MANAGED: &str = "block writes manually (`move_in.closed_by_hand`): have its provider set read_only or super_read_only, then repeat \
     the cutover";

/// By which accounts there are known for this cluster's. Members that began by file and position go on so, whatever `gtid_mode` becomes.
fn remark(by_position: bool) -> &'static str {
    if by_position { "of Regent, which moves in by position" } else { "of Regent, which moves in" }
}

/// On an account of Regent's there.
const MARK: &str = "ALTER USER 'regent'@'localhost' ATTRIBUTE '{\"regent_closed\": true}'";
const NO_MARK: &str = "ALTER USER 'regent'@'localhost' ATTRIBUTE '{\"regent_closed\": null}'";

/// Whoever came by this account; who stays could open it again.
const OTHERS: &str = "SELECT ID AS id FROM performance_schema.processlist WHERE ID <> CONNECTION_ID() AND USER = ";

/// By that account, over the network.
pub(super) struct Server {
    config: Config,
    place: Place,
    target: Target,
    looks: PersistentConnection,
}

// === impl Server ===

impl Server {
    pub(super) fn new(config: &Config, place: &Place) -> Self {
        let way = config.wire.way(EngineKind::Mysql, MemberId::OUTSIDE, &place.host, place.port);
        let target = Target::new(&place.host, place.port, &place.login, &place.password).by(way).only_verified(place.is_site);
        Self { config: config.clone(), place: place.clone(), looks: PersistentConnection::new(target.clone()), target }
    }

    fn named(&self, failed: SqlError) -> EngineError {
        let Place { host, port, login, .. } = &self.place;
        EngineError { detail: format!("{host}:{port} as {login}: {}", failed.error.detail), ..failed.error }
    }

    async fn ask(&self, call: &Call) -> Result<Session, EngineError> {
        self.target.connect(call).await.map_err(|failed| self.named(failed))
    }

    /// What it changes there is no history.
    async fn connect(&self, call: &Call) -> Result<Session, EngineError> {
        self.target.clone().silent().connect(call).await.map_err(|failed| self.named(failed))
    }

    /// `now` is a look.
    fn is_by_position(&self, now: &Row) -> bool {
        now.flag("by_position") && !self.place.is_site
    }

    /// All that it had written at the look `now`, or by now.
    async fn position(&self, now: &Row, session: &mut Session, call: &Call) -> Result<Position, EngineError> {
        let executed = gtids(now.text("executed"), call)?;
        Ok(Position::Mysql(match self.is_by_position(now) {
            true => executed.union(&BinlogPosition::end_of_log(session, call).await?.gtids()),
            false => executed,
        }))
    }

    /// What people have yet to do, so that nobody can write; `now` is a look.
    async fn to_do(now: &Row, session: &mut Session, call: &Call) -> Result<Option<String>, EngineError> {
        if now.flag("fenced") {
            return Ok(None);
        }
        if !LoginPrivileges::ask(session, call).await?.is_limited() {
            return Ok(Some(TO_DO.to_owned()));
        }
        // Before it is closed, for then no right can be taken away any more.
        let unbound = read_only_bypass::told(session, call).await?;
        Ok(unbound.or_else(|| (!now.flag("shut")).then(|| TO_DO_MANAGED.to_owned())))
    }

    /// Only the accounts by which members receive, and only those that are missing: they are in its history.
    async fn admit_openly(
        &self,
        members: &[MemberId],
        remark: &str,
        session: &mut Session,
        call: &Call,
    ) -> Result<(), EngineError> {
        let there = "SELECT User AS name FROM mysql.user WHERE User LIKE 'regent%' AND Host = '%' AND Repl_slave_priv = 'Y'";
        let there = session.rows(call, there).await?;
        for member in members.iter().filter(|member| !there.iter().any(|row| row.text("name") == replication_account(**member))) {
            session.run(call, &accounts::remarked(*member, &self.config.replication_password, remark).join("; ")).await?;
        }
        Ok(())
    }

    /// A look, which refuses a server that others write to.
    async fn look_alone(session: &mut Session, call: &Call) -> Result<Row, EngineError> {
        let now = session.row(call, LOOK).await?.unwrap_or_default();
        if now.optional("appliers").is_some() {
            return Err(call.error(
                Fault::Refused,
                "it replicates from another server, whose writes cannot be blocked here: STOP REPLICA first",
            ));
        }
        Ok(now)
    }

    async fn shut(&self, session: &mut Session, call: &Call) -> Result<Position, EngineError> {
        let now = Self::look_alone(session, call).await?;
        if now.flag("shut") && !now.flag("closed") {
            return Err(call
                .error(Fault::Refused, "read_only was set outside Regent: SET GLOBAL read_only = OFF, then repeat the cutover"));
        }
        if !now.flag("closed") {
            // First: an attempt that fails may leave it half closed, and is taken back by that.
            session.run(call, MARK).await?;
        }
        let wait = call.left().as_secs().saturating_sub(2).max(1);
        let close = format!(
            "SET PERSIST_ONLY super_read_only = ON; SET SESSION lock_wait_timeout = {wait}; SET GLOBAL super_read_only = ON; \
             SET SESSION lock_wait_timeout = 2"
        );
        session.run(call, &close).await?;
        let others = session.rows(call, &format!("{OTHERS}{}", literal(&self.place.login))).await?;
        let others: Vec<String> = others.iter().map(|other| other.text("id").to_owned()).collect();
        for other in &others {
            // It may have left.
            let _gone = session.run(call, &format!("KILL {other}")).await;
        }
        let left = format!("SELECT 1 FROM performance_schema.processlist WHERE ID IN (0, {}) LIMIT 1", others.join(", "));
        while !others.is_empty() && session.row(call, &left).await?.is_some() {
            if call.left() < LOOK_AGAIN * 2 {
                return Err(call.error(Fault::Timeout, "sessions of other agents did not end"));
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        let last = session.row(call, LOOK).await?.unwrap_or_default();
        if !last.flag("fenced") {
            return Err(call.error(Fault::Server, "it is still writable after super_read_only"));
        }
        self.position(&last, session, call).await
    }
}

#[async_trait]
impl ExternalServer for Server {
    async fn examine(&self, members: &[MemberId]) -> Result<Examined, EngineError> {
        let call = Call::new("query the source server", CHANGES);
        let sql = "SELECT COUNT(*) > 0 AS ours FROM information_schema.USER_ATTRIBUTES WHERE USER LIKE 'regent%' AND ATTRIBUTE LIKE '%moves in%'";
        let ours = self.ask(&call).await?.row(&call, sql).await?.unwrap_or_default().flag("ours");
        family_outside::examine(EngineKind::Mysql, &self.target, &self.config, members, ours, &self.place).await
    }

    async fn admit(&self, members: &[MemberId]) -> Result<(), EngineError> {
        let call = Call::new("create accounts on the source server", CHANGES);
        if self.place.is_site {
            let accounts = members.iter().flat_map(|member| accounts::replication(*member, &self.config.replication_password));
            // That a member was locked out here, when this cluster served, went there with a copy.
            let unlock =
                |member: &MemberId| format!("ALTER USER IF EXISTS '{}'@'%' ACCOUNT UNLOCK", replication_account(*member));
            let all: Vec<String> = accounts.chain(members.iter().map(unlock)).collect();
            return Ok(self.ask(&call).await?.run(&call, &all.join("; ")).await?);
        }
        let mut session = self.ask(&call).await?;
        let by_position = self.is_by_position(&session.row(&call, LOOK).await?.unwrap_or_default());
        if LoginPrivileges::ask(&mut session, &call).await?.is_limited() {
            return self.admit_openly(members, remark(by_position), &mut session, &call).await;
        }
        let mut session = self.connect(&call).await?;
        // The quick way of a copy. Without it a member reads a dump.
        if !by_position
            && !session.row(&call, CAN_CLONE).await?.unwrap_or_default().flag("active")
            && let Err(failed) = session.run(&call, "INSTALL PLUGIN clone SONAME 'mysql_clone.so'").await
        {
            tracing::info!(error = %failed, "The source server cannot be cloned");
        }
        let lines = accounts::brought(&self.config, members).join("; ");
        let remark = format!("ALTER USER 'regent'@'localhost' COMMENT {}", literal(remark(by_position)));
        Ok(session.run(&call, &format!("{lines}; {remark}")).await?)
    }

    async fn look(&self, deadline: Duration) -> Result<Look, EngineError> {
        let call = Call::new("inspect the source server", deadline);
        let mut session = self.looks.lock(&call).await.map_err(|failed| self.named(failed))?;
        let row = session.row(&call, LOOK).await?.unwrap_or_default();
        let (closed, by_hand) = (row.flag("closed"), self.place.closed_by_hand);
        let shut = "it is not writable (read_only): set `move_in.from` to the writable server";
        let to_do = if by_hand { Self::to_do(&row, &mut session, &call).await? } else { None };
        Ok(Look {
            position: self.position(&row, &mut session, &call).await?,
            system_id: String::new(),
            version: row.text("version").to_owned(),
            closed,
            writable: !row.flag("shut"),
            trouble: if row.flag("shut") && !closed && !by_hand { shut.to_owned() } else { String::new() },
            to_do: to_do.unwrap_or_default(),
        })
    }

    /// Members of its series clone it, as they do a primary.
    async fn copy(&self, host: &dyn Host, members: &[MemberId]) -> Result<bool, EngineError> {
        if self.place.is_site {
            return Ok(false);
        }
        let call = Call::new(DOING, CHANGES);
        let mut session = self.ask(&call).await?;
        let has_plugin = session.row(&call, CAN_CLONE).await?.unwrap_or_default().flag("active");
        let by_position = self.is_by_position(&session.row(&call, LOOK).await?.unwrap_or_default());
        drop(session);
        let examined = family_outside::examine(EngineKind::Mysql, &self.target, &self.config, members, true, &self.place).await?;
        let heritage = examined.heritage;
        let own = Mysql::new(self.config.clone())?;
        let versions = crate::mysql_family::dump::versions(host, EngineKind::Mysql, &heritage.version).await?;
        if has_plugin && !by_position && !heritage.is_dumped && versions.is_none_or(|(own, old)| own.clones(old)) {
            return Ok(false);
        }
        if !heritage.of_a_dump.is_empty() {
            let refusals: Vec<String> = heritage.of_a_dump.iter().map(ToString::to_string).collect();
            return Err(call.error(Fault::Refused, refusals.join(". ")));
        }
        let wanted = dump::DumpTarget { members, by_position, upgraded: versions.is_none_or(|(own, old)| own != old) };
        own.take_dump(host, (&self.place, &self.target), &wanted).await.map(|()| true)
    }

    /// Settings do not lie in the data: people say them on the members.
    async fn inherit(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Ok(())
    }

    async fn close(&self, permit: &dyn Permit, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("block writes on the source server", deadline);
        let mut session = self.connect(&call).await?;
        if !permit.holds().await {
            return Err(call.error(Fault::Refused, "another agent is now the coordinator"));
        }
        self.shut(&mut session, &call).await
    }

    async fn closed(&self, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("verify that writes have stopped on the source server", deadline);
        let mut session = self.ask(&call).await?;
        let mut last = Row::default();
        // What the first look tells may be older than the end of writes.
        for _ in 0..2 {
            last = Self::look_alone(&mut session, &call).await?;
            if let Some(to_do) = Self::to_do(&last, &mut session, &call).await? {
                return Err(call.error(Fault::Refused, to_do));
            }
        }
        self.position(&last, &mut session, &call).await
    }

    /// `super_read_only` binds whoever is there.
    async fn keep_out(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    async fn open(&self, permit: &dyn Permit, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("unblock the source server", deadline);
        let mut session = self.ask(&call).await?;
        if !permit.holds().await {
            return Err(call.error(Fault::Refused, "another agent is now the coordinator"));
        }
        if session.row(&call, LOOK).await?.unwrap_or_default().flag("closed") {
            let open = "SET GLOBAL super_read_only = OFF; SET GLOBAL read_only = OFF; RESET PERSIST IF EXISTS super_read_only";
            session.run(&call, &format!("{SILENT}; {open}; {NO_MARK}")).await?;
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
    async fn a_server_of_another_site_that_nothing_verifies_is_sent_no_password() {
        let (login, password) = ("root".to_owned(), Secret::new("x"));
        let place = Place { host: "127.0.0.1".to_owned(), port: 1, login, password, is_site: true, closed_by_hand: false };
        let refused = Server::new(&config(&[]), &place).look(Duration::from_secs(1)).await.expect_err("nobody was verified");
        assert_eq!(refused.fault, Fault::Refused, "{refused}");
    }
}
