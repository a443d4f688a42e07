//! The initial copy of a MySQL or MariaDB source server whose files cannot be cloned.
//!
//! A supervisor job starts a server on the new directory and loads the definitions of the source's system tables. The agent then
//! copies all rows and other objects into that server ([`super::copy`]).

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::{FusedFuture as _, FutureExt as _};
use regent_core::EngineKind;
use regent_core::versions::Version;
use regent_supervisor::protocol::{Job, Rpc, RpcReply, Tool};
use tokio::time::{Instant, sleep, timeout};

use super::copy::{Program, ProgramKind, Sink, Source, Table, query_first_column, statement_call};
use super::session::{Call, Session, Target, identifier, literal};
use crate::config::Secret;
use crate::error::{EngineError, Fault, last_lines};
use crate::error_text::without_values;
use crate::host::Host;

pub(crate) const ACTION: &str = "copy the source server";
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the new server may take to start and to load the definitions of the system tables.
const START_TIMEOUT: Duration = Duration::from_secs(1800);
/// The timeout of the whole copy. Each of its statements has a deadline of its own.
const JOB_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The job's last statement. It tells the agent that the system tables are there.
pub(crate) const SIGNAL_READY_SQL: &str = "CREATE DATABASE regent_ready;\n";
/// Extra disk space that a copy requires, for the redo log and undo growth.
const SPARE_BYTES: u64 = 256 << 20;

/// Matches the tables in `mysql` that are not copied: they are specific to one server, or statements such as `CREATE EVENT`
/// refill them. All other tables are copied, because their changes are binlogged. These include accounts, time zones, and tables
/// that a user or a cloud provider added.
pub(crate) const SKIPPED_TABLES: &str = "^((general|slow)_log.*|(gtid|help|ndb|replication|slave|spider|wsrep)_.*|(engine|server)_cost|\
    (innodb_index|innodb_table|column|index|table)_stats|event|proc|host|transaction_registry)$";

/// The versions of the local binary and of the source server, whose version string is `source`. `None` if either is unknown.
///
/// # Errors
/// The local version cannot load the source's dump.
pub(crate) async fn check_versions(
    host: &dyn Host,
    kind: EngineKind,
    source: &str,
) -> Result<Option<(Version, Version)>, EngineError> {
    let (tool, later) = match kind {
        EngineKind::Mariadb => (Tool::Mariadbd, "a later one"),
        _ => (Tool::Mysqld, "the next one"),
    };
    let args = ["--no-defaults", "--version"].map(str::to_owned).to_vec();
    let timeout_ms = u64::try_from(QUERY_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
    let job = Job::Tool { tool, args, env: Vec::new(), secrets: Vec::new(), stdout: None, stdin: None, timeout_ms };
    let output = match host.call_supervisor(Rpc::Run(job), QUERY_TIMEOUT * 2).await? {
        RpcReply::JobDone { code: 0, tail } => tail,
        // Skip the check. A broken binary is reported when the server is started.
        _ => return Ok(None),
    };
    let Some((own, old)) = Version::of(&output).zip(Version::of(source)) else { return Ok(None) };
    if own.reads_dump_of(old, kind) {
        return Ok(Some((own, old)));
    }
    let (own, old) = (own.display(kind), old.display(kind));
    let detail =
        format!("the source server is {old}, and this member's binary is {own}: install the same major version here, or {later}");
    Err(EngineError::new(ACTION, Fault::Refused, detail))
}

/// Whether a complete copy exists already. That happens if an earlier attempt removed the old data, and was interrupted before it
/// moved the copy into place.
///
/// # Errors
/// There is no copy, and too little disk space for one of `bytes`.
pub(crate) async fn copy_exists(host: &dyn Host, bytes: u64) -> Result<bool, EngineError> {
    let free = match host.call_supervisor(Rpc::Run(Job::Inspect), QUERY_TIMEOUT).await? {
        RpcReply::Inspected { empty: true, has_new: true, .. } => return Ok(true),
        RpcReply::Inspected { free_bytes, .. } => free_bytes,
        other => return Err(EngineError::new(ACTION, Fault::Tool, format!("unexpected reply: {other:?}"))),
    };
    let needed = bytes + bytes / 5 + SPARE_BYTES;
    if free < needed {
        let detail = format!("the copy needs {} MiB, {} MiB are free", needed >> 20, free >> 20);
        return Err(EngineError::new(ACTION, Fault::DiskFull, detail));
    }
    Ok(false)
}

/// The statement that shows the current binlog position. MySQL renamed it in 8.2.
pub(crate) fn binlog_status_sql(kind: EngineKind, version: &str) -> &'static str {
    let is_renamed = kind == EngineKind::Mysql && Version::of(version).is_some_and(|version| version >= Version(8, 2, 0));
    if is_renamed { "SHOW BINARY LOG STATUS" } else { "SHOW MASTER STATUS" }
}

