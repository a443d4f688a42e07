//! A MariaDB source server: see [`crate::external`].
//!
//! ```text
//!   close   a table is the mark ─► read_only ─► no events ─► all accounts but the cluster's are locked ─► everybody's session is ended
//!   open    all of it back, the mark last
//! ```
//!
//! `read_only` stops neither privileged accounts nor scheduled events, and is lost at a restart. Account locks persist. Accounts
//! that the user had already locked are not listed in the marker table, and stay locked.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{EngineKind, MemberId, Position};

use super::state::parse;
use super::{accounts, dump, read_only_bypass, write};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::examine::{Examined, family_outside};
use crate::external::{ExternalServer, Look, Permit, Place};
use crate::host::Host;
use crate::mysql_family::privileges::LoginPrivileges;
use crate::mysql_family::session::{Call, PersistentConnection, Row, Session, SqlError, Target, literal};
use crate::mysql_family::setup::SILENT;

/// Accounts: somebody may hold a lock for a while.
const CHANGES: Duration = Duration::from_secs(30);
const LOOK_AGAIN: Duration = Duration::from_millis(5);
/// Kept back from the deadline for what follows once nobody writes.
const RESERVE: Duration = Duration::from_secs(2);

const LOOK: &str = "SELECT @@GLOBAL.gtid_binlog_state AS state, @@version AS version, @@GLOBAL.read_only AS shut, \
    @@GLOBAL.event_scheduler AS events, \
    (SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'regent' AND TABLE_NAME = 'closed') AS closed, \
    (SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'regent' AND TABLE_NAME = 'closed_events') AS had_events";

/// Whom the closing has locked; of the same types as the server's own, which differ between versions.
const MARK: &str = "CREATE TABLE IF NOT EXISTS regent.closed (PRIMARY KEY (User, Host)) ENGINE=InnoDB \
    SELECT User, Host FROM mysql.global_priv LIMIT 0";
const NO_EVENTS: &str = "CREATE TABLE IF NOT EXISTS regent.closed_events (id INT PRIMARY KEY) ENGINE=InnoDB; \
    SET GLOBAL event_scheduler = OFF";
const LOCK: &str = "UPDATE mysql.global_priv p JOIN regent.closed c ON c.User = p.User AND c.Host = p.Host \
    SET p.Priv = JSON_SET(p.Priv, '$.account_locked', true); FLUSH PRIVILEGES";
const UNLOCK: &str = "UPDATE mysql.global_priv p JOIN regent.closed c ON c.User = p.User AND c.Host = p.Host \
    SET p.Priv = JSON_REMOVE(p.Priv, '$.account_locked'); FLUSH PRIVILEGES; SET GLOBAL read_only = OFF";
const NO_MARK: &str = "DROP TABLE IF EXISTS regent.closed_events; DROP TABLE IF EXISTS regent.closed";

const TO_DO: &str = "block writes manually (`move_in.closed_by_hand`): SET GLOBAL read_only = ON, GLOBAL \
     event_scheduler = OFF (or through its provider), disconnect all clients, then repeat the cutover";

/// Accounts, not roles, whom nobody has locked.
pub(super) const OPEN: &str =
    "JSON_VALUE(Priv, '$.is_role') IS NULL AND COALESCE(JSON_VALUE(Priv, '$.account_locked'), '0') NOT IN ('1', 'true')";

/// Everybody's sessions but this one, and those that only receive.
const OTHERS: &str = "SELECT id FROM information_schema.PROCESSLIST WHERE id <> CONNECTION_ID() \
    AND user NOT IN ('system user', 'event_scheduler') AND user NOT LIKE 'regent\\_m%' AND command NOT LIKE 'Binlog Dump%' \
    AND command NOT IN ('Daemon', 'Slave_IO', 'Slave_SQL', 'Slave_worker')";

/// By a person's account, over the network.
pub(super) struct Server {
    config: Config,
    place: Place,
    target: Target,
    looks: PersistentConnection,
}

/// By which the accounts there are known for this cluster's.
fn remark(cluster: &str) -> String {
    format!("of the cluster {cluster}, which moves in")
}

/// Whom nobody has locked yet, but the account that the cluster was given: people open the server by it.
fn lock_sql(login: &str) -> String {
    format!(
        "INSERT IGNORE INTO regent.closed SELECT User, Host FROM mysql.global_priv WHERE User NOT LIKE 'regent%' AND User <> {} \
         AND {OPEN}; {LOCK}",
        literal(login)
    )
}

// === impl Server ===

impl Server {
    pub(super) fn new(config: &Config, place: &Place) -> Self {
        let way = config.wire.way(EngineKind::Mariadb, MemberId::OUTSIDE, &place.host, place.port);
        let target = Target::new(&place.host, place.port, &place.login, &place.password).by(way).only_verified(place.is_site);
        Self { config: config.clone(), place: place.clone(), looks: PersistentConnection::new(target.clone()), target }
    }

