//! Creates a data directory, either empty or as a clone of another member.
//!
//! ```text
//!   donor:      mariadb-backup --stream ──► FIFO ─ ─ (relayed by agents) ─ ─ ─► FIFO
//!   recipient:                                      mbstream -x ◄──┘   then --prepare, all in <data>.new
//! ```
//!
//! A clone has no binlog, so a file in the backup records its position. [`init_position`] sets `gtid_slave_pos` from that file at
//! each start until the clone has a binlog of its own.

use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_core::MemberId;
use regent_core::Position;
use regent_supervisor::protocol::{FileContent, Job, Rpc, RpcReply, Tool};

use super::accounts::bootstrap_sql;
use super::launch;
use super::relay::SQL_TIMEOUT;
use super::state::{ServerState, has_reached, parse_gtids};
use crate::config::{Config, Secret};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::binlog_tail::extract_gtid;
use crate::mysql_family::external_files;
use crate::mysql_family::session::{Call, Session, literal};
use crate::types::Donor;
use crate::{bootstrap, user_accounts};

const SHORT_TIMEOUT: Duration = Duration::from_secs(120);
/// Creating the system tables takes seconds, or hours on a volume that is slow on first use.
const INIT_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
/// Long, because the directory to remove may hold a complete clone.
pub(super) const REMOVE_TIMEOUT: Duration = Duration::from_secs(3600);
/// For a full copy. It only guards against a tool that never exits.
pub(super) const COPY_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);
/// Disk space for the redo log and temporary files.
const SPARE_BYTES: u64 = 128 << 20;
/// How often `mariadb-backup` polls the redo log, in ms. It blocks the donor's commits until its final poll, so the default of
/// one second would stall a primary's clients for that long.
const REDO_POLL_OPTION: &str = "--log-copy-interval=10";
/// The file with a clone's binlog position. MariaDB before 11.1 uses the second name.
pub const POSITION_FILES: [&str; 2] = ["mariadb_backup_binlog_info", "xtrabackup_binlog_info"];

/// See [`crate::traits::Lifecycle::initialise`].
pub(super) async fn initialise(host: &dyn Host, config: &Config, members: &[MemberId]) -> Result<(), EngineError> {
    const ACTION: &str = "initialise the data directory";
    bootstrap::begin_init(host).await?;
    let owner = user_accounts::owner_password(config);
    install_db(host, config, ACTION, bootstrap_sql(config, members, &owner)).await?;
    external_files::relocate(host, config, ACTION).await?;
    let found = bootstrap::find_scripts(host, config).await?;
    if found.needs_server() {
        bootstrap::run_scripts(host, &found, script_context(config, &owner)).await?;
    }
    bootstrap::finish_init(host).await
}

/// Creates the system tables in an empty directory, and runs the `accounts` SQL. Nothing is binlogged.
pub(super) async fn install_db(
    host: &dyn Host,
    config: &Config,
    action: &'static str,
    accounts: String,
) -> Result<(), EngineError> {
    let args = ["--no-defaults", "--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve", "--force"];
    let mut args: Vec<String> = args.map(str::to_owned).to_vec();
    let dirs = [format!("--datadir={}", config.data_dir.display()), format!("--tmpdir={}", config.run_dir.display())];
    args.extend(dirs.clone());
    args.extend(launch::init_options(config));
    host.report_progress(0.1, "creating the system tables");
    run_tool(host, action, tool_job(Tool::MariadbInstallDb, args, INIT_TIMEOUT), INIT_TIMEOUT).await?;
    // With `--bootstrap`, the server has no network and writes no binlog.
    let script = config.run_dir.join("bootstrap.sql");
    let args = ["--no-defaults".to_owned(), "--bootstrap".to_owned()]
        .into_iter()
        .chain(dirs)
        .chain(launch::init_options(config))
        .collect();
    let mut job = tool_job(Tool::Mariadbd, args, INIT_TIMEOUT);
    if let Job::Tool { secrets, stdin, .. } = &mut job {
        secrets.push(FileContent { path: script.clone(), text: accounts });
        *stdin = Some(script);
    }
    host.report_progress(0.7, "creating the accounts");
    run_tool(host, action, job, INIT_TIMEOUT).await
}

