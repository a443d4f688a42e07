//! `regent restore --only shop.orders`: restores one database or table while the cluster keeps serving.
//!
//! The command validates the request before it downloads anything. It restores the backup to a temporary server in the scratch
//! directory, copies the data to a file or to the local primary, and compares the copy. It then deletes the temporary server.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use regent_archive::Agent;
use regent_core::{EngineKind, Epoch, MemberId, Reason};
use regent_engine::partial_restore::{Destination, FIFO, Primary, Report, STAGING, Script, split_names};
use regent_engine::{Fault, Part, Secret};
use regent_node::config::Config;
use regent_node::disk_reserve;
use regent_node::server::temporary::TemporaryServer;
use regent_node::setup::engine_of;
use regent_sys::file::with_suffix;
use tokio::io::AsyncWriteExt as _;

use super::plan::RestorePlan;
use super::temporary::with_restored;
use crate::backup::base::create_pipe;
use crate::command::Cancelled;
use crate::export::Export;
use crate::progress::ProgressReport;
use crate::scratch;

const SYSTEM_DATABASES: [&str; 5] = ["information_schema", "mysql", "performance_schema", "regent", "sys"];

#[derive(Default, clap::Args)]
pub(super) struct OnlyArgs {
    /// Restore only this database or table (shop, shop.orders) into the running cluster, next to the current data. Run it on the
    /// primary, or use `regentctl restore --only`.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["in_place", "drill", "tablespace_mapping"])]
    only: Option<String>,
    /// Name the restored copy: a database, or for a PostgreSQL table a schema. Use the original name to restore a dropped object.
    #[arg(long = "as", value_name = "NAME", requires = "only")]
    name: Option<String>,
    /// Write the restored data to this new SQL file instead of the cluster, or with - to standard output.
    #[arg(long, value_name = "FILE", requires = "only")]
    into_file: Option<PathBuf>,
}

pub(super) struct PartialRequest {
    selection: Part,
    target_name: String,
    disable_events: bool,
    output_file: Option<PathBuf>,
    export: Option<Export>,
}

impl OnlyArgs {
    /// Validates the arguments. Returns `None` without `--only`, which means that the whole backup is restored.
    pub(super) fn to_request(&self, config: &Config, hold_events: bool) -> anyhow::Result<Option<PartialRequest>> {
        let Some(only) = &self.only else { return Ok(None) };
        let part = Part::read(config.engine, only).map_err(anyhow::Error::msg).context("--only")?;
        // An export to a file keeps the original name by default, because no live object conflicts with it.
        let default_name = if self.into_file.is_some() { part.namespace().to_owned() } else { part.default_target() };
        let target_name = match self.name.as_ref().map(|name| (name, split_names(name))) {
            None => default_name,
            Some((_, Some(names))) if names.len() == 1 => names.concat(),
            Some((name, _)) if !name.is_empty() && !name.contains(['\n', '`', '"']) => name.clone(),
            Some((name, _)) => bail!("--as: '{name}' is not a valid name"),
        };
        // Reject an overlong name, which PostgreSQL would truncate silently.
        let fits =
            if config.engine == EngineKind::Postgres { target_name.len() <= 63 } else { target_name.chars().count() <= 64 };
        ensure!(fits, "the name '{target_name}' is too long: choose another with --as");
        ensure!(
            ![&part.database, &target_name].iter().any(|name| *name == STAGING),
            "Regent needs the name {STAGING} for itself"
        );
        let is_system = config.engine != EngineKind::Postgres && SYSTEM_DATABASES.contains(&target_name.to_lowercase().as_str());
        ensure!(!is_system || target_name == part.database, "--as: {target_name} is a system database: choose another name");
        Ok(Some(PartialRequest {
            target_name,
            disable_events: hold_events,
            output_file: self.into_file.clone(),
            export: self.into_file.as_deref().map(|file| Export::create(Some(file))).transpose()?,
            selection: part,
        }))
    }
}

impl PartialRequest {
    /// Restores the selected database or table, and prints a report. A failure leaves nothing behind.
    pub(super) async fn run(
        &mut self,
        config: &Config,
        me: MemberId,
        plan: &RestorePlan,
        password: &Secret,
        dry_run: bool,
    ) -> anyhow::Result<()> {
        let _task_lock = scratch::TaskLock::acquire(config, scratch::PARTIAL_RESTORE_SUFFIX)?;
        println!("  only     {}, {}", self.selection, self.describe_destination());
        let report = match &self.export {
            Some(export) => Box::pin(self.write_file((config, me), (plan, password), export, dry_run)).await?,
            None => Box::pin(self.load_into_primary((config, me), (plan, password), dry_run)).await?,
        };
        self.export.take().filter(|_| !dry_run).map_or(Ok(()), Export::finish)?;
        for (title, objects) in [
            ("Also restored", &report.also_restored),
            ("Uses, and does not contain", &report.shared),
            ("Left out", &report.left_out),
            ("Note", &report.notes),
        ] {
            objects.iter().for_each(|object| println!("{title}: {object}"));
        }
        println!("Tables: {}. Rows: {}.", report.tables, report.rows);
        match (dry_run, &self.output_file) {
            (true, _) => println!("Nothing was changed: this was a dry run."),
            (false, Some(file)) => {
                println!("Wrote {}{}.", self.selection, file_suffix(" to", file));
                if self.selection.table.is_none() && config.engine != EngineKind::Postgres {
                    println!("WARNING: loading the file replaces tables of the same names. Load it into an empty database.");
                }
                if self.target_name == self.selection.database && config.engine != EngineKind::Postgres {
                    println!(
                        "WARNING: its triggers and events may write to {}. For a copy beside it, add --as NAME.",
                        self.target_name
                    );
                }
            }
            (false, None) => println!("The copy equals the backup.\n{} is {}.", self.selection, self.describe_destination()),
        }
        Ok(())
    }

