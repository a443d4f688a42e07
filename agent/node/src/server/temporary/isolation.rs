//! Keeps a temporary server away from the live data and the network.
//!
//! Every start passes through [`Isolated`]. It first redirects or refuses whatever in the copy points outside, which needs no
//! kernel support. It then has the supervisor start the server in a [`Sandbox`], which also stops what nobody foresaw.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_trait::async_trait;
use regent_core::EngineKind;
use regent_core::server_settings::variable_name;
use regent_engine::{EngineError, Fault, Host};
use regent_supervisor::protocol::{Ask, Done, Job, Start, Tool};
use regent_supervisor::sandbox::{Network, Sandbox};
use regent_sys::file::with_suffix;
use regent_sys::fs;

use super::{keyring, tablespaces};
use crate::config::{Database, Supervisor};
use crate::server::supervisor_link::SupervisorLink;

/// Prefixes of settings by which a server gets its encryption keys over the network.
const KEY_SERVICES: [&str; 7] = [
    "aws_key_management",
    "hashicorp_key_management",
    "keyring_aws",
    "keyring_hashicorp",
    "keyring_oci",
    "keyring_okv",
    "keyring_vault",
];
/// A promoted copy must not archive WAL, consume subscriptions or run jobs. Its shared memory files lie in its own directory.
const QUIET_POSTGRES: [&str; 4] =
    ["archive_mode=off", "max_logical_replication_workers=0", "cron.launch_active_jobs=off", "dynamic_shared_memory_type=mmap"];

/// The supervisor of a temporary server.
pub(super) struct Isolated {
    pub(super) link: SupervisorLink,
    /// `None`: the server runs on the original data, as in an adoption.
    pub(super) limits: Option<Limits>,
}

#[derive(Clone)]
pub(super) struct Limits {
    engine: EngineKind,
    data: PathBuf,
    /// The copy is to become this member's data, so what its links lead to is its own.
    owns_links: bool,
    sandbox: Sandbox,
}

impl Limits {
    /// For the server that `server` describes, on the member that `member` describes.
    pub(super) fn new(engine: EngineKind, server: &regent_engine::Config, member: &Database, supervisor: &Supervisor) -> Self {
        let data = server.data_dir.clone();
        let mut writable = ["", ".new", ".tmp"].map(|end| with_suffix(&data, end)).to_vec();
        writable.extend(regent_engine::homes(server).into_iter().map(|home| home.dir).chain([server.run_dir.clone()]));
        writable.extend(member.sandbox.writable.iter().cloned());
        writable.extend(keyring::directories(&server.server_settings, supervisor, &member.data_dir));
        let is_key_service = |name: &str| KEY_SERVICES.iter().any(|service| variable_name(name).starts_with(service));
        let is_open = member.sandbox.network || server.server_settings.iter().any(|(name, _)| is_key_service(name));
        let network = if is_open { Network::Open } else { Network::AcceptOnly };
        Self { engine, owns_links: data == member.data_dir, data, sandbox: Sandbox { writable, network } }
    }

    /// Blocks.
    fn confine_start(mut self, mut start: Start) -> anyhow::Result<Start> {
        match self.engine {
            EngineKind::Postgres => {
                tablespaces::move_inside(&self.data)?;
                start.args.extend(QUIET_POSTGRES.iter().flat_map(|setting| ["-c", setting]).map(str::to_owned));
            }
            EngineKind::Mysql => {
                let (tmp, owner) = (with_suffix(&self.data, ".tmp"), fs::metadata(&self.data)?);
                fs::create_dir_all(&tmp).and_then(|()| fs::lchown(&tmp, Some(owner.uid()), Some(owner.gid())))?;
                start
                    .args
                    .extend(["tmpdir", "innodb-tmpdir", "replica-load-tmpdir"].map(|name| format!("--{name}={}", tmp.display())));
                start.args.push("--event-scheduler=OFF".to_owned());
            }
            EngineKind::Mariadb => {
                start.args.push(format!("--innodb-tmpdir={}", with_suffix(&self.data, ".tmp").display()));
                // A compressed statement in the binlog may still name a DATA DIRECTORY.
                start.args.push("--skip-symbolic-links".to_owned());
            }
        }
        for (link, target) in links_out(&self.data)? {
            ensure!(self.owns_links, "{} leads to {}, which may hold live data", link.display(), target.display());
            self.sandbox.writable.push(target);
        }
        if self.engine == EngineKind::Postgres {
            // Only now is `pg_wal` known to be the copy's own.
            tablespaces::redirect_wal(&self.data)?;
        }
        start.env.push(self.sandbox.variable());
        Ok(start)
    }

