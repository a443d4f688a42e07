//! Reads the configuration from the environment. All errors are reported in one message, because each retry costs a pod restart.

mod accounts;
mod config;
mod reader;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use accounts::Accounts;
use anyhow::Context as _;
use reader::EnvReader;
use regent_core::settings::InitialSettings;
use regent_core::{EngineKind, pod_env};
use regent_journal::watch::BackupPlan;
use regent_kube::{Pod, Repoint};
use regent_sys::fs;

use crate::config::{Backup, MoveIn, NotificationTarget, SiteConfig, default_verify_percent};

/// Ports of the agent in every pod.
const PEER_PORT: u16 = 7001;
const API_PORT: u16 = 8008;
const READ_WRITE_PORT: u16 = 6001;
const READ_ONLY_PORT: u16 = 6002;
/// MySQL and MariaDB: the port reserved for the agent.
const ADMIN_PORT: u16 = 33_062;
/// The agent's directory.
pub(super) const STATE_DIR: &str = "/var/lib/regent";

/// Set to `true` in the pod of a witness.
const WITNESS_VARIABLE: &str = "REGENT_WITNESS";

#[derive(Clone, Debug)]
pub(super) struct Environment {
    pub(super) cluster: String,
    pub(super) pod: Pod,
    /// How the primary Service is pointed at a new primary.
    pub(super) repoint: Repoint,
    /// The port in the primary Service's EndpointSlice.
    pub(super) slice_port: u16,
    pub(super) state_dir: PathBuf,
    /// The directory that the agent shares with the archiver. `None` in a pod that an older controller configured.
    exchange_dir: Option<PathBuf>,
    /// The pod's index in its StatefulSet.
    pub(super) ordinal: u64,
    pub(super) witness: bool,
    engine: EngineKind,
    data_dir: PathBuf,
    run_dir: PathBuf,
    supervisor_socket: PathBuf,
    secrets_dir: PathBuf,
    pub(super) port: u16,
    pub(super) admin_port: u16,
    subdomain: String,
    settings: InitialSettings,
    server_settings: BTreeMap<String, String>,
    accounts: Accounts,
    root_host: String,
    initdb_args: String,
    init_scripts: Option<PathBuf>,
    /// The mounted Secret that describes the source server of an online migration.
    migration_secret_dir: Option<PathBuf>,
    /// The bootstrap member's ID.
    first_member_id: u64,
    /// The mounted Secret with the user's client authentication rules.
    client_rules_dir: Option<PathBuf>,
    /// Whether the API refuses its token over plain HTTP from other machines.
    token_needs_tls: bool,
    /// The time from the pod's deletion to SIGKILL.
    grace_seconds: u64,
    /// kube-proxy's sync period.
    kube_proxy_sync_seconds: u16,
    /// See [`crate::config::Config::verify_percent`].
    verify_percent: f64,
    notifications: Vec<NotificationTarget>,
    performance_sampling: bool,
    /// The server binary's path in its container image.
    server_command: Vec<String>,
    /// The original command-line arguments of the server being adopted. Empty if `server_settings` covers all of them.
    pub(super) original_server_args: Vec<String>,
    /// See [`crate::config::Config::backup`]. Set only for the archiver.
    backup: Option<Backup>,
    sidecar_backups: Option<BackupPlan>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "`regent agent --kubernetes` cannot run in this environment: {}; the injection webhook sets all of it: label the pod \
     regent.dev/inject=enabled, and do not start the agent by hand [{}]",
    .0.join("; "),
    regent_core::Reason::ConfigInvalid.code()
)]
pub(super) struct EnvironmentError(Vec<String>);