/// The total size of the InnoDB tablespaces.
pub(crate) async fn tablespace_bytes(session: &mut Session, call: &Call, kind: EngineKind) -> Result<u64, EngineError> {
    let tablespaces = if kind == EngineKind::Mariadb { "INNODB_SYS_TABLESPACES" } else { "INNODB_TABLESPACES" };
    let sql = format!("SELECT CAST(COALESCE(SUM(FILE_SIZE), 0) AS UNSIGNED) AS bytes FROM information_schema.{tablespaces}");
    Ok(session.row(call, &sql).await?.and_then(|row| row.number("bytes")).unwrap_or(0))
}

/// The dump program's arguments for the definitions of the system tables, without [`SKIPPED_TABLES`].
pub(crate) async fn system_table_args(session: &mut Session) -> Result<Vec<String>, EngineError> {
    // Skip views too, such as MariaDB's `mysql.user`.
    let others = format!(
        "SELECT CONCAT('--ignore-table=mysql.', TABLE_NAME) FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'mysql' \
         AND (TABLE_TYPE = 'VIEW' OR TABLE_NAME REGEXP '{SKIPPED_TABLES}')"
    );
    let mut args = query_first_column(session, &others).await?;
    args.extend(
        [
            "--no-data",
            "--skip-lock-tables",
            "--no-tablespaces",
            "--skip-triggers",
            "--routines",
            "--events",
            "--databases",
            "--",
            "mysql",
        ]
        .map(str::to_owned),
    );
    Ok(args)
}

/// An option file with the login for the dump tool, or for the client that loads the dump.
pub(crate) fn login_file((user, password): (&str, &Secret), (host, port): (&str, u16), extra: &str) -> String {
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"));
    let (user, password, host) = (quoted(user), quoted(password.reveal()), quoted(host));
    format!(
        "[client]\nuser={user}\npassword={password}\nhost={host}\nport={port}\nprotocol=tcp\ndefault-character-set=utf8mb4\n{extra}"
    )
}

