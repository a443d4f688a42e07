//! `regent repository scrub`: reads every stored object, and records those that are damaged.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use clap::value_parser;
use jiff::Timestamp;
use regent_archive::{Damage, Limits, Scrub, Task};
use regent_core::Reason;

use super::location::{Location, LocationArgs};
use crate::backup::report;
use crate::progress::ProgressReport;

const DEFAULT_RATE_MB: u32 = 32;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    location: LocationArgs,
    /// Scrub only this backup history.
    #[arg(long, value_name = "ID")]
    backup_history: Option<String>,
    /// Download at most this many MiB per second. The default is `backup.scrub_rate_mb`, or 32.
    #[arg(long, value_name = "MIB", value_parser = value_parser!(u32).range(1..))]
    max_rate_mb: Option<u32>,
    /// Accept the damage that this scrub finds, so that the backup status stops reporting it. Restores still avoid it.
    #[arg(long, conflicts_with = "dry_run")]
    acknowledge: bool,
    /// Show the damage, and record nothing. Read access is enough.
    #[arg(long)]
    dry_run: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Exit when this parent process exits. Damage is then no failure: the status reports it.
    #[arg(long, hide = true, value_name = "PID")]
    bound_to: Option<u32>,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    regent_node::server::temporary::bind_to_parent(args.bound_to)?;
    let mut location = args.location.open().await?;
    let backup = location.config.as_ref().and_then(|config| config.backup.clone());
    let rate = args.max_rate_mb.or_else(|| backup.as_ref()?.scrub_rate_mb).unwrap_or(DEFAULT_RATE_MB);
    location.store = location.store.with_limits(Limits::new(None, Some(rate)));
    let scrubs = scrub_all(args, &location, location.select_histories(args.backup_history.as_deref()).await?).await;
    if let Some((config, own)) = location.config.as_ref().zip(location.own_history_id.as_ref()).filter(|_| !args.dry_run) {
        report::record_outcome(&location.history(own), Task::Scrub, config, scrubs.as_ref().err()).await;
        location.request_rescan();
    }
    let scrubs = scrubs?;
    if args.json {
        println!("{:#}", serde_json::json!({ "dry_run": args.dry_run, "histories": scrubs }));
    } else {
        scrubs.iter().for_each(|(history, scrub)| print(history, scrub));
    }
    let window_start = backup.map(|backup| backup.keep).unwrap_or_default().window_start(Timestamp::now());
    let mut found = scrubs.values().flat_map(|scrub| &scrub.damage);
    ensure!(
        args.bound_to.is_some() || found.all(|damage| damage.acknowledged || damage.is_offline_before(window_start)),
        Reason::BackupDamaged.tag("the repository is damaged: put the objects back and scrub again, or add --acknowledge")
    );
    Ok(())
}

async fn scrub_all(args: &Args, location: &Location, histories: Vec<String>) -> anyhow::Result<BTreeMap<String, Scrub>> {
    let mut scrubs = BTreeMap::new();
    for history in histories {
        let (backups, report) = (location.history(&history), ProgressReport::new("scrubbing"));
        let mut scrub = Box::pin(backups.scrub(&|progress| report.update(progress))).await?;
        report.done(&history);
        let before = backups.last_scrub().await?.damage;
        for damage in &mut scrub.damage {
            damage.acknowledged = args.acknowledge || damage.is_acknowledged_in(&before);
        }
        if !args.dry_run {
            backups.record_scrub(&scrub).await.context("cannot record the result (--dry-run needs no write access)")?;
        }
        scrubs.insert(history, scrub);
    }
    Ok(scrubs)
}

fn print(history: &str, scrub: &Scrub) {
    let (objects, mib) = (scrub.objects, scrub.bytes.div_ceil(1 << 20));
    println!("{history}: read {objects} objects ({mib} MiB), {} damaged", scrub.damage.len());
    if scrub.unchecked > 0 {
        println!("  {} encrypted objects have no checksum. Give their secret key to check them.", scrub.unchecked);
    }
    for damage @ Damage { harmless, acknowledged, .. } in &scrub.damage {
        let notes = [(*harmless, " (no restore needs it)"), (*acknowledged, " (acknowledged)")];
        println!("  {damage}{}", notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect::<String>());
    }
}
