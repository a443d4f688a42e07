//! Creates a data directory, either empty or as a clone of a donor.
//!
//! ```text
//!   copier: the member's own server, as it is ── CLONE INSTANCE … DATA DIRECTORY ──► <data>.new     donor ──┘
//!           a scratch server in <data>.scratch (when the own directory is empty or does not start)
//! ```
//!
//! The copier (the clone recipient) runs as a job, not as the member's server: only the agent reaches it, it stays read-only, and
//! its exit does not count as a crash. `CLONE … DATA DIRECTORY` needs no writable server (tested on 9.7), and omits the donor's
//! `auto.cnf`, so the clone gets its own identity.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_core::{EngineKind, MemberId};
use regent_supervisor::protocol::{Ask, Done, FileContent, Job, Tool};
use tokio::time::Instant;

use super::donor_relay::DonorRelay;
use super::{Mysql, accounts, settings};
use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::external_files;
use crate::mysql_family::session::{Call, Session, SqlError, literal};
use crate::traits::*;
use crate::types::Donor;
use crate::{bootstrap, user_accounts};

const DOING: &str = "make a copy";

/// By which the donor is verified; in the run directory while the copier runs.
const DONOR_CA: &str = "donor-ca.pem";

/// The tool alone takes about 3 s. A volume that is slow on its first use makes hours of it, and it would begin anew.
const INITIALISE: Duration = Duration::from_secs(12 * 3600);

/// Recovery after a crash included. After that a scratch server is quicker.
const OWN_COPIER_START: Duration = Duration::from_secs(600);

/// Small requests to the supervisor.
pub(super) const SMALL: Duration = Duration::from_secs(30);

/// For removing what may be a whole copy.
pub(super) const REMOVE: Duration = Duration::from_secs(3600);

/// The longest copy: bounds a server that never ends.
pub(super) const COPY: Duration = Duration::from_secs(30 * 24 * 3600);

const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// How long a copier waits for a donor that serves another clone.
const DONOR_WAIT: Duration = Duration::from_secs(60);
const DONOR_RETRY: Duration = Duration::from_secs(1);
/// The donor's `ER_CLONE_TOO_MANY_CONCURRENT_CLONES`. The recipient reports that number only in the text of its own error.
const DONOR_BUSY: &str = " 3634 :";

/// Room beside the donor's data: redo log, undo growth.
const SPARE_BYTES: u64 = 256 << 20;

impl Mysql {
    /// See [`crate::traits::Lifecycle::initialise`].
    pub(super) async fn initialise_data(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        let doing = "initialise";
        bootstrap::begin(host).await?;
        let owner = user_accounts::owners_password(&self.config);
        let accounts = accounts::first_start(&self.config, members, &owner);
        self.initialise_directory(host, doing, &self.config.data_dir.clone(), accounts).await?;
        external_files::place(host, &self.config, doing).await?;
        let found = bootstrap::find(host, &self.config).await?;
        if found.is_work() {
            bootstrap::run_scripts(host, &found, self.scripts(&owner)).await?;
        }
        bootstrap::end(host).await
    }

    fn scripts(&self, owner: &Secret) -> bootstrap::Scripts {
        let alone = [
            "default-time-zone=SYSTEM",
            "skip-networking=ON",
            "skip-log-bin",
            "super-read-only=OFF",
            "read-only=OFF",
            "offline-mode=OFF",
        ];
        bootstrap::family_scripts(&self.config, "mysql", &self.run_file("mysql.sock"), self.start(), &alone, owner)
    }

    pub(super) async fn initialise_directory(
        &self,
        host: &dyn Host,
        doing: &'static str,
        data: &Path,
        accounts: String,
    ) -> Result<(), EngineError> {
        let init_file = self.run_file("init.sql");
        let args = settings::initialise_arguments(&self.config, &data.to_string_lossy(), &init_file.to_string_lossy());
        let job = self.mysqld(args, vec![FileContent { path: init_file, text: accounts }], INITIALISE);
        match host.ask(Ask::Run(job), INITIALISE + SMALL).await? {
            Done::JobDone { code: 0, .. } => Ok(()),
            Done::JobDone { code, tail } => {
                Err(EngineError::new(doing, tool_fault(&tail), format!("mysqld exited with {code}: {tail}")))
            }
            other => Err(EngineError::new(doing, Fault::Tool, format!("unexpected reply {other:?}"))),
        }
    }

    pub(super) fn mysqld(&self, args: Vec<String>, secrets: Vec<FileContent>, limit: Duration) -> Job {
        let timeout_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        Job::Tool { tool: Tool::Mysqld, args, env: Vec::new(), secrets, stdout: None, stdin: None, timeout_ms }
    }

