//! Settings of the MySQL family that put files outside of the data directory.
//!
//! ```text
//!   bootstrap, clones, scratch servers    everything in one directory: these settings are omitted
//!   the member's server                   uses them; the supervisor first moves the files there (`Job::Place`)
//! ```
//!
//! So only the member's own server opens files in those directories, and a new data directory never sees old logs.

use std::path::Path;
use std::time::Duration;

use regent_core::EngineKind;
use regent_core::server_settings::canonical_name;
use regent_supervisor::protocol::{ExternalDir, Job, Rpc};

use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;

/// Settings that relocate data files, each with the patterns of its files.
const DATA_DIRS: [(&str, &[&str]); 5] = [
    ("aria_log_dir_path", &["aria_log*"]),
    ("innodb_data_home_dir", &["ibtmp*", "ib_buffer_pool", DOUBLEWRITE[0], DOUBLEWRITE[1]]),
    ("innodb_doublewrite_dir", &DOUBLEWRITE),
    ("innodb_log_group_home_dir", &["#innodb_redo", "ib_logfile*", "undo_*_trunc.log"]),
    ("innodb_undo_directory", &["undo0*", "undo_0*", "undo_1*", "*.ibu"]),
];

const DOUBLEWRITE: [&str; 2] = ["#ib_*.dblwr", "#ib_*.bdblwr"];

/// Settings besides [`DATA_DIRS`] that name a path which the server writes to or scans for tablespaces. Without `log_error`, a
/// server that a supervisor job starts logs to stderr, so the agent can also report its last lines.
const OTHER_PATHS: [&str; 7] = [
    "general_log_file",
    "innodb_buffer_pool_filename",
    "innodb_directories",
    "innodb_temp_tablespaces_dir",
    "log_error",
    "slow_query_log_file",
    "log_slow_query_file",
];

/// The system tablespace's files.
const DATA_FILE_PATH: &str = "innodb_data_file_path";

/// The timeout for moving files to their configured directories. It is long, because undo logs may be large, and their volume
/// slow.
const MOVE_TIMEOUT: Duration = Duration::from_secs(12 * 3600);

/// Whether this setting must be omitted for a server that keeps all its files in its data directory.
#[must_use]
pub fn is_external_path(kind: EngineKind, name: &str) -> bool {
    // Omit `tmpdir` too: a starting MariaDB removes the temporary tables of any other server that uses that directory.
    let shared = (kind == EngineKind::Mariadb).then_some("tmpdir");
    DATA_DIRS.iter().map(|(setting, _)| *setting).chain(OTHER_PATHS).chain(shared).any(|setting| is_setting(name, setting))
}

/// Whether this setting puts data outside the data directory, rather than only diagnostic logs.
#[must_use]
pub fn relocates_data(name: &str) -> bool {
    DATA_DIRS.iter().any(|(setting, _)| is_setting(name, setting))
}

/// The member's directories outside of its data directory.
#[must_use]
pub fn external_dirs(config: &Config) -> Vec<ExternalDir> {
    let resolve = |(setting, files): &(&str, &[&str])| {
        let dir = setting_value(config, setting).filter(|dir| !dir.is_empty())?;
        let mut files: Vec<String> = files.iter().map(|file| (*file).to_owned()).collect();
        if *setting == "innodb_data_home_dir" {
            files.extend(system_tablespace_files(config).map(str::to_owned));
        }
        Some(ExternalDir { dir: dir.into(), files })
    };
    DATA_DIRS.iter().filter_map(resolve).collect()
}

/// Refuses a file layout that cannot be cloned.
pub(crate) fn check_layout(config: &Config) -> Result<(), EngineError> {
    match system_tablespace_files(config).find(|file| Path::new(file).components().count() != 1) {
        Some(file) => Err(EngineError::new(
            "read the configuration",
            Fault::Refused,
            format!(
                "server setting '{DATA_FILE_PATH}' names a directory ({file}), and copies would lack that file: name the directory in \
                 'innodb_data_home_dir', and the file alone here"
            ),
        )),
        None => Ok(()),
    }
}

/// Moves the files of a new data directory to their configured directories.
///
/// # Errors
/// A directory is missing, has another owner, holds another server's files, or lacks free space.
pub(crate) async fn relocate(host: &dyn Host, config: &Config, action: &'static str) -> Result<(), EngineError> {
    run_job(host, config, action, false).await
}

/// Checks that [`relocate`] would succeed, before a copy that may take hours.
pub(crate) async fn check_dirs(host: &dyn Host, config: &Config, action: &'static str) -> Result<(), EngineError> {
    run_job(host, config, action, true).await
}

async fn run_job(host: &dyn Host, config: &Config, action: &'static str, check_only: bool) -> Result<(), EngineError> {
    let dirs = external_dirs(config);
    if dirs.is_empty() {
        return Ok(());
    }
    if !check_only {
        host.report_progress(1.0, "moving logs to their configured directories");
    }
    let result = host.call_supervisor(Rpc::Run(Job::Place { homes: dirs, only_look: check_only }), MOVE_TIMEOUT).await;
    result.map(|_| ()).map_err(|error| EngineError { doing: action, ..error })
}

fn system_tablespace_files(config: &Config) -> impl Iterator<Item = &str> {
    let path = setting_value(config, DATA_FILE_PATH).unwrap_or("ibdata1");
    path.split(';').filter_map(|file| file.split(':').next()).map(str::trim).filter(|file| !file.is_empty())
}

/// The configured value of `setting`. The last occurrence wins.
fn setting_value<'a>(config: &'a Config, setting: &str) -> Option<&'a str> {
    let mut settings = config.server_settings.iter().rev();
    settings.find(|(name, _)| is_setting(name, setting)).map(|(_, value)| value.trim())
}

/// Whether the server interprets `option` as `setting`. It also accepts abbreviations.
fn is_setting(option: &str, setting: &str) -> bool {
    let name = canonical_name(option);
    let name = name.strip_prefix("loose_").unwrap_or(&name);
    // Ambiguous abbreviations need no check here, because the server refuses them.
    name == setting || (name.len() > "innodb_d".len() && setting.starts_with(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn directory_settings_match_any_spelling_and_the_last_wins() {
        let dirs =
            external_dirs(&config(&[("innodb-log-group_home_dir", "/a"), ("loose_innodb_log_group", "/b"), ("tmpdir", "/c")]));
        assert_eq!(dirs.iter().map(|each| each.dir.to_string_lossy().into_owned()).collect::<Vec<_>>(), ["/b"]);
        let mysql = |name| is_external_path(EngineKind::Mysql, name);
        assert!(mysql("innodb_undo_dir") && mysql("log-error"));
        assert!(!mysql("innodb_log_file_size") && !mysql("log_error_verbosity"));
    }

    #[test]
    fn tmpdir_is_omitted_only_for_mariadb() {
        assert!(is_external_path(EngineKind::Mariadb, "tmpdir") && !is_external_path(EngineKind::Mysql, "tmpdir"));
    }

    #[test]
    fn system_tablespace_files_follow_the_configured_names() {
        let settings = [("innodb_data_home_dir", "/a"), ("innodb_data_file_path", "one:12M;two:10M:autoextend")];
        assert!(external_dirs(&config(&settings))[0].files.ends_with(&["one".to_owned(), "two".to_owned()]));
        assert!(check_layout(&config(&settings)).is_ok() && check_layout(&config(&[])).is_ok());
        let refused = check_layout(&config(&[("innodb_data_file_path", "ibdata1:12M;/b/two:10M:autoextend")]));
        assert!(refused.is_err_and(|error| error.detail.contains("innodb_data_home_dir")));
    }
}
