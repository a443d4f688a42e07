//! The database server, its accounts and its own settings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use regent_core::MemberId;
use regent_core::server_settings::plain_name;
use regent_engine::Config as EngineConfig;
use regent_engine::client_rules::{Place, RulesSource};
use regent_engine::config::{Application, Other};
use regent_engine::postgres::InitdbArgs;
use serde::Deserialize;

use super::Config;
use super::passwords::{read_given, read_secret};

/// What temporary servers may do outside their own directories, for example to reach encryption keys.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct SandboxExceptions {
    pub writable: Vec<PathBuf>,
    pub(crate) network: bool,
}

/// The database server.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Database {
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
    pub port: u16,
    #[serde(default)]
    pub(crate) sandbox: SandboxExceptions,
    #[serde(default)]
    pub(crate) admin_port: u16,
    /// Where the server listens; the agent's host if not given.
    #[serde(default)]
    pub listen: Option<String>,
    pub admin_password_file: PathBuf,
    pub replication_password_file: PathBuf,
    #[serde(default)]
    pub application: Option<ApplicationConfig>,
    /// Of the superuser that people use; made when the first database is initialised.
    #[serde(default)]
    pub root_password_file: Option<PathBuf>,
    /// Where that superuser may come from (MySQL, MariaDB), beside the socket.
    #[serde(default = "everywhere")]
    pub root_host: String,
    /// A database that is made with the first one, where there is no application's account.
    #[serde(default)]
    pub name: Option<String>,
    /// Locale and encoding (PostgreSQL), as `initdb` takes them.
    #[serde(default)]
    pub(crate) initdb_args: String,
    /// Folder of scripts that are run when the first database is initialised; as the server sees it.
    #[serde(default)]
    pub(crate) init_scripts: Option<PathBuf>,
    #[serde(default = "default_cache")]
    pub cache_mb: u64,
    /// Settings of the server itself; those that HA needs are refused.
    #[serde(default)]
    pub server_settings: BTreeMap<String, String>,
    /// A file with more of them, the same on all members: `regent adopt` writes it. What stands above wins.
    #[serde(default)]
    pub server_settings_file: Option<PathBuf>,
    /// People's own rules for clients, the same on all members (PostgreSQL): lines of `pg_hba.conf`, here or in a file.
    #[serde(default)]
    pub client_rules: Option<String>,
    /// Read again while everything runs.
    #[serde(default)]
    pub client_rules_file: Option<PathBuf>,
    /// The names that these rules' systems know people by: lines of `pg_ident.conf`.
    #[serde(default)]
    pub client_maps: Option<String>,
    /// The same in a file.
    #[serde(default)]
    pub client_maps_file: Option<PathBuf>,
}

/// The application's account.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApplicationConfig {
    pub user: String,
    pub password_file: PathBuf,
    pub database: String,
    /// An account that owns the database: the application reads and writes rows then, and changes no definitions.
    #[serde(default)]
    pub owner: Option<OtherConfig>,
    /// An account that only reads.
    #[serde(default)]
    pub reader: Option<OtherConfig>,
}

/// An account beside the application's.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OtherConfig {
    pub user: String,
    /// Without one it gets its first password by `regentctl passwords change`.
    #[serde(default)]
    pub password_file: Option<PathBuf>,
}

/// The supervisor.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Supervisor {
    pub socket: PathBuf,
    /// Program and arguments of the server; `regent run` only.
    #[serde(default)]
    pub command: Vec<String>,
    /// The server's user; `regent run` only.
    #[serde(default)]
    pub user: Option<String>,
    /// Root file system of the server; `regent run` only.
    #[serde(default)]
    pub root: Option<PathBuf>,
}

fn everywhere() -> String {
    "%".to_owned()
}

fn default_cache() -> u64 {
    64
}

// === impl Database ===

impl Database {
    /// Where people's own rules for clients stand.
    pub fn rules_source(&self) -> Result<Option<RulesSource>, String> {
        let one = |name: &str, text: &Option<String>, file: &Option<PathBuf>| match (text, file) {
            (Some(_), Some(_)) => Err(format!("database: give {name} or {name}_file, not both")),
            (Some(text), None) => Ok(Some(Place::Text(text.clone()))),
            (None, file) => Ok(file.clone().map(Place::File)),
        };
        let rules = one("client_rules", &self.client_rules, &self.client_rules_file)?;
        let maps = one("client_maps", &self.client_maps, &self.client_maps_file)?;
        if rules.is_none() && maps.is_some() {
            return Err("database.client_maps: only lines of client_rules use them: give these too".to_owned());
        }
        Ok(rules.map(|rules| RulesSource { rules, maps }))
    }
}

// === impl OtherConfig ===

impl OtherConfig {
    fn read(&self) -> Result<Other, String> {
        let password = self.password_file.as_deref().map(read_given).transpose()?;
        Ok(Other { user: self.user.clone(), password })
    }
}

// === impl Config ===

impl Config {
    /// The server's port and admin port; 0 where there is none.
    pub fn server_ports(&self) -> [u16; 2] {
        self.database.as_ref().map_or([0, 0], |database| [database.port, database.admin_port])
    }

    /// Adds what stands in the file of server settings.
    pub fn take_server_settings(&mut self) -> Result<(), String> {
        let Some(database) = &mut self.database else { return Ok(()) };
        let Some(file) = &database.server_settings_file else { return Ok(()) };
        let wrong = |why: String| {
            format!("database.server_settings_file: {}: {why}; copy it from the member whose data were adopted", file.display())
        };
        let text = std::fs::read_to_string(file).map_err(|error| wrong(error.to_string()))?;
        let more: BTreeMap<String, String> = serde_saphyr::from_str(&text).map_err(|error| wrong(error.to_string()))?;
        let given: BTreeSet<String> = database.server_settings.keys().map(|name| plain_name(name)).collect();
        database.server_settings.extend(more.into_iter().filter(|(name, _)| !given.contains(&plain_name(name))));
        Ok(())
    }

    /// What the engine is told; reads the password files.
    pub fn engine_config(&self, id: MemberId) -> Result<Option<EngineConfig>, String> {
        let Some(database) = &self.database else { return Ok(None) };
        let application = match &database.application {
            Some(application) => Some(Application {
                user: application.user.clone(),
                password: read_given(&application.password_file)?,
                database: application.database.clone(),
                owner: application.owner.as_ref().map(OtherConfig::read).transpose()?,
                reader: application.reader.as_ref().map(OtherConfig::read).transpose()?,
            }),
            None => None,
        };
        let initdb = InitdbArgs::read(&database.initdb_args);
        if let Some(option) = initdb.refused.first() {
            return Err(format!("database.initdb_args: {option} is not yours to say: only locale and encoding are"));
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
            root_password: database.root_password_file.as_deref().map(read_given).transpose()?,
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
