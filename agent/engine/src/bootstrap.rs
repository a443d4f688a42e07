//! Bootstrap of the first database, including user scripts like those that images run from `/docker-entrypoint-initdb.d`.
//!
//! ```text
//!   BeginData ─► system tables, accounts ─► a server that only its socket reaches, without history ─► scripts ─► stop ─► EndData
//! ```
//!
//! The supervisor runs the scripts next to the server, once per cluster, on the bootstrap member. The other members are clones. A
//! failed script leaves nothing behind: the next attempt starts with an empty directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_supervisor::protocol::{Ask, Done, FileContent, Job, Start, StopMode, Tool};

use crate::config::{Config, Other, Secret};
use crate::error::{EngineError, Fault, last_lines};
use crate::host::Host;
use crate::mysql_family::session::literal;

const DOING: &str = "run the bootstrap scripts";

/// They may load a dump.
const LIMIT: Duration = Duration::from_secs(24 * 3600);

/// For what takes no time.
const SHORT: Duration = Duration::from_secs(60);
/// For new data to reach their disk.
pub(crate) const SYNCED: Duration = Duration::from_secs(3600);

/// A stop after a dump was loaded may write for a while.
pub(crate) const STOP: Duration = Duration::from_secs(1800);

/// What there is to do in a first database.
pub(crate) struct BootstrapScripts {
    /// The user's scripts.
    pub(crate) folder: Option<PathBuf>,
    /// The system's time zones, for the tables of MySQL's family.
    pub(crate) zones: Option<PathBuf>,
}

impl BootstrapScripts {
    /// Whether a server of MySQL's family must be started for it.
    pub(crate) fn is_work(&self) -> bool {
        self.folder.is_some() || self.zones.is_some()
    }
}

/// What the scripts of one engine need.
pub(crate) struct Scripts {
    /// As the program knows it.
    pub(crate) engine: &'static str,
    /// A server for them alone: no network, no history. `None`: it runs already.
    pub(crate) start: Option<Start>,
    /// For clients: where the server is, and who they are.
    pub(crate) env: Vec<(String, String)>,
    /// Files with passwords that the environment names.
    pub(crate) secrets: Vec<FileContent>,
}

/// Begins a first database ([`Job::BeginData`]); refused when there are data.
pub(crate) async fn begin(host: &dyn Host) -> Result<(), EngineError> {
    host.ask(Ask::Run(Job::BeginData), SHORT).await.map(|_| ()).map_err(|error| match error.fault {
        Fault::Tool => EngineError::new("initialise", Fault::Refused, error.detail),
        _ => error,
    })
}

/// Ends it.
pub(crate) async fn end(host: &dyn Host) -> Result<(), EngineError> {
    host.ask(Ask::Run(Job::EndData), SYNCED).await.map(|_| ())
}

/// Looks for scripts and time zones.
pub(crate) async fn find(host: &dyn Host, config: &Config) -> Result<BootstrapScripts, EngineError> {
    let folder = config.init_scripts.clone();
    match host.ask(Ask::Run(Job::FindScripts { folder: folder.clone() }), SHORT).await? {
        Done::Found { scripts, zones } => Ok(BootstrapScripts { folder: folder.filter(|_| scripts > 0), zones }),
        other => Err(failed(&other)),
    }
}

/// Runs them, on a server that is started and stopped for them where one is needed.
pub(crate) async fn run_scripts(host: &dyn Host, found: &BootstrapScripts, scripts: Scripts) -> Result<(), EngineError> {
    host.progress(0.8, "running the bootstrap scripts");
    let starts = scripts.start.is_some();
    if let Some(start) = scripts.start {
        host.ask(Ask::Start(start), SHORT).await?;
    }
    let place = |path: &Option<PathBuf>| path.as_deref().map(text).unwrap_or_default();
    let args = vec![scripts.engine.to_owned(), place(&found.folder), place(&found.zones)];
    let job = tool(args, scripts.env, scripts.secrets, LIMIT);
    let ended = host.ask(Ask::Run(job), LIMIT + SHORT).await;
    if starts {
        let kill_after_ms = u64::try_from(STOP.as_millis()).unwrap_or(u64::MAX);
        match host.ask(Ask::Stop { how: StopMode::Term, kill_after_ms }, STOP + SHORT).await? {
            Done::Stopped(Some(exit)) if exit.code == Some(0) || ended.is_err() => {}
            other => return Err(EngineError::new(DOING, Fault::Server, format!("the server did not stop cleanly: {other:?}"))),
        }
    }
    match ended? {
        Done::JobDone { code: 0, .. } => Ok(()),
        Done::JobDone { code, tail } => Err(script_failed(code, &tail)),
        other => Err(failed(&other)),
    }
}

