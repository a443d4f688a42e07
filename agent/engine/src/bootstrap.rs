//! Bootstrap of the first database, including user scripts like those that images run from `/docker-entrypoint-initdb.d`.
//!
//! ```text
//!   BeginData ─► system tables, accounts ─► temporary server (socket only, no binlog) ─► scripts ─► stop ─► EndData
//! ```
//!
//! The supervisor runs the scripts next to the server, once per cluster, on the bootstrap member. The other members are clones. A
//! failed script leaves nothing behind: the next attempt starts with an empty directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_supervisor::protocol::{FileContent, Job, Rpc, RpcReply, Start, StopMode, Tool};

use crate::config::{Config, ExtraAccount, Secret};
use crate::error::{EngineError, Fault, last_lines};
use crate::host::Host;
use crate::mysql_family::session::literal;

const ACTION: &str = "run the bootstrap scripts";

/// Long, because scripts may load a dump.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

const SHORT_TIMEOUT: Duration = Duration::from_secs(60);
/// For flushing a new data directory to disk.
pub(crate) const SYNC_TIMEOUT: Duration = Duration::from_secs(3600);

/// A shutdown after loading a dump can have much to flush.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(1800);

pub(crate) struct BootstrapScripts {
    /// The user's scripts.
    pub(crate) dir: Option<PathBuf>,
    /// The system's time zone files, which MySQL and MariaDB load into their tables.
    pub(crate) timezone_dir: Option<PathBuf>,
}

impl BootstrapScripts {
    /// Whether MySQL or MariaDB must be started, to run scripts or load time zones.
    pub(crate) fn needs_server(&self) -> bool {
        self.dir.is_some() || self.timezone_dir.is_some()
    }
}

/// The engine-specific environment in which the scripts run.
pub(crate) struct ScriptContext {
    /// The engine's name, as the script runner expects it.
    pub(crate) engine: &'static str,
    /// Starts a temporary server without networking or binlog. `None` if one is already running.
    pub(crate) start: Option<Start>,
    /// Connection parameters for the client tools.
    pub(crate) env: Vec<(String, String)>,
    /// Password files that `env` refers to.
    pub(crate) secrets: Vec<FileContent>,
}

/// Starts initializing the data directory ([`Job::BeginData`]). Refused if it already has data.
pub(crate) async fn begin_init(host: &dyn Host) -> Result<(), EngineError> {
    host.call_supervisor(Rpc::Run(Job::BeginData), SHORT_TIMEOUT).await.map(|_| ()).map_err(|error| match error.fault {
        Fault::Tool => EngineError::new("initialise", Fault::Refused, error.detail),
        _ => error,
    })
}

/// Flushes the new data directory and marks it complete.
pub(crate) async fn finish_init(host: &dyn Host) -> Result<(), EngineError> {
    host.call_supervisor(Rpc::Run(Job::EndData), SYNC_TIMEOUT).await.map(|_| ())
}

/// Looks for scripts and time zones.
pub(crate) async fn find_scripts(host: &dyn Host, config: &Config) -> Result<BootstrapScripts, EngineError> {
    let dir = config.init_scripts.clone();
    match host.call_supervisor(Rpc::Run(Job::FindScripts { folder: dir.clone() }), SHORT_TIMEOUT).await? {
        RpcReply::Found { scripts, zones } => Ok(BootstrapScripts { dir: dir.filter(|_| scripts > 0), timezone_dir: zones }),
        other => Err(job_error(&other)),
    }
}

