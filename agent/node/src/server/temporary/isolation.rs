//! Keeps a temporary server away from the live data and the network.
//!
//! Every start passes through [`IsolatedHost`]. It first redirects or refuses links that lead out of the copied data directory,
//! which needs no kernel support. The supervisor then starts the server in a [`Sandbox`], which also blocks unforeseen access.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_trait::async_trait;
use regent_core::EngineKind;
use regent_core::server_settings::variable_name;
use regent_engine::{EngineError, Fault, Host};
use regent_supervisor::protocol::{Job, Rpc, RpcReply, Start, Tool};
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
/// Parameters forced on a temporary PostgreSQL server. Even when promoted, it must not archive WAL, consume subscriptions or run
/// `pg_cron` jobs. Its shared memory files stay in its own data directory.
const POSTGRES_OVERRIDES: [&str; 4] =
    ["archive_mode=off", "max_logical_replication_workers=0", "cron.launch_active_jobs=off", "dynamic_shared_memory_type=mmap"];

/// A supervisor link that sandboxes the server and its tools.
pub(super) struct IsolatedHost {
    pub(super) link: SupervisorLink,
    /// `None`: the server runs on the original data, as in an adoption.
    pub(super) isolation: Option<Isolation>,
}

#[derive(Clone)]
pub(super) struct Isolation {
    engine: EngineKind,
    data_dir: PathBuf,
    /// Whether the server may write through links that lead out of `data_dir`. True if the copy will become this member's data.
    allows_external_links: bool,
    sandbox: Sandbox,
}

impl Isolation {
    /// `server` configures the temporary server, and `member` the live one.
    pub(super) fn new(engine: EngineKind, server: &regent_engine::Config, member: &Database, supervisor: &Supervisor) -> Self {
        let data = server.data_dir.clone();
        let mut writable = ["", ".new", ".tmp"].map(|suffix| with_suffix(&data, suffix)).to_vec();
        writable.extend(regent_engine::external_dirs(server).into_iter().map(|home| home.dir).chain([server.run_dir.clone()]));
        writable.extend(member.sandbox.writable.iter().cloned());
        writable.extend(keyring::directories(&server.server_settings, supervisor, &member.data_dir));
        let is_key_service = |name: &str| KEY_SERVICES.iter().any(|service| variable_name(name).starts_with(service));
        let needs_network = member.sandbox.network || server.server_settings.iter().any(|(name, _)| is_key_service(name));
        let network = if needs_network { Network::Open } else { Network::AcceptOnly };
        Self { engine, allows_external_links: data == member.data_dir, data_dir: data, sandbox: Sandbox { writable, network } }
    }

    /// Adds the sandbox and the parameter overrides to `start`, and checks the data directory's links. Blocking I/O.
    fn confine_start(mut self, mut start: Start) -> anyhow::Result<Start> {
        match self.engine {
            EngineKind::Postgres => {
                tablespaces::move_inside(&self.data_dir)?;
                start.args.extend(POSTGRES_OVERRIDES.iter().flat_map(|setting| ["-c", setting]).map(str::to_owned));
            }
            EngineKind::Mysql => {
                let (tmp, owner) = (with_suffix(&self.data_dir, ".tmp"), fs::metadata(&self.data_dir)?);
                fs::create_dir_all(&tmp).and_then(|()| fs::lchown(&tmp, Some(owner.uid()), Some(owner.gid())))?;
                start
                    .args
                    .extend(["tmpdir", "innodb-tmpdir", "replica-load-tmpdir"].map(|name| format!("--{name}={}", tmp.display())));
                start.args.push("--event-scheduler=OFF".to_owned());
            }
            EngineKind::Mariadb => {
                start.args.push(format!("--innodb-tmpdir={}", with_suffix(&self.data_dir, ".tmp").display()));
                // Make the server ignore DATA DIRECTORY clauses, which a compressed statement in the binlog may still contain.
                start.args.push("--skip-symbolic-links".to_owned());
            }
        }
        for (link, target) in external_links(&self.data_dir)? {
            ensure!(self.allows_external_links, "{} leads to {}, which may hold live data", link.display(), target.display());
            self.sandbox.writable.push(target);
        }
        if self.engine == EngineKind::Postgres {
            // Edit the WAL only after the link check above, which ensures that `pg_wal` is not the live server's.
            tablespaces::redirect_wal(&self.data_dir)?;
        }
        start.env.push(self.sandbox.variable());
        Ok(start)
    }

