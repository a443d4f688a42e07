//! Password rotation for Regent's accounts. The old passwords stay valid too, so replicas neither disconnect nor fail to connect.

use std::time::Duration;

use async_trait::async_trait;

use super::accounts::own_login;
use super::{AGENT, Mysql};
use crate::config::{Secret, replication_account};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Target, literal};
use crate::passwords::{self, Passwords};

/// The agent's, the members', and the one that copies are taken by.
const OURS: &str = "SELECT user AS name, host, user IN ('regent', 'regent_check') AS agent \
    FROM mysql.user WHERE user REGEXP '^regent(_check|_clone|_m[0-9]+)?$'";
/// Those that have an old password beside the present one.
const TWOFOLD: &str = " AND JSON_CONTAINS_PATH(COALESCE(user_attributes, '{}'), 'one', '$.additional_password')";

#[async_trait]
impl Passwords for Mysql {
    fn own(&self) -> [&Secret; 2] {
        passwords::own(&self.config)
    }

    async fn change(&self, to: [&str; 2], deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("change the passwords", deadline);
        // To say it twice would make the new one the old one.
        if self.takes(to[0], deadline).await? && self.lets_members_in(to[1], &call).await? {
            return Ok(());
        }
        let [agent, member] = to.map(|password| own_login(&Secret::new(password)));
        self.alter(OURS, &call, |is_agent| format!("{} RETAIN CURRENT PASSWORD", if is_agent { &agent } else { &member })).await
    }

    async fn takes(&self, admin: &str, deadline: Duration) -> Result<bool, EngineError> {
        let call = Call::new("test the new password", deadline);
        match Target::new("127.0.0.1", self.config.admin_port, AGENT, &Secret::new(admin)).connect(&call).await {
            Ok(_) => Ok(true),
            Err(refused) if refused.error.fault == Fault::Denied => Ok(false),
            Err(failed) => Err(failed.into()),
        }
    }

    fn keeps_old(&self) -> bool {
        true
    }

    async fn forget(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("discard the old passwords", deadline);
        self.alter(&format!("{OURS}{TWOFOLD}"), &call, |_| "DISCARD OLD PASSWORD".to_owned()).await
    }
}

/// The password was right, and the account is locked.
const LOCKED: u16 = 3118;

impl Mysql {
    /// Whether the members' accounts have this password.
    async fn lets_members_in(&self, password: &str, call: &Call) -> Result<bool, EngineError> {
        let account = replication_account(self.config.member);
        match Target::new("127.0.0.1", self.config.port, &account, &Secret::new(password)).connect(call).await {
            Ok(_) => Ok(true),
            Err(refused) if refused.number == LOCKED => Ok(true),
            Err(refused) if refused.error.fault == Fault::Denied => Ok(false),
            Err(failed) => Err(failed.into()),
        }
    }

    /// Alters all accounts that `which` names, in one statement: all of them or none. It is history, and so comes to the replicas; an
    /// account that one of them lacks is no error there.
    async fn alter(&self, which: &str, call: &Call, how: impl Fn(bool) -> String + Send + Sync) -> Result<(), EngineError> {
        let accounts = self.unlogged.lock(call).await?.rows(call, which).await?;
        if accounts.is_empty() {
            return Ok(());
        }
        let each = accounts
            .iter()
            .map(|row| format!("{}@{} {}", literal(row.text("name")), literal(row.text("host")), how(row.flag("agent"))));
        let sql = format!("ALTER USER IF EXISTS {}", each.collect::<Vec<_>>().join(", "));
        Ok(self.marker.lock(call).await?.run(call, &sql).await?)
    }
}
