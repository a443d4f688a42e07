//! `regent verify-backup`: a restore drill on any machine, without a member's configuration or passwords.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Context as _;
use clap::value_parser;
use regent_archive::{HistorySelector, Limits, Manifest, RecoveryTarget, Repository};
use regent_core::{MemberId, Reason};
use regent_node::config::Config;
use regent_sys::fs::{self, Permissions};
use serde_json::json;

use super::plan::{RestorePlan, SearchRequest};
use super::{drill, target};
use crate::command::{StoreArgs, block_on};

const EXAMPLES: &str = "Examples:
  regent verify-backup --store s3://backups/regent --store-options s3 --cluster shop --scratch /mnt/verify -- mysqld
  regent verify-backup --store file:///mnt/backups --cluster shop --scratch /mnt/verify --user postgres --json \\
    -- /usr/lib/postgresql/17/bin/postgres";

#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    store: StoreArgs,
    /// Verify the backups of the cluster with this name.
    #[arg(long, requires = "url")]
    cluster: String,
    /// Use this backup history, if a cluster of this name was bootstrapped more than once.
    #[arg(long, value_name = "ID")]
    backup_history: Option<String>,
    /// Restore into a temporary copy in this directory. The server's user must be able to write to it.
    #[arg(long, value_name = "DIR")]
    scratch: PathBuf,
    /// Run the server as this user (name or UID). Required for root.
    #[arg(long)]
    user: Option<String>,
    /// Run the server in this chroot.
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
    /// Set a database parameter in addition to those that the backup records. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    /// Give the server this cache, in MiB. By default it is derived from the available memory.
    #[arg(long, value_name = "MIB", value_parser = value_parser!(u64).range(32..))]
    replay_cache_mb: Option<u64>,
    /// Unpack the backup with this many threads.
    #[arg(long, value_parser = value_parser!(u32).range(1..=64))]
    threads: Option<u32>,
    /// Print the result and the time of each phase as JSON.
    #[arg(long)]
    json: bool,
    /// Run this server binary, which must have the backup's major version.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    block_on(Box::pin(verify(args)))
}

async fn verify(args: &Args) -> anyhow::Result<()> {
    let scratch = args.check()?;
    let started = Instant::now();
    let store = Repository::open(&args.store.explicit_settings().context("--store is required")?)?
        .with_limits(Limits::new(args.threads, None));
    let selector = args.backup_history.clone().map_or(HistorySelector::Named, HistorySelector::Founding);
    let plan = RestorePlan::create(&store, &args.cluster, &selector, &SearchRequest::of(RecoveryTarget::Latest)).await;
    if let Err(error) = &plan {
        drill::record_unrestorable(&host_name(), error).await;
    }
    let plan = plan?;
    let plan_ms = started.elapsed().as_millis();
    // Create the run directory outside `scratch`, because it holds sockets and their paths must be short.
    let run_dir = tempfile::Builder::new().prefix("regent-").tempdir().context("cannot create a directory: set TMPDIR")?;
    fs::set_permissions(&run_dir, Permissions::from_mode(0o755))?;
    // The restore gives the copy's accounts this password.
    let password = tempfile::NamedTempFile::new_in(&run_dir)?;
    fs::write(&password, regent_node::random::uuid().replace('-', ""))?;
    let config = args.config(&plan.base.manifest, &scratch, run_dir.path(), password.path())?;
    // Check these before the drill, so that a command-line mistake is not recorded as a bad backup.
    regent_node::setup::check_engine(&config)?;
    target::check_binary_version(&config, &plan.base.manifest.server_version)?;
    eprintln!("{plan}");
    let report = drill::run(&config, MemberId(1), &plan).await?;
    if args.json {
        let mut all = json!(report);
        all["plan_ms"] = json!(plan_ms);
        all["total_ms"] = json!(started.elapsed().as_millis());
        println!("{all}");
    } else {
        println!("{report}");
    }
    Ok(())
}

impl Args {
    /// Validates `--user` and `--scratch`. Returns the absolute path of the scratch directory.
    fn check(&self) -> anyhow::Result<PathBuf> {
        anyhow::ensure!(
            self.user.is_some() || !rustix::process::geteuid().is_root(),
            Reason::InvalidRequest.tag("a database server does not run as root: add --user mysql or --user postgres")
        );
        fs::canonicalize(&self.scratch).ok().filter(|path| path.is_dir()).with_context(|| {
            Reason::InvalidRequest.tag(format!("--scratch: there is no directory {}: create it", self.scratch.display()))
        })
    }

    /// Builds a configuration for the temporary servers. No agent runs, and the servers choose their own ports, so the ports
    /// given here are placeholders.
    fn config(&self, manifest: &Manifest, scratch: &Path, run_dir: &Path, password: &Path) -> anyhow::Result<Config> {
        let [scratch, run_dir, password] = [scratch, run_dir, password].map(Path::to_string_lossy);
        let mut settings: BTreeMap<String, String> = manifest.settings.clone().unwrap_or_default();
        settings.extend(self.set.iter().cloned());
        let config = json!({
            "cluster": self.cluster,
            "engine": manifest.engine,
            "member": { "name": host_name() },
            "directory": scratch,
            "listen": { "host": "127.0.0.1", "peer": 0, "api": 0, "read_write": 0 },
            "tls": { "development": run_dir },
            "database": {
                // A fixed path, so that each run removes the data left by a killed run.
                "data_dir": format!("{scratch}/verify-{}", self.cluster.replace('/', "-")),
                "run_dir": run_dir,
                "port": 1,
                "admin_port": 2,
                "admin_password_file": password,
                "replication_password_file": password,
                "server_settings": settings,
            },
            "supervisor": { "socket": "", "command": self.command, "user": self.user, "root": self.root },
            "backup": { "store": "", "replay_cache_mb": self.replay_cache_mb },
        });
        Ok(serde_json::from_value(config)?)
    }
}

fn host_name() -> String {
    fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

fn parse_setting(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((regent_core::server_settings::variable_name(name), value.to_owned()))
}