impl Environment {
    /// `get` looks up a variable.
    pub(super) fn read(get: &dyn Fn(&str) -> Option<String>) -> Result<Self, EnvironmentError> {
        let mut reader = EnvReader { lookup: get, problems: Vec::new() };
        let pod = reader.pod();
        let engine = reader.parsed(pod_env::ENGINE, None, EngineKind::Mysql);
        let witness: bool = reader.json(WITNESS_VARIABLE);
        let port = reader.parsed(pod_env::DB_PORT, witness.then_some("0"), 0);
        let environment = Self {
            cluster: reader.required(pod_env::CLUSTER),
            ordinal: reader.ordinal(&pod.name),
            pod,
            repoint: reader.parsed(pod_env::REPOINT, Some("endpointSlice"), Repoint::default()),
            slice_port: reader.slice_port(port),
            state_dir: reader.path(pod_env::STATE_DIR, STATE_DIR),
            exchange_dir: reader.optional(pod_env::EXCHANGE_DIR).map(PathBuf::from),
            engine,
            witness,
            data_dir: if witness { PathBuf::new() } else { reader.required(pod_env::DATA_DIR).into() },
            run_dir: reader.path(pod_env::RUN_DIR, "/run/regent/db"),
            supervisor_socket: reader.path(pod_env::SUPERVISOR_SOCKET, "/run/regent/supervisor.sock"),
            secrets_dir: reader.path(pod_env::SECRET_DIR, "/etc/regent/secret"),
            port,
            admin_port: reader.parsed(pod_env::ADMIN_PORT, Some(&ADMIN_PORT.to_string()), 0),
            subdomain: reader.required(pod_env::SUBDOMAIN),
            settings: reader.json(pod_env::SETTINGS),
            server_settings: reader.json(pod_env::SERVER_SETTINGS),
            accounts: reader.accounts(engine),
            root_host: reader.optional(pod_env::ROOT_HOST).unwrap_or_else(|| "%".to_owned()),
            initdb_args: reader.optional(pod_env::INITDB_ARGS).unwrap_or_default(),
            init_scripts: reader.optional(pod_env::INIT_SCRIPTS).map(PathBuf::from),
            migration_secret_dir: reader.optional(pod_env::MOVE_IN).map(PathBuf::from),
            first_member_id: reader.parsed(pod_env::FIRST_ID, Some("1"), 1),
            client_rules_dir: reader.optional(pod_env::CLIENT_RULES).map(PathBuf::from),
            // Off by default, because an older controller neither sets this variable nor supports TLS.
            token_needs_tls: reader.parsed(pod_env::TOKEN_NEEDS_TLS, Some("false"), false),
            grace_seconds: reader.parsed(pod_env::GRACE_SECONDS, Some("30"), 30),
            kube_proxy_sync_seconds: reader.parsed(pod_env::PROXIES_SYNC_SECONDS, Some("1"), 1),
            verify_percent: reader.parsed(pod_env::VERIFY_PERCENT, Some("2"), default_verify_percent()),
            notifications: reader.json(pod_env::NOTIFICATIONS),
            performance_sampling: reader.json(pod_env::PERFORMANCE),
            server_command: reader.json(pod_env::SERVER_COMMAND),
            original_server_args: reader.json(pod_env::OLD_ARGUMENTS),
            backup: reader.json(pod_env::BACKUP),
            sidecar_backups: reader.json(BackupPlan::VARIABLE),
        };
        if reader.problems.is_empty() { Ok(environment) } else { Err(EnvironmentError(reader.problems)) }
    }

    /// The source server of an online migration, or the other site. Only the bootstrap member requires the Secret: without it,
    /// that member would create an empty database.
    ///
    /// # Errors
    /// This member bootstraps, and the Secret is missing or incomplete.
    pub(super) fn migration_source(&self, bootstraps: bool) -> anyhow::Result<Option<MoveIn>> {
        let Some(dir) = &self.migration_secret_dir else { return Ok(None) };
        let read = |name: &str| {
            let text = fs::read_to_string(dir.join(name)).map(|text| text.trim().to_owned());
            text.with_context(|| format!("the Secret named in regent.dev/move-in-secret is missing, or lacks the key `{name}`"))
        };
        let source = || {
            let site = read("api").ok().map(|addresses| SiteConfig {
                api: addresses.split_whitespace().map(str::to_owned).collect(),
                token_file: dir.join("token"),
                ca_file: Some(dir.join("agent-ca.crt")),
            });
            let (from, login) = (if site.is_some() { String::new() } else { read("from")? }, read("login")?);
            read("password")?;
            anyhow::Ok(MoveIn {
                from,
                site,
                login,
                password_file: dir.join("password"),
                ca_file: Some(dir.join("ca.crt")).filter(|file| file.exists()),
                closed_by_hand: read("closed-by-hand").is_ok_and(|text| text == "true"),
                logical: read("logical").is_ok_and(|text| text == "true"),
            })
        };
        match source() {
            Ok(source) => Ok(Some(source)),
            Err(error) if bootstraps => Err(error),
            Err(error) => {
                tracing::info!("Not connecting to the source server, which is expected after the cutover: {error:#}");
                Ok(None)
            }
        }
    }

