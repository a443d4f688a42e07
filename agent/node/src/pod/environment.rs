//! Reads the configuration from the environment. All errors are reported in one message, because each retry costs a pod restart.

mod accounts;
mod config;
mod reader;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use accounts::Accounts;
use anyhow::Context as _;
use reader::Reader;
use regent_core::settings::FirstSettings;
use regent_core::{EngineKind, pod_env};
use regent_journal::watch::BackupPlan;
use regent_kube::{Pod, Repoint};
use regent_sys::fs;

use crate::config::{Backup, MoveIn, NotificationTarget, default_verify_percent};

/// Ports of the agent in every pod.
const PEER_PORT: u16 = 7001;
const API_PORT: u16 = 8008;
const READ_WRITE_PORT: u16 = 6001;
const READ_ONLY_PORT: u16 = 6002;
/// Port of the MySQL family for the agent alone.
const ADMIN_PORT: u16 = 33_062;
/// The agent's directory.
pub(super) const STATE_DIR: &str = "/var/lib/regent";

/// Set to `true` in the pod of a witness.
const WITNESS: &str = "REGENT_WITNESS";

/// What the environment says.
#[derive(Clone, Debug)]
pub(super) struct Environment {
    pub(super) cluster: String,
    pub(super) pod: Pod,
    pub(super) repoint: Repoint,
    /// The port that clients are led to.
    pub(super) slice_port: u16,
    pub(super) state_dir: PathBuf,
    /// See [`crate::state::exchange`]. A pod of an older controller has none.
    exchange: Option<PathBuf>,
    /// The pod's place in its StatefulSet.
    pub(super) ordinal: u64,
    pub(super) witness: bool,
    engine: EngineKind,
    data_dir: PathBuf,
    run_dir: PathBuf,
    socket: PathBuf,
    secrets: PathBuf,
    pub(super) port: u16,
    pub(super) admin_port: u16,
    subdomain: String,
    settings: FirstSettings,
    server_settings: BTreeMap<String, String>,
    accounts: Accounts,
    root_host: String,
    initdb_args: String,
    init_scripts: Option<PathBuf>,
    /// Folder with the server outside that the cluster follows first: keys of a Secret.
    move_in: Option<PathBuf>,
    /// Of the member that founds.
    first_id: u64,
    /// Folder with people's own rules for clients: keys of a Secret.
    client_rules: Option<PathBuf>,
    /// Whether the API refuses its token over plain HTTP from other machines.
    token_needs_tls: bool,
    /// Of the pod, from its deletion to SIGKILL.
    grace_seconds: u64,
    /// How often kube-proxies carry out changes.
    proxies_sync_seconds: u16,
    /// See [`crate::config::Config::verify_percent`].
    verify_percent: f64,
    notifications: Vec<NotificationTarget>,
    performance: bool,
    /// The server's program, where its container's image has it.
    command: Vec<String>,
    /// Of the server that is adopted, where its settings do not say them all.
    pub(super) old_arguments: Vec<String>,
    /// See [`crate::config::Config::backup`]; told to the process that makes them alone.
    backup: Option<Backup>,
    sidecar_backups: Option<BackupPlan>,
}

/// The environment cannot be used.
#[derive(Debug, thiserror::Error)]
#[error(
    "`regent agent --kubernetes` cannot run in this environment: {}; the injection webhook sets all of it: label the pod \
     regent.dev/inject=enabled, and do not start the agent by hand [{}]",
    .0.join("; "),
    regent_core::Reason::ConfigInvalid.code()
)]
pub(super) struct EnvironmentError(Vec<String>);

// === impl Environment ===

