//! A cluster of real servers on this machine, with its agents.
//!
//! ```text
//!   base directory                       per member
//!   ├── bin/      the regent binary      m1-supervisor ── database server   (own mount namespace, chroot)
//!   ├── secrets/  passwords, token       m1-agent                           (optionally own network namespace)
//!   ├── tls/      one CA for the run     each kept alive by a `Restarter`, as the kubelet would
//!   ├── logs/     one file per process
//!   └── m1/       agent/ db/ run/
//! ```
//!
//! A run stops everything it started: on drop, on SIGINT and SIGTERM, and after a panic. After a SIGKILL, the next run that takes
//! the same slot (a reserved port range and directory) cleans up.

mod binaries;
mod builder;
mod checkpoint;
mod chroot;
mod cleanup;
mod command;
mod disk;
mod faults;
mod files;
mod health;
mod layout;
mod nat;
mod network;
mod observe;
mod processes;
mod restarter;
mod scratch;
mod slot;
mod upgrade;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use regent_core::settings::Durability;
use regent_core::{EngineKind, MemberId, Settings};

pub use binaries::Binaries;
pub use builder::{Builder, Profile};
pub(crate) use builder::{regent_binary, regentctl_binary};
pub(crate) use command::run_verbose;
pub use faults::{Component, CrashLoop, Direction, SignalledProcesses};
pub use health::health_problem;
pub(crate) use health::view_problem;
pub use layout::{Isolation, Member, Ports};
pub(crate) use nat::Nat;
pub use observe::find_member;
pub(crate) use observe::{http_get, http_get_over};
pub use scratch::ScratchDir;
pub use slot::runtime_dir;

pub(crate) use cleanup::wait_for_interrupt;

use cleanup::Teardown;
use layout::Layout;
use restarter::Restarter;

use crate::verdict::{Verdict, worst_result};

/// A running cluster. Dropping it stops all its processes and removes its files, unless they are to be kept.
pub struct Cluster {
    layout: Layout,
    settings: Settings,
    binaries: Binaries,
    application: Account,
    regent_binary: PathBuf,
    teardown: Arc<Teardown>,
}

/// A database account.
#[derive(Clone)]
pub struct Account {
    pub user: String,
    pub password: String,
    pub database: String,
}

impl Cluster {
    /// A cluster of three members; see [`Builder`] for what can be changed.
    #[must_use]
    pub fn builder(engine: EngineKind) -> Builder {
        Builder::new(engine)
    }

    #[must_use]
    pub fn engine(&self) -> EngineKind {
        self.layout.engine
    }

    /// The settings that the cluster was created with.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    #[must_use]
    pub fn durability(&self) -> Durability {
        self.settings.durability
    }

    #[must_use]
    pub fn binaries(&self) -> &Binaries {
        &self.binaries
    }

    /// All members, ordered by ID.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.layout.members
    }

    /// The members that have a database.
    pub fn database_members(&self) -> impl Iterator<Item = &Member> {
        self.layout.members.iter().filter(|member| !member.witness)
    }

    pub fn member(&self, id: MemberId) -> Result<&Member> {
        self.layout.members.iter().find(|member| member.id == id).ok_or_else(|| anyhow!("the cluster has no member {id}"))
    }

    /// The application's account, for clients.
    #[must_use]
    pub fn app_account(&self) -> &Account {
        &self.application
    }

    /// The directory that contains all files of the cluster.
    #[must_use]
    pub fn base_dir(&self) -> &Path {
        &self.layout.base_dir
    }

    /// The file with the token for mutating API calls.
    #[must_use]
    pub fn token_file(&self) -> PathBuf {
        self.layout.token_file()
    }

    /// The directory with `ca.pem` and the members' certificates.
    #[must_use]
    pub fn tls_dir(&self) -> PathBuf {
        self.layout.tls_dir()
    }

    pub fn config_file(&self, id: MemberId) -> Result<PathBuf> {
        Ok(self.layout.config_file(self.member(id)?))
    }

    pub fn data_dir(&self, id: MemberId) -> Result<PathBuf> {
        Ok(self.layout.data_dir(self.member(id)?))
    }

    /// Log files of all processes, sorted by name.
    #[must_use]
    pub fn logs(&self) -> Vec<PathBuf> {
        files::log_files(&self.layout.log_dir())
    }

    /// A log file for a helper process. Failure reports include it.
    pub(crate) fn log_file(&self, name: &str) -> PathBuf {
        self.layout.log_dir().join(format!("{name}.log"))
    }

    /// The last `lines` lines of every log, for a failure report.
    #[must_use]
    pub fn log_tails(&self, lines: usize) -> String {
        files::log_tails(&self.layout.log_dir(), lines)
    }

    /// Keeps the files at shutdown, which then prints their location.
    pub fn keep_files(&self) {
        self.teardown.keep_files();
    }

    /// Stops all processes and removes the files. Unlike drop, it returns cleanup errors.
    pub async fn shut_down(self) -> Result<()> {
        let teardown = Arc::clone(&self.teardown);
        tokio::task::spawn_blocking(move || teardown.run()).await.context("wait for the teardown")?
    }

    /// Shuts down after a scenario, and returns its verdict or the cleanup error. After a failure it prints the log tails first.
    pub async fn finish_scenario(self, result: Result<()>) -> Result<Verdict> {
        if result.is_err() {
            eprintln!("{}", self.log_tails(40));
        }
        let shutdown = self.shut_down().await;
        worst_result(result, shutdown).map(|()| Verdict::Passed)
    }

    fn agent_restarter(&self, id: MemberId) -> Result<&Restarter> {
        self.restarter(id, "agent")
    }

    fn supervisor_restarter(&self, id: MemberId) -> Result<&Restarter> {
        self.restarter(id, "supervisor")
    }

    fn restarter(&self, id: MemberId, kind: &str) -> Result<&Restarter> {
        let name = format!("{}-{kind}", self.member(id)?.name);
        self.teardown.restarters().iter().find(|restarter| restarter.name() == name).ok_or_else(|| anyhow!("{id} has no {kind}"))
    }

    /// A timeout for tests that allows for a failover on a loaded machine.
    #[must_use]
    pub fn failover_timeout(&self) -> Duration {
        self.settings.lease() * 4 + Duration::from_secs(30)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log_tails(40));
        }
        if let Err(error) = self.teardown.run() {
            eprintln!("regent-chaos: {error:#}");
        }
    }
}

impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Account").field("user", &self.user).field("database", &self.database).finish_non_exhaustive()
    }
}