/// Connects to the new server once the job has run [`SIGNAL_READY_SQL`].
pub(crate) async fn connect_when_ready(loader: &Target) -> Result<Sink<'static>, EngineError> {
    let until = Instant::now() + START_TIMEOUT;
    loop {
        let attempt = async {
            let mut sink = Sink::connect(loader, None).await?;
            sink.run("DROP DATABASE regent_ready").await.map(|()| sink)
        };
        match attempt.await {
            Err(_) if Instant::now() < until => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Copies the rows of the system tables and all databases not in the SQL list `excluded`, and checks them against the source.
///
/// Returns the views, which the caller creates with [`create_programs`].
pub(crate) async fn copy_server(source: &mut Source, sink: &mut Sink<'_>, excluded: &str) -> Result<Vec<Program>, EngineError> {
    let databases = format!("SELECT SCHEMA_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME NOT IN {excluded}");
    // Sequences first, because a table may use one of another database.
    let tables = format!(
        "SELECT TABLE_SCHEMA AS db, TABLE_NAME AS name FROM information_schema.TABLES WHERE TABLE_TYPE NOT LIKE '%VIEW' \
         AND (TABLE_SCHEMA NOT IN {excluded} OR TABLE_SCHEMA = 'mysql' AND TABLE_NAME NOT REGEXP '{SKIPPED_TABLES}') \
         ORDER BY TABLE_SCHEMA <> 'mysql', TABLE_TYPE <> 'SEQUENCE', 1, 2"
    );
    let tables = source.catalog_session.rows(&statement_call(), &tables).await?;
    let mut programs = Program::read_all(&mut source.catalog_session, "mysql").await?;
    // The job has created the routines and events of `mysql`. Its triggers are created last, so that copied rows do not fire them.
    programs.retain(|program| program.kind == ProgramKind::Trigger);
    for database in query_first_column(&mut source.catalog_session, &databases).await? {
        let options = source.database_options(&database).await?;
        sink.run(&format!("CREATE DATABASE IF NOT EXISTS {}{options}", identifier(&database))).await?;
        programs.extend(Program::read_all(&mut source.catalog_session, &database).await?);
    }
    let mut rows = 0;
    for listed in &tables {
        let table = Table::read(&mut source.catalog_session, listed.text("db"), listed.text("name")).await?;
        sink.use_database(&table.database).await?;
        rows += if table.database == "mysql" {
            sink.run(&format!("DELETE FROM {}", identifier(&table.name))).await?;
            source.copy_rows(&table, sink).await?
        } else {
            source.copy_table(&table, sink).await?
        };
    }
    let (views, others) = programs.into_iter().partition(|program| program.kind == ProgramKind::View);
    create_programs(others, sink).await?;
    tracing::info!(tables = tables.len(), rows, "The copy equals the source server");
    Ok(views)
}

pub(crate) async fn create_programs(programs: Vec<Program>, sink: &mut Sink<'_>) -> Result<(), EngineError> {
    Program::create_all(programs, sink).await?.pop().map_or(Ok(()), |(program, reason)| Err(reason.with_object(program)))
}

/// A locked placeholder account for a definer.
///
/// `CREATE VIEW` checks the definers of the views and routines that the new view uses. At that time the server has not loaded the
/// copied accounts, so each definer needs a placeholder. The placeholder remains only in the server's memory, because the copy
/// replaces all rows of the grant tables with those of the source.
pub(crate) struct PlaceholderAccount {
    pub(crate) account: String,
    pub(crate) create_sql: [String; 2],
}

/// Placeholder accounts for the definers of the source's views and routines.
pub(crate) async fn definer_placeholders(source: &mut Session, excluded: &str) -> Result<Vec<PlaceholderAccount>, EngineError> {
    let definers = format!(
        "SELECT DEFINER FROM information_schema.VIEWS WHERE TABLE_SCHEMA NOT IN {excluded} \
         UNION SELECT DEFINER FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA NOT IN {excluded}"
    );
    let placeholder = |definer: &String| {
        let (kind, account, options) = match definer.rsplit_once('@').unwrap_or((definer, "")) {
            (role, "") => ("ROLE", literal(role), ""),
            // The password only satisfies a validation plugin.
            (user, host) => {
                ("USER", format!("{}@{}", literal(user), literal(host)), "IDENTIFIED BY 'q7!Zx-4Rw#9Kd+2Vm' ACCOUNT LOCK")
            }
        };
        let grant = format!("GRANT SELECT, EXECUTE, SHOW VIEW ON *.* TO {account}");
        PlaceholderAccount { create_sql: [format!("CREATE {kind} IF NOT EXISTS {account} {options}"), grant], account }
    };
    Ok(query_first_column(source, &definers).await?.iter().map(placeholder).collect())
}

/// Runs `job` and `load` concurrently. `job` starts the new server, and `load` copies the data into it and shuts it down.
/// `loader` is a login to that server and `bytes` is the source's size; both are used to report progress.
pub(crate) async fn run_import<T>(
    host: &dyn Host,
    job: Job,
    (loader, kind, bytes): (&Target, EngineKind, u64),
    load: impl Future<Output = Result<T, EngineError>>,
) -> Result<T, EngineError> {
    let job = async {
        match host.call_supervisor(Rpc::Run(job), JOB_TIMEOUT).await? {
            RpcReply::JobDone { code: 0, .. } => Ok(()),
            RpcReply::JobDone { code, tail } => {
                tracing::error!(output = last_lines(&tail, 4), "The import failed");
                // Keep only the error, without the failed statement that the client prints before it.
                let error = tail.rfind("\nERROR ").map_or(&*tail, |start| &tail[start..]);
                Err(EngineError::new(ACTION, Fault::Tool, format!("exit code {code}: {}", without_values(&last_lines(error, 4)))))
            }
            other => Err(EngineError::new(ACTION, Fault::Tool, format!("unexpected reply: {other:?}"))),
        }
    };
    let mut job = std::pin::pin!(job.fuse());
    let result = tokio::select! {
    both = futures_util::future::try_join(&mut job, load) => both.map(|((), loaded)| loaded),
    never = report_progress(host, loader, kind, bytes) => match never {},
    };
    if !job.is_terminated() {
        let _cancelled = host.call_supervisor(Rpc::CancelJob, QUERY_TIMEOUT).await;
        let _ended = timeout(QUERY_TIMEOUT, job).await;
    }
    result.map_err(|error| EngineError { doing: ACTION, ..error })
}

async fn report_progress(host: &dyn Host, loader: &Target, kind: EngineKind, total: u64) -> Infallible {
    let mut last = 0;
    loop {
        sleep(POLL_INTERVAL * 10).await;
        let call = Call::new(ACTION, QUERY_TIMEOUT);
        // The server may be busy, or not started yet.
        let Ok(mut session) = loader.connect(&call).await else { continue };
        let bytes = tablespace_bytes(&mut session, &call, kind).await.unwrap_or(last);
        if std::mem::replace(&mut last, bytes) != bytes {
            host.report_progress(
                fraction(bytes, total).min(0.98),
                &format!("{} of about {} MiB copied", bytes >> 20, total >> 20),
            );
        }
    }
}

/// The completed fraction, in 0..=1.
#[expect(clippy::cast_precision_loss, reason = "a share for people")]
pub(crate) fn fraction(copied: u64, total: u64) -> f64 {
    if total == 0 { 0.0 } else { (copied as f64 / total as f64).min(1.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_file_quotes_special_characters() {
        let text = login_file(("mover", &Secret::new("a\"b\\c#d")), ("old", 3306), "ssl-mode=REQUIRED\n");
        assert!(
            text.contains("\npassword=\"a\\\"b\\\\c#d\"\nhost=\"old\"\n") && text.ends_with("\nssl-mode=REQUIRED\n"),
            "{text}"
        );
    }
}