    /// The sandbox of a tool that runs a server on the copy.
    fn of_tool(&self, tool: Tool, args: &[String]) -> Option<Sandbox> {
        let mut sandbox = self.sandbox.clone();
        match tool {
            Tool::PgUpgrade => {
                sandbox.writable.extend(args.iter().filter_map(|arg| arg.strip_prefix("--old-datadir=")).map(PathBuf::from));
                let network = if sandbox.network == Network::Open { Network::Open } else { Network::UnixOnly };
                Some(Sandbox { network, ..sandbox })
            }
            Tool::MariadbBackup if args.iter().any(|arg| arg == "--prepare") => Some(sandbox),
            _ => None,
        }
    }
}

#[async_trait]
impl Host for Isolated {
    async fn ask(&self, mut what: Ask, deadline: Duration) -> Result<Done, EngineError> {
        match (&mut what, self.limits.clone()) {
            (Ask::Start(start), Some(limits)) => {
                let given = std::mem::take(start);
                let confined = tokio::task::spawn_blocking(move || limits.confine_start(given))
                    .await
                    .unwrap_or_else(|error| Err(error.into()));
                *start = confined
                    .map_err(|error| EngineError::new("isolate the temporary server", Fault::Refused, format!("{error:#}")))?;
            }
            (Ask::Run(Job::Tool { tool, args, env, .. }), Some(limits)) => {
                env.extend(limits.of_tool(*tool, args).map(|sandbox| sandbox.variable()));
            }
            _ => {}
        }
        Host::ask(&self.link, what, deadline).await
    }

    fn progress(&self, share: f64, what: &str) {
        self.link.progress(share, what);
    }
}

/// Each link by which the server would write outside `data`, with the directory that it leads to.
fn links_out(data: &Path) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
    let (mut folders, mut found) = (vec![data.to_owned()], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).with_context(|| format!("cannot read {}", folder.display()))? {
            let (path, kind) = entry.and_then(|entry| Ok((entry.path(), entry.file_type()?)))?;
            if kind.is_dir() && !path.ends_with("lost+found") {
                folders.push(path);
            } else if kind.is_symlink() && holds_data(path.strip_prefix(data)?) {
                let is_inside =
                    fs::canonicalize(&path).is_ok_and(|to| fs::canonicalize(data).is_ok_and(|data| to.starts_with(data)));
                found.extend((!is_inside).then_some((path.clone(), folder.join(fs::read_link(&path)?))));
            } else if path.extension().is_some_and(|end| end == "isl") {
                // InnoDB's link to a table with a DATA DIRECTORY. `mariadb-backup` puts the table itself beside it.
                match path.with_extension("ibd").exists() {
                    true => fs::remove_file(&path)?,
                    false => found.push((path.clone(), Path::new(fs::read_to_string(&path)?.trim_end()).with_file_name(""))),
                }
            }
        }
    }
    Ok(found)
}

/// Users also link certificates, settings and log directories into a data directory. No temporary server writes to those.
pub fn holds_data(path: &Path) -> bool {
    let top = path.iter().next().and_then(|top| top.to_str()).unwrap_or_default();
    let is_table = path.extension().is_some_and(|end| ["ibd", "MYD", "MYI", "MAD", "MAI"].iter().any(|known| end == *known));
    is_table || matches!(top, "base" | "global") || (top.starts_with("pg_") && top != "pg_log" && !top.contains('.'))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_copy_that_leads_to_live_files_is_refused_without_help_from_the_kernel() {
        let [copy, live] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let sandbox = Sandbox { writable: Vec::new(), network: Network::AcceptOnly };
        let limits = Limits { engine: EngineKind::Postgres, data: copy.path().to_owned(), owns_links: false, sandbox };
        ["pg_tblspc", "pg_wal"].iter().for_each(|name| fs::create_dir(copy.path().join(name)).expect("a directory"));
        symlink(live.path(), copy.path().join("log")).expect("a link");
        let start = limits.clone().confine_start(Start::default()).expect("a log directory holds no data");
        assert!(start.args.contains(&"cron.launch_active_jobs=off".to_owned()));
        symlink(live.path(), copy.path().join("pg_tblspc/16400")).expect("a link");
        let refusal = limits.confine_start(Start::default()).expect_err("refused").to_string();
        assert!(refusal.contains("pg_tblspc/16400 leads to"), "{refusal}");
    }
}