    pub(super) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Adapts the paths for a container other than the agent's. That container gets its own directory for the supervisor socket.
    ///
    /// The container may mount the exchange directory (shared with the archiver) at the path of the agent's directory. In that
    /// case `exchange_dir` is cleared. It is kept if the two directories are mounted at separate paths.
    pub(super) fn for_sidecar(mut self) -> std::io::Result<Self> {
        self.exchange_dir = self.exchange_dir.take().filter(|dir| !dir.starts_with(&self.state_dir));
        let dir = self.supervisor_socket.with_file_name("beside");
        fs::create_dir_all(&dir)?;
        self.supervisor_socket = dir.join("supervisor.sock");
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID_ENV: [(&str, &str); 9] = [
        ("REGENT_CLUSTER", "db"),
        ("REGENT_ENGINE", "postgres"),
        ("REGENT_DATA_DIR", "/var/lib/postgresql/data/regent/data"),
        ("REGENT_DB_PORT", "5432"),
        ("REGENT_SUBDOMAIN", "db-nodes"),
        ("POD_NAME", "db-2"),
        ("POD_NAMESPACE", "shop"),
        ("POD_IP", "10.1.2.3"),
        ("POD_UID", "6d0b"),
    ];

    /// Reads the valid environment with `changes`. An empty value unsets the variable.
    pub(super) fn read(changes: &[(&str, &str)]) -> Result<Environment, EnvironmentError> {
        let mut all: BTreeMap<&str, &str> = VALID_ENV.into_iter().collect();
        all.extend(changes.iter().copied());
        Environment::read(&|name| all.get(name).filter(|value| !value.is_empty()).map(|value| (*value).to_owned()))
    }

    fn read_error(changes: &[(&str, &str)]) -> String {
        read(changes).expect_err("refused").to_string()
    }

    #[test]
    fn all_missing_variables_are_reported_at_once_with_the_remedy() {
        let message = read_error(&VALID_ENV.map(|(name, _)| (name, "")));
        for (name, _) in VALID_ENV {
            assert!(message.contains(&format!("{name} is not set")), "{name}: {message}");
        }
        assert!(message.contains("regent.dev/inject=enabled"), "{message}");
    }

    #[test]
    fn invalid_value_is_reported_with_what_is_expected() {
        for (name, value, expected) in [
            ("REGENT_ENGINE", "oracle", "mysql, mariadb or postgres"),
            ("REGENT_DB_PORT", "70000", "'70000'"),
            ("REGENT_SLICE_PORT", "both", "database or router"),
            ("REGENT_VERIFY_PERCENT", "two", "invalid float"),
            ("REGENT_REPOINT", "label", "endpointSlice"),
            ("REGENT_SETTINGS", "{\"lease\": 3}", "lease"),
            ("POD_IP", "db-2", "not an IP address"),
            ("POD_NAME", "db-abcde", "StatefulSet"),
        ] {
            let message = read_error(&[(name, value)]);
            assert!(message.contains(name) && message.contains(expected), "{message}");
        }
    }

    #[test]
    fn bootstrap_fails_while_the_migration_secret_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let environment = read(&[("REGENT_MOVE_IN", dir.path().to_str().unwrap()), ("REGENT_FIRST_ID", "101")]).unwrap();
        assert!(environment.migration_source(true).unwrap_err().to_string().contains("`from`"));
        assert!(environment.migration_source(false).unwrap().is_none(), "the Secret is not required after bootstrap");
        for (name, text) in [("from", "old:3306\n"), ("login", "mover"), ("password", "x")] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let source = environment.migration_source(true).unwrap().unwrap();
        assert_eq!((&*source.from, source.ca_file, source.closed_by_hand), ("old:3306", None, false));
        assert_eq!(environment.first_member_id, 101);
    }

    #[test]
    fn endpoint_slice_targets_the_database_port_unless_the_router_is_requested() {
        let port = |value| read(&[("REGENT_SLICE_PORT", value)]).unwrap().slice_port;
        assert_eq!((port(""), port("database"), port("router")), (5432, 5432, 6001));
    }
}
