//! Runs `mariadb-backup` beside the member's server. It has its own supervisor, because a supervisor runs one job at a time.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use regent_core::MemberId;
use regent_engine::error::last_lines;
use regent_engine::mariadb::DdlLog;
use regent_engine::{EngineError, Fault, Host as _};
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_node::setup::engine_of;
use regent_supervisor::protocol::{Job, Rpc, RpcReply};
use regent_sys::file::with_suffix;
use regent_sys::fs;

use super::base::create_pipe;
use super::copy_limits::{LimitedHost, relay_throttled};

/// Can be very long, because the archiver detects and ends a stalled backup separately.
const COPY_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);
const SOCKET: &str = "mariadb.sock";

/// The sending side of a copy. Dropping it kills `mariadb-backup`.
pub(super) struct CopyDonor {
    supervisor: TemporaryServer,
    job: Job,
    data_dir: PathBuf,
    /// `mariadb-backup` writes the copy into this named pipe.
    pub(super) pipe: PathBuf,
}

impl CopyDonor {
    pub(super) async fn prepare(config: &Config, me: MemberId) -> anyhow::Result<Self> {
        let mut settings = config.engine_config(me).map_err(anyhow::Error::msg)?.context("no database server")?;
        let data = settings.data_dir.clone();
        let supervisor = TemporaryServer::open(config, me, &with_suffix(&data, ".from"), "d").await?;
        // `mariadb-backup` looks for the server's socket in its own run directory, so link the socket there.
        fs::symlink(settings.run_dir.join(SOCKET), supervisor.run_dir().join(SOCKET))
            .context("cannot expose the server's socket")?;
        supervisor.run_dir().clone_into(&mut settings.run_dir);
        let pipe = supervisor.run_dir().join("copy.fifo");
        create_pipe(&pipe)?;
        let job =
            engine_of(config.engine, settings)?.clone_donor_job(&pipe).context("this engine cannot be the source of a copy")?;
        Ok(Self { supervisor, job, data_dir: data, pipe })
    }

    /// Creates the named pipe `to`, from which the receiving side reads the output of `mariadb-backup`. With a rate limit, the
    /// returned future relays that output, so it must be polled during the copy.
    pub(super) fn forward(
        &self,
        to: &Path,
        rate_mb: Option<u32>,
    ) -> anyhow::Result<impl Future<Output = Result<(), EngineError>>> {
        match rate_mb {
            Some(_) => create_pipe(to)?,
            None => fs::hard_link(&self.pipe, to).context("cannot create a pipe")?,
        }
        Ok(async move {
            let Some(rate_mb) = rate_mb else { return Ok(()) };
            relay_throttled(&self.pipe, to, rate_mb)
                .await
                .map_err(|error| EngineError::new("relay a copy", Fault::Tool, error.to_string()))
        })
    }

    /// Runs `mariadb-backup` until it exits.
    pub(super) async fn send(&self, config: &Config) -> Result<(), EngineError> {
        let detail = match LimitedHost(self.supervisor.host(), config)
            .call_supervisor(Rpc::Run(self.job.clone()), COPY_TIMEOUT)
            .await?
        {
            RpcReply::JobDone { code: 0, .. } => return Ok(()),
            // `mariadb-backup` prints the contents of a corrupt page. That pushes the file name and the other diagnostics out of
            // `tail`, so use a fixed message.
            RpcReply::JobDone { tail, .. } if tail.contains("xtrabackup_copy_datafile() failed") && tail.lines().count() < 8 => {
                "mariadb-backup found a corrupt InnoDB page: locate it with CHECK TABLE, or reclone this member".to_owned()
            }
            RpcReply::JobDone { code, tail } => format!("mariadb-backup exited with {code}: {}", last_lines(&tail, 8)),
            other => format!("{other:?}"),
        };
        Err(EngineError::new("send a copy", Fault::Tool, detail))
    }

    pub(super) fn ddl_log(&self) -> Result<DdlLog, EngineError> {
        DdlLog::read(&self.data_dir)
    }

    pub(super) async fn close(self) -> Result<(), EngineError> {
        self.supervisor.close().await
    }
}
