//! The `database` and `supervisor` sections of the configuration file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use regent_core::MemberId;
use regent_core::server_settings::canonical_name;
use regent_engine::Config as EngineConfig;
use regent_engine::client_rules::{RulesSource, TextSource};
use regent_engine::config::{Application, ExtraAccount};
use regent_engine::postgres::InitdbArgs;
use serde::Deserialize;

use super::Config;
use super::passwords::{read_secret, read_user_password};

/// What temporary servers may do outside their own directories, for example to reach encryption keys.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct SandboxExceptions {
    /// List of additional directories that temporary servers may write to. Default: none.
    pub writable: Vec<PathBuf>,
    /// Allow temporary servers to open network connections. Default: `false`.
    pub(crate) network: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Database {
    /// Data directory as the server sees it, at least two levels below `/`. Regent creates `<dir>.new` and `<dir>.old` next to
    /// it, so its parent must belong to this member alone. Required.
    pub data_dir: PathBuf,
    /// Directory for sockets, PID files and short-lived secrets, preferably on tmpfs. Required.
    pub run_dir: PathBuf,
    /// The server's port. Required.
    pub port: u16,
    /// Exceptions to the sandbox of [temporary servers](../backup/backups.md), for example to reach encryption keys. Default:
    /// none.
    #[serde(default)]
    pub(crate) sandbox: SandboxExceptions,
    /// Port for the agent's reserved connections: MySQL's `admin_port` or MariaDB's `extra_port`. Must differ from `port`.
    /// PostgreSQL does not use it. Required for MySQL and MariaDB.
    #[serde(default)]
    pub(crate) admin_port: u16,
    /// Address that the server listens on. With MySQL and PostgreSQL, Regent adds 127.0.0.1 for the agent. Default:
    /// `listen.host`.
    #[serde(default)]
    pub listen: Option<String>,
    /// Password of the agent's account, `regent`, on the first line. Further lines are
    /// [former passwords](../security/rotation.md), tried if the first is rejected. Must be the same on all members. Required.
    pub admin_password_file: PathBuf,
    /// Password of the `regent_m<id>` accounts. MySQL also uses it for `regent_clone` and allows at most 32 characters. Must be
    /// the same on all members. Required.
    pub replication_password_file: PathBuf,
    /// The application's account and database, created at bootstrap. Default: none.
    #[serde(default)]
    pub application: Option<ApplicationConfig>,
    /// Password of an administrator account created at bootstrap. PostgreSQL's `postgres` has all privileges. MySQL's and
    /// MariaDB's `root` lacks those that bypass fencing (`read_only`, `offline_mode`, binlog and replication control, `SUPER`).
    /// Default: no such account.
    #[serde(default)]
    pub root_password_file: Option<PathBuf>,
    /// MySQL and MariaDB: host pattern from which `root` may connect, in addition to the socket. `%` allows any host. `localhost`
    /// is [safer](../security/threat-model.md). Default: `%`.
    #[serde(default = "default_root_host")]
    pub root_host: String,
    /// Database to create at bootstrap if `application` is not set. Default: none.
    #[serde(default)]
    pub name: Option<String>,
    /// PostgreSQL: locale and encoding options for `initdb`, such as `--locale=de_DE.UTF-8`. The locale must be installed. Other
    /// options are rejected. Default: `--locale=C.UTF-8 --encoding=UTF8`.
    #[serde(default)]
    pub(crate) initdb_args: String,
    /// Directory of scripts to run once at [bootstrap](../start/bootstrap.md), as the server sees it. Default: none.
    #[serde(default)]
    pub(crate) init_scripts: Option<PathBuf>,
    /// Size of the InnoDB buffer pool or PostgreSQL's shared buffers, in MiB. `innodb_buffer_pool_size` or `shared_buffers` in
    /// `server_settings` overrides it. Default: `64`.
    #[serde(default = "default_cache_mb")]
    pub cache_mb: u64,
    /// [Database parameters](../operate/database-parameters.md) as `name: value`. Parameters that Regent manages for high
    /// availability are rejected. Default: none.
    #[serde(default)]
    pub server_settings: BTreeMap<String, String>,
    /// File of further database parameters (`name: "value"`), the same on all members. [`regent adopt`](../migrate/in-place.md)
    /// writes it. `server_settings` overrides it. Default: none.
    #[serde(default)]
    pub server_settings_file: Option<PathBuf>,
    /// PostgreSQL: `pg_hba.conf` lines for [client authentication](../security/authentication.md), read when the agent starts.
    /// Must be the same on all members. Default: any client with a valid password may connect.
    #[serde(default)]
    pub client_rules: Option<String>,
    /// A file to use instead of `client_rules`. The agent reloads it without a restart. Default: none.
    #[serde(default)]
    pub client_rules_file: Option<PathBuf>,
    /// PostgreSQL: `pg_ident.conf` lines, read when the agent starts. Needs client rules. Must be the same on all members.
    /// Default: none.
    #[serde(default)]
    pub client_maps: Option<String>,
    /// A file to use instead of `client_maps`. The agent reloads it without a restart. Default: none.
    #[serde(default)]
    pub client_maps_file: Option<PathBuf>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApplicationConfig {
    /// Account name. With MariaDB it must not start with `regent`. Required.
    pub user: String,
    /// File with the account's password. Required.
    pub password_file: PathBuf,
    /// Name of the application's database. Required.
    pub database: String,
    /// A separate account that owns the database and runs DDL. The application then only reads and writes rows. Applies only when
    /// the database is created. Default: none.
    #[serde(default)]
    pub owner: Option<OtherConfig>,
    /// A read-only account. Applies only when the database is created. Default: none.
    #[serde(default)]
    pub reader: Option<OtherConfig>,
}

/// An additional account for the application's database: its owner or its reader.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OtherConfig {
    /// Account name. Required.
    pub user: String,
    /// File with the account's password. Without it, set the first password with `regentctl passwords change`. Default: none.
    #[serde(default)]
    pub password_file: Option<PathBuf>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Supervisor {
    /// Unix socket between the agent and the supervisor, in a directory that [only root can change](../security/systemd.md).
    /// Required.
    pub socket: PathBuf,
    /// The server binary and its first arguments, as a list. Backups and restores also start it. Required for `regent run`.
    #[serde(default)]
    pub command: Vec<String>,
    /// The server's user, as a name or `uid[:gid]`. `regent run`, backups and restores use it. Default: the supervisor's user.
    #[serde(default)]
    pub user: Option<String>,
    /// The server's root directory (chroot). `regent run`, backups and restores use it. Default: none.
    #[serde(default)]
    pub root: Option<PathBuf>,
}

fn default_root_host() -> String {
    "%".to_owned()
}

fn default_cache_mb() -> u64 {
    64
}

impl Database {
    #[must_use]
    pub fn initdb_args(&self) -> &str {
        &self.initdb_args
    }

    /// The source of the user's client authentication rules.
    pub fn rules_source(&self) -> Result<Option<RulesSource>, String> {
        let source = |name: &str, text: &Option<String>, file: &Option<PathBuf>| match (text, file) {
            (Some(_), Some(_)) => Err(format!("database: give {name} or {name}_file, not both")),
            (Some(text), None) => Ok(Some(TextSource::Text(text.clone()))),
            (None, file) => Ok(file.clone().map(TextSource::File)),
        };
        let rules = source("client_rules", &self.client_rules, &self.client_rules_file)?;
        let maps = source("client_maps", &self.client_maps, &self.client_maps_file)?;
        if rules.is_none() && maps.is_some() {
            return Err("database.client_maps: requires client_rules that use the maps".to_owned());
        }
        Ok(rules.map(|rules| RulesSource { rules, maps }))
    }
}

impl OtherConfig {
    fn read(&self) -> Result<ExtraAccount, String> {
        let password = self.password_file.as_deref().map(read_user_password).transpose()?;
        Ok(ExtraAccount { user: self.user.clone(), password })
    }
}

impl Config {
    /// The server's port and admin port; 0 where there is none.
    pub fn server_ports(&self) -> [u16; 2] {
        self.database.as_ref().map_or([0, 0], |database| [database.port, database.admin_port])
    }

    /// Merges `server_settings_file` into `server_settings`, which takes precedence.
    pub fn merge_settings_file(&mut self) -> Result<(), String> {
        let Some(database) = &mut self.database else { return Ok(()) };
        let Some(file) = &database.server_settings_file else { return Ok(()) };
        let invalid = |reason: String| format!("database.server_settings_file: {}: {reason}", file.display());
        let text = std::fs::read_to_string(file).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => invalid(format!("{error}; copy it from the member whose data were adopted")),
            _ => invalid(error.to_string()),
        })?;
        let from_file: BTreeMap<String, String> = serde_saphyr::from_str(&text).map_err(|error| invalid(error.to_string()))?;
        let inline_names: BTreeSet<String> = database.server_settings.keys().map(|name| canonical_name(name)).collect();
        database.server_settings.extend(from_file.into_iter().filter(|(name, _)| !inline_names.contains(&canonical_name(name))));
        Ok(())
    }

    /// Builds the database engine's configuration, which reads the password files. Returns `None` for a member without a
    /// database.
    pub fn engine_config(&self, id: MemberId) -> Result<Option<EngineConfig>, String> {
        let Some(database) = &self.database else { return Ok(None) };
        let application = match &database.application {
            Some(application) => Some(Application {
                user: application.user.clone(),
                password: read_user_password(&application.password_file)?,
                database: application.database.clone(),
                owner: application.owner.as_ref().map(OtherConfig::read).transpose()?,
                reader: application.reader.as_ref().map(OtherConfig::read).transpose()?,
            }),
            None => None,
        };
        let initdb = InitdbArgs::read(&database.initdb_args);
        if let Some(option) = initdb.refused.first() {
            return Err(format!("database.initdb_args: {option} is not allowed: only locale and encoding options are"));
        }
        Ok(Some(EngineConfig {
            member: id,
            cluster: self.cluster.clone(),
            data_dir: database.data_dir.clone(),
            run_dir: database.run_dir.clone(),
            listen: database.listen.clone().unwrap_or_else(|| self.listen.host.to_string()),
            port: database.port,
            admin_port: database.admin_port,
            admin_password: read_secret(&database.admin_password_file)?,
            replication_password: read_secret(&database.replication_password_file)?,
            application,
            root_password: database.root_password_file.as_deref().map(read_user_password).transpose()?,
            root_host: database.root_host.clone(),
            database: database.name.clone(),
            initdb_args: initdb.good,
            init_scripts: database.init_scripts.clone(),
            cache_mb: database.cache_mb,
            server_settings: database.server_settings.clone().into_iter().collect(),
            client_rules: database.rules_source()?,
            wire: std::sync::Arc::default(),
        }))
    }
}