fn script_context(config: &Config, owner: &Secret) -> bootstrap::ScriptContext {
    let options = ["default-time-zone=SYSTEM", "skip-networking", "skip-log-bin", "read-only=OFF", "init-connect="];
    bootstrap::mysql_family_context(
        config,
        "mariadb",
        &config.run_dir.join("mariadb.sock"),
        launch::start_for_setup(config),
        &options,
        owner,
    )
}

/// The job that streams a clone from this server to `stdout`.
pub(super) fn donor_job(config: &Config, stdout: &Path) -> Job {
    let run_dir = config.run_dir.display();
    let file = config.run_dir.join("donation.cnf");
    let secret = bootstrap::option_file(config, "mariadb-backup", &format!("{run_dir}/mariadb.sock")) + "skip-ssl\n";
    let args = vec![
        format!("--defaults-file={}", file.display()),
        "--backup".to_owned(),
        "--stream=mbstream".to_owned(),
        REDO_POLL_OPTION.to_owned(),
        format!("--datadir={}", config.data_dir.display()),
        format!("--target-dir={run_dir}/donation"),
        format!("--tmpdir={run_dir}"),
    ];
    let mut job = tool_job(Tool::MariadbBackup, args, COPY_TIMEOUT);
    if let Job::Tool { secrets, stdout: to, .. } = &mut job {
        secrets.push(FileContent { path: file, text: secret });
        *to = Some(stdout.to_owned());
    }
    job
}

/// See [`crate::traits::Reclone::reclone`].
pub(super) async fn reclone(host: &dyn Host, config: &Config, donor: &Donor) -> Result<(), EngineError> {
    const ACTION: &str = "clone the donor";
    let Some(stream) = &donor.stream else {
        return Err(EngineError::new(ACTION, Fault::Refused, "the donor's backup stream was not opened"));
    };
    let free = match run_job(host, ACTION, Job::Inspect, SHORT_TIMEOUT).await? {
        // An earlier clone is complete, but moving it into place was interrupted after the old data were removed. Do not clone
        // again.
        RpcReply::Inspected { empty: true, has_new: true, .. } => return Ok(()),
        RpcReply::Inspected { free_bytes, .. } => free_bytes,
        other => return Err(EngineError::new(ACTION, Fault::Tool, format!("unexpected reply: {other:?}"))),
    };
    let needed = donor.bytes.map(|bytes| bytes + bytes / 10 + SPARE_BYTES).unwrap_or(SPARE_BYTES);
    if free < needed {
        let detail = format!("the copy needs {} MiB, {} MiB are free", needed >> 20, free >> 20);
        return Err(EngineError::new(ACTION, Fault::DiskFull, detail));
    }
    let target = copy_dir(config);
    external_files::check_dirs(host, config, ACTION).await?;
    run_job(host, ACTION, Job::PrepareNew, REMOVE_TIMEOUT).await?;
    host.report_progress(0.02, &format!("receiving the copy from {}", donor.member));
    let args = vec!["-x".to_owned(), "-C".to_owned(), target.display().to_string()];
    let mut receive = tool_job(Tool::Mbstream, args, COPY_TIMEOUT);
    if let Job::Tool { stdin, env, .. } = &mut receive {
        *stdin = Some(stream.clone());
        // LOAD_FILE later reads the position, and needs a world-readable file. The directory stays private.
        env.push(("UMASK".to_owned(), "0644".to_owned()));
    }
    run_tool(host, ACTION, receive, COPY_TIMEOUT).await?;
    host.report_progress(0.8, "applying the redo log to the copy");
    // Fails on a truncated stream, because this step starts by reading the stream's last files.
    prepare(host, config, ACTION, &target).await?;
    external_files::relocate(host, config, ACTION).await?;
    host.report_progress(1.0, "the copy is complete");
    Ok(())
}

/// Makes the output of `mariadb-backup` in `target` consistent by applying its redo log.
pub(super) async fn prepare(host: &dyn Host, config: &Config, action: &'static str, target: &Path) -> Result<(), EngineError> {
    let args = vec![
        // The donor's page size and similar parameters, as `mariadb-backup` recorded them.
        format!("--defaults-file={}/backup-my.cnf", target.display()),
        "--prepare".to_owned(),
        format!("--use-memory={}M", config.cache_mb.max(16)),
        format!("--target-dir={}", target.display()),
        format!("--tmpdir={}", config.run_dir.display()),
    ];
    run_tool(host, action, tool_job(Tool::MariadbBackup, args, COPY_TIMEOUT), COPY_TIMEOUT).await
}