impl Environment {
    /// Reads it by `get`.
    pub(super) fn read(get: &dyn Fn(&str) -> Option<String>) -> Result<Self, EnvironmentError> {
        let mut reader = Reader { get, problems: Vec::new() };
        let pod = reader.pod();
        let engine = reader.parsed(pod_env::ENGINE, None, EngineKind::Mysql);
        let witness: bool = reader.json(WITNESS);
        let port = reader.parsed(pod_env::DB_PORT, witness.then_some("0"), 0);
        let environment = Self {
            cluster: reader.needed(pod_env::CLUSTER),
            ordinal: reader.ordinal(&pod.name),
            pod,
            repoint: reader.parsed(pod_env::REPOINT, Some("endpointSlice"), Repoint::default()),
            slice_port: reader.slice_port(port),
            state_dir: reader.path(pod_env::STATE_DIR, STATE_DIR),
            exchange: reader.optional(pod_env::EXCHANGE_DIR).map(PathBuf::from),
            engine,
            witness,
            data_dir: if witness { PathBuf::new() } else { reader.needed(pod_env::DATA_DIR).into() },
            run_dir: reader.path(pod_env::RUN_DIR, "/run/regent/db"),
            socket: reader.path(pod_env::SUPERVISOR_SOCKET, "/run/regent/supervisor.sock"),
            secrets: reader.path(pod_env::SECRET_DIR, "/etc/regent/secret"),
            port,
            admin_port: reader.parsed(pod_env::ADMIN_PORT, Some(&ADMIN_PORT.to_string()), 0),
            subdomain: reader.needed(pod_env::SUBDOMAIN),
            settings: reader.json(pod_env::SETTINGS),
            server_settings: reader.json(pod_env::SERVER_SETTINGS),
            accounts: reader.accounts(engine),
            root_host: reader.optional(pod_env::ROOT_HOST).unwrap_or_else(|| "%".to_owned()),
            initdb_args: reader.optional(pod_env::INITDB_ARGS).unwrap_or_default(),
            init_scripts: reader.optional(pod_env::INIT_SCRIPTS).map(PathBuf::from),
            move_in: reader.optional(pod_env::MOVE_IN).map(PathBuf::from),
            first_id: reader.parsed(pod_env::FIRST_ID, Some("1"), 1),
            client_rules: reader.optional(pod_env::CLIENT_RULES).map(PathBuf::from),
            // A pod of an older controller says nothing, and that one knows no TLS.
            token_needs_tls: reader.parsed(pod_env::TOKEN_NEEDS_TLS, Some("false"), false),
            grace_seconds: reader.parsed(pod_env::GRACE_SECONDS, Some("30"), 30),
            proxies_sync_seconds: reader.parsed(pod_env::PROXIES_SYNC_SECONDS, Some("1"), 1),
            verify_percent: reader.parsed(pod_env::VERIFY_PERCENT, Some("2"), default_verify_percent()),
            notifications: reader.json(pod_env::NOTIFICATIONS),
            performance: reader.json(pod_env::PERFORMANCE),
            command: reader.json(pod_env::SERVER_COMMAND),
            old_arguments: reader.json(pod_env::OLD_ARGUMENTS),
            backup: reader.json(pod_env::BACKUP),
            sidecar_backups: reader.json(BackupPlan::VARIABLE),
        };
        if reader.problems.is_empty() { Ok(environment) } else { Err(EnvironmentError(reader.problems)) }
    }

    /// The server outside, where the cluster follows one first. A member of a cluster does without the Secret; whoever founds must not
    /// begin with an empty database in its place.
    ///
    /// # Errors
    /// This member founds, and the Secret is not there or lacks something.
    pub(super) fn move_in(&self, founds: bool) -> anyhow::Result<Option<MoveIn>> {
        let Some(folder) = &self.move_in else { return Ok(None) };
        let read = |name: &str| {
            let text = fs::read_to_string(folder.join(name)).map(|text| text.trim().to_owned());
            text.with_context(|| format!("the Secret named in regent.dev/move-in-secret is missing, or lacks the key `{name}`"))
        };
        let known = || {
            let (from, login) = (read("from")?, read("login")?);
            read("password")?;
            anyhow::Ok(MoveIn {
                from,
                site: None,
                login,
                password_file: folder.join("password"),
                ca_file: Some(folder.join("ca.crt")).filter(|file| file.exists()),
                closed_by_hand: read("closed-by-hand").is_ok_and(|text| text == "true"),
                logical: read("logical").is_ok_and(|text| text == "true"),
            })
        };
        match known() {
            Ok(known) => Ok(Some(known)),
            Err(error) if founds => Err(error),
            Err(error) => {
                tracing::info!("Not connecting to the source server, which is expected after the cutover: {error:#}");
                Ok(None)
            }
        }
    }

