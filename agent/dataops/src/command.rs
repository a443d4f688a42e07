//! Arguments and helpers shared by the backup, restore and upgrade commands.

use std::path::PathBuf;

use anyhow::bail;
use futures_util::FutureExt as _;
use regent_archive::StoreSettings;
use regent_core::Reason;
use regent_node::config::Config;
use regent_node::logs;
use regent_node::logs::LogFormat;
use tokio::signal::unix::{SignalKind, signal};

#[derive(clap::Args)]
pub(crate) struct StoreArgs {
    /// Use this backup repository instead of the configured one: s3://…, gs://…, az://… or file://…
    #[arg(long = "store", value_name = "URL")]
    url: Option<String>,
    /// Read the repository's options from this file, one `name = value` per line.
    #[arg(long = "store-options", value_name = "FILE", requires = "url")]
    options: Option<PathBuf>,
    /// Read the backup encryption key from this file.
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
}

impl StoreArgs {
    pub(crate) fn explicit_settings(&self) -> Option<StoreSettings> {
        Some(StoreSettings { store: self.url.clone()?, options_file: self.options.clone(), key_file: self.key.clone() })
    }

    pub(crate) fn settings(&self, config: &Config) -> anyhow::Result<StoreSettings> {
        match (self.explicit_settings(), &config.backup) {
            (Some(given), _) => Ok(given),
            (None, Some(backup)) => {
                Ok(StoreSettings { key_file: self.key.clone().or_else(|| backup.key_file.clone()), ..backup.settings() })
            }
            (None, None) => bail!(
                Reason::ConfigInvalid
                    .tag("no backup repository: pass --store URL, or add a `backup` section to the configuration file")
            ),
        }
    }
}

/// Runs an interactive command.
pub(crate) fn block_on(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let set_level = logs::start(LogFormat::Text);
    if std::env::var_os("RUST_LOG").is_none() {
        // Commands print their own progress. RUST_LOG enables the full log.
        set_level("error").map_err(anyhow::Error::msg)?;
    }
    regent_consensus::tls::install_provider();
    // Single-threaded, because a temporary server exits with the thread that started it.
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work.boxed_local())
}

#[derive(Debug, thiserror::Error)]
#[error("cancelled by a signal")]
pub(crate) struct Cancelled;

pub(crate) async fn cancellable<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        biased;
        _ = interrupt.recv() => Err(Cancelled.into()),
        _ = terminate.recv() => Err(Cancelled.into()),
        done = work => done,
    }
}
