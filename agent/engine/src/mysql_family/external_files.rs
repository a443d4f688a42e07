//! Settings of the MySQL family that put files outside of the data directory.
//!
//! ```text
//!   first database, copies, scratch servers     everything in one directory: these settings are left out
//!   the member's server                         with them; the supervisor brings the files there first (`Job::Place`)
//! ```
//!
//! So no server but the member's own ever opens a file there, and a new data directory never meets old logs.

use std::path::Path;
use std::time::Duration;

use regent_core::EngineKind;
use regent_core::server_settings::plain_name;
use regent_supervisor::protocol::{Ask, Home, Job};

use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;

/// Directories for files that belong to the data: the setting, and the files' names.
const HOMES: [(&str, &[&str]); 5] = [
    ("aria_log_dir_path", &["aria_log*"]),
    ("innodb_data_home_dir", &["ibtmp*", "ib_buffer_pool", DOUBLEWRITE[0], DOUBLEWRITE[1]]),
    ("innodb_doublewrite_dir", &DOUBLEWRITE),
    ("innodb_log_group_home_dir", &["#innodb_redo", "ib_logfile*", "undo_*_trunc.log"]),
    ("innodb_undo_directory", &["undo0*", "undo_0*", "undo_1*", "*.ibu"]),
];

const DOUBLEWRITE: [&str; 2] = ["#ib_*.dblwr", "#ib_*.bdblwr"];

/// Others that a server writes to, or in which it looks for tablespaces. Without `log_error` a tool's last words are told.
const WRITTEN: [&str; 7] = [
    "general_log_file",
    "innodb_buffer_pool_filename",
    "innodb_directories",
    "innodb_temp_tablespaces_dir",
    "log_error",
    "slow_query_log_file",
    "log_slow_query_file",
];

/// The system tablespace's files.
const SYSTEM: &str = "innodb_data_file_path";

/// Undo logs may be large, and their volume slow.
const PLACE: Duration = Duration::from_secs(12 * 3600);

/// Whether a server whose files all lie in its data directory must not be given this setting.
#[must_use]
pub fn leads_elsewhere(kind: EngineKind, given: &str) -> bool {
    // A starting MariaDB removes the temporary tables of any other server that uses the same directory.
    let shared = (kind == EngineKind::Mariadb).then_some("tmpdir");
    HOMES.iter().map(|(setting, _)| *setting).chain(WRITTEN).chain(shared).any(|setting| is(given, setting))
}

/// Whether this setting brings data outside of the data directory, and not only words for people.
#[must_use]
pub fn parts_data(given: &str) -> bool {
    HOMES.iter().any(|(setting, _)| is(given, setting))
}

/// The member's directories outside of its data directory.
#[must_use]
pub fn homes(config: &Config) -> Vec<Home> {
    let home = |(setting, files): &(&str, &[&str])| {
        let dir = value(config, setting).filter(|dir| !dir.is_empty())?;
        let mut files: Vec<String> = files.iter().map(|file| (*file).to_owned()).collect();
        if *setting == "innodb_data_home_dir" {
            files.extend(system_files(config).map(str::to_owned));
        }
        Some(Home { dir: dir.into(), files })
    };
    HOMES.iter().filter_map(home).collect()
}

/// Refuses what no copy could be made with.
///
/// # Errors
/// [`Fault::Refused`].
pub(crate) fn check(config: &Config) -> Result<(), EngineError> {
    match system_files(config).find(|file| Path::new(file).components().count() != 1) {
        Some(file) => Err(EngineError::new(
            "read the configuration",
            Fault::Refused,
            format!(
                "server setting '{SYSTEM}' names a directory ({file}), and copies would lack that file: name the directory in \
                 'innodb_data_home_dir', and the file alone here"
            ),
        )),
        None => Ok(()),
    }
}

/// Brings the files of a new data directory to where the settings want them.
///
/// # Errors
/// A directory is missing, is not the server's, holds another server's files, or has no room.
pub(crate) async fn place(host: &dyn Host, config: &Config, doing: &'static str) -> Result<(), EngineError> {
    ask(host, config, doing, false).await
}

/// Whether that can be done: asked before a copy that may take hours.
///
/// # Errors
/// As [`place`].
pub(crate) async fn look(host: &dyn Host, config: &Config, doing: &'static str) -> Result<(), EngineError> {
    ask(host, config, doing, true).await
}

async fn ask(host: &dyn Host, config: &Config, doing: &'static str, only_look: bool) -> Result<(), EngineError> {
    let homes = homes(config);
    if homes.is_empty() {
        return Ok(());
    }
    if !only_look {
        host.progress(1.0, "moving logs to their configured directories");
    }
    let asked = host.ask(Ask::Run(Job::Place { homes, only_look }), PLACE).await;
    asked.map(|_| ()).map_err(|error| EngineError { doing, ..error })
}

fn system_files(config: &Config) -> impl Iterator<Item = &str> {
    let path = value(config, SYSTEM).unwrap_or("ibdata1");
    path.split(';').filter_map(|file| file.split(':').next()).map(str::trim).filter(|file| !file.is_empty())
}

/// The last one counts.
fn value<'a>(config: &'a Config, setting: &str) -> Option<&'a str> {
    let mut given = config.server_settings.iter().rev();
    given.find(|(name, _)| is(name, setting)).map(|(_, value)| value.trim())
}

/// Whether the server takes `given` for `setting`: it knows abbreviations, too.
fn is(given: &str, setting: &str) -> bool {
    let name = plain_name(given);
    let name = name.strip_prefix("loose_").unwrap_or(&name);
    // One that stands for several settings is refused by the server.
    name == setting || (name.len() > "innodb_d".len() && setting.starts_with(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn directories_are_known_in_every_spelling_and_the_last_one_counts() {
        let homes = homes(&config(&[("innodb-log-group_home_dir", "/a"), ("loose_innodb_log_group", "/b"), ("tmpdir", "/c")]));
        assert_eq!(homes.iter().map(|home| home.dir.to_string_lossy().into_owned()).collect::<Vec<_>>(), ["/b"]);
        let mysql = |name| leads_elsewhere(EngineKind::Mysql, name);
        assert!(mysql("innodb_undo_dir") && mysql("log-error"));
        assert!(!mysql("innodb_log_file_size") && !mysql("log_error_verbosity"));
    }

    #[test]
    fn no_server_beside_a_mariadb_removes_its_temporary_tables() {
        assert!(leads_elsewhere(EngineKind::Mariadb, "tmpdir") && !leads_elsewhere(EngineKind::Mysql, "tmpdir"));
    }

    #[test]
    fn the_system_tablespace_goes_by_the_names_that_it_was_given() {
        let settings = [("innodb_data_home_dir", "/a"), ("innodb_data_file_path", "one:12M;two:10M:autoextend")];
        assert!(homes(&config(&settings))[0].files.ends_with(&["one".to_owned(), "two".to_owned()]));
        assert!(check(&config(&settings)).is_ok() && check(&config(&[])).is_ok());
        let refused = check(&config(&[("innodb_data_file_path", "ibdata1:12M;/b/two:10M:autoextend")]));
        assert!(refused.is_err_and(|error| error.detail.contains("innodb_data_home_dir")));
    }
}
