//! Warns about the host's database configuration files, which Regent's server ignores but operators may still edit.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use regent_core::EngineKind;
use regent_core::server_settings::{canonical_name, check};
use regent_sys::fs;

use super::Config;
pub use crate::compat::config_ignored_files::*;

/// `regent init` writes this file, so that the server that MySQL's package starts during an upgrade leaves the port alone.
pub const DISPLACED_SERVER_OPTIONS: &str = "/etc/mysql/mysql.conf.d/zz-regent.cnf";

/// Where distribution packages put the server's configuration files. `*` matches any prefix of a name.
const MYSQL_PATTERNS: [&str; 6] = [
    "etc/my.cnf",
    "etc/my.cnf.d/*.cnf",
    "etc/mysql/my.cnf",
    "etc/mysql/conf.d/*.cnf",
    "etc/mysql/mysql.conf.d/*.cnf",
    "etc/mysql/mariadb.conf.d/*.cnf",
];
const POSTGRES_PATTERNS: [&str; 2] = ["etc/postgresql/*/*/postgresql.conf", "etc/postgresql/*/*/conf.d/*.conf"];

/// Parameters that only name package directories or include other files.
const IGNORED_PARAMETERS: [&str; 8] = [
    "basedir",
    "character_sets_dir",
    "include",
    "include_dir",
    "include_if_exists",
    "lc_messages_dir",
    "plugin_dir",
    "stats_temp_directory",
];

/// Warns about parameters that the host's files set and the agent's configuration lacks, except those that Regent manages.
pub fn warning(config: &Config) -> Option<String> {
    let database = config.database.as_ref()?;
    let root = config.supervisor.as_ref().and_then(|supervisor| supervisor.root.clone()).unwrap_or_else(|| "/".into());
    let mut configured: BTreeSet<String> = database.server_settings.keys().map(|name| canonical_name(name)).collect();
    // Count the data directory's `postgresql.conf` as configured, because an adoption moves most parameters there.
    configured.extend(parameter_names(
        config.engine,
        &fs::read_to_string(database.data_dir.join("postgresql.conf")).unwrap_or_default(),
    ));
    let patterns: &[&str] = if config.engine == EngineKind::Postgres { &POSTGRES_PATTERNS } else { &MYSQL_PATTERNS };
    let found: Vec<String> = patterns
        .iter()
        .flat_map(|pattern| glob(&root, pattern))
        .filter_map(|file| {
            let text = fs::read_to_string(&file).ok()?;
            let mut names = parameter_names(config.engine, &text);
            names.retain(|name| !configured.contains(name));
            let names: Vec<String> = names.into_iter().collect();
            (!names.is_empty()).then(|| format!("{} ({})", file.display(), names.join(", ")))
        })
        .collect();
    let remedy = "put the parameters you need into `database.server_settings`";
    (!found.is_empty()).then(|| format!("The server does not read {}: {remedy}", found.join(", ")))
}

fn glob(root: &Path, pattern: &str) -> Vec<PathBuf> {
    pattern.split('/').fold(vec![root.to_owned()], |found, part| match part.strip_prefix('*') {
        None => found.iter().map(|path| path.join(part)).filter(|path| path.exists()).collect(),
        Some(suffix) => found.iter().flat_map(|dir| entries_with_suffix(dir, suffix)).collect(),
    })
}

fn entries_with_suffix(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut all: Vec<PathBuf> = all.filter(|path| path.to_string_lossy().ends_with(suffix)).collect();
    all.sort();
    all
}

/// The server parameters in a file that users are allowed to set.
fn parameter_names(engine: EngineKind, text: &str) -> BTreeSet<String> {
    let mut applies = engine == EngineKind::Postgres;
    let mut names = BTreeSet::new();
    for line in text.lines().map(str::trim) {
        if engine != EngineKind::Postgres
            && let Some(section) = line.strip_prefix('[').and_then(|line| line.split(']').next())
        {
            applies = is_server_section(section);
            continue;
        }
        let name = line.split(|letter: char| letter == '=' || letter == '#' || letter.is_whitespace()).next().unwrap_or_default();
        let name = canonical_name(name);
        // Comments and `!include` lines need no handling, because they are not valid parameter names.
        if applies && !IGNORED_PARAMETERS.contains(&name.as_str()) && check(engine, &name).is_ok() {
            names.insert(name);
        }
    }
    names
}

/// Whether an option file section applies to the server. `[mysqld]` and `[mariadb-11.8]` do, but `[mariadb-dump]` does not.
fn is_server_section(section: &str) -> bool {
    let section = section.trim();
    let (program, version) = section.split_once('-').unwrap_or((section, ""));
    ["mysqld", "server", "mariadb", "mariadbd"].contains(&program) && version.chars().all(|c| c.is_ascii_digit() || c == '.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_parameters_in_server_sections_are_listed() {
        let text = "[client]\nport=3306\n[mysqld]\n# old=1\nport = 3306\nmax-connections= 500\nskip-name-resolve\n\
                    !includedir /etc/mysql/conf.d/\n[mysqldump]\nquick\n[mariadb-11.8]\nsql_mode=ANSI # as ever\n";
        let found = |engine| parameter_names(engine, text).into_iter().collect::<Vec<_>>().join(" ");
        assert_eq!(found(EngineKind::Mysql), "max_connections skip_name_resolve sql_mode");
        let text = "#fsync = off\nwork_mem 8MB\nport = 5432\ninclude_dir 'conf.d'\n";
        assert_eq!(parameter_names(EngineKind::Postgres, text).into_iter().collect::<Vec<_>>(), ["work_mem"]);
    }

    #[test]
    fn files_are_found_in_package_locations() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("etc/postgresql/17/main/conf.d");
        fs::create_dir_all(&dir).expect("create the directory");
        for name in ["mine.conf", "mine.old"] {
            fs::write(dir.join(name), "").expect("a file");
        }
        let found: Vec<PathBuf> = POSTGRES_PATTERNS.iter().flat_map(|pattern| glob(root.path(), pattern)).collect();
        assert_eq!(found, [dir.join("mine.conf")]);
    }
}
