//! The account for consistency checks and cache warming on MySQL and MariaDB. It has only `SELECT`, so it
//! cannot call a stored function.

use std::sync::{Arc, Mutex, PoisonError};

use regent_core::EngineKind;

use super::{ACCOUNT, missing_account_error};
use crate::config::Secret;
use crate::error::EngineError;
use crate::mysql_family::session::{Call, PersistentConnection, Target};
use crate::user_accounts::native_hash;

/// `ER_ACCESS_DENIED_ERROR` and `ER_SPECIFIC_ACCESS_DENIED_ERROR`.
const LOGIN_REFUSED: [u16; 2] = [1045, 1227];

/// Whether enough replicas are connected to acknowledge a commit. An account change blocks logins until it is acknowledged, so a
/// missing replica could never connect.
const MYSQL_CAN_COMMIT: &str = "SELECT NOT @@GLOBAL.read_only AND (NOT @@GLOBAL.rpl_semi_sync_source_enabled \
    OR VARIABLE_VALUE + 0 >= @@GLOBAL.rpl_semi_sync_source_wait_for_replica_count) AS can \
    FROM performance_schema.global_status WHERE VARIABLE_NAME = 'Rpl_semi_sync_source_clients'";

pub(crate) struct CheckAccount {
    kind: EngineKind,
    pub(super) admin: Target,
    session_setup_sql: String,
    cached_connection: Mutex<Option<Arc<PersistentConnection>>>,
}

impl CheckAccount {
    /// `setup` runs in each session of the account.
    pub(crate) fn new(kind: EngineKind, admin: Target, setup: String) -> Self {
        Self { kind, admin, session_setup_sql: setup, cached_connection: Mutex::default() }
    }

    pub(super) fn disconnect(&self) {
        *self.cached_connection.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Returns the account's cached connection, or opens a new one. Creates the account if its login is refused.
    pub(crate) async fn connection(&self, call: &Call) -> Result<Arc<PersistentConnection>, EngineError> {
        let cached = self.cached_connection.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(cached) = cached
            && cached.lock(call).await.is_ok()
        {
            return Ok(cached);
        }
        // The account shares the admin password. During a rotation, the admin login also finds out which password is current.
        let mut admin = self.admin.connect(call).await?;
        let password = Secret::new(self.admin.password().reveal());
        let target = self.admin.for_user(ACCOUNT, &password).with_setup(&self.session_setup_sql);
        let connection = Arc::new(PersistentConnection::new(target.with_setup("SET SESSION TRANSACTION READ ONLY")));
        // Look the account up: an unknown account gets a random authentication method, so the login error does not show that it
        // is missing.
        let find = format!("SELECT 1 FROM mysql.user WHERE user = '{ACCOUNT}' AND host = '127.0.0.1'");
        let is_missing = admin.row(call, &find).await?.is_none();
        match connection.lock(call).await.map(drop) {
            Err(refused) if is_missing || LOGIN_REFUSED.contains(&refused.number) => {
                let create = match self.kind {
                    EngineKind::Mariadb => mariadb_create_sql(&password),
                    _ if admin.row(call, MYSQL_CAN_COMMIT).await?.is_some_and(|row| row.flag("can")) => {
                        crate::mysql::check_account_sql(&password).join("; ")
                    }
                    _ => return Err(missing_account_error(&refused.error)),
                };
                tracing::info!(account = ACCOUNT, "Creating the account for consistency checks");
                admin.run(call, &create).await?;
            }
            other => other?,
        }
        *self.cached_connection.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&connection));
        Ok(connection)
    }
}

/// The SQL that creates the account on MariaDB. Each member runs it locally, outside the binlog. Writing the row directly avoids
/// password policies. Access bit 1 is `SELECT`.
fn mariadb_create_sql(password: &Secret) -> String {
    format!(
        "SET SESSION sql_log_bin = 0; REPLACE INTO mysql.global_priv (Host, User, Priv) VALUES ('127.0.0.1', '{ACCOUNT}', \
         JSON_OBJECT('access', 1, 'password_lifetime', 0, 'plugin', 'mysql_native_password', 'authentication_string', '{}')); \
         FLUSH PRIVILEGES",
        native_hash(password.reveal())
    )
}
