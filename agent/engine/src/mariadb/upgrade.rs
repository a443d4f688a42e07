//! Upgrades the system tables after a major upgrade. The server never does so itself, and lacks procedures and events until
//! `mariadb-upgrade` has run. Regent runs it on each member after the first start, before anything is applied, without binary
//! logging.

use std::time::Duration;

use regent_supervisor::protocol::{FileContent, Job, Tool};

use super::copy::{run_tool, tool_job};
use super::relay::SQL_TIMEOUT;
use crate::bootstrap::option_file;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::session::{Call, Row, Session, SqlError, literal};

const ACTION: &str = "upgrade the system tables";
const CONSEQUENCE: &str = "procedures, events or accounts may fail";
/// Upgrading only the system tables normally takes seconds.
const TIMEOUT: Duration = Duration::from_secs(3600);
/// The files that may hold the system tables' version, in order of preference. `mariadb-upgrade` records its version in
/// `mariadb_upgrade_info` (`mysql_upgrade_info` before MariaDB 11). A clone lacks that file, and has its donor's version in
/// `mariadb_backup_info` (`xtrabackup_info` before 11.1).
const VERSION_FILES: [&str; 4] = ["mariadb_upgrade_info", "mysql_upgrade_info", "mariadb_backup_info", "xtrabackup_info"];

/// Upgrades system tables of another major version. A failure does not prevent replication, and is returned for the operator.
pub(super) async fn run_if_needed(host: &dyn Host, sql: &mut Session, call: &Call, config: &Config) -> Option<EngineError> {
    match is_needed(sql, call, config).await {
        Ok(true) => {}
        Ok(false) => return None,
        Err(error) => {
            tracing::warn!(%error, "The version of the system tables is unknown");
            return None;
        }
    }
    tracing::info!("The system tables are from another version: running mariadb-upgrade");
    let Err(error) = upgrade(host, config).await else {
        tracing::info!("The system tables match the server version");
        return None;
    };
    let error = EngineError { detail: format!("{CONSEQUENCE}: {}", error.detail), ..outdated_error() };
    tracing::error!(%error, "The system tables are still from another version");
    Some(error)
}

/// The error for outdated system tables, without a known cause.
pub(super) fn outdated_error() -> EngineError {
    EngineError::new(ACTION, Fault::SystemTables, CONSEQUENCE)
}

/// Whether the system tables have an older major version than the server. `mariadb-upgrade` refuses newer ones.
pub(super) async fn is_needed(sql: &mut Session, call: &Call, config: &Config) -> Result<bool, EngineError> {
    Ok(read_versions(sql, call, config).await?.is_some_and(|row| major_differs(&row) && newer_version(&row).is_none()))
}

/// The system tables' major version, if it is newer than the server's. The server then cannot use the procedures, events and
/// accounts in them.
pub(super) async fn newer_schema_version(sql: &mut Session, call: &Call, config: &Config) -> Result<Option<String>, SqlError> {
    Ok(read_versions(sql, call, config).await?.as_ref().and_then(newer_version))
}

async fn read_versions(sql: &mut Session, call: &Call, config: &Config) -> Result<Option<Row>, SqlError> {
    let files = VERSION_FILES.map(|file| format!("LOAD_FILE({})", literal(&config.data_dir.join(file).to_string_lossy())));
    let query = format!("SELECT @@version AS now, CONVERT(COALESCE({}) USING utf8mb4) AS noted", files.join(", "));
    sql.row(&call.within(SQL_TIMEOUT), &query).await
}

fn newer_version(row: &Row) -> Option<String> {
    let (running, recorded) = (major_version(row.text("now"))?, recorded_version(row.text("noted"))?);
    (recorded > running).then(|| format!("{}.{}", recorded.0, recorded.1))
}

fn major_differs(row: &Row) -> bool {
    let running = major_version(row.text("now"));
    running.is_some() && running != recorded_version(row.text("noted"))
}

async fn upgrade(host: &dyn Host, config: &Config) -> Result<(), EngineError> {
    let (run_dir, file) = (config.run_dir.display(), config.run_dir.join("upgrade.cnf"));
    let args =
        [format!("--defaults-file={}", file.display()), "--upgrade-system-tables".to_owned(), format!("--tmpdir={run_dir}")];
    let mut job = tool_job(Tool::MariadbUpgrade, args.to_vec(), TIMEOUT);
    if let Job::Tool { secrets, .. } = &mut job {
        let text = option_file(config, "client", &format!("{run_dir}/mariadb.sock")) + "skip-ssl\n";
        secrets.push(FileContent { path: file, text });
    }
    run_tool(host, ACTION, job, TIMEOUT).await
}

/// Parses the version file of `mariadb-upgrade`, or that of a clone ("server_version = 11.8.9-MariaDB-log").
fn recorded_version(text: &str) -> Option<(u32, u32)> {
    let from_clone = text.lines().find_map(|line| line.strip_prefix("server_version")?.trim_start().strip_prefix('='));
    major_version(from_clone.unwrap_or(text))
}

/// For example, (11, 8) for "11.8.9-MariaDB".
fn major_version(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.trim().split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_different_major_version_needs_an_upgrade() {
        let row = |recorded: &str| {
            let columns = [("now", "11.8.9-MariaDB-0+deb13u1"), ("noted", recorded)];
            Row::new(columns.map(|(name, value)| (name.to_owned(), Some(value.to_owned()))).to_vec())
        };
        assert!(major_differs(&row("10.11.6-MariaDB")) && major_differs(&row("11.4.2-MariaDB")) && major_differs(&row("")));
        assert!(!major_differs(&row("11.8.2-MariaDB")));
        let newer = ["12.3.3-MariaDB", "11.8.2-MariaDB", "10.11.6-MariaDB", ""].map(|recorded| newer_version(&row(recorded)));
        assert_eq!(newer, [Some("12.3".to_owned()), None, None, None]);
        assert!(!major_differs(&row("uuid = 1\ntool_name = mariadb-backup\nserver_version = 11.8.9-MariaDB-log\n")));
    }
}