/// Anybody can read this error in the member's status. A script's output can quote rows and passwords, so only the log gets it.
fn script_failed(code: i32, output: &str) -> EngineError {
    // The support bundle removes quoted text.
    tracing::error!("A bootstrap script failed: {:?}", last_lines(output, 12));
    // The runner's last lines name the script.
    let summary = output.rfind("failed: ").map(|start| last_lines(&output[start..], 4) + "; ").unwrap_or_default();
    EngineError::new(DOING, Fault::Tool, format!("exit code {code}: {summary}see the agent's log"))
}

/// The user's settings are for the cluster's clients. A dump that is loaded must be there afterwards.
const FOR_SCRIPTS: [&str; 3] = ["autocommit=ON", "completion-type=NO_CHAIN", "loose-max-statement-time=0"];

/// What the scripts of MySQL's family need: `start`, with `alone`, is a server for them alone. `owner`: the password of the account that
/// owns the database, where there is one: people's scripts run as that one.
pub(crate) fn family_scripts(
    config: &Config,
    engine: &'static str,
    socket: &Path,
    mut start: Start,
    alone: &[&str],
    owner: &Secret,
) -> Scripts {
    start.args.extend(alone.iter().chain(&FOR_SCRIPTS).map(|arg| format!("--{arg}")));
    let (file, socket) = (config.run_dir.join("init-scripts.cnf"), text(socket));
    let database = config.first_database().unwrap_or_default().to_owned();
    // The last one is for clients that a script calls itself.
    let mut env = vec![("REGENT_CLIENT", text(&file)), ("REGENT_DATABASE", database), ("MYSQL_UNIX_PORT", socket.clone())];
    let mut secrets = vec![FileContent { path: file, text: option_file(config, "client", &socket) }];
    if let Some(Other { user: name, .. }) = config.application.as_ref().and_then(|application| application.owner.as_ref()) {
        let (file, (lend, take_back)) = (config.run_dir.join("init-owner.cnf"), everything_for(name, engine));
        env.extend([("REGENT_OWNER_CLIENT", text(&file)), ("REGENT_LEND", lend), ("REGENT_TAKE_BACK", take_back)]);
        secrets.push(FileContent { path: file, text: options("client", name, owner, &socket) });
    }
    Scripts { engine, start: Some(start), env: env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(), secrets }
}

/// As in the images the scripts may do everything, and only they: by a role that goes when they have ended.
fn everything_for(owner: &str, engine: &str) -> (String, String) {
    const ROLE: &str = "regent_scripts";
    let (account, to) = (format!("{}@'%'", literal(owner)), if engine == "mysql" { "TO" } else { "FOR" });
    let lend = format!(
        "CREATE ROLE {ROLE}; GRANT ALL PRIVILEGES ON *.* TO {ROLE} WITH GRANT OPTION; GRANT {ROLE} TO {account}; \
         SET DEFAULT ROLE {ROLE} {to} {account};"
    );
    (lend, format!("SET DEFAULT ROLE NONE {to} {account}; DROP ROLE {ROLE};"))
}

/// An option file by which a client of MySQL's family is the agent.
pub(crate) fn option_file(config: &Config, section: &str, socket: &str) -> String {
    options(section, "regent", &config.admin_password, socket)
}

fn options(section: &str, user: &str, password: &Secret, socket: &str) -> String {
    let quoted = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
    format!("[{section}]\nuser=\"{}\"\npassword=\"{}\"\nsocket={socket}\n", quoted(user), quoted(password.reveal()))
}

fn tool(args: Vec<String>, env: Vec<(String, String)>, secrets: Vec<FileContent>, limit: Duration) -> Job {
    let timeout_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
    Job::Tool { tool: Tool::InitScripts, args, env, secrets, stdout: None, stdin: None, timeout_ms }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn failed(done: &Done) -> EngineError {
    let detail = match done {
        Done::JobDone { code, tail } => format!("exit code {code}: {}", last_lines(tail, 6)),
        other => format!("unexpected reply: {other:?}"),
    };
    EngineError::new(DOING, Fault::Tool, detail)
}
