//! Finds the installed database servers and chooses one.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use regent_core::versions::{self, Version};
use regent_core::{EngineKind, Reason};

use crate::host;

/// Debian's and RHEL's paths. MariaDB comes first, because it also installs a link named `mysqld`.
const BINARIES: [&str; 7] = [
    "/usr/lib/postgresql/*/bin/postgres",
    "/usr/pgsql-*/bin/postgres",
    "/usr/bin/postgres",
    "/usr/sbin/mariadbd",
    "/usr/libexec/mariadbd",
    "/usr/sbin/mysqld",
    "/usr/libexec/mysqld",
];

#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) engine: EngineKind,
    pub(crate) binary: PathBuf,
    pub(crate) version: Version,
}

impl Server {
    fn parse(binary: &Path, banner: &str) -> Option<Self> {
        let markers = [("PostgreSQL", EngineKind::Postgres), ("MariaDB", EngineKind::Mariadb), (" Ver ", EngineKind::Mysql)];
        let (_, engine) = markers.into_iter().find(|(marker, _)| banner.contains(marker))?;
        Some(Self { engine, binary: binary.to_owned(), version: Version::of(banner)? })
    }

    pub(crate) fn user(&self) -> &'static str {
        if self.engine == EngineKind::Postgres { "postgres" } else { "mysql" }
    }

    pub(crate) fn display_name(&self) -> String {
        format!("{} {}", self.engine, self.version.display(self.engine))
    }

    /// Checks the server's prerequisites other than its binary.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let user = self.user();
        ensure!(host::run("id", &[user]).is_ok(), "the user {user}, who runs the server, does not exist: create it");
        let can_clone = self.engine != EngineKind::Mariadb
            || ["mariadb-backup", "mariabackup"]
                .iter()
                .any(|tool| self.binary.with_file_name(tool).exists() || host::run(tool, &["--version"]).is_ok());
        ensure!(can_clone, Reason::ProgramMissing.tag("MariaDB members clone with mariadb-backup: install that package"));
        Ok(())
    }
}

/// Returns the installed servers, newest first.
pub(crate) fn installed(explicit: Option<&Path>) -> anyhow::Result<Vec<Server>> {
    let inspect = |binary: &Path| Server::parse(binary, &host::version(binary).ok()?);
    if let Some(binary) = explicit {
        let message = || format!("{} is not a working postgres, mysqld or mariadbd: correct --server", binary.display());
        return Ok(vec![inspect(binary).with_context(|| Reason::ProgramMissing.tag(message()))?]);
    }
    let mut found: Vec<Server> = BINARIES.into_iter().flat_map(host::glob_paths).filter_map(|binary| inspect(&binary)).collect();
    found.sort_by_key(|server| Reverse(server.version));
    Ok(found)
}

pub(crate) fn only_engine(installed: &[Server]) -> anyhow::Result<EngineKind> {
    let missing = "no database server is installed: install PostgreSQL, MySQL or MariaDB, or specify its binary with --server";
    let engine = installed.first().with_context(|| Reason::ProgramMissing.tag(missing))?.engine;
    let is_only = installed.iter().all(|server| server.engine == engine);
    ensure!(is_only, "this host has {}: choose one with --engine", display_names(installed));
    Ok(engine)
}

/// The first server of `engine` that can both clone and be cloned by a server of version `peer`.
pub(crate) fn choose(installed: &[Server], engine: EngineKind, peer: Option<Version>) -> anyhow::Result<Server> {
    let compatible = |own: Version, peer| match engine {
        EngineKind::Mysql => own.can_clone(peer),
        _ => !own.is_newer_major(peer, engine) && !peer.is_newer_major(own, engine),
    };
    let fits = |server: &&Server| server.engine == engine && peer.is_none_or(|peer| compatible(server.version, peer));
    let Some(server) = installed.iter().find(fits) else {
        let version = peer.map(|peer| format!(" {}", peer.display(engine))).unwrap_or_default();
        bail!(Reason::VersionMismatch.tag(format!(
            "the cluster needs {engine}{version}, but this host has {}: install that server, or specify it with --server",
            display_names(installed)
        )));
    };
    let verdict = versions::check_version(engine, &server.version.display(engine));
    ensure!(!verdict.refuses(true), Reason::VersionMismatch.tag(verdict.message));
    Ok(server.clone())
}

fn display_names(servers: &[Server]) -> String {
    let mut titles: Vec<String> = servers.iter().map(Server::display_name).collect();
    titles.dedup();
    if titles.is_empty() { "no database server".to_owned() } else { titles.join(" and ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setup_chooses_the_installed_server_with_the_clusters_engine_and_major_version() {
        let banners = ["postgres (PostgreSQL) 18.1", "postgres (PostgreSQL) 17.2", "mysqld  Ver 11.8.3-MariaDB for Linux"];
        let installed = banners.map(|banner| Server::parse(Path::new("/server"), banner).unwrap());
        let chosen = |engine, peer| choose(&installed, engine, Version::of(peer)).ok().map(|server| server.display_name());
        assert_eq!(chosen(EngineKind::Postgres, "").unwrap(), "postgres 18.1");
        assert_eq!(chosen(EngineKind::Postgres, "17.6").unwrap(), "postgres 17.2");
        assert_eq!(chosen(EngineKind::Mariadb, "11.4.3"), None);
        assert_eq!(chosen(EngineKind::Mysql, ""), None);
        assert!(only_engine(&installed).is_err() && only_engine(&installed[..2]).is_ok());
    }
}
