//! Finds the database instances that exist on this host before Regent, such as the one that a distribution's package creates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use regent_core::{EngineKind, Reason};
use regent_node::pod::existing_data::SET_ASIDE_NAME;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

use crate::host;

const DATA_DIRS: [&str; 4] = ["/var/lib/postgresql/*/*", "/var/lib/pgsql/data", "/var/lib/pgsql/*/data", "/var/lib/mysql"];
/// The first OID that PostgreSQL assigns to user-created databases and files.
const FIRST_USER_OID: u32 = 16_384;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Instance {
    pub(crate) directory: PathBuf,
    /// Whether a user has created a database or a table.
    pub(crate) has_data: bool,
    pub(crate) is_running: bool,
    pub(crate) unit: Option<String>,
}

impl Instance {
    /// The path of this instance's `start.conf`. Debian starts PostgreSQL according to that file, even if the unit is disabled.
    pub(crate) fn start_conf(&self) -> Option<PathBuf> {
        let (version, name) = self.unit.as_ref()?.strip_prefix("postgresql@")?.strip_suffix(".service")?.split_once('-')?;
        Some(format!("/etc/postgresql/{version}/{name}/start.conf").into())
    }

    pub(crate) fn require_stoppable(&self) -> anyhow::Result<()> {
        let message = format!("a server runs on {} without a systemd unit of its own: stop it", self.directory.display());
        ensure!(!self.is_running || self.unit.is_some(), Reason::StillRunning.tag(message));
        Ok(())
    }
}

pub(crate) fn find(engine: EngineKind) -> anyhow::Result<Vec<Instance>> {
    let running: BTreeMap<PathBuf, Option<String>> =
        host::glob_paths("/proc/[0-9]*").filter_map(|path| server_process(&path)).collect();
    let packaged =
        DATA_DIRS.into_iter().flat_map(host::glob_paths).filter(|path| !path.to_string_lossy().contains(SET_ASIDE_NAME));
    let packaged = packaged.filter_map(|path| fs::canonicalize(&path).ok());
    let directories: BTreeSet<PathBuf> = packaged.chain(running.keys().cloned()).collect();
    let marker = if engine == EngineKind::Postgres { "global/pg_control" } else { "mysql" };
    let inspect = |directory: PathBuf| {
        Ok(Instance {
            has_data: has_data(engine, &directory).with_context(|| format!("cannot inspect {}", directory.display()))?,
            is_running: running.contains_key(&directory),
            unit: match running.get(&directory) {
                Some(unit) => unit.clone(),
                None => packaged_units(&directory).into_iter().find(|unit| host::has_unit(unit)),
            },
            directory,
        })
    };
    directories.into_iter().filter(|directory| directory.join(marker).exists()).map(inspect).collect()
}

/// The data directory and unit of a server that is not in a container.
fn server_process(process: &Path) -> Option<(PathBuf, Option<String>)> {
    let is_database = |name: &str| ["postgres", "postmaster", "mysql", "mariadb"].iter().any(|start| name.starts_with(start));
    let name = fs::read_to_string(process.join("comm")).ok()?;
    let is_server = ["postgres", "postmaster", "mysqld", "mariadbd"].contains(&name.trim());
    if !is_server || fs::read_link(process.join("ns/pid")).ok() != fs::read_link("/proc/self/ns/pid").ok() {
        return None;
    }
    // Accept only database units: a server started by hand may be in the cgroup of cron or sshd, which must not be disabled.
    let groups = fs::read_to_string(process.join("cgroup")).ok()?;
    let unit = groups.split(['/', '\n']).find(|name| is_database(name) && name.ends_with(".service"));
    Some((fs::read_link(process.join("cwd")).ok()?, unit.map(str::to_owned)))
}

fn packaged_units(directory: &Path) -> Vec<String> {
    match directory.to_string_lossy().split('/').collect::<Vec<_>>()[..] {
        [.., "postgresql", version, name] => vec![format!("postgresql@{version}-{name}.service")],
        [.., "pgsql", version, "data"] => vec![format!("postgresql-{version}.service")],
        [.., "pgsql", "data"] => vec!["postgresql.service".to_owned()],
        [.., "mysql"] => ["mariadb.service", "mysql.service", "mysqld.service"].map(str::to_owned).into(),
        _ => Vec::new(),
    }
}

/// Whether a user has created a database or a table in `directory`. Checks only file names, because the server may be stopped or
/// have an unknown password.
fn has_data(engine: EngineKind, directory: &Path) -> anyhow::Result<bool> {
    let root = glob::Pattern::escape(&directory.to_string_lossy());
    let patterns: &[&str] = if engine == EngineKind::Postgres { &["base/*", "base/*/*", "pg_tblspc/*"] } else { &["*"] };
    for pattern in patterns {
        for path in glob::glob(&format!("{root}/{pattern}"))? {
            let path = path?;
            let is_user_data = match &*path.file_name().unwrap_or_default().to_string_lossy() {
                name if engine == EngineKind::Postgres => name.parse().is_ok_and(|oid: u32| oid >= FIRST_USER_OID),
                "mysql" | "sys" | "performance_schema" | "lost+found" => false,
                // Some MariaDB packages create this database, so it counts only if it has tables.
                "test" => fs::read_dir(&path)?.flatten().any(|file| file.file_name() != "db.opt"),
                name => path.is_dir() && !name.starts_with(['#', '.']),
            };
            if is_user_data {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_in_a_default_database_counts_as_data() {
        for (engine, fresh, table) in [
            (EngineKind::Postgres, ["base/1/1259", "base/5/2619_vm", "pg_tblspc"], "base/5/16384"),
            (EngineKind::Mariadb, ["mysql/db.frm", "#innodb_redo", "test/db.opt"], "test/orders.ibd"),
        ] {
            let directory = tempfile::Builder::new().prefix("[data]").tempdir().unwrap();
            let has_data_with = |path| {
                fs::create_dir_all(directory.path().join(path)).unwrap();
                has_data(engine, directory.path()).unwrap()
            };
            assert_eq!(fresh.map(has_data_with), [false; 3]);
            assert!(has_data_with(table));
        }
    }
}
