//! Creates a data directory, either empty or as a clone of a donor.
//!
//! ```text
//!   recipient: the member's own server ── CLONE INSTANCE … DATA DIRECTORY ──► <data>.new ◄── donor
//!              or a scratch server in <data>.scratch, if the data directory is empty or does not start
//! ```
//!
//! The supervisor runs the recipient as a one-off job, not as the member's server: only the agent reaches it, it stays read-only,
//! and its exit does not count as a crash. `CLONE … DATA DIRECTORY` needs no writable server (tested on 9.7), and omits the
//! donor's `auto.cnf`, so the clone gets its own identity.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_core::{EngineKind, MemberId};
use regent_supervisor::protocol::{FileContent, Job, Rpc, RpcReply, Tool};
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

const ACTION: &str = "make a copy";

/// The CA file that verifies the donor's certificate. It is in the run directory while the recipient runs.
const DONOR_CA: &str = "donor-ca.pem";

/// Timeout for initializing a data directory. It is generous, because initialization starts over after a timeout. Initialization
/// usually takes 3 s, but hours on a volume that is slow on first use.
const INIT_TIMEOUT: Duration = Duration::from_secs(12 * 3600);

/// For starting the member's own server as recipient, including crash recovery. Beyond this, a scratch server is faster.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// For small requests to the supervisor.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Generous, because the directory to remove may hold a complete clone.
pub(super) const REMOVE_TIMEOUT: Duration = Duration::from_secs(3600);

/// For a full copy. It only guards against a server that never exits.
pub(super) const COPY_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a recipient waits for a donor that serves another clone.
const DONOR_WAIT: Duration = Duration::from_secs(60);
const DONOR_RETRY: Duration = Duration::from_secs(1);
/// The donor's `ER_CLONE_TOO_MANY_CONCURRENT_CLONES`. The recipient reports that number only in the text of its own error.
const DONOR_BUSY: &str = " 3634 :";

/// Extra disk space that a clone requires, for the redo log and undo growth.
const SPARE_BYTES: u64 = 256 << 20;

impl Mysql {
    /// See [`crate::traits::Lifecycle::initialise`].
    pub(super) async fn initialise_data(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        let action = "initialise";
        bootstrap::begin_init(host).await?;
        let owner = user_accounts::owner_password(&self.config);
        let accounts = accounts::bootstrap_sql(&self.config, members, &owner);
        self.initialise_directory(host, action, &self.config.data_dir.clone(), accounts).await?;
        external_files::relocate(host, &self.config, action).await?;
        let found = bootstrap::find_scripts(host, &self.config).await?;
        if found.needs_server() {
            bootstrap::run_scripts(host, &found, self.script_context(&owner)).await?;
        }
        bootstrap::finish_init(host).await
    }

    fn script_context(&self, owner: &Secret) -> bootstrap::ScriptContext {
        let options = [
            "default-time-zone=SYSTEM",
            "skip-networking=ON",
            "skip-log-bin",
            "super-read-only=OFF",
            "read-only=OFF",
            "offline-mode=OFF",
        ];
        bootstrap::mysql_family_context(
            &self.config,
            "mysql",
            &self.run_file("mysql.sock"),
            self.start_request(),
            &options,
            owner,
        )
    }

    pub(super) async fn initialise_directory(
        &self,
        host: &dyn Host,
        action: &'static str,
        data: &Path,
        accounts: String,
    ) -> Result<(), EngineError> {
        let init_file = self.run_file("init.sql");
        let args = settings::initialise_arguments(&self.config, &data.to_string_lossy(), &init_file.to_string_lossy());
        let job = self.mysqld_job(args, vec![FileContent { path: init_file, text: accounts }], INIT_TIMEOUT);
        match host.call_supervisor(Rpc::Run(job), INIT_TIMEOUT + SHORT_TIMEOUT).await? {
            RpcReply::JobDone { code: 0, .. } => Ok(()),
            RpcReply::JobDone { code, tail } => {
                Err(EngineError::new(action, classify_output(&tail), format!("mysqld exited with {code}: {tail}")))
            }
            other => Err(EngineError::new(action, Fault::Tool, format!("unexpected reply {other:?}"))),
        }
    }

    pub(super) fn mysqld_job(&self, args: Vec<String>, secrets: Vec<FileContent>, timeout: Duration) -> Job {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        Job::Tool { tool: Tool::Mysqld, args, env: Vec::new(), secrets, stdout: None, stdin: None, timeout_ms }
    }

