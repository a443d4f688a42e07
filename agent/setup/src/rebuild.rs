//! `regent init --replace` and `--copy`: creates a cluster from a backup repository.

mod inheritance;
mod survivors;

use std::ffi::OsString;
use std::io::{BufRead as _, BufReader, Seek as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
pub(crate) use inheritance::Inheritance;
use inheritance::{GivenKey, Purpose, Unsigned};
use regent_core::Reason;
use regent_core::configuration::{Configuration, is_secret, secret_reference};
use regent_node::config::Config;
use regent_node::state::configuration;
use regent_node::state::saved_configuration::BackupSource;
use regent_sys::file::{self, with_suffix};
use regent_sys::fs::{self, File};

use crate::plan::Plan;
use crate::staging::Staging;
use crate::{apply, config_text, host};

#[derive(clap::Args)]
#[command(next_help_heading = "From backups")]
#[command(group = clap::ArgGroup::new("source").args(["replace", "copy"]).requires("store").conflicts_with_all(["from", "lease_ms"]))]
pub(crate) struct RebuildOptions {
    /// Rebuild this cluster, all of whose hosts are lost. The new one takes over its name, backups, notifications and tokens.
    #[arg(long, value_name = "CLUSTER", conflicts_with = "cluster", value_parser = crate::init::cluster_name)]
    replace: Option<String>,
    /// Restore this cluster as CLUSTER-copy, without its backup settings, notifications, tokens and scheduled events.
    #[arg(long, value_name = "CLUSTER", value_parser = crate::init::cluster_name)]
    copy: Option<String>,
    /// Read the backups from this repository: s3://…, gs://…, az://… or file://…
    #[arg(long, value_name = "URL", requires = "source")]
    store: Option<String>,
    /// Read the repository's options from this file, one `name = value` per line.
    #[arg(long, value_name = "FILE", requires = "store")]
    store_options: Option<PathBuf>,
    /// Read the backup encryption key from this file.
    #[arg(long, value_name = "FILE", requires = "store")]
    key: Option<PathBuf>,
    /// Restore what was committed before this time. The default is everything that was archived.
    #[arg(long, value_name = "TIME", requires = "store")]
    at: Option<String>,
    /// Restore everything before this transaction: a GTID, or a PostgreSQL transaction ID or LSN.
    #[arg(long, value_name = "TRANSACTION", requires = "store", conflicts_with = "at")]
    before: Option<String>,
    /// Restore from this backup history. A refusal lists the IDs if there is a choice.
    #[arg(long, value_name = "ID", requires = "store")]
    backup_history: Option<String>,
    /// Keep or skip the tokens, restricted parameters and the like in a stored configuration that the secret key has not signed.
    #[arg(long, value_name = "CHOICE", requires = "store")]
    unsigned: Option<Unsigned>,
}

impl RebuildOptions {
    fn source(&self) -> Option<&String> {
        self.replace.as_ref().or(self.copy.as_ref())
    }

    /// The new cluster's name. `given` is that of `--cluster`.
    pub(crate) fn cluster_name(&self, given: Option<&str>) -> anyhow::Result<Option<String>> {
        let message = "a copy needs another name than its source: change --cluster, or use --replace if the source is lost";
        ensure!(given.is_none() || given != self.copy.as_deref(), Reason::InvalidRequest.tag(message));
        Ok(given.map(str::to_owned).or_else(|| self.replace.clone()).or_else(|| Some(format!("{}-copy", self.copy.as_ref()?))))
    }

    /// A host that is set up restores nothing, and must not seem to.
    pub(crate) fn require_unused(&self, config: &Config) -> anyhow::Result<()> {
        let message = format!(
            "this host is already in cluster {}, so nothing was restored. `regent init` without --store prints the join command",
            config.cluster
        );
        ensure!(self.store.is_none(), Reason::AlreadyBootstrapped.tag(message));
        Ok(())
    }

    /// The arguments that select the data.
    fn selection(&self) -> Vec<String> {
        let texts = [
            ("--from=", self.source()),
            ("--store=", self.store.as_ref()),
            ("--at=", self.at.as_ref()),
            ("--before=", self.before.as_ref()),
            ("--backup-history=", self.backup_history.as_ref()),
        ];
        let texts = texts.into_iter().filter_map(|(flag, value)| Some(format!("{flag}{}", value?)));
        texts.chain(self.is_latest().then(|| "--latest".to_owned())).collect()
    }

    fn arguments(&self) -> Vec<OsString> {
        let files = [("--store-options", &self.store_options), ("--key", &self.key)];
        let files = files.into_iter().filter_map(|(flag, file)| Some([flag.into(), file.clone()?.into_os_string()])).flatten();
        self.selection().into_iter().map(OsString::from).chain(files).collect()
    }

    fn is_latest(&self) -> bool {
        self.at.is_none() && self.before.is_none()
    }

    fn purpose(&self, store: String) -> anyhow::Result<Purpose> {
        if self.replace.is_none() {
            return Ok(Purpose::Copy);
        }
        let read_key = |file: &PathBuf| {
            anyhow::Ok(GivenKey { text: apply::read(file)?, public_keys: regent_archive::Key::read(file)?.public_keys().clone() })
        };
        let options = self.store_options.as_ref().map(apply::read).transpose()?;
        Ok(Purpose::Replace { store, options, key: self.key.as_ref().map(read_key).transpose()? })
    }

    /// Reads the repository. `None` if no backup is to be restored.
    pub(crate) async fn inspect(&self) -> anyhow::Result<Option<(BackupSource, Inheritance)>> {
        let Some(store) = self.store.clone() else { return Ok(None) };
        let purpose = self.purpose(store)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("backup-source").args(self.arguments()).args(self.replace.as_ref().map(|_| "--require-lost"));
        // A pipe could fill up while the progress is being read.
        let mut output = tempfile::tempfile_in("/run")?;
        execute(command.stdout(output.try_clone()?)).context("nothing was changed")?;
        output.rewind()?;
        let source: BackupSource = serde_json::from_reader(BufReader::new(output))?;
        if let (Some(cluster), Some(saved)) = (&self.replace, &source.configuration) {
            survivors::require_none(cluster, &saved.peers).await.context("nothing was changed")?;
        }
        let mut inheritance = Inheritance::of(&source, purpose, self.unsigned)
            .map_err(|error| anyhow::anyhow!(Reason::ConfigInvalid.tag(error)))?;
        let paths = crate::parameter_paths::select(inheritance.all_parameters());
        crate::parameter_paths::require(&paths, Path::new(crate::DATA_DIR)).context("nothing was changed")?;
        (inheritance.is_latest, inheritance.selection) = (self.is_latest(), self.selection());
        Ok(Some((source, inheritance)))
    }

    /// Adapts the plan of an interrupted command to this one. The recovery target may change until the data are restored.
    pub(crate) async fn resume(&self, mut plan: Plan) -> anyhow::Result<Plan> {
        let is_restored = is_restored(&config_text::parse(&plan.config)?);
        let Some(inheritance) = &mut plan.rebuild else {
            let message = "another `regent init` was interrupted here: repeat that";
            ensure!(self.store.is_none(), Reason::AlreadyBootstrapped.tag(message));
            return Ok(plan);
        };
        let message = "an interrupted command has made another choice for --unsigned: repeat it, or remove the cluster";
        ensure!(self.store.is_none() || self.unsigned == inheritance.unsigned, Reason::AlreadyBootstrapped.tag(message));
        if is_restored {
            let earlier = inheritance.selection.join(" ");
            let message = format!("an interrupted command has restored other data ({earlier}): repeat it, or remove the cluster");
            ensure!(self.store.is_none() || inheritance.selection == self.selection(), Reason::AlreadyBootstrapped.tag(message));
        } else {
            // The source may have come back meanwhile.
            let message = "a restore was interrupted here: repeat its command, with --store";
            let (_, now) = self.inspect().await?.with_context(|| Reason::InvalidRequest.tag(message))?;
            (inheritance.is_latest, inheritance.selection) = (now.is_latest, now.selection);
        }
        Ok(plan)
    }

    fn restore(&self, plan: &Plan, inheritance: &Inheritance, lock: Option<&File>) -> anyhow::Result<()> {
        let staging = Staging::of(plan)?;
        // The replay needs the cluster's parameters too, such as its libraries.
        file::write_private(&staging.path("server-settings.yaml"), serde_json::to_vec(&inheritance.all_parameters())?)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["restore", "--rebuilds", "--config"]).arg(staging.path("regent.yaml")).args(self.arguments());
        command.args(self.copy.as_ref().map(|_| "--hold-events")).stdout(std::io::stderr());
        match lock {
            // The restore keeps running if this process is killed, so it holds the setup lock too.
            Some(lock) => command.stdin(lock.try_clone()?),
            None => command.arg("--dry-run").stdout(Stdio::null()),
        };
        execute(&mut command)
    }

    pub(crate) fn dry_run(&self, plan: &Plan) -> anyhow::Result<()> {
        plan.rebuild.iter().try_for_each(|inheritance| self.restore(plan, inheritance, None)).context("nothing was changed")
    }

    /// Restores the data, unless an interrupted command has, and gives the agent the cluster configuration.
    pub(crate) fn run(&self, plan: &Plan, config: &Config, lock: &File) -> anyhow::Result<()> {
        let Some(inheritance) = &plan.rebuild else { return Ok(()) };
        if !is_restored(config) {
            let remedy = "cannot restore. Resolve this or choose another recovery target, and repeat `regent init`";
            self.restore(plan, inheritance, Some(lock)).context(remedy)?;
        }
        save_configuration(inheritance, &config.directory)
    }
}

