//! Archives the event journal in the backup repository, and reads it back.

use std::convert::Infallible;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use regent_archive::{DisposalLog, JournalArchive, Repository};
use regent_core::Reason;
use regent_node::clock;
use regent_node::config::source::ConfigSource;
use regent_node::state::journal_outbox;
use tokio::time::{Instant, sleep};

use crate::command::StoreArgs;

const UPLOAD_INTERVAL: Duration = Duration::from_secs(15);
const DAY: Duration = Duration::from_secs(86_400);
/// Long enough for a yearly audit.
const RETENTION_DAYS: u32 = 400;
const PARALLEL_READS: usize = 32;

// Arguments of `regent journal`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: ConfigSource,
    #[command(flatten)]
    store: StoreArgs,
    /// Read the journal of the cluster with this name in --store. No configuration is needed then.
    #[arg(long, value_name = "NAME", requires = "url")]
    cluster: Option<String>,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    let (settings, cluster) = match args.store.explicit_settings().zip(args.cluster.clone()) {
        Some(given) => given,
        None => args.source.load().and_then(|config| Ok((args.store.settings(&config)?, config.cluster)))?,
    };
    crate::command::block_on(async {
        let store = Repository::open(&settings)?;
        let (archive, disposals) = (JournalArchive::open(&store, &cluster), DisposalLog::open(&store, &cluster));
        let (objects, records) = (archive.list().await?, disposals.list(0).await?);
        if objects.is_empty() && records.is_empty() {
            let reason = format!(
                "the repository has no journal of {cluster}: check the name, and on Kubernetes append /NAMESPACE to --store"
            );
            anyhow::bail!(Reason::InvalidRequest.tag(reason));
        }
        let mut downloads = stream::iter(&objects).map(|(_, name)| archive.get(name)).buffered(PARALLEL_READS);
        while let Some(lines) = downloads.next().await {
            std::io::stdout().write_all(&lines?)?;
        }
        for seq in records {
            let record: serde_json::Value = disposals.get(seq).await?;
            writeln!(std::io::stdout(), "{record}")?;
        }
        Ok(())
    })
}

/// Uploads the entries that the agent queues in `shared_dir`, and applies the retention once a day.
pub(crate) async fn keep_archiving(archive: JournalArchive, shared_dir: PathBuf) -> Infallible {
    // Age follows the monotonic clock, so a forward jump of the wall clock deletes nothing.
    let (started_at, started) = (Duration::from_millis(clock::wall_ms()), Instant::now());
    let (mut last_expiry, mut was_failing) = (started, false);
    loop {
        sleep(UPLOAD_INTERVAL).await;
        let mut result = upload(&archive, &shared_dir).await;
        if result.is_ok() && last_expiry.elapsed() > DAY {
            last_expiry = Instant::now();
            let now = (started_at + started.elapsed()).min(Duration::from_millis(clock::wall_ms()));
            let oldest_seq = now.saturating_sub(DAY * RETENTION_DAYS).as_micros().try_into().unwrap_or(0);
            result = archive.expire(oldest_seq).await.map_err(Into::into);
        }
        if let (false, Err(error)) = (std::mem::replace(&mut was_failing, result.is_err()), result) {
            tracing::warn!("Cannot archive the event journal: {error:#}");
        }
    }
}

async fn upload(archive: &JournalArchive, shared_dir: &Path) -> anyhow::Result<()> {
    let entries = journal_outbox::pending(shared_dir)?;
    let Some((first, last)) = entries.first().zip(entries.last()) else { return Ok(()) };
    let lines = entries.iter().map(|entry| Ok(serde_json::to_string(entry)? + "\n")).collect::<anyhow::Result<String>>()?;
    archive.put(&last.member, first.seq..=last.seq, lines.as_bytes()).await?;
    Ok(journal_outbox::confirm(shared_dir, last.seq)?)
}