    fn named(&self, failed: SqlError) -> EngineError {
        let Place { host, port, login, .. } = &self.place;
        EngineError { detail: format!("{host}:{port} as {login}: {}", failed.error.detail), ..failed.error }
    }

    async fn connect(&self, call: &Call) -> Result<Session, EngineError> {
        self.target.connect(call).await.map_err(|failed| self.named(failed))
    }

    /// What it changes on one server is no history, if the login may say so: whether it is. Accounts at another site go to all servers there.
    async fn connect_to_change(&self, call: &Call) -> Result<(Session, bool), EngineError> {
        let mut session = self.connect(call).await?;
        let is_logged = self.place.is_site || LoginPrivileges::ask(&mut session, call).await?.is_limited();
        if !is_logged {
            session.run(call, SILENT).await?;
        }
        Ok((session, is_logged))
    }

    /// The same, while the `permit` holds.
    async fn change(&self, call: &Call, permit: &dyn Permit) -> Result<(Session, bool), EngineError> {
        let connected = self.connect_to_change(call).await?;
        match permit.holds().await {
            true => Ok(connected),
            false => Err(call.error(Fault::Refused, "another agent is now the coordinator")),
        }
    }

    /// A look, which refuses a server that others write to.
    async fn look_alone(session: &mut Session, call: &Call) -> Result<Row, EngineError> {
        let now = session.row(call, LOOK).await?.unwrap_or_default();
        let receives = session.rows(call, "SHOW ALL SLAVES STATUS").await?;
        if receives.iter().any(|row| row.text("Slave_IO_Running") != "No" || row.text("Slave_SQL_Running") == "Yes") {
            let words = "it replicates from another server, whose writes cannot be blocked here: STOP ALL SLAVES first";
            return Err(call.error(Fault::Refused, words));
        }
        Ok(now)
    }

    async fn shut(&self, session: &mut Session, call: &Call) -> Result<Position, EngineError> {
        let now = Self::look_alone(session, call).await?;
        if now.flag("shut") && !now.flag("closed") {
            let words = "read_only was set outside Regent: SET GLOBAL read_only = OFF, then repeat the cutover";
            return Err(call.error(Fault::Refused, words));
        }
        // First: an attempt that fails may leave it half closed, and is taken back by that.
        session.run(call, MARK).await?;
        write::read_only(session, call, call.left().saturating_sub(RESERVE)).await?;
        self.keep_shut(session, call, now.flag("events")).await?;
        let last = session.row(call, LOOK).await?.unwrap_or_default();
        if !last.flag("shut") || !last.flag("closed") {
            return Err(call.error(Fault::Refused, "another session re-enabled writes concurrently"));
        }
        Ok(Position::Mariadb(parse(last.text("state"))?))
    }