/// Sets `gtid_slave_pos` to the clone's position, if the clone has no binlog yet.
pub(super) async fn init_position(sql: &mut Session, call: &Call, config: &Config) -> Result<(), EngineError> {
    let call = &call.within(SQL_TIMEOUT);
    let state = ServerState::read(sql, call).await?;
    if !state.binlog_state.is_empty() || state.channel.as_ref().is_some_and(|channel| channel.applying) {
        return Ok(());
    }
    let files = POSITION_FILES.map(|file| format!("LOAD_FILE({})", literal(&config.data_dir.join(file).to_string_lossy())));
    let row = sql.row(call, &format!("SELECT CONVERT(COALESCE({}) USING utf8mb4) AS taken", files.join(", "))).await?;
    let Some(line) = row.as_ref().and_then(|row| row.optional("taken")) else { return Ok(()) };
    let position = backup_gtids(line);
    parse_gtids(position)?;
    if position.is_empty() || (has_reached(&state.slave_pos, position) && !state.slave_pos.is_empty()) {
        return Ok(());
    }
    tracing::info!(position = position, "Setting gtid_slave_pos to the position of the new clone");
    Ok(sql.run(call, &format!("SET GLOBAL gtid_slave_pos={}", literal(position))).await?)
}

/// See [`crate::traits::BinlogReplication::binlog_start`]. A clone's first binlog does not list what came before it, so its first
/// transaction stands for that position.
pub(super) async fn binlog_start(sql: &mut Session, call: &Call) -> Result<Position, EngineError> {
    for file in sql.rows(call, "SHOW BINARY LOGS").await? {
        let events = sql.rows(call, &format!("SHOW BINLOG EVENTS IN {} LIMIT 10", literal(file.text("Log_name")))).await?;
        if let Some(first) = events.iter().find(|event| event.text("Event_type") == "Gtid") {
            return parse_gtids(extract_gtid(first.text("Info"))).map(Position::Mariadb);
        }
    }
    ServerState::read(sql, call).await?.executed().map(Position::Mariadb)
}

/// Extracts the GTIDs from a line like "binlog.000002\t1361\t0-1-7". Empty if the donor had none.
pub(super) fn backup_gtids(line: &str) -> &str {
    line.trim_end_matches('\n').split('\t').nth(2).unwrap_or("").trim()
}

pub(super) fn copy_dir(config: &Config) -> PathBuf {
    let mut name = config.data_dir.as_os_str().to_owned();
    name.push(".new");
    PathBuf::from(name)
}

pub(super) fn tool_job(tool: Tool, args: Vec<String>, timeout: Duration) -> Job {
    let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    Job::Tool { tool, args, env: Vec::new(), secrets: Vec::new(), stdout: None, stdin: None, timeout_ms }
}

pub(super) async fn run_job(host: &dyn Host, action: &'static str, job: Job, timeout: Duration) -> Result<RpcReply, EngineError> {
    host.call_supervisor(Rpc::Run(job), timeout + Duration::from_secs(5))
        .await
        .map_err(|error| EngineError { doing: action, ..error })
}

/// Runs a tool that must succeed.
pub(super) async fn run_tool(host: &dyn Host, action: &'static str, job: Job, timeout: Duration) -> Result<(), EngineError> {
    match run_job(host, action, job, timeout).await? {
        RpcReply::JobDone { code: 0, .. } => Ok(()),
        RpcReply::JobDone { code, tail } => {
            let is_full = ["No space left", "Errcode: 28", "errno: 28"].iter().any(|pattern| tail.contains(pattern));
            let fault = if is_full { Fault::DiskFull } else { Fault::Tool };
            Err(EngineError::new(action, fault, format!("exit code {code}: {}", tail.trim())))
        }
        other => Err(EngineError::new(action, Fault::Tool, format!("unexpected reply: {other:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_gtids_are_the_third_field() {
        assert_eq!(backup_gtids("binlog.000002\t1361\t0-1-7\n"), "0-1-7");
        assert_eq!(backup_gtids("binlog.000001\t330\t\n"), "");
    }
}
