//! A cluster of real servers on this machine, with its agents.
//!
//! ```text
//!   base directory                       per member
//!   ├── bin/      the agent's program    m1-supervisor ── database server   (own mount namespace, chroot)
//!   ├── secrets/  passwords, token       m1-agent                           (own network namespace, if asked for)
//!   ├── tls/      one CA for the run     each kept alive by a `Keeper`, as the kubelet would
//!   ├── logs/     one file a process
//!   └── m1/       agent/ db/ run/
//! ```
//!
//! What a run starts it also ends: on drop, on SIGINT and SIGTERM, after a panic; what a SIGKILLed run left behind the next
//! run finds by its slot and removes.

mod builder;
mod checkpoint;
mod cleanup;
mod command;
mod disk;
mod faults;
mod files;
mod health;
mod keeper;
mod layout;
mod nat;
mod network;
mod observe;
mod processes;
mod scratch;
mod slot;
mod source;
mod upgrade;
mod world;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use regent_core::settings::Durability;
use regent_core::{EngineKind, MemberId, Settings};

pub(crate) use builder::regent_program;
pub use builder::{Builder, Profile};
pub(crate) use command::run_shown;
pub use faults::{CrashLoop, Direction, Killed, Part};
pub(crate) use health::missing;
pub use health::missing_for_health;
pub use layout::{Isolation, Member, Ports};
pub(crate) use nat::Nat;
pub use observe::member_of;
pub(crate) use observe::{get_at, get_over};
pub use scratch::Scratch;
pub use slot::runtime_dir;
pub use source::Source;

pub(crate) use cleanup::interrupted;

use cleanup::Teardown;
use keeper::Keeper;
use layout::Layout;

use crate::verdict::{Verdict, worst};

/// A running cluster. Dropping it ends everything that it started and removes its files, unless they are to be kept.
pub struct Cluster {
    layout: Layout,
    settings: Settings,
    source: Source,
    application: Account,
    regent: PathBuf,
    teardown: Arc<Teardown>,
}

/// An account of the database.
#[derive(Clone)]
pub struct Account {
    /// Its name.
    pub user: String,
    /// Its password.
    pub password: String,
    /// Its database.
    pub database: String,
}

// === impl Cluster ===

impl Cluster {
    /// A cluster of three members; see [`Builder`] for what can be changed.
    #[must_use]
    pub fn builder(engine: EngineKind) -> Builder {
        Builder::new(engine)
    }

    /// The kind of its servers.
    #[must_use]
    pub fn engine(&self) -> EngineKind {
        self.layout.engine
    }

    /// The settings that it was created with.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Whether commits were asked to wait for replicas.
    #[must_use]
    pub fn durability(&self) -> Durability {
        self.settings.durability
    }

    /// Where its servers' programs come from.
    #[must_use]
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// All members, by id.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.layout.members
    }

    /// The members that have a database.
    pub fn databases(&self) -> impl Iterator<Item = &Member> {
        self.layout.members.iter().filter(|member| !member.witness)
    }

    /// One member.
    ///
    /// # Errors
    /// When the cluster has no such member.
    pub fn member(&self, id: MemberId) -> Result<&Member> {
        self.layout.members.iter().find(|member| member.id == id).ok_or_else(|| anyhow!("the cluster has no member {id}"))
    }

    /// The application's account, for clients.
    #[must_use]
    pub fn application(&self) -> &Account {
        &self.application
    }

    /// `host:port` of every router's read-write port: what a client tries in turn.
    #[must_use]
    pub fn read_write_addresses(&self) -> Vec<String> {
        self.databases().map(Member::read_write_address).collect()
    }

    /// `host:port` of every router's read-only port.
    #[must_use]
    pub fn read_only_addresses(&self) -> Vec<String> {
        self.databases().map(Member::read_only_address).collect()
    }

    /// The directory of everything that belongs to the cluster.
    #[must_use]
    pub fn base(&self) -> &Path {
        &self.layout.base
    }

    /// The file with the token for changing calls of the API.
    #[must_use]
    pub fn token_file(&self) -> PathBuf {
        self.layout.token_file()
    }

    /// The directory with `ca.pem` and the members' certificates.
    #[must_use]
    pub fn tls_dir(&self) -> PathBuf {
        self.layout.tls_dir()
    }

    /// The settings file of one member.
    ///
    /// # Errors
    /// When the cluster has no such member.
    pub fn settings_file(&self, id: MemberId) -> Result<PathBuf> {
        Ok(self.layout.settings_file(self.member(id)?))
    }

    /// The data directory of one member's server.
    ///
    /// # Errors
    /// When the cluster has no such member.
    pub fn data_dir(&self, id: MemberId) -> Result<PathBuf> {
        Ok(self.layout.data_dir(self.member(id)?))
    }

    /// Log files of all processes, by name.
    #[must_use]
    pub fn logs(&self) -> Vec<PathBuf> {
        files::logs(&self.layout.log_dir())
    }

    /// Where a program beside the cluster may write what it says, for the same report.
    pub(crate) fn log_file(&self, name: &str) -> PathBuf {
        self.layout.log_dir().join(format!("{name}.log"))
    }

    /// The last `lines` lines of every log, for a failure's report.
    #[must_use]
    pub fn tails(&self, lines: usize) -> String {
        files::tails(&self.layout.log_dir(), lines)
    }

    /// Keeps the files when the cluster ends, and tells where they will be.
    pub fn keep_files(&self) {
        self.teardown.keep_files();
    }

    /// Ends everything now and removes the files. Drop does the same; this one reports what could not be removed.
    ///
    /// # Errors
    /// What was left behind.
    pub async fn shut_down(self) -> Result<()> {
        let teardown = Arc::clone(&self.teardown);
        tokio::task::spawn_blocking(move || teardown.run()).await.context("wait for the teardown")?
    }

    /// Ends it after a scene, and returns the verdict; of one that failed the ends of the logs are printed before they are gone.
    ///
    /// # Errors
    /// What went wrong in the scene, else what was left behind.
    pub async fn conclude(self, played: Result<()>) -> Result<Verdict> {
        if played.is_err() {
            eprintln!("{}", self.tails(40));
        }
        let ended = self.shut_down().await;
        worst(played, ended).map(|()| Verdict::Passed)
    }

    fn agent(&self, id: MemberId) -> Result<&Keeper> {
        self.keeper(id, "agent")
    }

    fn supervisor(&self, id: MemberId) -> Result<&Keeper> {
        self.keeper(id, "supervisor")
    }

    fn keeper(&self, id: MemberId, kind: &str) -> Result<&Keeper> {
        let name = format!("{}-{kind}", self.member(id)?.name);
        self.teardown.keepers().iter().find(|keeper| keeper.name() == name).ok_or_else(|| anyhow!("{id} has no {kind}"))
    }

    /// Longest time in which a failover of this cluster must be over on a loaded machine: for tests' deadlines.
    #[must_use]
    pub fn patience(&self) -> Duration {
        self.settings.lease() * 4 + Duration::from_secs(30)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.tails(40));
        }
        if let Err(error) = self.teardown.run() {
            eprintln!("regent-chaos: {error:#}");
        }
    }
}

// === impl Account ===

impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Account").field("user", &self.user).field("database", &self.database).finish_non_exhaustive()
    }
}
