//! Upgrades the system tables after a major upgrade. The server never does so itself, and lacks procedures and events until
//! `mariadb-upgrade` has run. Regent runs it on each member after the first start, before anything is applied, without binary
//! logging.

use std::time::Duration;

use regent_supervisor::protocol::{FileContent, Job, Tool};

use super::copy::{run, tool};
use super::relay::STATEMENT;
use crate::bootstrap::option_file;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::session::{Call, Row, Session, SqlError, literal};

const DOING: &str = "upgrade the system tables";
const MAY_FAIL: &str = "procedures, events or accounts may fail";
/// The system tables alone: seconds.
const LIMIT: Duration = Duration::from_secs(3600);
/// Where the tool notes the version that it ran for (under the second name before MariaDB 11). A copy lacks that, and has its donor's
/// version elsewhere (under the last name before MariaDB 11.1).
const NOTES: [&str; 4] = ["mariadb_upgrade_info", "mysql_upgrade_info", "mariadb_backup_info", "xtrabackup_info"];

/// Brings the system tables to the server's version where they are of another series. A failure keeps nobody from following: it is
/// returned for people.
pub(super) async fn where_needed(host: &dyn Host, sql: &mut Session, call: &Call, config: &Config) -> Option<EngineError> {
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
    let error = EngineError { detail: format!("{MAY_FAIL}: {}", error.detail), ..unknown() };
    tracing::error!(%error, "The system tables are still from another version");
    Some(error)
}

/// They are of another series, and nobody knows any more why.
pub(super) fn unknown() -> EngineError {
    EngineError::new(DOING, Fault::SystemTables, MAY_FAIL)
}

/// Whether the system tables are of an older series than the server. The tool of an older server refuses to touch those of a newer one.
pub(super) async fn is_needed(sql: &mut Session, call: &Call, config: &Config) -> Result<bool, EngineError> {
    Ok(versions(sql, call, config).await?.is_some_and(|row| needs(&row) && outrun(&row).is_none()))
}

/// The series of the system tables, where it is a newer one than the server's: that does without their procedures, events and accounts.
pub(super) async fn of_newer(sql: &mut Session, call: &Call, config: &Config) -> Result<Option<String>, SqlError> {
    Ok(versions(sql, call, config).await?.as_ref().and_then(outrun))
}

async fn versions(sql: &mut Session, call: &Call, config: &Config) -> Result<Option<Row>, SqlError> {
    let notes = NOTES.map(|file| format!("LOAD_FILE({})", literal(&config.data_dir.join(file).to_string_lossy())));
    let ask = format!("SELECT @@version AS now, CONVERT(COALESCE({}) USING utf8mb4) AS noted", notes.join(", "));
    sql.row(&call.within(STATEMENT), &ask).await
}

fn outrun(row: &Row) -> Option<String> {
    let (now, noted) = (series(row.text("now"))?, noted(row.text("noted"))?);
    (noted > now).then(|| format!("{}.{}", noted.0, noted.1))
}

fn needs(row: &Row) -> bool {
    let now = series(row.text("now"));
    now.is_some() && now != noted(row.text("noted"))
}

async fn upgrade(host: &dyn Host, config: &Config) -> Result<(), EngineError> {
    let (run_dir, file) = (config.run_dir.display(), config.run_dir.join("upgrade.cnf"));
    let args =
        [format!("--defaults-file={}", file.display()), "--upgrade-system-tables".to_owned(), format!("--tmpdir={run_dir}")];
    let mut job = tool(Tool::MariadbUpgrade, args.to_vec(), LIMIT);
    if let Job::Tool { secrets, .. } = &mut job {
        let text = option_file(config, "client", &format!("{run_dir}/mariadb.sock")) + "skip-ssl\n";
        secrets.push(FileContent { path: file, text });
    }
    run(host, DOING, job, LIMIT).await
}

/// In the tool's own note, or in that of a copy ("server_version = 11.8.9-MariaDB-log").
fn noted(text: &str) -> Option<(u32, u32)> {
    let of_copy = text.lines().find_map(|line| line.strip_prefix("server_version")?.trim_start().strip_prefix('='));
    series(of_copy.unwrap_or(text))
}

/// 11.8 of "11.8.9-MariaDB".
fn series(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.trim().split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_series_needs_other_system_tables() {
        let row = |noted: &str| {
            let columns = [("now", "11.8.9-MariaDB-0+deb13u1"), ("noted", noted)];
            Row::new(columns.map(|(name, value)| (name.to_owned(), Some(value.to_owned()))).to_vec())
        };
        assert!(needs(&row("10.11.6-MariaDB")) && needs(&row("11.4.2-MariaDB")) && needs(&row("")));
        assert!(!needs(&row("11.8.2-MariaDB")));
        let newer = ["12.3.3-MariaDB", "11.8.2-MariaDB", "10.11.6-MariaDB", ""].map(|noted| outrun(&row(noted)));
        assert_eq!(newer, [Some("12.3".to_owned()), None, None, None]);
        assert!(!needs(&row("uuid = 1\ntool_name = mariadb-backup\nserver_version = 11.8.9-MariaDB-log\n")));
    }
}
