//! The environment variables through which the webhook configures an agent. Running pods keep them, so no name ever changes.

pub const ADMIN_PORT: &str = "REGENT_ADMIN_PORT";
pub const APP_DATABASE: &str = "REGENT_APP_DATABASE";
pub const APP_OWNER: &str = "REGENT_APP_OWNER";
pub const APP_PASSWORD: &str = "REGENT_APP_PASSWORD";
pub const APP_READER: &str = "REGENT_APP_READER";
pub const APP_USER: &str = "REGENT_APP_USER";
pub const BACKUP: &str = "REGENT_BACKUP";
/// The path of the client authentication rules.
pub const CLIENT_RULES: &str = "REGENT_CLIENT_RULES";
pub const CLUSTER: &str = "REGENT_CLUSTER";
pub const DATA_DIR: &str = "REGENT_DATA_DIR";
pub const DB_PORT: &str = "REGENT_DB_PORT";
pub const ENGINE: &str = "REGENT_ENGINE";
/// The directory for files that the agent and the backup archiver share.
pub const EXCHANGE_DIR: &str = "REGENT_EXCHANGE_DIR";
/// The bootstrap member's ID.
pub const FIRST_ID: &str = "REGENT_FIRST_ID";
/// The pod's termination grace period.
pub const GRACE_SECONDS: &str = "REGENT_GRACE_SECONDS";
pub const INITDB_ARGS: &str = "REGENT_INITDB_ARGS";
pub const INIT_SCRIPTS: &str = "REGENT_INIT_SCRIPTS";
/// The directory with the source server's connection details, for an online migration.
pub const MOVE_IN: &str = "REGENT_MOVE_IN";
pub const NOTIFICATIONS: &str = "REGENT_NOTIFICATIONS";
/// The original command-line arguments of an adopted server, as JSON.
pub const OLD_ARGUMENTS: &str = "REGENT_OLD_ARGUMENTS";
/// The port on which the agent serves the metrics of the pod's exporter.
pub const EXPORTER_PORT: &str = "REGENT_EXPORTER_PORT";
/// Whether the agent samples sessions and statements for performance monitoring.
pub const PERFORMANCE: &str = "REGENT_PERFORMANCE";
/// kube-proxy's `minSyncPeriod`.
pub const PROXIES_SYNC_SECONDS: &str = "REGENT_PROXIES_SYNC_SECONDS";
/// How clients are routed to the primary, such as `endpointSlice`.
pub const REPOINT: &str = "REGENT_REPOINT";
pub const ROOT_HOST: &str = "REGENT_ROOT_HOST";
pub const ROOT_PASSWORD: &str = "REGENT_ROOT_PASSWORD";
pub const RUN_DIR: &str = "REGENT_RUN_DIR";
pub const SECRET_DIR: &str = "REGENT_SECRET_DIR";
pub const SERVER_COMMAND: &str = "REGENT_SERVER_COMMAND";
pub const SERVER_SETTINGS: &str = "REGENT_SERVER_SETTINGS";
/// Not a variable: the path at which the server and the agent mount the Secret of `regent.dev/tls-secret`.
pub const SERVER_TLS_DIR: &str = "/etc/regent/server-tls";
pub const SETTINGS: &str = "REGENT_SETTINGS";
/// Selects the port that the `EndpointSlice` publishes. By default, the database's.
pub const SLICE_PORT: &str = "REGENT_SLICE_PORT";
pub const STATE_DIR: &str = "REGENT_STATE_DIR";
pub const SUBDOMAIN: &str = "REGENT_SUBDOMAIN";
pub const SUPERVISOR_SOCKET: &str = "REGENT_SUPERVISOR_SOCKET";
pub const SUPERVISOR_USER: &str = "REGENT_SUPERVISOR_USER";
pub const TOKEN_NEEDS_TLS: &str = "REGENT_TOKEN_NEEDS_TLS";
/// The percentage of one CPU that table consistency checks may use.
pub const VERIFY_PERCENT: &str = "REGENT_VERIFY_PERCENT";
/// The file with a `Database`'s `ifBackupsExist`. Only the bootstrap containers of a `Database` have it.
pub const IF_BACKUPS_EXIST: &str = "REGENT_IF_BACKUPS_EXIST";
/// The owner and the reader of a `Database`.
pub const EXTRA_ACCOUNTS: [&str; 2] = ["app_owner", "app_read"];

/// The loopback port of an exporter whose metrics are served on `port`.
#[must_use]
pub fn local_exporter_port(port: u16) -> u16 {
    port.saturating_add(1)
}