    /// See [`crate::traits::Reclone::reclone`].
    pub(super) async fn take_copy(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        let DirectoryState { empty, complete, free } = inspect(host).await?;
        if complete {
            return Ok(());
        }
        if let Some(bytes) = donor.bytes
            && free < bytes.saturating_add(bytes / 20).saturating_add(SPARE_BYTES)
        {
            let detail = format!("the copy needs {} MiB and {} MiB are free", bytes >> 20, free >> 20);
            return Err(EngineError::new(DOING, Fault::DiskFull, detail));
        }
        external_files::look(host, &self.config, DOING).await?;
        host.ask(Ask::Run(Job::RemoveNew), REMOVE).await?;
        self.copy_beside(host, donor, empty).await?;
        external_files::place(host, &self.config, DOING).await
    }

    async fn copy_beside(&self, host: &dyn Host, donor: &Donor, empty: bool) -> Result<(), EngineError> {
        // With files elsewhere the own server is left as it is: until the swap it must be able to go back to them.
        if !empty && external_files::homes(&self.config).is_empty() {
            host.progress(0.0, "starting the local server as clone recipient");
            match self.copy_with(host, donor, &self.config.data_dir.clone(), OWN_COPIER_START).await {
                // A server that never came up: its directory is broken, or its accounts are not ours.
                Err(CopyError::NoCopier(error)) => {
                    tracing::warn!(%error, "the local server is unusable, creating a temporary one")
                }
                Err(CopyError::Copy(error)) => return Err(error),
                Ok(()) => return Ok(()),
            }
        }
        self.copy_with_scratch(host, donor).await
    }

    /// The scratch server lives in `<data>.scratch`, and is gone when the copy is made.
    async fn copy_with_scratch(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        host.progress(0.0, "creating a temporary server as clone recipient");
        host.ask(Ask::Run(Job::RemoveScratch), REMOVE).await?;
        let scratch = beside(&self.config.data_dir, ".scratch");
        self.initialise_directory(host, DOING, &scratch, accounts::scratch(&self.config)).await?;
        let copied = self.copy_with(host, donor, &scratch, COPY).await.map_err(CopyError::into_inner);
        host.ask(Ask::Run(Job::RemoveScratch), SMALL).await?;
        copied
    }

    /// Runs a copier on `data` and lets it copy; it has ended when this returns.
    async fn copy_with(&self, host: &dyn Host, donor: &Donor, data: &Path, start: Duration) -> Result<(), CopyError> {
        let args = settings::copier_arguments(&self.config, &data.to_string_lossy());
        let anchors = self.donor_anchors(donor);
        let secrets = anchors.iter().map(|text| FileContent { path: self.run_file(DONOR_CA), text: text.clone() }).collect();
        let job = host.ask(Ask::Run(self.mysqld(args, secrets, COPY)), COPY + SMALL);
        tokio::pin!(job);
        let worked = tokio::select! {
            // It ended before we told it to.
            ended = &mut job => return Err(CopyError::NoCopier(copier_ended(ended))),
            worked = self.drive_copier(host, donor, start) => worked,
        };
        // `SHUTDOWN` was sent; if it did not help, the job is ended.
        if tokio::time::timeout(SMALL, &mut job).await.is_err() {
            host.ask(Ask::CancelJob, SMALL).await.map_err(CopyError::Copy)?;
            let _ = tokio::time::timeout(SMALL, &mut job).await;
        }
        worked
    }

    /// By which the copier verifies whom it speaks to.
    fn donor_anchors(&self, donor: &Donor) -> Option<String> {
        let wire = &self.config.wire;
        wire.anchors(if wire.trust(donor.member).is_carried() { self.config.member } else { donor.member })
    }

    async fn drive_copier(&self, host: &dyn Host, donor: &Donor, start: Duration) -> Result<(), CopyError> {
        let mut session = self.copier_is_up(host, start).await.map_err(CopyError::NoCopier)?;
        let copied = tokio::select! {
            copied = self.clone_from(&mut session, donor) => copied,
            stalled = self.watch_copy(host, donor) => Err(stalled),
        };
        self.end_copier(host).await;
        copied.map_err(CopyError::Copy)
    }

    /// Waits until a server that runs as a job lets the agent in.
    pub(super) async fn copier_is_up(&self, host: &dyn Host, start: Duration) -> Result<Session, EngineError> {
        let until = Instant::now() + start;
        loop {
            match self.admin_port.connect(&Call::new(DOING, SMALL)).await {
                Ok(session) => return Ok(session),
                Err(failed) if Instant::now() > until || failed.fault() == Fault::Denied => {
                    let _ = host.ask(Ask::CancelJob, SMALL).await;
                    return Err(failed.error);
                }
                Err(_) => tokio::time::sleep(LOOK_AGAIN / 4).await,
            }
        }
    }

