//! The engine's configuration.

use std::path::PathBuf;
use std::sync::Arc;

use regent_core::{EngineKind, MemberId, server_settings};

use crate::client_rules::RulesSource;
pub use crate::compat::names::config::*;
use crate::error::{EngineError, Fault};
use crate::replication_tls::ReplicationTls;
pub use crate::secret::Secret;

/// `CHANGE REPLICATION SOURCE TO` refuses a longer password (error 3056).
pub(crate) const MYSQL_PASSWORD_MAX: usize = 32;

/// The local server's paths, ports and accounts.
#[derive(Clone, Debug)]
pub struct Config {
    /// The local member. Its number is also the server id.
    pub member: MemberId,
    /// Name of the cluster, for `cluster_name` and log lines.
    pub cluster: String,
    /// The data directory, as the server sees it. `<data>.new` and `<data>.old` are its siblings.
    pub data_dir: PathBuf,
    /// The directory for sockets, the pid file and secret files, as the server sees it. Private to the member.
    pub run_dir: PathBuf,
    /// Address that the server listens on (`0.0.0.0`, `127.0.0.1`).
    pub listen: String,
    /// Port for clients and replicas.
    pub port: u16,
    /// Port reserved for the agent, on 127.0.0.1: `admin_port` (MySQL), `extra_port` (MariaDB); unused with PostgreSQL.
    pub admin_port: u16,
    /// Password of `regent`, the agent's own account (all privileges, from 127.0.0.1 and the socket only).
    pub admin_password: Secret,
    /// Password of the members' replication accounts (`regent_m1`, `regent_m2`, …).
    pub replication_password: Secret,
    /// The application's account and database, created at initialisation.
    pub application: Option<Application>,
    /// Password of the superuser (`root`, `postgres`), created at initialisation. `None` creates no such account.
    pub root_password: Option<Secret>,
    /// The host part of the `root` account (MySQL, MariaDB); `%` for any host. `root` can always use the socket.
    pub root_host: String,
    /// A database to create at initialisation if there is no [`Config::application`].
    pub database: Option<String>,
    /// More arguments of `initdb` (PostgreSQL): locale and encoding.
    pub initdb_args: Vec<String>,
    /// The directory of scripts that run once at bootstrap, as the server sees it.
    pub init_scripts: Option<PathBuf>,
    /// The size of the InnoDB buffer pool or of `shared_buffers`, MiB. Default 64.
    pub cache_mb: u64,
    /// The user's database parameters. Those that Regent manages are refused ([`server_settings`]).
    pub server_settings: Vec<(String, String)>,
    /// The user's client authentication rules (PostgreSQL). `None` admits any client with a valid password.
    pub client_rules: Option<RulesSource>,
    /// Replication TLS: the certificates with which this server and the other members' servers verify each other.
    pub wire: Arc<ReplicationTls>,
}

/// The application's account.
#[derive(Clone, Debug)]
pub struct Application {
    pub user: String,
    pub password: Secret,
    pub database: String,
    /// An account that owns the database and runs DDL. If set, the application can only read and write rows.
    pub owner: Option<ExtraAccount>,
    /// A read-only account.
    pub reader: Option<ExtraAccount>,
}

/// An account that is created in addition to the application's.
#[derive(Clone, Debug)]
pub struct ExtraAccount {
    pub user: String,
    /// Without a password, the account cannot log in until [`crate::UserAccounts::renew_password`].
    pub password: Option<Secret>,
}