/// Runs the scripts, starting and stopping a temporary server if necessary.
pub(crate) async fn run_scripts(host: &dyn Host, found: &BootstrapScripts, context: ScriptContext) -> Result<(), EngineError> {
    host.report_progress(0.8, "running the bootstrap scripts");
    let owns_server = context.start.is_some();
    if let Some(start) = context.start {
        host.call_supervisor(Rpc::Start(start), SHORT_TIMEOUT).await?;
    }
    let path_arg = |path: &Option<PathBuf>| path.as_deref().map(path_text).unwrap_or_default();
    let args = vec![context.engine.to_owned(), path_arg(&found.dir), path_arg(&found.timezone_dir)];
    let job = script_job(args, context.env, context.secrets, SCRIPT_TIMEOUT);
    let outcome = host.call_supervisor(Rpc::Run(job), SCRIPT_TIMEOUT + SHORT_TIMEOUT).await;
    if owns_server {
        let kill_after_ms = u64::try_from(STOP_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
        match host.call_supervisor(Rpc::Stop { how: StopMode::Term, kill_after_ms }, STOP_TIMEOUT + SHORT_TIMEOUT).await? {
            RpcReply::Stopped(Some(exit)) if exit.code == Some(0) || outcome.is_err() => {}
            other => return Err(EngineError::new(ACTION, Fault::Server, format!("the server did not stop cleanly: {other:?}"))),
        }
    }
    match outcome? {
        RpcReply::JobDone { code: 0, .. } => Ok(()),
        RpcReply::JobDone { code, tail } => Err(script_failed(code, &tail)),
        other => Err(job_error(&other)),
    }
}

/// Builds the error without the script's output, which goes only to the log. The output can quote rows and passwords, and anybody
/// can read the error in the member's status.
fn script_failed(code: i32, output: &str) -> EngineError {
    // Quote the output, so that the support bundle redacts it.
    tracing::error!("A bootstrap script failed: {:?}", last_lines(output, 12));
    // Keep only the script runner's last lines, which name the failed script.
    let summary = output.rfind("failed: ").map(|start| last_lines(&output[start..], 4) + "; ").unwrap_or_default();
    EngineError::new(ACTION, Fault::Tool, format!("exit code {code}: {summary}see the agent's log"))
}

/// Overrides user parameters that are meant for clients, and could abort the loading of a dump or leave it uncommitted.
const SCRIPT_OPTIONS: [&str; 3] = ["autocommit=ON", "completion-type=NO_CHAIN", "loose-max-statement-time=0"];

/// The script context for MySQL and MariaDB. `start` with `extra_options` starts the temporary server. If the database has an
/// owner account, user scripts run as that account.
pub(crate) fn mysql_family_context(
    config: &Config,
    engine: &'static str,
    socket: &Path,
    mut start: Start,
    extra_options: &[&str],
    owner_password: &Secret,
) -> ScriptContext {
    start.args.extend(extra_options.iter().chain(&SCRIPT_OPTIONS).map(|arg| format!("--{arg}")));
    let (file, socket) = (config.run_dir.join("init-scripts.cnf"), path_text(socket));
    let database = config.initial_database().unwrap_or_default().to_owned();
    // `MYSQL_UNIX_PORT` is for clients that a script calls itself.
    let mut env = vec![("REGENT_CLIENT", path_text(&file)), ("REGENT_DATABASE", database), ("MYSQL_UNIX_PORT", socket.clone())];
    let mut secrets = vec![FileContent { path: file, text: option_file(config, "client", &socket) }];
    if let Some(ExtraAccount { user: name, .. }) = config.application.as_ref().and_then(|application| application.owner.as_ref())
    {
        let (file, (grant, revoke)) = (config.run_dir.join("init-owner.cnf"), script_role_sql(name, engine));
        env.extend([("REGENT_OWNER_CLIENT", path_text(&file)), ("REGENT_LEND", grant), ("REGENT_TAKE_BACK", revoke)]);
        secrets.push(FileContent { path: file, text: login_options("client", name, owner_password, &socket) });
    }
    ScriptContext {
        engine,
        start: Some(start),
        env: env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        secrets,
    }
}

/// Returns the SQL that gives `owner` a temporary role with all privileges, and the SQL that drops the role after the scripts
/// have run. Scripts written for the official container images expect all privileges.
fn script_role_sql(owner: &str, engine: &str) -> (String, String) {
    const ROLE: &str = "regent_scripts";
    let (account, to) = (format!("{}@'%'", literal(owner)), if engine == "mysql" { "TO" } else { "FOR" });
    let grant = format!(
        "CREATE ROLE {ROLE}; GRANT ALL PRIVILEGES ON *.* TO {ROLE} WITH GRANT OPTION; GRANT {ROLE} TO {account}; \
         SET DEFAULT ROLE {ROLE} {to} {account};"
    );
    (grant, format!("SET DEFAULT ROLE NONE {to} {account}; DROP ROLE {ROLE};"))
}

/// An option file that logs a MySQL or MariaDB client in with the agent's account.
pub(crate) fn option_file(config: &Config, section: &str, socket: &str) -> String {
    login_options(section, "regent", &config.admin_password, socket)
}

pub(crate) fn login_options(section: &str, user: &str, password: &Secret, socket: &str) -> String {
    let quoted = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
    format!("[{section}]\nuser=\"{}\"\npassword=\"{}\"\nsocket={socket}\n", quoted(user), quoted(password.reveal()))
}

fn script_job(args: Vec<String>, env: Vec<(String, String)>, secrets: Vec<FileContent>, timeout: Duration) -> Job {
    let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    Job::Tool { tool: Tool::InitScripts, args, env, secrets, stdout: None, stdin: None, timeout_ms }
}

fn path_text(path: &Path) -> String {
    path.display().to_string()
}

fn job_error(reply: &RpcReply) -> EngineError {
    let detail = match reply {
        RpcReply::JobDone { code, tail } => format!("exit code {code}: {}", last_lines(tail, 6)),
        other => format!("unexpected reply: {other:?}"),
    };
    EngineError::new(ACTION, Fault::Tool, detail)
}