    pub(super) async fn end_copier(&self, host: &dyn Host) {
        // A clone that stalled may hold its session for long: a new one.
        let call = Call::new(DOING, SMALL);
        let ended = match self.admin_port.connect(&call).await {
            Ok(mut session) => session.run(&call, "SHUTDOWN").await,
            Err(failed) => Err(failed),
        };
        if let Err(failed) = ended {
            tracing::warn!(error = %failed, "the clone recipient did not accept SHUTDOWN, ending its job");
            let _ = host.ask(Ask::CancelJob, SMALL).await;
        }
    }

    async fn clone_from(&self, session: &mut Session, donor: &Donor) -> Result<(), EngineError> {
        let call = Call::new(DOING, COPY);
        let target = beside(&self.config.data_dir, ".new");
        let no_way =
            |error: io::Error| call.error(Fault::Server, format!("relay the clone recipient to {}: {error}", donor.host));
        let carried = self.config.wire.carry(EngineKind::Mysql, donor.member, (&donor.host, donor.port)).map_err(no_way)?;
        let relay = match carried {
            Some(_) => None,
            None => DonorRelay::where_needed(&donor.host, donor.port).await.map_err(no_way)?,
        };
        let near = carried.or_else(|| relay.as_ref().map(DonorRelay::port));
        let (host, port) = near.map_or((donor.host.as_str(), donor.port), |port| ("127.0.0.1", port));
        // With a CA the copier verifies the donor's certificate, or that of the agent, which verifies the donor.
        let ca = self.donor_anchors(donor).map(|_| self.run_file(DONOR_CA).display().to_string());
        let sql = format!(
            "SET GLOBAL clone_ssl_ca = {}; SET GLOBAL clone_valid_donor_list = {}; CLONE INSTANCE FROM '{}'@{}:{} IDENTIFIED BY {} DATA DIRECTORY = {} REQUIRE SSL",
            literal(&ca.unwrap_or_default()),
            literal(&format!("{host}:{port}")),
            accounts::CLONE_ACCOUNT,
            literal(host),
            port,
            literal(self.config.replication_password.reveal()),
            literal(&target.to_string_lossy()),
        );
        clone_when_free(session, &call, &sql).await.map_err(|failed| {
            // 3862 carries the donor's words.
            let refused = ["Access denied", "offline mode", "locked"].iter().any(|words| failed.error.detail.contains(words));
            let fault = if refused { Fault::Refused } else { failed.error.fault };
            EngineError { fault, ..failed.error }
        })
    }
}

/// A donor serves one clone at a time, and the replicas of a new cluster ask at once. Waiting is cheaper than a new copier.
async fn clone_when_free(session: &mut Session, call: &Call, sql: &str) -> Result<(), SqlError> {
    let until = Instant::now() + DONOR_WAIT;
    loop {
        match session.run(call, sql).await {
            Err(failed) if failed.error.detail.contains(DONOR_BUSY) && Instant::now() < until => {}
            result => return result,
        }
        tokio::time::sleep(DONOR_RETRY).await;
    }
}

/// Whether another copier may help.
enum CopyError {
    /// The copier never answered.
    NoCopier(EngineError),
    /// The copy failed.
    Copy(EngineError),
}

// === impl CopyError ===

impl CopyError {
    fn into_inner(self) -> EngineError {
        match self {
            Self::NoCopier(error) | Self::Copy(error) => error,
        }
    }
}

pub(super) fn copier_ended(ended: Result<Done, EngineError>) -> EngineError {
    match ended {
        Err(error) => error,
        Ok(Done::JobDone { code, tail }) => {
            EngineError::new(DOING, tool_fault(&tail), format!("mysqld exited with {code}: {tail}"))
        }
        Ok(other) => EngineError::new(DOING, Fault::Tool, format!("unexpected reply {other:?}")),
    }
}

fn tool_fault(tail: &str) -> Fault {
    if tail.contains("No space left") || tail.contains("errno: 28") { Fault::DiskFull } else { Fault::Tool }
}

/// `<data>.new` and the like.
pub(super) fn beside(data: &Path, suffix: &str) -> PathBuf {
    let mut name = data.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// What lies there.
struct DirectoryState {
    empty: bool,
    /// A complete copy, whose swap was interrupted when the old data were gone.
    complete: bool,
    /// Bytes.
    free: u64,
}

async fn inspect(host: &dyn Host) -> Result<DirectoryState, EngineError> {
    match host.ask(Ask::Run(Job::Inspect), SMALL).await? {
        Done::Inspected { empty, free_bytes, has_new, .. } => {
            Ok(DirectoryState { empty, complete: has_new && empty, free: free_bytes })
        }
        other => Err(EngineError::new("inspect the data directory", Fault::Tool, format!("unexpected reply {other:?}"))),
    }
}