    /// See [`crate::traits::Reclone::reclone`].
    pub(super) async fn clone_donor(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        let DirectoryState { empty, has_complete_clone: complete, free_bytes: free } = inspect_data_dir(host).await?;
        if complete {
            return Ok(());
        }
        if let Some(bytes) = donor.bytes
            && free < bytes.saturating_add(bytes / 20).saturating_add(SPARE_BYTES)
        {
            let detail = format!("the copy needs {} MiB and {} MiB are free", bytes >> 20, free >> 20);
            return Err(EngineError::new(ACTION, Fault::DiskFull, detail));
        }
        external_files::check_dirs(host, &self.config, ACTION).await?;
        host.call_supervisor(Rpc::Run(Job::RemoveNew), REMOVE_TIMEOUT).await?;
        self.clone_to_new(host, donor, empty).await?;
        external_files::relocate(host, &self.config, ACTION).await
    }

    async fn clone_to_new(&self, host: &dyn Host, donor: &Donor, empty: bool) -> Result<(), EngineError> {
        // Do not use the member's server if it has files outside the data directory: they must stay usable until the clone is
        // swapped in.
        if !empty && external_files::external_dirs(&self.config).is_empty() {
            host.report_progress(0.0, "starting the local server as clone recipient");
            match self.clone_with_recipient(host, donor, &self.config.data_dir.clone(), START_TIMEOUT).await {
                // The server did not start: its directory is corrupt, or it lacks this cluster's accounts.
                Err(CloneError::NoRecipient(error)) => {
                    tracing::warn!(%error, "the local server is unusable, creating a temporary one")
                }
                Err(CloneError::Failed(error)) => return Err(error),
                Ok(()) => return Ok(()),
            }
        }
        self.clone_with_scratch(host, donor).await
    }

    /// Clones with a new, empty server in `<data>.scratch` as the recipient. That directory is removed afterwards.
    async fn clone_with_scratch(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        host.report_progress(0.0, "creating a temporary server as clone recipient");
        host.call_supervisor(Rpc::Run(Job::RemoveScratch), REMOVE_TIMEOUT).await?;
        let scratch = sibling_dir(&self.config.data_dir, ".scratch");
        self.initialise_directory(host, ACTION, &scratch, accounts::scratch_sql(&self.config)).await?;
        let copied = self.clone_with_recipient(host, donor, &scratch, COPY_TIMEOUT).await.map_err(CloneError::into_inner);
        host.call_supervisor(Rpc::Run(Job::RemoveScratch), SHORT_TIMEOUT).await?;
        copied
    }

    /// Starts a recipient on `data` and runs the clone. The recipient has exited when this returns.
    async fn clone_with_recipient(
        &self,
        host: &dyn Host,
        donor: &Donor,
        data: &Path,
        timeout: Duration,
    ) -> Result<(), CloneError> {
        let args = settings::recipient_args(&self.admin.live.desired(), &data.to_string_lossy());
        let ca_pem = self.donor_ca(donor);
        let secrets = ca_pem.iter().map(|text| FileContent { path: self.run_file(DONOR_CA), text: text.clone() }).collect();
        let job = host.call_supervisor(Rpc::Run(self.mysqld_job(args, secrets, COPY_TIMEOUT)), COPY_TIMEOUT + SHORT_TIMEOUT);
        tokio::pin!(job);
        let result = tokio::select! {
            // The recipient exited unexpectedly.
            ended = &mut job => return Err(CloneError::NoRecipient(exit_error(ended))),
            result = self.run_clone(host, donor, timeout) => result,
        };
        // `SHUTDOWN` was sent. If the server is still running, the job is cancelled.
        if tokio::time::timeout(SHORT_TIMEOUT, &mut job).await.is_err() {
            host.call_supervisor(Rpc::CancelJob, SHORT_TIMEOUT).await.map_err(CloneError::Failed)?;
            let _ = tokio::time::timeout(SHORT_TIMEOUT, &mut job).await;
        }
        result
    }

    /// The CA certificates that verify the donor, or the local agent's TLS relay if the clone goes through it.
    fn donor_ca(&self, donor: &Donor) -> Option<String> {
        let tls = &self.config.wire;
        tls.anchors(if tls.trust(donor.member).needs_tunnel() { self.config.member } else { donor.member })
    }

    async fn run_clone(&self, host: &dyn Host, donor: &Donor, timeout: Duration) -> Result<(), CloneError> {
        let mut session = self.await_recipient(host, timeout).await.map_err(CloneError::NoRecipient)?;
        let copied = tokio::select! {
            copied = self.clone_from(&mut session, donor) => copied,
            stalled = self.monitor_clone(host, donor) => Err(stalled),
        };
        self.stop_recipient(host).await;
        copied.map_err(CloneError::Failed)
    }

    /// Waits until a server that runs as a job accepts the agent's login.
    pub(super) async fn await_recipient(&self, host: &dyn Host, timeout: Duration) -> Result<Session, EngineError> {
        let until = Instant::now() + timeout;
        loop {
            match self.admin_port.connect(&Call::new(ACTION, SHORT_TIMEOUT)).await {
                Ok(session) => return Ok(session),
                Err(failed) if Instant::now() > until || failed.fault() == Fault::Denied => {
                    let _ = host.call_supervisor(Rpc::CancelJob, SHORT_TIMEOUT).await;
                    return Err(failed.error);
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL / 4).await,
            }
        }
    }