impl Config {
    /// Validates the configuration for `engine`. Changes nothing.
    ///
    /// # Errors
    /// [`Fault::Refused`]: a parameter is managed by Regent or has an invalid name, or an ID or port is missing.
    pub(crate) fn check(&self, engine: EngineKind) -> Result<(), EngineError> {
        let refuse = |detail: String| Err(EngineError::new("read the configuration", Fault::Refused, detail));
        for (name, value) in &self.server_settings {
            if let Err(error) = server_settings::check_value(engine, name, value) {
                return refuse(error.to_string());
            }
            if server_settings::is_ignored(engine, name) || server_settings::is_tolerated(engine, name, value) {
                tracing::warn!(name, "Ignoring a database parameter that Regent manages");
            }
            if let Err(reason) = server_settings::check_init_sql(engine, name, value) {
                tracing::warn!("Ignoring a database parameter: {reason}");
            }
            if value.contains('\0') {
                return refuse(format!("the value of server setting '{name}' cannot be passed as a program argument"));
            }
        }
        if engine == EngineKind::Postgres {
            return Ok(());
        }
        if self.client_rules.is_some() {
            return refuse(format!(
                "client_rules are lines of PostgreSQL's pg_hba.conf; in {engine}, each account defines its own hosts and \
                 authentication"
            ));
        }
        if self.member.0 == 0 || u32::try_from(self.member.0).is_err() {
            return refuse("the member ID is used as the server id: it must be between 1 and 4294967295".to_owned());
        }
        if engine == EngineKind::Mysql && self.replication_password.reveal().chars().count() > MYSQL_PASSWORD_MAX {
            return refuse(format!(
                "the replication password is longer than the {MYSQL_PASSWORD_MAX} characters that MySQL replicas accept: \
                 shorten it on all members"
            ));
        }
        if self.admin_port == 0 || self.port == 0 || self.admin_port == self.port {
            return refuse("set database.port and database.admin_port to two different ports".to_owned());
        }
        Ok(())
    }

    /// The database that is created at bootstrap. The bootstrap scripts run in it.
    pub(crate) fn initial_database(&self) -> Option<&str> {
        self.application.as_ref().map(|application| application.database.as_str()).or(self.database.as_deref())
    }

    /// `bind-address` for MySQL and MariaDB: the client address, and loopback for the agent.
    pub(crate) fn mysql_bind_address(&self) -> String {
        bind_address(&self.listen)
    }
}

/// Name of a member's replication account; also its `application_name` (PostgreSQL) while it is in the sync set.
#[must_use]
pub fn replication_account(member: MemberId) -> String {
    format!("regent_m{}", member.0)
}

/// Adds 127.0.0.1 if necessary, because the agent probes the client port there.
pub(crate) fn bind_address(listen: &str) -> String {
    match listen {
        "" | "*" | "0.0.0.0" | "::" | "127.0.0.1" => listen.to_owned(),
        other => format!("{other},127.0.0.1"),
    }
}

/// Marker files that identify the data directory of an engine other than `own`.
pub(crate) fn other_engine_files(own: EngineKind) -> Vec<PathBuf> {
    let markers =
        [(EngineKind::Mysql, "mysql.ibd"), (EngineKind::Mariadb, "aria_log_control"), (EngineKind::Postgres, "PG_VERSION")];
    markers.into_iter().filter(|(kind, _)| *kind != own).map(|(_, file)| file.into()).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The configuration of member 2, with these database parameters.
    pub(crate) fn config(settings: &[(&str, &str)]) -> Config {
        Config {
            member: MemberId(2),
            cluster: "c".to_owned(),
            data_dir: "/data".into(),
            run_dir: "/run".into(),
            listen: "10.0.0.2".to_owned(),
            port: 5432,
            admin_port: 0,
            admin_password: Secret::new("admin"),
            replication_password: Secret::new(r"a:b\c"),
            application: None,
            root_password: None,
            root_host: "%".to_owned(),
            database: None,
            initdb_args: Vec::new(),
            init_scripts: None,
            cache_mb: 64,
            server_settings: settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            client_rules: None,
            wire: Arc::default(),
        }
    }

    /// With an overlong password the cluster would bootstrap, but no replica could ever connect.
    #[test]
    fn overlong_mysql_replication_password_is_refused() {
        let with_length = |length| Config { admin_port: 1, replication_password: Secret::new("p".repeat(length)), ..config(&[]) };
        assert!(with_length(32).check(EngineKind::Mysql).is_ok());
        assert!(with_length(33).check(EngineKind::Mysql).is_err_and(|error| error.detail.contains("shorten it on all members")));
        assert!(with_length(33).check(EngineKind::Postgres).is_ok());
    }
}
