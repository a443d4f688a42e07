//! Creates a data directory, either empty or as a clone of another member.
//!
//! ```text
//!   donor:      mariadb-backup --stream ──► FIFO ─ ─ (the agents carry it) ─ ─► FIFO
//!   recipient:                                      mbstream -x ◄──┘   then --prepare, all in <data>.new
//! ```
//!
//! A clone has no binlog. A file in the backup records its position. [`take_position`] sets `gtid_slave_pos` from it at each
//! start until the clone has a binlog of its own.

use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_core::MemberId;
use regent_supervisor::protocol::{Ask, Done, FileContent, Job, Tool};

use super::accounts::bootstrap;
use super::launch;
use super::relay::STATEMENT;
use super::state::{Snapshot, parse, reached};
use crate::config::{Config, Secret};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::external_files;
use crate::mysql_family::session::{Call, Session, literal};
use crate::types::Donor;
use crate::{bootstrap, user_accounts};

/// For work whose size is known.
const SHORT_JOB: Duration = Duration::from_secs(120);
/// For making the system tables: seconds, or hours on a volume that is slow on its first use.
const MAKE: Duration = Duration::from_secs(12 * 3600);
/// For removing what may be a whole copy.
pub(super) const REMOVE: Duration = Duration::from_secs(3600);
/// For a copy of the whole data: bounds a tool that never ends.
pub(super) const COPY: Duration = Duration::from_secs(30 * 24 * 3600);
/// Room beside the data itself: redo log, temporary files.
const SPARE_BYTES: u64 = 128 << 20;
/// How often the tool looks at the redo log, ms. At its end it blocks the donor's commits until it has looked once more: with its
/// default of a second, clients of the primary would wait for that second.
const LOOK_AT_REDO: &str = "--log-copy-interval=10";
/// Where a copy was taken; the second name is that of MariaDB before 11.1.
pub const POSITION_FILES: [&str; 2] = ["mariadb_backup_binlog_info", "xtrabackup_binlog_info"];

/// See [`crate::traits::Lifecycle::initialise`].
pub(super) async fn initialise(host: &dyn Host, config: &Config, members: &[MemberId]) -> Result<(), EngineError> {
    const DOING: &str = "initialise the data directory";
    bootstrap::begin(host).await?;
    let owner = user_accounts::owners_password(config);
    make(host, config, DOING, bootstrap(config, members, &owner)).await?;
    external_files::place(host, config, DOING).await?;
    let found = bootstrap::find(host, config).await?;
    if found.is_work() {
        bootstrap::run_scripts(host, &found, scripts(config, &owner)).await?;
    }
    bootstrap::end(host).await
}

/// The system tables in an empty directory, and `accounts`, by statements. Nothing of this becomes history.
pub(super) async fn make(host: &dyn Host, config: &Config, doing: &'static str, accounts: String) -> Result<(), EngineError> {
    let args = ["--no-defaults", "--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve", "--force"];
    let mut args: Vec<String> = args.map(str::to_owned).to_vec();
    let places = [format!("--datadir={}", config.data_dir.display()), format!("--tmpdir={}", config.run_dir.display())];
    args.extend(places.clone());
    args.extend(launch::making(config));
    host.progress(0.1, "creating the system tables");
    run(host, doing, tool(Tool::MariadbInstallDb, args, MAKE), MAKE).await?;
    // A server in this mode has no network and writes no binlog.
    let script = config.run_dir.join("bootstrap.sql");
    let args =
        ["--no-defaults".to_owned(), "--bootstrap".to_owned()].into_iter().chain(places).chain(launch::making(config)).collect();
    let mut job = tool(Tool::Mariadbd, args, MAKE);
    if let Job::Tool { secrets, stdin, .. } = &mut job {
        secrets.push(FileContent { path: script.clone(), text: accounts });
        *stdin = Some(script);
    }
    host.progress(0.7, "creating the accounts");
    run(host, doing, job, MAKE).await
}

fn scripts(config: &Config, owner: &Secret) -> bootstrap::Scripts {
    let alone = ["default-time-zone=SYSTEM", "skip-networking", "skip-log-bin", "read-only=OFF", "init-connect="];
    bootstrap::family_scripts(config, "mariadb", &config.run_dir.join("mariadb.sock"), launch::start(config), &alone, owner)
}

/// See [`crate::traits::Reclone::donation`].
pub(super) fn donation(config: &Config, stdout: &Path) -> Job {
    let run = config.run_dir.display();
    let file = config.run_dir.join("donation.cnf");
    let secret = bootstrap::option_file(config, "mariadb-backup", &format!("{run}/mariadb.sock")) + "skip-ssl\n";
    let args = vec![
        format!("--defaults-file={}", file.display()),
        "--backup".to_owned(),
        "--stream=mbstream".to_owned(),
        LOOK_AT_REDO.to_owned(),
        format!("--datadir={}", config.data_dir.display()),
        format!("--target-dir={run}/donation"),
        format!("--tmpdir={run}"),
    ];
    let mut job = tool(Tool::MariadbBackup, args, COPY);
    if let Job::Tool { secrets, stdout: to, .. } = &mut job {
        secrets.push(FileContent { path: file, text: secret });
        *to = Some(stdout.to_owned());
    }
    job
}