    fn describe_destination(&self) -> String {
        match (&self.output_file, &self.selection.table) {
            (Some(file), _) => format!("as SQL{}", file_suffix(" in", file)),
            (None, None) => format!("in the cluster as database {}", self.target_name),
            (None, Some(table)) if self.selection.schema.is_empty() => format!("in the cluster as {}.{table}", self.target_name),
            (None, Some(table)) => {
                format!("in the cluster as {}.{table} of database {}", self.target_name, self.selection.database)
            }
        }
    }

    async fn write_file(
        &self,
        member: (&Config, MemberId),
        backup: (&RestorePlan, &Secret),
        export: &Export,
        dry_run: bool,
    ) -> anyhow::Result<Report> {
        let (mut output, mut null_sink) = (tokio::fs::File::from_std(export.output()?), tokio::io::sink());
        let written = with_restored(member, scratch::PARTIAL_RESTORE_SUFFIX, backup, async |server, _| {
            let script = if dry_run { Script(&mut null_sink) } else { Script(&mut output) };
            let report = self.copy(server, member.0, Destination::File(script)).await?;
            output.flush().await.context("cannot write the file").map(|()| report)
        });
        written.await
    }

    async fn load_into_primary(
        &self,
        (config, me): (&Config, MemberId),
        backup: (&RestorePlan, &Secret),
        dry_run: bool,
    ) -> anyhow::Result<Report> {
        let epoch = check_is_primary(config).await?;
        let live = config.engine_config(me).map_err(anyhow::Error::msg)?.context("no database server")?;
        let engine = engine_of(config.engine, live.clone())?;
        let check_absent = || engine.partial_restore().check_target_absent(&self.selection, &self.target_name);
        check_absent().await?;
        let mut source = None;
        let loaded = with_restored((config, me), scratch::PARTIAL_RESTORE_SUFFIX, backup, async |server, _| {
            source = Some(server.shared_engine()).filter(|_| !dry_run);
            // The tool that loads the data into the primary needs its own supervisor, because a supervisor runs one job at a
            // time.
            let loader = TemporaryServer::open(config, me, &with_suffix(&live.data_dir, ".into"), "i").await?;
            create_pipe(&loader.run_dir().join(FIFO))?;
            let primary = Primary { config: &live, loader: loader.host(), loader_dir: loader.run_dir(), dry_run };
            self.copy(server, config, Destination::Primary(primary)).await
        })
        .await;
        if let Some(source) = source
            && let Err(error) = source.partial_restore().clean_up(&live).await
        {
            eprintln!("Warning: the database {STAGING} may be left. The next `--only` removes it. {error}");
        }
        if loaded.as_ref().is_err_and(anyhow::Error::is::<Cancelled>)
            && check_absent().await.is_err_and(|error| error.fault == Fault::Refused)
        {
            bail!("the signal came too late to cancel the restore: {} is {}", self.selection, self.describe_destination());
        }
        let report = loaded?;
        let is_same = check_is_primary(config).await.is_ok_and(|current| current == epoch);
        ensure!(
            is_same,
            "the primary changed during the restore, so {} may be incomplete: drop it, and retry on the new primary",
            self.target_name
        );
        Ok(report)
    }

    async fn copy(&self, server: &TemporaryServer, config: &Config, to: Destination<'_>) -> anyhow::Result<Report> {
        let (ops, progress) = (server.engine().partial_restore(), ProgressReport::new("copying and comparing"));
        self.check_space(ops.prepare_source(&self.selection).await?, config)?;
        create_pipe(&server.run_dir().join(FIFO))?;
        let report = ops.restore(server.host(), &self.selection, &self.target_name, to, self.disable_events).await?;
        progress.done("done");
        Ok(report)
    }

    /// Requires three times `size` on the live database's volume: for the copy, for its WAL or binlog, and as a reserve.
    fn check_space(&self, size: u64, config: &Config) -> anyhow::Result<()> {
        let Some(database) = config.database.as_ref().filter(|_| self.output_file.is_none()) else { return Ok(()) };
        let volume = database.data_dir.parent().unwrap_or(&database.data_dir);
        let free = disk_reserve::free(volume).with_context(|| format!("cannot measure {}", volume.display()))?;
        let needed = size.saturating_mul(3);
        let (dir, free_mib, needed_mib) = (volume.display(), free >> 20, needed >> 20);
        ensure!(
            free >= needed,
            Reason::NotEnoughSpace
                .tag(format!("{dir} has {free_mib} MiB free, and {needed_mib} MiB are needed: export with --into-file instead"))
        );
        Ok(())
    }
}

fn file_suffix(preposition: &str, file: &Path) -> String {
    if file == Path::new("-") { String::new() } else { format!("{preposition} {}", file.display()) }
}

/// Checks that this member is the primary, and returns the current epoch. The restore must run there, because only the primary
/// accepts writes and only a local login has full privileges.
async fn check_is_primary(config: &Config) -> anyhow::Result<Epoch> {
    let view = Agent::new(config.listen.host, config.listen.api)?.cluster().await;
    let view = view.context("the cluster is not running here: start it, or export as SQL with --into-file")?;
    let primary = view.members.iter().find(|member| Some(member.id) == view.primary);
    match primary {
        Some(primary) if primary.name == config.member.name => Ok(view.epoch),
        Some(primary) => bail!(Reason::WrongMember.tag(format!(
            "{} is the primary: run this there ({}), or use `regentctl restore --only` on any host",
            primary.name,
            primary.host()
        ))),
        None => bail!("there is no primary now: wait for one, or export as SQL with --into-file"),
    }
}
