//! The engine's configuration.

use std::path::PathBuf;
use std::sync::Arc;

use regent_core::{EngineKind, MemberId, server_settings};

use crate::client_rules::RulesSource;
use crate::error::{EngineError, Fault};
use crate::replication_tls::ReplicationTls;
pub use crate::secret::Secret;

/// `CHANGE REPLICATION SOURCE TO` refuses a longer one (error 3056).
pub(crate) const MYSQL_PASSWORD_MAX: usize = 32;

/// The local server's place and accounts.
#[derive(Clone, Debug)]
pub struct Config {
    /// The local member. Its number is also the server id.
    pub member: MemberId,
    /// Name of the cluster, for `cluster_name` and log lines.
    pub cluster: String,
    /// The data directory, as the server sees it. `<data>.new` and `<data>.old` lie beside it.
    pub data_dir: PathBuf,
    /// Short-lived files: sockets, pid and secret files; as the server sees it. Private to the member.
    pub run_dir: PathBuf,
    /// Address that the server listens on (`0.0.0.0`, `127.0.0.1`).
    pub listen: String,
    /// Port for clients and replicas.
    pub port: u16,
    /// Port for the agent alone, on 127.0.0.1: `admin_port` (MySQL), `extra_port` (MariaDB); unused with PostgreSQL.
    pub admin_port: u16,
    /// Password of `regent`, the agent's own account (all rights, from 127.0.0.1 and the socket only).
    pub admin_password: Secret,
    /// Password of the members' replication accounts (`regent_m1`, `regent_m2`, …).
    pub replication_password: Secret,
    /// The application's account and database, created at initialisation.
    pub application: Option<Application>,
    /// Password of the superuser that people use (`root`, `postgres`), created at initialisation; none: there is no such account.
    pub root_password: Option<Secret>,
    /// From where `root` may come (MySQL, MariaDB), beside the socket: a host as in an account's name, `%` for everywhere.
    pub root_host: String,
    /// A database that is made at initialisation where there is no [`Config::application`].
    pub database: Option<String>,
    /// More arguments of `initdb` (PostgreSQL): locale and encoding.
    pub initdb_args: Vec<String>,
    /// A folder of scripts that are run once, when the first database is initialised; as the server sees it.
    pub init_scripts: Option<PathBuf>,
    /// Memory for the server's main cache, MiB. Default 64.
    pub cache_mb: u64,
    /// Settings of the user's; those that are Regent's own are refused ([`server_settings`]).
    pub server_settings: Vec<(String, String)>,
    /// People's own rules for clients (PostgreSQL); `None`: whoever has a password gets in.
    pub client_rules: Option<RulesSource>,
    /// Who the server is to those of other members, and they to it.
    pub wire: Arc<ReplicationTls>,
}

/// The application's account.
#[derive(Clone, Debug)]
pub struct Application {
    /// Account name.
    pub user: String,
    /// Its password.
    pub password: Secret,
    /// Its database.
    pub database: String,
    /// An account that owns the database and changes its definitions; the application reads and writes rows then.
    pub owner: Option<Other>,
    /// One that only reads.
    pub reader: Option<Other>,
}

/// An account that is made beside the application's.
#[derive(Clone, Debug)]
pub struct Other {
    /// Its name.
    pub user: String,
    /// Its password; without one nobody gets in before [`crate::UserAccounts::renew_password`].
    pub password: Option<Secret>,
}

// === impl Config ===

impl Config {
    /// Whether an engine of this kind can be run so. Nothing is touched.
    ///
    /// # Errors
    /// [`Fault::Refused`]: a server setting is Regent's own or no name, or a number is missing.
    pub(crate) fn check(&self, engine: EngineKind) -> Result<(), EngineError> {
        let refuse = |detail: String| Err(EngineError::new("read the configuration", Fault::Refused, detail));
        for (name, value) in &self.server_settings {
            if let Err(bad) = server_settings::check_value(engine, name, value) {
                return refuse(bad.to_string());
            }
            if server_settings::is_without_effect(engine, name) || server_settings::is_tolerated(engine, name, value) {
                tracing::warn!(name, "Ignoring a database parameter that Regent manages");
            }
            if let Err(runs) = server_settings::check_run(engine, name, value) {
                tracing::warn!("Ignoring a database parameter: {runs}");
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

    /// The database of the first start, in which its scripts run.
    pub(crate) fn first_database(&self) -> Option<&str> {
        self.application.as_ref().map(|application| application.database.as_str()).or(self.database.as_deref())
    }

    /// `bind-address` of the MySQL family: where clients come, and where the agent comes.
    pub(crate) fn family_bind_address(&self) -> String {
        bind_address(&self.listen)
    }
}

/// Name of a member's replication account; also its `application_name` (PostgreSQL) while it is in the sync set.
#[must_use]
pub fn replication_account(member: MemberId) -> String {
    format!("regent_m{}", member.0)
}

/// The probe of the clients' port comes from 127.0.0.1, whatever the address for clients is.
pub(crate) fn bind_address(listen: &str) -> String {
    match listen {
        "" | "*" | "0.0.0.0" | "::" | "127.0.0.1" => listen.to_owned(),
        other => format!("{other},127.0.0.1"),
    }
}

/// Files by which the data directory of another engine than `own` is known.
pub(crate) fn foreign_files(own: EngineKind) -> Vec<PathBuf> {
    let marks =
        [(EngineKind::Mysql, "mysql.ibd"), (EngineKind::Mariadb, "aria_log_control"), (EngineKind::Postgres, "PG_VERSION")];
    marks.into_iter().filter(|(kind, _)| *kind != own).map(|(_, file)| file.into()).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Member 2 with these settings of the user's.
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

    /// It would found a cluster, and no replica could ever follow.
    #[test]
    fn a_replication_password_that_mysqls_replicas_do_not_take_is_refused_at_once() {
        let with = |length| Config { admin_port: 1, replication_password: Secret::new("p".repeat(length)), ..config(&[]) };
        assert!(with(32).check(EngineKind::Mysql).is_ok());
        assert!(with(33).check(EngineKind::Mysql).is_err_and(|error| error.detail.contains("shorten it on all members")));
        assert!(with(33).check(EngineKind::Postgres).is_ok());
    }
}