    /// The sandbox of a tool that runs a server on the copy.
    fn tool_sandbox(&self, tool: Tool, args: &[String]) -> Option<Sandbox> {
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
impl Host for IsolatedHost {
    async fn call_supervisor(&self, mut rpc: Rpc, deadline: Duration) -> Result<RpcReply, EngineError> {
        match (&mut rpc, self.isolation.clone()) {
            (Rpc::Start(start), Some(isolation)) => {
                let original = std::mem::take(start);
                let confined = tokio::task::spawn_blocking(move || isolation.confine_start(original))
                    .await
                    .unwrap_or_else(|error| Err(error.into()));
                *start = confined
                    .map_err(|error| EngineError::new("isolate the temporary server", Fault::Refused, format!("{error:#}")))?;
            }
            (Rpc::Run(Job::Tool { tool, args, env, .. }), Some(isolation)) => {
                env.extend(isolation.tool_sandbox(*tool, args).map(|sandbox| sandbox.variable()));
            }
            _ => {}
        }
        Host::call_supervisor(&self.link, rpc, deadline).await
    }

    fn report_progress(&self, fraction: f64, step: &str) {
        self.link.report_progress(fraction, step);
    }
}

/// Each link by which the server would write outside `data`, with the directory that it leads to.
fn external_links(data: &Path) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
    let (mut dirs, mut links) = (vec![data.to_owned()], Vec::new());
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))? {
            let (path, kind) = entry.and_then(|entry| Ok((entry.path(), entry.file_type()?)))?;
            if kind.is_dir() && !path.ends_with("lost+found") {
                dirs.push(path);
            } else if kind.is_symlink() && holds_data(path.strip_prefix(data)?) {
                let is_inside =
                    fs::canonicalize(&path).is_ok_and(|to| fs::canonicalize(data).is_ok_and(|data| to.starts_with(data)));
                links.extend((!is_inside).then_some((path.clone(), dir.join(fs::read_link(&path)?))));
            } else if path.extension().is_some_and(|ext| ext == "isl") {
                // An `.isl` file links to a table with a DATA DIRECTORY. Remove it if `mariadb-backup` has put the table next to
                // it.
                match path.with_extension("ibd").exists() {
                    true => fs::remove_file(&path)?,
                    false => links.push((path.clone(), Path::new(fs::read_to_string(&path)?.trim_end()).with_file_name(""))),
                }
            }
        }
    }
    Ok(links)
}

/// Whether `path` holds database files, as opposed to linked certificates, settings or logs, to which no temporary server writes.
pub fn holds_data(path: &Path) -> bool {
    let top = path.iter().next().and_then(|top| top.to_str()).unwrap_or_default();
    let is_table = path.extension().is_some_and(|ext| ["ibd", "MYD", "MYI", "MAD", "MAI"].iter().any(|known| ext == *known));
    is_table || matches!(top, "base" | "global") || (top.starts_with("pg_") && top != "pg_log" && !top.contains('.'))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn copy_with_a_symlink_to_live_data_is_refused_before_the_server_starts() {
        let [copy, live] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let sandbox = Sandbox { writable: Vec::new(), network: Network::AcceptOnly };
        let isolation =
            Isolation { engine: EngineKind::Postgres, data_dir: copy.path().to_owned(), allows_external_links: false, sandbox };
        ["pg_tblspc", "pg_wal"].iter().for_each(|name| fs::create_dir(copy.path().join(name)).expect("a directory"));
        symlink(live.path(), copy.path().join("log")).expect("a link");
        let start = isolation.clone().confine_start(Start::default()).expect("a log directory holds no data");
        assert!(start.args.contains(&"cron.launch_active_jobs=off".to_owned()));
        symlink(live.path(), copy.path().join("pg_tblspc/16400")).expect("a link");
        let refusal = isolation.confine_start(Start::default()).expect_err("refused").to_string();
        assert!(refusal.contains("pg_tblspc/16400 leads to"), "{refusal}");
    }
}