    /// Nobody gets in, and nobody is left.
    async fn keep_shut(&self, session: &mut Session, call: &Call, events: bool) -> Result<(), EngineError> {
        if events {
            session.run(call, NO_EVENTS).await?;
        }
        session.run(call, &lock_sql(&self.place.login)).await?;
        // Two clean looks: one that logged in just before may be in no list yet.
        let mut clean = 0;
        while clean < 2 {
            let others = session.rows(call, OTHERS).await?;
            clean = if others.is_empty() { clean + 1 } else { 0 };
            for other in &others {
                // It may have left.
                let _gone = session.run(call, &format!("KILL CONNECTION {}", other.text("id"))).await;
            }
            if call.left() < LOOK_AGAIN * 2 {
                return Err(call.error(Fault::Timeout, "its client sessions did not end"));
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        Ok(())
    }
}

#[async_trait]
impl ExternalServer for Server {
    async fn examine(&self, members: &[MemberId]) -> Result<Examined, EngineError> {
        let call = Call::new("query the source server", CHANGES);
        let ours = format!(
            "SELECT COUNT(*) AS ours FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = 'regent' AND SCHEMA_COMMENT = {}",
            literal(&remark(&self.config.cluster))
        );
        let ours = self.connect(&call).await?.row(&call, &ours).await?.unwrap_or_default().flag("ours");
        family_outside::examine(EngineKind::Mariadb, &self.target, &self.config, members, ours, &self.place).await
    }

    async fn admit(&self, members: &[MemberId]) -> Result<(), EngineError> {
        let call = Call::new("create accounts on the source server", CHANGES);
        let (mut session, is_logged) = self.connect_to_change(&call).await?;
        let admit = match (self.place.is_site, is_logged) {
            (true, _) => accounts::admit_member_everywhere,
            (false, true) => accounts::admit_member_by_statements,
            (false, false) => accounts::admit_member,
        };
        let own: String = members.iter().map(|member| admit(&self.config, *member)).collect();
        if self.place.is_site {
            return Ok(session.run(&call, &own).await?);
        }
        let mark = format!("CREATE DATABASE IF NOT EXISTS regent COMMENT {}", literal(&remark(&self.config.cluster)));
        Ok(session.run(&call, &format!("{mark}; {own}")).await?)
    }

    async fn look(&self, deadline: Duration) -> Result<Look, EngineError> {
        let call = Call::new("inspect the source server", deadline);
        let mut session = self.looks.lock(&call).await.map_err(|failed| self.named(failed))?;
        let row = session.row(&call, LOOK).await?.unwrap_or_default();
        let (shut, closed, by_hand) = (row.flag("shut"), row.flag("closed"), self.place.closed_by_hand);
        let trouble = "it is not writable (read_only): set `move_in.from` to the writable server";
        let to_do = match by_hand {
            true if !shut || row.flag("events") => TO_DO.to_owned(),
            true => read_only_bypass::told(&mut session, &call, &self.place.login, &row).await?.unwrap_or_default(),
            false => String::new(),
        };
        Ok(Look {
            position: Position::Mariadb(parse(row.text("state"))?),
            system_id: String::new(),
            version: row.text("version").to_owned(),
            closed,
            writable: !shut && !closed,
            trouble: if shut && !closed && !by_hand { trouble.to_owned() } else { String::new() },
            to_do,
        })
    }

    async fn copy(&self, host: &dyn Host, members: &[MemberId]) -> Result<bool, EngineError> {
        dump::take(host, &self.config, &self.place, &self.target, members).await.map(|()| true)
    }

    /// Settings do not lie in the data: people say them on the members.
    async fn inherit(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Ok(())
    }

    async fn close(&self, permit: &dyn Permit, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("block writes on the source server", deadline);
        let (mut session, is_logged) = self.change(&call, permit).await?;
        // At another site all is logged, whatever the login may do.
        let is_limited =
            if self.place.is_site { LoginPrivileges::ask(&mut session, &call).await?.is_limited() } else { is_logged };
        if is_limited {
            // Before anything is made there: it would be history.
            return Err(call.error(Fault::Refused, "the login has no SUPER, and cannot block writes: stop the server"));
        }
        self.shut(&mut session, &call).await
    }

    /// `read_only` binds neither who has all rights nor a statement that has begun: nobody may be there.
    async fn closed(&self, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("verify that writes have stopped on the source server", deadline);
        let mut session = self.connect(&call).await?;
        let mut others = format!("{OTHERS} AND user <> {}", literal(&self.place.login));
        if LoginPrivileges::ask(&mut session, &call).await?.is_limited() {
            // The provider's own, which nobody can end.
            others += " AND host NOT REGEXP '^(localhost|127[.]0[.]0[.]1|::1)(:|$)'";
        }
        let mut last = Row::default();
        // One that logged in just before may be in no list yet; and the first look may be older than the end of writes.
        for _ in 0..2 {
            last = Self::look_alone(&mut session, &call).await?;
            if !last.flag("shut") || last.flag("events") {
                return Err(call.error(Fault::Refused, TO_DO));
            }
            // Before their sessions are counted: an application may connect for each write.
            if let Some(who) = read_only_bypass::told(&mut session, &call, &self.place.login, &last).await? {
                return Err(call.error(Fault::Refused, who));
            }
            let there = session.rows(&call, &others).await?.len();
            if there > 0 {
                return Err(call.error(Fault::Refused, format!("{there} of its clients are still connected: {TO_DO}")));
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        Ok(Position::Mariadb(parse(last.text("state"))?))
    }

    /// A restart has forgotten `read_only`.
    async fn keep_out(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("block clients on the old server", deadline);
        let (mut session, _) = self.connect_to_change(&call).await?;
        let now = session.row(&call, LOOK).await?.unwrap_or_default();
        if now.flag("closed") && (!now.flag("shut") || now.flag("events")) {
            session.run(&call, "SET GLOBAL read_only = ON").await?;
            self.keep_shut(&mut session, &call, now.flag("events")).await?;
        }
        Ok(())
    }

    async fn open(&self, permit: &dyn Permit, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("unblock the source server", deadline);
        let (mut session, _) = self.change(&call, permit).await?;
        let now = session.row(&call, LOOK).await?.unwrap_or_default();
        if !now.flag("closed") {
            return Ok(());
        }
        let events = if now.flag("had_events") { "; SET GLOBAL event_scheduler = ON" } else { "" };
        Ok(session.run(&call, &format!("{UNLOCK}{events}; {NO_MARK}")).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_account_that_the_cluster_was_given_stays_open() {
        let sql = lock_sql("it's me");
        assert!(sql.contains("User <> 'it''s me'") && sql.contains("User NOT LIKE 'regent%'"), "{sql}");
    }
}