fn is_restored(config: &Config) -> bool {
    let data = config.database.as_ref().map(|database| &database.data_dir);
    data.is_some_and(|data| host::has_entries(data) && !with_suffix(data, ".unfinished").exists())
}

/// Runs another `regent` command. Its progress is passed on, and its error is returned.
fn execute(command: &mut Command) -> anyhow::Result<()> {
    let mut child = command.stderr(Stdio::piped()).spawn().context("cannot run `regent`")?;
    let mut error: Option<String> = None;
    for line in child.stderr.take().into_iter().flat_map(|stderr| BufReader::new(stderr).lines().map_while(Result::ok)) {
        match (&mut error, line.strip_prefix("regent: ")) {
            (Some(error), _) => *error += &format!("\n{line}"),
            (None, Some(first)) => error = Some(first.to_owned()),
            (None, None) => eprintln!("{line}"),
        }
    }
    let status = child.wait()?;
    ensure!(status.success(), error.unwrap_or_else(|| format!("`regent` has ended with {status}")));
    Ok(())
}

/// The agent proposes this as the cluster's configuration. systemd gives it the directory when it starts.
fn save_configuration(inheritance: &Inheritance, agent_dir: &Path) -> anyhow::Result<()> {
    if inheritance.cluster.is_empty() || agent_dir.join(configuration::FILE).exists() {
        return Ok(());
    }
    fs::create_dir_all(agent_dir)?;
    let mut values = inheritance.cluster.clone();
    for (_, value) in values.iter_mut().filter(|(key, value)| is_secret(key, value)) {
        let id = regent_node::random::uuid();
        configuration::write(&configuration::secret_path(agent_dir, &id), value.as_bytes())?;
        *value = secret_reference(&id);
    }
    let empty = Configuration::default();
    let changes = empty.diff(values.into_iter().map(|(key, value)| (key, Some(value))).collect());
    let first = empty.with_changes(changes, "regent init", regent_node::clock::wall_ms());
    Ok(configuration::write_json(&agent_dir.join(configuration::FILE), &first)?)
}