    pub(super) async fn stop_recipient(&self, host: &dyn Host) {
        // Uses a new session, because a stalled clone may block the existing session for a long time.
        let call = Call::new(ACTION, SHORT_TIMEOUT);
        let result = match self.admin_port.connect(&call).await {
            Ok(mut session) => session.run(&call, "SHUTDOWN").await,
            Err(failed) => Err(failed),
        };
        if let Err(failed) = result {
            tracing::warn!(error = %failed, "the clone recipient did not accept SHUTDOWN, ending its job");
            let _ = host.call_supervisor(Rpc::CancelJob, SHORT_TIMEOUT).await;
        }
    }

    async fn clone_from(&self, session: &mut Session, donor: &Donor) -> Result<(), EngineError> {
        let call = Call::new(ACTION, COPY_TIMEOUT);
        let target = sibling_dir(&self.config.data_dir, ".new");
        let relay_error =
            |error: io::Error| call.error(Fault::Server, format!("relay the clone recipient to {}: {error}", donor.host));
        let tls_port =
            self.config.wire.forward(EngineKind::Mysql, donor.member, (&donor.host, donor.port)).map_err(relay_error)?;
        let relay = match tls_port {
            Some(_) => None,
            None => DonorRelay::start_if_needed(&donor.host, donor.port).await.map_err(relay_error)?,
        };
        let local_port = tls_port.or_else(|| relay.as_ref().map(DonorRelay::port));
        let (host, port) = local_port.map_or((donor.host.as_str(), donor.port), |port| ("127.0.0.1", port));
        // With a CA, the recipient verifies the donor's certificate, or that of the agent's relay, which in turn verifies the
        // donor.
        let ca = self.donor_ca(donor).map(|_| self.run_file(DONOR_CA).display().to_string());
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
            // Error 3862 only quotes the donor's message, so recognize a refusal by its text.
            let refused = ["Access denied", "offline mode", "locked"].iter().any(|text| failed.error.detail.contains(text));
            let fault = if refused { Fault::Refused } else { failed.error.fault };
            EngineError { fault, ..failed.error }
        })
    }
}

/// Retries while the donor is busy, which is cheaper than starting a new recipient. A donor serves one clone at a time, and the
/// replicas of a new cluster all ask at once.
async fn clone_when_free(session: &mut Session, call: &Call, sql: &str) -> Result<(), SqlError> {
    let until = Instant::now() + DONOR_WAIT;
    loop {
        match session.run_with_secret(call, sql).await {
            Err(failed) if failed.error.detail.contains(DONOR_BUSY) && Instant::now() < until => {}
            result => return result,
        }
        tokio::time::sleep(DONOR_RETRY).await;
    }
}

/// Tells an unusable recipient, where another recipient may succeed, from a failure of the clone itself.
enum CloneError {
    /// The recipient never responded.
    NoRecipient(EngineError),
    Failed(EngineError),
}

impl CloneError {
    fn into_inner(self) -> EngineError {
        match self {
            Self::NoRecipient(error) | Self::Failed(error) => error,
        }
    }
}

pub(super) fn exit_error(result: Result<RpcReply, EngineError>) -> EngineError {
    match result {
        Err(error) => error,
        Ok(RpcReply::JobDone { code, tail }) => {
            EngineError::new(ACTION, classify_output(&tail), format!("mysqld exited with {code}: {tail}"))
        }
        Ok(other) => EngineError::new(ACTION, Fault::Tool, format!("unexpected reply {other:?}")),
    }
}

fn classify_output(tail: &str) -> Fault {
    if tail.contains("No space left") || tail.contains("errno: 28") { Fault::DiskFull } else { Fault::Tool }
}

/// Appends `suffix` to the data directory's path, as in `<data>.new`.
pub(super) fn sibling_dir(data: &Path, suffix: &str) -> PathBuf {
    let mut name = data.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

struct DirectoryState {
    empty: bool,
    /// `<data>.new` is complete, but moving it into place was interrupted after the old data were removed.
    has_complete_clone: bool,
    free_bytes: u64,
}

async fn inspect_data_dir(host: &dyn Host) -> Result<DirectoryState, EngineError> {
    match host.call_supervisor(Rpc::Run(Job::Inspect), SHORT_TIMEOUT).await? {
        RpcReply::Inspected { empty, free_bytes, has_new, .. } => {
            Ok(DirectoryState { empty, has_complete_clone: has_new && empty, free_bytes })
        }
        other => Err(EngineError::new("inspect the data directory", Fault::Tool, format!("unexpected reply {other:?}"))),
    }
}