    /// The data directory.
    pub(super) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// For another container of the pod: what it writes in memory lies in a folder of its own, and of the agent's directory it sees what
    /// is for it, or all, with that at another place.
    pub(super) fn beside(mut self) -> std::io::Result<Self> {
        self.exchange = self.exchange.take().filter(|folder| !folder.starts_with(&self.state_dir));
        let folder = self.socket.with_file_name("beside");
        fs::create_dir_all(&folder)?;
        self.socket = folder.join("supervisor.sock");
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: [(&str, &str); 9] = [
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

    /// The good environment, changed; an empty value takes the variable away.
    pub(super) fn read(changes: &[(&str, &str)]) -> Result<Environment, EnvironmentError> {
        let mut all: BTreeMap<&str, &str> = GOOD.into_iter().collect();
        all.extend(changes.iter().copied());
        Environment::read(&|name| all.get(name).filter(|value| !value.is_empty()).map(|value| (*value).to_owned()))
    }

    fn message(changes: &[(&str, &str)]) -> String {
        read(changes).expect_err("refused").to_string()
    }

    #[test]
    fn everything_that_is_missing_is_said_at_once_with_the_remedy() {
        let message = message(&GOOD.map(|(name, _)| (name, "")));
        for (name, _) in GOOD {
            assert!(message.contains(&format!("{name} is not set")), "{name}: {message}");
        }
        assert!(message.contains("regent.dev/inject=enabled"), "{message}");
    }

    #[test]
    fn each_wrong_value_is_named_with_what_is_right() {
        for (name, value, says) in [
            ("REGENT_ENGINE", "oracle", "mysql, mariadb or postgres"),
            ("REGENT_DB_PORT", "70000", "'70000'"),
            ("REGENT_SLICE_PORT", "both", "database or router"),
            ("REGENT_VERIFY_PERCENT", "two", "invalid float"),
            ("REGENT_REPOINT", "label", "endpointSlice"),
            ("REGENT_SETTINGS", "{\"lease\": 3}", "lease"),
            ("POD_IP", "db-2", "not an IP address"),
            ("POD_NAME", "db-abcde", "StatefulSet"),
        ] {
            let message = message(&[(name, value)]);
            assert!(message.contains(name) && message.contains(says), "{message}");
        }
    }

    #[test]
    fn a_cluster_is_not_founded_empty_because_a_secret_is_late() {
        let folder = tempfile::tempdir().unwrap();
        let environment = read(&[("REGENT_MOVE_IN", folder.path().to_str().unwrap()), ("REGENT_FIRST_ID", "101")]).unwrap();
        assert!(environment.move_in(true).unwrap_err().to_string().contains("`from`"));
        assert!(environment.move_in(false).unwrap().is_none(), "it serves, and the Secret is gone");
        for (name, text) in [("from", "old:3306\n"), ("login", "mover"), ("password", "x")] {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        let known = environment.move_in(true).unwrap().unwrap();
        assert_eq!((&*known.from, known.ca_file, known.closed_by_hand), ("old:3306", None, false));
        assert_eq!(environment.first_id, 101);
    }

    #[test]
    fn the_slice_leads_to_the_database_unless_the_router_is_asked_for() {
        let port = |value| read(&[("REGENT_SLICE_PORT", value)]).unwrap().slice_port;
        assert_eq!((port(""), port("database"), port("router")), (5432, 5432, 6001));
    }
}