/// See [`crate::traits::Reclone::reclone`].
pub(super) async fn reclone(host: &dyn Host, config: &Config, donor: &Donor) -> Result<(), EngineError> {
    const DOING: &str = "clone the donor";
    let Some(stream) = &donor.stream else {
        return Err(EngineError::new(DOING, Fault::Refused, "the donor's backup stream was not opened"));
    };
    let free = match ask(host, DOING, Job::Inspect, SHORT_JOB).await? {
        // A complete copy, whose swap was interrupted when the old data were gone.
        Done::Inspected { empty: true, has_new: true, .. } => return Ok(()),
        Done::Inspected { free_bytes, .. } => free_bytes,
        other => return Err(EngineError::new(DOING, Fault::Tool, format!("unexpected reply: {other:?}"))),
    };
    let needed = donor.bytes.map(|bytes| bytes + bytes / 10 + SPARE_BYTES).unwrap_or(SPARE_BYTES);
    if free < needed {
        let detail = format!("the copy needs {} MiB, {} MiB are free", needed >> 20, free >> 20);
        return Err(EngineError::new(DOING, Fault::DiskFull, detail));
    }
    let target = copy_dir(config);
    external_files::look(host, config, DOING).await?;
    ask(host, DOING, Job::PrepareNew, REMOVE).await?;
    host.progress(0.02, &format!("receiving the copy from {}", donor.member));
    let args = vec!["-x".to_owned(), "-C".to_owned(), target.display().to_string()];
    let mut receive = tool(Tool::Mbstream, args, COPY);
    if let Job::Tool { stdin, env, .. } = &mut receive {
        *stdin = Some(stream.clone());
        // LOAD_FILE, which reads the position later, takes no file that is private. The directory is.
        env.push(("UMASK".to_owned(), "0644".to_owned()));
    }
    run(host, DOING, receive, COPY).await?;
    host.progress(0.8, "applying the redo log to the copy");
    // Fails on a stream that ended early: its last files are what this step reads first.
    prepare(host, config, DOING, &target).await?;
    external_files::place(host, config, DOING).await?;
    host.progress(1.0, "the copy is complete");
    Ok(())
}

/// Makes the output of `mariadb-backup` in `target` consistent by applying its redo log.
pub(super) async fn prepare(host: &dyn Host, config: &Config, doing: &'static str, target: &Path) -> Result<(), EngineError> {
    let args = vec![
        // The size of the donor's pages and the like, as the tool has noted them.
        format!("--defaults-file={}/backup-my.cnf", target.display()),
        "--prepare".to_owned(),
        format!("--use-memory={}M", config.cache_mb.max(16)),
        format!("--target-dir={}", target.display()),
        format!("--tmpdir={}", config.run_dir.display()),
    ];
    run(host, doing, tool(Tool::MariadbBackup, args, COPY), COPY).await
}

/// Gives a copy that has no binlog yet the position at which it was taken.
pub(super) async fn take_position(sql: &mut Session, call: &Call, config: &Config) -> Result<(), EngineError> {
    let call = &call.within(STATEMENT);
    let now = Snapshot::read(sql, call).await?;
    if !now.binlog_state.is_empty() || now.channel.as_ref().is_some_and(|channel| channel.applier) {
        return Ok(());
    }
    let files = POSITION_FILES.map(|file| format!("LOAD_FILE({})", literal(&config.data_dir.join(file).to_string_lossy())));
    let row = sql.row(call, &format!("SELECT CONVERT(COALESCE({}) USING utf8mb4) AS taken", files.join(", "))).await?;
    let Some(line) = row.as_ref().and_then(|row| row.optional("taken")) else { return Ok(()) };
    let taken = copied_at(line);
    parse(taken)?;
    if taken.is_empty() || (reached(&now.slave_pos, taken) && !now.slave_pos.is_empty()) {
        return Ok(());
    }
    tracing::info!(position = taken, "this is a fresh copy");
    Ok(sql.run(call, &format!("SET GLOBAL gtid_slave_pos={}", literal(taken))).await?)
}

/// The GTIDs in "binlog.000002\t1361\t0-1-7": empty where the donor had none.
pub(super) fn copied_at(line: &str) -> &str {
    line.trim_end_matches('\n').split('\t').nth(2).unwrap_or("").trim()
}

pub(super) fn copy_dir(config: &Config) -> PathBuf {
    let mut name = config.data_dir.as_os_str().to_owned();
    name.push(".new");
    PathBuf::from(name)
}

pub(super) fn tool(tool: Tool, args: Vec<String>, limit: Duration) -> Job {
    let timeout_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
    Job::Tool { tool, args, env: Vec::new(), secrets: Vec::new(), stdout: None, stdin: None, timeout_ms }
}

pub(super) async fn ask(host: &dyn Host, doing: &'static str, job: Job, limit: Duration) -> Result<Done, EngineError> {
    host.ask(Ask::Run(job), limit + Duration::from_secs(5)).await.map_err(|error| EngineError { doing, ..error })
}

/// Runs a tool that must succeed.
pub(super) async fn run(host: &dyn Host, doing: &'static str, job: Job, limit: Duration) -> Result<(), EngineError> {
    match ask(host, doing, job, limit).await? {
        Done::JobDone { code: 0, .. } => Ok(()),
        Done::JobDone { code, tail } => {
            let full = ["No space left", "Errcode: 28", "errno: 28"].iter().any(|words| tail.contains(words));
            let fault = if full { Fault::DiskFull } else { Fault::Tool };
            Err(EngineError::new(doing, fault, format!("exit code {code}: {}", tail.trim())))
        }
        other => Err(EngineError::new(doing, Fault::Tool, format!("unexpected reply: {other:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_position_of_a_copy_is_the_third_field() {
        assert_eq!(copied_at("binlog.000002\t1361\t0-1-7\n"), "0-1-7");
        assert_eq!(copied_at("binlog.000001\t330\t\n"), "");
    }
}
